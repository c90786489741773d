//! Sends the protocol's *log* requests to one node, slowly enough not to disturb its writes.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Client, ClientError};
use raft_model::{ClockOffsets, Index, LogId, NodeId, SnapshotId, Term};
use raft_wire::{AdminRequest, LogPage, LogRequest, MAX_LOG_ANCHORS, StatusReply};

use crate::codes::ErrorCode;
use crate::commands::snapshot::download::download_snapshot;
use crate::commands::snapshot::inventory::DownloadSource;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::spool::SpoolFile;

/// While the log grows, each page is followed by a pause of this many times its duration. So a
/// reader takes at most a twentieth of the time of the node's threads, disk and link.
const PAUSE_FACTOR: u32 = 19;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// A node whose log hasn't grown for this long is read at full speed.
const IDLE_TIME: Duration = Duration::from_secs(1);

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(super) struct NodeConnection {
    context: Context,
    client: Client,
    /// The entry before the node's log, and its last entry, according to the latest reply.
    pub(super) base: LogId,
    pub(super) last: LogId,
    pacer: Pacer,
}

/// Decides when the next page may be requested.
#[derive(Default)]
struct Pacer {
    last_index: Option<Index>,
    grew_at: Option<Instant>,
    /// The duration of the fastest request. That much is network delay, which costs the node
    /// nothing.
    round_trip: Option<Duration>,
    next_page_at: Option<Instant>,
    is_stopped: bool,
}

impl Pacer {
    fn record_reply(&mut self, page: &LogPage, duration: Duration, now: Instant) {
        if self.last_index.replace(page.last.index).is_some_and(|last| last != page.last.index) {
            self.grew_at = Some(now);
        }
        let round_trip = self.round_trip.map_or(duration, |fastest| fastest.min(duration));
        self.round_trip = Some(round_trip);
        let is_busy = self.grew_at.is_some_and(|grew_at| now - grew_at < IDLE_TIME);
        if is_busy && !page.entries.is_empty() {
            let pause = ((duration - round_trip) * PAUSE_FACTOR).min(MAX_PAUSE);
            self.next_page_at = Some(now + pause);
        }
    }

    fn remaining_pause(&self, now: Instant) -> Duration {
        let next_page_at = self.next_page_at.filter(|_| !self.is_stopped);
        next_page_at.map_or(Duration::ZERO, |time| time.saturating_duration_since(now))
    }
}

impl NodeConnection {
    /// `context` must have a single endpoint.
    pub(super) fn new(context: Context) -> NodeConnection {
        let client = context.direct_client(&context.endpoints[0], context.timeout());
        let (base, last) = (LogId::ORIGIN, LogId::ORIGIN);
        NodeConnection { context, client, base, last, pacer: Pacer::default() }
    }

    /// Ends the pauses, for a reader of new entries. The writes limit its rate, so a pause would save
    /// the node no work, and only make the reader fall behind.
    pub(super) const fn stop_pacing(&mut self) {
        self.pacer.is_stopped = true;
    }

    pub(super) fn name(&self) -> String {
        self.context.endpoints[0].to_string()
    }

    pub(super) fn address(&self) -> String {
        self.context.endpoints[0].address.to_string()
    }

    /// The hash of the cluster's first entry, if the node has told it.
    pub(super) fn history_hash(&self) -> Option<u128> {
        self.client.node_info().history.map(|history| history.hash)
    }

    pub(super) fn status(&mut self) -> Result<Box<StatusReply>, CliError> {
        self.request(Client::status)
    }

    /// The clock offsets that the node knows. Without them, the log has to be searched.
    pub(super) fn clock_offsets(&mut self) -> ClockOffsets {
        let response = self.client.admin_request(&AdminRequest::ClockOffsets).ok();
        response.and_then(|bytes| ClockOffsets::decode(&bytes).ok()).unwrap_or_default()
    }

    /// Lists the node's snapshots, newest first.
    pub(super) fn snapshots(&mut self) -> Result<Vec<SnapshotId>, CliError> {
        Ok(self.request(Client::snapshots)?.iter().map(|snapshot| snapshot.id).collect())
    }

    /// Downloads a snapshot without pauses, during which the node might compact the entries after it.
    pub(super) fn download(&self, node: NodeId, id: SnapshotId) -> Result<SpoolFile, CliError> {
        let mut file = SpoolFile::create()?;
        let sources = vec![DownloadSource::new(node, self.context.endpoints[0].clone())];
        download_snapshot(id, sources, &mut |chunk| file.write(chunk), &self.context)?;
        Ok(file)
    }

