//! The rules for one request: which node it goes to next, how long that node may take, what the end
//! of an attempt means, and whether the request as a whole is done, refused or unknown.

use std::io::ErrorKind;
use std::mem::take;
use std::time::Duration;

use raft_model::{Index, Term, Time};
use raft_state::kv::{CommandRejection, Response};
use raft_wire::{HelloRejection, LeaderHint, RejectionCause, RejectionCode, ReplyBody};

use super::call::CallAction;
use super::connection::{ConnectError, ConnectionLostError};
use super::leader_finder::{FinderStep, LeaderFinder};
use super::outcome::{SUSPECTED_CRASH_PREFIX, UNEXPECTED_RESPONSE};
use super::request::ClientRequest;
use super::session_reopen::SessionDependency;
use super::{
    Attempt, AttemptResult, Channel, ClientError, Endpoint, Options, RejectionReason,
    UnknownOutcomeReason,
};

/// The longest time for connecting to a node while there are others to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The least time that a node gets to answer if another node could be asked instead.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long after its deadline a call of Redis or etcd may still be executed and answered.
const EXECUTION_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A request, and what its attempts have shown so far.
#[derive(Debug)]
pub(super) struct RequestTracker {
    pub(super) request: ClientRequest,
    pub(super) deadline: Time,
    /// How long the client's calls may take.
    timeout: Duration,
    retry_until_deadline: bool,
    fixed_endpoints: bool,
    /// Only one node is asked, and only once, so it gets all of the time.
    is_single_attempt: bool,
    is_pipelined: bool,
    /// Whether the client has numbered this change itself, so that no other request has its number.
    pub(super) owns_seq: bool,
    /// Set for a change that its pipeline wants back if it is left out at the end of the session.
    pub(super) session_dependency: Option<SessionDependency>,
    /// The last attempt at each node.
    attempts: Vec<Attempt>,
    /// Why the request may have taken effect, if the outcome of an attempt is unknown.
    pub(super) unknown_reason: Option<UnknownOutcomeReason>,
    /// Whether the node of the present attempt has been executing the request for long, and hasn't finished.
    pub(super) is_long_running: bool,
    /// Once more of its answer has arrived in parts, the request ends, and takes the connection along for the rest.
    pub(super) max_joined_bytes: usize,
    /// The last refusal of the request by a node.
    last_rejection: Option<(RejectionCode, String)>,
    /// The leader that a node has named last.
    hinted_leader: Option<Endpoint>,
    /// The last node that had no time for the request, with its refusal. It is dropped if that node
    /// fails in another way.
    last_overload: Option<(Endpoint, RejectionReason)>,
    /// The last refusal of a connection by a node.
    last_handshake_rejection: Option<RejectionReason>,
    /// Whether any node accepted a connection.
    has_connected: bool,
    /// The first entry whose changes one of the nodes asked so far still has, if a watch begins
    /// before that.
    first_retained_index: Option<Index>,
}

/// What follows an attempt.
pub(super) enum AttemptDecision {
    Complete(Result<ReplyBody, ClientError>),
    Retry(RetryTarget),
}

/// Where a request is sent again.
#[derive(Debug)]
pub(super) enum RetryTarget {
    /// To the leader that the node has named, or else to the next node.
    OtherNode(Option<(Term, Endpoint)>),
    /// To the same node, after a pause.
    SameNode(Endpoint),
}

impl RequestTracker {
    /// Begins a request that ends by `deadline`. Failures name `timeout` as the time that it had.
    pub(super) fn new(
        request: ClientRequest,
        options: &Options,
        deadline: Time,
        timeout: Duration,
    ) -> RequestTracker {
        RequestTracker {
            request,
            deadline,
            timeout,
            retry_until_deadline: options.patient,
            fixed_endpoints: options.fixed,
            is_single_attempt: !options.patient && options.endpoints.len() == 1,
            is_pipelined: false,
            owns_seq: false,
            session_dependency: None,
            attempts: Vec::new(),
            unknown_reason: None,
            is_long_running: false,
            max_joined_bytes: usize::MAX,
            last_rejection: None,
            hinted_leader: None,
            last_overload: None,
            last_handshake_rejection: None,
            has_connected: false,
            first_retained_index: None,
        }
    }

