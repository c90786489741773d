//! The client's rules without socket, clock or randomness, for programs with an event loop of their
//! own.
//!
//! - [`Call`] is one request from its start to its end. It says what to do [next](Next): connect to
//!   a node, send, wait. The program does that and reports the [`Event`]. [`Ask`] is what is
//!   requested, and [`Finder`] remembers the leader between calls.
//! - [`Channel`] is one connection without its socket: bytes in, replies out. [`Connection`] adds a
//!   socket to it, and TLS.
//! - [`Numbering`] numbers the changes of a session, so that a repeated one takes effect once.
//! - [`Watching`] follows the changes of some keys over several connections.

pub use super::ask::Ask;
pub use super::call::{Call, Event, Next};
pub use super::channel::{Channel, ChannelEvent, Greeting};
pub use super::connection::{Connection, Lost, Unopened};
pub use super::dial::{dial, resolve};
pub use super::finder::Finder;
pub use super::session::{Numbering, Session};
pub use super::watch_rules::{WatchNext, Watching};
