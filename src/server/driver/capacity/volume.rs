//! Keeps the log and the snapshots within the disk space of the node's data volume.
//!
//! A node that has run out of space can neither log a deletion nor write the snapshot that would
//! free space, so it must stop earlier. It reserves space for three snapshots, and the log gets the
//! rest: the less space the log has, the more often snapshots are taken. Before the log's share
//! becomes too small, the leader rejects writes that add data, which leaves space for deletions and
//! snapshots. It also transfers leadership, since another node may have a larger volume.

use std::time::Duration;

use raft_consensus::LogLimits;
use raft_model::Time;
use raft_model::events::{HealthCode, LogEvent, RoleChangeReason};
use raft_storage::{DiskSpace, StorageError};
use raft_wire::StorageKind;

use super::reserves::{ReserveBaseline, headroom};
use super::{CapacityTracker, HAS_ROOM};
use crate::driver::clients::RequestError;
use crate::driver::consensus::{HealthProblem, NodeEvent, Outbox, RaftHandle};
use crate::driver::log::{Log, WritePacing};
use crate::driver::replica::Replica;
use crate::driver::service::WriteHeadroom;
use crate::driver::snapshots::{LogBudget, SNAPSHOTS_ON_DISK, SnapshotManager};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// A single measurement can fail because the log thread renames a file.
const MAX_UNMEASURED_TIME: Duration = Duration::from_secs(10);

/// Below this level a node may be downgraded, to a release that can't read a reused segment.
const SEGMENT_REUSE_FEATURE_LEVEL: u32 = 14;

/// The limit for an in-memory log that can't be compacted, unless `MaxMemory` is set.
const MAX_MEMORY_LOG_BYTES: u64 = 1 << 30;

/// The log gets at least `min(MIN_LOG_BYTES, usable_bytes / 2)`.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// The log also gets at least `usable_bytes / MIN_LOG_DIVISOR`. Otherwise large snapshots would be
/// rewritten to compact only a little log.
const MIN_LOG_DIVISOR: u64 = 8;

/// A leader with a full volume transfers leadership immediately. All volumes may be full, so
/// further transfers back off exponentially.
const INITIAL_TRANSFER_BACKOFF: Duration = Duration::from_secs(5);
const MAX_TRANSFER_BACKOFF: Duration = Duration::from_secs(1200);
const TRANSFER_BACKOFF_FACTOR: u32 = 4;

/// The [reserves](super::reserves): how much the writes that help to drain a full store may still
/// add. One is for the records that an application's queue workers keep of their jobs. Locks and
/// queue consumers share an additional one.
const RECORDS_RESERVE_BYTES: i64 = 3 << 20;
const LOCKS_RESERVE_BYTES: i64 = 1 << 20;

/// A hard cap on how far job records may exceed the limit. It is needed because reserves are
/// measured from `VolumeState::baseline`, which differs between nodes and is lost on restart.
const RECORDS_CEILING_BYTES: i64 = 2 * RECORDS_RESERVE_BYTES;

/// Below this much free space, other programs have filled the volume, and rejecting data can't
/// help. The node then uses up its log segments, and a leader transfers leadership to a node that
/// has space.
const MIN_FREE_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct VolumeState {
    /// The log limits from raft.ini. A small volume lowers the effective limits.
    configured_limits: LogLimits,
    /// `None` before the first measurement, and with `InMemoryStorage`.
    space: Option<DiskSpace>,
    next_measurement_at: Time,
    /// Since when all measurements have failed, and why the first did.
    measurement_error: Option<(Time, String)>,
    /// Whether this node has reported that its volume is full.
    pub(super) has_reported_full: bool,
    /// The data size from which the reserves are measured, taken after this node started rejecting
    /// data.
    baseline: ReserveBaseline,
    /// The earliest time for the next leadership transfer.
    next_transfer_at: Time,
    transfer_backoff: Duration,
}

