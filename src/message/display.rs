//! Implements `Display` for the enums in messages, using their JSON values.

use std::fmt;

use serde::Serialize;

use super::{Availability, CatchUpState, CauseKind, Grounds, Reason, Severity, State, Status};

macro_rules! display_as_serialized {
    ($($name:ty),*) => {$(
        /// Formats the value as it appears in JSON, without quotes.
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        }
    )*};
}

display_as_serialized!(Availability, CatchUpState, CauseKind, Grounds, Reason, Severity, State, Status);
