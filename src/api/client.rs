//! The client library. Clients find the leader and follow leader changes automatically.
//!
//! ```
//! # use raft_test_cluster::lone_node;
//! use raft_node::client::Client;
//!
//! let nodes = "10.0.0.1:3111,10.0.0.2:3111,10.0.0.3:3111";
//! # let nodes = lone_node::start().0.to_string();
//! let mut client = Client::connect(nodes)?;
//! client.put(b"greeting", b"hello")?;
//! let greeting = client.get_one(b"greeting")?.answer.expect("it was just written");
//! assert_eq!(greeting.value, b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The main types:
//!
//! - [`Client`] blocks, and sends one request at a time. After [`Client::connect`], it resends a
//!   write through a failover, and the cluster applies it once.
//! - `AsyncClient` (feature `tokio`) does the same for many tasks over one connection. It also has
//!   watches as streams, and guards for locks and for keys that live as long as the process.
//! - [`ClientError`] describes how a request failed. A [rejected](ClientError::Refused) request is
//!   known to have had no effect, so it is safe to retry. An [unknown](ClientError::Unknown)
//!   outcome means that the response was lost: the request may have taken effect, or may still do
//!   so.
//! - [`Options`] has the timeout and the consistency of reads.
//! - [`Watch`] blocks until a key range changes, and resumes at another node when one fails.
//! - `Client::history` and `Client::get_at` (feature `history`) read the earlier values of a key.
//! - [`Lock`] is a distributed lock for a blocking program, which must renew it.
//! - [`ClientAuth`] encrypts the connections and authenticates the client.
//! - A client is bound to the first cluster that serves it, or to the one given to
//!   [`ClientAuth::cluster_id`]. A cluster restored from a backup counts as a different cluster,
//!   and needs a new client.
//! - [`Pipeline`] keeps many writes in flight, each applied exactly once.
//!
//! Keys and sessions expire by *log time*, the timestamp that the leader puts into each entry.
//!
//! [`rules`] is the sans-I/O version of the client, for applications with their own event loop.

#[cfg(feature = "tls")]
#[doc(inline)]
pub use raft_client::ClientAuthFiles;
#[doc(no_inline)]
pub use raft_client::ConnectionError;
#[doc(inline)]
pub use raft_client::{
    AcquireError, Attempt, AttemptResult, CachedResponse, Client, ClientAuth, ClientAuthError,
    ClientError, ClientSetup, CommandResult, Endpoint, EndpointError, EventDetails,
    IncrementResult, InspectedKey, InspectedPages, InspectedRange, InspectedSession,
    InspectionResult, IntoClientSetup, KeyDetails, KeyEvent, KeyEventKind, KeyExpiry, Lock,
    LockWaiter, NamedSessions, NodeInfo, Options, Page, Pages, Pipeline, PipelineResponse,
    ReadResponse, Record, RejectedError, RejectionReason, ScanInterruptedError, SequenceOutcome,
    StepResult, SwapResult, Ticket, TransactionResult, UnknownOutcomeError, UnknownOutcomeReason,
    Value, Watch, WatchBatch, WatchError, WriteResponse, WriteResult, holder, query_each_node,
    rules, survey, survey_with,
};
#[cfg(feature = "tokio")]
#[doc(inline)]
pub use raft_client::{
    AsyncClient, AsyncPages, AsyncWatch, IntoKeyRange, KeyGuard, LockGuard, WatchStart, WatchUpdate,
};
#[cfg(feature = "history")]
#[doc(inline)]
pub use raft_client::{KeyChange, KeyHistory, ValueAt};
// The examples in `rules` import these from here.
#[doc(inline)]
pub use raft_client::rules::{
    Call, CallAction, CallEvent, Channel, ChannelEvent, ClientRequest, HandshakeOptions,
    LeaderFinder, Sequencer, Session,
};
