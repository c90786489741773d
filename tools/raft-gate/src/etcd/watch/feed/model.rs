//! A randomized test: a real feed runs between a model of the cluster and clients that check all they get.
//!
//! - [`Cluster`] is a list of the events of each revision. It answers polls and access checks as a node
//!   would.
//! - A [`Client`] has one stream. It compares each response with that list, so a missing, repeated or
//!   foreign event fails the test, and so does progress that runs ahead of the events.
//! - [`World`] plays the gate's tasks. In each step, a seed chooses one thing that happens. Sending a job,
//!   answering it and returning the answer are separate steps, so anything can happen in between.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use raft_commands::etcd::problem::{BUSY, DENIED, Problem, TIMED_OUT};
use raft_commands::etcd::{self, Changes, Span, range_of};
use raft_model::Time;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Feed, Job, JobResult, Question, Serial};
use crate::etcd::messages::{
    Event, EventType, Filter, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use crate::etcd::quota::Quota;
use crate::etcd::watch::events::revision_of;
use crate::etcd::watch::outbox::{Backlog, MAX_OUTBOX_BYTES, NO_WATCH};

/// Keys that are neighbours, share their first byte, or lie at the ends of the key space.
const KEYS: [&[u8]; 9] = [b"\0", b"a", b"a\0", b"ab", b"b", b"ba", b"d", b"\xff", b"\xff\xff"];

/// A large value. Two events with it fill an outbox, or need fragments.
static LARGE: [u8; 1_100_000] = [0; _];

/// The share of jobs that fail, until the world settles.
const FAILURE_RATE: f64 = 0.05;

#[derive(Default)]
struct Cluster {
    /// The events of each revision, from 1 on.
    log: Vec<Vec<Event>>,
    /// The revision of the last compaction. Catch-up polls can't begin before it.
    compacted: u64,
    /// For each of [`KEYS`], the first revision from which the node knows its changes.
    known_from: [u64; KEYS.len()],
    /// The key that the user may not read.
    forbidden: Option<&'static [u8]>,
    /// The revision at which `forbidden` last changed.
    rights_changed_at: u64,
}

fn range_contains(key: &[u8], range_end: &[u8], other: &[u8]) -> bool {
    range_of(key, range_end).contains(other)
}

fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

impl Cluster {
    fn revision(&self) -> u64 {
        self.log.len() as u64
    }

    /// Adds a revision that changes up to three random keys.
    fn write(&mut self, random: &mut StdRng) {
        let mod_revision = self.revision().cast_signed() + 1;
        let count = random.random_range(0..4);
        let keys: Vec<_> = KEYS.sample(random, count).collect();
        let event = |key: &&'static [u8]| {
            let kv = KeyValue { key: Bytes::from_static(key), mod_revision, ..KeyValue::default() };
            let value = Bytes::from_static(if random.random_bool(0.07) { &LARGE } else { b"1" });
            let kind = if random.random_bool(0.3) { EventType::Delete } else { EventType::Put };
            let prev_kv = random.random_bool(0.8).then(|| kv.clone());
            Event { r#type: kind.into(), kv: Some(KeyValue { value, ..kv }), prev_kv }
        };
        self.log.push(keys.into_iter().map(event).collect());
    }

    /// The events of these revisions, both inclusive.
    fn events(&self, from: u64, through: u64) -> impl Iterator<Item = &Event> {
        self.log.iter().take(through as usize).skip(from as usize - 1).flatten()
    }

    /// The access check: returns the current revision if the user may read the whole range.
    fn check(&self, key: &[u8], range_end: &[u8]) -> Result<u64, Problem> {
        let is_denied =
            self.forbidden.is_some_and(|forbidden| range_contains(key, range_end, forbidden));
        if is_denied { Err(DENIED) } else { Ok(self.revision()) }
    }

    /// The first revision from which the history is complete for this range. As in a node, that depends on
    /// all keys that share their first byte with a key of the range.
    fn first_known(&self, key: &[u8], range_end: &[u8]) -> u64 {
        let range = range_of(key, range_end);
        let shares_first_byte =
            |other: &[u8]| key[0] <= other[0] && range.to().is_none_or(|to| other[..1] < *to);
        let near = KEYS.iter().zip(self.known_from).filter(|(other, _)| shares_first_byte(other));
        near.map(|(_, known_from)| known_from).max().unwrap_or(0)
    }

    /// Answers a poll with the events of at most `max_entries` revisions.
    fn poll(&self, poll: &etcd::Poll, max_entries: u64) -> Changes {
        let etcd::Poll { from, spans, prev_kv, is_in_step } = poll;
        let known = spans.iter().map(|span| self.first_known(&span.key, &span.range_end));
        // A compaction doesn't affect the poll with which a feed follows the leader.
        let compacted = if *is_in_step { 0 } else { self.compacted };
        let oldest_available = known.fold(compacted, u64::max);
        let is_compacted = *from < oldest_available;
        let compact_revision = if is_compacted { oldest_available } else { 0 };
        // An answer without revisions ends just before `from`.
        let before_start = from - 1;
        let through = if is_compacted {
            before_start
        } else {
            self.revision().clamp(before_start, before_start + max_entries)
        };
        let is_seen = |event: &&Event| {
            spans.iter().any(|span| range_contains(&span.key, &span.range_end, key_of(event)))
                && self.forbidden != Some(key_of(event))
        };
        let events = self
            .events(*from, through)
            .filter(is_seen)
            .map(|event| with_prev_kv_if(event, *prev_kv));
        let revision = self.revision().cast_signed();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let events = events.collect();
        Changes {
            header,
            events,
            from: *from,
            through,
            compact_revision,
            rights: self.rights_changed_at,
        }
    }

    fn answer(&self, question: &Question, random: &mut StdRng, fails: bool) -> JobResult {
        let problem = if random.random() { TIMED_OUT } else { BUSY };
        let check = |span: &Span| {
            let revision = self.check(&span.key, &span.range_end)?.cast_signed();
            Ok(ResponseHeader { revision, ..ResponseHeader::default() })
        };
        match question {
            Question::Poll(_) if fails => JobResult::Polled(Err(problem)),
            Question::Poll(poll) => {
                JobResult::Polled(Ok(self.poll(poll, random.random_range(1..30))))
            }
            Question::Check(spans) if fails => JobResult::Checked(vec![Err(problem); spans.len()]),
            Question::Check(spans) => JobResult::Checked(spans.iter().map(check).collect()),
        }
    }
}

fn with_prev_kv_if(event: &Event, prev_kv: bool) -> Event {
    Event { prev_kv: event.prev_kv.clone().filter(|_| prev_kv), ..event.clone() }
}

/// Whether a task was woken. Tasks run only then, so that a missing wake-up shows.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Woken>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Woken {
    fn new() -> Arc<Woken> {
        Arc::new(Woken(true.into()))
    }

    /// Returns the task's waker if the task may run now. It then sleeps until that waker is used.
    fn take(self: &Arc<Woken>) -> Option<Waker> {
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

struct Client {
    stream: Serial,
    woken: Arc<Woken>,
    /// How likely it is to read when it has the turn.
    speed: f64,
    /// Its requests that the feed hasn't got yet.
    checked: VecDeque<CheckedRequest>,
    /// Its requests that the feed has got, until the client reads their answers.
    sent: VecDeque<CheckedRequest>,
    /// Its watches, by their ids.
    watches: BTreeMap<i64, OpenWatch>,
    /// The ids that it has ever asked to cancel.
    canceled: Vec<i64>,
    /// The cluster's revision at its last request for progress, until that is answered.
    awaited_progress: Option<u64>,
    /// The events of a fragmented response, until the last fragment has come.
    fragments: Vec<Event>,
}

/// How often each kind of thing has happened.
type Counts = BTreeMap<&'static str, u64>;

impl Client {
    /// Checks a response against the cluster, and returns its kind for the [`Counts`].
    fn receive(&mut self, mut response: WatchResponse, cluster: &Cluster) -> &'static str {
        let revision = response.header.as_ref().map_or(0, |header| header.revision.cast_unsigned());
        let id = response.watch_id;
        assert!(self.fragments.is_empty() || !response.events.is_empty(), "fragments are adjacent");
        self.fragments.append(&mut response.events);
        if response.fragment {
            assert!(self.watches[&id].request.fragment);
            "fragment"
        } else if response.created {
            self.created(&response, revision)
        } else if response.canceled {
            self.ended(&response, cluster)
        } else if id == NO_WATCH {
            // This answers a request for progress: no watch may lack an event up to `revision`.
            let ids: Vec<i64> = self.watches.keys().copied().collect();
            ids.into_iter().for_each(|id| self.advance(id, revision, &[], cluster));
            self.awaited_progress = self.awaited_progress.filter(|asked| *asked > revision);
            "progress"
        } else {
            let events = std::mem::take(&mut self.fragments);
            self.advance(id, revision, &events, cluster);
            assert!(!events.is_empty() || self.watches[&id].request.progress_notify);
            if events.is_empty() { "notification" } else { "events" }
        }
    }

    /// Checks that a canceled watch had a reason to end, and returns that.
    fn ended(&mut self, response: &WatchResponse, cluster: &Cluster) -> &'static str {
        let id = response.watch_id;
        let OpenWatch { request, next_revision } = self.watches.remove(&id).expect("it ends once");
        let compact_revision = response.compact_revision.cast_unsigned();
        if compact_revision != 0 {
            let known = cluster.first_known(&request.key, &request.range_end);
            assert!(next_revision < compact_revision);
            assert!(compact_revision <= known.max(cluster.compacted));
        }
        match (compact_revision, &response.cancel_reason[..]) {
            (0, "") if self.canceled.contains(&id) => "canceled",
            (0, reason) if reason == DENIED.text && cluster.rights_changed_at > 0 => "denied",
            (1.., "") => "compacted",
            _ => panic!("no reason: {response:?}"),
        }
    }

    /// Checks the answer to the oldest unanswered request for a watch.
    fn created(&mut self, response: &WatchResponse, revision: u64) -> &'static str {
        let CheckedRequest { request, checked_at } =
            self.sent.pop_front().expect("it was requested");
        // An empty `range_end` means a single key, and "\0" means all keys from `key` on.
        let has_end_key = request.range_end[..] > b"\0"[..];
        let is_empty = has_end_key && request.range_end <= request.key;
        let is_duplicate = request.watch_id != 0 && self.watches.contains_key(&request.watch_id);
        assert_eq!(response.canceled, is_empty || is_duplicate, "{request:?}");
        if response.canceled {
            assert_eq!(response.watch_id, NO_WATCH);
            return "refused";
        }
        assert_eq!(revision, checked_at);
        let has_chosen_id = request.watch_id != 0;
        assert!(!has_chosen_id || response.watch_id == request.watch_id);
        let start = Some(request.start_revision.cast_unsigned()).filter(|start| *start > 0);
        let watch = OpenWatch { request, next_revision: start.unwrap_or(revision + 1) };
        assert!(self.watches.insert(response.watch_id, watch).is_none(), "the id was in use");
        "created"
    }

    /// Checks that these are all events of a watch up to this revision.
    fn advance(&mut self, id: i64, revision: u64, events: &[Event], cluster: &Cluster) {
        let OpenWatch { request, next_revision } =
            self.watches.get_mut(&id).expect("the watch is open");
        assert!(*next_revision <= revision + 1, "it goes back from {next_revision} to {revision}");
        assert!(revision <= cluster.revision());
        let is_wanted = |event: &&Event| {
            let is_put = event.r#type() == EventType::Put;
            let filter = if is_put { Filter::Noput } else { Filter::Nodelete };
            range_contains(&request.key, &request.range_end, key_of(event))
                && !request.filters().any(|given| given == filter)
        };
        let wanted = cluster.events(*next_revision, revision).filter(is_wanted);
        let wanted: Vec<Event> =
            wanted.map(|event| with_prev_kv_if(event, request.prev_kv)).collect();
        let brief = |all: &[Event]| Vec::from_iter(all.iter().map(revision_of));
        assert!(events == wanted, "{:?} for {:?}: {request:?}", brief(events), brief(&wanted));
        *next_revision = revision + 1;
    }
}

