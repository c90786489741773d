//! The rules for one request: which node it goes to next, how long that node may take, what the end
//! of an attempt means, and whether the request as a whole is done, refused or unknown.

use std::io::ErrorKind;
use std::mem::take;
use std::time::Duration;

use raft_model::{Index, Term, Time};
use raft_state::kv::{Answer, Refusal};
use raft_wire::{HelloRefusal, LeaderHint, RefusalCause, RefusalCode, ReplyBody};

use super::ask::Ask;
use super::call::Next;
use super::connection::{Lost, Unopened};
use super::finder::{Finder, Step};
use super::outcome::{SUSPECT, UNEXPECTED};
use super::reopening::Bond;
use super::{Attempt, AttemptResult, Channel, Doubt, Endpoint, Failure, Options, Reason};

/// The longest time for connecting to a node while there are others to try.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(1);

/// The least time that a node gets to answer if another node could be asked instead.
const LEAST_ANSWER: Duration = Duration::from_secs(1);

/// How long after its deadline a call of Redis or etcd may still be executed and answered.
const OVERTIME: Duration = Duration::from_secs(60);

/// A request, and what its attempts have shown so far.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) ask: Ask,
    pub(super) deadline: Time,
    /// How long the client's calls may take.
    timeout: Duration,
    patient: bool,
    fixed: bool,
    /// Only one node is asked, and only once, so it gets all of the time.
    is_only: bool,
    is_pipelined: bool,
    /// Whether the client has numbered this change itself, so that no other request has its number.
    pub(super) owns_number: bool,
    /// Set for a change that its pipeline wants back if it is left out at the end of the session.
    pub(super) returns_with: Option<Bond>,
    /// The last attempt at each node.
    tried: Vec<Attempt>,
    /// Why the request may have taken effect, if the outcome of an attempt is unknown.
    pub(super) doubt: Option<Doubt>,
    /// Whether the node of the present attempt has been executing the request for long, and hasn't finished.
    pub(super) is_suspect: bool,
    /// Once more of its answer has arrived in parts, the request ends, and takes the connection along for the rest.
    pub(super) max_joined_bytes: usize,
    /// The last refusal of the request by a node.
    refused: Option<(RefusalCode, String)>,
    /// The leader that a node has named last.
    named: Option<Endpoint>,
    /// The last node that had no time for the request, with its refusal. It is dropped if that node
    /// fails in another way.
    overloaded: Option<(Endpoint, Reason)>,
    /// The last refusal of a connection by a node.
    unwelcome: Option<Reason>,
    /// Whether any node accepted a connection.
    met: bool,
    /// The first entry whose changes one of the nodes asked so far still has, if a watch begins
    /// before that.
    gone: Option<Index>,
}

/// What follows an attempt.
pub(super) enum Judged {
    End(Result<ReplyBody, Failure>),
    Retry(Retry),
}

/// Where a request is sent again.
#[derive(Debug)]
pub(super) enum Retry {
    /// To the leader that the node has named, or else to the next node.
    Elsewhere(Option<(Term, Endpoint)>),
    /// To the same node, after a pause.
    Later(Endpoint),
}

impl Run {
    /// Begins a request that ends by `deadline`. Failures name `timeout` as the time that it had.
    pub(super) fn begin(ask: Ask, options: &Options, deadline: Time, timeout: Duration) -> Run {
        Run {
            ask,
            deadline,
            timeout,
            patient: options.patient,
            fixed: options.fixed,
            is_only: !options.patient && options.endpoints.len() == 1,
            is_pipelined: false,
            owns_number: false,
            returns_with: None,
            tried: Vec::new(),
            doubt: None,
            is_suspect: false,
            max_joined_bytes: usize::MAX,
            refused: None,
            named: None,
            overloaded: None,
            unwelcome: None,
            met: false,
            gone: None,
        }
    }

