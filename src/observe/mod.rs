//! From the replies of the servers to one merged view.

pub(crate) mod asset_snapshot;
pub mod epoch;
pub(crate) mod gate_reports;
pub(crate) mod inventory;
pub(crate) mod replication;
pub mod view;
pub mod wire;
