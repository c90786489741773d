//! Serves the key-value store inside a node. This crate adds what [`kv`](raft_state::kv) needs
//! beyond [`StateMachine`](raft_state::machine::StateMachine): scans, watches, key permissions,
//! memory accounting, and the execution of Redis commands and etcd requests, which arrive through
//! gates (`raft-gate` proxies).
//!
//! The driver calls a `StoreService` through the `MachineService` trait, which documents the
//! contract of each method. The service has three nested layers, from the outside in:
//!
//! | Type | What it adds |
//! |---|---|
//! | `StoreService` | what isn't replicated: history, streams, waiting clients |
//! | [`Machine`], a wrapper of `ReplicatedState` | sessions, users, settings and the applied index |
//! | `Store` | the keys and values, and the journal of their old values |
//!
//! # Guarantees
//!
//! - A scan returns the state at one log index, and a watch reports changes in log order. If either
//!   can't continue without a gap, it fails with an error.
//! - A command runs with the permissions of the user who sent it.

mod authorize;
mod collection_guard;
mod executor;
mod gate_registry;
mod growth;
mod history;
mod hub;
mod polls;
mod prepared;
mod reused_numbers;
mod scans;
mod streams;
mod summary;
mod watch_index;
mod watches;

use std::any::Any;
use std::mem;
use std::ops::ControlFlow;

use bytes::BytesMut;
use raft_commands::redis::CursorCache;
use raft_commands::redis::link::LinkUpdate;
use raft_model::{Batch, Index, LogId, LogTime, Time};
use raft_server::driver::{
    AppliedRun, AuthorizeError, Driver, Executor, FatalError, MachineService, MachineType,
    NodeLimits, RequestError, Requester, StateGrowth, StateUsage, StoreFactory, UnappliedEntries,
};
use raft_state::kv::{
    AccessRight, Defragmenter, MAPS_LEVEL, MAX_COMMAND_BYTES, Machine, SnapshotImage, State, Store,
    Value, has_executed_response, has_nested_response, required_feature_level,
};
use raft_state::machine::Error;
use raft_state::machine::command::{InvalidCommandError, check_size};
use raft_state::machine::state::{CommonState, ReplicatedState};
use raft_wire::{MAX_REDIS_BATCH_BYTES, RequestBody};

use self::collection_guard::CollectionGuard;
use self::gate_registry::GateRegistry;
use self::history::ChangeHistory;
use self::hub::NotificationHub;
use self::polls::PollQueue;
use self::prepared::PreparedStores;
use self::scans::ScanQueue;
use self::streams::StreamBudget;
pub use self::summary::describe;
use self::watches::WatchRegistry;

/// The state machine type of the key-value store.
pub const KV_STORE: MachineType = MachineType::store::<StoreService>(describe);

/// The feature level that a client needs to decode the response to a nested transaction.
const NESTED_RESPONSES_LEVEL: u32 = 3;

/// Returns the key-value state machine that `driver` runs.
///
/// # Panics
///
/// If the driver runs a different state machine.
#[must_use]
pub fn kv_state_machine(driver: &Driver) -> &Machine {
    driver.machine().expect("the driver runs the store")
}

/// The key-value store, plus the node-local state needed to serve it. Only `state_machine` is
/// replicated.
pub struct StoreService {
    state_machine: Machine,
    /// The most recently applied entries, for watches.
    history: ChangeHistory,
    scans: ScanQueue,
    watches: WatchRegistry,
    /// The long polls with which gates serve etcd watches.
    polls: PollQueue,
    last_compaction: ObservedCompaction,
    /// Blocked Redis clients and subscriptions. Empty unless this node is the leader.
    hub: NotificationHub,
    /// The gates that are advertised to Redis Sentinel clients.
    gate_registry: GateRegistry,
    /// The work that streams (scans, watches and polls) may still do in this event loop iteration.
    stream_budget: StreamBudget,
    /// The Lua script engine.
    script_engine: executor::SharedScriptEngine,
    /// Maps recent Redis `SCAN` cursors to keys.
    scan_cursors: CursorCache,
    /// Large maps that were removed by the entries applied in this iteration. Freeing them is slow,
    /// so they are handed to the file thread.
    garbage: Vec<Value>,
    /// The stores that the executor thread has precomputed for entries that aren't applied yet.
    prepared_stores: PreparedStores,
    defragmenter: Defragmenter,
    collection_guard: CollectionGuard,
}