    /// Requests the entries after `prev`. The node sends them only if its log contains `end`, so
    /// all pages with the same `end` belong to one version of the log.
    pub(super) fn page(&mut self, prev: LogId, end: LogId) -> Result<LogPage, CliError> {
        thread::sleep(self.pacer.remaining_pause(Instant::now()));
        self.request_log(&LogRequest { behind: vec![prev], until: Some(end) })
    }

    /// Whether the log contains this entry, or begins right after it.
    pub(super) fn contains(&mut self, id: LogId) -> Result<bool, CliError> {
        Ok(self.find_any(vec![id])?.is_some())
    }

    /// Returns the first of `candidates` that the log contains. Reads no entries.
    pub(super) fn find_any(&mut self, candidates: Vec<LogId>) -> Result<Option<LogId>, CliError> {
        let deadline = self.deadline();
        loop {
            // The node sends no entries beyond `until`, but finds nothing once that is compacted.
            let base = self.base;
            let page =
                self.request_log(&LogRequest { behind: candidates.clone(), until: Some(base) })?;
            if page.behind.is_some() || page.base == base {
                return Ok(page.behind);
            }
            self.check_deadline(deadline)?;
        }
    }

    /// Returns the id of the entry at `index`, or `None` if the log doesn't have it. A request can
    /// name an entry only with its term, so this tries all terms, from both ends of the log.
    pub(super) fn find_id(&mut self, index: Index) -> Result<Option<LogId>, CliError> {
        let deadline = self.deadline();
        let mut terms = self.base.term.0..=self.last.term.0;
        while !terms.is_empty() && (self.base.index..=self.last.index).contains(&index) {
            self.check_deadline(deadline)?;
            let mut candidates: Vec<u64> = terms.by_ref().rev().take(MAX_LOG_ANCHORS / 2).collect();
            candidates.extend(terms.by_ref().take(MAX_LOG_ANCHORS / 2));
            let ids = candidates.into_iter().map(|term| LogId::new(Term(term), index));
            if let Some(id) = self.find_any(ids.collect())? {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.context.timeout()
    }

    pub(super) fn check_deadline(&self, deadline: Instant) -> Result<(), CliError> {
        if Instant::now() < deadline {
            return Ok(());
        }
        let message = format!("{} didn't send its log in time", self.name());
        Err(CliError::new(ErrorCode::TimedOut, message)
            .hint("`raft-ctl health` shows what is slow; --timeout gives more time"))
    }

    fn request_log(&mut self, request: &LogRequest) -> Result<LogPage, CliError> {
        let started_at = Instant::now();
        let page = self.request(|client| client.log(request.clone()))?;
        self.pacer.record_reply(&page, started_at.elapsed(), Instant::now());
        (self.base, self.last) = (page.base, page.last);
        Ok(page)
    }

    /// Sends a request, and repeats it while the node is busy.
    fn request<T>(
        &mut self,
        send: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        let deadline = self.deadline();
        loop {
            let result = send(&mut self.client);
            match result.map_err(|error| diagnose::to_cli_error(&error, &self.context)) {
                Err(error) if error.code() == ErrorCode::Busy && Instant::now() < deadline => {
                    thread::sleep(RETRY_DELAY * 10);
                }
                Err(error) if error.code() == ErrorCode::PermissionDenied => {
                    return Err(error.hint(
                        "reading a log over the network needs the backup privilege: connect as a user \
                         who has it (--token-file, --cert), as in docs/guide/how-to/permissions.md",
                    ));
                }
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(last_index: u64, entries: &'static [u8]) -> LogPage {
        let (term, base) = (Term(1), LogId::ORIGIN);
        let last = LogId::new(term, Index(last_index));
        LogPage { term, leads: true, base, last, behind: Some(base), entries: entries.into() }
    }

    #[test]
    fn reader_pauses_only_while_the_log_grows() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut pacer = Pacer::default();
        let mut pause_after = |page: LogPage, duration_ms, at_ms| {
            pacer.record_reply(&page, ms(duration_ms), start + ms(at_ms));
            pacer.remaining_pause(start + ms(at_ms))
        };
        assert_eq!(pause_after(page(7, b""), 30, 0), ms(0));
        assert_eq!(pause_after(page(7, b"entries"), 40, 100), ms(0));
        // 30 ms are network delay.
        assert_eq!(pause_after(page(8, b"entries"), 40, 200), ms(190));
        assert_eq!(pause_after(page(8, b"entries"), 35, 500), ms(95));
        assert_eq!(pause_after(page(8, b"entries"), 40, 1300), ms(0));
        assert_eq!(pause_after(page(9, b"entries"), 4000, 6000), MAX_PAUSE);
        pacer.is_stopped = true;
        assert_eq!(pacer.remaining_pause(start + ms(6000)), ms(0));
    }
}
