//! Fits the log and the data into the node's volume.
//!
//! A node that has run out of space can't store a deletion, nor write the snapshot that would free
//! space. So it never goes that far. It sets space aside for three snapshots, and the log gets the
//! rest: the less that is, the more often snapshots are taken. Before the rest is too little, a
//! leader refuses writes that add data. Deletions and snapshots still have their space then.
//! It also hands over, since the volume of another node may be larger.

use std::time::Duration;

use super::refusal::RequestRefusal;
use super::reserves::{Baseline, SpareBytes, headroom};
use super::{Driver, Notice};
use crate::model::{MAX_ENTRY_BYTES, Time};
use crate::raft::LogLimits;
use crate::storage::Space;
use crate::wire::StorageKind;

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Two snapshots are kept while a third one is written. Each is followed by an interval of the log.
pub(super) const SNAPSHOTS: u64 = 3;

/// The data leaves this much for the log, or half of a volume that is smaller than twice that.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// It also leaves this part of the volume, or much data would be written again for little log.
const MIN_LOG_PART: u64 = 8;

/// A leader without room for more data hands over at once. All volumes may be full, so the pause
/// before it does so again grows each time.
const FIRST_HAND_OVER_PAUSE: Duration = Duration::from_secs(5);
const MAX_HAND_OVER_PAUSE: Duration = Duration::from_secs(1200);
const HAND_OVER_PAUSE_FACTOR: u32 = 4;

/// Snapshots follow each other no more closely, however small the volume is.
const MIN_INTERVAL_BYTES: u64 = 2 << 20;

/// Entries that aren't durable or committed yet may take this part of the log's space, but always
/// enough for the longest entry and a checkpoint behind it.
const UNPERSISTED_PART: u64 = 8;
const MIN_UNPERSISTED_BYTES: u64 = MAX_ENTRY_BYTES as u64 + (1 << 20);

/// The [reserves](super::reserves): that for records, and what locks and consumers share beyond it.
const RECORDS_RESERVE_BYTES: i64 = 3 << 20;
const LOCKS_RESERVE_BYTES: i64 = 1 << 20;

/// Each node has a baseline of its own, and forgets it at a restart. So records also end this far above the limit.
const RECORDS_CEILING_BYTES: i64 = 2 * RECORDS_RESERVE_BYTES;

/// With less free space, other programs have filled the volume, and refusing data can't help. The
/// node then uses up its segments, and a leader hands over to a node that has room.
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
    /// When this node hands over at the earliest, and the pause after that.
    hand_over_at: Time,
    hand_over_pause: Duration,
}

impl Volume {
    pub(super) const fn new(configured: LogLimits) -> Volume {
        Volume {
            configured,
            space: None,
            measure_at: Time::ZERO,
            reported_full: false,
            baseline: Baseline::Unneeded,
            hand_over_at: Time::ZERO,
            hand_over_pause: FIRST_HAND_OVER_PAUSE,
        }
    }

    /// The largest snapshot that leaves enough space for the log.
    fn max_data_bytes(&self) -> Option<u64> {
        let usable = self.space.filter(|space| space.free_bytes >= EXHAUSTED_BYTES)?.usable_bytes;
        let log_bytes = MIN_LOG_BYTES.min(usable / 2).max(usable / MIN_LOG_PART);
        Some((usable - log_bytes) / SNAPSHOTS)
    }
}

/// How the space that the snapshots leave is divided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LogBudget {
    /// The most bytes of log after which a snapshot is due.
    pub(super) interval_bytes: u64,
    /// The most bytes of entries that aren't durable or committed yet. An interval may get longer by
    /// that much, since its checkpoint follows them.
    pub(super) unpersisted_bytes: u64,
}

impl LogBudget {
    fn new(usable_bytes: u64, snapshot_bytes: u64, max_unpersisted_bytes: u64) -> LogBudget {
        let log_bytes = usable_bytes.saturating_sub(snapshot_bytes.saturating_mul(SNAPSHOTS));
        let unpersisted_bytes =
            (log_bytes / UNPERSISTED_PART).max(MIN_UNPERSISTED_BYTES).min(max_unpersisted_bytes);
        // One more share of them is the margin for the errors of estimates.
        let intervals_bytes = log_bytes.saturating_sub((SNAPSHOTS + 1) * unpersisted_bytes);
        let interval_bytes = (intervals_bytes / SNAPSHOTS).max(MIN_INTERVAL_BYTES);
        LogBudget { interval_bytes, unpersisted_bytes }
    }
}

impl Driver {
    /// The file thread has measured the space. If it couldn't, the last result stays in force.
    pub(super) fn space_measured(&mut self, space: Option<Space>) {
        self.files.other_done();
        self.volume.space = space.or(self.volume.space);
    }

