//! The course of one request, without socket, clock or randomness: which node is asked, for how
//! long, when the client tries again, and what the outcome is.

use std::io;
use std::time::Duration;

use super::ask::Ask;
use super::finder::{Finder, Step};
use super::run::{Lost, Run, Unopened};
use super::{AttemptResult, Channel, Doubt, Endpoint, Failure, Options, Reason};
use crate::kv::Answer;
use crate::model::{Index, Malformed, Term, Time};
use crate::wire::{LeaderHint, MEMORY_FULL, RefusalCode, ReplyBody};

/// The longest time for connecting to a node while there are others to try.
pub(super) const MAX_CONNECT_TIME: Duration = Duration::from_secs(1);

/// The least time that a node gets to answer if another node could be asked instead.
const LEAST_ANSWER: Duration = Duration::from_secs(1);

/// One request from start to end, without socket, clock or randomness.
///
/// It says what to do [next](Next). The program does that and reports the [`Event`], until the call
/// has ended. Every call ends by its deadline if [`Event::TimePassed`] is reported in time.
///
/// ```
/// use std::time::Duration;
/// use raft_node::client::{Ask, Call, Endpoint, Event, Finder, Next, Options};
/// use raft_node::model::Time;
/// use raft_node::wire::ReplyBody;
///
/// let options = Options::new(vec![Endpoint::parse("127.0.0.1:3111")?]);
/// let mut finder = Finder::new(options.endpoints.clone(), options.fixed, 7);
/// let now = Time::ZERO;
/// let (mut call, next) = Call::begin(Ask::ping(), &options, &mut finder, now);
/// assert!(matches!(next, Next::Connect { .. }));
/// let next = call.handle(&mut finder, now, Event::Connected);
/// assert!(matches!(next, Next::Send { .. }));
/// let now = now + Duration::from_millis(1);
/// let next = call.handle(&mut finder, now, Event::Replied(ReplyBody::Pong));
/// assert!(matches!(next, Next::End(Ok(ReplyBody::Pong))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Call {
    ask: Ask,
    patient: bool,
    fixed: bool,
    /// Only one node is asked, and only once, so it gets all of the time.
    is_only: bool,
    run: Run,
    /// The first entry whose changes one of the nodes asked so far still has, if a watch begins
    /// before that.
    gone: Option<Index>,
    stage: Stage,
}

/// What a call waits for.
#[derive(Debug)]
enum Stage {
    Connecting(Endpoint),
    Answering { endpoint: Endpoint, timeout: Duration },
    Pausing,
    Ended,
}

/// What a program has to do next for a call.
#[derive(Debug)]
pub enum Next {
    /// Open a connection to this node, handshake included, or use the one that is open. Then report
    /// [`Event::Connected`] or [`Event::Unopened`].
    Connect {
        /// The node to connect to.
        endpoint: Endpoint,
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Send the request, which [`Call::gather`] writes, on that connection. Then report
    /// [`Event::Replied`] or [`Event::Lost`].
    Send {
        /// When to report [`Event::TimePassed`] instead.
        until: Time,
    },
    /// Wait.
    Pause {
        /// When to report [`Event::TimePassed`].
        until: Time,
    },
    /// The call has ended, with the node's answer or with a failure. If [`Failure::is_unreadable`],
    /// the answer didn't belong to the request: close the connection.
    End(Result<ReplyBody, Failure>),
}

/// What has happened since a call said what to do next.
#[derive(Debug)]
pub enum Event {
    /// The connection is open, and the node has accepted the handshake.
    Connected,
    /// The connection couldn't be opened, so nothing of the request was sent.
    Unopened(Unopened),
    /// The node has replied.
    Replied(ReplyBody),
    /// The connection is lost. The request, or part of it, may have arrived.
    Lost(Lost),
    /// The time given by [`Next`] has come.
    TimePassed,
}

impl Call {
    /// Begins a request at the time `now`, and returns what to do first.
    pub fn begin(ask: Ask, options: &Options, finder: &mut Finder, now: Time) -> (Call, Next) {
        Call::begin_by(now + options.timeout, ask, options, finder, now)
    }

    /// Like [`Call::begin`], but the request ends by `deadline`.
    pub(super) fn begin_by(
        deadline: Time,
        ask: Ask,
        options: &Options,
        finder: &mut Finder,
        now: Time,
    ) -> (Call, Next) {
        let mut call = Call {
            ask,
            patient: options.patient,
            fixed: options.fixed,
            is_only: !options.patient && options.endpoints.len() == 1,
            run: Run::begin(deadline, options.timeout),
            gone: None,
            stage: Stage::Ended,
        };
        let next = call.try_next(finder, now);
        (call, next)
    }

