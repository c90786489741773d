//! A randomized test that runs a real watch feed (see the parent module) between a model of the
//! cluster and clients that verify every response.
//!
//! - [`ModelCluster`] is a list of the events in each revision. It responds to polls and access
//!   checks as a node would.
//! - A [`ModelClient`] has one stream. It compares each response with that list, so a missing,
//!   duplicate or unrelated event fails the test, and so does progress that runs ahead of the
//!   events.
//! - [`Simulation`] plays the gate's tasks. Each step performs one action, chosen by a seeded
//!   generator. Sending a job, executing it and returning its result are separate steps, so
//!   anything can happen in between.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use raft_commands::etcd::error::{EtcdError, PERMISSION_DENIED, TIMED_OUT, TOO_MANY_REQUESTS};
use raft_commands::etcd::{self, KeySpan, PollResponse, to_key_range};
use raft_model::Time;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{FeedJob, JobRequest, JobResult, Serial, WatchFeed};
use crate::etcd::messages::{
    Event, EventType, Filter, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use crate::etcd::quota::Quota;
use crate::etcd::watch::events::event_revision;
use crate::etcd::watch::outbox::{Backlog, MAX_OUTBOX_BYTES, NO_WATCH_ID};

/// Keys that are neighbours, share their first byte, or lie at the ends of the key space.
const KEYS: [&[u8]; 9] = [b"\0", b"a", b"a\0", b"ab", b"b", b"ba", b"d", b"\xff", b"\xff\xff"];

/// A large value. Two events with it fill an outbox, or need fragments.
static LARGE_VALUE: [u8; 1_100_000] = [0; _];

/// The fraction of jobs that fail, except in the final phase of a run.
const FAILURE_RATE: f64 = 0.05;

#[derive(Default)]
struct ModelCluster {
    /// The events of each revision, from 1 on.
    log: Vec<Vec<Event>>,
    /// The revision of the last compaction. Catch-up polls can't begin before it.
    compact_revision: u64,
    /// For each of [`KEYS`], the first revision for which the node still has its changes.
    history_starts: [u64; KEYS.len()],
    /// The key that the user may not read.
    forbidden_key: Option<&'static [u8]>,
    /// The revision at which `forbidden_key` last changed.
    permissions_revision: u64,
}

fn range_contains(key: &[u8], range_end: &[u8], candidate: &[u8]) -> bool {
    to_key_range(key, range_end).contains(candidate)
}

fn event_key(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

impl ModelCluster {
    fn revision(&self) -> u64 {
        self.log.len() as u64
    }

    /// Adds a revision that changes up to three random keys.
    fn write_random_keys(&mut self, rng: &mut StdRng) {
        let mod_revision = self.revision().cast_signed() + 1;
        let key_count = rng.random_range(0..4);
        let keys: Vec<_> = KEYS.sample(rng, key_count).collect();
        let random_event = |key: &&'static [u8]| {
            let kv = KeyValue { key: Bytes::from_static(key), mod_revision, ..KeyValue::default() };
            let value = Bytes::from_static(if rng.random_bool(0.07) { &LARGE_VALUE } else { b"1" });
            let kind = if rng.random_bool(0.3) { EventType::Delete } else { EventType::Put };
            let prev_kv = rng.random_bool(0.8).then(|| kv.clone());
            Event { r#type: kind.into(), kv: Some(KeyValue { value, ..kv }), prev_kv }
        };
        self.log.push(keys.into_iter().map(random_event).collect());
    }

    /// The events of the revisions `from..=through`.
    fn events(&self, from: u64, through: u64) -> impl Iterator<Item = &Event> {
        self.log.iter().take(through as usize).skip(from as usize - 1).flatten()
    }

    /// The access check: returns the current revision if the user may read the whole range.
    fn check_access(&self, key: &[u8], range_end: &[u8]) -> Result<u64, EtcdError> {
        let is_denied =
            self.forbidden_key.is_some_and(|forbidden| range_contains(key, range_end, forbidden));
        if is_denied { Err(PERMISSION_DENIED) } else { Ok(self.revision()) }
    }

    /// The first revision from which the history is complete for this range. As in a node, that depends on
    /// all keys that share their first byte with a key of the range.
    fn history_start(&self, key: &[u8], range_end: &[u8]) -> u64 {
        let range = to_key_range(key, range_end);
        let shares_first_byte = |other_key: &[u8]| {
            key[0] <= other_key[0] && range.end().is_none_or(|end| other_key[..1] < *end)
        };
        let related_keys = KEYS
            .iter()
            .zip(self.history_starts)
            .filter(|(other_key, _)| shares_first_byte(other_key));
        related_keys.map(|(_, start)| start).max().unwrap_or(0)
    }

    /// Responds to a poll with the events of at most `max_entries` revisions.
    fn poll(&self, poll: &etcd::PollRequest, max_entries: u64) -> PollResponse {
        let etcd::PollRequest { from, spans, prev_kv, is_synced, .. } = poll;
        let history_starts =
            spans.iter().map(|span| self.history_start(&span.key, &span.range_end));
        // A compaction doesn't affect the poll with which a feed follows the leader.
        let compaction_floor = if *is_synced { 0 } else { self.compact_revision };
        let oldest_available = history_starts.fold(compaction_floor, u64::max);
        let is_compacted = *from < oldest_available;
        let compact_revision = if is_compacted { oldest_available } else { 0 };
        // A response without revisions ends just before `from`.
        let before_start = from - 1;
        let through = if is_compacted {
            before_start
        } else {
            self.revision().clamp(before_start, before_start + max_entries)
        };
        let is_visible = |event: &&Event| {
            spans.iter().any(|span| range_contains(&span.key, &span.range_end, event_key(event)))
                && self.forbidden_key != Some(event_key(event))
        };
        let events = self
            .events(*from, through)
            .filter(is_visible)
            .map(|event| with_prev_kv_if(event, *prev_kv));
        let revision = self.revision().cast_signed();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let events = events.collect();
        PollResponse {
            header,
            events,
            from: *from,
            through,
            compact_revision,
            permissions_index: self.permissions_revision,
            origins: Vec::new(),
        }
    }

    fn respond(&self, request: &JobRequest, rng: &mut StdRng, should_fail: bool) -> JobResult {
        let error = if rng.random() { TIMED_OUT } else { TOO_MANY_REQUESTS };
        let check = |span: &KeySpan| {
            let revision = self.check_access(&span.key, &span.range_end)?.cast_signed();
            Ok(ResponseHeader { revision, ..ResponseHeader::default() })
        };
        match request {
            JobRequest::Poll(_) if should_fail => JobResult::Poll(Err(error)),
            JobRequest::Poll(poll) => JobResult::Poll(Ok(self.poll(poll, rng.random_range(1..30)))),
            JobRequest::CheckAccess(spans) if should_fail => {
                JobResult::CheckAccess(vec![Err(error); spans.len()])
            }
            JobRequest::CheckAccess(spans) => {
                JobResult::CheckAccess(spans.iter().map(check).collect())
            }
        }
    }
}

fn with_prev_kv_if(event: &Event, prev_kv: bool) -> Event {
    Event { prev_kv: event.prev_kv.clone().filter(|_| prev_kv), ..event.clone() }
}

/// Records whether a task was woken. Tasks run only when woken, so a lost wake-up is detected.
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl WakeFlag {
    fn new() -> Arc<WakeFlag> {
        Arc::new(WakeFlag(true.into()))
    }

    /// Returns the task's waker if the task may run now. It then sleeps until that waker is used.
    fn take_waker(self: &Arc<WakeFlag>) -> Option<Waker> {
        self.0.swap(false, Ordering::Relaxed).then(|| Arc::clone(self).into())
    }
}

/// A request for a watch that has passed its access check.
struct CheckedRequest {
    request: WatchCreateRequest,
    /// The cluster's revision at the check.
    checked_at: u64,
}

/// A watch as its client knows it.
struct OpenWatch {
    request: WatchCreateRequest,
    /// The revision from which the client would resume it.
    next_revision: u64,
}

struct ModelClient {
    stream: Serial,
    wake_flag: Arc<WakeFlag>,
    /// The probability that the client reads when it is scheduled.
    read_probability: f64,
    /// The requests that haven't reached the feed yet.
    checked_requests: VecDeque<CheckedRequest>,
    /// The requests that have reached the feed, until the client reads their responses.
    sent_requests: VecDeque<CheckedRequest>,
    /// The open watches, by id.
    watches: BTreeMap<i64, OpenWatch>,
    /// All ids for which the client has ever sent a cancel request.
    canceled_ids: Vec<i64>,
    /// The cluster's revision at the last progress request, until the response arrives.
    pending_progress: Option<u64>,
    /// The events of a fragmented response, until the last fragment has come.
    fragments: Vec<Event>,
}

/// How often each kind of outcome has occurred.
type OutcomeCounts = BTreeMap<&'static str, u64>;

impl ModelClient {
    /// Checks a response against the cluster, and returns its kind for the [`OutcomeCounts`].
    fn check_response(
        &mut self,
        mut response: WatchResponse,
        cluster: &ModelCluster,
    ) -> &'static str {
        let revision = response.header.as_ref().map_or(0, |header| header.revision.cast_unsigned());
        let id = response.watch_id;
        assert!(self.fragments.is_empty() || !response.events.is_empty(), "fragments are adjacent");
        self.fragments.append(&mut response.events);
        if response.fragment {
            assert!(self.watches[&id].request.fragment);
            "fragment"
        } else if response.created {
            self.check_created(&response, revision)
        } else if response.canceled {
            self.check_canceled(&response, cluster)
        } else if id == NO_WATCH_ID {
            // This is the response to a progress request: no watch may lack an event up to
            // `revision`.
            let ids: Vec<i64> = self.watches.keys().copied().collect();
            ids.into_iter().for_each(|id| self.check_events(id, revision, &[], cluster));
            self.pending_progress =
                self.pending_progress.filter(|requested_at| *requested_at > revision);
            "progress"
        } else {
            let events = std::mem::take(&mut self.fragments);
            self.check_events(id, revision, &events, cluster);
            assert!(!events.is_empty() || self.watches[&id].request.progress_notify);
            if events.is_empty() { "notification" } else { "events" }
        }
    }

    /// Checks that a watch was canceled for a valid reason, and returns the reason.
    fn check_canceled(&mut self, response: &WatchResponse, cluster: &ModelCluster) -> &'static str {
        let id = response.watch_id;
        let OpenWatch { request, next_revision } =
            self.watches.remove(&id).expect("a watch is canceled only once");
        let compact_revision = response.compact_revision.cast_unsigned();
        if compact_revision != 0 {
            let history_start = cluster.history_start(&request.key, &request.range_end);
            assert!(next_revision < compact_revision);
            assert!(compact_revision <= history_start.max(cluster.compact_revision));
        }
        match (compact_revision, &response.cancel_reason[..]) {
            (0, "") if self.canceled_ids.contains(&id) => "canceled",
            (0, reason)
                if reason == PERMISSION_DENIED.message && cluster.permissions_revision > 0 =>
            {
                "denied"
            }
            (1.., "") => "compacted",
            _ => panic!("the watch was canceled without a valid reason: {response:?}"),
        }
    }

    /// Checks the response to the oldest pending create request.
    fn check_created(&mut self, response: &WatchResponse, revision: u64) -> &'static str {
        let CheckedRequest { request, checked_at } =
            self.sent_requests.pop_front().expect("the watch was requested");
        // An empty `range_end` means a single key, and "\0" means all keys from `key` on.
        let has_end_key = request.range_end[..] > b"\0"[..];
        let is_empty = has_end_key && request.range_end <= request.key;
        let is_duplicate = request.watch_id != 0 && self.watches.contains_key(&request.watch_id);
        assert_eq!(response.canceled, is_empty || is_duplicate, "{request:?}");
        if response.canceled {
            assert_eq!(response.watch_id, NO_WATCH_ID);
            return "rejected";
        }
        assert_eq!(revision, checked_at);
        let has_chosen_id = request.watch_id != 0;
        assert!(!has_chosen_id || response.watch_id == request.watch_id);
        let start = Some(request.start_revision.cast_unsigned()).filter(|start| *start > 0);
        let watch = OpenWatch { request, next_revision: start.unwrap_or(revision + 1) };
        assert!(self.watches.insert(response.watch_id, watch).is_none(), "the id was in use");
        "created"
    }

    /// Checks that `events` are exactly the watch's events up to `revision`, and advances the
    /// watch.
    fn check_events(&mut self, id: i64, revision: u64, events: &[Event], cluster: &ModelCluster) {
        let OpenWatch { request, next_revision } =
            self.watches.get_mut(&id).expect("the watch is open");
        assert!(
            *next_revision <= revision + 1,
            "the watch regressed from {next_revision} to {revision}"
        );
        assert!(revision <= cluster.revision());
        let is_expected = |event: &&Event| {
            let is_put = event.r#type() == EventType::Put;
            let filter = if is_put { Filter::Noput } else { Filter::Nodelete };
            range_contains(&request.key, &request.range_end, event_key(event))
                && !request.filters().any(|requested| requested == filter)
        };
        let expected = cluster.events(*next_revision, revision).filter(is_expected);
        let expected: Vec<Event> =
            expected.map(|event| with_prev_kv_if(event, request.prev_kv)).collect();
        let revisions = |list: &[Event]| Vec::from_iter(list.iter().map(event_revision));
        assert!(
            events == expected,
            "got revisions {:?}, expected {:?}: {request:?}",
            revisions(events),
            revisions(&expected)
        );
        *next_revision = revision + 1;
    }
}