/// The latest compaction of the change journal, and when the service first observed it.
#[derive(Default)]
struct ObservedCompaction {
    revision: Index,
    observed_at: Time,
}

impl StoreService {
    /// The keys and values, without the sessions, users and settings around them.
    fn store(&self) -> &Store {
        &self.state_machine.machine
    }
}

impl StoreFactory for StoreService {
    type Store = Store;

    fn new_service(mut state: ReplicatedState<Store>) -> Box<dyn MachineService> {
        let applied_index = state.applied().index;
        state.machine.start_journal(applied_index);
        Box::new(StoreService {
            history: ChangeHistory::starting_after(applied_index),
            polls: PollQueue::new(applied_index),
            last_compaction: ObservedCompaction::default(),
            state_machine: Machine::from_state(State(state)),
            scans: ScanQueue::default(),
            watches: WatchRegistry::default(),
            hub: NotificationHub::default(),
            gate_registry: GateRegistry::default(),
            stream_budget: StreamBudget::default(),
            script_engine: executor::new_script_engine(),
            scan_cursors: CursorCache::default(),
            garbage: Vec::new(),
            prepared_stores: PreparedStores::default(),
            defragmenter: Defragmenter::default(),
            collection_guard: CollectionGuard::default(),
        })
    }
}

impl MachineService for StoreService {
    fn machine_type(&self) -> MachineType {
        KV_STORE
    }

    fn as_any(&self) -> &dyn Any {
        &self.state_machine
    }

    fn common(&self) -> &CommonState {
        &self.state_machine
    }

    fn state_hash(&self) -> u128 {
        self.state_machine.state_hash()
    }

    fn snapshot_image(&self, hash: u128) -> SnapshotImage {
        self.state_machine.image_with_hash(hash)
    }

    fn earliest_expiry(&self) -> Option<LogTime> {
        self.state_machine.next_deadline()
    }

    fn has_ttls(&self) -> bool {
        self.state_machine.has_ttls()
    }

    fn usage(&self) -> StateUsage {
        StateUsage {
            key_count: self.state_machine.key_count(),
            bytes: self.state_machine.bytes(),
            overhead_bytes: self.store().memory_usage() - self.state_machine.bytes(),
            history_bytes: (self.history.memory_bytes() + self.store().journal.memory_usage())
                as u64,
            disk_bytes: 0,
            has_scan_views: self.scans.has_active(),
        }
    }

    fn validate_command(&self, command: &[u8], limits: &NodeLimits) -> Result<u32, RequestError> {
        if executor::needs_execution(command) {
            let is_etcd = executor::is_etcd_request(command);
            let max_bytes = if is_etcd { MAX_COMMAND_BYTES } else { MAX_REDIS_BATCH_BYTES };
            check_size("the command", command.len(), max_bytes as u64)?;
            executor::decode_session(command).map_err(InvalidCommandError::Malformed)?;
            return Ok(0);
        }
        required_feature_level(command, limits.max_value_bytes)
            .map_err(RequestError::InvalidCommand)
    }

    fn check_against_data(
        &mut self,
        command: &[u8],
        unapplied: UnappliedEntries<'_>,
    ) -> Result<(), RequestError> {
        self.collection_guard.check(command, &self.state_machine, unapplied)
    }

    fn are_different_writes(&self, first: &[u8], later: &[u8]) -> bool {
        reused_numbers::are_different_writes(first, later)
    }

    fn growth(&self, command: &[u8]) -> Option<StateGrowth> {
        if executor::needs_execution(command) {
            // The growth is only known after execution.
            return Some(StateGrowth::default());
        }
        growth::classify(command, &self.state_machine)
    }

    fn authorize_command(
        &self,
        requester: &Requester,
        command: &[u8],
    ) -> Result<(), AuthorizeError> {
        authorize::check_command(requester, command, &self.state_machine)
    }

    fn authorize_session(&self, requester: &Requester, name: &[u8]) -> Result<(), AuthorizeError> {
        authorize::check_session(requester, AccessRight::Write, name, &self.state_machine)
    }

