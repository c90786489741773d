//! Raft with its log, snapshots, network and clients. Use a cluster of its key-value store, or replicate a
//! state machine of your own.
//!
//! # Use the key-value store
//!
//! A [`client::Client`] finds the leader and follows it. A call is done, [refused](client::Failure::Refused)
//! without effect, or its outcome is [unknown](client::Failure::Unknown).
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
//! # Replicate your own state
//!
//! Implement [`machine::Machine`], for a state in memory or on disk. `embedded::Node` runs it inside your process,
//! and `cli` as a program with the command line of `raft`. A small state is less work as a `SerdeMachine`, like
//! this one. The example needs the features `node`, `serde` and `tokio`:
//!
//! ```
//! # mod lone_node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lone_node/mod.rs")); }
//! use raft_node::client::AsyncClient;
//! use raft_node::embedded::{Node, Options};
//! use raft_node::machine::{Context, SerdeMachine};
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl SerdeMachine for Counter {
//!     const NAME: &'static str = "counter";
//!     type Command = u64;
//!     type Reply = ();
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, _: &Context<'_>, by: u64) {
//!         self.0 = self.0.saturating_add(by);
//!     }
//!     fn query(&self, _: &Context<'_>, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let nodes = [(1, "10.0.0.1:3211"), (2, "10.0.0.2:3211"), (3, "10.0.0.3:3211")];
//! let directory = "/var/lib/counter";
//! # lone_node::deadline::start();
//! # let nodes = [(1, format!("127.0.0.1:{}", lone_node::free_port()))];
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("data");
//! let node = Node::<Counter>::start(Options::without_file(1, nodes, directory))?;
//! # while node.client().query::<Counter>(&()).is_err() {}
//! let client: AsyncClient = node.async_client();
//! // In a session, a command takes effect once, even if the client must retry it.
//! client.open_session(b"counter-1").await?;
//! client.propose::<Counter>(&5).await?;
//! assert_eq!(client.query::<Counter>(&()).await?.answer, 5);
//! node.begin_shutdown();
//! node.stopped().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! Set `default-features = false`, which leaves the blocking client, and add what you need:
//!
//! | Feature | Adds | Default |
//! |---|---|---|
//! | `tokio` | `client::AsyncClient`, for the store and for your own machine | no |
//! | `tls` | encrypted connections | yes |
//! | `history` | reading the earlier values of a key | yes |
//! | `serde` | machines that need no encodings of their own | yes |
//! | `node` | `embedded` and `cli`, for your own machine; includes `tls` | yes |
//! | `server` | the program `raft`, with Redis commands and etcd's calls; includes `node` and `history` | yes |
//! | `lua` | the scripts of that program | yes |
//!
//! # Stability
//!
//! Programs that use [`client`], [`machine`], `embedded` and `cli`, and the types of their calls in [`kv`],
//! [`model`], [`wire`], `tls` and [`config`], work with every later version. What this documentation doesn't
//! show is public only for this project's programs and tests.

// Only `kv_server` uses some parts of the store, and some exports of the driver. The default build finds what nobody uses.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod allocator;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod archive;
#[cfg(feature = "node")]
pub mod cli;
pub mod client;
pub mod config;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod daemon;
#[cfg(test)]
#[path = "../tests/deadline/mod.rs"]
mod deadline;
#[cfg(test)]
#[cfg(feature = "server")]
mod driver_tests;
#[cfg(feature = "node")]
pub mod embedded;
#[cfg(feature = "etcd")]
#[doc(hidden)]
pub mod etcd;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod identity;
pub mod kv;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod kv_server;
#[cfg(feature = "lua")]
#[doc(hidden)]
pub mod lua;
pub mod machine;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod metrics;
pub mod model;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod node;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod raft;
#[cfg(feature = "redis")]
#[doc(hidden)]
pub mod redis;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod repair;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod replay;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod storage;
#[cfg(feature = "tls")]
pub mod tls;
pub mod wire;
