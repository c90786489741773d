//! The client library: calls that find the leader and follow it.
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
//! What a program needs:
//!
//! - [`Client`] sends one request at a time to the nodes in its [`Options`]. Each node is an
//!   [`Endpoint`].
//! - [`Failure`] says how a request failed. [Refused](Failure::Refused) means that it certainly had
//!   no effect, so it is safe to send it again. [Unknown](Failure::Unknown) means that the answer
//!   was lost: the request may have taken effect, or may still do so.
//! - A session, opened with [`Client::open_session`], makes unknown outcomes rare: after a lost
//!   answer the client sends the change again until the timeout, and the cluster applies it once.
//! - [`Watch`] reports every change of some keys, in order, and continues at another node when one
//!   fails.
//! - `Client::history` and `Client::get_at`, with the feature `history`, read the earlier values of
//!   a key.
//! - [`Lock`] is a lock with a fencing token for the resource that it protects.
//! - [`Access`] encrypts the connections, and proves to the nodes who the client is.
//! - A client stays with the first cluster that serves it, or with that of [`Access::cluster_id`]. A
//!   cluster that was restored from a backup is another one, and needs a new client.
//! - [`Pipeline`] keeps many changes in flight, each of them applied exactly once.
//! - `AsyncClient`, with the feature `tokio`, serves many tasks over one connection.
//!
//! [`rules`] has the same client without sockets and clock, for programs with an event loop of
//! their own.

mod access;
#[cfg(feature = "tls")]
mod access_files;
mod ask;
#[cfg(feature = "tokio")]
mod asynchronous;
mod backoff;
mod blocking;
mod call;
mod channel;
mod clock;
mod connection;
mod deprecated;
mod dial;
mod dispatcher;
mod endpoint;
mod finder;
#[cfg(feature = "history")]
mod history;
mod home;
mod inspection;
mod keys;
mod lock;
mod lookout;
mod members;
mod options;
mod outcome;
mod pages;
mod permissions;
mod pipeline;
mod proposals;
mod reopening;
mod routes;
pub mod rules;
mod run;
mod session;
mod sessions;
mod socket;
mod survey;
mod values;
mod watch;
mod watch_rules;

pub use access::{Access, AccessError, Setup};
#[cfg(feature = "tls")]
pub use access_files::AccessFiles;
#[cfg(feature = "tokio")]
pub use asynchronous::AsyncClient;
pub use blocking::Client;
pub use channel::NodeFacts;
pub use endpoint::{Endpoint, EndpointError};
#[cfg(feature = "history")]
pub use history::{History, KeyChange, ValueAt};
pub use inspection::{Inspected, InspectedKey, InspectedRange, InspectedSession};
pub use lock::{Lock, Place, holder};
pub use options::Options;
pub use outcome::{Attempt, AttemptResult, Done, Doubt, Failure, Reason, Refused, Seen, Unknown};
pub use pages::{InspectedPages, Interrupted, Pages};
pub use pipeline::{Pipeline, Received, Ticket};
pub use proposals::Remembered;
pub use sessions::NamedSessions;
pub use survey::{ask_each, survey, survey_with};
pub use values::{
    Changed, EventDetails, KeyDetails, KeyEvent, KeyEventKind, KeyLife, NumberOutcome, Outcome,
    Page, Record, Sight, Sum, Swap, Told, Transacted, Value,
};
pub use watch::Watch;
pub use watch_rules::WatchEnd;

#[doc(hidden)]
pub use rules::*;
// For the gate and raft-ctl. Any version may change them.
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use asynchronous::{Number, RemainingParts};
#[doc(hidden)]
pub use {
    connection::{Broken, ReplyReader},
    dispatcher::{Dial, Dispatcher},
    lookout::{Leader, Lookout},
};

#[cfg(test)]
mod tests;
