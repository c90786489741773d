//! The rules of the client, and the client against nodes that do what a test says.

#[cfg(feature = "tls")]
mod access;
mod adversary;
mod asked;
#[cfg(feature = "tokio")]
mod asynchronous;
mod blocking;
mod call;
mod dispatcher;
#[cfg(feature = "history")]
mod history;
mod lock;
mod parts;
mod pipeline;
#[cfg(feature = "serde")]
mod proposals;
#[cfg(feature = "tokio")]
mod reopening;
mod sessions;
mod silence;
mod watching;

use raft_test_cluster::fake;
use raft_test_support::certificates;
