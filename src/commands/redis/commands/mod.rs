//! The Redis command handlers, grouped by data type.
//!
//! Each data type's module has a table of its commands and their handlers. A handler receives the
//! arguments after the command name; their count has already been checked against the arity. It
//! accesses the store only through a `Keyspace`, which checks permissions and charges the handler's
//! work to a budget. Work is measured in *steps*: one step is roughly the cost of visiting one
//! element.
//!
//! Handlers validate their arguments in the same order as Redis, so that an invalid request gets
//! the same error.

mod arguments;
mod bitfield;
mod bitmaps;
mod blocking;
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
pub use self::blocking::BlockingOptions;
pub use self::field_change::FieldChange;
pub(super) use self::hashed_names::field_to_name;
pub use self::hyperloglog::hyperloglog_registers;
pub(super) use self::sorted_sets::scored_members;
pub(super) use self::streams::{stream_elements, stream_entries, stream_length};
use super::table::CommandSpec;

/// All command tables, each with the name of its Redis command group.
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
