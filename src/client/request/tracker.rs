//! The retry logic for one request: which node to try next, how long an attempt may take, how to
//! interpret its result, and whether the request as a whole succeeded, was rejected, or has an
//! unknown outcome.

use std::io::ErrorKind;
use std::mem::take;
use std::time::Duration;

use raft_model::{Index, Term, Time};
use raft_state::kv::{CommandRejection, Response};
use raft_wire::cause_text::SUSPECTED_CRASH_PREFIX;
use raft_wire::{HelloRejection, LeaderHint, RejectionCause, RejectionCode, ReplyBody};

use super::ClientRequest;
use super::call::CallAction;
use super::outcome::UNEXPECTED_RESPONSE;
use super::rejection::{
    HELD_BACK, held_back_reason, is_command_result, is_final_rejection, parse_leader_hint,
    should_retry_same_node,
};
use super::reply_limits::ReplyLimits;
use crate::connection::{ConnectError, ConnectionLostError};
use crate::routing::leader_finder::{CONNECT_TIMEOUT, FinderStep, LeaderFinder};
use crate::session::reopen::SessionDependency;
use crate::{
    Attempt, AttemptResult, ClientError, Endpoint, Options, RejectionReason, UnknownOutcomeReason,
};

/// The minimum time that a node gets to respond when failover is possible.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// A write that had to wait for an overloaded node is sent only while this fraction of its timeout
/// remains. With less, its outcome would probably be unknown, whereas an unsent write has no effect.
const MIN_REMAINING_DIVISOR: u32 = 3;

/// How long after its deadline a Redis or etcd request may still be executed and get a response.
const EXECUTION_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A request, with the results of its attempts so far.
#[derive(Debug)]
pub(crate) struct RequestTracker {
    pub(crate) request: ClientRequest,
    pub(crate) deadline: Time,
    /// The client's call timeout.
    timeout: Duration,
    /// Whether to back off and retry, instead of giving up once every node was tried.
    retries_until_deadline: bool,
    /// Whether the client ignores leader hints, and uses only its configured endpoints.
    has_fixed_endpoints: bool,
    /// Whether there is only one attempt at one node, which then gets the full timeout.
    is_single_attempt: bool,
    is_pipelined: bool,
    /// Whether the client assigned the write's sequence number itself, so that no other request
    /// shares it.
    pub(crate) owns_seq: bool,
    /// Set for a write that must be handed back to its pipeline if it is rejected because the
    /// session ended.
    pub(crate) session_dependency: Option<SessionDependency>,
    /// The last attempt at each node.
    attempts: Vec<Attempt>,
    /// Why the request may have taken effect, if the outcome of an attempt is unknown.
    pub(crate) unknown_reason: Option<UnknownOutcomeReason>,
    /// Whether the node has reported that it is still executing the current attempt after a long
    /// time.
    pub(crate) is_long_running: bool,
    pub(crate) limits: ReplyLimits,
    /// The last rejection of the request by a node.
    last_rejection: Option<(RejectionCode, String)>,
    /// The target of the most recent leader hint.
    hinted_leader: Option<Endpoint>,
    /// The last node that was too busy for the request, with its rejection. Cleared if that node
    /// fails in another way.
    last_overload: Option<(Endpoint, RejectionReason)>,
    last_handshake_rejection: Option<RejectionReason>,
    /// Whether any node accepted a connection.
    has_connected: bool,
    /// For a watch that starts at a compacted entry: the earliest entry whose changes any of the
    /// nodes tried so far retains.
    first_retained_index: Option<Index>,
}

/// What to do after an attempt.
pub(crate) enum AttemptDecision {
    Complete(Result<ReplyBody, ClientError>),
    Retry(RetryTarget),
}

/// Where to retry a request.
#[derive(Debug)]
pub(crate) enum RetryTarget {
    /// At the hinted leader if there is one, and otherwise at the next node.
    OtherNode(Option<(Term, Endpoint)>),
    /// At the same node, after a backoff.
    SameNode(Endpoint),
}

impl RequestTracker {
    /// Tracks a request that must complete by `deadline`. Errors report `timeout` as its time
    /// limit.
    pub(crate) fn new(
        request: ClientRequest,
        options: &Options,
        deadline: Time,
        timeout: Duration,
    ) -> RequestTracker {
        RequestTracker {
            request,
            deadline,
            timeout,
            retries_until_deadline: options.patient,
            has_fixed_endpoints: options.fixed,
            is_single_attempt: !options.patient && options.endpoints.len() == 1,
            is_pipelined: false,
            owns_seq: false,
            session_dependency: None,
            attempts: Vec::new(),
            unknown_reason: None,
            is_long_running: false,
            limits: ReplyLimits::NONE,
            last_rejection: None,
            hinted_leader: None,
            last_overload: None,
            last_handshake_rejection: None,
            has_connected: false,
            first_retained_index: None,
        }
    }

