//! How the simulator creates an event loop, and what it may observe besides the sockets.

use std::sync::Arc;

use raft_client::{ClientAuth, LeaderProbe, Options};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::EventLoop;
use crate::cluster::ClusterInfo;
use crate::login_policy::LoginPolicy;
use crate::redis::gate::{ClockReading, Gate, GateSettings};
use crate::redis::io::Io;
use crate::redis::upstream::{DispatcherFactory, Upstream};

impl<I: Io> EventLoop<I> {
    /// Creates an event loop whose randomness all derives from `seed`. It limits neither the number
    /// of its clients nor their total memory.
    pub fn with_seed(
        io: I,
        (options, auth): (&Options, &ClientAuth),
        leader_probe: Arc<dyn LeaderProbe>,
        seed: u64,
        now: ClockReading,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = GateSettings {
            timeout: options.timeout,
            max_value_bytes: None,
            max_client_memory: usize::MAX / 2,
            allows_flush: false,
            login_policy: LoginPolicy::Never,
            auth: auth.clone(),
            port: 0,
            sentinel: Default::default(),
            etcd_metrics: None,
        };
        let gate = Gate::new(settings, now).with_seed(rng.random());
        let factory = DispatcherFactory::seeded(options, rng.random(), leader_probe);
        let cluster = Arc::new(ClusterInfo::default());
        EventLoop::new(io, gate, (options, auth), factory, usize::MAX, cluster)
    }

    /// Sends write batches without waiting for the clients that were just answered.
    pub const fn disable_gathering(&mut self) {
        self.gate.disable_gathering();
    }

    /// The number of write batches that the gate has sent.
    pub const fn sent_batch_count(&self) -> u64 {
        self.gate.clients.counters().write_batches
    }

    /// Whether a batch is on its way to the cluster or back.
    pub fn has_batch_in_flight(&self) -> bool {
        !self.upstreams.iter().all(Upstream::is_idle) || self.gate.has_held_responses()
    }

    /// Returns the name of any resource that the gate holds for clients. After the last client has
    /// disconnected, such a resource is a leak.
    pub fn find_client_resource(&self) -> Option<&'static str> {
        self.gate.find_client_resource()
    }
}
