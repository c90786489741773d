//! Which upstream connection carries what: the gate's own, and those for the users of its clients.

use std::time::Duration;

use mio::Token;
use raft_node::client::rules::Greeting;
use raft_node::client::{Access, Endpoint, Options};
use raft_node::model::Time;

use super::connection::{Kind, Upstream};
use super::dialer::Dialer;
use super::transport::{Dispatchers, Transport};
use crate::redis::gate::{self, Gate, UserId, Work};

/// How many batches of changes, and how many questions, are under way at a time for the clients that
/// haven't logged in.
const OWN_CHANGES: usize = 16;
const OWN_READS: usize = 2;

/// The corresponding limits for the clients that have logged in, shared among all their users.
const USERS_CHANGES: usize = 24;
const USERS_READS: usize = 8;

/// With so many commands in one batch, the cluster is busy: clients send the next ones all the time.
const MANY: usize = 8;

/// The most questions of a user that are under way at a time.
const MAX_READS: usize = OWN_READS;

/// After this time without work, the connection for a user is closed.
const IDLE: Duration = Duration::from_secs(60);

/// How many connections there are.
pub(crate) const UPSTREAMS: usize = OWN_UPSTREAMS + USERS_CHANGES + USERS_READS;
const OWN_UPSTREAMS: usize = OWN_CHANGES + OWN_READS;

/// All upstream connections. Those of the gate's own user come first. Each of the others serves whichever
/// user needs it, and only keeps a socket for the one that it has served last.
#[derive(Debug)]
pub(crate) struct Pool<T: Transport = Dialer> {
    all: Vec<Upstream<T>>,
    /// The user who had the last turn.
    last: UserId,
    /// The node that has answered the last change. If each connection looked for the leader by
    /// itself, each would wait for a former one that is silent.
    leader: Option<Endpoint>,
}

/// What the connections of one kind do for one user.
struct Load {
    /// The number of the connection that should begin the user's next work, if one is idle.
    idle: Option<usize>,
    /// How many carry work of the user.
    busy: usize,
    direct_batches: usize,
    executed_batches: usize,
}

impl Pool {
    /// The tokens of their sockets begin with `first`.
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
        let kinds = [
            (Kind::Changes, OWN_CHANGES),
            (Kind::Reads, OWN_READS),
            (Kind::Changes, USERS_CHANGES),
            (Kind::Reads, USERS_READS),
        ];
        let kinds = kinds.into_iter().flat_map(|(kind, count)| std::iter::repeat_n(kind, count));
        let upstreams = kinds.enumerate().map(|(number, kind)| {
            let token = Token(first.0 + number);
            Upstream::new(kind, number, token, greeting.clone(), &mut dispatchers)
        });
        Pool { all: upstreams.collect(), last: UserId::GATE, leader: None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Upstream<T>> {
        self.all.iter()
    }

    /// Whether the only batch of changes that is under way has many commands. Further changes of its user
    /// wait for its end.
    pub(crate) fn carry_many(&self) -> bool {
        let for_changes = self.all.iter().filter(|upstream| upstream.kind == Kind::Changes);
        let mut batches = for_changes.filter_map(Upstream::batch);
        let Some(first) = batches.next() else { return false };
        first.commands() >= MANY && batches.next().is_none()
    }

    /// The memory of the answers that have arrived in part.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.all.iter().map(|upstream| upstream.dispatcher.partial_bytes()).sum()
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> &mut Upstream<T> {
        &mut self.all[number]
    }

    /// The connection of this number has ended its work.
    pub(crate) fn ended(&mut self, number: usize, is_answered: bool) {
        let Upstream { kind, dispatcher, .. } = &self.all[number];
        let leader = is_answered.then(|| dispatcher.endpoint());
        if *kind == Kind::Changes && self.leader.as_ref() != leader {
            self.leader = leader.cloned();
        }
    }

    /// The next piece of work, and the connection that can begin it.
    pub(crate) fn next_work(&mut self, gate: &mut Gate) -> Option<(usize, Work)> {
        let own = self.next_of(UserId::GATE, gate);
        if own.is_some() {
            return own;
        }
        // Each user has one turn after the other, whatever the others ask for.
        for user in gate.users.waiting(self.last) {
            let found = self.next_of(user, gate);
            if found.is_some() {
                self.last = user;
                return found;
            }
        }
        None
    }

    fn next_of(&mut self, user: UserId, gate: &mut Gate) -> Option<(usize, Work)> {
        for kind in [Kind::Changes, Kind::Reads] {
            let load = self.load(kind, user, &gate.users[user].access);
            let Some(number) = load.idle else { continue };
            let work = match kind {
                // The gate holds a small batch back while another one of its kind is under way. So a few
                // clients share an entry, while the full batches of many clients go out at once.
                Kind::Changes => gate.next_change(user, |kind| match kind {
                    gate::Kind::Direct => load.direct_batches,
                    _ => load.executed_batches,
                }),
                Kind::Reads if load.busy < MAX_READS => gate.next_read(user),
                Kind::Reads => None,
            };
            let Some(work) = work else { continue };
            assert_eq!(work.user(), user, "the work of one user is never done as another one");
            let upstream = &mut self.all[number];
            upstream.act_as(&gate.users[user].access);
            if let Some(leader) = self.leader.as_ref().filter(|_| kind == Kind::Changes) {
                upstream.dispatcher.prefer(leader);
            }
            return Some((number, work));
        }
        None
    }

    /// What the connections of this kind do for a user, who connects with this access.
    fn load(&self, kind: Kind, user: UserId, access: &Access) -> Load {
        let is_gate = user == UserId::GATE;
        let numbers = if is_gate { 0..OWN_UPSTREAMS } else { OWN_UPSTREAMS..UPSTREAMS };
        let numbers = numbers.filter(|number| self.all[*number].kind == kind);
        let serves_user = |upstream: &Upstream<T>| is_gate || upstream.acts_as(access);

        // A connection that acts as this user already is preferred, since `None` sorts first. Otherwise
        // the one that has been idle for longest is taken.
        let rank = |number: &usize| {
            let upstream = &self.all[*number];
            if serves_user(upstream) { None } else { Some(upstream.used) }
        };
        let idle = numbers.clone().filter(|number| self.all[*number].is_idle()).min_by_key(rank);

        let mut load = Load { idle, busy: 0, direct_batches: 0, executed_batches: 0 };
        for upstream in numbers.map(|number| &self.all[number]) {
            if upstream.is_idle() || !serves_user(upstream) {
                continue;
            }
            load.busy += 1;
            match upstream.batch().map(|batch| batch.kind) {
                Some(gate::Kind::Direct) => load.direct_batches += 1,
                Some(gate::Kind::Executed) => load.executed_batches += 1,
                _ => {}
            }
        }
        load
    }

    /// Closes the connections that no user has needed for some time.
    pub(crate) fn close_idle(&mut self, now: Time) {
        for upstream in &mut self.all[OWN_UPSTREAMS..] {
            if upstream.is_idle() && now.since(upstream.used) >= IDLE {
                upstream.disconnect();
            }
        }
    }
}
