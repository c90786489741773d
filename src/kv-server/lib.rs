//! Serves the key-value store in a node: what [`kv`](raft_state::kv) needs beyond
//! [`StateMachine`](raft_state::machine::StateMachine). That is scans, watches, rights to keys, the
//! accounting of memory, and the execution of Redis commands and of etcd's calls.
//!
//! The driver calls a `StoreService` through the trait `Service`, which says what each method must do.
//! The service has three layers, each inside the one before:
//!
//! | Type | What it adds |
//! |---|---|
//! | `StoreService` | what isn't replicated: history, streams, waiting clients |
//! | [`Machine`], a wrapper of `Replicated` | sessions, users, settings and the applied index |
//! | `Store` | the keys and values, and the journal of their old values |
//!
//! # Guarantees
//!
//! - A scan returns the state at one log index, and a watch reports changes in log order. If either can't continue
//!   without a gap, it ends with an error.
//! - A command runs with the permissions of the user who sent it.

mod authorize;
mod executor;
mod growth;
mod history;
mod hub;
mod interests;
mod polls;
mod prepared;
mod roster;
mod scans;
mod streams;
mod summary;
mod watches;

use std::any::Any;
use std::mem;

use bytes::BytesMut;
use raft_commands::etcd;
use raft_commands::redis::Cursors;
use raft_commands::redis::link::Update;
use raft_model::{Batch, EntryRef, Index, LogId, LogTime, Time};
use raft_server::driver::{
    AuthorizeError, Driver, Executor, Growth, Halt, Limits, MachineType, RequestRefusal, Requester,
    Served, Service, Usage,
};
use raft_state::kv::{
    Applied, Image, MAPS_LEVEL, MAX_COMMAND_BYTES, Machine, State, Store, Value,
    has_executed_answer, is_newer_answer, level_of_command,
};
use raft_state::machine::Error;
use raft_state::machine::command::{Rejected, bounded};
use raft_state::machine::state::{Common, Replicated};
use raft_wire::{MAX_CALLS_BYTES, RequestBody};

use self::history::History;
use self::hub::Hub;
use self::polls::Polls;
use self::prepared::PreparedStores;
use self::roster::Rosters;
use self::scans::Scans;
use self::streams::Budget;
pub use self::summary::describe;
use self::watches::Watches;

/// The key-value store, as the machine of a node.
pub const STORE: MachineType = MachineType::store::<StoreService>(describe);

/// The feature level of clients that can read the answer to a nested transaction.
const NESTED_ANSWERS_LEVEL: u32 = 3;

/// The store of a driver that runs it.
///
/// # Panics
///
/// If the driver runs another machine.
#[must_use]
pub fn store_of(driver: &Driver) -> &Machine {
    driver.machine().expect("the driver runs the store")
}

/// The store with what this node keeps beside it. Only `machine` is replicated state.
pub struct StoreService {
    machine: Machine,
    /// The latest entries that it applied, for watches.
    history: History,
    scans: Scans,
    watches: Watches,
    polls: Polls,
    compaction: Compaction,
    /// Redis' blocked clients and subscriptions. It is empty unless this node leads.
    hub: Hub,
    /// The gates that offer themselves to Sentinel clients.
    rosters: Rosters,
    /// How much work the streams may still do in this turn.
    budget: Budget,
    /// What runs Lua scripts.
    scripts: executor::SharedScripts,
    /// The keys that recent cursors of Redis' `SCAN` stand for.
    cursors: Cursors,
    /// The large maps that the entries of this turn have dropped. Freeing them takes long, so they
    /// are passed to the file thread.
    garbage: Vec<Value>,
    prepared: PreparedStores,
}

/// The last compaction of the journal that the service has noticed.
#[derive(Default)]
struct Compaction {
    revision: Index,
    noticed_at: Time,
}

impl StoreService {
    /// The keys and values, without the sessions, users and settings around them.
    fn store(&self) -> &Store {
        &self.machine.machine
    }
}

impl Served for StoreService {
    type Store = Store;

    fn serve(mut state: Replicated<Store>) -> Box<dyn Service> {
        let applied = state.applied().index;
        state.machine.begin_journal(applied);
        Box::new(StoreService {
            history: History::after(applied),
            polls: Polls::after(applied),
            compaction: Compaction::default(),
            machine: Machine::of(State(state)),
            scans: Scans::default(),
            watches: Watches::default(),
            hub: Hub::default(),
            rosters: Rosters::default(),
            budget: Budget::default(),
            scripts: executor::scripts(),
            cursors: Cursors::default(),
            garbage: Vec::new(),
            prepared: PreparedStores::default(),
        })
    }
}

impl Service for StoreService {
    fn machine_type(&self) -> MachineType {
        STORE
    }

    fn as_any(&self) -> &dyn Any {
        &self.machine
    }

    fn common(&self) -> &Common {
        &self.machine
    }

    fn state_hash(&self) -> u128 {
        self.machine.state_hash()
    }