impl VolumeState {
    pub(super) const fn new(configured_limits: LogLimits) -> VolumeState {
        VolumeState {
            configured_limits,
            space: None,
            next_measurement_at: Time::ZERO,
            measurement_error: None,
            has_reported_full: false,
            baseline: ReserveBaseline::Inactive,
            next_transfer_at: Time::ZERO,
            transfer_backoff: INITIAL_TRANSFER_BACKOFF,
        }
    }

    /// The largest snapshot that leaves enough space for the log.
    fn max_data_bytes(&self) -> Option<u64> {
        let usable = self.space.filter(|space| space.free_bytes >= MIN_FREE_BYTES)?.usable_bytes;
        let log_bytes = MIN_LOG_BYTES.min(usable / 2).max(usable / MIN_LOG_DIVISOR);
        Some((usable - log_bytes) / SNAPSHOTS_ON_DISK)
    }
}

impl CapacityTracker {
    /// Records the file thread's disk space measurement, which is used until the next successful
    /// one.
    pub(crate) fn record_disk_space(&mut self, now: Time, space: Result<DiskSpace, StorageError>) {
        match space {
            Ok(space) => (self.volume.space, self.volume.measurement_error) = (Some(space), None),
            Err(error) => _ = self.volume.measurement_error.get_or_insert((now, error.to_string())),
        }
    }

    pub(crate) fn measurement_problem(&self, now: Time) -> Option<HealthProblem> {
        let (since, error) = self.volume.measurement_error.as_ref()?;
        (now.since(*since) >= MAX_UNMEASURED_TIME).then(|| {
            let message = format!(
                "the node can't measure its volume, so the data may outgrow it: {error}. Remove that \
                 cause"
            );
            (HealthCode::VolumeUnmeasured, message)
        })
    }

    /// Adapts the log limits to the current sizes of the data and the volume.
    pub(crate) fn check_volume(
        &mut self,
        consensus: &mut RaftHandle,
        log: &mut Log,
        replica: &Replica,
        snapshots: &mut SnapshotManager,
    ) {
        snapshots.update_data_size(replica);
        if consensus.metadata().storage != StorageKind::Memory
            && self.volume.next_measurement_at <= consensus.now()
        {
            self.volume.next_measurement_at = consensus.now() + MEASURE_INTERVAL;
            log.files().request_space_check();
        }
        let Some(space) = self.volume.space else { return };
        let configured = self.volume.configured_limits;
        let snapshot_bytes = snapshots.schedule().max_snapshot_bytes();
        let budget =
            LogBudget::new(space.usable_bytes, snapshot_bytes, configured.max_unpersisted_bytes);
        snapshots.set_log_budget(budget);
        // The log will take this space anyway before it is compacted again.
        let growth_bytes = snapshots.schedule().expected_growth_bytes(consensus.raft().log_time());
        let may_reuse = replica.common_state().feature_level() >= SEGMENT_REUSE_FEATURE_LEVEL;
        log.files().set_reuse_bytes(if may_reuse { growth_bytes } else { 0 });
        let can_keep_entries = log.disk_bytes() <= budget.interval_bytes;
        consensus.set_log_limits(LogLimits {
            max_unpersisted_bytes: budget.unpersisted_bytes,
            keep_entries: if can_keep_entries { configured.keep_entries } else { 0 },
        });
        self.report_volume(consensus.outbox(), snapshots);
        if !self.is_volume_full(snapshots) {
            // Reset only here, not on losing leadership. Otherwise each transfer would grant
            // another reserve.
            self.volume.baseline = ReserveBaseline::Inactive;
        } else if consensus.is_leader() {
            let data_bytes = snapshots.schedule().data_bytes();
            self.volume.baseline = self.volume.baseline.advance(consensus, replica, data_bytes);
            self.maybe_transfer_leadership(consensus, replica);
        }
    }

