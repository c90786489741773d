//! The settings, the clocks, and what the gate has learned about the cluster. It is the lowest
//! component, and nearly all others only read it.

mod memory;
mod parameters;
mod sentinel;

use std::sync::Arc;
use std::time::Duration;

use raft_client::ClientAuth;
use raft_model::Time;

use self::memory::ClusterMemory;
use self::parameters::ConfigParameters;
pub(crate) use self::parameters::{
    CONSTANT_PARAMETERS, MAXMEMORY_PARAMETER, NOTIFY_KEYSPACE_EVENTS,
};
pub(crate) use self::sentinel::SentinelSettings;
use crate::cluster::{ClusterHealth, ClusterInfo};
use crate::etcd::EtcdMetrics;
use crate::login_policy::LoginPolicy;

/// What the gate knows besides its clients.
#[derive(Debug)]
pub(crate) struct Environment {
    settings: GateSettings,
    parameters: ConfigParameters,
    health: Arc<ClusterHealth>,
    /// The number of voters that form a majority, once known.
    quorum_size: Option<usize>,
    /// See [`ClusterInfo::checks_tokens`].
    nodes_check_tokens: bool,
    /// Whether permissions are on and the gate's own user is an admin, as far as it knows.
    is_gate_admin: bool,
    /// `None` until a leader has reported its memory usage.
    cluster_memory: Option<ClusterMemory>,
    /// Whether the gate is shutting down. Commands such as `BLPOP` then no longer block.
    is_stopping: bool,
    started_at: Time,
    /// The time of the current event loop iteration.
    clock: ClockReading,
}

/// The settings that are fixed while the gate runs.
#[derive(Clone, Debug)]
pub(crate) struct GateSettings {
    /// The command timeout.
    pub(crate) timeout: Duration,
    /// The maximum value size that the cluster accepts, if known.
    pub(crate) max_value_bytes: Option<u64>,
    /// The memory budget that all clients share, in bytes.
    pub(crate) max_client_memory: usize,
    /// Whether `FLUSHDB` and `FLUSHALL` may be used.
    pub(crate) allows_flush: bool,
    pub(crate) login_policy: LoginPolicy,
    /// The credentials with which the gate itself connects to the cluster.
    pub(crate) auth: ClientAuth,
    /// The port on which the gate accepts Redis clients.
    pub(crate) port: u16,
    pub(crate) sentinel: SentinelSettings,
    /// The metrics of the etcd side, if the gate serves etcd clients.
    pub(crate) etcd_metrics: Option<Arc<EtcdMetrics>>,
}

/// The monotonic and wall-clock time of one event loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The monotonic time.
    pub time: Time,
    /// The wall-clock time, in milliseconds since the Unix epoch.
    pub unix_millis: i64,
}

impl Environment {
    pub(crate) fn new(settings: GateSettings, clock: ClockReading) -> Environment {
        Environment {
            settings,
            parameters: ConfigParameters::default(),
            health: Arc::default(),
            quorum_size: None,
            nodes_check_tokens: true,
            is_gate_admin: false,
            cluster_memory: None,
            is_stopping: false,
            started_at: clock.time,
            clock,
        }
    }

    pub(crate) fn with_health(self, health: Arc<ClusterHealth>) -> Environment {
        Environment { health, ..self }
    }

    pub(crate) const fn settings(&self) -> &GateSettings {
        &self.settings
    }

    /// The command timeout.
    pub(crate) const fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// With less time left, a script or a large write would probably time out with an unknown
    /// outcome, whereas an unsent one is certain to have no effect.
    pub(crate) fn min_useful_time(&self) -> Duration {
        self.timeout() / 8
    }

    pub(crate) const fn parameters(&self) -> ConfigParameters {
        self.parameters
    }

    pub(crate) const fn set_parameters(&mut self, parameters: ConfigParameters) {
        self.parameters = parameters;
    }

    pub(crate) fn health(&self) -> &ClusterHealth {
        &self.health
    }

    pub(crate) const fn quorum_size(&self) -> Option<usize> {
        self.quorum_size
    }

    pub(crate) const fn nodes_check_tokens(&self) -> bool {
        self.nodes_check_tokens
    }

    pub(crate) const fn is_gate_admin(&self) -> bool {
        self.is_gate_admin
    }

    pub(crate) const fn set_gate_admin(&mut self, is_admin: bool) {
        self.is_gate_admin = is_admin;
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(crate) const fn begin_shutdown(&mut self) {
        self.is_stopping = true;
    }

    pub(crate) const fn now(&self) -> Time {
        self.clock.time
    }

    pub(crate) const fn unix_millis(&self) -> i64 {
        self.clock.unix_millis
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.now().since(self.started_at)
    }

    pub(crate) const fn set_clock(&mut self, clock: ClockReading) {
        self.clock = clock;
    }

    /// Updates only the monotonic clock.
    pub(crate) const fn set_time(&mut self, time: Time) {
        self.clock.time = time;
    }

    /// Records the results of the cluster probes.
    pub(crate) fn update_cluster_info(&mut self, cluster: &ClusterInfo) {
        self.quorum_size = cluster.quorum_size();
        self.nodes_check_tokens = cluster.checks_tokens();
    }
}

#[cfg(test)]
impl Environment {
    pub(super) const fn settings_mut(&mut self) -> &mut GateSettings {
        &mut self.settings
    }

    pub(super) const fn set_quorum_size(&mut self, size: usize) {
        self.quorum_size = Some(size);
    }
}
