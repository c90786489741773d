//! Downloads a snapshot or the log from one node, with several requests in flight.
//!
//! The caller asks for one part at a time. Once a reply shows how long the parts are, the client
//! also requests the following ones. A *position* is an offset in a snapshot, or the index that
//! precedes a page of the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Batch, Index, LogId, MAX_CHUNK_BYTES, SnapshotId, Time};
use raft_wire::{LogPage, LogRequest, RejectionCode, ReplyBody};

use crate::request::outcome::UNEXPECTED_RESPONSE;
use crate::routing::backoff::{Backoff, BackoffGrowth};
use crate::{Client, ClientError, ClientRequest, RejectionReason};

/// The maximum number of requests for snapshot chunks. A node queues no more for one connection.
const MAX_CHUNK_REQUESTS: usize = 64;

/// A busy node lowers the limit of the window no further, since the limit never rises again.
const MIN_WINDOW_LIMIT: usize = 4;

/// The maximum number of requests for log pages.
const MAX_PAGE_REQUESTS: usize = 6;

/// The intended size of a log page. It is below a node's limit, since the sizes of entries vary.
const PAGE_BYTES: u64 = 768 << 10;

/// The window shrinks while requests take this much longer than the fastest one. On a slow link,
/// more requests would only delay other traffic, and time out.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(100);

/// A client that reads ahead while its caller reads a snapshot or the log in order.
#[derive(Debug)]
pub struct DownloadClient {
    client: Client,
    /// The call that would continue the download.
    expected: Option<ExpectedCall>,
    /// The requested parts, in order. A request's tag is the start of its range.
    pub(crate) parts: VecDeque<RequestedPart>,
    /// How many parts may be requested.
    window: usize,
    /// Halved whenever the node is too busy for a window.
    window_limit: usize,
    shortest_delay: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpectedCall {
    Chunk { snapshot: SnapshotId, offset: u64 },
    Page { prev: LogId, until: Option<LogId>, last: Index, entry_count: u64 },
}

#[derive(Debug)]
pub(crate) struct RequestedPart {
    range: Range<u64>,
    requested_at: Time,
    result: Option<Result<ReplyBody, ClientError>>,
}

impl DownloadClient {
    /// `client` must be pinned to one node.
    #[must_use]
    pub const fn new(client: Client) -> DownloadClient {
        let parts = VecDeque::new();
        DownloadClient {
            client,
            expected: None,
            parts,
            window: 1,
            window_limit: MAX_CHUNK_REQUESTS,
            shortest_delay: Duration::MAX,
        }
    }

    /// Abandons the parts that were requested ahead, and returns the client for other requests.
    pub fn idle_client(&mut self) -> &mut Client {
        self.client.dispatcher.abandon_requests();
        self.parts.clear();
        (self.expected, self.window, self.shortest_delay) = (None, 1, Duration::MAX);
        &mut self.client
    }

    /// Like [`Client::snapshot_chunk`].
    pub fn snapshot_chunk(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
    ) -> Result<Bytes, ClientError> {
        let is_expected = self.expected.take() == Some(ExpectedCall::Chunk { snapshot, offset });
        let chunk = if is_expected && offset < snapshot.bytes {
            let request = |range: &Range<u64>| ClientRequest::snapshot_chunk(snapshot, range.start);
            let remaining = offset..snapshot.bytes;
            match self.next_part(remaining, MAX_CHUNK_BYTES as u64, MAX_CHUNK_REQUESTS, request)? {
                ReplyBody::Piece(chunk) if !chunk.is_empty() => chunk,
                _ => {
                    let reason = RejectionReason::Answer(UNEXPECTED_RESPONSE);
                    return Err(ClientError::rejected(reason, Vec::new()));
                }
            }
        } else {
            self.request_alone(self.client.options().timeout, |client| {
                client.snapshot_chunk(snapshot, offset)
            })?
        };
        // Only the header and the end of a file have shorter chunks.
        if chunk.len() == MAX_CHUNK_BYTES {
            let offset = offset.saturating_add(MAX_CHUNK_BYTES as u64);
            self.expected = Some(ExpectedCall::Chunk { snapshot, offset });
        }
        Ok(chunk)
    }

    /// Like [`Client::log`]. The node's state in a page may be from before this call, but not from
    /// before the first page of the download.
    pub fn log(&mut self, request: LogRequest) -> Result<LogPage, ClientError> {
        let until = request.until;
        let page = match self.next_expected_page(&request)? {
            Some(page) => page,
            None => self.request_alone(self.client.options().timeout, |client| {
                client.log(request.clone())
            })?,
        };
        // Requests ahead name their own last entry instead of `until`. Only within the term of
        // `until` does that prove that their entries precede it (log matching).
        if !page.entries.is_empty()
            && let Ok(batch) = Batch::parse(page.entries.clone())
            && until.is_none_or(|until| until.term == batch.last().term)
        {
            let entry_count = (batch.len() as u64 * PAGE_BYTES / page.entries.len() as u64).max(1);
            let (prev, last) = (batch.last(), until.unwrap_or(page.last).index);
            self.expected = Some(ExpectedCall::Page { prev, until, last, entry_count });
        }
        Ok(page)
    }