struct Simulation {
    rng: StdRng,
    cluster: ModelCluster,
    feed: WatchFeed,
    now: Time,
    quota: Arc<Quota>,
    worker_wake_flag: Arc<WakeFlag>,
    /// The in-flight jobs, with their results once the cluster has responded.
    jobs: Vec<(FeedJob, Option<JobResult>)>,
    clients: Vec<ModelClient>,
    outcome_counts: OutcomeCounts,
}

impl Simulation {
    fn connect_client(&mut self) {
        self.clients.push(ModelClient {
            stream: self.feed.open_stream(false),
            wake_flag: WakeFlag::new(),
            read_probability: if self.rng.random() { 1.0 } else { 0.03 },
            checked_requests: VecDeque::new(),
            sent_requests: VecDeque::new(),
            watches: BTreeMap::new(),
            canceled_ids: Vec::new(),
            pending_progress: None,
            fragments: Vec::new(),
        });
    }

    fn random_request(&mut self) -> WatchCreateRequest {
        let rng = &mut self.rng;
        let revision = self.cluster.revision().cast_signed();
        let [key, end] = [(); 2].map(|()| KEYS[rng.random_range(0..KEYS.len())]);
        let start = (revision + rng.random_range(-30..5)).max(1);
        WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(if rng.random() { end } else { b"" }),
            start_revision: if rng.random() { start } else { 0 },
            progress_notify: rng.random(),
            // etcd has two filters, with the numbers 0 and 1.
            filters: (0..2).filter(|_| rng.random_bool(0.2)).collect(),
            prev_kv: rng.random_bool(0.2),
            // Two out of three requests get 0, which lets the feed choose the id.
            watch_id: rng.random_range(-9..6).max(0),
            fragment: rng.random(),
        }
    }

    /// Performs one random action. The width of each range is its probability in thousandths.
    fn step(&mut self) {
        let client_index = self.rng.random_range(0..self.clients.len());
        let revision = self.cluster.revision();
        let client = &mut self.clients[client_index];
        match self.rng.random_range(0..1000) {
            0..150 => self.cluster.write_random_keys(&mut self.rng),
            // A client requests a watch, and the gate checks its access.
            150..190 => {
                let request = self.random_request();
                if let Ok(checked_at) = self.cluster.check_access(&request.key, &request.range_end)
                {
                    self.clients[client_index]
                        .checked_requests
                        .push_back(CheckedRequest { request, checked_at });
                }
            }
            // A checked request reaches the feed.
            190..270 => {
                if let Some(CheckedRequest { request, checked_at }) =
                    client.checked_requests.pop_front()
                {
                    self.feed.create_watch(
                        client.stream,
                        &request,
                        checked_at,
                        self.quota.try_acquire(),
                    );
                    client.sent_requests.push_back(CheckedRequest { request, checked_at });
                }
            }
            // A client cancels an id, which may be unknown.
            270..310 => {
                let id = self.rng.random_range(0..12);
                client.canceled_ids.push(id);
                self.feed.cancel_watch(client.stream, id);
            }
            310..340 => self.request_progress(client_index),
            340..365 => self.now = self.now + Duration::from_secs(1),
            365..370 => self.now = self.now + Duration::from_secs(60),
            // All but the latest revisions are compacted.
            370..373 => {
                self.cluster.compact_revision =
                    revision.saturating_sub(3).max(self.cluster.compact_revision)
            }
            // The node loses the history of one key.
            373..376 => {
                self.cluster.history_starts[self.rng.random_range(0..KEYS.len())] = revision
            }
            // The user loses the permission to read a key, or regains it.
            376..382 => {
                self.cluster.log.push(Vec::new());
                let key =
                    KEYS.choose(&mut self.rng).filter(|_| self.cluster.forbidden_key.is_none());
                self.cluster.forbidden_key = key.copied();
                self.cluster.permissions_revision = revision + 1;
            }
            // A client leaves, and another one connects.
            382..386 => {
                let removed = self.clients.swap_remove(client_index);
                self.feed.close_stream(removed.stream);
                self.connect_client();
            }
            386..550 if self.rng.random_bool(client.read_probability) => {
                self.read_responses(client_index)
            }
            _ => self.step_worker(FAILURE_RATE),
        }
    }

    fn request_progress(&mut self, client_index: usize) {
        self.clients[client_index].pending_progress = Some(self.cluster.revision());
        self.feed.request_progress(self.clients[client_index].stream, self.cluster.revision());
    }

    fn read_responses(&mut self, client_index: usize) {
        let client = &mut self.clients[client_index];
        let Some(waker) = client.wake_flag.take_waker() else { return };
        while let Poll::Ready(messages) = self.feed.poll_take(client.stream, &waker) {
            let header = Some(ResponseHeader::default());
            for response in
                messages.into_iter().flat_map(|message| message.into_responses(header.clone()))
            {
                let kind = client.check_response(response.expect("no stream fails"), &self.cluster);
                *self.outcome_counts.entry(kind).or_default() += 1;
            }
        }
    }

    /// Collects the feed's new jobs, and advances a random job: either the cluster executes it, or
    /// the feed receives its result.
    fn step_worker(&mut self, failure_rate: f64) {
        if let Some(waker) = self.worker_wake_flag.take_waker() {
            let jobs = std::iter::from_fn(|| self.feed.next_job(&waker));
            self.jobs.extend(jobs.map(|job| (job, None)));
        }
        if self.jobs.is_empty() {
            return;
        }
        match self.jobs.swap_remove(self.rng.random_range(0..self.jobs.len())) {
            (job, None) => {
                let should_fail = self.rng.random_bool(failure_rate);
                let result = self.cluster.respond(&job.request, &mut self.rng, should_fail);
                self.jobs.push((job, Some(result)));
            }
            (job, Some(result)) => {
                self.feed.finish_job(job, result, self.now);
                // The real worker also checks for new jobs after each result.
                Arc::clone(&self.worker_wake_flag).wake();
                let is_full = self.feed.streams.values().any(|stream| stream.outbox.is_full());
                *self.outcome_counts.entry("full").or_default() += u64::from(is_full);
            }
        }
    }

    /// Runs without further failures, and checks that each watch receives all its events and each
    /// stream its progress response.
    fn run_to_completion(&mut self) {
        (0..5).for_each(|_| self.cluster.write_random_keys(&mut self.rng));
        (0..self.clients.len()).for_each(|client_index| self.request_progress(client_index));
        for step in 0.. {
            assert!(step < 100_000, "a stream never gets its progress");
            self.step_worker(0.0);
            self.read_responses(step % self.clients.len());
            if self.clients.iter().all(|client| client.pending_progress.is_none()) {
                break;
            }
        }
        self.clients.iter().for_each(|client| self.feed.close_stream(client.stream));
        assert_eq!(self.quota.in_use(), 0);
    }
}

