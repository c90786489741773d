//! A replicated, ordered key-value store: the client library, and the node itself.
//!
//! A program that uses a cluster needs [`client`]:
//!
//! ```
//! # mod lone_node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lone_node/mod.rs")); }
//! use raft_node::client::{Client, Endpoint, Options};
//!
//! let node = Endpoint::parse("127.0.0.1:3111")?;
//! # let node = Endpoint::parse(&lone_node::start().0.to_string())?;
//! let mut client = Client::new(Options::new(vec![node]));
//! client.put(b"greeting", b"hello")?;
//! let greeting = client.get_one(b"greeting")?.answer.expect("it was just written");
//! assert_eq!(greeting.value, b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Such a program builds the client alone with `default-features = false`.
//!
//! Programs that use [`client`], and the types of its calls in [`kv`], [`model`], [`wire`], `tls`
//! and [`config`], work with every later version. What this documentation doesn't show, such as the
//! modules `raft`, `storage`, `node`, `metrics` and `daemon`, is public only for this project's
//! programs and tests.
//!
//! To replicate a state of your own, implement a trait of [`machine`], and run it with `cli::run` or
//! `embedded::Node`. These three modules are promised in the same way.
//!
//! The default features are `server`, the node; `tls`, encrypted connections; `serde`, machines that need
//! no encodings of their own; and `lua`, the scripts of the program `raft`, which a program with its own
//! machine leaves out. The feature `tokio` adds an async client. The feature `history`, which `server`
//! includes, lets a client read the earlier values of a key.

// Only the executor uses some parts of the store. The default build finds what nobody uses.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod allocator;
#[cfg(feature = "server")]
pub mod cli;
pub mod client;
pub mod config;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod daemon;
#[cfg(test)]
#[path = "../tests/deadline/mod.rs"]
mod deadline;
#[cfg(test)]
#[cfg(feature = "server")]
mod driver_tests;
#[cfg(feature = "server")]
pub mod embedded;
#[cfg(feature = "etcd")]
#[doc(hidden)]
pub mod etcd;
pub mod kv;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod kv_server;
#[cfg(feature = "lua")]
#[doc(hidden)]
pub mod lua;
pub mod machine;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod metrics;
pub mod model;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod node;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod raft;
#[cfg(feature = "redis")]
#[doc(hidden)]
pub mod redis;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod repair;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod replay;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod storage;
#[cfg(feature = "tls")]
pub mod tls;
pub mod wire;
