//! Tests of the sans-I/O client logic, and of the real clients against scripted fake nodes.

#[cfg(feature = "tokio")]
mod asynchronous;
#[cfg(feature = "tls")]
mod auth;
mod blocking;
mod call;
mod call_harness;
mod call_properties;
mod connect;
#[cfg(feature = "serde")]
mod custom_machine;
mod dispatcher;
mod download;
#[cfg(feature = "history")]
mod history;
mod lock;
mod overload;
mod pipeline;
#[cfg(feature = "tokio")]
mod session_races;
#[cfg(feature = "tokio")]
mod session_reopen;
mod sessions;
mod stall;
mod support;
mod watch_call;

use raft_test_cluster::fake;
use raft_test_support::certificates;
