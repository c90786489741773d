//! The native clients of an overload. Each has its own `Dispatcher`, and so its own connection.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_client::{ClientError, ClientRequest, RejectionReason, Session};
use raft_model::{LogTime, Time};
use raft_state::kv::{SESSION_WINDOW, SessionHeader, SessionId};
use raft_wire::ReplyBody;

use super::history::{Outcome, WriteKind};
use super::{Arrivals, BYSTANDER_INTERVAL, LoadContext, LoadLevel, LoadSource, SECOND, requests};
use crate::simulation::clients::dispatchers::SharedDispatcher;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::scenario::{OverloadPlan, Route, Scenario, WriterPlan};

/// The first clients are bystanders, one with a session and one without.
pub(super) const BYSTANDER_COUNT: usize = 2;

/// The number of clients that send at a fixed rate, without waiting for responses. They alone offer
/// the planned load.
const PIPELINED_CLIENT_COUNT: u64 = 4;

/// The range of the number of clients that wait for each response.
const SINGLE_CLIENT_COUNT: (u64, u64) = (4, 40);

/// The timeout of a bystander's session, which it renews with every request.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

/// The dispatcher's tag for the requests that open a session. A write's tag is its id.
const SETUP_TAG: usize = usize::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SessionState {
    /// The client doesn't use sessions.
    Unused,
    Closed,
    /// The client is waiting for a log time at which to open the session.
    Querying,
    Opening(LogTime),
    Open(LogTime),
}

struct NativeClient {
    index: usize,
    /// `None` for a bystander.
    writer: Option<WriterPlan>,
    timeout: Duration,
    machine_name: Option<&'static str>,
    shared: SharedDispatcher,
    arrivals: Arrivals,
    /// Until when the client thinks about the last response.
    thinks_until: Option<u64>,
    session: SessionState,
    session_name: Vec<u8>,
    /// The last sequence number. It is counted without a session too.
    last_seq: u64,
    /// The sequence number of each pending write, by id.
    pending: BTreeMap<usize, u64>,
    /// Whether the last request was a renewal.
    has_just_renewed: bool,
}

/// Creates the clients of an overload. Together they send a bulk write every `interval` nanoseconds or more
/// often.
pub(super) fn create_sources(
    scenario: &Scenario,
    plan: OverloadPlan,
    interval: u64,
) -> Vec<Box<dyn LoadSource>> {
    let mut clients = vec![None; if plan.is_alone { BYSTANDER_COUNT } else { 0 }];
    if plan.has_native_load {
        let (min, max) = SINGLE_CLIENT_COUNT;
        let single_count = Random::stream(scenario.seed, "single clients").log_uniform(min, max);
        // If a small write costs as much as a bulk write, these clients look just like bystanders.
        // No order of service could give a response within a second to any number of them.
        let small_write_cost = plan.cost_nanos(0).max(1);
        let single_count = single_count.min(SECOND / 2 / small_write_cost);
        for (connections, depth, interval) in [
            (PIPELINED_CLIENT_COUNT, SESSION_WINDOW, interval),
            (single_count, 1, plan.write_nanos / single_count),
        ] {
            let (route, bytes) = (Route::Direct, plan.write_bytes);
            let writer = WriterPlan::new(route, bytes, connections, depth, interval);
            clients.extend((0..connections).map(|_| Some(writer)));
        }
    }
    let create = |(index, writer)| create_source(scenario, index, writer, plan.timeout);
    clients.into_iter().enumerate().map(create).collect()
}

/// Creates one connection of `writer`, or a bystander. Every other client uses a session.
pub(super) fn create_source(
    scenario: &Scenario,
    index: usize,
    writer: Option<WriterPlan>,
    timeout: Duration,
) -> Box<dyn LoadSource> {
    let mut rng = Random::stream(scenario.seed, &format!("load {index}"));
    let interval =
        writer.map_or(BYSTANDER_INTERVAL, |writer| writer.interval() * writer.connections);
    let has_session = index.is_multiple_of(2) && writer.is_none_or(|it| it.depth <= SESSION_WINDOW);
    Box::new(NativeClient {
        index,
        writer,
        timeout,
        machine_name: scenario.machine_name,
        shared: SharedDispatcher::new(scenario, SocketOwner::Load(index), &mut rng),
        arrivals: Arrivals::new(interval, rng),
        thinks_until: None,
        session: if has_session { SessionState::Closed } else { SessionState::Unused },
        session_name: format!("load {index}").into_bytes(),
        last_seq: 0,
        pending: BTreeMap::new(),
        has_just_renewed: false,
    })
}

