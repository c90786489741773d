//! Scans, watches, polls and the gates' links in each turn: when they begin, reply, and end.
//!
//! These are the *streams*: requests that outlive the turn in which they arrive. Each kind has its own
//! file. This one passes the driver's calls on to them, and shares the work of a turn among them: `tick`
//! refills a [`Budget`], and `applied` and `work` use it up.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::Update;
use raft_model::{Batch, Time};
use raft_server::driver::{
    AuthorizeError, ClientId, ClientRead, Clients, Host, RequestRefusal, Streams, Watch,
};
use raft_state::kv::{Right, WatchQuery};
use raft_wire::{Announcement, Reply, ReplyBody, Roster};

use super::executor::is_of_etcd;
use super::hub::{Context, Hub};
use super::{Compaction, StoreService, authorize, scans};

/// The most bytes of pages that open scans get in one turn. The last page may exceed this.
const PAGES_BYTES: usize = 1 << 20;

/// How many comparisons of a key with a range are done in one turn for watches that lag. That takes
/// half a millisecond. A single batch of the history may exceed this.
const CATCH_UP_COMPARISONS: usize = 1 << 16;

/// The most bytes of events that are sent in one turn to watches that are up to date, and as many
/// again to those that lag, and to polls. Each reply counts with an overhead.
const EVENT_BYTES: usize = 2 << 20;

/// How long after a compaction the journal still keeps the compacted changes. A watch that is up to date may not
/// have polled them yet.
const COMPACTION_DELAY: Duration = Duration::from_secs(5);

/// After that delay, each turn drops this many of the compacted changes.
const TRIMMED_PER_TURN: usize = 2048;

/// What is left of this turn's budgets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    pages_bytes: usize,
    catch_up_comparisons: usize,
    /// For watches that are up to date.
    live_event_bytes: usize,
    /// For watches that lag.
    catch_up_bytes: usize,
    polled_bytes: usize,
}

impl Streams for StoreService {
    fn watch(&mut self, host: &mut Host<'_>, watch: Watch, is_cut_off: bool) {
        let Watch { client, request, from, keys } = watch;
        let mut refuse = |refusal: RequestRefusal| host.clients.refuse(client, request, &refusal);
        let query = match WatchQuery::decode(&keys) {
            Err(error) => {
                return refuse(RequestRefusal::Malformed { what: "range of keys", error });
            }
            Ok(_) if is_cut_off => return refuse(RequestRefusal::CutOff),
            Ok(_) if !self.watches.has_room(client) => return refuse(RequestRefusal::Busy),
            Ok(query) => query,
        };
        // A watch can begin only at an entry that the history still has.
        let first = self.history.first();
        let last = self.history.last();
        let next = from.unwrap_or(last.next());
        let body = if next < first {
            ReplyBody::Gone { first }
        } else {
            self.watches.open((client, request), query, next, last);
            ReplyBody::Events { through: next.previous(), events: Bytes::new() }
        };
        host.clients.reply(client, |out| Reply { id: request, body }.encode(out));
    }

    fn check_scan(&self, query: &[u8]) -> Result<(), RequestRefusal> {
        // A gate's updates of its link and its polls also arrive as scans. They are checked when they begin.
        if Update::is_kind_of(query) || is_of_etcd(query) {
            return Ok(());
        }
        scans::first_cursor(query).map(drop)
    }

    fn scan(
        &mut self,
        host: &mut Host<'_>,
        read: &ClientRead,
        heard_ago: Option<Duration>,
    ) -> usize {
        if Update::is_kind_of(&read.query) {
            self.update_link(host, read);
            return read.query.len();
        }
        if is_of_etcd(&read.query) {
            self.polls.begin(host, read);
            return read.query.len();
        }
        self.scans.begin(host, read, heard_ago, self.machine.view())
    }

    fn reads_all_keys(&self, query: &[u8]) -> bool {
        authorize::reads_all_keys(query)
    }

    fn watches_all_keys(&self, keys: &[u8]) -> bool {
        WatchQuery::decode(keys).is_ok_and(|watch| authorize::is_everything(&watch.keys))
    }

    fn applied(&mut self, host: &mut Host<'_>, entries: &Batch) {
        if !self.garbage.is_empty() {
            host.free(std::mem::take(&mut self.garbage));
        }
        self.history.append_and_evict(entries, host.history_bytes);
        self.watches.tell_latest(&self.history, host.clients, &mut self.budget.live_event_bytes);
        self.with_hub(host, Hub::applied);
    }

    fn review(&mut self, host: &mut Host<'_>) {
        // Users or roles have changed: end each stream whose client has lost the right to its keys.
        self.polls.rights_changed_at = self.machine.applied().index;
        self.hub.review(host.clients, &self.machine);
        let permissions = self.machine.permissions();
        let mut ended = BTreeSet::new();
        for (id @ (client, _), request, keys) in self.watches.all() {
            let requester = host.clients.requester(client, permissions);
            if let Err(AuthorizeError::Denied(denial)) = requester.keys(Right::Read, &keys) {
                ended.insert(id);
                host.clients.end_stream(client, request, &RequestRefusal::Denied(denial));
            }
        }
        self.watches.end(&ended);
        self.scans.end(host, |clients, client, query| {
            let requester = clients.requester(client, permissions);
            match authorize::query(&requester, query, &self.machine) {
                Err(AuthorizeError::Denied(denial)) => Some(RequestRefusal::Denied(denial)),
                _ => None,
            }
        });
    }

