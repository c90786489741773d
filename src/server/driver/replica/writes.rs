//! Which commands the machine takes, and the clients that wait for their entries.

use std::time::Duration;

use raft_model::{EntryKind, LogId, Span};
use raft_ops::metrics::Histogram;
use raft_state::machine::command::Rejected;
use raft_state::machine::users::PermissionChange;

use super::Replica;
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{Core, Notice, Outbox, Waiter};

/// A write that isn't committed sooner is reported.
const SLOW_COMMIT: Duration = Duration::from_millis(250);

impl Replica {
    /// The kind of entry for a client's command, and the feature level that the cluster needs for it.
    pub(crate) fn kind_and_level(
        &self,
        core: &Core,
        command: &[u8],
    ) -> Result<(EntryKind, u32), RequestRefusal> {
        if PermissionChange::is_kind_of(command) {
            let change = PermissionChange::decode(command).map_err(Rejected::Malformed)?;
            return Ok((EntryKind::PERMISSIONS, change.feature_level()));
        }
        Ok((EntryKind::COMMAND, self.machine.check(command, core.limits())?))
    }

    /// Whether the machine executes this command or query, instead of applying or answering it directly.
    pub(crate) fn is_executed(&self, request: &[u8]) -> bool {
        self.machine.executor().is_some_and(|executor| executor.executes(request))
    }

    /// The client's write has become the entry `id`.
    #[inline]
    pub(crate) fn await_entry(&mut self, id: LogId, waiter: Waiter) {
        self.writes.appended(id, waiter);
    }

    pub(crate) fn pending_writes(&self) -> usize {
        self.writes.pending()
    }

    /// How long it took from a client's write until its entry was committed.
    pub(crate) const fn commit_times(&self) -> &Histogram {
        &self.commit_times
    }

    pub(super) fn record_commit_times(&mut self, outbox: &mut Outbox, span: Span) {
        let mut longest = Duration::ZERO;
        for since in self.writes.waiting_in(span) {
            let waited = outbox.now().since(since);
            self.commit_times.record(waited);
            longest = longest.max(waited);
        }
        if longest >= SLOW_COMMIT {
            outbox.notice(Notice::SlowCommit(longest));
        }
    }

    pub(crate) fn expire_writes(&mut self, core: &Core, clients: &mut Clients) {
        for waiter in self.writes.expired(core.now()) {
            clients.write_unknown(waiter, "timed out; the write may still be committed");
        }
    }

    /// Answers the uncommitted writes of terms that this node no longer leads. Another leader may still commit them.
    pub(crate) fn abandon_writes(&mut self, core: &Core, clients: &mut Clients) {
        while let Some(waiter) = self.writes.undecided(self.committed(), core.leading_term()) {
            let text = "the node stopped leading before the write was committed; it may or may not \
                        be carried out";
            clients.write_unknown(waiter, text);
        }
    }
}