impl LoadSource for NativeClient {
    fn run(&mut self, context: &mut LoadContext<'_>) -> Option<u64> {
        self.thinks_until.take_if(|until| *until <= context.now);
        while self.is_active(context.level)
            && self.thinks_until.is_none()
            && self.arrivals.take_due(context.now)
            && self.send_next(context)
        {}
        self.shared.run_iteration(context.network, context.leader.clone(), context.now);
        let mut has_new_request = false;
        while let Some((tag, result)) = self.shared.dispatcher.take_completed() {
            if tag == SETUP_TAG {
                has_new_request |= self.continue_setup(result, context.now);
            } else {
                self.finish_write(tag, &result, context);
                self.thinks_until =
                    self.writer.and_then(|it| self.arrivals.think(&it, context.now));
            }
            has_new_request |= self.arrivals.deadline().is_none();
        }
        let deadlines = [
            has_new_request.then_some(context.now),
            self.thinks_until,
            self.arrivals.deadline().filter(|_| self.is_active(context.level)),
            self.shared.dispatcher.next_deadline().map(Time::as_nanos),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl NativeClient {
    fn is_active(&self, level: LoadLevel) -> bool {
        match level {
            LoadLevel::Calm => self.writer.is_none() || self.session == SessionState::Closed,
            LoadLevel::Stopped => false,
            _ => self.writer.is_none_or(|writer| level.includes(&writer)),
        }
    }

    /// Returns false if the client has to wait for a response first.
    fn send_next(&mut self, context: &mut LoadContext<'_>) -> bool {
        let opened_at = match self.session {
            SessionState::Unused => None,
            SessionState::Open(opened_at) => Some(opened_at),
            SessionState::Querying | SessionState::Opening(_) => return false,
            SessionState::Closed if !self.pending.is_empty() => return false,
            SessionState::Closed => {
                self.session = SessionState::Querying;
                let request = Session::state_request(&self.session_name);
                self.submit(request, SETUP_TAG, context.now);
                return false;
            }
        };
        let seq = self.last_seq + 1;
        let lowest = self.pending.values().next().copied().unwrap_or(seq);
        if seq - lowest >= self.writer.map_or(1, |writer| writer.depth) {
            return false;
        }
        // A session's holder alternates, because only a write proves that the session is the same.
        let renewed = opened_at.filter(|_| self.writer.is_none() && !self.has_just_renewed);
        self.has_just_renewed = renewed.is_some();
        let (route, kind) = match self.writer {
            None if renewed.is_some() => (Route::Direct, WriteKind::Renewal),
            None => (Route::Direct, WriteKind::Bystander),
            Some(WriterPlan { route: Route::Mixed, .. }) if seq.is_multiple_of(4) => {
                (Route::Executor, WriteKind::Bulk(0))
            }
            Some(writer) => (writer.route, WriteKind::Bulk(writer.bytes)),
        };
        let (id, key, value) = context.history.start((self.index, 0), kind, context.now);
        let session = opened_at.map(|opened_at| SessionHeader {
            id: SessionId { name: &self.session_name, opened_at },
            number: seq,
            lowest,
        });
        let request = match (renewed, self.machine_name) {
            (Some(opened_at), _) => self.open_request(opened_at),
            (None, Some(name)) => ClientRequest::propose(session, name, value.as_bytes()),
            (None, None) => requests::put(route, session, key, value),
        };
        self.last_seq = seq;
        self.pending.insert(id, seq);
        self.submit(request, id, context.now);
        true
    }

    /// Returns the request that opens or renews the session.
    fn open_request(&self, opened_at: LogTime) -> Result<ClientRequest, ClientError> {
        let timeout = self.writer.is_none().then_some(SESSION_TIMEOUT);
        Session::new(&self.session_name, opened_at).with_timeout(timeout).open()
    }

    fn submit(&mut self, request: Result<ClientRequest, ClientError>, tag: usize, now: u64) {
        let request = request.expect("the request is within the limits");
        self.shared.dispatcher.submit(request, tag, Time::from_nanos(now), self.timeout);
    }

    /// Takes the next step in opening the session. Returns whether it has submitted a request.
    fn continue_setup(&mut self, result: Result<ReplyBody, ClientError>, now: u64) -> bool {
        self.session = match (self.session, result) {
            (SessionState::Querying, Ok(ReplyBody::Answer { log_time, .. })) => {
                self.submit(self.open_request(log_time), SETUP_TAG, now);
                SessionState::Opening(log_time)
            }
            (SessionState::Opening(opened_at), Ok(_)) => {
                self.last_seq = 0;
                SessionState::Open(opened_at)
            }
            _ => SessionState::Closed,
        };
        matches!(self.session, SessionState::Opening(_))
    }

    fn finish_write(
        &mut self,
        id: usize,
        result: &Result<ReplyBody, ClientError>,
        context: &mut LoadContext<'_>,
    ) {
        let outcome = match result {
            Ok(_) => Outcome::Acknowledged,
            Err(error) if error.is_session_ended() => Outcome::SessionLost,
            // The state machine rejects a put only because of its session.
            Err(ClientError::Refused(error)) => match error.reason {
                RejectionReason::Store(_) => Outcome::SessionLost,
                _ => Outcome::Rejected,
            },
            Err(ClientError::Unknown(_)) => Outcome::Unknown,
        };
        if outcome == Outcome::SessionLost {
            self.session = SessionState::Closed;
        }
        self.pending.remove(&id);
        context.history.finish(id, outcome, context.now);
    }
}
