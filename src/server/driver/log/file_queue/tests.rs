//! Tests of the order in which the file thread gets its work.

use raft_model::{Incarnation, LogId, Member, NodeId, Term};

use super::*;
use crate::driver::ClientId;
use crate::driver::log::read_queue::{LogFetch, ReadRequester};
use crate::driver::service::SnapshotLoader;

fn peer(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(id.into()) }
}

fn entries_read(requester: ReadRequester, first: u64) -> DiskRead {
    let source = ReadSource::Entries { first: Index(first), last: Index(99) };
    DiskRead { requester, source, max_bytes: 1000 }
}

fn chunk_read(requester: ReadRequester) -> DiskRead {
    let source = ReadSource::Snapshot { id: snapshot(50), offset: 0 };
    DiskRead { requester, source, max_bytes: 10 }
}

#[test]
fn download_pauses_while_clients_write_but_holds_up_no_log_read() {
    let at = |millis| Time::ZERO + Duration::from_millis(millis);
    let (client, request_id) = (ClientId(1), 1);
    for is_throttled in [false, true] {
        let mut files = FileQueue::default();
        (0..2).for_each(|_| {
            files.queue_read(chunk_read(ReadRequester::Client { client, request_id }))
        });
        let fetch = LogFetch { client, request_id, prev: LogId::ORIGIN, until: None };
        files.queue_read(entries_read(ReadRequester::LogFetch(fetch), 1));
        assert!(matches!(files.next_work(at(0)), Some(FileWork::ReadChunk { .. })));
        files.finish_chunk_read(1, at(10), is_throttled);
        let is_download = matches!(files.next_work(at(10)), Some(FileWork::ReadChunk { .. }));
        assert_eq!(is_download, !is_throttled);
        files.finish_read(2);
        if is_throttled {
            assert!(files.next_work(at(11)).is_none());
            let resumes_at = files.deadline().unwrap();
            assert!(matches!(files.next_work(resumes_at), Some(FileWork::ReadChunk { .. })));
        }
    }
}

#[test]
fn priority_is_spares_then_state_machine_then_peers() {
    let mut files = FileQueue::default();
    files.reads.push(entries_read(ReadRequester::Peer { peer: peer(2), ticket: 7 }, 20));
    files.reads.push(entries_read(ReadRequester::StateMachine, 10));
    files.set_needs_spares(true);
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::PrepareSpares)));
    assert!(files.next_work(Time::ZERO).is_none());
    files.finish_spares(Time::ZERO, true);
    for expected in [10, 20] {
        let Some(FileWork::ReadEntries { request_id, first, .. }) = files.next_work(Time::ZERO)
        else {
            panic!("expected a read");
        };
        assert_eq!(first, Index(expected));
        assert!(files.next_work(Time::ZERO).is_none());
        assert_eq!(
            files.finish_read(request_id).source,
            ReadSource::Entries { first, last: Index(99) }
        );
    }
    assert!(files.next_work(Time::ZERO).is_none());
}

#[test]
fn other_work_runs_between_spare_creation_steps() {
    let mut files = FileQueue::default();
    files.set_needs_spares(true);
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::PrepareSpares)));
    let later = Time::ZERO + Duration::from_millis(5);
    files.continue_spares(later);
    files.reads.push(entries_read(ReadRequester::StateMachine, 10));
    let Some(FileWork::ReadEntries { request_id, .. }) = files.next_work(later) else {
        panic!("expected the read");
    };
    files.finish_read(request_id);
    assert!(files.next_work(later).is_none());
    let deadline = files.deadline().unwrap();
    assert_eq!(deadline, later + Duration::from_millis(15));
    assert!(matches!(files.next_work(deadline), Some(FileWork::PrepareSpares)));
    files.finish_spares(deadline, true);
    assert_eq!(files.deadline(), None);
}

#[test]
fn only_the_latest_read_of_a_connected_peer_is_kept() {
    let mut files = FileQueue::default();
    files.reads.push(entries_read(ReadRequester::Peer { peer: peer(2), ticket: 1 }, 20));
    files.reads.push(entries_read(ReadRequester::Peer { peer: peer(3), ticket: 2 }, 30));
    files.reads.push(entries_read(ReadRequester::Peer { peer: peer(2), ticket: 3 }, 25));
    files.reads.cancel_for_peer(peer(3));
    let Some(FileWork::ReadEntries { first, request_id, .. }) = files.next_work(Time::ZERO) else {
        panic!("expected a read");
    };
    assert_eq!(first, Index(25));
    files.finish_read(request_id);
    assert!(files.next_work(Time::ZERO).is_none());
}

fn snapshot(index: u64) -> SnapshotId {
    let last = LogId::new(Term(1), Index(index));
    SnapshotId { last, bytes: 100, hash: index.into() }
}

fn compaction(through: u64) -> CompactionRequest {
    CompactionRequest { through: Index(through), retain_after: Index(through), max_bytes: 0 }
}

#[test]
fn slow_deallocation_is_not_a_disk_stall() {
    let mut files = FileQueue::default();
    files.defer_drop(Box::new(vec![0_u8; 10]));
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::Free(_))));
    let later = Time::ZERO + Duration::from_secs(60);
    assert_eq!(files.busy_for(later), None);
    assert_eq!(files.busy_deadline(Duration::from_secs(20)), None);
    files.finish_task();
    files.reads.push(entries_read(ReadRequester::StateMachine, 1));
    assert!(files.next_work(later).is_some());
    assert_eq!(files.busy_for(later + Duration::from_secs(1)), Some(Duration::from_secs(1)));
}

