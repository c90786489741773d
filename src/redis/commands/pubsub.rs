//! `PUBLISH` and `PUBSUB`.

use crate::redis::table::Entry;

pub(super) const COMMANDS: &[Entry] = &[];

/// How many clients of all gates subscribe to what. Cloning it takes no time.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions {}
