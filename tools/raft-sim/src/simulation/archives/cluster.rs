//! A model of the cluster for the simulation of the archive: a single committed log, whose state is
//! a hash of all its entries. The only production code here is the node's health check of the
//! archive.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_archive::archiver::LogHead;
use raft_archive::{DualTimestamp, WallTime};
use raft_model::{
    ClockOffset, EntryHeader, EntryKind, Hash128, Index, LogId, LogTime, SnapshotId, Term, Time,
};
use raft_ops::config::MaxArchiveAge;
use raft_server::driver::ArchiveMonitor;
use raft_state::kv::CheckpointReport;
use raft_wire::{LogPage, LogRequest, RetainedSnapshot};

/// The initial wall-clock time: five minutes before the hour, so that the archive soon gets a
/// second hourly directory.
const INITIAL_WALL_TIME_NANOS: u64 = 1_798_329_300_000_000_000;

/// The maximum number of entries in one response.
const MAX_PAGE_ENTRIES: usize = 16;

/// Compaction always retains at least this many entries.
const MIN_RETAINED_ENTRIES: u64 = 3;

pub(super) struct ClusterModel {
    /// All entries, by log index, starting at 0.
    log: Vec<ModelEntry>,
    compacted_index: Index,
    /// The index of the last checkpoint, the entry at which the latest snapshot was taken.
    checkpoint_index: Index,
    /// The maximum number of entries that are retained for a lagging archiver.
    max_lag_entries: u64,
    /// When the leader was elected, and the log time at that moment. `None` if there is no leader.
    leader_since: Option<(Time, LogTime)>,
    /// How far the leader's wall clock is ahead, and the offset that it has last recorded.
    pub(super) skew_ms: i64,
    clock_offset: Option<ClockOffset>,
    pub(super) clock_step_count: u32,
    /// The number of outages so far. An outage breaks all connections.
    pub(super) outage_count: u64,
    pub(super) max_archive_age: Duration,
    pub(super) archive_monitor: ArchiveMonitor,
    /// Every state that the cluster has had, keyed by state hash.
    pub(super) states: BTreeMap<u128, ValidityPeriod>,
}

struct ModelEntry {
    header: EntryHeader,
    bytes: Bytes,
    state_hash: u128,
}

/// The period during which a state was the cluster's current state.
#[derive(Clone, Copy, Debug)]
pub(super) struct ValidityPeriod {
    pub(super) from: WallTime,
    pub(super) until: Option<WallTime>,
    /// How far the leader's wall clock was ahead of those true times.
    pub(super) skew_ms: i64,
}

pub(super) const fn shift(time: WallTime, skew_ms: i64) -> WallTime {
    WallTime(time.0.saturating_add_signed(skew_ms))
}

pub(super) const fn wall_time(now: Time) -> WallTime {
    WallTime::from_nanos(INITIAL_WALL_TIME_NANOS + now.as_nanos())
}

pub(super) fn next_hash(hash: u128, entry: &[u8]) -> u128 {
    Hash128::new().bytes(&hash.to_le_bytes()).bytes(entry).finish()
}

impl ClusterModel {
    pub(super) fn new(max_archive_age: Duration, max_lag_entries: u64) -> ClusterModel {
        let header = EntryHeader {
            kind: EntryKind::NOOP,
            id: LogId::ORIGIN,
            time: LogTime(INITIAL_WALL_TIME_NANOS),
        };
        ClusterModel {
            log: vec![ModelEntry { header, bytes: Bytes::new(), state_hash: 0 }],
            compacted_index: Index::ZERO,
            checkpoint_index: Index::ZERO,
            max_lag_entries,
            leader_since: None,
            skew_ms: 0,
            clock_offset: None,
            clock_step_count: 0,
            outage_count: 0,
            max_archive_age,
            archive_monitor: ArchiveMonitor::default(),
            states: BTreeMap::new(),
        }
    }

    pub(super) const fn is_up(&self) -> bool {
        self.leader_since.is_some()
    }

    pub(super) fn is_archive_healthy(&self, now: Time) -> bool {
        self.is_up() && self.archive_monitor.health_reasons(now, self.compacted_index).is_empty()
    }

    pub(super) fn last_id(&self) -> LogId {
        self.last_entry().header.id
    }

    pub(super) const fn stop(&mut self) {
        self.leader_since = None;
        self.outage_count += 1;
    }

    /// Drops the last `entry_count` entries, as if the stopped nodes had been restored from an
    /// older copy.
    pub(super) fn roll_back(&mut self, entry_count: u64, now: Time) {
        self.close_validity_period(now);
        let last_index = Index(self.last_id().index.0.saturating_sub(entry_count).max(1));
        self.log.truncate(last_index.0 as usize + 1);
        self.compacted_index =
            self.compacted_index.min(Index(last_index.0.saturating_sub(MIN_RETAINED_ENTRIES)));
        self.checkpoint_index = self.checkpoint_index.min(last_index);
    }

    /// Starts the cluster in a new term. Log time continues from the last entry, and the archiver's
    /// last report is lost.
    pub(super) fn start(&mut self, now: Time) {
        self.archive_monitor = ArchiveMonitor::new(MaxArchiveAge::Limit(self.max_archive_age));
        self.leader_since = Some((now, self.last_entry().header.time));
        let term = Term(self.last_id().term.0 + 1);
        self.record_clock_offset(term, now);
    }

