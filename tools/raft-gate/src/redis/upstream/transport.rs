//! The I/O dependencies of the gate's connections to the cluster: sockets, time, randomness, and a
//! *leader probe*, which finds a new leader while the current one is silent. The gate binary
//! provides real implementations, and the simulator provides its own.

use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use raft_client::rules::HandshakeOptions;
use raft_client::{Dispatcher, LeaderProbe, Options};
use raft_model::Time;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// What an upstream connection needs from the event loop in one iteration.
pub(crate) struct IoContext<'a, T> {
    pub(crate) system: &'a T,
    pub(crate) now: Time,
}

/// Creates the dispatchers of upstream connections and links. A `Dispatcher` is the part of the
/// client library that finds the leader and retries requests.
#[derive(Debug)]
pub(crate) struct DispatcherFactory {
    options: Options,
    rng: StdRng,
    /// If `None`, the client library's threads probe for a new leader.
    leader_probe: Option<Arc<dyn LeaderProbe>>,
}

impl DispatcherFactory {
    pub(crate) fn new(options: &Options) -> DispatcherFactory {
        let options = options.clone();
        DispatcherFactory { options, rng: StdRng::from_seed(rand::random()), leader_probe: None }
    }

    /// Creates a deterministic factory, whose dispatchers depend only on `seed` and `leader_probe`.
    pub(crate) fn seeded(
        options: &Options,
        seed: u64,
        leader_probe: Arc<dyn LeaderProbe>,
    ) -> DispatcherFactory {
        let rng = StdRng::seed_from_u64(seed);
        DispatcherFactory {
            rng,
            leader_probe: Some(leader_probe),
            ..DispatcherFactory::new(options)
        }
    }

    /// The request timeout.
    pub(super) const fn timeout(&self) -> Duration {
        self.options.timeout
    }

    pub(crate) fn random_u64(&mut self) -> u64 {
        self.rng.random()
    }

    /// Creates a dispatcher with its own seed.
    pub(super) fn create<S: Read + Write, Tag>(
        &mut self,
        handshake: HandshakeOptions,
    ) -> Dispatcher<S, Tag> {
        let options = self.options.clone();
        let seed = self.random_u64();
        match self.leader_probe.clone() {
            None => Dispatcher::new(options, handshake, seed),
            leader_probe @ Some(_) => {
                Dispatcher::with_probe(options, handshake, seed, leader_probe)
            }
        }
    }
}
