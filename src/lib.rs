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
//! The other modules are the node's parts. Each has one subject, and dependencies go one way:
//! [`model`] has the types that all share, [`wire`] turns bytes into messages, [`kv`] is the
//! replicated state machine, and [`config`] reads raft.ini. The feature `tls`, a default one, adds
//! `tls`, encrypted connections. With the default feature `server` come
//! `raft`, the consensus protocol, `storage`, the log on disk, `node`, the event loop that connects
//! them, `metrics`, what a node reports to Prometheus, and `daemon`, the log and the exit codes of
//! the programs.

pub mod client;
pub mod config;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod daemon;
#[cfg(test)]
#[path = "../tests/deadline/mod.rs"]
mod deadline;
#[cfg(all(test, feature = "server"))]
mod driver_tests;
pub mod kv;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod kv_server;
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
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod repair;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod storage;
#[cfg(feature = "tls")]
pub mod tls;
pub mod wire;
