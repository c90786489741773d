//! Fits the log and the data into the node's volume.
//!
//! A node that has run out of space can't store a deletion, nor write the snapshot that would free
//! space. So it never goes that far. It sets space aside for three snapshots, and the log gets the
//! rest: the less that is, the more often snapshots are taken. Before the rest is too little, a
//! leader refuses writes that add data. Deletions and snapshots still have their space then.
//! It also transfers leadership, since the volume of another node may be larger.

use std::time::Duration;

use raft_consensus::LogLimits;
use raft_model::Time;
use raft_storage::Space;
use raft_wire::StorageKind;

use super::Capacity;
use super::reserves::{Baseline, headroom};
use crate::driver::clients::RequestRefusal;
use crate::driver::core::{Core, Notice, Outbox, Problem};
use crate::driver::log::{Log, WritePacing};
use crate::driver::replica::Replica;
use crate::driver::service::SpareBytes;
use crate::driver::snapshots::{LogBudget, SNAPSHOTS, Snapshots};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The data leaves this much for the log, or half of a volume that is smaller than twice that.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// It also leaves this part of the volume, or much data would be written again for little log.
const MIN_LOG_PART: u64 = 8;

/// A leader without room for more data transfers leadership at once. All volumes may be full, so the backoff
/// before it does so again grows each time.
const FIRST_TRANSFER_BACKOFF: Duration = Duration::from_secs(5);
const MAX_TRANSFER_BACKOFF: Duration = Duration::from_secs(1200);
const TRANSFER_BACKOFF_FACTOR: u32 = 4;

/// The [reserves](super::reserves): that for records, and what locks and consumers share beyond it.
const RECORDS_RESERVE_BYTES: i64 = 3 << 20;
const LOCKS_RESERVE_BYTES: i64 = 1 << 20;

/// Each node has a baseline of its own, and forgets it at a restart. So records also end this far above the limit.
const RECORDS_CEILING_BYTES: i64 = 2 * RECORDS_RESERVE_BYTES;

/// With less free space, other programs have filled the volume, and refusing data can't help. The
/// node then uses up its segments, and a leader transfers leadership to a node that has room.
const EXHAUSTED_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Volume {
    /// What raft.ini says. A small volume lowers it.
    configured: LogLimits,
    /// `None` before the first measurement, and with `InMemoryStorage`.
    space: Option<Space>,
    measure_at: Time,
    /// Whether a notice says that the volume has no room for more data.
    pub(super) reported_full: bool,
    baseline: Baseline,
    /// When this node transfers leadership at the earliest, and the backoff after that.
    transfer_at: Time,
    transfer_backoff: Duration,
}

impl Volume {
    pub(super) const fn new(configured: LogLimits) -> Volume {
        Volume {
            configured,
            space: None,
            measure_at: Time::ZERO,
            reported_full: false,
            baseline: Baseline::Unneeded,
            transfer_at: Time::ZERO,
            transfer_backoff: FIRST_TRANSFER_BACKOFF,
        }
    }

    /// The largest snapshot that leaves enough space for the log.
    fn max_data_bytes(&self) -> Option<u64> {
        let usable = self.space.filter(|space| space.free_bytes >= EXHAUSTED_BYTES)?.usable_bytes;
        let log_bytes = MIN_LOG_BYTES.min(usable / 2).max(usable / MIN_LOG_PART);
        Some((usable - log_bytes) / SNAPSHOTS)
    }
}

impl Capacity {
    /// The file thread has measured the space. That stays in force until it succeeds again.
    pub(crate) const fn note_space(&mut self, space: Space) {
        self.volume.space = Some(space);
    }