    /// Begins a change of a pipeline, which is retried until the cluster has decided it.
    pub(super) fn pipelined(request: ClientRequest, options: &Options) -> RequestTracker {
        let tracker =
            RequestTracker::new(request, options, Time::from_nanos(u64::MAX), options.timeout);
        RequestTracker {
            retry_until_deadline: true,
            fixed_endpoints: false,
            is_single_attempt: false,
            is_pipelined: true,
            ..tracker
        }
    }

    /// Extends the deadline, because the client itself has given up a working connection.
    pub(super) fn extend_for_reconnect(&mut self) {
        self.deadline = self.deadline + CONNECT_TIMEOUT;
    }

    /// Whether to connect or to pause before the next attempt. `None`: give up.
    pub(super) fn next_action(
        &self,
        retry: Option<RetryTarget>,
        finder: &mut LeaderFinder,
        now: Time,
    ) -> Option<CallAction> {
        let remaining = self.deadline.since(now);
        let backoff = |backoff| {
            (self.retry_until_deadline && backoff < remaining)
                .then(|| CallAction::Pause { until: now + backoff })
        };
        match retry {
            Some(RetryTarget::SameNode(endpoint)) => return backoff(finder.on_busy(&endpoint)),
            Some(RetryTarget::OtherNode(leader)) => {
                // The node may have answered a stale read meanwhile, which made it the first choice.
                finder.on_failure();
                finder.on_redirect(leader);
            }
            None => {}
        }
        if remaining.is_zero() {
            return None;
        }
        match finder.next_step() {
            FinderStep::Try(endpoint) => {
                let connect_timeout =
                    if self.is_single_attempt { remaining } else { remaining.min(CONNECT_TIMEOUT) };
                Some(CallAction::Connect { endpoint, until: now + connect_timeout })
            }
            // All nodes were asked, and none gets back the changes that it has discarded.
            FinderStep::Backoff(_) if self.first_retained_index.is_some() => None,
            FinderStep::Backoff(delay) => backoff(delay),
        }
    }

    /// A connection couldn't be opened by `until`, so nothing was sent.
    pub(super) fn on_connect_failed(
        &mut self,
        endpoint: &Endpoint,
        connect_error: &ConnectError,
        until: Time,
    ) {
        let (code, text) = match connect_error {
            ConnectError::Unreachable(error) => {
                let (kind, text) = (error.kind(), error.to_string());
                // The last dial may have had next to no time, so the attempt before it says more.
                let is_cut_short = kind == ErrorKind::TimedOut && until >= self.deadline;
                if is_cut_short && self.has_informative_result(endpoint) {
                    return;
                }
                return self.record_attempt(endpoint, AttemptResult::Unreachable { kind, text });
            }
            ConnectError::Refused { code, text } => (*code, text.clone()),
            ConnectError::Foreign(error) => (HelloRejection::PROTOCOL, error.to_string()),
        };
        self.last_handshake_rejection =
            Some(RejectionReason::Door { code, text: format!("{endpoint}: {text}") });
        self.record_attempt(endpoint, AttemptResult::Unwelcome(text));
    }

    /// After silence, a dial that times out is believed: the node is probably frozen.
    fn has_informative_result(&self, endpoint: &Endpoint) -> bool {
        self.last_result_at(endpoint).is_some_and(|result| *result != AttemptResult::Silent)
    }

    fn last_result_at(&self, endpoint: &Endpoint) -> Option<&AttemptResult> {
        let last =
            self.attempts.iter().find(|attempt| attempt.endpoint.address == endpoint.address);
        last.map(|attempt| &attempt.result)
    }

    /// A node has accepted the connection. Returns how long it may take to answer, or `None` if the
    /// deadline has passed.
    pub(super) fn on_connected(&mut self, now: Time) -> Option<Duration> {
        self.has_connected = true;
        self.is_long_running = false;
        let remaining = Some(self.deadline.since(now)).filter(|remaining| !remaining.is_zero())?;
        Some(if self.can_fail_over() {
            remaining.min(attempt_timeout(self.timeout))
        } else {
            remaining
        })
    }

    /// Whether another node could answer, so that an attempt needn't wait until the deadline.
    pub(super) fn can_fail_over(&self) -> bool {
        self.request.is_repeatable() && !self.request.is_take_snapshot() && !self.is_single_attempt
    }

    /// When an attempt ends although its node isn't silent. A node refuses in time what has to wait, so
    /// a call that takes longer does so for its size or its script.
    pub(super) fn hard_deadline(&self) -> Time {
        if self.request.is_executed() {
            self.deadline + EXECUTION_GRACE_PERIOD
        } else {
            self.deadline
        }
    }

