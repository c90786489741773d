//! The client library, and the TLS connections that clients and nodes share.
//!
//! Programs use it as `raft_node::client`, which is stable and has an introduction. The [`Dispatcher`] decides about
//! retries without I/O; the blocking [`Client`], the async client and the gate each drive one.
//!
//! # Guarantees
//!
//! - A request fails with [`Failure::Refused`] only if every attempt certainly had no effect.
//! - After an unknown outcome, only reads and the numbered writes of a session are retried. So a write takes effect at
//!   most once.
//! - A client stays with the first cluster that serves it.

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
#[cfg(feature = "tls")]
pub mod tls;
mod values;
mod watch;
mod watch_rules;

pub use access::{Access, AccessError, Setup};
#[cfg(feature = "tls")]
pub use access_files::AccessFiles;
#[cfg(feature = "tokio")]
pub use asynchronous::AsyncClient;
#[cfg(feature = "tokio")]
pub use asynchronous::{Number, RemainingParts};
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
#[doc(hidden)]
pub use rules::*;
pub use sessions::NamedSessions;
pub use survey::{ask_each, survey, survey_with};
pub use values::{
    Changed, EventDetails, KeyDetails, KeyEvent, KeyEventKind, KeyLife, NumberOutcome, Outcome,
    Page, Record, Sight, Sum, Swap, Told, Transacted, Value,
};
pub use watch::Watch;
pub use watch_rules::WatchEnd;
pub use {
    connection::{Broken, ReplyReader},
    dispatcher::{Dial, Dispatcher},
    lookout::{Leader, Lookout},
};

#[cfg(test)]
mod tests;
