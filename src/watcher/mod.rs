//! The decisions of a running watcher, alone and among others.

pub mod daemon;
pub mod election;
