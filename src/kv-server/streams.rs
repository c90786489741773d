//! Dispatches and schedules *streams*: requests that outlive the event loop iteration in which they
//! arrive. These are scans, watches, etcd polls, and the links over which gates receive Redis
//! notifications.
//!
//! Each kind of stream has its own module, and its own field in `StoreService`: `scans`, `watches`,
//! `polls`, and `hub` for the links. The last three read changes from `history`, which holds the
//! recently applied entries.
//!
//! This module forwards the calls of the driver to them, and divides each iteration's work among
//! them: every tick refills a [`StreamBudget`], which is then spent on newly applied entries and on
//! pending replies.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::LinkUpdate;
use raft_model::{Batch, Time};
use raft_server::driver::{
    AuthorizeError, ClientId, ClientRead, ClientWatch, Clients, RequestError, StreamContext,
    StreamService,
};
use raft_state::kv::{AccessRight, WatchQuery};
use raft_wire::{GateAnnouncement, GateRoster, Reply, ReplyBody};

use super::executor::is_etcd_request;
use super::hub::{HubContext, NotificationHub};
use super::{ObservedCompaction, StoreService, authorize, scans};

/// The budget for scan pages in one iteration. The last page may overshoot it.
const SCAN_BYTES_PER_ITERATION: usize = 1 << 20;

/// The number of key-range comparisons spent on lagging watches in one iteration, which takes half
/// a millisecond. A single batch of the history may overshoot it.
const CATCH_UP_COMPARISONS_PER_ITERATION: usize = 1 << 16;

/// The budget for events in one iteration. Up-to-date watches, lagging watches and polls each get
/// this much. Every reply is charged a fixed overhead.
const EVENT_BYTES_PER_ITERATION: usize = 2 << 20;

/// How long the change journal keeps compacted changes after an etcd compaction. An up-to-date
/// watch may not have polled them yet.
const COMPACTION_DELAY: Duration = Duration::from_secs(5);

/// The number of compacted changes that each iteration drops once `COMPACTION_DELAY` has passed.
const TRIMMED_CHANGES_PER_ITERATION: usize = 2048;

/// The remaining work budgets of the current event loop iteration.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StreamBudget {
    scan_bytes: usize,
    catch_up_comparisons: usize,
    /// For watches that are up to date.
    live_event_bytes: usize,
    /// For watches that lag.
    catch_up_bytes: usize,
    poll_bytes: usize,
}

impl StreamService for StoreService {
    fn start_watch(
        &mut self,
        context: &mut StreamContext<'_>,
        watch: ClientWatch,
        is_isolated: bool,
    ) {
        let ClientWatch { client, request_id, start_index: requested_index, keys } = watch;
        let mut reject =
            |rejection: RequestError| context.clients.reject(client, request_id, &rejection);
        let query = match WatchQuery::decode(&keys) {
            Err(error) => {
                return reject(RequestError::Malformed { subject: "range of keys", error });
            }
            Ok(_) if is_isolated => return reject(RequestError::Isolated),
            Ok(_) if !self.watches.has_capacity(client) => return reject(RequestError::Busy),
            Ok(query) => query,
        };
        // A watch can only start at an entry that is still in the history.
        let first_index = self.history.first_index();
        let last_index = self.history.last_index();
        let start_index = requested_index.unwrap_or(last_index.next());
        let body = if start_index < first_index {
            ReplyBody::Gone { first: first_index }
        } else {
            self.watches.open((client, request_id), query, start_index, last_index);
            ReplyBody::Events { through: start_index.previous(), events: Bytes::new() }
        };
        context.clients.reply(client, |out| Reply { id: request_id, body }.encode(out));
    }

    fn validate_scan(&self, query: &[u8]) -> Result<(), RequestError> {
        // A gate's link updates and polls also arrive as scans. They are validated when they start.
        if LinkUpdate::matches_tag(query) || is_etcd_request(query) {
            return Ok(());
        }
        scans::initial_cursor(query).map(drop)
    }

    fn start_scan(
        &mut self,
        context: &mut StreamContext<'_>,
        read: &ClientRead,
        since_leader_contact: Option<Duration>,
    ) -> usize {
        if LinkUpdate::matches_tag(&read.query) {
            self.handle_link_update(context, read);
            return read.query.len();
        }
        if is_etcd_request(&read.query) {
            self.polls.enqueue(context, read);
            return read.query.len();
        }
        self.scans.start(context, read, since_leader_contact, self.state_machine.view())
    }

