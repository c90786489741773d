//! The commands for sets.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