    /// Takes an event, and returns what to do next.
    ///
    /// # Panics
    ///
    /// If the event can't happen now, for example a reply before anything was sent.
    pub fn handle(&mut self, finder: &mut Finder, now: Time, event: Event) -> Next {
        match (std::mem::replace(&mut self.stage, Stage::Ended), event) {
            (Stage::Connecting(endpoint), Event::Connected) => self.send(endpoint, now),
            (Stage::Connecting(endpoint), Event::Unopened(unopened)) => {
                self.run.unopened(&endpoint, unopened);
                self.try_next(finder, now)
            }
            (Stage::Connecting(endpoint), Event::TimePassed) => {
                let timed_out = io::Error::from(io::ErrorKind::TimedOut);
                self.run.unopened(&endpoint, Unopened::Unreachable(timed_out));
                self.try_next(finder, now)
            }
            (Stage::Answering { endpoint, .. }, Event::Replied(body)) => {
                self.judge(finder, now, &endpoint, body)
            }
            (Stage::Answering { endpoint, .. }, Event::Lost(lost)) => {
                let doubt = lost.doubt(&endpoint);
                self.in_doubt(finder, now, &endpoint, lost.result(), doubt)
            }
            (Stage::Answering { endpoint, .. }, Event::TimePassed) => {
                let doubt = Doubt::TimedOut(self.run.timeout());
                self.in_doubt(finder, now, &endpoint, AttemptResult::Silent, doubt)
            }
            (Stage::Pausing, Event::TimePassed) => self.try_next(finder, now),
            (stage, event) => panic!("{event:?} can't happen to a call that is {stage:?}"),
        }
    }

    /// The request that this call is about.
    pub(super) const fn ask(&self) -> &Ask {
        &self.ask
    }

    /// Adds the request to the output of the channel, after [`Next::Send`]. Its reply has the
    /// number `id`, which must be unique on its connection.
    ///
    /// # Panics
    ///
    /// If the last step wasn't [`Next::Send`].
    pub fn gather(&self, channel: &mut Channel, id: u64) {
        let Stage::Answering { timeout, .. } = self.stage else {
            panic!("nothing is to be sent by a call that is {:?}", self.stage);
        };
        self.ask.gather(channel, id, timeout);
    }

    /// Asks the next node, or pauses.
    fn try_next(&mut self, finder: &mut Finder, now: Time) -> Next {
        if self.run.is_over(now) {
            return self.give_up();
        }
        match finder.step() {
            Step::Ask(endpoint) => {
                self.stage = Stage::Connecting(endpoint.clone());
                let left = self.run.left(now);
                let longest = if self.is_only { left } else { left.min(MAX_CONNECT_TIME) };
                Next::Connect { endpoint, until: now + longest }
            }
            // All nodes were asked, and none gets back the changes that it has discarded.
            Step::Pause(_) if self.gone.is_some() => self.give_up(),
            Step::Pause(pause) => self.pause(pause, now),
        }
    }

    fn pause(&mut self, pause: Duration, now: Time) -> Next {
        if !self.patient || pause >= self.run.left(now) {
            return self.give_up();
        }
        self.stage = Stage::Pausing;
        Next::Pause { until: now + pause }
    }

    fn send(&mut self, endpoint: Endpoint, now: Time) -> Next {
        self.run.met();
        if self.run.is_over(now) {
            return self.give_up();
        }
        let left = self.run.left(now);
        // A request that another node could answer doesn't wait for this one until the deadline.
        let may_go_elsewhere = self.ask.is_repeatable() && !self.ask.takes_its_time();
        let timeout = match may_go_elsewhere && !self.is_only {
            true => left.min(patience(self.run.timeout())),
            false => left,
        };
        self.stage = Stage::Answering { endpoint, timeout };
        Next::Send { until: now + timeout }
    }

