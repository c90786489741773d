//! Executes Redis commands, Lua scripts and etcd calls against the key-value store.
//!
//! # Guarantees
//!
//! - A write runs on a clone of the store, and produces a reply and a list of *effects* (primitive
//!   writes). Only these results go into the log, so a command may be nondeterministic, and its
//!   behaviour is not part of the log format.
//! - A script runs in a child process. If it crashes or exceeds its time limit, it has no effect.
//!
//! The crate knows nothing about Raft or sockets. `raft-kv-server` connects it to a node.

#![allow(missing_docs, reason = "this is not a stable API")]

#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "lua")]
pub mod lua;
#[cfg(feature = "redis")]
pub mod redis;
