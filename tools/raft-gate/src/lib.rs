//! `raft-gate`: serves clients of Redis and of etcd from a cluster.
//!
//! This library exists so that the simulator and the fuzz targets run the code of the program. It is no API:
//! any version may change it.
#![doc(hidden)]

mod audit;
mod cli;
mod cluster;
mod credentials;
mod etcd;
mod exit;
pub mod fuzzing;
mod keepalive;
mod metrics;
mod redis;
mod restart;
mod server;

pub use cli::run;

/// What the simulator runs of the gate.
pub mod simulation {
    pub use crate::etcd::watch;
    pub use crate::redis::simulated::{DialRequest, GateOutput, RedisGate};
}

/// For a property test with the same cases in every run.
#[cfg(test)]
fn seeded_proptest_config(cases: u32) -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { cases, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}
