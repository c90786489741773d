//! The replicated state, and how committed log entries are applied to it.
//!
//! - [`machine`] defines the state machine traits and the services that every state machine gets:
//!   sessions, users and snapshots.
//! - [`kv`] is the built-in state machine, an ordered key-value store.
//! - `etcd` defines the messages that carry etcd requests to the store. `raft-commands` executes
//!   them.
//!
//! # Guarantees
//!
//! - Applying an entry is deterministic: the same entries produce the same responses, state hash
//!   and snapshot bytes on every node. The only clock is *log time*, the timestamp that the leader
//!   puts into each entry.
//! - A command with a session and a sequence number takes effect at most once, even across
//!   snapshots.
//! - An entry that requires a newer *feature level* (the version of the state machine rules that
//!   the cluster has agreed on) is an error, and leaves the state unchanged.
//! - Cloning the store takes constant time, and later writes don't affect the clone.

#[cfg(feature = "etcd")]
pub mod etcd;
pub mod kv;
pub mod machine;
