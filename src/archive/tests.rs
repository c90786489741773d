//! Restores by time from archives as older archivers wrote them: named by their own clocks, and
//! without step markers. Entry N is written at second N, and has a file of its own until it is
//! merged.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use raft_model::{Batch, BatchBuilder, ClockOffset, EntryHeader, EntryKind, Index, LogTime, Term};

use super::file_name::{FileTag, hour_directory};
use super::log_file::MergedFile;
use super::*;

const START_SECOND: i64 = 1_798_329_600;
const LAST: i64 = 400;
const HOURS_2: i64 = 7200;

/// Returns by how many seconds a clock is ahead at an entry.
type Skew = fn(i64) -> i64;

const RIGHT: Skew = |_| 0;
const BRIEFLY_AHEAD: Skew = |index| if (35..39).contains(&index) { HOURS_2 } else { 0 };
const BRIEFLY_BEHIND: Skew = |index| -BRIEFLY_AHEAD(index);
const SET_FORWARD: Skew = |index| if index >= 100 { HOURS_2 } else { 0 };
const SET_BACK: Skew = |index| if index >= 100 { -30 } else { 0 };

#[derive(Default)]
struct MemoryStore {
    files: BTreeMap<String, Bytes>,
    read_count: AtomicUsize,
}

/// A state machine without state, and a decryptor without keys.
struct Stateless;

struct TestArchive {
    timelines: Vec<Timeline>,
    date_read_count: usize,
}

fn at(second: i64) -> WallTime {
    WallTime((START_SECOND + second).cast_unsigned() * 1000)
}

/// Builds the log files. Every tenth entry is a checkpoint, and a new term starts at `election`.
fn build_logs(archiver: Skew, leader: Option<Skew>, election: i64) -> Vec<(FileName, Bytes)> {
    let mut logs: Vec<(FileName, Bytes)> = Vec::new();
    let mut offset = None;
    for second in 1..=LAST {
        let index = second.cast_unsigned();
        let mut name = FileName::example(FileKind::Log, index - 1, index, index * 1000);
        name.timestamp.wall = at(second + archiver(second));
        name.last.term = Term(if second < election { 1 } else { 2 });
        let time = LogTime(index * 1_000_000_000);
        let is_new =
            |skew: &Skew| [1, election].contains(&second) || skew(second) != skew(second - 1);
        let (kind, mut payload) = match leader.filter(is_new) {
            Some(skew) => {
                let date = at(second + skew(second)).0 * 1_000_000;
                offset = Some(ClockOffset::new(Index(index), time, date));
                (EntryKind::CLOCK, Vec::new())
            }
            None if second % 10 == 0 => (EntryKind::CHECKPOINT, vec![0]),
            None => (EntryKind::COMMAND, Vec::new()),
        };
        offset.iter().for_each(|offset| offset.encode(&mut payload));
        let mut builder = BatchBuilder::default();
        builder.push(EntryHeader { kind, id: name.last, time }, &payload);
        let (previous_file, entries) = (logs.last().map(|(name, _)| *name), builder.take());
        let file = LogFile { name, previous_file, full_backup: None, checkpoint: None, entries };
        logs.push((name, file.encode().into()));
    }
    logs
}

impl TestArchive {
    /// Stores `logs`, with up to `merge_count` in one file, and full backups at entries 1 and 36.
    fn new(logs: &[(FileName, Bytes)], merge_count: usize) -> TestArchive {
        let mut store = MemoryStore::default();
        for (log, _) in [&logs[0], &logs[35]] {
            let name = FileName { kind: FileKind::FullBackup, after: log.last.index, ..*log };
            store.files.insert(name.path(), Bytes::new());
        }
        let hour = |(name, _): &(FileName, Bytes)| hour_directory(name.timestamp.wall);
        for group in
            logs.chunk_by(|a, b| hour(a) == hour(b)).flat_map(|run| run.chunks(merge_count))
        {
            let (mut name, mut content) = group.last().unwrap().clone();
            if group.len() > 1 {
                name = FileName { after: group[0].0.after, tag: FileTag::merged(b""), ..name };
                content = MergedFile { name, originals: group.to_vec() }.encode().into();
            }
            store.files.insert(name.path(), content);
        }
        let store = Arc::new(store);
        let target =
            ArchiveTarget::new("test", store.clone(), |count, job| (0..count).for_each(job));
        let mut timelines = Timeline::read_all(&target).unwrap();
        timelines[0].read_dates(&Stateless).unwrap();
        TestArchive { timelines, date_read_count: store.read_count.load(Ordering::Relaxed) }
    }