#[test]
fn watches_receive_exactly_their_events_and_progress_never_runs_ahead() {
    let mut outcome_counts = OutcomeCounts::new();
    for seed in 0..300 {
        println!("seed {seed}");
        // Other users may have filled the gate's memory.
        let backlog =
            if seed % 5 == 0 { Backlog::new(0, MAX_OUTBOX_BYTES) } else { Backlog::default() };
        let mut sim = Simulation {
            rng: StdRng::seed_from_u64(seed),
            cluster: ModelCluster { log: vec![Vec::new()], ..ModelCluster::default() },
            feed: WatchFeed::new(Arc::new(backlog)),
            now: Time::ZERO,
            quota: Quota::new(1000),
            worker_wake_flag: WakeFlag::new(),
            jobs: Vec::new(),
            clients: Vec::new(),
            outcome_counts,
        };
        (0..=seed % 4).for_each(|_| sim.connect_client());
        (0..1500).for_each(|_| sim.step());
        sim.run_to_completion();
        outcome_counts = sim.outcome_counts;
    }
    // The run must have seen all nine kinds of response, and full outboxes.
    assert_eq!(outcome_counts.len(), 10, "{outcome_counts:?}");
    assert!(outcome_counts.values().all(|count| *count >= 20), "{outcome_counts:?}");
}
