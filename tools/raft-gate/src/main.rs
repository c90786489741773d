//! `raft-gate`: serves clients of Redis, and of etcd's JSON API, from a cluster.

mod cli;
mod cluster;
mod command;
#[cfg(test)]
#[path = "../../../tests/deadline/mod.rs"]
mod deadline;
mod etcd;
mod farewell;
mod gate;
mod polls;
mod resp;
mod script;
mod server;
mod socket;
mod upstream;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run()
}
