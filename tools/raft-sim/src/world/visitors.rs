//! Permissions: an admin who changes all the time what a guest may do, and the guest, who tries it.
//!
//! In these worlds, all other clients are admins. Entries and answers have indexes, so the log says
//! exactly which requests of the guest were permitted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::Access;
use raft_client::rules::Greeting;
use raft_model::{
    Batch, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, StartNumber, Term,
};
use raft_state::kv::{
    Command, Machine, Operation, PermissionChange, Permissions, Query, Right, Role, TokenHash,
};
use raft_wire::{Consistency, PERMISSION_DENIED, ReplyBody, RequestBody};

use super::journal;
use super::line::{Alarm, Line, News, endpoint};
use super::outside::SharedNetwork;
use super::random::Random;
use super::scenario::Scenario;

const ADMIN: &[u8] = b"the token of root";

const GUEST: &[u8] = b"the token of guest";

/// The key that the guest reads and writes. Keys from "t" on have checks of their own.
const KEY: &[u8] = b"visited";

/// How long a visitor waits for an answer.
const TIMEOUT: u64 = 2_000_000_000;

/// Whether there are users in this world. Where committed data may be lost, so may permissions.
pub(super) fn has_users(scenario: &Scenario) -> bool {
    let may_have = scenario.has_atlas && scenario.runs_store();
    may_have && Random::stream(scenario.seed, "users").permille(250)
}

/// What the clients of this world prove. In a cluster with users they are admins.
pub(super) fn access(scenario: &Scenario) -> Access {
    if has_users(scenario) { with_token(ADMIN) } else { Access::new() }
}

fn with_token(token: &[u8]) -> Access {
    Access::new().token(token).expect("it has a token's length")
}

/// The changes before permissions are in force.
fn first_changes() -> [PermissionChange<'static>; 8] {
    let role = |rights: &[Right]| {
        let mut role = Role::default();
        for right in rights {
            role.permit(KEY, *right);
        }
        role
    };
    let token = TokenHash::of;
    [
        PermissionChange::SetRole { name: "admin", role: Role::admin() },
        PermissionChange::SetRole { name: "reader", role: role(&[Right::Read]) },
        PermissionChange::SetRole { name: "writer", role: role(&[Right::Write]) },
        PermissionChange::SetUser { name: "root", roles: ["admin"].into() },
        PermissionChange::AddToken { user: "root", token: token(ADMIN) },
        PermissionChange::SetUser { name: "guest", roles: [].into() },
        PermissionChange::AddToken { user: "guest", token: token(GUEST) },
        PermissionChange::Enable { by: "root" },
    ]
}

/// What the guest was told, and the changes that it depends on.
#[derive(Debug, Default)]
pub(super) struct Visits {
    /// The changes of users and roles that any node had in its log, by their index and term.
    changes: BTreeMap<(Index, Term), Vec<u8>>,
    /// The last entry that any node had in its log.
    last: Index,
    /// The last change whose answer has arrived.
    acknowledged: Index,
    answers: Vec<GuestAnswer>,
}

/// An answer to the guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum GuestAnswer {
    /// It saw the state after this entry.
    Read(Index),
    /// This entry is its write.
    Written(Index),
    /// A confirmed read was refused, by a state between these two.
    Refused { since: Index, until: Index },
}

impl Visits {
    /// A node writes to its log.
    pub(super) fn written(&mut self, batches: &[Batch]) {
        for batch in batches {
            self.last = self.last.max(batch.last().index);
            let is_change = |entry: &EntryRef<'_>| entry.kind() == EntryKind::PERMISSIONS;
            for entry in batch.iter().filter(is_change) {
                let id = entry.id();
                self.changes.insert((id.index, id.term), entry.payload().to_vec());
            }
        }
    }

    /// Finds an answer that the guest must not have got. `is_committed` says whether an entry is.
    pub(super) fn check(&self, is_committed: impl Fn(Index, Term) -> bool) -> Option<String> {
        let mut machine = Machine::new();
        // What the guest may do from each index on.
        let mut states = vec![(Index::ZERO, true, true)];
        for ((index, term), payload) in &self.changes {
            if !is_committed(*index, *term) {
                continue;
            }
            let id = LogId::new(Term(1), machine.applied().index.next());
            let mut entry = BytesMut::new();
            let header = EntryHeader { kind: EntryKind::PERMISSIONS, id, time: LogTime(0) };
            header.encode(payload, &mut entry);
            let entry = EntryRef::read(&entry).expect("it was just encoded");
            machine.apply(entry, &mut BytesMut::new()).expect("nodes have applied it");
            let may = |right| may(machine.permissions(), right);
            states.push((*index, may(Right::Read), may(Right::Write)));
        }
        let at = |index: Index| states.partition_point(|(since, ..)| *since <= index) - 1;
        self.answers.iter().find_map(|recorded| match *recorded {
            GuestAnswer::Read(index) if !states[at(index)].1 => {
                Some(format!("permissions: the guest read the state at {index}, where it may not"))
            }
            GuestAnswer::Written(index) if !states[at(index.previous())].2 => {
                Some(format!("permissions: the guest wrote entry {index}, when it might not"))
            }
            GuestAnswer::Refused { since, until }
                if states[at(since)..=at(until)].iter().all(|(_, may_read, _)| *may_read) =>
            {
                Some(format!(
                    "permissions: the guest was refused a read that every state from {since} to \
                     {until} permits"
                ))
            }
            _ => None,
        })
    }
}

fn may(permissions: &Permissions, right: Right) -> bool {
    let roles = permissions.roles_of("guest").unwrap_or_default();
    !permissions.is_enabled() || roles.iter().any(|role| role.permits_key(right, KEY))
}

