//! The gate without sockets: requests of clients in, questions for the cluster out.
//!
//! The commands of a connection take effect in their order. Those that can go together are gathered
//! with the commands of other connections in a [batch]; the next ones begin when the batch is
//! answered.

mod answers;
mod batch;
mod clients;
mod commit;
mod connection;
mod glob;
mod info;
mod login;
mod once;
mod outbox;
mod parts;
mod pipeline;
mod program;
mod programs;
mod requests;
#[cfg(test)]
mod tests;
mod transactions;
mod turns;
mod users;
mod walk;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;

pub(crate) use batch::{Changes, Lookups};
pub(crate) use clients::{Client, ClientId};
pub(crate) use info::Counters;
pub(crate) use login::Logins;
pub(crate) use once::Once;
use raft_node::client::{Access, Failure, Reason};
use raft_node::model::Time;
use raft_node::wire::{FOREIGN_SESSION, HelloRefusal};
pub(crate) use users::{UserId, Users};

use self::clients::Stage;
use self::outbox::Outbox;
use self::walk::Cursors;
pub(crate) use self::walk::Page;
use crate::etcd::Metrics;
use crate::redis::resp::Reply;
use crate::redis::script::Scripts;

/// What doesn't change while the gate runs.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// How long a command may take.
    pub(crate) timeout: Duration,
    /// The longest value that the cluster accepts, if it is known.
    pub(crate) max_value_bytes: Option<u64>,
    /// The most memory that all clients together may take.
    pub(crate) max_held_bytes: usize,
    /// Whether `FLUSHDB` and `FLUSHALL` may be used.
    pub(crate) allows_flush: bool,
    /// Whether only clients that have logged in are served.
    pub(crate) requires_login: bool,
    /// How the gate itself connects to the cluster.
    pub(crate) access: Access,
    /// Where clients connect.
    pub(crate) port: u16,
    /// What the side for etcd clients tells of itself, if there is one.
    pub(crate) etcd: Option<Arc<Metrics>>,
}

/// The clock of one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) time: Time,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) wall: i64,
}

/// Something to ask the cluster.
#[derive(Debug)]
pub(crate) enum Work {
    Changes(Changes),
    Lookups(Lookups),
    /// A page of keys for this client.
    Page(Page),
    Once(Once),
    /// Who the clients are that log in.
    Logins(Logins),
}

impl Work {
    /// When the first of its commands arrived.
    pub(crate) const fn since(&self) -> Time {
        match self {
            Work::Changes(batch) => batch.since,
            Work::Lookups(batch) => batch.since,
            Work::Page(page) => page.since,
            Work::Once(once) => once.since,
            Work::Logins(logins) => logins.since,
        }
    }

