//! What a dispatcher does while it gets no answer. Time alone can't tell a slow leader from a lost one, so
//! it leaves a node early only when the [`LeaderProbe`] has seen a later leader.
//!
//! A *silence* begins when requests wait, and ends with an answer or a pong. Meanwhile the dispatcher's timer
//! calls [`Dispatcher::handle_stall`]:
//!
//! 1. After [`PING_DELAY`] it pings a node that may be working on a long request.
//! 2. From [`PROBE_DELAY`] on it asks the lookout who leads, with growing pauses.
//! 3. If another node leads now, it ends the attempts in flight as timed out, and goes there.

use std::io::{Read, Write};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{Term, Time};
use raft_wire::{RequestBody, SLOW_REQUESTS_PING_ID};

use super::{DispatchState, Dispatcher, PendingRequest};
use crate::leader_probe::{LeaderInfo, LeaderProbe, probe_interval};
use crate::{ConnectError, Connection, HandshakeOptions};

/// After this time without an answer, a node that may be working on a long request is pinged.
const PING_DELAY: Duration = Duration::from_millis(50);

/// After this time without an answer, the other nodes are asked who leads.
const PROBE_DELAY: Duration = Duration::from_millis(100);

/// After a pong, the next silence begins this much later. An idle watch then costs few pings, and the
/// other nodes are still asked before the usual election timeout is over.
const DELAY_AFTER_PONG: Duration = Duration::from_millis(200);

/// The id of pings. Those of requests begin with 1.
pub(super) const PING_ID: u64 = SLOW_REQUESTS_PING_ID;

/// The state of a dispatcher's pings and looks.
#[derive(Debug)]
pub(super) struct StallDetector {
    /// `None` for a client that must stay with its nodes.
    probe: Option<Arc<dyn LeaderProbe>>,
    /// `None` unless requests wait without an answer. A refusal after which a request is sent again is no
    /// answer.
    stall: Option<Stall>,
    /// Whether the connection owes a pong.
    pub(super) is_ping_pending: bool,
    /// By how much the next silence is put off. A pong sets it, and [`StallDetector::start`] uses it up.
    next_delay: Duration,
    /// The term of the leader that was followed in this silence. Each is followed once, since this client
    /// may be unable to reach it.
    followed_term: Option<Term>,
    /// The term of the last leader that [`Dispatcher::adopt_known_leader`] has considered. It skips that one
    /// next time.
    last_checked_term: Term,
}

/// A silence that is under way.
#[derive(Clone, Copy, Debug)]
struct Stall {
    /// When it began. After a pong, this lies in the future for a while.
    started_at: Time,
    /// When to ping or to look next.
    next_check_at: Time,
}

impl StallDetector {
    pub(super) fn new(probe: Option<Arc<dyn LeaderProbe>>) -> StallDetector {
        StallDetector {
            probe,
            stall: None,
            is_ping_pending: false,
            next_delay: Duration::ZERO,
            followed_term: None,
            last_checked_term: Term::ZERO,
        }
    }

    /// Begins anew, for a client that now connects with this greeting.
    pub(super) fn reset_for(&mut self, handshake: &HandshakeOptions) {
        let probe = self.probe.take().map(|probe| probe.for_handshake(handshake));
        *self = StallDetector::new(probe);
    }

    /// Begins a silence because requests wait, unless one is under way.
    pub(super) fn start(&mut self, now: Time) {
        let started_at = now + take(&mut self.next_delay);
        self.stall
            .get_or_insert_with(|| Stall { started_at, next_check_at: started_at + PING_DELAY });
    }

    /// Ends the silence, because an answer has come or no request is left.
    pub(super) const fn clear(&mut self) {
        self.stall = None;
        self.followed_term = None;
        self.next_delay = Duration::ZERO;
    }