struct World {
    random: StdRng,
    cluster: Cluster,
    feed: Feed,
    now: Time,
    quota: Arc<Quota>,
    worker: Arc<Woken>,
    /// The jobs under way, with their outcomes once the cluster has answered.
    jobs: Vec<(Job, Option<JobResult>)>,
    clients: Vec<Client>,
    counts: Counts,
}

impl World {
    fn connect(&mut self) {
        self.clients.push(Client {
            stream: self.feed.open(false),
            woken: Woken::new(),
            speed: if self.random.random() { 1.0 } else { 0.03 },
            checked: VecDeque::new(),
            sent: VecDeque::new(),
            watches: BTreeMap::new(),
            canceled: Vec::new(),
            awaited_progress: None,
            fragments: Vec::new(),
        });
    }

    fn request(&mut self) -> WatchCreateRequest {
        let random = &mut self.random;
        let revision = self.cluster.revision().cast_signed();
        let [key, end] = [(); 2].map(|()| KEYS[random.random_range(0..KEYS.len())]);
        let start = (revision + random.random_range(-30..5)).max(1);
        WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(if random.random() { end } else { b"" }),
            start_revision: if random.random() { start } else { 0 },
            progress_notify: random.random(),
            // etcd has two filters, with the numbers 0 and 1.
            filters: (0..2).filter(|_| random.random_bool(0.2)).collect(),
            prev_kv: random.random_bool(0.2),
            // Two of three requests get 0, which leaves the id to the feed.
            watch_id: random.random_range(-9..6).max(0),
            fragment: random.random(),
        }
    }

    /// Makes one random thing happen. The width of each range is its chance in a thousand.
    fn step(&mut self) {
        let client_index = self.random.random_range(0..self.clients.len());
        let revision = self.cluster.revision();
        let client = &mut self.clients[client_index];
        match self.random.random_range(0..1000) {
            0..150 => self.cluster.write(&mut self.random),
            // A client requests a watch, and the gate checks its access.
            150..190 => {
                let request = self.request();
                if let Ok(checked_at) = self.cluster.check(&request.key, &request.range_end) {
                    self.clients[client_index]
                        .checked
                        .push_back(CheckedRequest { request, checked_at });
                }
            }
            // A checked request reaches the feed.
            190..270 => {
                if let Some(CheckedRequest { request, checked_at }) = client.checked.pop_front() {
                    self.feed.create(client.stream, &request, checked_at, self.quota.take());
                    client.sent.push_back(CheckedRequest { request, checked_at });
                }
            }
            // A client cancels an id, which may be unknown.
            270..310 => {
                let id = self.random.random_range(0..12);
                client.canceled.push(id);
                self.feed.cancel(client.stream, id);
            }
            310..340 => self.ask_for_progress(client_index),
            340..365 => self.now = self.now + Duration::from_secs(1),
            365..370 => self.now = self.now + Duration::from_secs(60),
            // All but the latest revisions are compacted.
            370..373 => {
                self.cluster.compacted = revision.saturating_sub(3).max(self.cluster.compacted)
            }
            // The node loses the history of one key.
            373..376 => self.cluster.known_from[self.random.random_range(0..KEYS.len())] = revision,
            // The user loses the right to read a key, or gets it back.
            376..382 => {
                self.cluster.log.push(Vec::new());
                let key =
                    KEYS.choose(&mut self.random).filter(|_| self.cluster.forbidden.is_none());
                self.cluster.forbidden = key.copied();
                self.cluster.rights_changed_at = revision + 1;
            }
            // A client leaves, and another one connects.
            382..386 => {
                let leaving = self.clients.swap_remove(client_index);
                self.feed.close(leaving.stream);
                self.connect();
            }
            386..550 if self.random.random_bool(client.speed) => self.read(client_index),
            _ => self.work(FAILURE_RATE),
        }
    }

    fn ask_for_progress(&mut self, client_index: usize) {
        self.clients[client_index].awaited_progress = Some(self.cluster.revision());
        self.feed.request_progress(self.clients[client_index].stream, self.cluster.revision());
    }

    fn read(&mut self, client_index: usize) {
        let client = &mut self.clients[client_index];
        let Some(waker) = client.woken.take() else { return };
        while let Poll::Ready(messages) = self.feed.poll_take(client.stream, &waker) {
            let header = Some(ResponseHeader::default());
            for response in
                messages.into_iter().flat_map(|message| message.responses(header.clone()))
            {
                let kind = client.receive(response.expect("no stream fails"), &self.cluster);
                *self.counts.entry(kind).or_default() += 1;
            }
        }
    }

    /// Collects the feed's new jobs. Then the cluster answers a random job, or the feed gets that answer.
    fn work(&mut self, failure_rate: f64) {
        if let Some(waker) = self.worker.take() {
            let jobs = std::iter::from_fn(|| self.feed.next_job(&waker));
            self.jobs.extend(jobs.map(|job| (job, None)));
        }
        if self.jobs.is_empty() {
            return;
        }
        match self.jobs.swap_remove(self.random.random_range(0..self.jobs.len())) {
            (job, None) => {
                let fails = self.random.random_bool(failure_rate);
                let outcome = self.cluster.answer(&job.question, &mut self.random, fails);
                self.jobs.push((job, Some(outcome)));
            }
            (job, Some(outcome)) => {
                self.feed.finish(job, outcome, self.now);
                // The real worker, too, looks for new jobs after each outcome.
                Arc::clone(&self.worker).wake();
                let is_full = self.feed.streams.values().any(|stream| stream.outbox.is_full());
                *self.counts.entry("full").or_default() += u64::from(is_full);
            }
        }
    }

    /// Without further failures, each watch gets all its events, and each stream its progress.
    fn settle(&mut self) {
        (0..5).for_each(|_| self.cluster.write(&mut self.random));
        (0..self.clients.len()).for_each(|client_index| self.ask_for_progress(client_index));
        for step in 0.. {
            assert!(step < 100_000, "a stream never gets its progress");
            self.work(0.0);
            self.read(step % self.clients.len());
            if self.clients.iter().all(|client| client.awaited_progress.is_none()) {
                break;
            }
        }
        self.clients.iter().for_each(|client| self.feed.close(client.stream));
        assert_eq!(self.quota.taken(), 0);
    }
}

#[test]
fn each_watch_gets_exactly_its_events_or_ends_and_no_progress_runs_ahead() {
    let mut counts = Counts::new();
    for seed in 0..300 {
        println!("seed {seed}");
        // Other users may have filled the gate's memory.
        let backlog =
            if seed % 5 == 0 { Backlog::new(0, MAX_OUTBOX_BYTES) } else { Backlog::default() };
        let mut world = World {
            random: StdRng::seed_from_u64(seed),
            cluster: Cluster { log: vec![Vec::new()], ..Cluster::default() },
            feed: Feed::new(Arc::new(backlog)),
            now: Time::ZERO,
            quota: Quota::new(1000),
            worker: Woken::new(),
            jobs: Vec::new(),
            clients: Vec::new(),
            counts,
        };
        (0..=seed % 4).for_each(|_| world.connect());
        (0..1500).for_each(|_| world.step());
        world.settle();
        counts = world.counts;
    }
    // The run must have seen all nine kinds of response, and full outboxes.
    assert_eq!(counts.len(), 10, "{counts:?}");
    assert!(counts.values().all(|count| *count >= 20), "{counts:?}");
}
