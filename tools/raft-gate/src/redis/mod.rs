//! The gate's Redis front end.
//!
//! - `resp` parses requests, `command` describes the supported commands, and `scripts` caches Lua
//!   scripts.
//! - `gate` ties these together.
//! - `socket` is a client connection, and `upstream` has the connections to the cluster.
//! - `io` is the interface to the operating system, which the simulator implements too.
//!
//! The commands themselves are implemented in `raft_commands::redis`.

mod command;
pub(crate) mod gate;
pub(crate) mod io;
pub(crate) mod resp;
mod scripts;
pub(crate) mod socket;
pub(crate) mod upstream;