    /// Begins a change of a pipeline, which is retried until the cluster has decided it.
    pub(super) fn pipelined(ask: Ask, options: &Options) -> Run {
        let run = Run::begin(ask, options, Time::from_nanos(u64::MAX), options.timeout);
        Run { patient: true, fixed: false, is_only: false, is_pipelined: true, ..run }
    }

    /// Extends the deadline, because the client itself has given up a working connection.
    pub(super) fn allow_for_new_connection(&mut self) {
        self.deadline = self.deadline + MAX_CONNECT_TIME;
    }

    /// Whether to connect or to pause before the next attempt. `None`: give up.
    pub(super) fn next(
        &self,
        retry: Option<Retry>,
        finder: &mut Finder,
        now: Time,
    ) -> Option<Next> {
        let left = self.deadline.since(now);
        let pause =
            |pause| (self.patient && pause < left).then(|| Next::Pause { until: now + pause });
        match retry {
            Some(Retry::Later(endpoint)) => return pause(finder.busy(&endpoint)),
            Some(Retry::Elsewhere(leader)) => {
                // The node may have answered a stale read meanwhile, which made it the first choice.
                finder.lost();
                finder.redirected(leader);
            }
            None => {}
        }
        if left.is_zero() {
            return None;
        }
        match finder.step() {
            Step::Ask(endpoint) => {
                let longest = if self.is_only { left } else { left.min(MAX_CONNECT_TIME) };
                Some(Next::Connect { endpoint, until: now + longest })
            }
            // All nodes were asked, and none gets back the changes that it has discarded.
            Step::Pause(_) if self.gone.is_some() => None,
            Step::Pause(time) => pause(time),
        }
    }

    /// A connection couldn't be opened by `until`, so nothing was sent.
    pub(super) fn unopened(&mut self, endpoint: &Endpoint, unopened: &Unopened, until: Time) {
        let (code, text) = match unopened {
            Unopened::Unreachable(error) => {
                let (kind, text) = (error.kind(), error.to_string());
                // The last dial may have had next to no time, so the attempt before it says more.
                let is_cut_short = kind == ErrorKind::TimedOut && until >= self.deadline;
                if is_cut_short && self.knows_more_than_silence_of(endpoint) {
                    return;
                }
                return self.note(endpoint, AttemptResult::Unreachable { kind, text });
            }
            Unopened::Refused { code, text } => (*code, text.clone()),
            Unopened::Foreign(error) => (HelloRefusal::PROTOCOL, error.to_string()),
        };
        self.unwelcome = Some(Reason::Door { code, text: format!("{endpoint}: {text}") });
        self.note(endpoint, AttemptResult::Unwelcome(text));
    }

    /// After silence, a dial that times out is believed: the node is probably frozen.
    fn knows_more_than_silence_of(&self, endpoint: &Endpoint) -> bool {
        self.last_result_at(endpoint).is_some_and(|result| *result != AttemptResult::Silent)
    }

    fn last_result_at(&self, endpoint: &Endpoint) -> Option<&AttemptResult> {
        let last = self.tried.iter().find(|attempt| attempt.endpoint.address == endpoint.address);
        last.map(|attempt| &attempt.result)
    }

    /// A node has accepted the connection. Returns how long it may take to answer, or `None` if the
    /// deadline has passed.
    pub(super) fn connected(&mut self, now: Time) -> Option<Duration> {
        self.met = true;
        self.is_suspect = false;
        let left = Some(self.deadline.since(now)).filter(|left| !left.is_zero())?;
        Some(if self.may_fail_over() { left.min(attempt_timeout(self.timeout)) } else { left })
    }

    /// Whether another node could answer, so that an attempt needn't wait until the deadline.
    pub(super) fn may_fail_over(&self) -> bool {
        self.ask.is_repeatable() && !self.ask.takes_its_time() && !self.is_only
    }