    /// The user for whom it is.
    pub(crate) const fn user(&self) -> UserId {
        match self {
            Work::Changes(batch) => batch.user,
            Work::Lookups(batch) => batch.user,
            Work::Page(page) => page.user,
            Work::Once(once) => once.user,
            Work::Logins(_) => UserId::GATE,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Gate {
    settings: Settings,
    pub(crate) clients: Slab<Client>,
    /// The number of the next connection.
    next_client: u64,
    pub(crate) users: Users,
    /// The connections that log in, and since when.
    logins: VecDeque<(ClientId, Time)>,
    /// Whether the cluster was asked about some of them. Others wait, so guesses can't flood it.
    checks_logins: bool,
    /// The connections whose program has waited for the outcome of others, which is known now.
    settled: Vec<ClientId>,
    /// The connections whose program can run, since its keys were read.
    programs: VecDeque<ClientId>,
    next_batch: u64,
    scripts: Scripts,
    cursors: Cursors,
    /// Connections for which something was answered, so that they can go on.
    pub(crate) woken: Vec<ClientId>,
    /// About how much memory all connections take.
    held_bytes: usize,
    pub(crate) counters: Counters,
    started: Time,
    /// The time of the present turn.
    now: Time,
}

impl Gate {
    pub(crate) fn new(settings: Settings, now: Time) -> Gate {
        Gate {
            users: Users::new(settings.access.clone()),
            settings,
            clients: Slab::new(),
            next_client: 1,
            logins: VecDeque::new(),
            checks_logins: false,
            settled: Vec::new(),
            programs: VecDeque::new(),
            next_batch: 1,
            scripts: Scripts::default(),
            cursors: Cursors::default(),
            woken: Vec::new(),
            held_bytes: 0,
            counters: Counters::default(),
            started: now,
            now,
        }
    }

    pub(crate) fn connect(&mut self, address: String) -> ClientId {
        let entry = self.clients.vacant_entry();
        let id = ClientId { place: entry.key(), number: self.next_client };
        entry.insert(Client::new(id, address, self.settings.requires_login));
        self.next_client += 1;
        self.counters.connections += 1;
        id
    }

    /// Removes a connection. What it has asked for may still be carried out if it was sent, or if it is
    /// among the commands of others.
    pub(crate) fn disconnect(&mut self, place: usize) {
        let client = self.clients.remove(place);
        self.held_bytes -= client.held_bytes;
        if !client.is_free() {
            let clients = &self.clients;
            let is_there =
                |id: ClientId| clients.get(id.place).is_some_and(|client| client.id == id);
            self.users[client.user].outbox.forget(is_there);
        }
        self.users.log_out(client.user);
    }

    /// How long a command may take.
    pub(crate) const fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// The next changes of this user for the cluster: those that have waited longest. If they should be
    /// `full`, it may pay to wait for more that can go with them.
    pub(crate) fn next_change(&mut self, user: UserId, full: bool) -> Option<Work> {
        let outbox = &mut self.users[user].outbox;
        let work = if full { outbox.next_full_change() } else { outbox.next_change() };
        self.counters.changes += u64::from(work.is_some());
        work
    }

    /// The next question of this user for the cluster: the one that has waited longest.
    pub(crate) fn next_read(&mut self, user: UserId) -> Option<Work> {
        let logins = if user == UserId::GATE { self.next_logins() } else { None };
        let work = logins
            .or_else(|| self.next_page(user))
            .or_else(|| self.users[user].outbox.lookups.pop_front().map(Work::Lookups));
        self.counters.reads += u64::from(work.is_some());
        work
    }

    /// The next page of keys, if its client has waited longer than those that look keys up.
    fn next_page(&mut self, user: UserId) -> Option<Work> {
        let since = self.users[user].outbox.lookups.front().map(|batch| batch.since);
        let is_first = |page: &(ClientId, Time)| since.is_none_or(|since| page.1 < since);
        while let Some((id, _)) = pop_if(&mut self.users[user].outbox.pages, is_first) {
            if let Some(Stage::Walk(walk)) = self.client(id).map(|client| &client.stage) {
                return Some(Work::Page(walk.page(id, user)));
            }
        }
        None
    }

    /// Gives up what has waited for longer than the timeout. None of it was sent.
    pub(crate) fn expire(&mut self, now: Now) {
        self.now = now.time;
        let timeout = self.settings.timeout;
        let is_late = |since: Time| now.time.since(since) >= timeout;
        while let Some((id, _)) = pop_if(&mut self.logins, |(_, since)| is_late(*since)) {
            self.finish(id, &not_ready());
        }
        let late = self.users.iter_mut().flat_map(|user| user.outbox.give_up(now.time));
        self.programs.extend(late);
        while let Some(user) = self.users.first_waiting(is_late) {
            let outbox = &mut self.users[user].outbox;
            let changes = outbox.changes.iter().position(|batch| is_late(batch.since));
            let changes = changes.and_then(|at| outbox.changes.remove(at));
            let lookups = outbox.lookups.iter().position(|batch| is_late(batch.since));
            let lookups = lookups.and_then(|at| outbox.lookups.remove(at));
            let once = pop_if(&mut outbox.once, |once| is_late(once.since));
            let page = pop_if(&mut outbox.pages, |(_, since)| is_late(*since));
            let (changes, lookups) = (changes.map(Work::Changes), lookups.map(Work::Lookups));
            let all = [changes, lookups, once.map(Work::Once)];
            all.into_iter().flatten().for_each(|work| self.fail(work, &not_ready()));
            if let Some((id, _)) = page {
                self.finish_failed(id, &not_ready());
            }
        }
        self.look_up_again(now);
    }

    /// When [`Gate::expire`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let users = self.users.iter().filter_map(|user| user.outbox.waits_since());
        let logins = self.logins.front().map(|(_, since)| *since);
        let first = users.chain(logins).min().map(|since| since + self.settings.timeout);
        let programs = self.users.iter().filter_map(|user| user.outbox.deadline());
        programs.chain(first).min()
    }

    /// What waits to be sent for the user of this client.
    fn outbox(&mut self, place: usize) -> &mut Outbox {
        &mut self.users[self.clients[place].user].outbox
    }

    /// The client of this number, unless it has gone.
    fn client(&mut self, id: ClientId) -> Option<&mut Client> {
        self.clients.get_mut(id.place).filter(|client| client.id == id)
    }

    fn number_batch(&mut self) -> u64 {
        self.next_batch += 1;
        self.next_batch - 1
    }
}

/// Takes the first item of a queue if the condition holds for it.
fn pop_if<T>(queue: &mut VecDeque<T>, condition: impl FnOnce(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(condition) { queue.pop_front() } else { None }
}

/// The reply if the cluster can't do anything at the moment, and nothing was done. Redis clients
/// repeat such a command by themselves.
fn not_ready() -> Reply {
    Reply::Error("LOADING the cluster isn't ready; nothing was done, try again".into())
}

/// The reply to a command that the cluster has refused, or whose outcome is unknown.
fn failed(failure: &Failure, user: UserId) -> Reply {
    if failure.is_by_unknown_user() {
        return Reply::Error(NOT_LOGGED_IN.into());
    }
    if let Failure::Refused(refused) = failure
        && matches!(&refused.reason, Reason::Node { text, .. } if text == FOREIGN_SESSION)
    {
        return Reply::Error("NOPERM the session belongs to another user; nothing was done".into());
    }
    if failure.is_permission_denied() {
        return Reply::Error(NOT_PERMITTED.into());
    }
    if failure.is_by_full_memory() {
        return Reply::Error(MEMORY_FULL.into());
    }
    match failure {
        Failure::Refused(refused) => match &refused.reason {
            Reason::Node { code, text } if !code.retry_safe() => Reply::error(text),
            Reason::TooLarge { .. } => Reply::error(refused),
            // No node lets the gate connect with the token of this user.
            Reason::Door { code: HelloRefusal::AUTHENTICATION, text } if user != UserId::GATE => {
                Reply::Error(format!("NOAUTH {text}").into())
            }
            _ => Reply::Error(format!("LOADING {refused}").into()),
        },
        Failure::Unknown(unknown) => Reply::Error(format!("UNKNOWN {unknown}").into()),
    }
}

/// The reply to a client that must log in first, in the words of Redis.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";

/// The reply if the nodes have no memory for more data, in the words of Redis.
const MEMORY_FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The reply if the user may not do that, in the words of Redis.
const NOT_PERMITTED: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";
