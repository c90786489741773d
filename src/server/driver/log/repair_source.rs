//! Entries for a damaged node that repairs its log, and for the continuous backup.

use bytes::Bytes;
use raft_model::{Batch, LogId};
use raft_wire::{LogPart, LogQuestion, ReplyBody};

use super::Log;
use super::read_queue::{DiskRead, LogFetch, Reader, Source};
use crate::driver::clients::{Clients, RequestRefusal};
use crate::driver::core::{ClientId, Core};

/// The most bytes of entries in one reply. A single entry may be longer.
const PART_BYTES: u64 = 1 << 20;

/// The most reads of the log that may wait for damaged nodes.
const MAX_READS: usize = 64;

impl Log {
    /// Reads entries for a client. Returns whether there are any.
    pub(crate) fn read_for_client(
        &mut self,
        core: &Core,
        clients: &mut Clients,
        client: ClientId,
        request: u64,
        question: &LogQuestion,
    ) -> Result<bool, RequestRefusal> {
        if self.files.reads.of_entries_for_clients() >= MAX_READS {
            return Err(RequestRefusal::busy(core));
        }
        let until = question.until;
        let Some(prev) = first_held(core, &question.behind, until) else {
            send_log_part(core, clients, client, request, None, Bytes::new());
            return Ok(false);
        };
        let (first, last) = (prev.index.next(), until.unwrap_or(core.raft().last()).index);
        if first > last {
            send_log_part(core, clients, client, request, Some(prev), Bytes::new());
            return Ok(false);
        }
        let reader = Reader::LogFetch(LogFetch { client, request, prev, until });
        let source = Source::Entries { first, last };
        self.files.read(DiskRead { reader, source, max_bytes: PART_BYTES });
        Ok(true)
    }
}

/// Sends the entries that were read. `None` if the log on disk doesn't hold them.
pub(super) fn send_fetched(
    core: &Core,
    clients: &mut Clients,
    fetch: LogFetch,
    batch: Option<&Batch>,
) {
    let LogFetch { client, request, prev, until } = fetch;
    // The log may have changed since the read began. The reply must describe one state of it.
    let is_held = |batch: &Batch| core.raft().id(batch.last().index) == Some(batch.last());
    let held = first_held(core, &[prev], until).filter(|_| batch.is_none_or(is_held));
    let entries = batch.filter(|_| held.is_some()).map(Batch::bytes);
    send_log_part(core, clients, client, request, held, entries.unwrap_or_default());
}

/// The entries can't be read. The answer is the same as if the log didn't hold them.
pub(super) fn send_no_entries(core: &Core, clients: &mut Clients, fetch: LogFetch) {
    send_log_part(core, clients, fetch.client, fetch.request, None, Bytes::new());
}

/// The first of `candidates` that the log holds. `None` if it doesn't hold `until`.
fn first_held(core: &Core, candidates: &[LogId], until: Option<LogId>) -> Option<LogId> {
    let is_held = |id: &LogId| core.raft().id(id.index) == Some(*id);
    if !until.as_ref().is_none_or(is_held) {
        return None;
    }
    candidates.iter().copied().find(is_held)
}

fn send_log_part(
    core: &Core,
    clients: &mut Clients,
    client: ClientId,
    request: u64,
    prev: Option<LogId>,
    entries: Bytes,
) {
    let (term, _) = core.raft().term_and_leader();
    let part = LogPart {
        term,
        leads: core.leading_term() == Some(term),
        base: core.raft().base(),
        last: core.raft().last(),
        behind: prev,
        entries,
    };
    clients.reply_body(client, request, ReplyBody::Log(part));
}