    fn restore(&self, point: RestorePoint) -> Result<i64, ArchiveError> {
        let replayer = &mut Replayer::new(Stateless);
        let outcome = restore(&self.timelines, Some(point), &Stateless, replayer, &mut |_, _| {})?;
        Ok(outcome.index.0.cast_signed())
    }

    /// Restores a time, which must succeed if and only if the listing offers it.
    fn index_at(&self, second: i64) -> Option<i64> {
        let result = self.restore(RestorePoint::Time(at(second)));
        let mut times = self.timelines[0].periods().into_iter().filter_map(|period| period.times);
        let is_offered = times.any(|(from, until)| (from..=until).contains(&at(second)));
        assert_eq!(result.is_ok(), is_offered, "second {second}: {result:?}");
        result.ok()
    }
}

/// Checks what each time restores, with and without merging, and that indexes always work.
#[track_caller]
fn assert_restores(logs: &[(FileName, Bytes)], expected: &[(i64, Option<i64>)]) {
    for merge_count in [1, 300] {
        let archive = TestArchive::new(logs, merge_count);
        for &(second, index) in expected {
            assert_eq!(archive.index_at(second), index, "second {second}, merging {merge_count}");
        }
        for index in [1, 37, 90, LAST] {
            let point = RestorePoint::Entry(Index(index.cast_unsigned()));
            assert_eq!(archive.restore(point).unwrap(), index);
        }
    }
}

#[test]
fn dates_override_any_wrong_archiver_clock() {
    for archiver in [BRIEFLY_AHEAD, BRIEFLY_BEHIND, SET_FORWARD, SET_BACK, |_| HOURS_2, |_| -3] {
        let logs = build_logs(archiver, Some(RIGHT), 200);
        assert_restores(&logs, &[1, 20, 37, 90, 315, LAST].map(|second| (second, Some(second))));
        assert_restores(&logs, &[(0, None), (LAST + 1, None), (HOURS_2 + 37, None)]);
    }
}

#[test]
fn log_without_dates_rejects_times_that_the_archiver_clock_repeats() {
    let logs = build_logs(BRIEFLY_AHEAD, None, 0);
    assert_restores(&logs, &[(20, Some(20)), (37, None), (315, None), (LAST, None), (3600, None)]);
    assert_restores(&build_logs(BRIEFLY_BEHIND, None, 0), &[(20, None), (LAST, Some(LAST))]);
}

#[test]
fn times_before_a_step_inside_an_undated_merged_file_can_be_restored() {
    let logs = build_logs(|index| if (290..=300).contains(&index) { 120 } else { 0 }, None, 0);
    assert_restores(&logs, &[(100, Some(100)), (289, Some(289)), (350, None)]);
}

#[test]
fn names_and_step_marker_offer_no_time_that_a_small_step_repeats() {
    let skew: Skew = |index| if index >= 100 { -4 } else { 0 };
    let logs = build_logs(skew, Some(skew), 0);
    let archive = TestArchive::new(&logs, 1);
    let mut catalog = Catalog::read(&archive.timelines[0].target).unwrap();
    let timestamp = DualTimestamp { wall: at(100), log_ms: 100_000 };
    let marker = FileName { kind: FileKind::Gap, after: Index(99), timestamp, ..logs[98].0 };
    catalog.step_markers.push(marker);
    let by_names = chronology::Chronology::new(&catalog, log_dates::LogDates::default(), &[]);
    let periods = by_names.periods(&catalog);
    assert_eq!(periods.len(), 2);
    for (from, until) in periods.iter().map(|period| period.times.unwrap()) {
        assert!(!(from..=until).contains(&at(98)));
        archive.restore(RestorePoint::Time(from)).unwrap();
        archive.restore(RestorePoint::Time(until)).unwrap();
    }
}

