//! The commands for sorted sets.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
