//! `raft-gate` (the *gate*): a proxy that serves Redis and etcd clients from a Raft cluster.
//!
//! This library exists so that the simulator and the fuzz targets can run the program's code. It is
//! not a stable API: any version may change it.
#![doc(hidden)]

/// Logs a [`GateLogEvent`](raft_model::events::GateLogEvent), with the calling module as its target.
macro_rules! gate_event {
    ($event:ident $($rest:tt)*) => {
        raft_model::log_event!(raft_model::events::GateLogEvent::$event,
            target: module_path!() $($rest)*)
    };
}

mod audit;
mod cli;
mod cluster;
mod credentials;
mod etcd;
mod exit;
pub mod fuzzing;
mod keepalive;
mod login_policy;
mod metrics;
mod redis;
mod restart;
mod server;

pub use cli::run;

/// The parts of the gate that the simulator runs.
pub mod simulation {
    pub use mio::Token;

    pub use crate::etcd::watch;
    pub use crate::redis::gate::ClockReading;
    pub use crate::redis::io::{AcceptedConnection, DialResult, Io, SocketEvent};
    pub use crate::server::EventLoop;
}

/// Returns a proptest configuration that generates the same cases in every run.
#[cfg(test)]
fn seeded_proptest_config(cases: u32) -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { cases, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}
