//! The client library: calls that find the leader and follow it.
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

#[cfg(feature = "tls")]
#[doc(inline)]
pub use raft_client::AccessFiles;
#[cfg(feature = "tokio")]
#[doc(inline)]
pub use raft_client::AsyncClient;
#[doc(inline)]
pub use raft_client::{
    Access, AccessError, Attempt, AttemptResult, Changed, Client, Done, Doubt, Endpoint,
    EndpointError, EventDetails, Failure, Inspected, InspectedKey, InspectedPages, InspectedRange,
    InspectedSession, Interrupted, KeyDetails, KeyEvent, KeyEventKind, KeyLife, Lock,
    NamedSessions, NodeFacts, NumberOutcome, Options, Outcome, Page, Pages, Pipeline, Place,
    Reason, Received, Record, Refused, Remembered, Seen, Setup, Sight, Sum, Swap, Ticket, Told,
    Transacted, Unknown, Value, Watch, WatchEnd, ask_each, holder, rules, survey, survey_with,
};
#[doc(hidden)]
pub use raft_client::{
    Ask, Broken, Call, Channel, ChannelEvent, Connection, Dial, Dispatcher, Event, Finder,
    Greeting, Leader, Lookout, Lost, Next, Numbering, ReplyReader, Session, Unopened, WatchNext,
    Watching, dial, resolve,
};
#[cfg(feature = "history")]
#[doc(inline)]
pub use raft_client::{History, KeyChange, ValueAt};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use raft_client::{Number, RemainingParts};