#[test]
fn new_snapshot_is_exempt_from_queued_deletion() {
    let mut files = FileQueue::default();
    files.load_received(snapshot(50), SnapshotLoader::verify_only_sink());
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::LoadReceived { .. })));
    files.retain_snapshots(vec![snapshot(30)]);
    files.finish_snapshot(snapshot(50));
    let Some(FileWork::DropSnapshots { keep }) = files.next_work(Time::ZERO) else {
        panic!("expected the other snapshots to be deleted");
    };
    assert_eq!(keep, [snapshot(30), snapshot(50)]);
}

#[test]
fn entries_are_removed_before_the_snapshots_that_cover_them() {
    let mut files = FileQueue::default();
    files.compact(compaction(20));
    files.retain_snapshots(vec![snapshot(50)]);
    for has_more in [true, false] {
        let work = files.next_work(Time::ZERO);
        assert!(matches!(work, Some(FileWork::Compact { .. })), "{work:?}");
        files.finish_compaction(Time::ZERO, has_more, false);
    }
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::DropSnapshots { .. })));
}

/// A queue whose first compaction step took `millis` while clients were writing, and the step's end.
fn after_compaction_step(millis: u64) -> (FileQueue, Time) {
    let mut files = FileQueue::default();
    files.compact(compaction(20));
    files.retain_snapshots(vec![snapshot(50)]);
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::Compact { .. })));
    let now = Time::ZERO + Duration::from_millis(millis);
    files.finish_compaction(now, true, true);
    (files, now)
}

#[test]
fn compaction_pauses_between_steps_while_clients_write() {
    for (step_millis, pause) in [(20, Duration::from_millis(60)), (900, MAX_COMPACTION_PAUSE)] {
        let (mut files, now) = after_compaction_step(step_millis);
        assert!(files.next_work(now).is_none(), "the old snapshot must wait too");
        assert_eq!(files.deadline(), Some(now + pause));
        assert!(matches!(files.next_work(now + pause), Some(FileWork::Compact { .. })));
        files.finish_compaction(now + pause, false, true);
        assert_eq!(files.deadline(), None);
        assert!(matches!(files.next_work(now + pause), Some(FileWork::DropSnapshots { .. })));
    }
}

#[test]
fn next_snapshot_ends_the_pause_of_a_compaction() {
    let (mut files, now) = after_compaction_step(20);
    files.write_step = Some(FileWork::ContinueSnapshot { budget: 1 });
    assert!(matches!(files.next_work(now), Some(FileWork::Compact { .. })));
}

#[test]
fn spare_creation_backs_off_when_disk_is_full() {
    let mut files = FileQueue::default();
    files.set_needs_spares(true);
    assert!(matches!(files.next_work(Time::ZERO), Some(FileWork::PrepareSpares)));
    files.finish_spares(Time::ZERO, false);
    files.set_needs_spares(true);
    assert!(files.next_work(Time::ZERO).is_none());
    let later = Time::ZERO + SPARE_RETRY_DELAY;
    assert!(matches!(files.next_work(later), Some(FileWork::PrepareSpares)));
}

#[test]
fn client_reads_do_not_starve_other_work() {
    let client = ClientId(1);
    let fetch = LogFetch { client, request_id: 1, prev: LogId::ORIGIN, until: None };
    let chunk = chunk_read(ReadRequester::Client { client, request_id: 2 });
    let mut files = FileQueue::default();
    files.defer_drop(Box::new(vec![0_u8; 10]));
    files.compact(compaction(20));
    let mut completed = Vec::new();
    while completed.len() < 2 {
        files.reads.push(entries_read(ReadRequester::LogFetch(fetch), 10));
        files.reads.push(chunk);
        match files.next_work(Time::ZERO).expect("the queue is never empty") {
            FileWork::Compact { .. } => completed.push("the log"),
            FileWork::Free(_) => completed.push("memory"),
            _ => {}
        }
        files.finish_task();
        assert!(files.last_read_id < 10, "client reads starved other work: {completed:?}");
    }
    assert_eq!(completed, ["the log", "memory"]);
}

#[test]
fn one_peer_does_not_starve_other_peers_or_local_work() {
    let mut files = FileQueue::default();
    files.reads.push(chunk_read(ReadRequester::Peer { peer: peer(3), ticket: 1 }));
    files.compact(compaction(20));
    files.retain_snapshots(vec![snapshot(50)]);
    let mut completed = Vec::new();
    while completed.len() < 3 {
        files.reads.push(entries_read(ReadRequester::Peer { peer: peer(2), ticket: 2 }, 10));
        match files.next_work(Time::ZERO).expect("the queue is never empty") {
            FileWork::ReadChunk { .. } => completed.push("a chunk"),
            FileWork::Compact { .. } => completed.push("the log"),
            FileWork::DropSnapshots { .. } => completed.push("snapshots"),
            _ => {}
        }
        files.finish_task();
        assert!(files.last_read_id < 10, "one peer starved other work: {completed:?}");
    }
}

#[test]
fn space_checks_and_other_local_work_do_not_starve_each_other() {
    let mut files = FileQueue::default();
    files.store_chunk(snapshot(50), 0, Bytes::new());
    files.load_received(snapshot(50), SnapshotLoader::verify_only_sink());
    files.compact(compaction(20));
    files.retain_snapshots(vec![snapshot(50)]);
    files.defer_drop(Box::new(vec![0_u8; 10]));
    let mut order = Vec::new();
    for _ in 0..15 {
        // On a slow disk, each task takes so long that the next check is due.
        files.request_space_check();
        files.reads.for_machine = Some(entries_read(ReadRequester::StateMachine, 10));
        order.push(match files.next_work(Time::ZERO).expect("the queue is never empty") {
            FileWork::ReadEntries { .. } => "replay",
            FileWork::MeasureSpace => "space",
            _ => "other",
        });
        files.finish_task();
    }
    assert_eq!(order, ["replay", "space", "other"].repeat(5));
}
