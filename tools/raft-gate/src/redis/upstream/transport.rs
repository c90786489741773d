//! What the upstream connections and links need from outside: sockets, the time, randomness, and a *lookout*,
//! which tells them of a new leader while their own is silent. The program gives them real ones, and the
//! simulator its own.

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
    /// The same socket, once the event loop watches it. It never blocks.
    type Socket: Read + Write + Debug;
    /// What the event loop watches sockets with.
    type Registry;

    /// Begins to open a socket, and gives up after `timeout`. The event loop later gets the result as a
    /// [`DialResult`] with the same `upstream` and `attempt`.
    fn dial(&self, upstream: usize, attempt: u64, address: Address, timeout: Duration);

    /// Lets the event loop watch a new socket. Also returns the address that it is connected to.
    fn register(
        registry: &Self::Registry,
        socket: Self::ConnectedSocket,
        token: Token,
    ) -> io::Result<(Self::Socket, IpAddr)>;

    /// Returns a function that tells how long the thread has worked since this call.
    fn start_stopwatch() -> impl Fn() -> Duration;
}

/// The result of [`Transport::dial`].
#[derive(Debug)]
pub(crate) struct DialResult<S> {
    /// The number of the connection or link that has asked for the socket.
    pub(crate) upstream: usize,
    /// Which of its dials this was. It drops the result of any but the latest.
    pub(crate) attempt: u64,
    pub(crate) result: io::Result<S>,
}

/// What an upstream connection needs from the event loop in one turn.
pub(crate) struct IoContext<'a, T: Transport = Dialer> {
    pub(crate) registry: &'a T::Registry,
    pub(crate) dialer: &'a T,
    /// Tells which feature level all nodes have.
    pub(crate) cluster: &'a ClusterInfo,
    pub(crate) now: Time,
}

/// Makes the dispatchers of upstream connections and of links.
#[derive(Debug)]
pub(crate) struct DispatcherFactory {
    options: Options,
    rng: StdRng,
    /// `None`: the client library's threads look out for a new leader.
    leader_probe: Option<Arc<dyn LeaderProbe>>,
}

impl DispatcherFactory {
    pub(super) fn new(options: &Options) -> DispatcherFactory {
        // The greeting carries the cluster's name. If the options had it too, each new socket would log a
        // warning when the nodes report another name.
        let options = Options { cluster: None, ..options.clone() };
        DispatcherFactory { options, rng: StdRng::from_seed(rand::random()), leader_probe: None }
    }

    /// Makes dispatchers that depend only on this seed and this lookout.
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

    /// How long a request may take.
    pub(super) const fn timeout(&self) -> Duration {
        self.options.timeout
    }

    pub(super) fn random_u64(&mut self) -> u64 {
        self.rng.random()
    }

    /// Makes a dispatcher with a seed of its own.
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
