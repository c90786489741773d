//! Which upstream connection carries what: the gate's own, and those for the users of its clients.

use std::time::Duration;

use mio::Token;
use raft_node::client::rules::Greeting;
use raft_node::client::{Access, Endpoint, Options};
use raft_node::model::Time;

use super::connection::{Kind, Upstream};
use crate::redis::gate::{self, Batch, Gate, UserId, Work};

/// How many batches of changes, and how many questions, are under way at a time for the clients that
/// haven't logged in.
const OWN_CHANGES: usize = 16;
const OWN_READS: usize = 2;

/// The same for all users as which clients have logged in.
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
pub(crate) struct Pool {
    all: Vec<Upstream>,
    /// The user who had the last turn.
    last: UserId,
    /// The node that has answered the last change. If each connection looked for the leader by
    /// itself, each would wait for a former one that is silent.
    leader: Option<Endpoint>,
}

impl Pool {
    /// The tokens of their sockets begin with `first`.
    pub(crate) fn new(
        options: &Options,
        greeting: &Greeting,
        access: &Access,
        first: Token,
    ) -> Pool {
        let kinds = [
            (Kind::Changes, OWN_CHANGES),
            (Kind::Reads, OWN_READS),
            (Kind::Changes, USERS_CHANGES),
            (Kind::Reads, USERS_READS),
        ];
        let kinds = kinds.into_iter().flat_map(|(kind, count)| std::iter::repeat_n(kind, count));
        let upstreams = kinds.enumerate().map(|(number, kind)| {
            Upstream::new(
                kind,
                number,
                Token(first.0 + number),
                options,
                greeting.clone().with(access),
            )
        });
        Pool { all: upstreams.collect(), last: UserId::GATE, leader: None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Upstream> {
        self.all.iter()
    }

    /// Whether the only batch of changes that is under way has many commands. Further changes of its user
    /// wait for its end.
    pub(crate) fn carry_many(&self) -> bool {
        let mut batches = self
            .all
            .iter()
            .filter(|it| it.kind == Kind::Changes)
            .filter_map(Upstream::batch)
            .map(Batch::commands);
        batches.next().is_some_and(|commands| commands >= MANY) && batches.next().is_none()
    }

    /// The memory of the answers that have arrived in part.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.all.iter().map(|upstream| upstream.dispatcher.partial_bytes()).sum()
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> &mut Upstream {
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
        let is_gate = user == UserId::GATE;
        let numbers = if is_gate { 0..OWN_UPSTREAMS } else { OWN_UPSTREAMS..UPSTREAMS };
        for kind in [Kind::Changes, Kind::Reads] {
            let access = &gate.users[user].access;
            let serves = |upstream: &Upstream| is_gate || upstream.acts_as(access);
            let upstreams = numbers.clone().map(|number| (number, &self.all[number]));
            let upstreams = upstreams.filter(|(_, upstream)| upstream.kind == kind);
            let busy = upstreams.clone().map(|(_, it)| it).filter(|it| !it.is_idle() && serves(it));
            let has = |kind| {
                busy.clone().filter_map(Upstream::batch).filter(|it| it.kind == kind).count()
            };
            let (count, direct, executed) =
                (busy.clone().count(), has(gate::Kind::Direct), has(gate::Kind::Executed));
            // One that has a connection for this user, or else the one that was idle for longest.
            let rank =
                |upstream: &Upstream| if serves(upstream) { None } else { Some(upstream.used) };
            let idle = upstreams.filter(|(_, upstream)| upstream.is_idle());
            let Some((number, _)) = idle.min_by_key(|(_, upstream)| rank(upstream)) else {
                continue;
            };
            let work = match kind {
                // So a few clients share an entry with all that arrives meanwhile, and many keep the cluster busy.
                Kind::Changes => gate.next_change(user, |kind| {
                    if kind == gate::Kind::Direct { direct } else { executed }
                }),
                Kind::Reads if count < MAX_READS => gate.next_read(user),
                Kind::Reads => None,
            };
            if let Some(work) = work {
                assert_eq!(work.user(), user, "the work of one user is never done as another one");
                self.all[number].act_as(&gate.users[user].access);
                if let Some(leader) = self.leader.as_ref().filter(|_| kind == Kind::Changes) {
                    self.all[number].dispatcher.prefer(leader);
                }
                return Some((number, work));
            }
        }
        None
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
