//! From the replies of the servers to one merged view.

pub mod epoch;
pub mod view;
pub mod wire;
