//! Decides whether the leader is overloaded, and by which resource. This only informs the operator;
//! admission doesn't depend on it.

use std::time::Duration;

use raft_model::Time;
use raft_model::events::{HealthCode, OverloadedResource};
use raft_wire::MAX_BULK_FRAME_BYTES;

use super::sizing::QUEUEING_DELAY;
use super::window::{LatencySample, StageTimes};
use crate::driver::consensus::{HealthProblem, NodeEvent, Overload, RaftHandle};

/// An overload begins once writes have been slow for this long. Time without slow writes counts
/// double against that, so it ends after half as long.
const OVERLOAD_AFTER: Duration = Duration::from_secs(2);

/// One slow write counts for no longer than this, so that a single stall is no overload.
const MAX_SLOW_PERIOD: Duration = Duration::from_secs(1);

/// How often a lasting overload is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A disk that keeps up with the followers has less than this left to write.
const USUAL_UNPERSISTED_BYTES: u64 = 4 << 20;

const RESOURCES: &[OverloadedResource] = OverloadedResource::ALL;

#[derive(Debug, Default)]
pub(super) struct OverloadMonitor {
    /// The latency of a write that nothing holds up.
    best_latency: Option<Duration>,
    /// The latency of the latest slow write.
    slow_latency: Duration,
    /// Rises while writes are slow, and falls otherwise.
    pressure: Duration,
    /// The time up to which `pressure` is current.
    updated_at: Time,
    /// When the pressure began to rise, and the number of rejected writes at that time.
    onset: (Time, u64),
    /// For each of `RESOURCES`, how long it has recently been the slowest.
    blame: [Duration; RESOURCES.len()],
    /// When the overload was last logged. `None` if there is none.
    reported_at: Option<Time>,
    pub(super) rejected_writes: u64,
}

impl OverloadMonitor {
    pub(super) fn on_applied(&mut self, consensus: &mut RaftHandle, sample: &LatencySample) {
        let now = consensus.now();
        let latency = now.since(sample.received_at);
        // The quorum may have moved further away, which is no overload.
        let previous = self.best_latency.filter(|_| !sample.is_lone_small_write);
        let in_log = now.since(sample.stages.appended_at);
        let best = previous.map_or(in_log, |best| best.min(in_log));
        self.best_latency = Some(best);
        if latency < QUEUEING_DELAY + 2 * best {
            return self.relax(consensus, now);
        }
        self.relax(consensus, sample.received_at);
        if self.pressure.is_zero() {
            self.onset = (self.updated_at, self.rejected_writes);
            self.blame = Default::default();
        }
        let period = now.since(self.updated_at).min(MAX_SLOW_PERIOD);
        (self.updated_at, self.slow_latency) = (now, latency);
        self.pressure = (self.pressure + period).min(OVERLOAD_AFTER);
        self.add_blame(slowest_resource(consensus, sample), period);
        let is_due = match self.reported_at {
            Some(at) => now.since(at) >= REPORT_INTERVAL,
            None => self.pressure == OVERLOAD_AFTER,
        };
        if is_due {
            self.reported_at = Some(now);
            consensus.emit_event(NodeEvent::Overload(self.summary()));
        }
    }

    /// Records that no write was slow up to `until`.
    pub(super) fn relax(&mut self, consensus: &mut RaftHandle, until: Time) {
        self.pressure = self.pressure.saturating_sub(2 * until.since(self.updated_at));
        self.updated_at = self.updated_at.max(until);
        if self.pressure.is_zero() {
            self.end(consensus);
        }
    }

    pub(super) fn end(&mut self, consensus: &mut RaftHandle) {
        self.pressure = Duration::ZERO;
        if self.reported_at.take().is_some() {
            consensus.emit_event(NodeEvent::Overload(self.summary()));
        }
    }

    fn add_blame(&mut self, resource: OverloadedResource, period: Duration) {
        let is_fading = self.blame.iter().sum::<Duration>() > 2 * OVERLOAD_AFTER;
        for (blame, other) in self.blame.iter_mut().zip(RESOURCES) {
            *blame /= if is_fading { 2 } else { 1 };
            *blame += if *other == resource { period } else { Duration::ZERO };
        }
    }

    fn summary(&self) -> Overload {
        let worst = self.blame.iter().zip(RESOURCES).max_by_key(|(blame, _)| **blame);
        Overload {
            resource: *worst.expect("there are resources").1,
            duration: self.updated_at.since(self.onset.0),
            rejected_writes: self.rejected_writes - self.onset.1,
            has_ended: self.reported_at.is_none(),
        }
    }

    pub(super) fn overloaded_resource(&self) -> Option<OverloadedResource> {
        self.reported_at.map(|_| self.summary().resource)
    }

    pub(super) fn health_problem(&self) -> Option<HealthProblem> {
        let Overload { resource, rejected_writes, .. } =
            self.reported_at.map(|_| self.summary())?;
        let message = format!(
            "the cluster is overloaded: writes take {:.1?}, and {rejected_writes} were rejected, \
             because {}",
            self.slow_latency,
            resource.diagnosis()
        );
        Some((HealthCode::Overloaded, message))
    }
}

/// The resource on which the writes that were just applied have spent most of their time.
fn slowest_resource(consensus: &RaftHandle, sample: &LatencySample) -> OverloadedResource {
    let StageTimes { appended_at, durable_at, committed_at } = sample.stages;
    let now = consensus.now();
    let in_log = now.since(appended_at);
    let until = |time: Option<Time>| time.unwrap_or(now).since(appended_at);
    if in_log < QUEUEING_DELAY / 4 {
        // The window wasn't what held these writes back. That leaves the executor, and a local
        // disk that is `MaxUnpersistedBytes` behind the followers.
        let is_disk_behind = durable_at.is_none()
            && consensus.raft().memory_usage().unpersisted_bytes > USUAL_UNPERSISTED_BYTES;
        return if is_disk_behind {
            OverloadedResource::Disk
        } else {
            OverloadedResource::StateMachine
        };
    }
    if until(committed_at) < in_log / 2 {
        return OverloadedResource::StateMachine;
    }
    // Followers keep reading while their disks are behind.
    if consensus.peers().are_links_full() {
        return OverloadedResource::Network;
    }
    // Followers acknowledge only what they have synced. But heartbeats don't wait for their disks,
    // whereas they do queue behind entries on a full link. That shows nothing for a large entry: it
    // commits together with the response to the latest heartbeat, which has hardly waited.
    let peers = consensus.raft().status().peers;
    let round_trip = peers.iter().filter_map(|peer| peer.round_trip).min().unwrap_or_default();
    let is_link_free =
        round_trip < in_log / 16 && sample.write_bytes <= MAX_BULK_FRAME_BYTES as u64;
    // A longer window adds waiting, but doesn't make the local sync any faster.
    let slow_sync = in_log.min(QUEUEING_DELAY + sample.base_latency) / 8;
    if until(durable_at) > slow_sync || is_link_free {
        OverloadedResource::Disk
    } else {
        OverloadedResource::Network
    }
}
