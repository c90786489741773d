//! The side for Redis clients. `resp` has the protocol, `command` what each command does, and `script` runs
//! Lua. `gate` connects them, `socket` has a client's connection, and `upstream` those to the cluster.

mod command;
pub(crate) mod gate;
pub(crate) mod resp;
mod script;
pub(crate) mod socket;
pub(crate) mod upstream;
