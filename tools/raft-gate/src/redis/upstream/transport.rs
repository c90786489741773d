//! The I/O dependencies of the gate's connections to the cluster: sockets, time, randomness, and a
//! *leader probe*, which finds a new leader while the current one is silent. The gate binary
//! provides real implementations, and the simulator provides its own.
//!
//! An *upstream* connection carries batches of commands. A *link* registers blocked and subscribed
//! clients with the leader.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::Token;
use raft_client::rules::HandshakeOptions;
use raft_client::{Dispatcher, LeaderProbe, Options};
use raft_model::Time;
use raft_ops::config::Address;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::dialer::Dialer;
use crate::cluster::ClusterInfo;

/// Opens the sockets to the nodes.
pub(crate) trait Transport: Debug {
    /// A socket that has just been connected.
    type ConnectedSocket;
    /// The same socket, once it is registered with the event loop. It never blocks.
    type Socket: Read + Write + Debug;
    /// The event loop's socket registry.
    type Registry;

    /// Starts opening a socket, and gives up after `timeout`. The event loop later receives a
    /// [`DialResult`] with the same `upstream` and `attempt`.
    fn dial(&self, upstream: usize, attempt: u64, address: Address, timeout: Duration);

    /// Registers a new socket with the event loop. Also returns its peer address.
    fn register(
        registry: &Self::Registry,
        socket: Self::ConnectedSocket,
        token: Token,
    ) -> io::Result<(Self::Socket, IpAddr)>;

    /// Returns a function that reports the time elapsed since this call.
    fn start_stopwatch() -> impl Fn() -> Duration;
}

/// The result of [`Transport::dial`].
#[derive(Debug)]
pub(crate) struct DialResult<S> {
    /// Identifies the connection or link that requested the socket.
    pub(crate) upstream: usize,
    /// The number of the dial attempt. Results of all but the latest attempt are dropped.
    pub(crate) attempt: u64,
    pub(crate) result: io::Result<S>,
}

/// What an upstream connection needs from the event loop in one iteration.
pub(crate) struct IoContext<'a, T: Transport = Dialer> {
    pub(crate) registry: &'a T::Registry,
    pub(crate) dialer: &'a T,
    /// Provides the feature level that all nodes support.
    pub(crate) cluster: &'a ClusterInfo,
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
    pub(super) fn new(options: &Options) -> DispatcherFactory {
        // The handshake carries the cluster name. If the options had it too, each new socket would
        // log a warning when the nodes report a different name.
        let options = Options { cluster: None, ..options.clone() };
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

    pub(super) fn random_u64(&mut self) -> u64 {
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