    /// Continues a download of the log, guessing that the term stays the same. Returns `None` if
    /// `request` doesn't continue one, or the node doesn't have the guessed entries.
    fn next_expected_page(&mut self, request: &LogRequest) -> Result<Option<LogPage>, ClientError> {
        let Some(ExpectedCall::Page { prev, until, last, entry_count }) = self.expected.take()
        else {
            return Ok(None);
        };
        if request.behind != [prev] || request.until != until || prev.index >= last {
            return Ok(None);
        }
        let id = |index| LogId::new(prev.term, Index(index));
        let request = |range: &Range<u64>| {
            ClientRequest::log(LogRequest {
                behind: vec![id(range.start)],
                until: Some(id(range.end)),
            })
        };
        Ok(match self.next_part(prev.index.0..last.0, entry_count, MAX_PAGE_REQUESTS, request)? {
            ReplyBody::Log(page) if !page.entries.is_empty() => Some(page),
            _ => None,
        })
    }

    /// Fills the window with requests for `part_len` positions each, and returns the reply for the
    /// start of `remaining`, which must not be empty.
    fn next_part(
        &mut self,
        remaining: Range<u64>,
        part_len: u64,
        max_window: usize,
        request: impl Fn(&Range<u64>) -> ClientRequest,
    ) -> Result<ReplyBody, ClientError> {
        if self.parts.front().is_some_and(|part| part.range.start < remaining.start) {
            self.idle_client();
        }
        let (now, timeout) = (self.client.clock.now(), self.client.options().timeout);
        let mut submit = |range: Range<u64>| {
            self.client.dispatcher.submit(request(&range), range.start, now, timeout);
            RequestedPart { range, requested_at: now, result: None }
        };
        let first_start = self.parts.front().map(|part| part.range.start);
        // The previous reply may have been shorter than its range.
        if let Some(gap_end) = first_start.filter(|start| *start > remaining.start) {
            self.parts.push_front(submit(remaining.start..gap_end));
        }
        let mut start = self.parts.back().map_or(remaining.start, |part| part.range.end);
        while self.parts.len() < self.window && start < remaining.end {
            let end = start.saturating_add(part_len).min(remaining.end);
            self.parts.push_back(submit(start..end));
            start = end;
        }
        let deadline = now + timeout;
        let result = self.wait_for_first_part(deadline);
        let part = self.parts.pop_front().expect("the first part was requested");
        let now = self.client.clock.now();
        self.resize_window(now.since(part.requested_at), max_window);
        let Err(error) = &result else { return result };
        if is_busy(error) {
            self.window_limit = (self.window_limit / 2).max(MIN_WINDOW_LIMIT);
        }
        // A part that was read ahead may have expired while the caller did other work.
        let was_read_ahead = first_start == Some(remaining.start);
        if now < deadline && (was_read_ahead || is_busy(error)) {
            return self
                .request_alone(deadline.since(now), |client| client.execute(request(&part.range)));
        }
        result
    }

    /// Sends a request without reading ahead, and repeats it while the node is busy, even if the
    /// client isn't `patient`.
    fn request_alone<T>(
        &mut self,
        timeout: Duration,
        request: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.idle_client().with_time_limit(timeout, |client| {
            let deadline = client.deadline_after(timeout);
            let mut backoff = Backoff::new(deadline.since(Time::ZERO).subsec_nanos().into());
            loop {
                let delay = backoff.next_delay(BackoffGrowth::Double);
                match request(client) {
                    Err(error) if is_busy(&error) && client.clock.now() + delay < deadline => {
                        thread::sleep(delay)
                    }
                    result => return result,
                }
            }
        })
    }

    /// Sends the new requests, and waits for the first part. All requests expire by `deadline`.
    fn wait_for_first_part(&mut self, deadline: Time) -> Result<ReplyBody, ClientError> {
        loop {
            self.client.advance(deadline);
            self.client.flush(deadline);
            while let Some((start, result)) = self.client.dispatcher.take_completed() {
                if let Some(part) = self.parts.iter_mut().find(|part| part.range.start == start) {
                    part.result = Some(result);
                }
            }
            if let Some(result) = self.parts[0].result.take() {
                return result;
            }
            self.client.wait(deadline);
        }
    }

    /// Doubles the window in each round trip, until requests queue up.
    fn resize_window(&mut self, delay: Duration, max_window: usize) {
        self.shortest_delay = self.shortest_delay.min(delay);
        let is_queueing = delay > self.shortest_delay + MAX_QUEUE_DELAY;
        let window = if is_queueing { self.window - 1 } else { self.window + 1 };
        self.window = window.clamp(1, max_window.min(self.window_limit));
    }
}

fn is_busy(error: &ClientError) -> bool {
    let ClientError::Refused(rejected) = error else { return false };
    matches!(rejected.reason, RejectionReason::Node { code: RejectionCode::Busy, .. })
}