    /// Adapts the log to the present size of the data and of the volume.
    pub(crate) fn check_volume(
        &mut self,
        core: &mut Core,
        log: &mut Log,
        replica: &Replica,
        snapshots: &mut Snapshots,
    ) {
        snapshots.note_data_size(replica);
        if core.about().storage != StorageKind::Memory && self.volume.measure_at <= core.now() {
            self.volume.measure_at = core.now() + MEASURE_INTERVAL;
            log.files().measure_space();
        }
        let Some(space) = self.volume.space else { return };
        let configured = self.volume.configured;
        let snapshot_bytes = snapshots.schedule().largest_bytes();
        let budget =
            LogBudget::new(space.usable_bytes, snapshot_bytes, configured.max_unpersisted_bytes);
        snapshots.set_log_budget(budget);
        let has_room_to_keep = log.disk_bytes() <= budget.interval_bytes;
        core.set_log_limits(LogLimits {
            max_unpersisted_bytes: budget.unpersisted_bytes,
            keep_entries: if has_room_to_keep { configured.keep_entries } else { 0 },
        });
        self.report_volume(core.outbox(), snapshots);
        if !self.volume_is_full(snapshots) {
            // The baseline outlasts a leadership. Otherwise each transfer would grant another reserve.
            self.volume.baseline = Baseline::Unneeded;
        } else if core.is_leader() {
            let data_bytes = snapshots.schedule().data_bytes();
            self.volume.baseline = self.volume.baseline.settled(core, replica, data_bytes);
            self.transfer_for_room(core, replica);
        }
    }

    fn transfer_for_room(&mut self, core: &mut Core, replica: &Replica) {
        // Until its first entry is committed, a new leader may have heard of no successor.
        let is_established = core.leading_term() == Some(replica.state().applied().term);
        if !is_established || core.now() < self.volume.transfer_at || core.is_stopping() {
            return;
        }
        let backoff = self.volume.transfer_backoff;
        self.volume.transfer_at = core.now() + backoff;
        self.volume.transfer_backoff =
            (backoff * TRANSFER_BACKOFF_FACTOR).min(MAX_TRANSFER_BACKOFF);
        core.transfer_away("the node's volume has no room for more data");
    }

    /// Whether new entries wait for the snapshot that is being written.
    pub(crate) fn write_pacing(
        &self,
        core: &Core,
        log: &Log,
        snapshots: &Snapshots,
    ) -> WritePacing {
        match snapshots.log_waits_until(core) {
            None => WritePacing::Off,
            Some(_) if self.log_fills_volume(log, snapshots) => WritePacing::Block,
            Some(_) => WritePacing::Delay,
        }
    }

    /// Whether more entries might take the space that is set aside for snapshots.
    fn log_fills_volume(&self, log: &Log, snapshots: &Snapshots) -> bool {
        let schedule = snapshots.schedule();
        let (Some(space), Some(budget)) = (self.volume.space, schedule.log_budget()) else {
            return false;
        };
        let snapshots_bytes = schedule.largest_bytes().saturating_mul(SNAPSHOTS);
        let log_room = space.usable_bytes.saturating_sub(snapshots_bytes);
        log.disk_bytes() + budget.unpersisted_bytes >= log_room
    }

    fn report_volume(&mut self, outbox: &mut Outbox, snapshots: &Snapshots) {
        let Some(max_bytes) = self.volume.max_data_bytes() else { return };
        let data_bytes = snapshots.schedule().next_bytes();
        if !self.volume.reported_full && data_bytes >= max_bytes {
            self.volume.reported_full = true;
            outbox.notice(Notice::VolumeFull(describe(data_bytes, max_bytes)));
        } else if self.volume.reported_full && data_bytes < nearly_all(max_bytes) {
            self.volume.reported_full = false;
            self.volume.transfer_backoff = FIRST_TRANSFER_BACKOFF;
            self.volume.transfer_at = outbox.now();
            outbox.notice(Notice::VolumeHasRoom);
        }
    }

    pub(super) fn volume_is_full(&self, snapshots: &Snapshots) -> bool {
        let max_bytes = self.volume.max_data_bytes();
        max_bytes.is_some_and(|max_bytes| snapshots.schedule().next_bytes() >= max_bytes)
    }

