//! Watches: answers that go on until the client leaves.

use std::borrow::Cow;
use std::collections::HashSet;
use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_node::client::{KeyDetails, KeyEvent, KeyEventKind, Told, Watch, WatchEnd};
use raft_node::kv::KeyRange;
use raft_node::model::{Index, LogId};

use super::api::{Api, requests, to_json};
use super::check::check_length;
use super::fields::{Bytes, Choice, Long};
use super::http::{Connection, JSON, Request};
use super::messages::{
    Event, EventType, Filter, Headed, Header, KeyValue, Streamed, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use super::pool::User;
use super::problem::{COMPACTED, Code, FUTURE_REVISION, NO_LEADER, Problem};
use super::range::range_of;
use super::socket::Socket;
use super::store::lease_of;
use super::txn::Keys;

/// How often it is checked whether the client is still there and the gate still runs.
const GLANCE: Duration = Duration::from_millis(500);

/// The pause before a request is repeated. Most have already waited for their timeout by then.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often a client is told that nothing has happened, if it asks for that.
const PROGRESS: Duration = Duration::from_secs(60);

/// How long a client may take to read a message.
const PATIENCE: Duration = Duration::from_secs(30);

/// How a watch with `hasleader` ends. An error in a stream has other fields than that of a request.
const LEADER_LOST: &[u8] = br#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable"}}"#;

/// What a client watches.
pub(super) struct Watched {
    user: User,
    request: WatchCreateRequest,
    member: Long,
    requires_leader: bool,
    /// `None` as long as the cluster hasn't answered.
    opened: Option<Opened>,
}

struct Opened {
    /// The last entry when it began.
    began: LogId,
    /// The watch, or what the client is told if there can't be one.
    watch: Result<Watch, WatchResponse>,
}

/// Why a watch doesn't go on.
enum End {
    /// The client has left, or the gate stops.
    Unwanted,
    LeaderLost,
    Canceled(WatchResponse),
    Cut(io::Error),
}

impl Watched {
    /// Begins what a request asks for.
    pub(super) fn begin(api: &Api, request: &Request) -> Result<Watched, Problem> {
        let Request { head, body, .. } = request;
        let user = api.user(head)?;
        let mut requests = requests::<WatchRequest>(body)?;
        let first = requests.next().transpose()?.and_then(|request| request.create_request);
        let (Some(request), None) = (first, requests.next()) else {
            let text = "a request to /v3/watch has one create_request, and each watch has a \
                        connection of its own";
            return Err(Problem::new(Code::Unimplemented, text));
        };
        check_length(&request.key, &request.range_end)?;
        let opened = match open(api, &user, &request) {
            Err(problem) if problem.is_outage() => None,
            opened => Some(opened?),
        };
        let (member, requires_leader) = (api.members.own_id(head), head.requires_leader);
        Ok(Watched { user, request, member, requires_leader, opened })
    }

    /// Reports changes until the client leaves, the gate stops, or the watch ends.
    pub(super) fn serve(
        mut self,
        api: &Api,
        connection: &mut Connection<Socket>,
        is_stopping: &AtomicBool,
    ) -> io::Result<()> {
        let opened = self.opened.take();
        if opened.is_none() && self.requires_leader {
            connection.is_last = true;
            connection.stream().allow(PATIENCE);
            return connection.answer(NO_LEADER.status(), JSON, LEADER_LOST);
        }
        let mut stream = Stream { watched: &self, api, connection, is_stopping, has_begun: false };
        let mut began = Index::ZERO;
        let Err(end) = stream.create(opened).and_then(|opened| {
            began = opened.began.index;
            stream.report(opened.watch.map_err(End::Canceled)?)
        });
        match end {
            End::Cut(error) => return Err(error),
            End::Unwanted if !stream.has_begun => return Ok(()),
            End::Unwanted => {}
            End::LeaderLost => stream.send(LEADER_LOST)?,
            // The client reads the state again, and begins anew.
            End::Canceled(response) => stream.tell(stream.header(began), response)?,
        }
        connection.end_parts()
    }
}

fn open(api: &Api, user: &User, request: &WatchCreateRequest) -> Result<Opened, Problem> {
    let began = api.pool.with(user, |store| store.now())?;
    let next = began.index.next();
    let from = match request.start_revision.0 {
        0 => next,
        from => Index(from.max(1).cast_unsigned()),
    };
    let setup = api.pool.setup(user)?;
    let range = range_of(&request.key, &request.range_end);
    let is_empty = range.to().is_some_and(|to| to <= range.from());
    let watch = match is_empty {
        true => Err(canceled(0, "mvcc: watcher range is empty".into())),
        // The client knows it from before the cluster was restored from a backup, and would miss changes.
        false if from > next => Err(canceled(next.0, FUTURE_REVISION.text)),
        false => match Watch::open_detailed(setup, range, Some(from)) {
            Err(WatchEnd::Failed(failure)) => return Err(failure.into()),
            watch => watch.map_err(ended),
        },
    };
    Ok(Opened { began, watch })
}

/// The answer to a request for a watch.
struct Stream<'a> {
    watched: &'a Watched,
    api: &'a Api,
    connection: &'a mut Connection<Socket>,
    is_stopping: &'a AtomicBool,
    /// Whether the head of the answer was sent.
    has_begun: bool,
}

