//! The client library.
//!
//! Applications use this crate through `raft_node::client`, which is stable and has an
//! introduction. The [`Dispatcher`] holds the sans-I/O retry logic. The blocking [`Client`], the
//! async client and the gate (the Redis/etcd proxy) each drive one.
//!
//! # Guarantees
//!
//! - A request fails with [`ClientError::Refused`] only if every attempt is known to have had no
//!   effect.
//! - After an unknown outcome, only reads and writes with a session sequence number are retried, so
//!   a write takes effect at most once.
//! - A client is bound to the first cluster that serves it.

#[cfg(feature = "tokio")]
mod asynchronous;
mod auth;
mod blocking;
mod clock;
mod connection;
mod dispatcher;
#[doc(hidden)]
pub mod keeper;
mod lock_queue;
mod options;
mod request;
mod routing;
pub mod rules;
mod session;
mod setup;
mod values;

#[cfg(feature = "tokio")]
pub use asynchronous::{
    AsyncClient, AsyncPages, AsyncWatch, IntoKeyRange, KeyGuard, LockGuard, WatchStart, WatchUpdate,
};
#[cfg(feature = "tokio")]
pub use asynchronous::{RemainingParts, SequenceGuard};
#[cfg(feature = "tls")]
pub use auth::files::ClientAuthFiles;
pub use auth::{ClientAuth, ClientAuthError, ClientSetup};
pub use blocking::Client;
pub use blocking::custom_machine::CachedResponse;
pub use blocking::data_age::AgeBound;
pub use blocking::download::DownloadClient;
#[cfg(feature = "history")]
pub use blocking::history::{KeyChange, KeyHistory, ValueAt};
pub use blocking::inspection::{InspectedKey, InspectedRange, InspectedSession, InspectionResult};
pub use blocking::lock::{Lock, LockWaiter, holder};
pub use blocking::pages::{InspectedPages, Pages, ScanInterruptedError};
pub use blocking::pipeline::{Pipeline, PipelineResponse, Ticket};
pub use blocking::sessions::NamedSessions;
pub use blocking::survey::{query_each_node, survey, survey_with};
pub use blocking::watch::Watch;
pub use connection::channel::NodeInfo;
pub use connection::{ConnectionError, ReplyReader};
pub use dispatcher::{DialRequest, Dispatcher, WriteLimit};
pub use lock_queue::AcquireError;
pub use options::Options;
#[cfg(feature = "tls")]
pub use raft_net::tls;
pub use request::outcome::{
    Attempt, AttemptResult, ClientError, ReadResponse, RejectedError, RejectionReason,
    UNREACHABLE_LEADER_ADVICE, UnknownOutcomeError, UnknownOutcomeReason, WriteResponse,
};
pub use request::watch_call::WatchError;
pub use routing::endpoint::{Endpoint, EndpointError};
pub use routing::leader_probe::{LeaderInfo, LeaderProbe};
pub use rules::*;
pub use setup::IntoClientSetup;
pub use values::{
    CommandResult, EventDetails, IncrementResult, KeyDetails, KeyEvent, KeyEventKind, KeyExpiry,
    Page, Record, SequenceOutcome, StepResult, SwapResult, TransactionResult, Value, WatchBatch,
    WriteResult,
};

#[cfg(test)]
mod tests;
