//! A model of the cluster: one committed log, whose state is a hash of all its entries. Only the node's
//! judgement of the archive is the real code.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_archive::archiver::Front;
use raft_archive::{Moment, WallTime};
use raft_model::{
    ClockOffset, EntryHeader, EntryKind, Hash128, Index, LogId, LogTime, SnapshotId, Term, Time,
};
use raft_ops::config::MaxArchiveAge;
use raft_server::driver::ArchiveWatch;
use raft_state::kv::CheckpointReport;
use raft_wire::{KeptSnapshot, LogPart, LogQuestion};

/// Five minutes before a full hour, so that the archive soon has a second folder.
const START_NANOS: u64 = 1_798_329_300_000_000_000;

/// The most entries in one reply.
const PART_ENTRIES: usize = 16;

/// The log always keeps so many entries.
const KEEP_ENTRIES: u64 = 3;

pub(super) struct Cluster {
    /// The entry at each index, from 0 on.
    log: Vec<Entry>,
    compacted: Index,
    checkpoint: Index,
    /// How many entries it keeps for the archiver.
    max_lag: u64,
    /// When the leader began, and its log time then. `None` without a leader.
    leads_since: Option<(Time, LogTime)>,
    /// Rises with each outage, which breaks all connections.
    pub(super) outages: u64,
    pub(super) max_age: Duration,
    pub(super) watch: ArchiveWatch,
    /// By their hashes.
    pub(super) states: BTreeMap<u128, Lifetime>,
}

struct Entry {
    header: EntryHeader,
    bytes: Bytes,
    hash: u128,
}

/// When the cluster had a state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime {
    pub(super) from: WallTime,
    pub(super) until: Option<WallTime>,
}

pub(super) const fn wall_time(now: Time) -> WallTime {
    WallTime::of_nanos(START_NANOS + now.as_nanos())
}

pub(super) fn next_hash(hash: u128, entry: &[u8]) -> u128 {
    Hash128::new().bytes(&hash.to_le_bytes()).bytes(entry).finish()
}

impl Cluster {
    pub(super) fn new(max_age: Duration, max_lag: u64) -> Cluster {
        let header =
            EntryHeader { kind: EntryKind::NOOP, id: LogId::ORIGIN, time: LogTime(START_NANOS) };
        Cluster {
            log: vec![Entry { header, bytes: Bytes::new(), hash: 0 }],
            compacted: Index::ZERO,
            checkpoint: Index::ZERO,
            max_lag,
            leads_since: None,
            outages: 0,
            max_age,
            watch: ArchiveWatch::default(),
            states: BTreeMap::new(),
        }
    }

    pub(super) const fn is_up(&self) -> bool {
        self.leads_since.is_some()
    }

    pub(super) fn is_green(&self, now: Time) -> bool {
        self.is_up() && self.watch.reasons(now, self.compacted).is_empty()
    }

    pub(super) fn last(&self) -> LogId {
        self.last_entry().header.id
    }

    pub(super) const fn stop(&mut self) {
        self.leads_since = None;
        self.outages += 1;
    }

    /// Puts an earlier copy of the stopped nodes back.
    pub(super) fn roll_back(&mut self, entries: u64, now: Time) {
        self.end_state(now);
        let last = Index(self.last().index.0.saturating_sub(entries).max(1));
        self.log.truncate(last.0 as usize + 1);
        self.compacted = self.compacted.min(Index(last.0.saturating_sub(KEEP_ENTRIES)));
        self.checkpoint = self.checkpoint.min(last);
    }

    /// Log time continues from the last entry, and the nodes have forgotten the archiver.
    pub(super) fn start(&mut self, now: Time) {
        self.watch = ArchiveWatch::new(MaxArchiveAge::Limit(self.max_age));
        self.leads_since = Some((now, self.last_entry().header.time));
        let term = Term(self.last().term.0 + 1);
        self.append(term, EntryKind::CLOCK, &self.clock_offset(now), now);
    }