    /// Why a leader with a full volume refuses a command that needs no execution, if it may add too much data.
    pub(super) fn volume_refusal(
        &self,
        replica: &Replica,
        snapshots: &Snapshots,
        command: &[u8],
    ) -> Option<RequestRefusal> {
        let growth = replica.machine().growth(command).filter(|growth| !growth.replaces)?;
        if growth.is_for_locks && self.spare_volume(snapshots)?.for_locks > 0 {
            return None;
        }
        let shortage = describe(snapshots.schedule().next_bytes(), self.volume.max_data_bytes()?);
        Some(RequestRefusal::VolumeFull { shortage })
    }

    /// `None` if the volume sets no limit.
    pub(super) fn spare_volume(&self, snapshots: &Snapshots) -> Option<SpareBytes> {
        let schedule = snapshots.schedule();
        let room = headroom(self.volume.max_data_bytes()?, schedule.next_bytes());
        let above_baseline =
            |reserve| room.max(0) + self.volume.baseline.left_of(reserve, schedule.data_bytes());
        let above_records = |more| {
            above_baseline(RECORDS_RESERVE_BYTES + more).min(room + RECORDS_CEILING_BYTES + more)
        };
        // Locks must work even if other programs have pushed the limit far below the data.
        let for_locks = above_records(LOCKS_RESERVE_BYTES).max(above_baseline(LOCKS_RESERVE_BYTES));
        Some(SpareBytes {
            for_all: room,
            for_records: above_records(0),
            for_locks,
            for_consumers: for_locks,
            is_of_volume: true,
        })
    }

    /// What a quantity would be if it grew in proportion to the data until the volume is full.
    pub(super) fn at_full_volume(&self, snapshots: &Snapshots, present: u64) -> Option<u64> {
        let product = u128::from(present) * u128::from(self.volume.max_data_bytes()?);
        let scaled = product.checked_div(snapshots.schedule().next_bytes().into())?;
        scaled.try_into().ok()
    }

    /// The health problem of a node whose volume has no room for more data, or soon has none.
    pub(crate) fn volume_problem(&self, snapshots: &Snapshots) -> Option<Problem> {
        let max_bytes = self.volume.max_data_bytes()?;
        let data_bytes = snapshots.schedule().next_bytes();
        let code = if data_bytes >= max_bytes { "volume_full" } else { "disk_low" };
        (data_bytes >= nearly_all(max_bytes)).then(|| (code, describe(data_bytes, max_bytes)))
    }
}

const fn nearly_all(bytes: u64) -> u64 {
    bytes - bytes / 10
}

fn describe(data_bytes: u64, max_bytes: u64) -> String {
    let (data_mib, max_mib) = (data_bytes >> 20, max_bytes >> 20);
    format!(
        "the data takes about {data_mib} MiB, and the volume has room for the snapshots and the log \
         of {max_mib} MiB: delete keys, or enlarge it"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_log_fits_beside_three_snapshots_of_as_much_data_as_is_accepted() {
        let configured = LogLimits { max_unpersisted_bytes: 64 * MIB, keep_entries: 0 };
        for usable_bytes in [128 * MIB, 700 * MIB, 1 << 40] {
            let space = Some(Space { free_bytes: usable_bytes, usable_bytes });
            let max_bytes = Volume { space, ..Volume::new(configured) }.max_data_bytes().unwrap();
            let ceiling = max_bytes + (RECORDS_CEILING_BYTES + LOCKS_RESERVE_BYTES).cast_unsigned();
            for data_bytes in [0, max_bytes / 2, ceiling] {
                let budget = LogBudget::new(usable_bytes, data_bytes, 64 * MIB);
                let peak = 3 * (data_bytes + budget.interval_bytes + budget.unpersisted_bytes);
                assert!(peak < usable_bytes, "{data_bytes} in {usable_bytes}: {budget:?}");
            }
        }
    }
}
