//! Detects an unresponsive node and fails over early. Elapsed time alone can't distinguish a slow
//! leader from a dead one, so the dispatcher leaves a node early only when the [`LeaderProbe`] has
//! seen a newer leader.
//!
//! A *stall* starts when requests are waiting, and ends with a response or a pong. During a stall,
//! the dispatcher's timer calls [`Dispatcher::handle_stall`]:
//!
//! 1. After [`PING_DELAY`], it pings a node that may be processing a long-running request.
//! 2. After [`PROBE_DELAY`], it polls the leader probe at growing intervals.
//! 3. If there is a new leader, it times out the in-flight attempts and switches to that leader.

use std::io::{Read, Write};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{Term, Time};
use raft_wire::{RequestBody, SLOW_REQUESTS_PING_ID};

use super::{DispatchState, Dispatcher, PendingRequest};
use crate::routing::leader_probe::{LeaderInfo, LeaderProbe, probe_interval};
use crate::{ConnectError, Connection, HandshakeOptions};

/// The time without a response after which a node that may be processing a long-running request is
/// pinged.
const PING_DELAY: Duration = Duration::from_millis(50);

/// The corresponding time for a write, which an overloaded leader may keep waiting. It is half of
/// the shortest attempt timeout.
const WRITE_PING_DELAY: Duration = Duration::from_millis(500);

/// The time without a response after which the other nodes are probed for a new leader.
const PROBE_DELAY: Duration = Duration::from_millis(100);

/// How long a pong postpones the next stall. An idle watch then causes few pings, and the other
/// nodes are still probed within the usual election timeout.
const DELAY_AFTER_PONG: Duration = Duration::from_millis(200);

/// The request id of pings. Regular request ids start at 1.
pub(super) const PING_ID: u64 = SLOW_REQUESTS_PING_ID;

/// Schedules a dispatcher's pings and leader probes.
#[derive(Debug)]
pub(super) struct StallDetector {
    /// `None` for a client with fixed endpoints.
    pub(super) probe: Option<Arc<dyn LeaderProbe>>,
    /// `Some` while requests are waiting without a response. A rejection that leads to a retry
    /// doesn't count as a response.
    stall: Option<Stall>,
    /// Whether a ping on the connection still awaits its pong.
    pub(super) is_ping_pending: bool,
    /// How long to postpone the next stall. A pong sets it, and [`StallDetector::start`] consumes
    /// it.
    next_stall_delay: Duration,
    /// The term of the leader that the dispatcher switched to during this stall. Each leader is
    /// followed only once, because this client may be unable to reach it.
    followed_term: Option<Term>,
    /// The term of the last leader that [`Dispatcher::adopt_known_leader`] checked, and will skip
    /// next time.
    last_checked_term: Term,
}

/// An ongoing wait for a response.
#[derive(Clone, Copy, Debug)]
struct Stall {
    /// When the stall started. After a pong, this is in the future for a while.
    started_at: Time,
    /// When to ping or probe next.
    next_check_at: Time,
}

impl StallDetector {
    pub(super) fn new(probe: Option<Arc<dyn LeaderProbe>>) -> StallDetector {
        StallDetector {
            probe,
            stall: None,
            is_ping_pending: false,
            next_stall_delay: Duration::ZERO,
            followed_term: None,
            last_checked_term: Term::ZERO,
        }
    }

    /// Resets the detector for a client that now connects with `handshake`.
    pub(super) fn reset_for(&mut self, handshake: &HandshakeOptions) {
        let probe = self.probe.take().map(|probe| probe.for_handshake(handshake));
        *self = StallDetector::new(probe);
    }

    /// Starts timing a stall because requests are waiting, unless one is already in progress.
    pub(super) fn start(&mut self, now: Time) {
        let started_at = now + take(&mut self.next_stall_delay);
        self.stall
            .get_or_insert_with(|| Stall { started_at, next_check_at: started_at + PING_DELAY });
    }

    /// Ends the stall, because a response has arrived or no request remains.
    pub(super) const fn clear(&mut self) {
        self.stall = None;
        self.followed_term = None;
        self.next_stall_delay = Duration::ZERO;
    }