    /// Adapts the log to the present size of the data and of the volume.
    pub(super) fn check_volume(&mut self) {
        self.note_data_size();
        if self.about.storage != StorageKind::Memory && self.volume.measure_at <= self.now {
            self.volume.measure_at = self.now + MEASURE_INTERVAL;
            self.files.measure_space();
        }
        let Some(space) = self.volume.space else { return };
        let configured = self.volume.configured;
        let snapshot_bytes = self.snapshots.schedule.largest_bytes();
        let budget =
            LogBudget::new(space.usable_bytes, snapshot_bytes, configured.max_unpersisted_bytes);
        self.snapshots.schedule.budget = Some(budget);
        let has_room_to_keep = self.facts.log_bytes <= budget.interval_bytes;
        self.raft.set_log_limits(LogLimits {
            max_unpersisted_bytes: budget.unpersisted_bytes,
            keep_entries: if has_room_to_keep { configured.keep_entries } else { 0 },
        });
        self.report_volume();
        if !self.volume_is_full() {
            // The baseline outlasts a leadership. Otherwise each hand-over would grant another reserve.
            self.volume.baseline = Baseline::Unneeded;
        } else if self.leadership.leads.is_some() {
            let data_bytes = self.snapshots.schedule.data_bytes();
            self.volume.baseline = self.settled(self.volume.baseline, data_bytes);
            self.hand_over_for_room();
        }
    }

    fn hand_over_for_room(&mut self) {
        // Until its first entry is committed, a new leader may have heard of no successor.
        let is_established = self.leadership.leads == Some(self.state().applied().term);
        if !is_established || self.now < self.volume.hand_over_at || self.stopping.is_stopping() {
            return;
        }
        let pause = self.volume.hand_over_pause;
        self.volume.hand_over_at = self.now + pause;
        self.volume.hand_over_pause = (pause * HAND_OVER_PAUSE_FACTOR).min(MAX_HAND_OVER_PAUSE);
        self.transfer_away("the node's volume has no room for more data");
    }

    /// Whether more entries might take the space that is set aside for snapshots.
    pub(super) fn log_fills_volume(&self) -> bool {
        let schedule = &self.snapshots.schedule;
        let (Some(space), Some(budget)) = (self.volume.space, schedule.budget) else {
            return false;
        };
        let snapshots_bytes = schedule.largest_bytes().saturating_mul(SNAPSHOTS);
        let log_room = space.usable_bytes.saturating_sub(snapshots_bytes);
        self.facts.log_bytes + budget.unpersisted_bytes >= log_room
    }

    pub(super) fn note_data_size(&mut self) {
        if !self.is_loading_in_place() {
            self.snapshots.schedule.note_data(self.replica.machine.usage());
        }
    }

    fn report_volume(&mut self) {
        let Some(max_bytes) = self.volume.max_data_bytes() else { return };
        let data_bytes = self.snapshots.schedule.next_bytes();
        if !self.volume.reported_full && data_bytes >= max_bytes {
            self.volume.reported_full = true;
            self.notice(Notice::VolumeFull(describe(data_bytes, max_bytes)));
        } else if self.volume.reported_full && data_bytes < nearly_all(max_bytes) {
            self.volume.reported_full = false;
            self.volume.hand_over_pause = FIRST_HAND_OVER_PAUSE;
            self.volume.hand_over_at = self.now;
            self.notice(Notice::VolumeHasRoom);
        }
    }

    fn volume_is_full(&self) -> bool {
        let max_bytes = self.volume.max_data_bytes();
        max_bytes.is_some_and(|max_bytes| self.snapshots.schedule.next_bytes() >= max_bytes)
    }

    /// Why this leader refuses a command that needs no execution, if it may add too much data.
    pub(super) fn volume_refusal(&self, command: &[u8]) -> Option<RequestRefusal> {
        if !self.volume_is_full() {
            return None;
        }
        let growth = self.replica.machine.growth(command).filter(|growth| !growth.replaces)?;
        if growth.is_for_locks && self.spare_volume()?.for_locks > 0 {
            return None;
        }
        let shortage =
            describe(self.snapshots.schedule.next_bytes(), self.volume.max_data_bytes()?);
        Some(RequestRefusal::VolumeFull { shortage })
    }

    /// `None` if the volume sets no limit.
    pub(super) fn spare_volume(&self) -> Option<SpareBytes> {
        let schedule = &self.snapshots.schedule;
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
    pub(super) fn at_full_volume(&self, present: u64) -> Option<u64> {
        let product = u128::from(present) * u128::from(self.volume.max_data_bytes()?);
        let scaled = product.checked_div(self.snapshots.schedule.next_bytes().into())?;
        scaled.try_into().ok()
    }

    /// The health problem of a node whose volume has no room for more data, or soon has none.
    pub(super) fn volume_reason(&self) -> Option<(&'static str, String)> {
        let max_bytes = self.volume.max_data_bytes()?;
        let data_bytes = self.snapshots.schedule.next_bytes();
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
