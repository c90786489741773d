//! The commands for streams.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];
