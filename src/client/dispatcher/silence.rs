//! What a dispatcher does while it gets no answer. Time alone can't tell a slow leader from a lost one, so
//! it leaves a node early only when the [`Lookout`] has seen a later leader.
//!
//! A *silence* begins when requests wait, and ends with an answer or a pong. Meanwhile the dispatcher's timer
//! calls [`Dispatcher::break_silence`]:
//!
//! 1. After [`PING_AFTER`] it pings a node that may be working on a long request.
//! 2. From [`LOOKOUT_DELAY`] on it asks the lookout who leads, with growing pauses.
//! 3. If another node leads now, it ends the attempts in flight as timed out, and goes there.

use std::io::{Read, Write};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{Term, Time};
use raft_wire::{LISTENING_PING, RequestBody};

use super::{DispatchState, Dispatcher, Request};
use crate::lookout::{Leader, Lookout, pause_after};
use crate::{Connection, Greeting, Unopened};

/// After this time without an answer, a node that may be working on a long request is pinged.
const PING_AFTER: Duration = Duration::from_millis(50);

/// After this time without an answer, the other nodes are asked who leads.
const LOOKOUT_DELAY: Duration = Duration::from_millis(100);

/// After a pong, the next silence begins this much later. An idle watch then costs few pings, and the
/// other nodes are still asked before the usual election timeout is over.
const DELAY_AFTER_PONG: Duration = Duration::from_millis(200);

/// The id of pings. Those of requests begin with 1.
pub(super) const PING: u64 = LISTENING_PING;

/// The state of a dispatcher's pings and looks.
#[derive(Debug)]
pub(super) struct Silence {
    /// `None` for a client that must stay with its nodes.
    lookout: Option<Arc<dyn Lookout>>,
    /// `None` unless requests wait without an answer. A refusal after which a request is sent again is no
    /// answer.
    wait: Option<Wait>,
    /// Whether the connection owes a pong.
    pub(super) is_pinged: bool,
    /// By how much the next silence is put off. A pong sets it, and [`Silence::begin`] uses it up.
    next_delay: Duration,
    /// The term of the leader that was followed in this silence. Each is followed once, since this client
    /// may be unable to reach it.
    followed: Option<Term>,
    /// The term of the last leader that [`Dispatcher::follow_others`] has considered. It skips that one
    /// next time.
    considered: Term,
}

/// A silence that is under way.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// When it began. After a pong, this lies in the future for a while.
    since: Time,
    /// When to ping or to look next.
    act_at: Time,
}

impl Silence {
    pub(super) fn new(lookout: Option<Arc<dyn Lookout>>) -> Silence {
        Silence {
            lookout,
            wait: None,
            is_pinged: false,
            next_delay: Duration::ZERO,
            followed: None,
            considered: Term::ZERO,
        }
    }

    /// Begins anew, for a client that now connects with this greeting.
    pub(super) fn reset_for(&mut self, greeting: &Greeting) {
        let lookout = self.lookout.take().map(|lookout| lookout.for_greeting(greeting));
        *self = Silence::new(lookout);
    }

    /// Begins a silence because requests wait, unless one is under way.
    pub(super) fn begin(&mut self, now: Time) {
        let since = now + take(&mut self.next_delay);
        self.wait.get_or_insert_with(|| Wait { since, act_at: since + PING_AFTER });
    }

    /// Ends the silence, because an answer has come or no request is left.
    pub(super) const fn end(&mut self) {
        self.wait = None;
        self.followed = None;
        self.next_delay = Duration::ZERO;
    }

    /// The node has answered a ping, so it is alive. If requests still wait, a new silence follows later.
    pub(super) const fn ponged(&mut self) {
        self.is_pinged = false;
        if self.wait.is_some() {
            self.end();
            self.next_delay = DELAY_AFTER_PONG;
        }
    }

    pub(super) fn timer(&self) -> Option<Time> {
        self.wait.map(|wait| wait.act_at)
    }
}

