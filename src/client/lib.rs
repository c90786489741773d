//! The client library, and the TLS layer shared by clients and nodes.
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
#[cfg(feature = "tls")]
mod auth_files;
mod backoff;
mod blocking;
mod call;
mod channel;
mod clock;
mod cluster_binding;
#[doc(hidden)]
pub mod compat;
mod connection;
mod custom_machine;
mod dial;
mod dispatcher;
mod download;
mod endpoint;
#[cfg(feature = "history")]
mod history;
mod inspection;
mod keys;
mod leader_finder;
mod leader_probe;
mod lock;
mod membership;
mod options;
mod outcome;
mod pages;
mod permissions;
mod pipeline;
mod request;
mod request_tracker;
mod routes;
pub mod rules;
mod session;
mod session_open;
mod session_ops;
mod session_reopen;
mod socket;
mod survey;
#[cfg(feature = "tls")]
pub mod tls;
mod values;
mod watch;
mod watch_call;

#[cfg(feature = "tokio")]
pub use asynchronous::AsyncClient;
#[cfg(feature = "tokio")]
pub use asynchronous::{RemainingParts, SequenceGuard};
pub use auth::{ClientAuth, ClientAuthError, ClientSetup};
#[cfg(feature = "tls")]
pub use auth_files::ClientAuthFiles;
pub use blocking::Client;
pub use channel::NodeInfo;
pub use custom_machine::CachedResponse;
pub use download::DownloadClient;
pub use endpoint::{Endpoint, EndpointError};
#[cfg(feature = "history")]
pub use history::{KeyChange, KeyHistory, ValueAt};
pub use inspection::{InspectedKey, InspectedRange, InspectedSession, InspectionResult};
pub use lock::{Lock, LockWaiter, holder};
pub use options::Options;
pub use outcome::{
    Attempt, AttemptResult, ClientError, ReadResponse, RejectedError, RejectionReason,
    UnknownOutcomeError, UnknownOutcomeReason, WriteResponse,
};
pub use pages::{InspectedPages, Pages, ScanInterruptedError};
pub use pipeline::{Pipeline, PipelineResponse, Ticket};
#[doc(hidden)]
pub use rules::*;
pub use session_ops::NamedSessions;
pub use survey::{query_each_node, survey, survey_with};
pub use values::{
    CommandResult, EventDetails, IncrementResult, KeyDetails, KeyEvent, KeyEventKind, KeyExpiry,
    Page, Record, SequenceOutcome, StepResult, SwapResult, TransactionResult, Value, WatchBatch,
    WriteResult,
};
pub use watch::Watch;
pub use watch_call::WatchError;
pub use {
    connection::{ConnectionError, ReplyReader},
    dispatcher::{DialRequest, Dispatcher},
    leader_probe::{LeaderInfo, LeaderProbe},
};

#[cfg(test)]
mod tests;
