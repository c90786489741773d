//! A complete Raft implementation, with log storage, snapshots, networking and clients. Use the
//! built-in key-value store, or replicate your own state machine.
//!
//! # Use the key-value store
//!
//! A [`client::Client`] finds the leader and follows leader changes. Each write takes effect exactly
//! once, even through a failover. If the cluster stays unavailable, a call is
//! [rejected](client::ClientError::Refused) without effect, or has an
//! [unknown](client::ClientError::Unknown) outcome.
//!
//! ```
//! # use raft_test_cluster::lone_node;
//! use raft_node::client::{Client, ClientError};
//!
//! fn main() -> Result<(), ClientError> {
//!     let nodes = "10.0.0.1:3111,10.0.0.2:3111,10.0.0.3:3111";
//! #   let nodes = lone_node::start().0.to_string();
//!     let mut client = Client::connect(nodes)?;
//!     client.put(b"greeting", b"hello")?;
//!     let greeting = client.get_one(b"greeting")?.answer.expect("it was just written");
//!     assert_eq!(greeting.value, b"hello");
//!     Ok(())
//! }
//! ```
//!
//! With the feature `tokio`, `client::AsyncClient` reads and writes in the same way. It also has
//! watches, and locks and keys that live as long as their guard:
//!
//! ```
//! # use raft_test_cluster::lone_node;
//! use raft_node::client::{AsyncClient, WatchStart};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (nodes, ttl) = (lone_node::start().0.to_string(), std::time::Duration::from_secs(10));
//! let client = AsyncClient::connect(nodes).await?;
//! let registration = client.put_ephemeral("services/web-1", "10.0.0.7:80", ttl).await?;
//! let lock = client.lock("migration", "web-1", ttl).await?;
//! let mut services = client.watch("services/", WatchStart::CurrentValues).await?;
//! while let Some(update) = services.next().await {
//!     println!("{:?}", update?);
//! #   break;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Replicate your own state
//!
//! Implement [`machine::Machine`] for state in memory or on disk. `embedded::Node` runs it inside
//! your process, and `cli` runs it as a program with the command line of `raft`. For small state, a
//! `SerdeMachine` like the one below is simpler. The example requires the features `node`, `serde`
//! and `tokio`:
//!
//! ```
//! # use raft_test_cluster::lone_node;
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
//! let client = node.async_client();
//! client.propose::<Counter>(&5).await?;
//! assert_eq!(client.query::<Counter>(&()).await?.answer, 5);
//! node.begin_shutdown();
//! node.stopped().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `embedded::Leadership` tells you when to act as the leader, and `embedded::TestCluster` runs a
//! cluster in a test.
//!
//! # Features
//!
//! Set `default-features = false` to get only the blocking client, and add what you need:
//!
//! | Feature | Adds | Default |
//! |---|---|---|
//! | `tokio` | `client::AsyncClient`, for the store and for custom state machines | no |
//! | `tls` | encrypted connections | yes |
//! | `history` | reading the earlier values of a key | yes |
//! | `serde` | state machines without hand-written encodings | yes |
//! | `node` | `embedded` and `cli`, for custom state machines; includes `tls` | yes |
//! | `server` | the `raft` binary, with Redis and etcd; includes `node` and `history` | yes |
//! | `lua` | Lua scripts in that binary | yes |
//!
//! # Stability
//!
//! [`client`], [`machine`], `embedded` and `cli` are stable, as are the types that they use from
//! [`kv`], [`model`], [`wire`], `tls` and [`config`].
//!
//! - A program that follows the manual of version 0.13, and its documentation of these modules,
//!   keeps working.
//! - A release breaks such a program only where its users gain from the change, and the release
//!   notes then have the step to take.
//! - Items that this documentation hides, and the inner crates, may change in any version.
//! - Every release opens the data of all earlier releases.
//!
//! # Inside the node
//!
//! This crate is the `raft` binary and a facade. Raft itself is in `raft-consensus`, the wire
//! protocol in `raft-wire`, the log in `raft-storage`, and the event loop in `raft-server`.
//! `cargo doc --no-deps --open` documents them all.

mod api;

pub use api::*;
