//! Serves log entries to nodes that are repairing their logs, and to the continuous backup.

use bytes::Bytes;
use raft_model::{Batch, LogId};
use raft_wire::{LogPage, LogRequest, ReplyBody};

use super::Log;
use super::read_queue::{DiskRead, LogFetch, ReadRequester, ReadSource};
use crate::driver::clients::{Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle};

/// The maximum size of the entries in one reply. A single entry may exceed it.
const MAX_PAGE_BYTES: u64 = 1 << 20;

/// The maximum number of queued log reads for clients.
const MAX_QUEUED_READS: usize = 64;

impl Log {
    /// Starts reading entries for a client. Returns whether there are any to read.
    pub(crate) fn handle_fetch(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        client: ClientId,
        request_id: u64,
        log_request: &LogRequest,
    ) -> Result<bool, RequestError> {
        if self.files.reads.client_log_read_count() >= MAX_QUEUED_READS {
            return Err(RequestError::busy(consensus));
        }
        let until = log_request.until;
        // `behind` lists the client's candidates for the entry that precedes the first requested
        // one. `until`, if set, is the last requested entry.
        let Some(prev) = find_prev_entry(consensus, &log_request.behind, until) else {
            send_log_page(consensus, clients, client, request_id, None, Bytes::new());
            return Ok(false);
        };
        let (first, last) =
            (prev.index.next(), until.unwrap_or(consensus.raft().last_log_id()).index);
        if first > last {
            send_log_page(consensus, clients, client, request_id, Some(prev), Bytes::new());
            return Ok(false);
        }
        let requester = ReadRequester::LogFetch(LogFetch { client, request_id, prev, until });
        let source = ReadSource::Entries { first, last };
        self.files.queue_read(DiskRead { requester, source, max_bytes: MAX_PAGE_BYTES });
        Ok(true)
    }
}

/// Sends the entries that were read. `batch` is `None` if the log on disk doesn't contain them.
pub(super) fn send_fetched_entries(
    consensus: &RaftHandle,
    clients: &mut Clients,
    fetch: LogFetch,
    batch: Option<&Batch>,
) {
    let LogFetch { client, request_id, prev, until } = fetch;
    // The log may have changed since the read started. The reply must describe one consistent state
    // of it.
    let is_in_log =
        |batch: &Batch| consensus.raft().log_id_at(batch.last().index) == Some(batch.last());
    let matched_prev =
        find_prev_entry(consensus, &[prev], until).filter(|_| batch.is_none_or(is_in_log));
    let entries = batch.filter(|_| matched_prev.is_some()).map(Batch::bytes);
    send_log_page(
        consensus,
        clients,
        client,
        request_id,
        matched_prev,
        entries.unwrap_or_default(),
    );
}

/// Responds to a failed read as if the log didn't contain the entries.
pub(super) fn send_no_entries(consensus: &RaftHandle, clients: &mut Clients, fetch: LogFetch) {
    send_log_page(consensus, clients, fetch.client, fetch.request_id, None, Bytes::new());
}

/// Returns the first of `candidates` that is in the log. Returns `None` if `until` isn't in the
/// log.
fn find_prev_entry(
    consensus: &RaftHandle,
    candidates: &[LogId],
    until: Option<LogId>,
) -> Option<LogId> {
    let is_in_log = |id: &LogId| consensus.raft().log_id_at(id.index) == Some(*id);
    if !until.as_ref().is_none_or(is_in_log) {
        return None;
    }
    candidates.iter().copied().find(is_in_log)
}

/// Replies with the entries that follow `prev`. `prev` is `None` if this log can't serve the
/// request.
fn send_log_page(
    consensus: &RaftHandle,
    clients: &mut Clients,
    client: ClientId,
    request_id: u64,
    prev: Option<LogId>,
    entries: Bytes,
) {
    let (term, _) = consensus.raft().term_and_leader();
    let page = LogPage {
        term,
        leads: consensus.leader_term() == Some(term),
        base: consensus.raft().log_base(),
        last: consensus.raft().last_log_id(),
        behind: prev,
        entries,
    };
    clients.reply_body(client, request_id, ReplyBody::Log(page));
}
