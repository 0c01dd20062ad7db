//! Backward compatibility for the public Rust API.
//!
//! This module holds the released items that the program no longer uses itself: old paths and names, and
//! adapters over the private types. Other modules only re-export them. Deprecated type aliases are at the end
//! of the module that defines the type.

/// Declares deprecated modules that re-export items under their old paths.
macro_rules! moved {
    ($($old:ident, $note:literal { $($item:item)* })*) => {
        $(#[doc(hidden)] #[deprecated(note = $note)] pub mod $old { $($item)* })*
    };
}

/// Declares deprecated methods that call their replacements.
macro_rules! renamed {
    ($($of:ty, $note:literal: $method:item)*) => {
        $(impl $of { #[doc(hidden)] #[deprecated(note = $note)] $method })*
    };
}

pub(crate) mod daemon;
mod forward;
pub(crate) mod pipeline;
pub(crate) mod present;
#[cfg(feature = "cli")]
pub(crate) mod report;
#[cfg(feature = "shell")]
pub(crate) mod shell;
#[cfg(test)]
mod stored;

moved! {
    advice, "use `metawatch::advice`" { pub use crate::decide::advice::{Advice, for_disagreement}; }
    outbox, "use `metawatch::outbox`" { pub use crate::publish::outbox::Outbox; }
    ledger, "use `metawatch::replicated_state`" {
        pub use crate::publish::replicated_state::{ReplicatedState as Ledger, Restored as Entries, SavedEvent};
    }
}
