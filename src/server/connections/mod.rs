//! Connections to peers and clients: sockets, buffers, handshakes and dial scheduling.

pub(super) mod connection;
pub(super) mod deadlines;
pub(super) mod dialer;
pub(super) mod handshake;
pub(super) mod links;
pub(super) mod send_queue;
pub(super) mod sockets;
pub(super) mod source;
pub(super) mod tcp_info;
pub(super) mod transport;