    fn reads_all_keys(&self, query: &[u8]) -> bool {
        authorize::reads_all_keys(query)
    }

    fn watches_all_keys(&self, keys: &[u8]) -> bool {
        WatchQuery::decode(keys).is_ok_and(|watch| authorize::covers_all_keys(&watch.keys))
    }

    fn on_applied(&mut self, context: &mut StreamContext<'_>, entries: &Batch) {
        // Large values that these entries removed are slow to free, so another thread drops them.
        if !self.garbage.is_empty() {
            context.defer_drop(std::mem::take(&mut self.garbage));
        }
        self.history.append_and_evict(entries, context.history_bytes);
        self.watches.send_latest_batch(
            &self.history,
            context.clients,
            &mut self.stream_budget.live_event_bytes,
        );
        if self.watches.may_lose_resume_index(context.history_bytes) {
            self.watches.send_progress(context.now, self.history.last_index(), context.clients);
        }
        self.with_hub(context, NotificationHub::on_applied);
    }

    fn recheck_permissions(&mut self, context: &mut StreamContext<'_>) {
        // Users or roles have changed, so cancel every stream whose client has lost access to its
        // keys.
        self.polls.permissions_changed_at = self.state_machine.applied().index;
        self.hub.reauthorize_links(context.clients, &self.state_machine);
        let permissions = self.state_machine.permissions();
        let mut denied_watches = BTreeSet::new();
        for (id @ (client, _), request_id, keys) in self.watches.list() {
            let requester = context.clients.requester(client, permissions);
            if let Err(AuthorizeError::Denied(denial)) =
                requester.check_range(AccessRight::Read, &keys)
            {
                denied_watches.insert(id);
                context.clients.close_stream(client, request_id, &RequestError::Denied(denial));
            }
        }
        self.watches.remove(&denied_watches);
        self.scans.abort_matching(context, |clients, client, query| {
            let requester = clients.requester(client, permissions);
            match authorize::check_query(&requester, query, &self.state_machine) {
                Err(AuthorizeError::Denied(denial)) => Some(RequestError::Denied(denial)),
                _ => None,
            }
        });
    }

    fn tick(&mut self, context: &mut StreamContext<'_>, is_isolated: bool, spare_memory: u64) {
        self.stream_budget = StreamBudget {
            scan_bytes: SCAN_BYTES_PER_ITERATION,
            catch_up_comparisons: CATCH_UP_COMPARISONS_PER_ITERATION,
            live_event_bytes: EVENT_BYTES_PER_ITERATION,
            catch_up_bytes: EVENT_BYTES_PER_ITERATION,
            poll_bytes: EVENT_BYTES_PER_ITERATION,
        };
        self.with_hub(context, NotificationHub::tick);
        self.trim_journal(context);
        if self.scans.has_active() {
            self.scans.abort_expired(context, &self.state_machine, spare_memory);
        }
        if self.watches.deadline().is_none_or(|deadline| context.now < deadline) {
            return;
        }
        if is_isolated {
            // The node has had no leader contact for so long that it may be missing writes. To a
            // watching client, that would look as if nothing changed.
            self.cancel_all_watches(context, &RequestError::Isolated)
        } else {
            self.watches.send_progress(context.now, self.history.last_index(), context.clients)
        }
    }

    fn produce_replies(&mut self, context: &mut StreamContext<'_>) -> bool {
        if !context.is_active_leader && !self.hub.is_idle() {
            let old_hub = self.hub.close_all_links(context.clients, &RequestError::LinkNeedsLeader);
            context.defer_drop(old_hub);
            return true;
        }
        let mut made_progress = self.with_hub(context, NotificationHub::process_pending);
        let budget = &mut self.stream_budget;
        while budget.scan_bytes > 0
            && let Some(bytes) = self.scans.send_next_page(context)
        {
            budget.scan_bytes = budget.scan_bytes.saturating_sub(bytes);
            made_progress = true;
        }
        while budget.poll_bytes > 0
            && let Some(bytes) =
                self.polls.respond_to_next(context, &self.state_machine, &self.history)
        {
            budget.poll_bytes = budget.poll_bytes.saturating_sub(bytes);
            made_progress = true;
        }
        while budget.catch_up_comparisons > 0
            && budget.catch_up_bytes > 0
            && let Some(comparisons) = self.watches.catch_up(
                &self.history,
                context.clients,
                &mut budget.catch_up_bytes,
                budget.catch_up_comparisons,
            )
        {
            budget.catch_up_comparisons = budget.catch_up_comparisons.saturating_sub(comparisons);
            made_progress = true;
        }
        made_progress
    }