    /// When an attempt ends although its node isn't silent. A node refuses in time what has to wait, so
    /// a call that takes longer does so for its size or its script.
    pub(super) fn last_moment(&self) -> Time {
        if self.ask.is_executed() { self.deadline + OVERTIME } else { self.deadline }
    }

    /// Adds the request to the output of the channel.
    pub(super) fn write_request(&self, channel: &mut Channel, id: u64, timeout: Duration) {
        // A change in a long queue may wait for longer than the node may be silent.
        self.ask.write_request(channel, id, if self.is_pipelined { self.timeout } else { timeout });
    }

    /// Decides what a reply means for the request.
    pub(super) fn replied(
        &mut self,
        finder: &mut Finder,
        from: &Endpoint,
        body: ReplyBody,
    ) -> Judged {
        match body {
            ReplyBody::Refused { code, leader, text } => {
                self.refused(finder, from, code, leader.as_ref(), text)
            }
            ReplyBody::Unknown { text } => {
                self.in_doubt(from, AttemptResult::Unknown(text.clone()), Doubt::Node(text))
            }
            // Another node may still have these changes.
            ReplyBody::Gone { first } if self.ask.is_watch() => {
                self.gone = self.gone.into_iter().chain([first]).min();
                Judged::Retry(Retry::Elsewhere(None))
            }
            answer if self.ask.is_answered_by(&answer) => {
                self.stay_with(finder, from);
                Judged::End(self.settle(answer))
            }
            // The answer is of the wrong kind, so nobody knows what the node did.
            _ => {
                if self.ask.has_effect() {
                    self.doubt = Some(Doubt::Answer(UNEXPECTED));
                }
                Judged::End(Err(self.fail(Reason::Answer(UNEXPECTED))))
            }
        }
    }

    /// The node has decided the request, so the next one goes there without a search.
    fn stay_with(&self, finder: &mut Finder, node: &Endpoint) {
        match self.ask.is_for_any() {
            true => finder.served(node),
            false => finder.found(node),
        }
    }

    /// The connection was lost after the request, or part of it, was sent.
    pub(super) fn lost(&mut self, endpoint: &Endpoint, lost: &Lost) -> Judged {
        if self.is_suspect && matches!(lost, Lost::Cut) {
            return Judged::End(Err(self.fail_as_suspect(endpoint)));
        }
        let doubt = match lost {
            Lost::Cut | Lost::Malformed(_) => Doubt::Cut(endpoint.clone()),
            Lost::Goodbye(text) => Doubt::Closed(endpoint.clone(), text.clone()),
        };
        self.in_doubt(endpoint, lost.result(), doubt)
    }

    /// The node has vanished in the middle of this request. It might take the next node, too, and with it the
    /// majority.
    fn fail_as_suspect(&mut self, endpoint: &Endpoint) -> Failure {
        self.note(endpoint, AttemptResult::Cut);
        let cause = format!("{SUSPECT}the connection to {endpoint} ended during its execution");
        if self.ask.has_effect() {
            self.doubt = Some(Doubt::Node(format!("{cause}; it may have taken effect")));
        }
        let text = format!("{cause}; nothing was changed");
        self.fail(Reason::Node { code: RefusalCode::BadRequest, text })
    }

    /// The node hasn't answered in time.
    pub(super) fn timed_out(&mut self, endpoint: &Endpoint) -> Judged {
        self.in_doubt(endpoint, AttemptResult::Silent, Doubt::TimedOut(self.timeout))
    }

    /// The outcome when there are no more attempts.
    pub(super) fn give_up(&mut self) -> Result<ReplyBody, Failure> {
        let doubt = self.doubt.take();
        self.gone.map(|first| ReplyBody::Gone { first }).ok_or_else(|| self.report(doubt))
    }

