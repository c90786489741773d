//! The side for Redis clients. `resp` reads their requests, `command` has the commands that the gate knows, and
//! `scripts` the texts of Lua. `gate` connects them, `socket` has a client's connection, and `upstream` those to
//! the cluster. `simulated` runs all that for the simulator. What commands do is in `raft_commands::redis`.

mod command;
pub(crate) mod gate;
pub(crate) mod resp;
mod scripts;
pub(crate) mod simulated;
pub(crate) mod socket;
pub(crate) mod upstream;