    /// Handles a pong, which shows that the node is alive. If requests are still waiting, a new
    /// stall starts later.
    pub(super) const fn on_pong(&mut self) {
        self.is_ping_pending = false;
        if self.stall.is_some() {
            self.clear();
            self.next_stall_delay = DELAY_AFTER_PONG;
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.stall.map(|stall| stall.next_check_at)
    }
}

/// Whether `leader` is a different node that was elected after the connection's handshake.
fn is_superseded<S>(connection: &Connection<S>, leader: &LeaderInfo) -> bool {
    let Some(node) = &connection.node else { return false };
    node.term < leader.term && node.member.is_some_and(|member| member.id != leader.id)
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Pings the node or probes for a new leader, if the stall timer has expired.
    pub(crate) fn handle_stall(&mut self, now: Time) {
        let Some(Stall { started_at, .. }) =
            self.stall_detector.stall.filter(|stall| stall.next_check_at <= now)
        else {
            return;
        };
        let elapsed = now.since(started_at);
        self.ping_if_needed(now, elapsed);
        if elapsed < PROBE_DELAY {
            self.stall_detector.stall =
                Some(Stall { started_at, next_check_at: started_at + PROBE_DELAY });
            return;
        }
        // Poll the probe twice as often as it queries the nodes, to learn of a new leader quickly.
        self.stall_detector.stall =
            Some(Stall { started_at, next_check_at: now + probe_interval(elapsed) / 2 });
        if !self.can_probe() {
            return;
        }
        let Some(leader) = self.find_leader() else { return };
        if self.should_switch_to(&leader) && self.stall_detector.followed_term != Some(leader.term)
        {
            self.stall_detector.followed_term = Some(leader.term);
            if self.requests.iter().any(PendingRequest::must_stay) {
                self.leave_stranded_writes(now);
            }
            self.abandon_node();
            self.prefer_leader(&leader);
        }
    }

    /// Switches to a leader that another client in this process has discovered, before a request is
    /// sent. Otherwise each idle connection to an unresponsive leader would have to detect the
    /// failure separately.
    pub(super) fn adopt_known_leader(&mut self) {
        // If any node can serve these requests, the current node may be a healthy follower.
        if self.requests.iter().all(|request| request.tracker.request.can_use_any_node()) {
            return;
        }
        let Some(probe) = &self.stall_detector.probe else { return };
        let Some(leader) = probe.last_seen_leader(self.stall_detector.last_checked_term) else {
            return;
        };
        self.stall_detector.last_checked_term = leader.term;
        if self.is_superseded_by(&leader) {
            self.prefer_leader(&leader);
        }
    }

    /// Probes on behalf of a [taken](Self::take_connection) connection that has been idle for too
    /// long. Returns the delay before the next call, or `None` if there is a new leader, which then
    /// gets the next request.
    pub fn check_for_new_leader(
        &mut self,
        connection: &Connection<S>,
        idle_time: Duration,
    ) -> Option<Duration> {
        let Some(leader) = self.find_leader().filter(|leader| is_superseded(connection, leader))
        else {
            return Some(probe_interval(idle_time) / 2);
        };
        self.prefer_leader(&leader);
        None
    }

    /// Whether there is another node to probe, and a request that a new leader could serve.
    pub(crate) fn can_probe(&self) -> bool {
        self.stall_detector.probe.is_some()
            && self.options.endpoints.iter().any(|other| other.address != self.endpoint.address)
            && !self.requests.iter().all(|request| request.tracker.request.is_node_specific())
    }

    /// The current leader according to the probe. Calling this also keeps the probe running.
    fn find_leader(&self) -> Option<LeaderInfo> {
        self.stall_detector.probe.clone()?.find_leader(&self.endpoint, &self.handshake)
    }

    fn is_superseded_by(&self, leader: &LeaderInfo) -> bool {
        self.connection.as_ref().is_some_and(|connection| is_superseded(connection, leader))
    }

    /// Makes the next node selection choose `leader`, overriding any retry target.
    fn prefer_leader(&mut self, leader: &LeaderInfo) {
        self.retry_target = None;
        self.finder.prefer(&leader.endpoint);
    }

    /// Pings the node if it may be processing a long-running request. Without a pong to show that
    /// the node is alive, such a request would be considered lost, and restarted until its
    /// deadline.
    fn ping_if_needed(&mut self, now: Time, stalled_for: Duration) {
        let timeout = self.options.timeout;
        let may_run_long = |pending: &PendingRequest<T>| {
            let Some(attempt) = pending.attempt else { return false };
            // A node responds to a write within its timeout.
            let is_waiting_write = pending.tracker.request.is_write()
                && pending.tracker.can_fail_over()
                && stalled_for >= WRITE_PING_DELAY
                && now < attempt.sent_at + timeout;
            pending.tracker.request.may_run_long() || is_waiting_write
        };
        let Some(connection) = &mut self.connection else { return };
        if !self.stall_detector.is_ping_pending && self.requests.iter().any(may_run_long) {
            self.stall_detector.is_ping_pending = true;
            connection.channel.queue_request(PING_ID, self.options.timeout, RequestBody::Ping);
        }
    }

    /// Whether the dispatcher should abandon its current node and switch to `leader`.
    fn should_switch_to(&self, leader: &LeaderInfo) -> bool {
        match self.state {
            DispatchState::Backoff { .. } => true,
            DispatchState::Connecting { .. } => {
                // Don't switch if already connecting to that leader, possibly at another address.
                // But an endpoint without an id is one at which the probe has reached the leader,
                // whereas the address from a redirect may be private.
                self.endpoint.address != leader.endpoint.address
                    && (self.endpoint.node != Some(leader.id) || leader.endpoint.node.is_none())
            }
            DispatchState::Searching | DispatchState::Sending => {
                self.is_superseded_by(leader)
                    && (self.can_strand_writes
                        || !self.requests.iter().any(PendingRequest::must_stay))
            }
        }
    }

    /// Ends the backoff, the handshake or the in-flight attempts as if they had timed out.
    fn abandon_node(&mut self) {
        if self.is_connecting() {
            self.on_connect_failed(&ConnectError::timed_out());
        }
        while let Some(index) = self.requests.iter().rposition(PendingRequest::is_in_flight) {
            self.time_out_attempt(index);
        }
        self.state = DispatchState::Searching;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pong_postpones_next_ping_unless_request_has_completed() {
        let mut detector = StallDetector::new(None);
        let mut ping_ms_after = |events: &[fn(&mut StallDetector)]| {
            events.iter().for_each(|event| event(&mut detector));
            detector.start(Time::ZERO);
            detector.next_deadline().unwrap().since(Time::ZERO).as_millis()
        };
        // The ping is due after `PING_DELAY` (50 ms), and a pong adds `DELAY_AFTER_PONG` (200 ms).
        assert_eq!(ping_ms_after(&[]), 50);
        assert_eq!(ping_ms_after(&[StallDetector::on_pong]), 250);
        assert_eq!(ping_ms_after(&[StallDetector::on_pong, StallDetector::clear]), 50);
        assert_eq!(ping_ms_after(&[StallDetector::clear, StallDetector::on_pong]), 50);
    }
}
