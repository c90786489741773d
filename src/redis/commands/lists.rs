//! The commands for lists.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
