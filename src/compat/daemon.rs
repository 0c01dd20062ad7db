//! Released items of the daemon.
