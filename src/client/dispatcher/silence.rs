//! What a dispatcher does while it gets no answer. Time alone can't tell a slow leader from a lost one, so
//! it leaves a node early only when the [`Lookout`] has seen a later leader.

use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use super::{Dispatcher, Stage};
use crate::client::lookout::{Leader, Lookout, pause_after};
use crate::client::{Connection, Greeting, Options, Unopened};
use crate::model::{Term, Time};
use crate::wire::RequestBody;

/// After this time without an answer, a node that may be working on a long request is pinged.
const PING_AFTER: Duration = Duration::from_millis(50);

/// After this time without an answer, the other nodes are asked who leads.
const LOOK_AFTER: Duration = Duration::from_millis(100);

/// The id of pings. Those of requests begin with 1.
pub(super) const PING: u64 = 0;

#[derive(Debug)]
pub(super) struct Silence {
    lookout: Option<Arc<Lookout>>,
    /// Since when requests wait without an answer, and when to act on that next. A refusal after which a
    /// request is sent again is no answer.
    times: Option<(Time, Time)>,
    /// Whether the connection owes a pong.
    pub(super) is_pinged: bool,
    /// The term of the leader that was followed in this silence. Each is followed once, since this client
    /// may be unable to reach it.
    followed: Option<Term>,
    /// The term of the last leader that [`Dispatcher::follow_others`] has considered.
    considered: Term,
}

impl Silence {
    pub(super) fn new(options: &Options, greeting: &Greeting) -> Silence {
        let lookout = Lookout::of(options, greeting);
        Silence { lookout, times: None, is_pinged: false, followed: None, considered: Term::ZERO }
    }

    /// Requests wait. Nothing changes if they did so before.
    pub(super) fn begin(&mut self, now: Time) {
        self.times.get_or_insert_with(|| (now, now + PING_AFTER));
    }

    pub(super) const fn end(&mut self) {
        (self.times, self.followed) = (None, None);
    }

    pub(super) fn timer(&self) -> Option<Time> {
        self.times.map(|(_, next)| next)
    }
}

/// Whether another node than that of the connection has been elected since its handshake.
fn is_superseded<S>(connection: &Connection<S>, by: &Leader) -> bool {
    let node = connection.node.as_ref();
    node.is_some_and(|it| it.term < by.term && it.member.is_some_and(|it| it.id != by.id))
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Pings the node, or looks for another leader, if that is due.
    pub(in crate::client) fn break_silence(&mut self, now: Time) {
        let Some((since, _)) = self.silence.times.filter(|(_, next)| *next <= now) else { return };
        self.ping();
        let waited = now.since(since);
        if waited < LOOK_AFTER {
            self.silence.times = Some((since, since + LOOK_AFTER));
            return;
        }
        self.silence.times = Some((since, now + pause_after(waited) / 2));
        if let Some(leader) = self.look().filter(|leader| self.should_leave_for(leader))
            && self.silence.followed.replace(leader.term) != Some(leader.term)
        {
            self.leave();
            self.go_to(&leader);
        }
    }

    /// Before a request is sent: goes to a leader that another client of this process has found. Otherwise
    /// each idle connection to a silent leader would have to find that out by itself.
    pub(super) fn follow_others(&mut self) {
        let Silence { lookout, considered, .. } = &mut self.silence;
        let Some(leader) = lookout.as_ref().and_then(|it| it.last_seen(*considered)) else {
            return;
        };
        *considered = leader.term;
        if self.connection.as_ref().is_some_and(|it| is_superseded(it, &leader)) {
            self.go_to(&leader);
        }
    }

    /// For a [taken](Self::take_connection) connection that has been silent for too long: returns the pause
    /// before the next call, or `None` if another node leads now. The next request goes there.
    pub fn look_beyond(&mut self, taken: &Connection<S>, silent: Duration) -> Option<Duration> {
        let Some(leader) = self.look().filter(|leader| is_superseded(taken, leader)) else {
            return Some(pause_after(silent) / 2);
        };
        self.go_to(&leader);
        None
    }

    fn look(&self) -> Option<Leader> {
        self.silence.lookout.as_ref()?.look(&self.endpoint)
    }

    fn go_to(&mut self, leader: &Leader) {
        self.retry = None;
        self.finder.found(&leader.endpoint);
    }

    /// A pong shows that the node isn't silent. Otherwise a long request would count as lost, and begin
    /// anew until its time is over.
    fn ping(&mut self) {
        let is_long = self.requests.iter().any(|it| it.sent.is_some() && it.run.ask.may_be_long());
        if let Some(connection) = &mut self.connection
            && is_long
            && !std::mem::replace(&mut self.silence.is_pinged, true)
        {
            connection.channel.request(PING, self.options.timeout, RequestBody::Ping);
        }
    }

    fn should_leave_for(&self, leader: &Leader) -> bool {
        match self.stage {
            Stage::Pausing { .. } => true,
            Stage::Connecting { .. } => {
                self.endpoint.address != leader.endpoint.address
                    && self.endpoint.node != Some(leader.id)
            }
            // Only the old leader can still tell the outcome of a request that isn't sent twice.
            Stage::Searching | Stage::Sending => {
                self.connection.as_ref().is_some_and(|it| is_superseded(it, leader))
                    && self.requests.iter().all(|it| it.sent.is_none() || it.run.may_go_elsewhere())
            }
        }
    }

    /// Ends the pause, the handshake or the attempts as if their time were over.
    fn leave(&mut self) {
        if self.is_connecting() {
            self.unopened(&Unopened::timed_out());
        }
        while let Some(at) = self.requests.iter().rposition(|it| it.sent.is_some()) {
            self.time_out(at);
        }
        self.stage = Stage::Searching;
    }
}