    fn image(&self, hash: u128) -> Image {
        self.machine.image_of(hash)
    }

    fn due(&self) -> Option<LogTime> {
        self.machine.due()
    }

    fn usage(&self) -> Usage {
        Usage {
            keys: self.machine.keys(),
            bytes: self.machine.bytes(),
            overhead_bytes: self.store().size() - self.machine.bytes(),
            history_bytes: (self.history.bytes() + self.store().journal.bytes()) as u64,
            disk_bytes: 0,
            has_views: self.scans.are_open(),
        }
    }

    fn check(&self, command: &[u8], limits: &Limits) -> Result<u32, RequestRefusal> {
        if executor::is_request(command) {
            let (level, max_bytes) = match executor::is_of_etcd(command) {
                true => (etcd::LEVEL, MAX_COMMAND_BYTES),
                false => (MAPS_LEVEL, MAX_CALLS_BYTES),
            };
            bounded("the command", command.len(), max_bytes as u64)?;
            executor::session_of(command).map_err(Rejected::Malformed)?;
            return Ok(level);
        }
        level_of_command(command, limits.max_value_bytes).map_err(RequestRefusal::Rejected)
    }

    fn growth(&self, command: &[u8]) -> Option<Growth> {
        if executor::is_request(command) {
            // Only the execution shows how much it adds.
            return Some(Growth::default());
        }
        growth::of(command, &self.machine)
    }

    fn authorize(
        &self,
        requester: &Requester,
        request: &RequestBody,
    ) -> Result<(), AuthorizeError> {
        authorize::request(requester, request, &self.machine)
    }

    fn apply(&mut self, entry: EntryRef<'_>) -> Result<(Applied, usize), Halt> {
        // If the executor has already made the store that follows this entry, the machine adopts that.
        self.prepared.offer(entry.id(), &mut self.machine);
        match self.history.apply(&mut self.machine, entry) {
            Ok(applied) => {
                self.garbage.append(&mut self.machine.store_mut().garbage);
                let steps = self.machine.steps();
                Ok((applied, steps))
            }
            Err(error) => Err(Halt::Newer(error.to_string())),
        }
    }

    fn answer(&self) -> &[u8] {
        self.history.answer()
    }

    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.machine.query_as(user, query, out)
    }

    fn install(&mut self, loaded: &mut dyn Any) {
        let loaded: &mut StoreService = loaded.downcast_mut().expect("it is of the same type");
        // The snapshot skips entries, so no watch is up to date any more.
        self.watches.fall_behind(self.history.last());
        mem::swap(&mut self.machine, &mut loaded.machine);
        mem::swap(&mut self.prepared, &mut loaded.prepared);
        mem::swap(&mut self.history, &mut loaded.history);
        // After the swaps, `loaded` has the state that was replaced. The new journal takes over its
        // memory limit, and which keys it covers.
        self.machine.store_mut().journal.inherit_from(&loaded.store().journal);
        // The snapshot may have other users and roles.
        self.polls.rights_changed_at = self.history.last();
    }

    fn continue_at(self: Box<Self>, index: Index, time: LogTime) -> Box<dyn Service> {
        // A restored cluster skips indexes, so that its revisions don't repeat those of the lost one.
        let State(mut state) = self.machine.state;
        state.common.applied.index = index;
        state.common.log_time = time;
        StoreService::serve(state)
    }

    fn replay(&mut self, entries: &Batch) -> Result<(), Halt> {
        entries.iter().try_for_each(|entry| self.apply(entry).map(drop))?;
        // Nobody watches yet, and the changes of a whole log may not fit into memory.
        self.history = History::after(entries.last().index);
        self.garbage.clear();
        Ok(())
    }

    fn executor(&self) -> Option<&dyn Executor> {
        Some(self)
    }

    fn prepare(&mut self, id: LogId, prepared: Box<dyn Any + Send>) {
        self.prepared.push(id, *prepared.downcast().expect("its own job has made it"));
    }

    fn next_expiry(&self) -> Option<LogTime> {
        self.machine.next_expiry()
    }

    fn might_show_expired(&self, query: &[u8], now: LogTime) -> bool {
        // An update of a gate's link reads no key. A read of etcd's API shows a revision, and so shows a
        // key until the entry that deletes it, as etcd does.
        !Update::is_kind_of(query)
            && !executor::is_of_etcd(query)
            && self.machine.might_show_expired(query, now)
    }

    fn level_of_answer(&self, answer: &[u8]) -> u32 {
        if has_executed_answer(answer) {
            return MAPS_LEVEL;
        }
        let has_nested_transaction = is_newer_answer(answer);
        if has_nested_transaction { NESTED_ANSWERS_LEVEL } else { 0 }
    }

    fn relocate(&mut self, after: &[u8], bytes: usize) -> Option<Vec<u8>> {
        // Copies of the values fill the allocator's pages densely, so it can return the old ones.
        self.machine.relocate_values(after, bytes)
    }
}