    /// Sets the running leader's wall clock, just before a write.
    pub(super) fn step_clock(&mut self, skew_ms: i64, now: Time) {
        self.skew_ms = skew_ms;
        self.clock_step_count += 1;
        self.record_clock_offset(self.last_id().term, now);
    }

    pub(super) fn write(&mut self, command: &[u8], now: Time) {
        self.append(self.last_id().term, EntryKind::COMMAND, command, now);
    }

    /// Takes a snapshot and compacts the log. Like a real checkpoint, the snapshot's entry repeats
    /// the offset between log time and the wall clock.
    pub(super) fn take_snapshot(&mut self, now: Time) -> RetainedSnapshot {
        let mut payload = vec![0];
        self.clock_offset.expect("the cluster is running").encode(&mut payload);
        self.append(self.last_id().term, EntryKind::CHECKPOINT, &payload, now);
        let last = self.last_id();
        let before_last = |count: u64| Index(last.index.0.saturating_sub(count));
        // Retain the entries that the archiver still needs, up to `max_lag_entries`, and all
        // entries after the previous checkpoint.
        let needed_after = self
            .archive_monitor
            .retain_after()
            .unwrap_or(last.index)
            .max(before_last(self.max_lag_entries));
        self.compacted_index = self
            .compacted_index
            .max(needed_after.min(before_last(MIN_RETAINED_ENTRIES)).min(self.checkpoint_index));
        self.checkpoint_index = last.index;
        let id = SnapshotId {
            last,
            bytes: size_of::<u128>() as u64,
            hash: self.last_entry().state_hash,
        };
        RetainedSnapshot { id, log_time: self.log_time(now) }
    }

    pub(super) fn has_snapshot(&self, id: SnapshotId) -> bool {
        self.log.get(id.last.index.0 as usize).is_some_and(|entry| entry.state_hash == id.hash)
    }

    pub(super) fn log_head(&self, now: Time) -> LogHead {
        LogHead {
            last: self.last_id(),
            last_time: self.last_entry().header.time,
            timestamp: DualTimestamp::new(wall_time(now), self.log_time(now)),
            checkpoint: CheckpointReport {
                index: self.checkpoint_index,
                hash: self.entry(self.checkpoint_index).state_hash,
            },
            compacted: self.entry(self.compacted_index).header.id,
        }
    }

    /// Returns a page of entries. It starts after the first id in `request.behind` that the log
    /// contains.
    pub(super) fn read_log(&self, request: &LogRequest) -> LogPage {
        let last = self.last_id();
        let is_in_log = |id: &LogId| {
            (self.compacted_index..=last.index).contains(&id.index)
                && self.entry(id.index).header.id == *id
        };
        let until = request.until.unwrap_or(last);
        let start_after =
            request.behind.iter().copied().find(is_in_log).filter(|_| is_in_log(&until));
        let indexes =
            start_after.into_iter().flat_map(|start_after| start_after.index.0 + 1..=until.index.0);
        let entries: Vec<&[u8]> =
            indexes.take(MAX_PAGE_ENTRIES).map(|index| &*self.entry(Index(index)).bytes).collect();
        let base = self.entry(self.compacted_index).header.id;
        LogPage {
            term: last.term,
            leads: true,
            base,
            last,
            behind: start_after,
            entries: entries.concat().into(),
        }
    }

    fn append(&mut self, term: Term, kind: EntryKind, payload: &[u8], now: Time) {
        self.close_validity_period(now);
        let header = EntryHeader {
            kind,
            id: LogId::new(term, self.last_id().index.next()),
            time: self.log_time(now),
        };
        let mut bytes = BytesMut::new();
        header.encode(payload, &mut bytes);
        let state_hash = next_hash(self.last_entry().state_hash, &bytes);
        self.states.insert(
            state_hash,
            ValidityPeriod { from: wall_time(now), until: None, skew_ms: self.skew_ms },
        );
        self.log.push(ModelEntry { header, bytes: bytes.freeze(), state_hash });
    }

    fn close_validity_period(&mut self, now: Time) {
        let hash = self.last_entry().state_hash;
        if let Some(validity) = self.states.get_mut(&hash) {
            validity.until = Some(wall_time(now));
        }
    }

    /// Appends an entry, and then the clock offset that applies to it, as a real leader does.
    fn record_clock_offset(&mut self, term: Term, now: Time) {
        let offset = ClockOffset::new(
            self.last_id().index.next(),
            self.log_time(now),
            (INITIAL_WALL_TIME_NANOS + now.as_nanos())
                .saturating_add_signed(self.skew_ms * 1_000_000),
        );
        let mut payload = BytesMut::new();
        offset.encode(&mut payload);
        self.clock_offset = Some(offset);
        self.append(term, EntryKind::NOOP, &[], now);
        self.append(term, EntryKind::CLOCK, &payload, now);
    }

    fn log_time(&self, now: Time) -> LogTime {
        let (elected_at, log_time) = self.leader_since.expect("the cluster is running");
        log_time + now.since(elected_at)
    }

    fn entry(&self, index: Index) -> &ModelEntry {
        &self.log[index.0 as usize]
    }

    fn last_entry(&self) -> &ModelEntry {
        self.log.last().expect("the log always has entry 0")
    }
}