    /// Tracks a pipelined write, which is retried until the cluster has decided its outcome.
    pub(crate) fn pipelined(request: ClientRequest, options: &Options) -> RequestTracker {
        let tracker =
            RequestTracker::new(request, options, Time::from_nanos(u64::MAX), options.timeout);
        RequestTracker {
            retries_until_deadline: true,
            has_fixed_endpoints: false,
            is_single_attempt: false,
            is_pipelined: true,
            ..tracker
        }
    }

    /// Extends the deadline, because the client itself gave up a working connection.
    pub(crate) fn extend_for_reconnect(&mut self) {
        self.deadline = self.deadline + CONNECT_TIMEOUT;
    }

    /// The time until which the request may be sent.
    pub(crate) fn send_deadline(&self) -> Time {
        // After an attempt with an unknown outcome, only another one can improve the result.
        if self.last_overload.is_some() && self.request.is_write() && self.unknown_reason.is_none()
        {
            let reserve = self.timeout / MIN_REMAINING_DIVISOR;
            return Time::ZERO + self.deadline.since(Time::ZERO + reserve);
        }
        self.deadline
    }

    /// Whether the request waits in the client while the node has much unanswered data. A pipeline
    /// limits its data itself.
    pub(crate) fn may_be_held_back(&self) -> bool {
        self.request.is_write() && !self.is_pipelined
    }

    /// Records that the request has to wait for earlier requests to `endpoint`. That counts as a
    /// rejection by a busy node.
    pub(crate) fn on_held_back(&mut self, endpoint: &Endpoint) {
        if !self.may_be_held_back() {
            return;
        }
        self.last_rejection = Some((RejectionCode::Busy, HELD_BACK.to_owned()));
        self.last_overload = Some((endpoint.clone(), held_back_reason()));
    }

    /// Decides whether to connect or to back off before the next attempt. Returns `None` to give
    /// up.
    pub(crate) fn next_action(
        &self,
        retry: Option<RetryTarget>,
        finder: &mut LeaderFinder,
        now: Time,
    ) -> Option<CallAction> {
        let remaining = self.send_deadline().since(now);
        let back_off = |pause| {
            (self.retries_until_deadline && pause < remaining)
                .then(|| CallAction::Pause { until: now + pause })
        };
        match retry {
            Some(RetryTarget::SameNode(endpoint)) => return back_off(finder.on_busy(&endpoint)),
            Some(RetryTarget::OtherNode(leader)) => {
                // The node may have served a stale read in the meantime, which made it the first
                // choice.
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
                let connect_timeout = if self.is_single_attempt {
                    remaining
                } else {
                    remaining.min(finder.next_connect_timeout())
                };
                Some(CallAction::Connect { endpoint, until: now + connect_timeout })
            }
            // All nodes were tried, and waiting won't bring back compacted changes.
            FinderStep::Backoff(_) if self.first_retained_index.is_some() => None,
            FinderStep::Backoff(delay) => back_off(delay),
        }
    }

