//! `raft-gate`: serves clients of Redis and of etcd from a cluster.

mod audit;
mod cli;
mod cluster;
#[cfg(test)]
#[path = "../../../tests/deadline/mod.rs"]
mod deadline;
mod etcd;
mod exit;
mod files;
mod keepalive;
mod metrics;
mod redis;
mod server;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run()
}

/// For a property test with the same cases in every run.
#[cfg(test)]
fn repeatable(cases: u32) -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { cases, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}
