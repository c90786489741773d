//! The commands whose running time grows with the amount of data, and their helpers.

pub mod backup;
pub mod child;
pub mod cluster_status;
pub mod collections;
pub mod du;
pub(crate) mod entries;
pub mod exclusion;
pub mod export;
pub mod kv_format;
pub mod log;
pub mod member_list;
pub mod meta;
mod read_ahead;
pub mod recover;
pub mod redis_replies;
pub mod repair;
pub mod scan;
pub mod scanner;
pub mod snapshot;
pub mod watch;
pub(crate) mod wire;
