//! What the commands of Redis do. The leader runs a [`Batch`] of them on the state at the end of its log,
//! and the entry gets only their effects. Nothing here has a socket or a clock.
//!
//! A command is a function of a `Keyspace` and its words. Each module of `commands` has those of one type,
//! and says how that type lies in the fields of a map.

mod batch;
mod commands;
mod counts;
mod cursors;
pub mod elements;
mod encoded_reply;
mod error_code;
mod executor;
pub mod expiry;
pub mod glob;
mod keyspace;
pub mod link;
mod listing;
mod local;
mod name_list;
pub mod notifications;
mod number;
mod parts;
mod prefixes;
mod reply;
mod reply_codec;
pub mod report;
pub mod reserves;
mod scan_progress;
pub mod set_options;
mod stop;
pub mod table;
pub mod typed_scan;
mod words;

pub use batch::{Appendix, Batch, Call, CallOutcome, Script, Undecoded, Wait, Watched};
pub use commands::pubsub::Subscriptions;
pub use commands::scripting::{Invocation, Scripts};
pub use commands::{FieldChange, hyperloglog_registers};
pub use counts::Counts;
pub use cursors::Cursors;
pub use encoded_reply::EncodedReply;
pub use error_code::{COMPILE_ERROR, ErrorCode};
pub use executor::{Environment, Request, Unanswered, execute, read, read_in_parts};
pub use local::Local;
pub use number::digits;
pub use parts::{ReadAnswer, ReplyParts};
pub use prefixes::prefixes_of;
pub use reply::{Reply, Version};
pub use reserves::Spare;
pub use stop::{
    DENIAL_REASON, Halt, MEMORY_FULL, NO_MEMORY, NOT_PERMITTED, VOLUME_FULL, WRONG_TYPE,
};
pub use words::{DATABASES, Database, Mistake, QUOTED_BYTES, Words, integer, quoted};
