//! The commands for hashes.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