    fn tick(&mut self, host: &mut Host<'_>, is_cut_off: bool, spare_memory: u64) {
        self.budget = Budget {
            pages_bytes: PAGES_BYTES,
            catch_up_comparisons: CATCH_UP_COMPARISONS,
            live_event_bytes: EVENT_BYTES,
            catch_up_bytes: EVENT_BYTES,
            polled_bytes: EVENT_BYTES,
        };
        self.with_hub(host, Hub::tick);
        self.trim_journal(host);
        if self.scans.are_open() {
            self.scans.expire(host, &self.machine, spare_memory);
        }
        if !self.watches.are_due(host.now, host.history_bytes) {
            return;
        }
        match is_cut_off {
            // A client can't tell a node that is cut off from one where nothing changes.
            true => self.end_watches(host, &RequestRefusal::CutOff),
            false => self.watches.tell_progress(host.now, self.history.last(), host.clients),
        }
    }

    fn work(&mut self, host: &mut Host<'_>) -> bool {
        if !host.leads && !self.hub.is_idle() {
            let ended = self.hub.end_all(host.clients, &RequestRefusal::LinkNeedsLeader);
            host.free(ended);
            return true;
        }
        let mut has_worked = self.with_hub(host, Hub::work);
        let budget = &mut self.budget;
        while budget.pages_bytes > 0
            && let Some(bytes) = self.scans.next_page(host)
        {
            budget.pages_bytes = budget.pages_bytes.saturating_sub(bytes);
            has_worked = true;
        }
        while budget.polled_bytes > 0
            && let Some(bytes) = self.polls.answer_next(host, &self.machine, &self.history)
        {
            budget.polled_bytes = budget.polled_bytes.saturating_sub(bytes);
            has_worked = true;
        }
        while budget.catch_up_comparisons > 0
            && budget.catch_up_bytes > 0
            && let Some(took) = self.watches.catch_up(
                &self.history,
                host.clients,
                &mut budget.catch_up_bytes,
                budget.catch_up_comparisons,
            )
        {
            budget.catch_up_comparisons = budget.catch_up_comparisons.saturating_sub(took);
            has_worked = true;
        }
        has_worked
    }

    fn deadline(&self, clients: &Clients, now: Time) -> Option<Time> {
        if self.scans.has_work(clients) || self.watches.has_work() {
            return Some(now);
        }
        let polls = self.polls.deadline(clients, self.history.last(), now);
        [polls, self.scans.deadline(), self.watches.deadline(), self.hub.deadline(now)]
            .into_iter()
            .flatten()
            .min()
    }

    fn resume(&mut self, client: ClientId, clients: &Clients) {
        self.watches.resume(client, clients);
        self.hub.resume(client);
    }

    fn roster(
        &mut self,
        host: &mut Host<'_>,
        client: ClientId,
        announcement: Announcement,
    ) -> Roster {
        self.rosters.note_gate(host, self.machine.permissions(), client, announcement)
    }

    fn forget(&mut self, host: &mut Host<'_>, gone: ClientId) {
        // The client has disconnected, so it doesn't matter which refusal ends its streams.
        self.scans.end(host, |_, client, _| (client == gone).then_some(RequestRefusal::Stopping));
        self.watches.forget(gone);
        self.polls.forget(gone);
        self.hub.end(gone, host.clients, &RequestRefusal::Stopping);
    }

    fn end_all(&mut self, host: &mut Host<'_>, refusal: &RequestRefusal) {
        self.scans.end(host, |_, _, _| Some(refusal.clone()));
        self.end_watches(host, refusal);
        self.polls.end_all(host.clients, refusal);
    }
}

impl StoreService {
    /// Updates the journal's memory limit, and drops compacted changes once [`COMPACTION_DELAY`] has passed.
    fn trim_journal(&mut self, host: &Host<'_>) {
        let journal = &mut self.machine.store_mut().journal;
        journal.max_bytes = host.history_bytes;
        if journal.compacted != self.compaction.revision {
            self.compaction = Compaction { revision: journal.compacted, noticed_at: host.now };
        } else if host.now >= self.compaction.noticed_at + COMPACTION_DELAY {
            journal.trim(TRIMMED_PER_TURN);
        }
    }

    /// Calls the hub with the parts of the node that it uses.
    fn with_hub<T>(
        &mut self,
        host: &mut Host<'_>,
        act: impl FnOnce(&mut Hub, &mut Context<'_>) -> T,
    ) -> T {
        let mut context = Context {
            now: host.now,
            clients: &mut *host.clients,
            state: &self.machine.state,
            history: &self.history,
            election_timeout: host.election_timeout,
        };
        act(&mut self.hub, &mut context)
    }

    fn update_link(&mut self, host: &mut Host<'_>, read: &ClientRead) {
        let mut refuse =
            |refusal: RequestRefusal| host.clients.refuse(read.client, read.request, &refusal);
        let update = match Update::decode(&read.query) {
            Ok(_) if !host.leads => return refuse(RequestRefusal::LinkNeedsLeader),
            Ok(update) => update,
            Err(error) => return refuse(RequestRefusal::Malformed { what: "update", error }),
        };
        let permissions = self.machine.permissions();
        let is_checked = permissions.is_enabled() && !host.ignores_permissions;
        let requester = is_checked.then(|| host.clients.requester(read.client, permissions));
        let id = (read.client, read.request);
        self.with_hub(host, |hub, context| hub.update(context, id, update, requester));
    }

    fn end_watches(&mut self, host: &mut Host<'_>, refusal: &RequestRefusal) {
        for (client, request) in self.watches.take_all() {
            host.clients.end_stream(client, request, refusal);
        }
    }
}
