//! The clients. Each has one request in progress, and records its requests and their answers. It
//! follows the client library's own rules: with a `Call` over a connection of its own, or through a
//! `Dispatcher` that it shares with others.

mod election;
#[cfg(feature = "store")]
mod etcd;
mod expiry;
mod outcomes;
mod payments;
mod proposals;
#[cfg(feature = "store")]
mod redis;
#[cfg(feature = "store")]
mod waiting;
#[cfg(feature = "store")]
mod worker;
mod workload;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use raft_client::{
    Ask, Call, Endpoint, Event, Failure, Finder, Greeting, Next, Numbering, Options, Reason,
    Session,
};
use raft_model::{Index, LogTime, NodeId, StartNumber, Time};
use raft_state::kv::Answer;
use raft_wire::ReplyBody;

use self::election::Leading;
use self::expiry::Expiring;
use self::outcomes::Outcomes;
#[cfg(feature = "store")]
pub(super) use self::redis::read_all;
#[cfg(feature = "store")]
use self::waiting::Waiting;
#[cfg(feature = "store")]
use self::worker::{Work, Worker};
use super::dispatchers::{Submission, dispatcher_of};
use super::journal;
use super::line::{Alarm, Line, News, endpoints, unreachable};
use super::operator::Operator;
use super::outside::SharedNetwork;
use super::own::Workload;
use super::random::Random;
use super::scenario::{Fault, Scenario};
use super::visitors::access;
use crate::check::{self, History};

/// The purpose of a client's call.
#[derive(Debug)]
enum Purpose {
    /// Ask for the log time at which a session may begin.
    Opening,
    /// A call that is in the history.
    Recorded(check::Call),
    /// The payment with this number, and the time of its call in microseconds.
    Payment { number: u64, called_us: u64 },
    /// Write or read the key that expires.
    Expiring,
    /// Take the leader key, or see who has it.
    Leading,
    /// Ask for the outcome of another client's request.
    Outcome,
    /// A command or a query of a program's own machine, and the last entry that a client had been told of.
    Own { query: Option<Vec<u8>>, since: Index },
    /// A request of a worker, and the first entry whose state may answer it.
    #[cfg(feature = "store")]
    Work { work: Work, min_index: Index },
    /// Transfer leadership.
    Transfer,
    /// Read or change the members.
    Members,
}

/// What a call is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Waits {
    Connecting,
    Answering,
    Pausing,
}

/// How a client uses a dispatcher.
#[derive(Debug)]
struct Dispatching {
    /// The number of the dispatcher.
    number: usize,
    /// The purpose of the request that the dispatcher has.
    purpose: Option<Purpose>,
    /// The node that the dispatcher had asked last when a request ended.
    node: Option<NodeId>,
}

pub(crate) struct Client {
    index: usize,
    options: Options,
    finder: Finder,
    numbering: Numbering,
    session: Option<(Vec<u8>, LogTime)>,
    /// How many sessions it has had so far.
    sessions: u64,
    /// The number of its next change.
    number: u64,
    uses_sessions: bool,
    /// How many of a thousand calls are payments, and the random numbers that decide it.
    pays: u64,
    payments: Random,
    expiring: Expiring,
    leading: Leading,
    outcomes: Outcomes,
    /// How many of a thousand reads go to any node instead of the leader.
    wanders: u64,
    call: Option<(Call, Purpose, Waits)>,
    /// With this, it has no calls and no connection of its own.
    dispatching: Option<Dispatching>,
    /// The request that the world is to give to that dispatcher.
    pub(super) submission: Option<Submission>,
    /// When it began its request, unless an earlier call may have made the entry.
    called_at: Option<u64>,
    line: Option<Line>,
    request: u64,
    greeting: Greeting,
    random: Random,
    values: u64,
    keys: u64,
    value_bytes: u64,
    think: u64,
    pub(super) transfers_leadership: bool,
    /// All nodes that exist.
    nodes: Vec<NodeId>,
    pub(super) operator: Option<Operator>,
    /// The requests for a program's own machine. With them, it asks nothing of the store.
    pub(super) workload: Option<Rc<RefCell<Workload>>>,
    /// A worker asks nothing else of the store.
    #[cfg(feature = "store")]
    worker: Option<Worker>,
    #[cfg(feature = "store")]
    waiting: Option<Waiting>,
    pub(super) alarm: Alarm,
    /// Whether it begins no new calls.
    pub(crate) is_done: bool,
    /// How many calls of the history were answered.
    pub(crate) answered: u64,
    /// When it last got an answer to any request.
    pub(crate) answered_at: u64,
    /// What is wrong with an answer that it got.
    pub(crate) finding: Option<String>,
}

