//! Decodes the servers' replies and merges them into one view of the system.
//!
//! `wire` decodes a reply, `epoch` collects the replies of one poll, and `view` merges them with what earlier
//! polls showed. The slower inventory of streams and consumers is in `asset_snapshot`, `inventory` and
//! `replication`.

pub(crate) mod asset_snapshot;
pub(crate) mod epoch;
pub(crate) mod gate_reports;
pub(crate) mod inventory;
pub(crate) mod replication;
pub(crate) mod view;
pub(crate) mod wire;
