//! The client's rules without socket, clock or randomness, for programs with an event loop of their
//! own.
//!
//! - [`Call`] is one request from its start to its end. It says what to do [next](CallAction): connect to
//!   a node, send, wait. The program does that and reports the [`CallEvent`]. [`ClientRequest`] is what is
//!   requested, and [`LeaderFinder`] remembers the leader between calls.
//! - [`Channel`] is one connection without its socket: bytes in, replies out. [`Connection`] adds a
//!   socket to it, and TLS.
//! - [`Sequencer`] numbers the changes of a session, so that a repeated one takes effect once.
//! - [`WatchCall`] follows the changes of some keys over several connections.

pub use super::call::{Call, CallAction, CallEvent};
pub use super::channel::{Channel, ChannelEvent, HandshakeOptions};
#[doc(hidden)]
pub use super::compat::rules::*;
pub use super::connection::{ConnectError, Connection, ConnectionLostError};
pub use super::dial::{dial, resolve};
pub use super::leader_finder::LeaderFinder;
pub use super::request::ClientRequest;
pub use super::session::{Sequencer, Session};
pub use super::watch_call::{WatchAction, WatchCall};