    fn deadline(&self, clients: &Clients, now: Time) -> Option<Time> {
        if self.scans.has_work(clients) || self.watches.has_work() {
            return Some(now);
        }
        let poll_deadline = self.polls.deadline(clients, self.history.last_index(), now);
        [poll_deadline, self.scans.deadline(), self.watches.deadline(), self.hub.deadline(now)]
            .into_iter()
            .flatten()
            .min()
    }

    fn resume_client(&mut self, client: ClientId, clients: &Clients) {
        self.watches.resume_client(client, clients);
        self.hub.resume_client(client);
    }

    fn handle_gate_announcement(
        &mut self,
        context: &mut StreamContext<'_>,
        client: ClientId,
        announcement: GateAnnouncement,
    ) -> GateRoster {
        self.gate_registry.handle_announcement(
            context,
            self.state_machine.permissions(),
            client,
            announcement,
        )
    }

    fn on_client_disconnected(
        &mut self,
        context: &mut StreamContext<'_>,
        disconnected_client: ClientId,
    ) {
        // The client has disconnected, so it doesn't matter which error ends its streams.
        self.scans.abort_matching(context, |_, client, _| {
            (client == disconnected_client).then_some(RequestError::Stopping)
        });
        self.watches.remove_client(disconnected_client);
        self.polls.remove_client(disconnected_client);
        self.hub.close_link(disconnected_client, context.clients, &RequestError::Stopping);
    }

    fn close_all(&mut self, context: &mut StreamContext<'_>, rejection: &RequestError) {
        self.scans.abort_matching(context, |_, _, _| Some(rejection.clone()));
        self.cancel_all_watches(context, rejection);
        self.polls.reject_all(context.clients, rejection);
    }
}

impl StoreService {
    /// Updates the journal's memory limit, and drops compacted changes once [`COMPACTION_DELAY`]
    /// has passed.
    fn trim_journal(&mut self, context: &StreamContext<'_>) {
        let journal = &mut self.state_machine.store_mut().journal;
        journal.max_bytes = context.history_bytes;
        if journal.compact_revision != self.last_compaction.revision {
            self.last_compaction =
                ObservedCompaction { revision: journal.compact_revision, observed_at: context.now };
        } else if context.now >= self.last_compaction.observed_at + COMPACTION_DELAY {
            journal.trim(TRIMMED_CHANGES_PER_ITERATION);
        }
    }

    /// Calls `f` with the hub and the parts of the node that the hub uses.
    fn with_hub<T>(
        &mut self,
        context: &mut StreamContext<'_>,
        f: impl FnOnce(&mut NotificationHub, &mut HubContext<'_>) -> T,
    ) -> T {
        let mut hub_context = HubContext {
            now: context.now,
            clients: &mut *context.clients,
            state: &self.state_machine.state,
            history: &self.history,
            election_timeout: context.election_timeout,
        };
        f(&mut self.hub, &mut hub_context)
    }

    fn handle_link_update(&mut self, context: &mut StreamContext<'_>, read: &ClientRead) {
        let mut reject = |rejection: RequestError| {
            context.clients.reject(read.client, read.request_id, &rejection)
        };
        let update = match LinkUpdate::decode(&read.query) {
            Ok(_) if !context.is_active_leader => return reject(RequestError::LinkNeedsLeader),
            Ok(update) => update,
            Err(error) => return reject(RequestError::Malformed { subject: "update", error }),
        };
        let permissions = self.state_machine.permissions();
        let should_authorize = permissions.is_enabled() && !context.ignores_permissions;
        let requester =
            should_authorize.then(|| context.clients.requester(read.client, permissions));
        let id = (read.client, read.request_id);
        self.with_hub(context, |hub, hub_context| {
            hub.handle_update(hub_context, id, update, requester)
        });
    }

    fn cancel_all_watches(&mut self, context: &mut StreamContext<'_>, rejection: &RequestError) {
        for (client, request_id) in self.watches.take_all() {
            context.clients.close_stream(client, request_id, rejection);
        }
    }
}
