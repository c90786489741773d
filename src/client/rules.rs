//! The sans-I/O client: the protocol logic without sockets, clocks or randomness, for applications
//! with their own event loop.
//!
//! - [`Call`] drives one request to completion. It returns the next [action](CallAction): connect,
//!   send or wait. The application performs it and reports the [`CallEvent`]. [`ClientRequest`] is
//!   the request, and [`LeaderFinder`] remembers the leader between calls.
//! - [`Channel`] is a connection without its socket: bytes in, replies out. [`Connection`] adds the
//!   socket and TLS.
//! - [`Sequencer`] assigns sequence numbers to the writes of a session, so that a retried write
//!   takes effect once.
//! - [`WatchCall`] follows the changes to a key range across reconnects.

pub use raft_net::resolve;

pub use super::connection::channel::{Channel, ChannelEvent, HandshakeOptions};
pub use super::connection::dial::dial;
pub use super::connection::{ConnectError, Connection, ConnectionLostError};
pub use super::request::ClientRequest;
pub use super::request::call::{Call, CallAction, CallEvent};
pub use super::request::watch_call::{WatchAction, WatchCall};
pub use super::routing::leader_finder::LeaderFinder;
pub use super::session::{Sequencer, Session};

// The documentation of 0.13 shows these names, so programs may use them.
#[doc(hidden)]
pub use self::{
    CallAction as Next, CallEvent as Event, ClientRequest as Ask, ConnectError as Unopened,
    ConnectionLostError as Lost, HandshakeOptions as Greeting, LeaderFinder as Finder,
    Sequencer as Numbering, WatchAction as WatchNext, WatchCall as Watching,
};