    fn maybe_transfer_leadership(&mut self, consensus: &mut RaftHandle, replica: &Replica) {
        // Until its first entry is committed, a new leader may not have had a response from any
        // successor.
        let is_established = consensus.leader_term() == Some(replica.common_state().applied().term);
        if !is_established
            || consensus.now() < self.volume.next_transfer_at
            || consensus.is_stopping()
        {
            return;
        }
        let backoff = self.volume.transfer_backoff;
        self.volume.next_transfer_at = consensus.now() + backoff;
        self.volume.transfer_backoff =
            (backoff * TRANSFER_BACKOFF_FACTOR).min(MAX_TRANSFER_BACKOFF);
        consensus.transfer_leadership(RoleChangeReason::VolumeFull);
    }

    /// Whether new entries wait for a snapshot, or for the removal of files.
    pub(crate) fn write_pacing(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        snapshots: &SnapshotManager,
    ) -> WritePacing {
        // Waiting helps only while space is being freed without further entries.
        let is_freeing_space = snapshots.is_writing() || log.is_freeing_space();
        // A snapshot starts a new interval even while the removal of an old one still lags.
        let awaits_removal = log.is_freeing_space() && snapshots.schedule().has_log_used_budget();
        if awaits_removal || is_freeing_space && snapshots.schedule().is_interval_at_limit() {
            return WritePacing::Block;
        }
        match snapshots.log_delayed_until(consensus) {
            None => WritePacing::Off,
            Some(_) if self.log_fills_volume(log, snapshots) => WritePacing::Block,
            Some(_) => WritePacing::Delay,
        }
    }

    /// Whether a log that can't be compacted must stop growing. A corrected program will need the
    /// remaining space for its snapshots.
    pub(super) fn is_log_at_limit(
        &self,
        consensus: &RaftHandle,
        log: &Log,
        snapshots: &SnapshotManager,
    ) -> bool {
        if !snapshots.is_unrestorable() {
            return false;
        }
        if consensus.metadata().storage == StorageKind::Memory {
            let limit = consensus.limits().max_memory.map_or(MAX_MEMORY_LOG_BYTES, |max| max / 2);
            return log.disk_bytes() >= limit;
        }
        self.log_fills_volume(log, snapshots)
    }

    /// Whether more entries might use the space that is reserved for snapshots.
    fn log_fills_volume(&self, log: &Log, snapshots: &SnapshotManager) -> bool {
        let schedule = snapshots.schedule();
        let (Some(space), Some(budget)) = (self.volume.space, schedule.log_budget()) else {
            return false;
        };
        let reserved_bytes = schedule.max_snapshot_bytes().saturating_mul(SNAPSHOTS_ON_DISK);
        let log_capacity = space.usable_bytes.saturating_sub(reserved_bytes);
        log.disk_bytes() + budget.unpersisted_bytes >= log_capacity
    }

    fn report_volume(&mut self, outbox: &mut Outbox, snapshots: &SnapshotManager) {
        let Some(max_bytes) = self.volume.max_data_bytes() else { return };
        let data_bytes = snapshots.schedule().next_snapshot_bytes();
        if !self.volume.has_reported_full && data_bytes >= max_bytes {
            self.volume.has_reported_full = true;
            let usage = describe_usage(data_bytes, max_bytes);
            outbox.emit_event(NodeEvent::Plain(LogEvent::VolumeFull, usage));
        } else if self.volume.has_reported_full && data_bytes < warning_threshold(max_bytes) {
            self.volume.has_reported_full = false;
            self.volume.transfer_backoff = INITIAL_TRANSFER_BACKOFF;
            self.volume.next_transfer_at = outbox.now();
            outbox.emit_event(NodeEvent::Plain(LogEvent::VolumeHasRoom, HAS_ROOM.to_owned()));
        }
    }

    pub(super) fn is_volume_full(&self, snapshots: &SnapshotManager) -> bool {
        let max_bytes = self.volume.max_data_bytes();
        max_bytes.is_some_and(|max_bytes| snapshots.schedule().next_snapshot_bytes() >= max_bytes)
    }