    /// Decides what a reply means for the request.
    fn judge(
        &mut self,
        finder: &mut Finder,
        now: Time,
        endpoint: &Endpoint,
        body: ReplyBody,
    ) -> Next {
        match body {
            ReplyBody::Refused { code, leader, text } => {
                self.refused(finder, now, endpoint, code, leader.as_ref(), text)
            }
            ReplyBody::Unknown { text } => {
                let result = AttemptResult::Unknown(text.clone());
                self.in_doubt(finder, now, endpoint, result, Doubt::Node(text))
            }
            // Another node may still have these changes.
            ReplyBody::Gone { first } if self.ask.is_watch() => {
                self.gone = self.gone.into_iter().chain([first]).min();
                self.try_next(finder, now)
            }
            answer if self.ask.is_answered_by(&answer) => {
                match self.ask.is_for_any() {
                    true => finder.served(endpoint),
                    false => finder.found(endpoint),
                }
                Next::End(self.settle(answer))
            }
            _ => Next::End(Err(self.unexpected())),
        }
    }

    /// The node refused the request, so this attempt had no effect.
    fn refused(
        &mut self,
        finder: &mut Finder,
        now: Time,
        endpoint: &Endpoint,
        code: RefusalCode,
        leader: Option<&LeaderHint>,
        text: String,
    ) -> Next {
        let (code, text) = match code {
            RefusalCode::BadRequest if self.ask.is_well_formed() => {
                (RefusalCode::Unsupported, format!("the node runs an earlier version: {text}"))
            }
            _ => (code, text),
        };
        self.run.refused(endpoint, code, &text);
        let stays = self.fixed && code == RefusalCode::NotLeader && !self.ask.is_for_any();
        // Each attempt makes all nodes write their whole state.
        let is_too_large = code == RefusalCode::DiskFull && self.ask.takes_its_time();
        if is_final(code, &text) || stays || is_too_large {
            return Next::End(Err(self.run.fail(Reason::Node { code, text })));
        }
        // If any node can answer, the next one is asked instead.
        if waits(code) && !self.ask.is_for_any() {
            let pause = finder.busy(endpoint);
            return self.pause(pause, now);
        }
        finder.redirected(leader.and_then(named));
        self.try_next(finder, now)
    }

    /// The outcome of an attempt is unknown.
    fn in_doubt(
        &mut self,
        finder: &mut Finder,
        now: Time,
        endpoint: &Endpoint,
        result: AttemptResult,
        doubt: Doubt,
    ) -> Next {
        self.run.note(endpoint, result);
        if self.ask.has_effect() {
            self.run.doubts(doubt);
        }
        match self.ask.is_repeatable() {
            true => self.try_next(finder, now),
            false => self.give_up(),
        }
    }

    /// Checks whether the state machine refused the command. The caller checks the rest of the
    /// answer.
    fn settle(&mut self, answer: ReplyBody) -> Result<ReplyBody, Failure> {
        if let ReplyBody::Done { answer, .. } = &answer
            && let Ok(Answer::Refused(refusal)) = Answer::decode(answer)
        {
            return Err(self.run.refused_by_store(refusal));
        }
        Ok(answer)
    }

    /// The node's answer is of the wrong kind, so nobody knows what the node did.
    fn unexpected(&mut self) -> Failure {
        let error = Malformed::Invalid { field: "answer", offset: 0, found: 0 };
        if self.ask.has_effect() {
            self.run.doubts(Doubt::Answer(error));
        }
        self.run.fail(Reason::Answer(error))
    }

    fn give_up(&mut self) -> Next {
        Next::End(match self.gone {
            Some(first) => Ok(ReplyBody::Gone { first }),
            None => Err(self.run.give_up()),
        })
    }
}

/// How long a node may be silent before another one is asked.
pub(super) fn patience(timeout: Duration) -> Duration {
    (timeout / 3).max(LEAST_ANSWER)
}

/// Whether a request that was refused with this code and text isn't sent again.
pub(super) fn is_final(code: RefusalCode, text: &str) -> bool {
    let is_for_a_person = matches!(
        code,
        RefusalCode::TransferFailed | RefusalCode::ChangeUnderWay | RefusalCode::NoLiveQuorum
    );
    // Deletions make room, and they may have to wait until this request has ended.
    !code.retry_safe() || is_for_a_person || text.starts_with(MEMORY_FULL)
}

/// Whether the node that refuses is the right one and only needs time.
pub(super) fn waits(code: RefusalCode) -> bool {
    matches!(
        code,
        RefusalCode::Busy
            | RefusalCode::DiskFull
            | RefusalCode::NotYet
            | RefusalCode::NoTarget
            | RefusalCode::Transferring
    )
}

/// The endpoint of the leader that a node names.
pub(super) fn named(hint: &LeaderHint) -> Option<(Term, Endpoint)> {
    let mut endpoint = Endpoint::parse(&hint.address).ok()?;
    endpoint.node = Some(hint.id);
    Some((hint.term, endpoint))
}
