//! Connections to other nodes and to clients: sockets, buffers, handshakes, and when to call whom.

pub(super) mod connection;
pub(super) mod deadlines;
pub(super) mod dialer;
pub(super) mod handshake;
pub(super) mod links;
pub(super) mod send_queue;
pub(super) mod sockets;
pub(super) mod transport;
