//! The commands for keys.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
pub(super) const SERVER_COMMANDS: &[Entry] = &[];