impl Stream<'_> {
    /// Waits until the watch is open, and tells the client.
    fn create(&mut self, opened: Option<Opened>) -> Result<Opened, End> {
        let (api, Watched { user, request, member, .. }) = (self.api, self.watched);
        // A client without a revision takes the head of the answer as the beginning of its watch, so it
        // must wait for that, too. Patroni has one, and can't abandon a watch without the head.
        if request.start_revision.0 != 0 {
            self.begin().map_err(End::Cut)?;
        }
        let opened = match opened {
            Some(opened) => opened,
            None => self.retry(|| open(api, user, request))?,
        };
        let created = WatchResponse { created: true, ..WatchResponse::default() };
        self.tell(api.headers.of(*member, opened.began), created).map_err(End::Cut)?;
        Ok(opened)
    }

    fn report(&mut self, mut watch: Watch) -> Result<Infallible, End> {
        let (api, Watched { user, request, .. }) = (self.api, self.watched);
        let (mut told, mut arrived) = (Instant::now(), Vec::new());
        loop {
            // After a failure, the watch continues where it was.
            let next = self.retry(|| match watch.next_with_details(GLANCE) {
                Err(WatchEnd::Failed(failure)) => Err(failure.into()),
                next => Ok(next),
            })?;
            if let Some(changes) = next.map_err(|end| End::Canceled(ended(end)))? {
                let (mut events, unclear) = wanted(changes, &request.filters);
                if !unclear.is_empty() {
                    let now = self.retry(|| api.pool.with(user, |store| store.states(&unclear)))?;
                    add_leases(&mut events, &now);
                }
                arrived.extend(events);
            }
            let through = Index(watch.next_index().0.saturating_sub(1));
            let events = take_whole(&mut arrived, through);
            if !events.is_empty() || request.progress_notify && told.elapsed() >= PROGRESS {
                let response = WatchResponse { events, ..WatchResponse::default() };
                self.tell(self.header(through), response).map_err(End::Cut)?;
                told = Instant::now();
            } else if self.connection.stream_mut().is_closed() {
                return Err(End::Unwanted);
            }
        }
    }

    /// Repeats a request for as long as the cluster is unavailable. Clients such as etcd3gw don't notice
    /// the end of a watch, and would wait for ever.
    fn retry<T>(&mut self, mut request: impl FnMut() -> Result<T, Problem>) -> Result<T, End> {
        while !self.is_stopping.load(Ordering::Relaxed) {
            match request() {
                Ok(answer) => return Ok(answer),
                Err(problem) if problem.code != Code::Unavailable => {
                    return Err(End::Canceled(canceled(0, problem.text)));
                }
                Err(problem) if problem.is_outage() && self.watched.requires_leader => {
                    return Err(End::LeaderLost);
                }
                Err(_) if self.connection.stream_mut().is_closed() => break,
                Err(_) => thread::sleep(RETRY_PAUSE),
            }
        }
        Err(End::Unwanted)
    }

    fn header(&self, revision: Index) -> Header {
        self.api.headers.as_of(self.watched.member, revision, &self.api.pool)
    }

    fn tell(&mut self, header: Header, response: WatchResponse) -> io::Result<()> {
        let watch_id = self.watched.request.watch_id;
        let result = Headed { header, body: WatchResponse { watch_id, ..response } };
        let mut message = to_json(&Streamed { result });
        message.push(b'\n');
        self.send(&message)
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.begin()?;
        self.connection.part(message)
    }

    /// Starts the time for the next write, and sends the head of the answer unless that is done.
    fn begin(&mut self) -> io::Result<()> {
        self.connection.stream().allow(PATIENCE);
        match std::mem::replace(&mut self.has_begun, true) {
            true => Ok(()),
            false => self.connection.begin_parts(),
        }
    }
}