    fn authorize_read(
        &self,
        requester: &Requester,
        request: &RequestBody,
    ) -> Result<(), AuthorizeError> {
        authorize::check_read(requester, request, &self.state_machine)
    }

    fn apply(
        &mut self,
        entries: &Batch,
        run: &mut AppliedRun,
        has_budget: &mut dyn FnMut(&AppliedRun) -> bool,
    ) -> Result<bool, FatalError> {
        let mut next_look_ahead = entries.first().index;
        for entry in entries.iter() {
            if entry.id().index == next_look_ahead {
                next_look_ahead = self.state_machine.look_ahead(entries);
            }
            // If the executor has already computed the store that results from this entry, the
            // state machine adopts it.
            self.prepared_stores.stage_for_apply(entry.id(), &mut self.state_machine);
            let result = self.history.apply(&mut self.state_machine, entry, &mut run.responses);
            let result =
                result.as_ref().map_err(|error| FatalError::UpgradeRequired(error.to_string()))?;
            if !self.store().garbage.is_empty() {
                self.garbage.append(&mut self.state_machine.store_mut().garbage);
            }
            if !run.push(result, self.state_machine.steps()) || !has_budget(run) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.state_machine.query_as(user, query, out)
    }

    fn install(&mut self, loaded: &mut dyn Any) {
        let loaded: &mut StoreService =
            loaded.downcast_mut().expect("the loaded service is a StoreService");
        // The snapshot skips entries, so no watch is up to date any more.
        self.watches.mark_all_unsynced(self.history.last_index());
        mem::swap(&mut self.state_machine, &mut loaded.state_machine);
        mem::swap(&mut self.prepared_stores, &mut loaded.prepared_stores);
        mem::swap(&mut self.history, &mut loaded.history);
        // After the swaps, `loaded` holds the old state. The new journal inherits the old journal's
        // memory limit and key coverage.
        self.state_machine.store_mut().journal.inherit_from(&loaded.store().journal);
        // The snapshot may have different users and roles.
        self.polls.permissions_changed_at = self.history.last_index();
    }

    fn advance_to(self: Box<Self>, index: Index, time: LogTime) -> Box<dyn MachineService> {
        // A restored cluster skips indexes, so that it doesn't reuse the revisions of the lost
        // cluster.
        let State(mut state) = self.state_machine.state;
        state.common.applied.index = index;
        state.common.log_time = time;
        StoreService::new_service(state)
    }

    fn replay(&mut self, entries: &Batch) -> Result<(), FatalError> {
        self.apply_all(entries)?;
        // There are no watches yet, and the changes of a whole log may not fit into memory.
        self.history = ChangeHistory::starting_after(entries.last().index);
        self.garbage.clear();
        Ok(())
    }

    fn executor(&self) -> Option<&dyn Executor> {
        Some(self)
    }

    fn set_prepared(&mut self, id: LogId, prepared: Box<dyn Any + Send>) {
        self.prepared_stores.insert(
            id,
            *prepared.downcast().expect("the prepared state comes from a job of this service"),
        );
    }

    fn next_key_expiry(&self) -> Option<LogTime> {
        self.state_machine.next_expiry()
    }

    fn might_read_expired(&self, query: &[u8], now: LogTime) -> bool {
        // An update of a gate's link reads no keys. An etcd read reflects one revision, so, as in
        // etcd, a key stays visible until the entry that deletes it.
        !LinkUpdate::matches_tag(query)
            && !executor::is_etcd_request(query)
            && self.state_machine.might_show_expired(query, now)
    }

    fn response_feature_level(&self, response: &[u8]) -> u32 {
        if has_executed_response(response) {
            return MAPS_LEVEL;
        }
        let has_nested_transaction = has_nested_response(response);
        if has_nested_transaction { NESTED_RESPONSES_LEVEL } else { 0 }
    }

    fn defragment(&mut self, max_bytes: usize) -> ControlFlow<()> {
        self.defragmenter.step(&mut self.state_machine, max_bytes)
    }

    fn duplicated_bytes(&self) -> usize {
        self.defragmenter.duplicated_bytes()
    }
}
