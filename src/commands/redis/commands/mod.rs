//! The Redis commands, by the type of value that they work on.
//!
//! The module of each type has a table of its commands and their handlers. A handler gets the words after
//! the command's name, whose number has been checked against the arity. It sees the store only
//! through a `Keyspace`, which checks permissions and charges the work to a budget of *steps*.
//!
//! Handlers check their arguments in the same order as Redis, so that a wrong request gets the same
//! error.

mod arguments;
mod bitfield;
mod bitmaps;
mod collection_scan;
mod databases;
mod decimal;
mod expiration;
mod field_change;
mod hashed_names;
mod hashes;
mod hyperloglog;
mod key_span;
mod keys;
mod lcs;
mod lists;
mod pop;
pub(super) mod pubsub;
mod sampling;
mod script_header;
pub(super) mod scripting;
mod server;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;

pub(super) use self::arguments::parse_double;
pub use self::field_change::FieldChange;
pub(super) use self::hashed_names::field_to_name;
pub use self::hyperloglog::hyperloglog_registers;
pub(super) use self::sorted_sets::scored_members;
pub(super) use self::streams::{stream_elements, stream_entries, stream_length};
use super::table::CommandSpec;

/// All commands, with the groups that Redis has for them.
pub(super) const COMMAND_TABLES: &[(&str, &[CommandSpec])] = &[
    ("string", strings::COMMANDS),
    ("bitmap", bitmaps::COMMANDS),
    ("hyperloglog", hyperloglog::COMMANDS),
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
