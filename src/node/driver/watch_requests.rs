//! Clients' watches: when they begin, report changes, and end.

use bytes::Bytes;

use super::{ClientId, Driver};
use crate::kv::WatchQuery;
use crate::model::Index;
use crate::raft::Refusal;
use crate::wire::{RefusalCode, Reply, ReplyBody, encode_refused};

/// A node that hasn't heard from a leader for this many election timeouts may miss changes, so it
/// serves no watches.
const CUT_OFF: u32 = 4;

const CUT_OFF_TEXT: &str =
    "the node hears from no leader, so it may miss changes; watch at another node";

impl Driver {
    /// Begins to report the changes of these keys to a client: those from the entry `from` on, or
    /// only future ones if it is `None`.
    pub(super) fn watch_keys(
        &mut self,
        client: ClientId,
        request: u64,
        from: Option<Index>,
        keys: &Bytes,
    ) {
        if self.stopping.is_stopping() {
            return self.refuse_stopping(client, request);
        }
        let query = match WatchQuery::decode(keys) {
            Ok(query) => query,
            Err(error) => {
                let text = format!("the range of keys is malformed: {error}");
                return self.refuse_with(client, request, RefusalCode::BadRequest, &text);
            }
        };
        if self.is_cut_off() {
            return self.refuse_with(client, request, RefusalCode::NoLeader, CUT_OFF_TEXT);
        }
        if !self.requests.watches.has_room(client) {
            return self.refuse(client, request, Refusal::Busy);
        }
        let last = self.replica.history.last();
        let next = from.unwrap_or(last.next());
        let first = self.replica.history.first();
        if next < first {
            return self.reply(client, Reply { id: request, body: ReplyBody::Gone { first } });
        }
        let body = ReplyBody::Events { through: next.previous(), events: Bytes::new() };
        self.reply(client, Reply { id: request, body });
        self.requests.watches.open((client, request), query, next, last);
    }

    /// Reports the entries that were just applied.
    pub(super) fn tell_watches(&mut self) {
        let bytes = &mut self.budget.told_bytes;
        self.requests.watches.tell_latest(&self.replica.history, &mut self.clients, bytes);
    }

    /// Reports older changes to the watches that lag, as far as this turn's budget allows.
    pub(super) fn catch_up_watches(&mut self) -> bool {
        let (history, clients, budget) =
            (&self.replica.history, &mut self.clients, &mut self.budget);
        let mut has_told = false;
        while budget.catching_up > 0
            && budget.past_bytes > 0
            && let Some(took) = self.requests.watches.catch_up(
                history,
                clients,
                &mut budget.past_bytes,
                budget.catching_up,
            )
        {
            budget.catching_up = budget.catching_up.saturating_sub(took);
            has_told = true;
        }
        has_told
    }

    /// Tells all watches the index up to which they know every change, when that is due. If the
    /// node hears from no leader, ends them instead, so that they continue at another node: clients
    /// can't tell a node that is cut off from one where nothing changes.
    pub(super) fn update_watches(&mut self) {
        if !self.requests.watches.are_due(self.now, self.requests.limits.history_bytes) {
            return;
        }
        if self.is_cut_off() {
            return self.end_watches(RefusalCode::NoLeader, CUT_OFF_TEXT);
        }
        self.requests.watches.tell_progress(
            self.now,
            self.replica.history.last(),
            &mut self.clients,
        );
    }

    pub(super) fn end_watches(&mut self, code: RefusalCode, text: &str) {
        for (client, request) in self.requests.watches.take_all() {
            // Not `reply`, which would count the request as answered a second time: it was answered
            // when the watch began.
            self.clients.tell(client, |out| encode_refused(request, code, None, text, out));
        }
    }

    fn is_cut_off(&self) -> bool {
        let longest = self.about.election_timeout * CUT_OFF;
        self.raft.leader_heard_ago().is_none_or(|ago| ago > longest)
    }
}
