//! The pure core, with real replies, recordings and scenarios.

mod architecture;
pub(crate) mod captures;
pub(crate) mod contract;
pub(crate) mod daemon;
pub(crate) mod hostile;
pub(crate) mod inherited;
mod late_replies;
mod layers;
pub(crate) mod many;
pub(crate) mod metrics;
pub(crate) mod recordings;
pub(crate) mod scenarios;
pub(crate) mod status;
mod subscriber;
pub(crate) mod systems;