impl Client {
    pub(crate) fn new(scenario: &Scenario, index: usize) -> Client {
        let mut random = Random::stream(scenario.seed, &format!("client {index}"));
        let mut payments = Random::stream(scenario.seed, &format!("payments of {index}"));
        let machines = scenario.nodes + scenario.spares;
        let endpoints = endpoints(scenario);
        let timeout = Duration::from_millis(random.spread(500, 10_000));
        let options = Options { timeout, ..Options::new(endpoints.clone()) };
        let outcomes = Outcomes::new(scenario, index);
        // A client that seldom calls still believes in the leader of long ago.
        let slowness = if random.permille(300) { random.between(2, 20) } else { 1 };
        // An older client has another handshake, and a worker of Redis makes its connection a link.
        let redis_workers =
            scenario.clients..scenario.clients + scenario.workers_of(Fault::Executions);
        let may_share = !outcomes.is_older && !redis_workers.contains(&index);
        let dispatcher = dispatcher_of(scenario, index).filter(|_| may_share);
        Client {
            index,
            options,
            finder: Finder::new(endpoints, false, random.next()),
            numbering: Numbering::default(),
            session: None,
            sessions: 0,
            number: 0,
            uses_sessions: random.permille(750),
            wanders: if random.permille(500) { random.between(100, 900) } else { 0 },
            pays: if payments.permille(400) && !outcomes.is_older {
                payments.between(20, 300)
            } else {
                0
            },
            payments,
            expiring: Expiring::new(scenario, index),
            leading: Leading::new(scenario, index, outcomes.is_older),
            call: None,
            dispatching: dispatcher.map(|number| Dispatching { number, purpose: None, node: None }),
            submission: None,
            called_at: None,
            line: None,
            request: 0,
            greeting: outcomes.greeting(StartNumber(random.next())).with(&access(scenario)),
            values: 0,
            keys: scenario.keys,
            value_bytes: scenario.value_bytes,
            think: scenario.think * slowness,
            transfers_leadership: index == 0 && scenario.has(Fault::Stops),
            nodes: (1..=machines).filter_map(|number| NodeId::new(number as u16)).collect(),
            // There are two, so that they get in each other's way.
            operator: (index < 2 && scenario.has_operators()).then(|| Operator::new(scenario)),
            workload: None,
            #[cfg(feature = "store")]
            worker: (index >= scenario.clients).then(|| Worker::new(scenario, index)),
            #[cfg(feature = "store")]
            waiting: None,
            random,
            alarm: Alarm::default(),
            is_done: false,
            answered: 0,
            answered_at: 0,
            finding: None,
            outcomes,
        }
    }

    /// The longest pause between two of its calls.
    pub(crate) fn longest_pause(&self) -> Duration {
        Duration::from_nanos(2 * self.think).max(self.leading.longest_pause())
    }