    /// With a full volume, returns an error if `command` may add too much data. Only for commands
    /// that don't run on the executor.
    pub(super) fn volume_rejection(
        &self,
        replica: &Replica,
        snapshots: &SnapshotManager,
        command: &[u8],
    ) -> Option<RequestError> {
        let growth = replica.machine().growth(command).filter(|growth| !growth.is_same_size)?;
        if growth.uses_lock_reserve && self.volume_headroom(snapshots)?.for_locks > 0 {
            return None;
        }
        let shortage = describe_usage(
            snapshots.schedule().next_snapshot_bytes(),
            self.volume.max_data_bytes()?,
        );
        Some(RequestError::VolumeFull { shortage })
    }

    /// How much data each kind of write may still add, or `None` if the volume imposes no limit.
    pub(super) fn volume_headroom(&self, snapshots: &SnapshotManager) -> Option<WriteHeadroom> {
        let schedule = snapshots.schedule();
        let free = headroom(self.volume.max_data_bytes()?, schedule.next_snapshot_bytes());
        let headroom_with_reserve = |reserve| {
            free.max(0) + self.volume.baseline.remaining_reserve(reserve, schedule.data_bytes())
        };
        let headroom_with_records_reserve = |extra| {
            headroom_with_reserve(RECORDS_RESERVE_BYTES + extra)
                .min(free + RECORDS_CEILING_BYTES + extra)
        };
        // Locks must work even if other programs have pushed the limit far below the data.
        let for_locks = headroom_with_records_reserve(LOCKS_RESERVE_BYTES)
            .max(headroom_with_reserve(LOCKS_RESERVE_BYTES));
        Some(WriteHeadroom {
            for_all: free,
            for_records: headroom_with_records_reserve(0),
            for_locks,
            for_consumers: for_locks,
            is_volume_limited: true,
        })
    }

    /// Extrapolates `value` to a full volume: `value * max_data_bytes / data_bytes`.
    pub(super) fn scale_to_full_volume(
        &self,
        snapshots: &SnapshotManager,
        value: u64,
    ) -> Option<u64> {
        let product = u128::from(value) * u128::from(self.volume.max_data_bytes()?);
        let scaled = product.checked_div(snapshots.schedule().next_snapshot_bytes().into())?;
        scaled.try_into().ok()
    }

    /// The health problem, if any, of a node whose volume is full or nearly full.
    pub(crate) fn volume_problem(&self, snapshots: &SnapshotManager) -> Option<HealthProblem> {
        let max_bytes = self.volume.max_data_bytes()?;
        let data_bytes = snapshots.schedule().next_snapshot_bytes();
        let code =
            if data_bytes >= max_bytes { HealthCode::VolumeFull } else { HealthCode::DiskLow };
        (data_bytes >= warning_threshold(max_bytes))
            .then(|| (code, describe_usage(data_bytes, max_bytes)))
    }
}

const fn warning_threshold(bytes: u64) -> u64 {
    bytes - bytes / 10
}

fn describe_usage(data_bytes: u64, max_bytes: u64) -> String {
    let (data_mib, max_mib) = (data_bytes >> 20, max_bytes >> 20);
    format!(
        "the data takes about {data_mib} MiB, and the volume has room for the snapshots and the \
         log of {max_mib} MiB: delete keys, or enlarge it"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn log_and_three_snapshots_fit_at_maximum_data_size() {
        let configured = LogLimits { max_unpersisted_bytes: 64 * MIB, keep_entries: 0 };
        for usable_bytes in [128 * MIB, 700 * MIB, 1 << 40] {
            let space = Some(DiskSpace { free_bytes: usable_bytes, usable_bytes });
            let max_bytes =
                VolumeState { space, ..VolumeState::new(configured) }.max_data_bytes().unwrap();
            let ceiling = max_bytes + (RECORDS_CEILING_BYTES + LOCKS_RESERVE_BYTES).cast_unsigned();
            for data_bytes in [0, max_bytes / 2, ceiling] {
                let budget = LogBudget::new(usable_bytes, data_bytes, 64 * MIB);
                let peak = 3 * (data_bytes + budget.interval_bytes + budget.unpersisted_bytes);
                assert!(peak < usable_bytes, "{data_bytes} in {usable_bytes}: {budget:?}");
            }
        }
    }
}
