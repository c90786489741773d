//! Watch feed tests for what the [randomized test](super::model_tests) doesn't cover: limits, costs
//! and stream termination. The parent module defines the feed, its jobs and the shared poll.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use raft_commands::etcd::PollResponse;
use raft_commands::etcd::error::{EtcdError, INVALID_AUTH_TOKEN, NO_LEADER, TIMED_OUT};
use raft_model::Time;

use super::*;
use crate::etcd::messages::{Event, KeyValue, WatchCreateRequest, WatchResponse};
use crate::etcd::quota::Quota;
use crate::etcd::watch::events::event_revision;
use crate::etcd::watch::outbox::MAX_OUTBOX_BYTES;

/// The cluster's revision at the start of a test.
const INITIAL_REVISION: u64 = 10;

/// A feed with one stream. The test plays the worker and the client.
struct Fixture {
    feed: WatchFeed,
    stream: Serial,
    quota: Arc<Quota>,
    now: Time,
}

fn watch_request(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

fn put_event(key: &'static str, mod_revision: i64, value_len: usize) -> Event {
    let value = Bytes::from(vec![0; value_len]);
    let kv = KeyValue { key: key.into(), mod_revision, value, ..KeyValue::default() };
    Event { kv: Some(kv), ..Event::default() }
}

impl Fixture {
    fn new(max_watches: usize, requests: &[WatchCreateRequest]) -> Fixture {
        let mut feed = WatchFeed::default();
        let quota = Quota::new(max_watches);
        let stream = feed.open_stream(false);
        requests.iter().for_each(|request| {
            feed.create_watch(stream, request, INITIAL_REVISION, quota.try_acquire())
        });
        Fixture { feed, stream, quota, now: Time::ZERO }
    }

    fn next_job(&mut self) -> FeedJob {
        self.feed.next_job(Waker::noop()).expect("there is a job")
    }

    fn finish_poll(&mut self, job: FeedJob, events: &[Event]) {
        let through = events.last().map_or(INITIAL_REVISION, event_revision);
        let changes = PollResponse { events: events.to_vec(), through, ..PollResponse::default() };
        self.feed.finish_job(job, JobResult::Poll(Ok(changes)), self.now);
    }

    /// Advances the clock by `delay`, and completes the shared poll with `events`.
    fn finish_poll_after(&mut self, delay: Duration, events: &[Event]) {
        self.now = self.now + delay;
        let job = self.next_job();
        self.finish_poll(job, events);
    }

    /// Reads the stream, and returns `(watch id, revision)` for each progress notification.
    fn read_notifications(&mut self) -> Vec<(i64, i64)> {
        let mut responses = self.read_responses();
        responses.retain(|response| !response.created && response.events.is_empty());
        let id_and_revision =
            |response: WatchResponse| (response.watch_id, response.header.unwrap().revision);
        responses.into_iter().map(id_and_revision).collect()
    }

    fn read_stream(&mut self, stream: Serial) -> Vec<Result<WatchResponse, EtcdError>> {
        let Poll::Ready(messages) = self.feed.poll_take(stream, Waker::noop()) else {
            return Vec::new();
        };
        let header = Some(ResponseHeader::default());
        messages.into_iter().flat_map(|message| message.into_responses(header.clone())).collect()
    }

    fn read_responses(&mut self) -> Vec<WatchResponse> {
        self.read_stream(self.stream)
            .into_iter()
            .map(|response| response.expect("the stream has not failed"))
            .collect()
    }
}

#[test]
fn assigned_ids_skip_explicit_ids_and_rejections_use_etcd_messages() {
    let explicit_id = WatchCreateRequest { watch_id: 1, ..watch_request("a") };
    let empty_range = WatchCreateRequest { range_end: "a".into(), ..watch_request("a") };
    let mut fixture = Fixture::new(
        3,
        &[
            explicit_id.clone(),
            watch_request("a"),
            explicit_id,
            empty_range,
            watch_request("a"),
            watch_request("a"),
        ],
    );
    let responses = fixture.read_responses();
    assert!(responses.iter().all(
        |response| response.created && response.canceled == (response.watch_id == NO_WATCH_ID)
    ));
    assert_eq!(
        Vec::from_iter(
            responses.iter().map(|response| (response.watch_id, &response.cancel_reason[..]))
        ),
        [
            (1, ""),
            (0, ""),
            (NO_WATCH_ID, "mvcc: duplicate watch ID provided on the WatchStream"),
            (NO_WATCH_ID, "mvcc: watcher range is empty"),
            (2, ""),
            (NO_WATCH_ID, "etcdserver: too many requests"),
        ]
    );
    // An unknown id gets no response, and neither does a second cancellation.
    for id in [7, 0, 0] {
        fixture.feed.cancel_watch(fixture.stream, id);
    }
    let header = Some(ResponseHeader::default());
    let canceled = WatchResponse { header, canceled: true, ..WatchResponse::default() };
    assert_eq!(fixture.read_responses(), [canceled]);
    assert_eq!(fixture.quota.in_use(), 2);
}

#[test]
fn shared_poll_covers_only_first_bytes_of_watched_keys() {
    let prefix = WatchCreateRequest { range_end: "c".into(), ..watch_request("b") };
    let mut fixture = Fixture::new(9, &[watch_request("/x"), watch_request("ab"), prefix]);
    let JobRequest::Poll(poll) = fixture.next_job().request else {
        panic!("expected a poll, got an access check")
    };
    let spans = Vec::from_iter(poll.spans.iter().map(|span| (&span.key[..], &span.range_end[..])));
    // "0" is the byte after "/". The adjacent first bytes "a" and "b" share a span.
    assert_eq!(spans, [("/".as_bytes(), "0".as_bytes()), ("a".as_bytes(), "c".as_bytes())]);
    assert_eq!(poll.from, INITIAL_REVISION + 1);
    assert!(!poll.prev_kv);
}

#[test]
fn unread_stream_is_bounded_and_its_watches_share_catch_up_polls() {
    let mut fixture = Fixture::new(1000, &vec![watch_request("a"); 1000]);
    let events = [put_event("a", 11, MAX_OUTBOX_BYTES / 100)];
    fixture.read_responses();
    let job = fixture.next_job();
    fixture.finish_poll(job, &events);
    let _shared_poll = fixture.next_job();
    assert!(fixture.feed.next_job(Waker::noop()).is_none());
    // The outbox holds the event for about 100 watches. After each read, one poll serves the next 100.
    let mut ids = Vec::new();
    for round in 0..11 {
        let responses = fixture.read_responses();
        assert!(
            responses.len() <= 100 && responses.iter().all(|response| response.events == events)
        );
        ids.extend(responses.iter().map(|response| response.watch_id));
        if round < 10 {
            let job = fixture.next_job();
            fixture.finish_poll(job, &events);
        }
    }
    assert_eq!(ids, Vec::from_iter(0..1000));
    assert!(fixture.feed.next_job(Waker::noop()).is_none(), "all watches should be synced");
}

#[test]
fn unread_streams_share_one_budget_without_starving_others() {
    const VALUE_LEN: usize = 1 << 20;
    let mut fixture = Fixture::new(1000, &[]);
    fixture.feed = WatchFeed::new(Arc::new(Backlog::new(10 * VALUE_LEN, MAX_OUTBOX_BYTES)));
    fixture.stream = fixture.feed.open_stream(false);
    let past_watch = WatchCreateRequest { start_revision: 5, ..watch_request("a") };
    let unread_streams = [(); 100].map(|()| fixture.feed.open_stream(false));
    for stream in unread_streams.into_iter().chain([fixture.stream]) {
        fixture.feed.create_watch(
            stream,
            &past_watch,
            INITIAL_REVISION,
            fixture.quota.try_acquire(),
        );
    }
    let _shared_poll = fixture.next_job();
    let events = [put_event("a", 10, VALUE_LEN)];
    while let Some(job) = fixture.feed.next_job(Waker::noop()) {
        fixture.finish_poll(job, &events);
    }
    // The unread streams have filled the backlog, so the last stream has only its confirmation. Its second
    // read finds nothing and waits, which entitles it to one message.
    assert_eq!(fixture.read_responses().len(), 1);
    assert_eq!(fixture.read_responses().len(), 0);
    let job = fixture.next_job();
    fixture.finish_poll(job, &events);
    assert_eq!(fixture.read_responses()[0].events, events);
    // The budget fits ten events. The streams that were served have a confirmation and an event.
    let served_count =
        unread_streams.into_iter().filter(|stream| fixture.read_stream(*stream).len() == 2).count();
    assert_eq!(served_count, 10);
    assert!(fixture.feed.backlog.is_full(), "their readers hold the messages");
    unread_streams
        .into_iter()
        .chain([fixture.stream])
        .for_each(|stream| fixture.feed.close_stream(stream));
    assert_eq!(fixture.feed.backlog.bytes(), 0);
}

#[test]
fn large_revision_is_fragmented_only_on_request() {
    let range_watch = WatchCreateRequest { range_end: "z".into(), ..watch_request("a") };
    let events = [("a", 900_000), ("b", 900_000), ("c", 3_000_000), ("d", 1)];
    let events = events.map(|(key, value_len)| put_event(key, 11, value_len));
    // For each expected response: its number of events, and whether it is marked as a fragment.
    for (fragment, expected) in
        [(false, &[(4, false)][..]), (true, &[(2, true), (1, true), (1, false)])]
    {
        let mut fixture =
            Fixture::new(1, &[WatchCreateRequest { fragment, ..range_watch.clone() }]);
        let job = fixture.next_job();
        fixture.finish_poll(job, &events);
        let parts = fixture.read_responses().split_off(1);
        assert_eq!(
            Vec::from_iter(parts.iter().map(|part| (part.events.len(), part.fragment))),
            expected
        );
        assert_eq!(parts[0].encoded_len() < 2 << 20, fragment);
    }
}

fn progress_watch_request(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { progress_notify: true, ..watch_request(key) }
}

#[test]
fn idle_watch_is_notified_after_advancing_or_once_a_minute() {
    let future_watch = WatchCreateRequest { start_revision: 99, ..progress_watch_request("d") };
    let mut fixture = Fixture::new(
        4,
        &[
            progress_watch_request("a"),
            progress_watch_request("b"),
            watch_request("c"),
            future_watch,
        ],
    );
    fixture.finish_poll_after(Duration::from_secs(1), &[put_event("a", 11, 1)]);
    assert_eq!(fixture.read_notifications(), [(1, 11)]);
    fixture.finish_poll_after(Duration::from_millis(1), &[put_event("a", 12, 1)]);
    assert_eq!(fixture.read_notifications(), [], "the last round was too recent");
    fixture.finish_poll_after(Duration::from_millis(200), &[]);
    assert_eq!(fixture.read_notifications(), [(1, 12)]);
    for _ in 0..5 {
        fixture.finish_poll_after(Duration::from_secs(10), &[]);
    }
    assert_eq!(fixture.read_notifications(), []);
    fixture.finish_poll_after(Duration::from_secs(20), &[]);
    assert_eq!(fixture.read_notifications(), [(0, 12), (1, 12)]);
}

#[test]
fn many_watches_are_notified_less_often() {
    let mut fixture = Fixture::new(1000, &vec![progress_watch_request("a"); 1000]);
    let mut notification_count = 0;
    for revision in 11..111 {
        fixture.finish_poll_after(Duration::from_millis(100), &[put_event("ab", revision, 1)]);
        notification_count += fixture.read_notifications().len();
    }
    assert_eq!(
        notification_count, 2000,
        "1000 watches get a round every 4 s, so two rounds in 10 s"
    );
}

#[test]
fn stream_receives_progress_before_its_error() {
    let past_watch = WatchCreateRequest { start_revision: 5, ..progress_watch_request("b") };
    let mut fixture = Fixture::new(
        4,
        &[
            progress_watch_request("a"),
            progress_watch_request("ab"),
            watch_request("ac"),
            past_watch,
        ],
    );
    fixture.finish_poll_after(Duration::ZERO, &[put_event("a", 11, 1)]);
    assert_eq!(fixture.read_notifications(), []);
    fixture.feed.end_stream(fixture.stream, NO_LEADER);
    let header = Some(ResponseHeader { revision: 11, ..ResponseHeader::default() });
    let progress = WatchResponse { header, watch_id: 1, ..WatchResponse::default() };
    assert_eq!(fixture.read_stream(fixture.stream), [Ok(progress), Err(NO_LEADER)]);
}

#[test]
fn outage_ends_only_hasleader_streams_and_revoked_token_cancels_all_watches() {
    let mut fixture = Fixture::new(1, &[watch_request("a")]);
    let requires_leader = true;
    let hasleader_stream = fixture.feed.open_stream(requires_leader);
    fixture.read_responses();
    for _ in 0..2 {
        let job = fixture.next_job();
        fixture.feed.finish_job(job, JobResult::Poll(Err(TIMED_OUT)), fixture.now);
    }
    assert_eq!(
        (fixture.read_responses(), fixture.read_stream(hasleader_stream)),
        (vec![], vec![Err(NO_LEADER)])
    );
    let job = fixture.next_job();
    fixture.feed.finish_job(job, JobResult::Poll(Err(INVALID_AUTH_TOKEN)), fixture.now);
    let cancellation = fixture.read_responses().remove(0);
    assert_eq!(
        (cancellation.canceled, &cancellation.cancel_reason[..]),
        (true, &INVALID_AUTH_TOKEN.message[..])
    );
}

#[test]
fn watch_does_not_use_poll_from_before_permission_grant() {
    let mut fixture = Fixture::new(2, &[watch_request("a")]);
    // This poll is executed at revision 11, while the user may not read "ab". Before the response
    // arrives, a watch on "ab" from 11 on passes its check at revision 12. The watch must poll for
    // 11 itself.
    let early_poll = fixture.next_job();
    let late_watch = WatchCreateRequest { start_revision: 11, ..watch_request("ab") };
    fixture.feed.create_watch(fixture.stream, &late_watch, 12, fixture.quota.try_acquire());
    let empty_changes = PollResponse { through: 11, ..PollResponse::default() };
    fixture.feed.finish_job(early_poll, JobResult::Poll(Ok(empty_changes)), fixture.now);
    let _shared_poll = fixture.next_job();
    let catch_up_job = fixture.next_job();
    assert!(matches!(catch_up_job.request, JobRequest::Poll(poll) if poll.from == 11));
}