/// A request in progress.
#[derive(Debug)]
struct Visit {
    line: Line,
    asked: Asked,
    /// The last change of permissions that was acknowledged before the request.
    since: Index,
}

/// What a visitor asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asked {
    Change,
    Write,
    Read(Consistency),
}

/// The admin or the guest. Each request has a connection of its own, to any node.
pub(crate) struct Visitor {
    party: usize,
    is_admin: bool,
    nodes: u64,
    random: Random,
    /// The leader, as far as the last answer has named it.
    leader: Option<u16>,
    /// How many of the first changes are done.
    done: usize,
    visit: Option<Visit>,
    pub(super) alarm: Alarm,
    /// Whether it sends no more requests.
    pub(crate) is_done: bool,
}

impl Visitor {
    /// The visitors of a world: none, or an admin and a guest. For the network they are the clients
    /// from `party` on.
    pub(super) fn all(scenario: &Scenario, party: usize) -> Vec<Visitor> {
        let count = if has_users(scenario) { 2 } else { 0 };
        let visitor = |number| Visitor {
            party: party + number,
            is_admin: number == 0,
            nodes: scenario.nodes as u64,
            random: Random::stream(scenario.seed, &format!("visitor {number}")),
            leader: None,
            done: 0,
            visit: None,
            alarm: Alarm::default(),
            is_done: false,
        };
        (0..count).map(visitor).collect()
    }

    /// Its time has come: sends a request, or gives up the present one.
    pub(super) fn handle_timeout(&mut self, network: &SharedNetwork, visits: &Visits) {
        if self.visit.take().is_some() {
            self.leader = None;
            return self.pause(network);
        }
        if self.is_done {
            return;
        }
        let (asked, body) = self.draw();
        let drawn = self.random.between(1, self.nodes) as u16;
        let is_for_any = matches!(asked, Asked::Read(_));
        let number = self.leader.filter(|_| !is_for_any).unwrap_or(drawn);
        let access = with_token(if self.is_admin { ADMIN } else { GUEST });
        let greeting = Greeting::new(Some("simulated"), StartNumber(1)).with(&access);
        let to = endpoint(number.into());
        let Some(mut line) = Line::open(network, self.party, to, &greeting) else {
            return self.pause(network);
        };
        line.channel.request(1, Duration::from_secs(1), body);
        self.visit = Some(Visit { line, asked, since: visits.acknowledged });
        self.alarm.set(network.borrow().now + TIMEOUT);
    }

    fn draw(&mut self) -> (Asked, RequestBody) {
        let mut command = BytesMut::new();
        if self.is_admin {
            let roles = [&[][..], &["reader"], &["writer"], &["reader", "writer"]];
            let roles = roles[self.random.below(4) as usize].iter().copied().collect();
            let first = first_changes().into_iter().nth(self.done);
            let change = first.unwrap_or(PermissionChange::SetUser { name: "guest", roles });
            change.encode(&mut command);
            return (Asked::Change, RequestBody::Write(command.freeze()));
        }
        if self.random.permille(500) {
            let operation = Operation::Put { key: KEY, value: b"v" };
            Command::Change { session: None, operation }.encode(&mut command);
            return (Asked::Write, RequestBody::Write(command.freeze()));
        }
        let consistency = match self.random.below(4) {
            0 => Consistency::Stale,
            1 => Consistency::Lease,
            _ => Consistency::Linearizable,
        };
        Query::Get { keys: vec![KEY] }.encode(&mut command);
        (Asked::Read(consistency), RequestBody::Read { consistency, query: command.freeze() })
    }

    /// Something has happened to the connection with this number.
    pub(super) fn wakes(&mut self, network: &SharedNetwork, number: usize, visits: &mut Visits) {
        let Some(Visit { ref mut line, asked, since }) = self.visit else { return };
        match line.poll(number) {
            None => return,
            Some(News::Accepted) => return self.wakes(network, number, visits),
            Some(News::Reply(reply)) => self.handle_answer(asked, since, &reply.body, visits),
            // The outcome is unknown.
            Some(News::Ended(_)) => self.leader = None,
        }
        self.visit = None;
        self.pause(network);
    }

    fn handle_answer(
        &mut self,
        asked: Asked,
        since: Index,
        reply: &ReplyBody,
        visits: &mut Visits,
    ) {
        if let ReplyBody::Refused { leader, .. } = reply {
            self.leader = leader.as_ref().map(|leader| leader.id.number()).or(self.leader);
        }
        match (asked, reply) {
            (Asked::Change, ReplyBody::Done { at, .. }) => {
                visits.acknowledged = visits.acknowledged.max(at.index);
                self.done += 1;
            }
            (Asked::Write, ReplyBody::Done { at, .. }) => {
                visits.answers.push(GuestAnswer::Written(at.index))
            }
            (Asked::Read(_), ReplyBody::Answer { read_index, .. }) => {
                journal::mark("world", "a guest is served");
                visits.answers.push(GuestAnswer::Read(*read_index));
            }
            (Asked::Read(consistency), ReplyBody::Refused { text, .. })
                if text.starts_with(PERMISSION_DENIED) =>
            {
                journal::mark("world", "a guest is refused");
                if consistency != Consistency::Stale {
                    visits.answers.push(GuestAnswer::Refused { since, until: visits.last });
                }
            }
            _ => {}
        }
    }

    fn pause(&mut self, network: &SharedNetwork) {
        let longest = if self.is_admin { 50_000_000 } else { 100_000_000 };
        let pause = self.random.between(1_000_000, longest);
        self.alarm.set(network.borrow().now + pause);
    }
}
