//! The replicated state: what a committed entry does.
//!
//! - [`machine`] has the state machine traits, and what every state machine gets: sessions, users and snapshots.
//! - [`kv`] is the ordered key-value store, one such state machine.
//! - `etcd` has the messages in which clients send etcd's calls to the store. `raft-commands` executes them.
//!
//! # Guarantees
//!
//! - Applying an entry is deterministic: the same entries give the same replies, state hash and snapshot bytes on
//!   every node. The only clock is the log time in the entries.
//! - A numbered command of a session takes effect at most once, also across snapshots.
//! - An entry that needs a newer feature level is an error, and leaves the state unchanged.
//! - Cloning the store takes constant time, and later writes don't change the clone.

#[cfg(feature = "etcd")]
pub mod etcd;
pub mod kv;
pub mod machine;