    pub(super) fn write(&mut self, command: &[u8], now: Time) {
        self.append(self.last().term, EntryKind::COMMAND, command, now);
    }

    /// Like a checkpoint, its entry repeats the clock offset.
    pub(super) fn take_snapshot(&mut self, now: Time) -> KeptSnapshot {
        self.append(self.last().term, EntryKind::CLOCK, &self.clock_offset(now), now);
        let last = self.last();
        let before_last = |entries: u64| Index(last.index.0.saturating_sub(entries));
        let wanted = self.watch.wanted_after().unwrap_or(last.index).max(before_last(self.max_lag));
        self.compacted =
            self.compacted.max(wanted.min(before_last(KEEP_ENTRIES)).min(self.checkpoint));
        self.checkpoint = last.index;
        let id = SnapshotId { last, bytes: size_of::<u128>() as u64, hash: self.last_entry().hash };
        KeptSnapshot { id, log_time: self.log_time(now) }
    }

    pub(super) fn has_snapshot(&self, id: SnapshotId) -> bool {
        self.log.get(id.last.index.0 as usize).is_some_and(|entry| entry.hash == id.hash)
    }

    pub(super) fn front(&self, now: Time) -> Front {
        Front {
            last: self.last(),
            last_time: self.last_entry().header.time,
            moment: Moment::new(wall_time(now), self.log_time(now)),
            checkpoint: CheckpointReport {
                index: self.checkpoint,
                hash: self.entry(self.checkpoint).hash,
            },
            compacted: self.entry(self.compacted).header.id,
        }
    }

    pub(super) fn answer(&self, question: &LogQuestion) -> LogPart {
        let last = self.last();
        let is_held = |id: &LogId| {
            (self.compacted..=last.index).contains(&id.index)
                && self.entry(id.index).header.id == *id
        };
        let until = question.until.unwrap_or(last);
        let behind = question.behind.iter().copied().find(is_held).filter(|_| is_held(&until));
        let indexes = behind.into_iter().flat_map(|behind| behind.index.0 + 1..=until.index.0);
        let entries: Vec<&[u8]> =
            indexes.take(PART_ENTRIES).map(|index| &*self.entry(Index(index)).bytes).collect();
        let base = self.entry(self.compacted).header.id;
        LogPart {
            term: last.term,
            leads: true,
            base,
            last,
            behind,
            entries: entries.concat().into(),
        }
    }

    fn append(&mut self, term: Term, kind: EntryKind, payload: &[u8], now: Time) {
        self.end_state(now);
        let header = EntryHeader {
            kind,
            id: LogId::new(term, self.last().index.next()),
            time: self.log_time(now),
        };
        let mut bytes = BytesMut::new();
        header.encode(payload, &mut bytes);
        let hash = next_hash(self.last_entry().hash, &bytes);
        self.states.insert(hash, Lifetime { from: wall_time(now), until: None });
        self.log.push(Entry { header, bytes: bytes.freeze(), hash });
    }

    fn end_state(&mut self, now: Time) {
        let hash = self.last_entry().hash;
        if let Some(state) = self.states.get_mut(&hash) {
            state.until = Some(wall_time(now));
        }
    }

    fn clock_offset(&self, now: Time) -> BytesMut {
        let offset = ClockOffset::new(
            self.last().index.next(),
            self.log_time(now),
            START_NANOS + now.as_nanos(),
        );
        let mut payload = BytesMut::new();
        offset.encode(&mut payload);
        payload
    }

    fn log_time(&self, now: Time) -> LogTime {
        let (since, log_time) = self.leads_since.expect("it is up");
        log_time + now.since(since)
    }

    fn entry(&self, index: Index) -> &Entry {
        &self.log[index.0 as usize]
    }

    fn last_entry(&self) -> &Entry {
        self.log.last().expect("it has the origin")
    }
}
