//! Decides which upstream connection carries which work.
//!
//! The pool has a fixed set of connections, which the event loop knows by their *number*, their index:
//!
//! ```text
//! | own: changes | own: reads | shared: changes | shared: reads |
//! 0                      OWN_UPSTREAMS                      UPSTREAMS
//! ```
//!
//! Nodes grant permissions by connection. The *own* connections have the gate's credentials, and serve the
//! clients that haven't logged in. A *shared* one takes the credentials of whichever user needs it.
//!
//! In each turn the event loop calls [`Pool::next_work`] until that returns `None`, and begins each piece of
//! work on its connection. It calls [`Pool::ended`] when a connection has finished.

use std::time::Duration;

use mio::Token;
use raft_client::rules::Greeting;
use raft_client::{Access, Endpoint, Options};
use raft_model::Time;

use super::connection::{Traffic, Upstream};
use super::dialer::Dialer;
use super::transport::{Dispatchers, Transport};
use crate::redis::gate::{Gate, Kind, UserId, Work};

/// How many own connections carry batches of changes, and how many carry reads.
const OWN_CHANGES: usize = 16;
const OWN_READS: usize = 2;

/// How many shared connections do so.
const SHARED_CHANGES: usize = 24;
const SHARED_READS: usize = 8;

/// A batch with this many commands shows that clients send further ones all the time.
const BUSY_BATCH_COMMANDS: usize = 8;

/// The most reads of one user that are under way at a time.
const MAX_READS_PER_USER: usize = OWN_READS;

/// After this time without work, a shared connection closes its socket.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many connections there are.
pub(crate) const UPSTREAMS: usize = OWN_UPSTREAMS + SHARED_CHANGES + SHARED_READS;
const OWN_UPSTREAMS: usize = OWN_CHANGES + OWN_READS;

/// All upstream connections.
#[derive(Debug)]
pub(crate) struct Pool<T: Transport = Dialer> {
    all: Vec<Upstream<T>>,
    /// The logged-in user whose work was begun last. The round robin continues after that user.
    last_served: UserId,
    /// The node that has answered the last batch of changes; `None` if that batch has failed. If each
    /// connection looked for the leader by itself, each would wait for a former one that is silent.
    leader: Option<Endpoint>,
}

/// What the connections for changes, or those for reads, do for one user.
struct Load {
    /// The number of the connection that should begin the user's next work, if one is idle.
    idle: Option<usize>,
    /// How many carry work of the user.
    busy: usize,
    /// How many of those carry a transaction of the store.
    direct_batches: usize,
    /// How many carry changes that the leader executes.
    executed_batches: usize,
    /// Whether more than half of the connections are busy, for any user.
    is_high: bool,
}

impl Load {
    /// How many batches of this kind count as under way. At a high load, one counts as too many: further small
    /// batches would take the connections of other users, who would then have to log in again.
    fn under_way(&self, kind: Kind) -> usize {
        let batches =
            if kind == Kind::Direct { self.direct_batches } else { self.executed_batches };
        if self.is_high && batches > 0 { usize::MAX } else { batches }
    }
}

impl Pool {
    /// `access` has the gate's own credentials. The mio tokens of the sockets count up from `first`.
    pub(crate) fn new(
        options: &Options,
        greeting: &Greeting,
        access: &Access,
        first: Token,
    ) -> Pool {
        Pool::with(Dispatchers::new(options), &greeting.clone().with(access), first)
    }
}

