//! Definitions shared by all JSON output.

use std::time::Duration;

use serde::{Serialize, Serializer};

/// The JSON schema version, printed as `"v"`. It changes when a key is removed or changes its
/// meaning, but not when a key is added.
pub const JSON_VERSION: u32 = 1;

/// A duration that is serialized as a number of seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Seconds(pub Duration);

impl Seconds {
    /// Converts from milliseconds. Negative values are clamped to zero.
    pub fn from_millis(milliseconds: i64) -> Seconds {
        Seconds(Duration::from_millis(u64::try_from(milliseconds).unwrap_or_default()))
    }
}

impl Serialize for Seconds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Nanoseconds have at most nine digits after the decimal point; a float may have more.
        let rounded = (self.0.as_secs_f64() * 1e9).round() / 1e9;
        serializer.serialize_f64(rounded)
    }
}