#[test]
fn step_of_leader_clock_gives_true_state_or_rejection() {
    let cases = [
        (BRIEFLY_AHEAD, [(20, Some(20)), (37, None), (315, Some(315))]),
        (BRIEFLY_BEHIND, [(20, Some(20)), (37, None), (315, Some(315))]),
        (SET_FORWARD, [(99, Some(99)), (315, None), (HOURS_2 + 315, Some(315))]),
        (SET_BACK, [(69, Some(69)), (85, None), (101, Some(131))]),
    ];
    for (leader, expected) in cases {
        // The archiver may run on the leader's host.
        for archiver in [RIGHT, leader] {
            assert_restores(&build_logs(archiver, Some(leader), 0), &expected);
        }
    }
}

#[test]
fn step_of_leader_clock_is_found_if_the_earlier_offset_is_lost() {
    for (leader, expected) in [
        (SET_FORWARD, [(99, Some(99)), (315, None), (HOURS_2 + 315, Some(315))]),
        (SET_BACK, [(68, Some(68)), (85, None), (101, Some(131))]),
        (|index| if index >= 100 { -4 } else { 0 }, [(90, Some(90)), (98, None), (101, Some(105))]),
    ] {
        // Only the names date the entries before the step.
        let mut logs = build_logs(leader, None, 0);
        logs.splice(99.., build_logs(leader, Some(leader), 0).split_off(99));
        assert_restores(&logs, &expected);
    }
}

#[test]
fn jump_at_election_is_an_outage_only_if_the_archiver_clock_agrees() {
    assert_restores(&build_logs(SET_FORWARD, Some(SET_FORWARD), 100), &[(315, Some(99))]);
    assert_restores(&build_logs(RIGHT, Some(SET_FORWARD), 100), &[(315, None)]);
    // Both clocks agree, but are later set back across the jump.
    assert_restores(
        &build_logs(BRIEFLY_AHEAD, Some(BRIEFLY_AHEAD), 35),
        &[(37, None), (315, None)],
    );
}

#[test]
fn search_for_dates_skips_most_files() {
    for leader in [Some(BRIEFLY_AHEAD), None] {
        let read_count = TestArchive::new(&build_logs(RIGHT, leader, 200), 1).date_read_count;
        assert!(read_count < 50, "{read_count}");
    }
}

impl ObjectStore for MemoryStore {
    fn list(&self, directory: &str) -> io::Result<Vec<ListedObject>> {
        let suffixes = self.files.keys().filter_map(|path| path.strip_prefix(directory));
        let names = suffixes.filter_map(|suffix| suffix.split_inclusive('/').next());
        let to_object = |name| ListedObject { path: format!("{directory}{name}"), bytes: None };
        Ok(BTreeSet::from_iter(names).into_iter().map(to_object).collect())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        Ok(Box::new(Cursor::new(self.files[path].clone())))
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn Upload + '_>> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn delete(&self, _: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }
}

impl Replayable for Stateless {
    fn load(&mut self, _: &ArchiveTarget, _: &FileName) -> FileReadResult<()> {
        Ok(Ok(()))
    }

    fn apply(&mut self, _: Batch, _: &FileName) -> Result<(), ArchiveError> {
        Ok(())
    }

    fn state_hash(&mut self) -> Result<u128, ArchiveError> {
        Ok(0)
    }
}

impl Decrypt for Stateless {
    fn has_keys(&self) -> bool {
        false
    }

    fn decrypt(&self, _: &FileName, content: Bytes) -> FileReadResult<Bytes> {
        Ok(Ok(content))
    }
}
