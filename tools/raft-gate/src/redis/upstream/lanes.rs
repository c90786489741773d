//! Which lane carries what: the gate's own lanes, and those for the users as which clients log in.

use std::time::Duration;

use mio::Token;
use raft_node::client::rules::Greeting;
use raft_node::client::{Access, Options};
use raft_node::model::Time;

use super::lane::{Lane, LaneKind};
use crate::redis::gate::{Gate, UserId, Work};

/// How many batches of changes, and how many questions, are under way at a time for the clients that
/// haven't logged in.
const OWN_CHANGES: usize = 16;
const OWN_READS: usize = 2;

/// The same for all users as which clients have logged in.
const USERS_CHANGES: usize = 24;
const USERS_READS: usize = 8;

/// While so many batches of changes of a user are under way, a further one waits until it is half full.
/// So a few clients share an entry with all that arrives meanwhile, and many keep the cluster busy.
const EAGER_LANES: usize = 1;

/// With so many commands in one batch, the cluster is busy: clients send the next ones all the time.
const MANY: usize = 8;

/// The most questions of a user that are under way at a time.
const MAX_READS: usize = OWN_READS;

/// After this time without work, the connection for a user is closed.
const IDLE: Duration = Duration::from_secs(60);

/// How many lanes there are.
pub(crate) const LANES: usize = OWN_LANES + USERS_CHANGES + USERS_READS;
const OWN_LANES: usize = OWN_CHANGES + OWN_READS;

/// All lanes. Those of the gate's own user come first. Each of the others serves whichever user needs it,
/// and only has a connection for the one that it has served last.
#[derive(Debug)]
pub(crate) struct Lanes {
    all: Vec<Lane>,
    /// The user who had the last turn.
    last: UserId,
}

impl Lanes {
    /// The tokens of their connections begin with `first`.
    pub(crate) fn new(
        options: &Options,
        greeting: &Greeting,
        access: &Access,
        first: Token,
    ) -> Lanes {
        let kinds = [
            (LaneKind::Changes, OWN_CHANGES),
            (LaneKind::Reads, OWN_READS),
            (LaneKind::Changes, USERS_CHANGES),
            (LaneKind::Reads, USERS_READS),
        ];
        let kinds = kinds.into_iter().flat_map(|(kind, count)| std::iter::repeat_n(kind, count));
        let lanes = kinds.enumerate().map(|(number, kind)| {
            let token = Token(first.0 + number);
            Lane::new(kind, number, token, options.clone(), (greeting, access), rand::random())
        });
        Lanes { all: lanes.collect(), last: UserId::GATE }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.all.iter()
    }

    /// Whether the only batch of changes that is under way has many commands. Further changes of its user
    /// wait for its end.
    pub(crate) fn carry_many(&self) -> bool {
        let mut batches = self.all.iter().map(Lane::commands).filter(|commands| *commands > 0);
        batches.next().is_some_and(|commands| commands >= MANY) && batches.next().is_none()
    }

    pub(crate) fn get_mut(&mut self, number: usize) -> &mut Lane {
        &mut self.all[number]
    }

    /// The next piece of work, and the lane that can begin it.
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
        let numbers = if is_gate { 0..OWN_LANES } else { OWN_LANES..LANES };
        for kind in [LaneKind::Changes, LaneKind::Reads] {
            let access = &gate.users[user].access;
            let serves = |lane: &Lane| is_gate || lane.acts_as(access);
            let lanes = numbers.clone().map(|number| (number, &self.all[number]));
            let lanes = lanes.filter(|(_, lane)| lane.kind == kind);
            let busy = lanes.clone().filter(|(_, lane)| !lane.is_idle() && serves(lane)).count();
            // One that has a connection for this user, or else the one that was idle for longest.
            let rank = |lane: &Lane| if serves(lane) { None } else { Some(lane.used) };
            let idle = lanes.filter(|(_, lane)| lane.is_idle());
            let Some((number, _)) = idle.min_by_key(|(_, lane)| rank(lane)) else { continue };
            let work = match kind {
                LaneKind::Changes => gate.next_change(user, busy >= EAGER_LANES),
                LaneKind::Reads if busy < MAX_READS => gate.next_read(user),
                LaneKind::Reads => None,
            };
            if let Some(work) = work {
                assert_eq!(work.user(), user, "the work of one user is never done as another one");
                self.all[number].act_as(&gate.users[user].access);
                return Some((number, work));
            }
        }
        None
    }

    /// Closes the connections that no user has needed for some time.
    pub(crate) fn close_idle(&mut self, now: Time) {
        for lane in &mut self.all[OWN_LANES..] {
            if lane.is_idle() && now.since(lane.used) >= IDLE {
                lane.disconnect();
            }
        }
    }
}
