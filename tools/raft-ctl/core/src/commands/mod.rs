//! The commands whose work grows with the data, and their helpers.

pub mod answers;
pub mod backup;
pub mod check;
pub mod child;
pub mod collections;
pub mod du;
pub(crate) mod entries;
pub mod export;
pub mod identities;
pub mod import;
pub mod log;
pub mod member_list;
pub mod meta;
pub mod nodes;
pub mod reading;
pub mod recover;
pub mod repair;
pub mod replies;
pub mod scan;
pub mod snapshot;
pub mod watch;
pub(crate) mod wire;
