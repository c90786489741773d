//! The commands, by the type of value that they work on.

mod bits;
mod databases;
mod decimal;
mod hashes;
mod keys;
mod lcs;
mod lists;
mod pops;
pub(super) mod pubsub;
pub(super) mod scripting;
mod server;
mod sets;
mod shared;
mod sort;
mod sorted_sets;
mod streams;
mod strings;

pub(super) use self::shared::{double, unhashed};
pub(super) use self::sorted_sets::scored_members;
pub(super) use self::streams::{stream_elements, stream_length};
use super::table::Entry;

/// All commands, with the groups that Redis has for them.
pub(super) const TABLES: &[(&str, &[Entry])] = &[
    ("string", strings::COMMANDS),
    ("bitmap", bits::COMMANDS),
    ("generic", keys::COMMANDS),
    ("generic", databases::COMMANDS),
    ("generic", sort::COMMANDS),
    ("server", databases::SERVER_COMMANDS),
    ("server", server::COMMANDS),
    ("connection", server::CONNECTION_COMMANDS),
    ("transactions", server::TRANSACTION_COMMANDS),
    ("raft", keys::RAFT_COMMANDS),
    ("internal", databases::INTERNAL_COMMANDS),
    ("hash", hashes::COMMANDS),
    ("list", lists::COMMANDS),
    ("set", sets::COMMANDS),
    ("sorted-set", sorted_sets::COMMANDS),
    ("stream", streams::COMMANDS),
    ("pubsub", pubsub::COMMANDS),
    ("scripting", scripting::COMMANDS),
];