    /// Why the attempts since the last report have failed.
    pub(super) fn report(&mut self, doubt: Option<Doubt>) -> Failure {
        let met = take(&mut self.met);
        let reason = match (self.refused.take(), self.unwelcome.take()) {
            (Some((RefusalCode::NoLeader | RefusalCode::NotLeader, _)), _) => {
                self.why_no_leader_answered()
            }
            (Some((code, text)), _) => Reason::Node { code, text },
            (None, _) if met => Reason::TimedOut(self.timeout),
            (None, Some(unwelcome)) => unwelcome,
            // An earlier request of the same call has used up the time.
            (None, None) if self.tried.is_empty() => Reason::TimedOut(self.timeout),
            (None, None) => Reason::CannotConnect,
        };
        failure(reason, doubt, take(&mut self.tried))
    }

    /// The reason if the last refusal came from a node that doesn't lead. A request that the leader has
    /// no time for ends like that, too, since it goes round the other nodes.
    fn why_no_leader_answered(&mut self) -> Reason {
        let refers = |attempt: &Attempt| {
            matches!(attempt.result, AttemptResult::Refused { code, .. }
                if code == RefusalCode::NotLeader.name())
        };
        let is_still_named = self.tried.iter().any(refers);
        let Some(leader) = self.named.take().filter(|_| is_still_named) else {
            return Reason::NoLeader;
        };
        if let Some((_, reason)) = self.overloaded.take() {
            return reason;
        }
        match self.last_result_at(&leader) {
            Some(AttemptResult::Silent) => Reason::TimedOut(self.timeout),
            // The time was over before the leader could be asked.
            None if !self.fixed => Reason::TimedOut(self.timeout),
            _ => Reason::NoLeader,
        }
    }

    /// The node refused the request, so this attempt had no effect.
    fn refused(
        &mut self,
        finder: &mut Finder,
        endpoint: &Endpoint,
        code: RefusalCode,
        leader: Option<&LeaderHint>,
        text: String,
    ) -> Judged {
        let (code, text) = match code {
            RefusalCode::BadRequest if self.ask.is_well_formed() => {
                (RefusalCode::Unsupported, format!("the node runs an earlier version: {text}"))
            }
            _ => (code, text),
        };
        self.refused = Some((code, text.clone()));
        self.note(endpoint, AttemptResult::Refused { code: code.name(), text: text.clone() });
        if matches!(code, RefusalCode::TimedOut | RefusalCode::Busy) {
            self.overloaded = Some((endpoint.clone(), Reason::Node { code, text: text.clone() }));
        }
        let leader = leader.and_then(named);
        if let Some((_, leader)) = &leader {
            self.named = Some(leader.clone());
        }
        let cannot_follow = self.fixed && code == RefusalCode::NotLeader && !self.ask.is_for_any();
        // Each attempt makes all nodes write their whole state.
        let is_too_large = code == RefusalCode::DiskFull && self.ask.takes_its_time();
        let is_decided = is_final(code, &text) || is_too_large;
        if is_decided {
            self.stay_with(finder, endpoint);
        }
        if is_decided || cannot_follow {
            return Judged::End(Err(self.fail(Reason::Node { code, text })));
        }
        // If any node can answer, the next one is asked instead.
        Judged::Retry(match waits(code) && !self.ask.is_for_any() {
            true => Retry::Later(endpoint.clone()),
            false => Retry::Elsewhere(leader),
        })
    }

    /// The outcome of an attempt is unknown.
    fn in_doubt(&mut self, endpoint: &Endpoint, result: AttemptResult, doubt: Doubt) -> Judged {
        self.note(endpoint, result);
        if self.ask.has_effect() {
            self.doubt = Some(doubt);
        }
        match self.ask.is_repeatable() {
            true => Judged::Retry(Retry::Elsewhere(None)),
            false => Judged::End(self.give_up()),
        }
    }