    /// The node has answered a ping, so it is alive. If requests still wait, a new silence follows later.
    pub(super) const fn on_pong(&mut self) {
        self.is_ping_pending = false;
        if self.stall.is_some() {
            self.clear();
            self.next_delay = DELAY_AFTER_PONG;
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.stall.map(|stall| stall.next_check_at)
    }
}

/// Whether another node than that of the connection has been elected since its handshake.
fn is_superseded<S>(connection: &Connection<S>, leader: &LeaderInfo) -> bool {
    let Some(node) = &connection.node else { return false };
    node.term < leader.term && node.member.is_some_and(|member| member.id != leader.id)
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Pings the node, or looks for another leader, if that is due.
    pub(crate) fn handle_stall(&mut self, now: Time) {
        let Some(Stall { started_at, .. }) =
            self.stall_detector.stall.filter(|stall| stall.next_check_at <= now)
        else {
            return;
        };
        self.ping_if_needed();
        let elapsed = now.since(started_at);
        if elapsed < PROBE_DELAY {
            self.stall_detector.stall =
                Some(Stall { started_at, next_check_at: started_at + PROBE_DELAY });
            return;
        }
        // The dispatcher looks twice as often as the lookout asks the nodes, so it learns of a leader soon.
        self.stall_detector.stall =
            Some(Stall { started_at, next_check_at: now + probe_interval(elapsed) / 2 });
        if !self.can_probe() {
            return;
        }
        let Some(leader) = self.find_leader() else { return };
        if self.should_switch_to(&leader) && self.stall_detector.followed_term != Some(leader.term)
        {
            self.stall_detector.followed_term = Some(leader.term);
            self.abandon_node();
            self.prefer_leader(&leader);
        }
    }

    /// Before a request is sent: goes to a leader that another client of this process has found. Otherwise
    /// each idle connection to a silent leader would have to find that out by itself.
    pub(super) fn adopt_known_leader(&mut self) {
        // If any node can answer these requests, the present one may be a healthy follower.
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

    /// For a [taken](Self::take_connection) connection that has been silent for too long: returns the pause
    /// before the next call, or `None` if another node leads now. The next request goes there.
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

    /// Whether there is another node to ask, and a request that a new leader could answer as well.
    pub(crate) fn can_probe(&self) -> bool {
        self.stall_detector.probe.is_some()
            && self.options.endpoints.iter().any(|other| other.address != self.endpoint.address)
            && !self.requests.iter().all(|request| request.tracker.request.is_node_specific())
    }

    /// The present leader, as far as the lookout knows. The call also makes it keep asking the other nodes.
    fn find_leader(&self) -> Option<LeaderInfo> {
        self.stall_detector.probe.clone()?.find_leader(&self.endpoint, &self.handshake)
    }

    fn is_superseded_by(&self, leader: &LeaderInfo) -> bool {
        self.connection.as_ref().is_some_and(|connection| is_superseded(connection, leader))
    }

    /// Makes the next search choose this leader, whatever a failed attempt has suggested.
    fn prefer_leader(&mut self, leader: &LeaderInfo) {
        self.retry_target = None;
        self.finder.on_success(&leader.endpoint);
    }

    /// Pings the node if it may be working on a long request. A pong shows that it isn't silent. Otherwise
    /// such a request would count as lost, and begin anew until its time is over.
    fn ping_if_needed(&mut self) {
        let may_run_long = |request: &PendingRequest<T>| {
            request.is_in_flight() && request.tracker.request.may_run_long()
        };
        let Some(connection) = &mut self.connection else { return };
        if !self.stall_detector.is_ping_pending && self.requests.iter().any(may_run_long) {
            self.stall_detector.is_ping_pending = true;
            connection.channel.queue_request(PING_ID, self.options.timeout, RequestBody::Ping);
        }
    }

    /// Whether the dispatcher should abandon what it does now, and go to this leader.
    fn should_switch_to(&self, leader: &LeaderInfo) -> bool {
        match self.state {
            DispatchState::Backoff { .. } => true,
            DispatchState::Connecting { .. } => {
                // It goes on if it is connecting to that leader already, perhaps under another address.
                self.endpoint.address != leader.endpoint.address
                    && self.endpoint.node != Some(leader.id)
            }
            DispatchState::Searching | DispatchState::Sending => {
                // Only the old leader can still tell the outcome of a request that isn't sent twice.
                let must_stay = |request: &PendingRequest<T>| {
                    request.is_in_flight() && !request.tracker.can_fail_over()
                };
                self.is_superseded_by(leader) && !self.requests.iter().any(must_stay)
            }
        }
    }

    /// Ends the pause, the handshake or the attempts as if their time were over.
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
        assert_eq!(ping_ms_after(&[]), 50);
        assert_eq!(ping_ms_after(&[StallDetector::on_pong]), 250);
        assert_eq!(ping_ms_after(&[StallDetector::on_pong, StallDetector::clear]), 50);
        assert_eq!(ping_ms_after(&[StallDetector::clear, StallDetector::on_pong]), 50);
    }
}