    /// Whether no call is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        let is_dispatched = self.dispatching.as_ref().is_some_and(|own| own.purpose.is_some());
        self.call.is_none() && !is_dispatched
    }

    /// Whether it is idle and has a connection to this node.
    pub(crate) fn may_ask(&self, node: NodeId) -> bool {
        let member = self.line.as_ref().and_then(|line| line.accepted_by.as_ref()?.member);
        let connected_to = match &self.dispatching {
            Some(dispatching) => dispatching.node,
            None => member.map(|member| member.id),
        };
        self.is_idle() && connected_to == Some(node)
    }

    /// Its time has come: it begins a call, or tells the waiting one that time has passed.
    pub(crate) fn handle_timeout(&mut self, network: &SharedNetwork, history: &mut History) {
        let now = network.borrow().now;
        #[cfg(feature = "store")]
        self.end_waiting(&mut history.batches);
        if self.call.is_some() {
            if self.waits() == Some(Waits::Answering) {
                // Nobody will read what arrives for it.
                self.line = None;
            }
            self.handle_event(network, history, Event::TimePassed);
        } else if !self.is_done {
            let (ask, purpose) = self.draw(now, history);
            let is_new = !ask.is_repeatable() || matches!(purpose, Purpose::Leading);
            self.called_at = is_new.then_some(now);
            let wanders = ask.is_for_any() && self.random.permille(self.wanders);
            if self.dispatching.is_some() {
                return self.submit(ask, purpose, wanders);
            }
            if wanders {
                let (endpoints, seed) = (self.options.endpoints.clone(), self.random.next());
                self.finder = Finder::new(endpoints, false, seed);
            }
            let (call, next) =
                Call::begin(ask, &self.options, &mut self.finder, Time::from_nanos(now));
            self.call = Some((call, purpose, Waits::Pausing));
            self.follow(network, history, next);
        }
    }

    /// Makes a request for its dispatcher. If it `wanders`, that asks a random node first.
    fn submit(&mut self, ask: Ask, purpose: Purpose, wanders: bool) {
        let dispatching = self.dispatching.as_mut().expect("it has a dispatcher");
        dispatching.purpose = Some(purpose);
        let preferred = self.random.pick(&self.options.endpoints).filter(|_| wanders).cloned();
        let timeout = self.options.timeout;
        self.submission =
            Some(Submission { dispatcher: dispatching.number, ask, timeout, preferred });
        // The dispatcher keeps the time from now on.
        self.alarm.clear();
    }

    /// Its dispatcher has ended its request, and has last asked this node.
    pub(super) fn dispatched(
        &mut self,
        now: u64,
        history: &mut History,
        node: Option<NodeId>,
        result: Result<ReplyBody, Failure>,
    ) {
        let dispatching = self.dispatching.as_mut().expect("it has a dispatcher");
        dispatching.node = node;
        let purpose = dispatching.purpose.take().expect("a dispatcher ends each request once");
        self.ended(now, history, purpose, result);
    }

    /// Something has happened to its connection.
    pub(crate) fn wakes(&mut self, network: &SharedNetwork, history: &mut History, number: usize) {
        while let Some(news) = self.line.as_mut().and_then(|line| line.poll(number)) {
            match (news, self.waits()) {
                (News::Accepted, Some(Waits::Connecting)) => {
                    self.handle_event(network, history, Event::Connected)
                }
                (News::Reply(reply), Some(Waits::Answering)) if reply.id == self.request => {
                    self.handle_event(network, history, Event::Replied(reply.body));
                }
                #[cfg(feature = "store")]
                (News::Reply(reply), None) => {
                    let now = network.borrow().now;
                    self.handle_link_reply(now, reply, &mut history.batches);
                }
                (News::Ended(event), _) => self.lost(network, history, event),
                _ => {}
            }
        }
    }

    fn waits(&self) -> Option<Waits> {
        self.call.as_ref().map(|(_, _, waits)| *waits)
    }

    /// The connection has ended. That only concerns a call which waits for it.
    fn lost(&mut self, network: &SharedNetwork, history: &mut History, event: Event) {
        self.line = None;
        let waits = if let Event::Lost(_) = event { Waits::Answering } else { Waits::Connecting };
        if self.waits() == Some(waits) {
            self.handle_event(network, history, event);
        }
    }

    fn handle_event(&mut self, network: &SharedNetwork, history: &mut History, event: Event) {
        let now = Time::from_nanos(network.borrow().now);
        let Some((call, _, _)) = &mut self.call else { return };
        let next = call.handle(&mut self.finder, now, event);
        self.follow(network, history, next);
    }

    fn follow(&mut self, network: &SharedNetwork, history: &mut History, next: Next) {
        match next {
            Next::Connect { endpoint, until } => {
                self.wait(Waits::Connecting, until);
                self.connect(network, history, endpoint);
            }
            Next::Send { until } => {
                self.wait(Waits::Answering, until);
                self.request += 1;
                let (Some((call, _, _)), Some(line)) = (&self.call, &mut self.line) else { return };
                call.write_request(&mut line.channel, self.request);
                if let Some(event) = line.flush() {
                    self.lost(network, history, event);
                }
            }
            Next::Pause { until } => self.wait(Waits::Pausing, until),
            Next::End(result) => {
                let Some((_, purpose, _)) = self.call.take() else { return };
                let now = network.borrow().now;
                self.ended(now, history, purpose, result);
            }
        }
    }

    fn wait(&mut self, waits: Waits, until: Time) {
        if let Some((_, _, what)) = &mut self.call {
            *what = waits;
        }
        self.alarm.set(until.as_nanos());
    }

    fn connect(&mut self, network: &SharedNetwork, history: &mut History, endpoint: Endpoint) {
        let open = self.line.as_ref().filter(|line| line.accepted_by.is_some());
        if open.is_some_and(|line| line.address == endpoint.address) {
            return self.handle_event(network, history, Event::Connected);
        }
        // The old connection is closed first.
        self.line = None;
        self.line = Line::open(network, self.index, endpoint, &self.greeting);
        if self.line.is_none() {
            self.lost(network, history, unreachable());
        }
    }

    fn ended(
        &mut self,
        now: u64,
        history: &mut History,
        purpose: Purpose,
        result: Result<ReplyBody, Failure>,
    ) {
        let pause = self.random.below(2 * self.think) + 1;
        self.alarm.set(now + pause);
        if result.as_ref().is_err_and(Failure::is_unreadable) {
            self.line = None;
        }
        if let (Ok(ReplyBody::Done { at, .. }), Some(called_at)) = (&result, self.called_at) {
            history.lifetimes.acknowledged(*at, called_at);
        }
        // A client that seldom calls may hear nothing else.
        if result.as_ref().is_err_and(Failure::is_by_end_of_session) && self.workload.is_none() {
            self.answered_at = now;
            journal::mark_case("tells a client that its session has ended");
        }
        match (purpose, result) {
            (Purpose::Opening, Ok(ReplyBody::Answer { log_time, .. })) => {
                // A program's own machine makes progress only by its commands.
                if self.workload.is_none() {
                    self.answered_at = now;
                }
                self.begin(log_time);
            }
            (Purpose::Own { query, since }, result) => {
                self.handle_own_result(now, query, since, result)
            }
            #[cfg(feature = "store")]
            (Purpose::Work { work, min_index }, result) => {
                self.handle_work_result(now, work, min_index, result, &mut history.batches);
            }
            (Purpose::Recorded(call), result) => self.record(history, now / 1000, call, result),
            (Purpose::Payment { number, called_us }, result) => {
                self.paid(&mut history.payments, number, (called_us, now / 1000), result);
            }
            (Purpose::Expiring, Ok(body)) => {
                self.count_answer(now / 1000);
                self.handle_expiry_answer(now, &body);
            }
            (Purpose::Leading, result) => {
                self.handle_election_result(now, &result, &mut history.leaders);
            }
            (Purpose::Outcome, result) => self.handle_outcome_answer(&result),
            (Purpose::Members, Ok(body)) => {
                self.answered_at = now;
                if let Some(operator) = &mut self.operator {
                    operator.handle_answer(&body);
                }
            }
            _ => {}
        }
    }

    fn begin(&mut self, log_time: LogTime) {
        self.sessions += 1;
        let name = format!("client {} {}", self.index, self.sessions).into_bytes();
        self.numbering.begin(Session::new(&name, log_time));
        self.session = Some((name, log_time));
        self.number = 1;
    }

    fn record(
        &mut self,
        history: &mut History,
        time_us: u64,
        call: check::Call,
        result: Result<ReplyBody, Failure>,
    ) {
        match result {
            Ok(ReplyBody::Done { at, answer }) => {
                self.count_answer(time_us);
                match Answer::decode(&answer) {
                    Ok(answer) => history.done(call, time_us, at, &answer),
                    Err(_) => history.unknown(call, time_us),
                }
            }
            Ok(ReplyBody::Answer { read_index, answer, .. }) => {
                self.count_answer(time_us);
                match Answer::decode(&answer) {
                    Ok(answer) => history.seen(call, time_us, read_index, &answer),
                    Err(_) => history.unknown(call, time_us),
                }
            }
            Err(Failure::Refused(refused)) => {
                let why = match refused.reason {
                    Reason::Store(refusal) => Some(refusal),
                    _ => None,
                };
                history.refused(call, time_us, why);
                self.maybe_end_session();
            }
            Ok(_) | Err(Failure::Unknown(_)) => {
                journal::mark("world", "outcome unknown to a client");
                history.unknown(call, time_us);
                self.maybe_end_session();
            }
        }
    }

    /// Notes an answer, for the check that every client makes progress.
    const fn count_answer(&mut self, time_us: u64) {
        self.answered += 1;
        self.answered_at = time_us * 1000;
    }

    /// Begins another session now and then.
    fn maybe_end_session(&mut self) {
        if self.random.permille(300) {
            self.numbering.end();
            self.session = None;
        }
    }
}
