//! The rules of the client, and the client against nodes that do what a test says.

use crate::{model, wire};

#[cfg(feature = "tls")]
mod access;
mod adversary;
mod asked;
#[cfg(feature = "tokio")]
mod asynchronous;
mod blocking;
mod call;
#[cfg(feature = "tls")]
#[expect(dead_code, reason = "the tests of TLS itself need more of it")]
#[allow(clippy::duplicate_mod, reason = "those tests have it in a module of their own")]
#[path = "../../../tests/certificates/mod.rs"]
mod certificates;
mod dispatcher;
mod fake;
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