    /// Records that connecting failed, so nothing was sent.
    pub(crate) fn on_connect_failed(
        &mut self,
        endpoint: &Endpoint,
        connect_error: &ConnectError,
        dial_deadline: Time,
    ) {
        let (code, text) = match connect_error {
            ConnectError::Unreachable(error) => {
                let (kind, text) = (error.kind(), error.to_string());
                // The last dial may have had almost no time, so the previous attempt is more
                // informative.
                let is_cut_short = kind == ErrorKind::TimedOut && dial_deadline >= self.deadline;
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

    /// Whether the last attempt at `endpoint` ended in anything but a response timeout. After such
    /// a timeout, a dial timeout is credible, because the node is probably frozen.
    fn has_informative_result(&self, endpoint: &Endpoint) -> bool {
        self.last_result_at(endpoint).is_some_and(|result| *result != AttemptResult::Silent)
    }

    fn last_result_at(&self, endpoint: &Endpoint) -> Option<&AttemptResult> {
        let last =
            self.attempts.iter().find(|attempt| attempt.endpoint.address == endpoint.address);
        last.map(|attempt| &attempt.result)
    }

    /// Records that a node accepted the connection. Returns the attempt timeout, or `None` if the
    /// deadline has passed.
    pub(crate) fn on_connected(&mut self, now: Time) -> Option<Duration> {
        self.has_connected = true;
        self.is_long_running = false;
        if now >= self.send_deadline() {
            return None;
        }
        let remaining = self.deadline.since(now);
        Some(if self.can_fail_over() {
            remaining.min(attempt_timeout(self.timeout))
        } else {
            remaining
        })
    }

    /// Whether the request can be retried at another node, so that an attempt needn't wait until
    /// the deadline.
    pub(crate) fn can_fail_over(&self) -> bool {
        self.request.is_repeatable() && !self.request.is_take_snapshot() && !self.is_single_attempt
    }

    /// The time at which an attempt fails even if its node is responsive. A node rejects queued
    /// requests in time, so a request only overruns its deadline because of its size or its script.
    pub(crate) fn hard_deadline(&self) -> Time {
        if self.request.is_redis_or_etcd() {
            self.deadline + EXECUTION_GRACE_PERIOD
        } else {
            self.deadline
        }
    }

    /// The timeout to send to a node that is pinged while it is silent. A write gets all its
    /// remaining time, because sending it to the same leader again would only add to the load.
    pub(crate) fn node_timeout(&self, now: Time, attempt_timeout: Duration) -> Duration {
        if self.request.is_write() {
            self.deadline.since(now).min(self.timeout)
        } else {
            attempt_timeout
        }
    }

    /// Decides what a reply means for the request.
    pub(crate) fn on_reply(
        &mut self,
        finder: &mut LeaderFinder,
        endpoint: &Endpoint,
        body: ReplyBody,
    ) -> AttemptDecision {
        match body {
            ReplyBody::Refused { code, leader, text } => {
                self.on_rejected(finder, endpoint, code, leader.as_ref(), text)
            }
            ReplyBody::Unknown { text } => self.on_unknown_outcome(
                endpoint,
                AttemptResult::Unknown(text.clone()),
                UnknownOutcomeReason::Node(text),
            ),
            // Another node may still have these changes.
            ReplyBody::Gone { first } if self.request.is_watch() => {
                self.first_retained_index =
                    self.first_retained_index.into_iter().chain([first]).min();
                AttemptDecision::Retry(RetryTarget::OtherNode(None))
            }
            // Another node may be further, but without a leader none will catch up.
            ReplyBody::Answer { read_index, .. } if read_index < self.limits.min_read_index => {
                self.retries_until_deadline = false;
                let text = format!("the node has applied only the entries up to {read_index}");
                self.on_rejected(finder, endpoint, RejectionCode::NoLeader, None, text)
            }
            reply if self.request.matches_reply(&reply) => {
                self.prefer_node(finder, endpoint);
                AttemptDecision::Complete(self.check_command_rejection(reply))
            }
            // The reply is of the wrong kind, so there is no way to know what the node did.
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

    /// Sends the next request straight to `endpoint`, which has decided the outcome of this one.
    fn prefer_node(&self, finder: &mut LeaderFinder, endpoint: &Endpoint) {
        if self.request.can_use_any_node() {
            finder.on_any_node_success(endpoint)
        } else {
            finder.on_success(endpoint)
        }
    }

    /// Handles a connection loss after the request, or part of it, was sent.
    pub(crate) fn on_connection_lost(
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

    /// Fails a request whose node disappeared while executing it. A retry might crash the next node
    /// too, and with it the majority.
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

    /// Handles an attempt that got no response in time.
    pub(crate) fn on_timeout(&mut self, endpoint: &Endpoint) -> AttemptDecision {
        self.on_unknown_outcome(
            endpoint,
            AttemptResult::Silent,
            UnknownOutcomeReason::TimedOut(self.timeout),
        )
    }

    /// Returns the final outcome when no attempts remain.
    pub(crate) fn give_up(&mut self) -> Result<ReplyBody, ClientError> {
        let unknown_reason = self.unknown_reason.take();
        self.first_retained_index
            .map(|first| ReplyBody::Gone { first })
            .ok_or_else(|| self.take_error(unknown_reason))
    }

    /// Summarizes the recorded attempts as an error, and clears them.
    pub(crate) fn take_error(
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

    /// Chooses the reason to report when the last rejection came from a non-leader. There may be a
    /// leader nevertheless: if it is too busy for a request, the request is tried at the other
    /// nodes, which reject it last.
    fn no_leader_reason(&mut self) -> RejectionReason {
        let is_redirect = |attempt: &Attempt| attempt.result.redirect_text().is_some();
        let is_hint_current = self.attempts.iter().any(is_redirect);
        let Some(leader) = self.hinted_leader.take().filter(|_| is_hint_current) else {
            return RejectionReason::NoLeader;
        };
        if let Some((_, reason)) = self.last_overload.take() {
            return reason;
        }
        // The leader may have been tried at another address than the hint's.
        let is_at_leader = |attempt: &&Attempt| {
            attempt.endpoint.address == leader.address || attempt.endpoint.node == leader.node
        };
        match self.attempts.iter().rfind(is_at_leader).map(|attempt| &attempt.result) {
            Some(AttemptResult::Silent) => RejectionReason::TimedOut(self.timeout),
            // The deadline passed before the leader could be tried.
            None if !self.has_fixed_endpoints => RejectionReason::TimedOut(self.timeout),
            _ => RejectionReason::NoLeader,
        }
    }

    /// Handles a rejection, which means that this attempt had no effect.
    fn on_rejected(
        &mut self,
        finder: &mut LeaderFinder,
        endpoint: &Endpoint,
        code: RejectionCode,
        leader: Option<&LeaderHint>,
        text: String,
    ) -> AttemptDecision {
        let (code, text) = match code {
            // A node can only fail to parse a well-formed request if it predates that kind of
            // request.
            RejectionCode::BadRequest
                if self.request.is_known_well_formed()
                    && RejectionCause::from_rejection(code, &text).is_none() =>
            {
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
        let cannot_redirect = self.has_fixed_endpoints
            && code == RejectionCode::NotLeader
            && !self.request.can_use_any_node();
        // Don't retry such a snapshot, because each attempt makes all nodes write their whole
        // state.
        let is_snapshot_too_large =
            code == RejectionCode::DiskFull && self.request.is_take_snapshot();
        let is_final = is_final_rejection(code, &text) || is_snapshot_too_large;
        if is_final {
            self.prefer_node(finder, endpoint);
        }
        if is_final || cannot_redirect {
            return AttemptDecision::Complete(Err(self.fail(RejectionReason::Node { code, text })));
        }
        // If any node can serve the request, try the next node instead of waiting.
        AttemptDecision::Retry(
            if should_retry_same_node(code) && !self.request.can_use_any_node() {
                RetryTarget::SameNode(endpoint.clone())
            } else {
                RetryTarget::OtherNode(leader)
            },
        )
    }

    /// Handles an attempt whose outcome is unknown.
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

    /// Checks whether the state machine rejected the command. The caller validates the rest of the
    /// response.
    fn check_command_rejection(&mut self, body: ReplyBody) -> Result<ReplyBody, ClientError> {
        let ReplyBody::Done { answer, .. } = &body else { return Ok(body) };
        let Ok(Response::Refused(rejection)) = Response::decode(answer) else { return Ok(body) };
        let nonce_open_time = self.request.nonce_open_time();
        match rejection {
            _ if is_command_result(rejection) => self.unknown_reason = None,
            // Another client has created this very session, so no attempt can.
            CommandRejection::SessionInUse { opened_at } if nonce_open_time == Some(opened_at) => {
                self.unknown_reason = None
            }
            // No other process uses a pipeline's sequence numbers, so there was no earlier attempt.
            _ if self.is_pipelined && self.unknown_reason.is_none() => {}
            CommandRejection::SessionForgotten
                if (self.owns_seq || nonce_open_time.is_some())
                    && self.unknown_reason.is_none() => {}
            // The outcome of any earlier attempt is unknown, including one made by another process.
            CommandRejection::SessionForgotten | CommandRejection::NumberForgotten { .. } => {
                self.unknown_reason = Some(UnknownOutcomeReason::Forgotten(rejection));
            }
            // This attempt had no effect, but an earlier one may have.
            _ => {}
        }
        Err(self.fail(RejectionReason::Store(rejection)))
    }

    fn record_attempt(&mut self, endpoint: &Endpoint, result: AttemptResult) {
        // The deadline cuts the last attempt short, so its timeout carries no new information.
        let is_timeout = matches!(
            result,
            AttemptResult::Silent | AttemptResult::Unreachable { kind: ErrorKind::TimedOut, .. }
        );
        self.last_overload.take_if(|(node, _)| node.address == endpoint.address && !is_timeout);
        self.attempts.retain(|attempt| attempt.endpoint.address != endpoint.address);
        self.attempts.push(Attempt { endpoint: endpoint.clone(), result });
    }

    /// Builds the request's final error for a known `reason`. In contrast, `take_error` derives the
    /// reason from the attempts.
    fn fail(&mut self, reason: RejectionReason) -> ClientError {
        build_error(reason, self.unknown_reason.take(), take(&mut self.attempts))
    }
}

/// Builds a rejection for `reason`, or an unknown-outcome error if an earlier attempt may have
/// taken effect.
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

/// How long a node may be unresponsive before another one is tried.
pub(crate) fn attempt_timeout(timeout: Duration) -> Duration {
    (timeout / 3).max(MIN_ATTEMPT_TIMEOUT)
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