    /// Adds the request to the output of the channel.
    pub(super) fn write_request(&self, channel: &mut Channel, id: u64, timeout: Duration) {
        // A change in a long queue may wait for longer than the node may be silent.
        self.request.write_request(
            channel,
            id,
            if self.is_pipelined { self.timeout } else { timeout },
        );
    }

    /// Decides what a reply means for the request.
    pub(super) fn on_reply(
        &mut self,
        finder: &mut LeaderFinder,
        from: &Endpoint,
        body: ReplyBody,
    ) -> AttemptDecision {
        match body {
            ReplyBody::Refused { code, leader, text } => {
                self.on_rejected(finder, from, code, leader.as_ref(), text)
            }
            ReplyBody::Unknown { text } => self.on_unknown_outcome(
                from,
                AttemptResult::Unknown(text.clone()),
                UnknownOutcomeReason::Node(text),
            ),
            // Another node may still have these changes.
            ReplyBody::Gone { first } if self.request.is_watch() => {
                self.first_retained_index =
                    self.first_retained_index.into_iter().chain([first]).min();
                AttemptDecision::Retry(RetryTarget::OtherNode(None))
            }
            reply if self.request.matches_reply(&reply) => {
                self.prefer_node(finder, from);
                AttemptDecision::Complete(self.check_command_rejection(reply))
            }
            // The answer is of the wrong kind, so nobody knows what the node did.
            _ => {
                if self.request.has_effect() {
                    self.unknown_reason = Some(UnknownOutcomeReason::Answer(UNEXPECTED_RESPONSE));
                }
                AttemptDecision::Complete(Err(
                    self.fail(RejectionReason::Answer(UNEXPECTED_RESPONSE))
                ))
            }
        }
    }

    /// The node has decided the request, so the next one goes there without a search.
    fn prefer_node(&self, finder: &mut LeaderFinder, node: &Endpoint) {
        if self.request.can_use_any_node() {
            finder.on_any_node_success(node)
        } else {
            finder.on_success(node)
        }
    }

    /// The connection was lost after the request, or part of it, was sent.
    pub(super) fn on_connection_lost(
        &mut self,
        endpoint: &Endpoint,
        error: &ConnectionLostError,
    ) -> AttemptDecision {
        if self.is_long_running && matches!(error, ConnectionLostError::Cut) {
            return AttemptDecision::Complete(Err(self.fail_as_suspected_crash(endpoint)));
        }
        let unknown_reason = match error {
            ConnectionLostError::Cut | ConnectionLostError::Malformed(_) => {
                UnknownOutcomeReason::Cut(endpoint.clone())
            }
            ConnectionLostError::Goodbye(text) => {
                UnknownOutcomeReason::Closed(endpoint.clone(), text.clone())
            }
        };
        self.on_unknown_outcome(endpoint, error.to_attempt_result(), unknown_reason)
    }

    /// The node has vanished in the middle of this request. It might take the next node, too, and with it the
    /// majority.
    fn fail_as_suspected_crash(&mut self, endpoint: &Endpoint) -> ClientError {
        self.record_attempt(endpoint, AttemptResult::Cut);
        let cause = format!(
            "{SUSPECTED_CRASH_PREFIX}the connection to {endpoint} ended during its execution"
        );
        if self.request.has_effect() {
            self.unknown_reason =
                Some(UnknownOutcomeReason::Node(format!("{cause}; it may have taken effect")));
        }
        let text = format!("{cause}; nothing was changed");
        self.fail(RejectionReason::Node { code: RejectionCode::BadRequest, text })
    }

    /// The node hasn't answered in time.
    pub(super) fn on_timeout(&mut self, endpoint: &Endpoint) -> AttemptDecision {
        self.on_unknown_outcome(
            endpoint,
            AttemptResult::Silent,
            UnknownOutcomeReason::TimedOut(self.timeout),
        )
    }

    /// The outcome when there are no more attempts.
    pub(super) fn give_up(&mut self) -> Result<ReplyBody, ClientError> {
        let unknown_reason = self.unknown_reason.take();
        self.first_retained_index
            .map(|first| ReplyBody::Gone { first })
            .ok_or_else(|| self.take_error(unknown_reason))
    }

