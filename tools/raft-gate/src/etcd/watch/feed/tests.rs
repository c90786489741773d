//! What the [model](super::model) doesn't show: limits, costs, and the ends of streams.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use raft_commands::etcd::Changes;
use raft_commands::etcd::problem::{BAD_TOKEN, NO_LEADER, Problem, TIMED_OUT};
use raft_model::Time;

use super::*;
use crate::etcd::messages::{Event, KeyValue, WatchCreateRequest, WatchResponse};
use crate::etcd::quota::Quota;
use crate::etcd::watch::events::revision_of;
use crate::etcd::watch::outbox::MAX_OUTBOX_BYTES;

/// The revision of the cluster when a test begins.
const REVISION: u64 = 10;

/// A feed with one stream. The test plays the worker and the client.
struct Bench {
    feed: Feed,
    stream: Serial,
    quota: Arc<Quota>,
    now: Time,
}

fn watch_of(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

fn put(key: &'static str, mod_revision: i64, bytes: usize) -> Event {
    let value = Bytes::from(vec![0; bytes]);
    let kv = KeyValue { key: key.into(), mod_revision, value, ..KeyValue::default() };
    Event { kv: Some(kv), ..Event::default() }
}

impl Bench {
    fn new(max_watches: usize, requests: &[WatchCreateRequest]) -> Bench {
        let mut feed = Feed::default();
        let quota = Quota::new(max_watches);
        let stream = feed.open(false);
        requests.iter().for_each(|request| feed.create(stream, request, REVISION, quota.take()));
        Bench { feed, stream, quota, now: Time::ZERO }
    }

    fn job(&mut self) -> Job {
        self.feed.next_job(Waker::noop()).expect("there is a job")
    }

    fn answer(&mut self, job: Job, events: &[Event]) {
        let through = events.last().map_or(REVISION, revision_of);
        let changes = Changes { events: events.to_vec(), through, ..Changes::default() };
        self.feed.finish(job, JobResult::Polled(Ok(changes)), self.now);
    }

    /// Lets time pass, and answers the poll that follows the leader.
    fn follow_after(&mut self, time: Duration, events: &[Event]) {
        self.now = self.now + time;
        let job = self.job();
        self.answer(job, events);
    }

    /// Reads the stream, and returns the watch and the revision of each notification.
    fn read_notifications(&mut self) -> Vec<(i64, i64)> {
        let mut responses = self.read();
        responses.retain(|response| !response.created && response.events.is_empty());
        let brief =
            |response: WatchResponse| (response.watch_id, response.header.unwrap().revision);
        responses.into_iter().map(brief).collect()
    }

    fn read_of(&mut self, stream: Serial) -> Vec<Result<WatchResponse, Problem>> {
        let Poll::Ready(all) = self.feed.poll_take(stream, Waker::noop()) else {
            return Vec::new();
        };
        let header = Some(ResponseHeader::default());
        all.into_iter().flat_map(|message| message.responses(header.clone())).collect()
    }

    fn read(&mut self) -> Vec<WatchResponse> {
        self.read_of(self.stream)
            .into_iter()
            .map(|response| response.expect("the stream goes on"))
            .collect()
    }
}

#[test]
fn ids_are_assigned_around_the_chosen_ones_and_refusals_have_the_texts_of_etcd() {
    let chosen = WatchCreateRequest { watch_id: 1, ..watch_of("a") };
    let empty = WatchCreateRequest { range_end: "a".into(), ..watch_of("a") };
    let mut bench = Bench::new(
        3,
        &[chosen.clone(), watch_of("a"), chosen, empty, watch_of("a"), watch_of("a")],
    );
    let answers = bench.read();
    assert!(
        answers
            .iter()
            .all(|answer| answer.created && answer.canceled == (answer.watch_id == NO_WATCH))
    );
    assert_eq!(
        Vec::from_iter(answers.iter().map(|answer| (answer.watch_id, &answer.cancel_reason[..]))),
        [
            (1, ""),
            (0, ""),
            (NO_WATCH, "mvcc: duplicate watch ID provided on the WatchStream"),
            (NO_WATCH, "mvcc: watcher range is empty"),
            (2, ""),
            (NO_WATCH, "etcdserver: too many requests"),
        ]
    );
    // An unknown id gets no answer, and neither does a second cancellation.
    for id in [7, 0, 0] {
        bench.feed.cancel(bench.stream, id);
    }
    let header = Some(ResponseHeader::default());
    let canceled = WatchResponse { header, canceled: true, ..WatchResponse::default() };
    assert_eq!(bench.read(), [canceled]);
    assert_eq!(bench.quota.taken(), 2);
}

#[test]
fn the_leader_is_asked_only_for_keys_that_begin_like_watched_ones() {
    let prefix = WatchCreateRequest { range_end: "c".into(), ..watch_of("b") };
    let mut bench = Bench::new(9, &[watch_of("/x"), watch_of("ab"), prefix]);
    let Question::Poll(poll) = bench.job().question else { panic!("it is a check") };
    let spans = Vec::from_iter(poll.spans.iter().map(|span| (&span.key[..], &span.range_end[..])));
    // "0" is the byte after "/". The adjacent first bytes "a" and "b" share a span.
    assert_eq!(spans, [("/".as_bytes(), "0".as_bytes()), ("a".as_bytes(), "c".as_bytes())]);
    assert_eq!(poll.from, REVISION + 1);
    assert!(!poll.prev_kv);
}

#[test]
fn a_stream_that_is_not_read_holds_little_and_asks_for_nothing_and_its_watches_share_polls() {
    let mut bench = Bench::new(1000, &vec![watch_of("a"); 1000]);
    let events = [put("a", 11, MAX_OUTBOX_BYTES / 100)];
    bench.read();
    let job = bench.job();
    bench.answer(job, &events);
    let _following = bench.job();
    assert!(bench.feed.next_job(Waker::noop()).is_none());
    // The outbox holds the event for about 100 watches. After each read, one poll serves the next 100.
    let mut ids = Vec::new();
    for round in 0..11 {
        let responses = bench.read();
        assert!(
            responses.len() <= 100 && responses.iter().all(|response| response.events == events)
        );
        ids.extend(responses.iter().map(|response| response.watch_id));
        if round < 10 {
            let job = bench.job();
            bench.answer(job, &events);
        }
    }
    assert_eq!(ids, Vec::from_iter(0..1000));
    assert!(bench.feed.next_job(Waker::noop()).is_none(), "all are in step");
}

#[test]
fn streams_that_are_not_read_share_one_budget_and_starve_no_other() {
    const BYTES: usize = 1 << 20;
    let mut bench = Bench::new(1000, &[]);
    bench.feed = Feed::new(Arc::new(Backlog::new(10 * BYTES, MAX_OUTBOX_BYTES)));
    bench.stream = bench.feed.open(false);
    let old = WatchCreateRequest { start_revision: 5, ..watch_of("a") };
    let unread = [(); 100].map(|()| bench.feed.open(false));
    for stream in unread.into_iter().chain([bench.stream]) {
        bench.feed.create(stream, &old, REVISION, bench.quota.take());
    }
    let _following = bench.job();
    let events = [put("a", 10, BYTES)];
    while let Some(job) = bench.feed.next_job(Waker::noop()) {
        bench.answer(job, &events);
    }
    // The unread streams have filled the backlog, so the last stream has only its confirmation. Its second
    // read finds nothing and waits, which entitles it to one message.
    assert_eq!(bench.read().len(), 1);
    assert_eq!(bench.read().len(), 0);
    let job = bench.job();
    bench.answer(job, &events);
    assert_eq!(bench.read()[0].events, events);
    // The budget had room for ten events. Those streams have a confirmation and an event.
    let served = unread.into_iter().filter(|stream| bench.read_of(*stream).len() == 2).count();
    assert_eq!(served, 10);
    assert!(bench.feed.backlog.is_full(), "their readers hold the messages");
    unread.into_iter().chain([bench.stream]).for_each(|stream| bench.feed.close(stream));
    assert_eq!(bench.feed.backlog.bytes(), 0);
}

#[test]
fn a_large_revision_is_one_message_unless_fragments_are_wanted() {
    let all = WatchCreateRequest { range_end: "z".into(), ..watch_of("a") };
    let events = [("a", 900_000), ("b", 900_000), ("c", 3_000_000), ("d", 1)];
    let events = events.map(|(key, bytes)| put(key, 11, bytes));
    // For each expected response: its number of events, and whether it is marked as a fragment.
    for (fragment, expected) in
        [(false, &[(4, false)][..]), (true, &[(2, true), (1, true), (1, false)])]
    {
        let mut bench = Bench::new(1, &[WatchCreateRequest { fragment, ..all.clone() }]);
        let job = bench.job();
        bench.answer(job, &events);
        let parts = bench.read().split_off(1);
        assert_eq!(
            Vec::from_iter(parts.iter().map(|part| (part.events.len(), part.fragment))),
            expected
        );
        assert_eq!(parts[0].encoded_len() < 2 << 20, fragment);
    }
}

fn notified_watch_of(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { progress_notify: true, ..watch_of(key) }
}

#[test]
fn a_quiet_watch_is_notified_soon_after_it_has_moved_and_else_once_a_minute() {
    let future = WatchCreateRequest { start_revision: 99, ..notified_watch_of("d") };
    let mut bench =
        Bench::new(4, &[notified_watch_of("a"), notified_watch_of("b"), watch_of("c"), future]);
    bench.follow_after(Duration::from_secs(1), &[put("a", 11, 1)]);
    assert_eq!(bench.read_notifications(), [(1, 11)]);
    bench.follow_after(Duration::from_millis(1), &[put("a", 12, 1)]);
    assert_eq!(bench.read_notifications(), [], "the last round was too recent");
    bench.follow_after(Duration::from_millis(200), &[]);
    assert_eq!(bench.read_notifications(), [(1, 12)]);
    for _ in 0..5 {
        bench.follow_after(Duration::from_secs(10), &[]);
    }
    assert_eq!(bench.read_notifications(), []);
    bench.follow_after(Duration::from_secs(20), &[]);
    assert_eq!(bench.read_notifications(), [(0, 12), (1, 12)]);
}

#[test]
fn many_watches_are_notified_less_often() {
    let mut bench = Bench::new(1000, &vec![notified_watch_of("a"); 1000]);
    let mut notifications = 0;
    for revision in 11..111 {
        bench.follow_after(Duration::from_millis(100), &[put("ab", revision, 1)]);
        notifications += bench.read_notifications().len();
    }
    assert_eq!(notifications, 2000, "in ten seconds");
}

#[test]
fn a_stream_learns_how_far_each_watch_has_got_before_its_error() {
    let behind = WatchCreateRequest { start_revision: 5, ..notified_watch_of("b") };
    let mut bench =
        Bench::new(4, &[notified_watch_of("a"), notified_watch_of("ab"), watch_of("ac"), behind]);
    bench.follow_after(Duration::ZERO, &[put("a", 11, 1)]);
    assert_eq!(bench.read_notifications(), []);
    bench.feed.end_stream(bench.stream, NO_LEADER);
    let header = Some(ResponseHeader { revision: 11, ..ResponseHeader::default() });
    let progress = WatchResponse { header, watch_id: 1, ..WatchResponse::default() };
    assert_eq!(bench.read_of(bench.stream), [Ok(progress), Err(NO_LEADER)]);
}

#[test]
fn an_outage_ends_only_streams_that_require_a_leader_and_a_revoked_token_ends_all_watches() {
    let mut bench = Bench::new(1, &[watch_of("a")]);
    let requires_leader = true;
    let strict = bench.feed.open(requires_leader);
    bench.read();
    for _ in 0..2 {
        let job = bench.job();
        bench.feed.finish(job, JobResult::Polled(Err(TIMED_OUT)), bench.now);
    }
    assert_eq!((bench.read(), bench.read_of(strict)), (vec![], vec![Err(NO_LEADER)]));
    let job = bench.job();
    bench.feed.finish(job, JobResult::Polled(Err(BAD_TOKEN)), bench.now);
    let end = bench.read().remove(0);
    assert_eq!((end.canceled, &end.cancel_reason[..]), (true, &BAD_TOKEN.text[..]));
}

#[test]
fn a_watch_does_not_rely_on_a_poll_from_before_its_user_got_the_right() {
    let mut bench = Bench::new(2, &[watch_of("a")]);
    // This poll is answered at revision 11, while the user may not read "ab". Before the answer arrives,
    // a watch of "ab" from 11 on passes its check at revision 12. It must poll for 11 itself.
    let early = bench.job();
    let late = WatchCreateRequest { start_revision: 11, ..watch_of("ab") };
    bench.feed.create(bench.stream, &late, 12, bench.quota.take());
    let without = Changes { through: 11, ..Changes::default() };
    bench.feed.finish(early, JobResult::Polled(Ok(without)), bench.now);
    let _following = bench.job();
    let own = bench.job();
    assert!(matches!(own.question, Question::Poll(poll) if poll.from == 11));
}