/// Whether another node than that of the connection has been elected since its handshake.
fn is_superseded<S>(connection: &Connection<S>, by: &Leader) -> bool {
    let Some(node) = &connection.node else { return false };
    node.term < by.term && node.member.is_some_and(|member| member.id != by.id)
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Pings the node, or looks for another leader, if that is due.
    pub(crate) fn break_silence(&mut self, now: Time) {
        let Some(Wait { since, .. }) = self.silence.wait.filter(|wait| wait.act_at <= now) else {
            return;
        };
        self.ping();
        let waited = now.since(since);
        if waited < LOOKOUT_DELAY {
            self.silence.wait = Some(Wait { since, act_at: since + LOOKOUT_DELAY });
            return;
        }
        // The dispatcher looks twice as often as the lookout asks the nodes, so it learns of a leader soon.
        self.silence.wait = Some(Wait { since, act_at: now + pause_after(waited) / 2 });
        if !self.may_ask_lookout() {
            return;
        }
        let Some(leader) = self.find_leader() else { return };
        if self.should_leave_for(&leader) && self.silence.followed != Some(leader.term) {
            self.silence.followed = Some(leader.term);
            self.leave();
            self.prefer_leader(&leader);
        }
    }

    /// Before a request is sent: goes to a leader that another client of this process has found. Otherwise
    /// each idle connection to a silent leader would have to find that out by itself.
    pub(super) fn follow_others(&mut self) {
        // If any node can answer these requests, the present one may be a healthy follower.
        if self.requests.iter().all(|request| request.run.ask.is_for_any()) {
            return;
        }
        let Some(lookout) = &self.silence.lookout else { return };
        let Some(leader) = lookout.last_seen(self.silence.considered) else { return };
        self.silence.considered = leader.term;
        if self.is_superseded_by(&leader) {
            self.prefer_leader(&leader);
        }
    }

    /// For a [taken](Self::take_connection) connection that has been silent for too long: returns the pause
    /// before the next call, or `None` if another node leads now. The next request goes there.
    pub fn check_for_new_leader(
        &mut self,
        taken: &Connection<S>,
        silent: Duration,
    ) -> Option<Duration> {
        let Some(leader) = self.find_leader().filter(|leader| is_superseded(taken, leader)) else {
            return Some(pause_after(silent) / 2);
        };
        self.prefer_leader(&leader);
        None
    }

    /// Whether there is another node to ask, and a request that a new leader could answer as well.
    pub(crate) fn may_ask_lookout(&self) -> bool {
        self.silence.lookout.is_some()
            && self.options.endpoints.iter().any(|other| other.address != self.endpoint.address)
            && !self.requests.iter().all(|request| request.run.ask.is_local())
    }

    /// The present leader, as far as the lookout knows. The call also makes it keep asking the other nodes.
    fn find_leader(&self) -> Option<Leader> {
        self.silence.lookout.clone()?.find_leader(&self.endpoint, &self.greeting)
    }

    fn is_superseded_by(&self, leader: &Leader) -> bool {
        self.connection.as_ref().is_some_and(|connection| is_superseded(connection, leader))
    }

    /// Makes the next search choose this leader, whatever a failed attempt has suggested.
    fn prefer_leader(&mut self, leader: &Leader) {
        self.retry = None;
        self.finder.found(&leader.endpoint);
    }

    /// Pings the node if it may be working on a long request. A pong shows that it isn't silent. Otherwise
    /// such a request would count as lost, and begin anew until its time is over.
    fn ping(&mut self) {
        let is_long =
            |request: &Request<T>| request.is_in_flight() && request.run.ask.may_be_long();
        let Some(connection) = &mut self.connection else { return };
        if !self.silence.is_pinged && self.requests.iter().any(is_long) {
            self.silence.is_pinged = true;
            connection.channel.request(PING, self.options.timeout, RequestBody::Ping);
        }
    }

    /// Whether the dispatcher should abandon what it does now, and go to this leader.
    fn should_leave_for(&self, leader: &Leader) -> bool {
        match self.state {
            DispatchState::Pausing { .. } => true,
            DispatchState::Connecting { .. } => {
                // It goes on if it is connecting to that leader already, perhaps under another address.
                self.endpoint.address != leader.endpoint.address
                    && self.endpoint.node != Some(leader.id)
            }
            DispatchState::Searching | DispatchState::Sending => {
                // Only the old leader can still tell the outcome of a request that isn't sent twice.
                let must_stay =
                    |request: &Request<T>| request.is_in_flight() && !request.run.may_fail_over();
                self.is_superseded_by(leader) && !self.requests.iter().any(must_stay)
            }
        }
    }

    /// Ends the pause, the handshake or the attempts as if their time were over.
    fn leave(&mut self) {
        if self.is_connecting() {
            self.connecting_failed(&Unopened::timed_out());
        }
        while let Some(at) = self.requests.iter().rposition(Request::is_in_flight) {
            self.time_out(at);
        }
        self.state = DispatchState::Searching;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pong_puts_off_the_next_ping_unless_the_request_has_ended() {
        let mut silence = Silence::new(None);
        let mut ping_ms_after = |events: &[fn(&mut Silence)]| {
            events.iter().for_each(|event| event(&mut silence));
            silence.begin(Time::ZERO);
            silence.timer().unwrap().since(Time::ZERO).as_millis()
        };
        assert_eq!(ping_ms_after(&[]), 50);
        assert_eq!(ping_ms_after(&[Silence::ponged]), 250);
        assert_eq!(ping_ms_after(&[Silence::ponged, Silence::end]), 50);
        assert_eq!(ping_ms_after(&[Silence::end, Silence::ponged]), 50);
    }
}
