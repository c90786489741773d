//! What a dispatcher does while it gets no answer. Time alone can't tell a slow leader from a lost one, so
//! it leaves a node early only when the [`Lookout`] has seen a later leader.

use std::io::{Read, Write};
use std::mem::{replace, take};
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

/// After a pong, the next silence begins this much later. An idle watch then costs few pings, and the
/// other nodes are still asked before the usual election timeout is over.
const RESPITE: Duration = Duration::from_millis(200);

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
    /// By how much the next silence is put off.
    respite: Duration,
    /// The term of the leader that was followed in this silence. Each is followed once, since this client
    /// may be unable to reach it.
    followed: Option<Term>,
    /// The term of the last leader that [`Dispatcher::follow_others`] has considered.
    considered: Term,
}

impl Silence {
    pub(super) fn new(options: &Options, greeting: &Greeting) -> Silence {
        let lookout = Lookout::of(options, greeting);
        Silence {
            lookout,
            times: None,
            is_pinged: false,
            respite: Duration::ZERO,
            followed: None,
            considered: Term::ZERO,
        }
    }

    /// Requests wait. Nothing changes if they did so before.
    pub(super) fn begin(&mut self, now: Time) {
        let since = now + take(&mut self.respite);
        self.times.get_or_insert_with(|| (since, since + PING_AFTER));
    }

    pub(super) const fn end(&mut self) {
        (self.times, self.followed, self.respite) = (None, None, Duration::ZERO);
    }

    pub(super) const fn ponged(&mut self) {
        self.is_pinged = false;
        if self.times.is_some() {
            self.end();
            self.respite = RESPITE;
        }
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
        if self.may_look()
            && let Some(leader) = self.look().filter(|leader| self.should_leave_for(leader))
            && self.silence.followed.replace(leader.term) != Some(leader.term)
        {
            self.leave();
            self.go_to(&leader);
        }
    }

    /// Before a request is sent: goes to a leader that another client of this process has found. Otherwise
    /// each idle connection to a silent leader would have to find that out by itself.
    pub(super) fn follow_others(&mut self) {
        // The node may be a follower that is well.
        if self.requests.iter().all(|it| it.run.ask.is_for_any()) {
            return;
        }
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

    /// Whether there is another node to ask, and a request that a new leader could answer as well.
    pub(in crate::client) fn may_look(&self) -> bool {
        self.silence.lookout.is_some()
            && self.options.endpoints.iter().any(|it| it.address != self.endpoint.address)
            && !self.requests.iter().all(|it| it.run.ask.is_local())
    }

    fn look(&self) -> Option<Leader> {
        self.silence.lookout.as_ref()?.look(&self.endpoint, &self.greeting)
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
            && !replace(&mut self.silence.is_pinged, true)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Endpoint;
    use crate::model::StartNumber;

    #[test]
    fn a_pong_puts_off_the_next_ping_unless_the_request_has_ended() {
        let options = Options::new(vec![Endpoint::parse("127.0.0.1:1").unwrap()]);
        let mut silence = Silence::new(&options, &Greeting::new(None, StartNumber(1)));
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
