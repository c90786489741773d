//! The semantics of Redis commands, without I/O or clocks.
//!
//! The leader runs a [`Batch`] of commands on the state at the end of its log, and only their
//! effects go into the log entry.
//!
//! A command handler is a function of a `Keyspace` and the command's arguments. Each module of
//! `commands` implements one data type, and describes how that type is laid out in the fields of a
//! map.

mod args;
mod batch;
mod chunked;
mod client_counts;
mod commands;
mod cursors;
pub mod elements;
mod encoded_reply;
mod error;
mod error_code;
mod executor;
pub mod expiry;
pub mod glob;
mod key_list;
mod keyspace;
pub mod link;
mod listing;
mod local;
pub mod notifications;
mod number;
mod prefixes;
mod reply;
mod reply_codec;
pub mod report;
pub mod reserves;
mod scan_progress;
pub mod set_options;
pub mod table;
pub mod typed_scan;

pub use args::{
    ArgError, Args, DATABASE_COUNT, Database, MAX_QUOTED_BYTES, parse_integer, truncate_for_error,
};
pub use batch::{
    Batch, BatchDecodeError, Call, CallOutcome, Express, ResponseTrailer, Script, WaitCondition,
    WatchedKey,
};
pub use chunked::{BatchReadResponse, ChunkedReply};
pub use client_counts::ClientCounts;
pub use commands::pubsub::Subscriptions;
pub use commands::scripting::{ScriptEngine, ScriptInvocation};
pub use commands::{BlockingOptions, FieldChange, hyperloglog_registers};
pub use cursors::CursorCache;
pub use encoded_reply::EncodedReply;
pub use error::{
    AbortError, DENIAL_REASON, MEMORY_FULL, NO_MEMORY, NOT_PERMITTED, VOLUME_FULL, WRONG_TYPE,
};
pub use error_code::{COMPILE_ERROR, ErrorCode};
pub use executor::{BatchRequest, ExecutionEnv, ReadDeferredError, execute, read, read_chunked};
pub use local::LocalExecutor;
pub use number::format_double;
pub use prefixes::find_prefixes;
pub use reply::{Reply, RespVersion};
pub use reserves::StoreSizeLimits;