/// Takes the changes up to this entry, whose revision the header will have. Those of a large entry arrive in
/// several parts. Sent one by one, they would be newer than their headers, and APISIX would skip some: it
/// takes a message for old if it knows the revision in the header.
fn take_whole(arrived: &mut Vec<Event>, through: Index) -> Vec<Event> {
    let through = Long::of(through.0);
    let count = arrived.partition_point(|event| event.kv.mod_revision <= through);
    arrived.drain(..count).collect()
}

/// The changes that a client wants to know, and the keys whose lease they don't tell: a write that has
/// kept the lease of its key doesn't say which one that is.
fn wanted(
    (changes, details): (Told, Vec<Option<KeyDetails>>),
    filters: &[Choice<Filter>],
) -> (Vec<Event>, HashSet<KeyRange>) {
    let (mut events, mut unclear) = (Vec::new(), HashSet::new());
    for (event, details) in changes.events.into_iter().zip(details) {
        let mut event = Event::from(event);
        let filter = match event.kind {
            EventType::Put => Filter::NoPut,
            EventType::Delete => Filter::NoDelete,
        };
        if filters.contains(&Choice(filter)) {
            continue;
        }
        if let Some(KeyDetails { created, life }) = details {
            event.kv.create_revision = Long::of(created.0);
            match life {
                Some(life) => event.kv.lease = lease_of(&life),
                None => drop(unclear.insert(KeyRange::key(&event.kv.key.0))),
            }
        }
        events.push(event);
    }
    (events, unclear)
}

/// Gives each event the lease that its key has now, unless the key was written again.
fn add_leases(events: &mut [Event], now: &Keys) {
    for Event { kv, .. } in events {
        let state = now.get(&kv.key.0).filter(|state| state.mod_revision == kv.mod_revision);
        kv.lease = state.map_or(kv.lease, |state| state.lease);
    }
}

/// What a client is told when its watch can't go on.
fn ended(end: WatchEnd) -> WatchResponse {
    match end {
        WatchEnd::Gone { first, .. } => canceled(first.0, COMPACTED.text),
        WatchEnd::Anew => canceled(1, end.to_string().into()),
        WatchEnd::Failed(failure) => canceled(0, Problem::from(failure).text),
    }
}

fn canceled(first: u64, reason: Cow<'static, str>) -> WatchResponse {
    let (compact_revision, cancel_reason) = (Long::of(first), reason.into_owned());
    WatchResponse { canceled: true, compact_revision, cancel_reason, ..WatchResponse::default() }
}

impl From<KeyEvent> for Event {
    fn from(event: KeyEvent) -> Event {
        let KeyEvent { index, key, kind } = event;
        let mut kv =
            KeyValue { key: Bytes(key), mod_revision: Long::of(index.0), ..Default::default() };
        match kind {
            KeyEventKind::Put { version, value } => {
                kv.version = Long::of(version);
                kv.value = Bytes(value);
                Event { kind: EventType::Put, kv }
            }
            KeyEventKind::Deleted | KeyEventKind::Expired => Event { kind: EventType::Delete, kv },
        }
    }
}