    /// Why the attempts since the last report have failed.
    pub(super) fn take_error(
        &mut self,
        unknown_reason: Option<UnknownOutcomeReason>,
    ) -> ClientError {
        let has_connected = take(&mut self.has_connected);
        let reason = match (self.last_rejection.take(), self.last_handshake_rejection.take()) {
            (Some((RejectionCode::NoLeader | RejectionCode::NotLeader, _)), _) => {
                self.no_leader_reason()
            }
            (Some((code, text)), _) => RejectionReason::Node { code, text },
            (None, _) if has_connected => RejectionReason::TimedOut(self.timeout),
            (None, Some(handshake_rejection)) => handshake_rejection,
            // An earlier request of the same call has used up the time.
            (None, None) if self.attempts.is_empty() => RejectionReason::TimedOut(self.timeout),
            (None, None) => RejectionReason::CannotConnect,
        };
        build_error(reason, unknown_reason, take(&mut self.attempts))
    }

    /// The reason if the last refusal came from a node that doesn't lead. A request that the leader has
    /// no time for ends like that, too, since it goes round the other nodes.
    fn no_leader_reason(&mut self) -> RejectionReason {
        let is_redirect = |attempt: &Attempt| {
            matches!(attempt.result, AttemptResult::Refused { code, .. }
                if code == RejectionCode::NotLeader.name())
        };
        let is_hint_current = self.attempts.iter().any(is_redirect);
        let Some(leader) = self.hinted_leader.take().filter(|_| is_hint_current) else {
            return RejectionReason::NoLeader;
        };
        if let Some((_, reason)) = self.last_overload.take() {
            return reason;
        }
        match self.last_result_at(&leader) {
            Some(AttemptResult::Silent) => RejectionReason::TimedOut(self.timeout),
            // The time was over before the leader could be asked.
            None if !self.fixed_endpoints => RejectionReason::TimedOut(self.timeout),
            _ => RejectionReason::NoLeader,
        }
    }

    /// The node refused the request, so this attempt had no effect.
    fn on_rejected(
        &mut self,
        finder: &mut LeaderFinder,
        endpoint: &Endpoint,
        code: RejectionCode,
        leader: Option<&LeaderHint>,
        text: String,
    ) -> AttemptDecision {
        let (code, text) = match code {
            RejectionCode::BadRequest if self.request.is_well_formed() => {
                (RejectionCode::Unsupported, format!("the node runs an earlier version: {text}"))
            }
            _ => (code, text),
        };
        self.last_rejection = Some((code, text.clone()));
        self.record_attempt(
            endpoint,
            AttemptResult::Refused { code: code.name(), text: text.clone() },
        );
        if matches!(code, RejectionCode::TimedOut | RejectionCode::Busy) {
            self.last_overload =
                Some((endpoint.clone(), RejectionReason::Node { code, text: text.clone() }));
        }
        let leader = leader.and_then(parse_leader_hint);
        if let Some((_, leader)) = &leader {
            self.hinted_leader = Some(leader.clone());
        }
        let cannot_redirect = self.fixed_endpoints
            && code == RejectionCode::NotLeader
            && !self.request.can_use_any_node();
        // Each attempt makes all nodes write their whole state.
        let is_snapshot_too_large =
            code == RejectionCode::DiskFull && self.request.is_take_snapshot();
        let is_final = is_final_rejection(code, &text) || is_snapshot_too_large;
        if is_final {
            self.prefer_node(finder, endpoint);
        }
        if is_final || cannot_redirect {
            return AttemptDecision::Complete(Err(self.fail(RejectionReason::Node { code, text })));
        }
        // If any node can answer, the next one is asked instead.
        AttemptDecision::Retry(
            if should_retry_same_node(code) && !self.request.can_use_any_node() {
                RetryTarget::SameNode(endpoint.clone())
            } else {
                RetryTarget::OtherNode(leader)
            },
        )
    }

    /// The outcome of an attempt is unknown.
    fn on_unknown_outcome(
        &mut self,
        endpoint: &Endpoint,
        result: AttemptResult,
        unknown_reason: UnknownOutcomeReason,
    ) -> AttemptDecision {
        self.record_attempt(endpoint, result);
        if self.request.has_effect() {
            self.unknown_reason = Some(unknown_reason);
        }
        if self.request.is_repeatable() {
            AttemptDecision::Retry(RetryTarget::OtherNode(None))
        } else {
            AttemptDecision::Complete(self.give_up())
        }
    }