impl<T: Transport> Pool<T> {
    /// Like [`Pool::new`], for any transport. The greeting has the gate's own access.
    pub(crate) fn with(mut dispatchers: Dispatchers, greeting: &Greeting, first: Token) -> Pool<T> {
        let groups = [
            (Traffic::Changes, OWN_CHANGES),
            (Traffic::Reads, OWN_READS),
            (Traffic::Changes, SHARED_CHANGES),
            (Traffic::Reads, SHARED_READS),
        ];
        let traffics =
            groups.into_iter().flat_map(|(traffic, count)| std::iter::repeat_n(traffic, count));
        let upstreams = traffics.enumerate().map(|(number, traffic)| {
            let token = Token(first.0 + number);
            Upstream::new(traffic, number, token, greeting.clone(), &mut dispatchers)
        });
        Pool { all: upstreams.collect(), last_served: UserId::GATE, leader: None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Upstream<T>> {
        self.all.iter()
    }

    /// Whether exactly one batch of changes is under way, and has many commands. Further changes of its user
    /// then wait a little anyway, so the event loop needn't wake up for each command that arrives.
    pub(crate) fn carry_many(&self) -> bool {
        let for_changes = self.all.iter().filter(|upstream| upstream.traffic == Traffic::Changes);
        let mut batches = for_changes.filter_map(Upstream::batch);
        let Some(first) = batches.next() else { return false };
        first.commands() >= BUSY_BATCH_COMMANDS && batches.next().is_none()
    }

    /// The memory of the answers that have arrived in part.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.all.iter().map(|upstream| upstream.dispatcher.partial_bytes()).sum()
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> &mut Upstream<T> {
        &mut self.all[number]
    }

    /// Notes that this connection has ended its work. Only the leader answers changes, so a connection for
    /// changes tells the pool who leads, or by a failure that this is no longer known.
    pub(crate) fn ended(&mut self, number: usize, is_answered: bool) {
        let Upstream { traffic, dispatcher, .. } = &self.all[number];
        let leader = is_answered.then(|| dispatcher.endpoint());
        // The comparison saves a clone for each batch.
        if *traffic == Traffic::Changes && self.leader.as_ref() != leader {
            self.leader = leader.cloned();
        }
    }

    /// Takes the next piece of work from the gate. Returns it with the number of the idle connection on which
    /// the caller must begin it.
    pub(crate) fn next_work(&mut self, gate: &mut Gate) -> Option<(usize, Work)> {
        let own = self.next_work_of(UserId::GATE, gate);
        if own.is_some() {
            return own;
        }
        // The logged-in users take turns, so that a busy one can't starve the others.
        for user in gate.users.waiting(self.last_served) {
            let found = self.next_work_of(user, gate);
            if found.is_some() {
                self.last_served = user;
                return found;
            }
        }
        None
    }

    /// Like [`Pool::next_work`], for one user. Also gives the connection that user's credentials.
    fn next_work_of(&mut self, user: UserId, gate: &mut Gate) -> Option<(usize, Work)> {
        for traffic in [Traffic::Changes, Traffic::Reads] {
            let load = self.load(traffic, user, &gate.users[user].access);
            let Some(number) = load.idle else { continue };
            let work = match traffic {
                // The gate holds a small batch back while another one of its kind is under way. So a few
                // clients share an entry, while the full batches of many clients go out at once.
                Traffic::Changes => gate.next_change(user, |kind| load.under_way(kind)),
                Traffic::Reads if load.busy < MAX_READS_PER_USER => gate.next_read(user),
                Traffic::Reads => None,
            };
            let Some(work) = work else { continue };
            assert_eq!(work.user(), user, "the work of one user is never done as another one");
            let upstream = &mut self.all[number];
            upstream.act_as(&gate.users[user].access);
            if traffic == Traffic::Changes
                && let Some(leader) = &self.leader
            {
                upstream.dispatcher.prefer(leader);
            }
            return Some((number, work));
        }
        None
    }

    /// What the connections for this traffic do for a user, whose credentials are `access`.
    fn load(&self, traffic: Traffic, user: UserId, access: &Access) -> Load {
        let is_gate = user == UserId::GATE;
        let numbers = if is_gate { 0..OWN_UPSTREAMS } else { OWN_UPSTREAMS..UPSTREAMS };
        let numbers = numbers.filter(|number| self.all[*number].traffic == traffic);
        let serves_user = |upstream: &Upstream<T>| is_gate || upstream.acts_as(access);

        // A connection that acts as this user already is preferred, since `None` sorts first. Otherwise
        // the one that has been idle for longest is taken.
        let rank = |number: &usize| {
            let upstream = &self.all[*number];
            if serves_user(upstream) { None } else { Some(upstream.last_used) }
        };
        let idle_numbers = numbers.clone().filter(|number| self.all[*number].is_idle());
        let is_high = 2 * idle_numbers.clone().count() < numbers.clone().count();
        let idle = idle_numbers.min_by_key(rank);

        let mut load = Load { idle, busy: 0, direct_batches: 0, executed_batches: 0, is_high };
        for upstream in numbers.map(|number| &self.all[number]) {
            if upstream.is_idle() || !serves_user(upstream) {
                continue;
            }
            load.busy += 1;
            match upstream.batch().map(|batch| batch.kind) {
                Some(Kind::Direct) => load.direct_batches += 1,
                Some(Kind::Executed) => load.executed_batches += 1,
                _ => {}
            }
        }
        load
    }

    /// Closes the sockets of the shared connections that no user has needed for some time.
    pub(crate) fn close_idle(&mut self, now: Time) {
        for upstream in &mut self.all[OWN_UPSTREAMS..] {
            if upstream.is_idle() && now.since(upstream.last_used) >= IDLE_TIMEOUT {
                upstream.disconnect();
            }
        }
    }
}
