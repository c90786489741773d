//! The client library. Clients find the leader and follow leader changes automatically.
//!
//! ```
//! # use raft_test_cluster::lone_node;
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
//! The main types:
//!
//! - [`Client`] sends one request at a time to the nodes in its [`Options`]. Each node is an
//!   [`Endpoint`].
//! - [`ClientError`] describes how a request failed. A [rejected](ClientError::Refused) request is
//!   known to have had no effect, so it is safe to retry. An [unknown](ClientError::Unknown)
//!   outcome means that the response was lost: the request may have taken effect, or may still do
//!   so.
//! - A session, opened with [`Client::open_session`], makes unknown outcomes rare. After a lost
//!   response the client retries the write until the timeout, and the cluster applies it once.
//! - [`Watch`] reports every change to a key range in order, and resumes at another node when one
//!   fails.
//! - `Client::history` and `Client::get_at` (feature `history`) read the earlier values of a key.
//! - [`Lock`] is a distributed lock with a fencing token for the resource that it protects.
//! - [`ClientAuth`] encrypts the connections and authenticates the client.
//! - A client is bound to the first cluster that serves it, or to the one given to
//!   [`ClientAuth::cluster_id`]. A cluster restored from a backup counts as a different cluster,
//!   and needs a new client.
//! - [`Pipeline`] keeps many writes in flight, each applied exactly once.
//! - `AsyncClient` (feature `tokio`) serves many tasks over one connection.
//!
//! [`rules`] is the sans-I/O version of the client, for applications with their own event loop.

#[cfg(feature = "tokio")]
#[doc(inline)]
pub use raft_client::AsyncClient;
#[cfg(feature = "tls")]
#[doc(inline)]
pub use raft_client::ClientAuthFiles;
#[doc(hidden)]
pub use raft_client::compat::client::*;
#[doc(inline)]
pub use raft_client::{
    Attempt, AttemptResult, CachedResponse, Client, ClientAuth, ClientAuthError, ClientError,
    ClientSetup, CommandResult, Endpoint, EndpointError, EventDetails, IncrementResult,
    InspectedKey, InspectedPages, InspectedRange, InspectedSession, InspectionResult, KeyDetails,
    KeyEvent, KeyEventKind, KeyExpiry, Lock, LockWaiter, NamedSessions, NodeInfo, Options, Page,
    Pages, Pipeline, PipelineResponse, ReadResponse, Record, RejectedError, RejectionReason,
    ScanInterruptedError, SequenceOutcome, StepResult, SwapResult, Ticket, TransactionResult,
    UnknownOutcomeError, UnknownOutcomeReason, Value, Watch, WatchBatch, WatchError, WriteResponse,
    WriteResult, holder, query_each_node, rules, survey, survey_with,
};
#[doc(hidden)]
pub use raft_client::{
    Call, CallAction, CallEvent, Channel, ChannelEvent, ClientRequest, ConnectError, Connection,
    ConnectionError, ConnectionLostError, DialRequest, Dispatcher, HandshakeOptions, LeaderFinder,
    LeaderInfo, LeaderProbe, ReplyReader, Sequencer, Session, WatchAction, WatchCall, dial,
    resolve,
};
#[cfg(feature = "history")]
#[doc(inline)]
pub use raft_client::{KeyChange, KeyHistory, ValueAt};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use raft_client::{RemainingParts, SequenceGuard};