    /// Checks whether the state machine refused the command. The caller checks the rest of the
    /// answer.
    fn check_command_rejection(&mut self, body: ReplyBody) -> Result<ReplyBody, ClientError> {
        let ReplyBody::Done { answer, .. } = &body else { return Ok(body) };
        let Ok(Response::Refused(rejection)) = Response::decode(answer) else { return Ok(body) };
        match rejection {
            // This is the answer to the command, whichever attempt was applied first.
            CommandRejection::NotANumber
            | CommandRejection::Overflow
            | CommandRejection::TooManyKeys => self.unknown_reason = None,
            // No other process uses the numbers of a pipeline, so there was no earlier attempt.
            _ if self.is_pipelined && self.unknown_reason.is_none() => {}
            CommandRejection::SessionForgotten
                if self.owns_seq && self.unknown_reason.is_none() => {}
            // The outcome of an earlier attempt is unknown, also if another process made it.
            CommandRejection::SessionForgotten | CommandRejection::NumberForgotten { .. } => {
                self.unknown_reason = Some(UnknownOutcomeReason::Forgotten(rejection));
            }
            // This attempt certainly had no effect. An earlier one may have had.
            CommandRejection::AboveWindow { .. }
            | CommandRejection::SessionInUse { .. }
            | CommandRejection::OpeningAhead { .. } => {}
        }
        Err(self.fail(RejectionReason::Store(rejection)))
    }

    fn record_attempt(&mut self, endpoint: &Endpoint, result: AttemptResult) {
        // The deadline cuts the last attempt short, so its silence says nothing new.
        let is_timeout = matches!(
            result,
            AttemptResult::Silent | AttemptResult::Unreachable { kind: ErrorKind::TimedOut, .. }
        );
        self.last_overload.take_if(|(node, _)| node.address == endpoint.address && !is_timeout);
        self.attempts.retain(|attempt| attempt.endpoint.address != endpoint.address);
        self.attempts.push(Attempt { endpoint: endpoint.clone(), result });
    }

    fn fail(&mut self, reason: RejectionReason) -> ClientError {
        build_error(reason, self.unknown_reason.take(), take(&mut self.attempts))
    }
}

/// The failure for this reason. It is unknown if the outcome of an earlier attempt is.
fn build_error(
    reason: RejectionReason,
    unknown_reason: Option<UnknownOutcomeReason>,
    attempts: Vec<Attempt>,
) -> ClientError {
    match unknown_reason {
        Some(unknown_reason) => ClientError::unknown(unknown_reason, attempts),
        None => ClientError::rejected(reason, attempts),
    }
}

/// How long a node may be silent before another one is asked.
pub(super) fn attempt_timeout(timeout: Duration) -> Duration {
    (timeout / 3).max(MIN_ATTEMPT_TIMEOUT)
}

/// Whether a request that was refused with this code and text isn't sent again.
fn is_final_rejection(code: RejectionCode, text: &str) -> bool {
    let needs_operator = matches!(
        code,
        RejectionCode::TransferFailed | RejectionCode::ChangeUnderWay | RejectionCode::NoLiveQuorum
    );
    // Deletions make room, and they may have to wait until this request has ended.
    let is_out_of_space =
        RejectionCause::from_rejection(code, text).is_some_and(RejectionCause::is_out_of_space);
    !code.retry_safe() || needs_operator || is_out_of_space
}

/// Whether the node that refuses is the right one and only needs time.
fn should_retry_same_node(code: RejectionCode) -> bool {
    matches!(
        code,
        RejectionCode::Busy
            | RejectionCode::DiskFull
            | RejectionCode::NotYet
            | RejectionCode::NoTarget
            | RejectionCode::Transferring
    )
}

/// The endpoint of the leader that a node names.
fn parse_leader_hint(hint: &LeaderHint) -> Option<(Term, Endpoint)> {
    let mut endpoint = Endpoint::parse(&hint.address).ok()?;
    endpoint.node = Some(hint.id);
    Some((hint.term, endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_leaves_leaderless_node_that_serves_stale_reads() {
        let nodes = ["a:1", "b:1"].map(|node| Endpoint::parse(node).unwrap());
        let tracker =
            RequestTracker::pipelined(ClientRequest::ping(), &Options::new(nodes.to_vec()));
        let mut finder = LeaderFinder::new(nodes.to_vec(), false, 0);
        tracker.next_action(None, &mut finder, Time::ZERO);
        finder.on_any_node_success(&nodes[0]);
        let action =
            tracker.next_action(Some(RetryTarget::OtherNode(None)), &mut finder, Time::ZERO);
        assert!(
            matches!(action, Some(CallAction::Connect { endpoint, .. }) if endpoint == nodes[1])
        );
    }
}