    /// Checks whether the state machine refused the command. The caller checks the rest of the
    /// answer.
    fn settle(&mut self, body: ReplyBody) -> Result<ReplyBody, Failure> {
        let ReplyBody::Done { answer, .. } = &body else { return Ok(body) };
        let Ok(Answer::Refused(refusal)) = Answer::decode(answer) else { return Ok(body) };
        match refusal {
            // This is the answer to the command, whichever attempt was applied first.
            Refusal::NotANumber | Refusal::Overflow | Refusal::TooManyKeys => self.doubt = None,
            // No other process uses the numbers of a pipeline, so there was no earlier attempt.
            _ if self.is_pipelined && self.doubt.is_none() => {}
            Refusal::SessionForgotten if self.owns_number && self.doubt.is_none() => {}
            // The outcome of an earlier attempt is unknown, also if another process made it.
            Refusal::SessionForgotten | Refusal::NumberForgotten { .. } => {
                self.doubt = Some(Doubt::Forgotten(refusal));
            }
            // This attempt certainly had no effect. An earlier one may have had.
            Refusal::AboveWindow { .. }
            | Refusal::SessionInUse { .. }
            | Refusal::OpeningAhead { .. } => {}
        }
        Err(self.fail(Reason::Store(refusal)))
    }

    fn note(&mut self, endpoint: &Endpoint, result: AttemptResult) {
        // The deadline cuts the last attempt short, so its silence says nothing new.
        let is_timeout = matches!(
            result,
            AttemptResult::Silent | AttemptResult::Unreachable { kind: ErrorKind::TimedOut, .. }
        );
        self.overloaded.take_if(|(node, _)| node.address == endpoint.address && !is_timeout);
        self.tried.retain(|attempt| attempt.endpoint.address != endpoint.address);
        self.tried.push(Attempt { endpoint: endpoint.clone(), result });
    }

    fn fail(&mut self, reason: Reason) -> Failure {
        failure(reason, self.doubt.take(), take(&mut self.tried))
    }
}

/// The failure for this reason. It is unknown if the outcome of an earlier attempt is.
fn failure(reason: Reason, doubt: Option<Doubt>, tried: Vec<Attempt>) -> Failure {
    match doubt {
        Some(doubt) => Failure::unknown(doubt, tried),
        None => Failure::refused(reason, tried),
    }
}

/// How long a node may be silent before another one is asked.
pub(super) fn attempt_timeout(timeout: Duration) -> Duration {
    (timeout / 3).max(LEAST_ANSWER)
}

/// Whether a request that was refused with this code and text isn't sent again.
fn is_final(code: RefusalCode, text: &str) -> bool {
    let is_for_a_person = matches!(
        code,
        RefusalCode::TransferFailed | RefusalCode::ChangeUnderWay | RefusalCode::NoLiveQuorum
    );
    // Deletions make room, and they may have to wait until this request has ended.
    let lacks_room = RefusalCause::of(code, text).is_some_and(RefusalCause::is_lack_of_room);
    !code.retry_safe() || is_for_a_person || lacks_room
}

/// Whether the node that refuses is the right one and only needs time.
fn waits(code: RefusalCode) -> bool {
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
fn named(hint: &LeaderHint) -> Option<(Term, Endpoint)> {
    let mut endpoint = Endpoint::parse(&hint.address).ok()?;
    endpoint.node = Some(hint.id);
    Some((hint.term, endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_leaves_a_node_without_a_leader_although_that_answers_stale_reads() {
        let nodes = ["a:1", "b:1"].map(|node| Endpoint::parse(node).unwrap());
        let run = Run::pipelined(Ask::ping(), &Options::new(nodes.to_vec()));
        let mut finder = Finder::new(nodes.to_vec(), false, 0);
        run.next(None, &mut finder, Time::ZERO);
        finder.served(&nodes[0]);
        let next = run.next(Some(Retry::Elsewhere(None)), &mut finder, Time::ZERO);
        assert!(matches!(next, Some(Next::Connect { endpoint, .. }) if endpoint == nodes[1]));
    }
}
