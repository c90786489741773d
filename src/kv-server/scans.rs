//! Paginated scans. All pages of a scan reflect the state at the same log index, and each page is
//! produced once the client has read the previous ones.
//!
//! [`ScanQueue::start`] sends the first page. If there are more, the scan keeps a copy-on-write
//! clone of the state, from which [`ScanQueue::send_next_page`] continues. While such a clone
//! exists, writes must copy the data that they modify, so [`ScanQueue::abort_expired`] aborts scans that
//! stall or retain too much memory.
//!
//! There are three kinds of scans: a [`Scan`] of keys and values, an [`Inspection`] of several
//! ranges and sessions, and a [`TypedScan`], which is aware of Redis data types.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use raft_commands::redis::typed_scan::TypedScan;
use raft_model::{LogTime, Time};
use raft_server::driver::{ClientId, ClientRead, Clients, RequestError, StreamContext};
use raft_state::kv::live_view::HIDDEN_SKIP_LIMIT;
use raft_state::kv::{
    EmptyPagePolicy, Inspection, InspectionPosition, InspectionProgress, Query, Scan, State,
};
use raft_wire::start_read_part;

/// The maximum number of active scans across all clients.
const MAX_SCANS: usize = 64;

const MAX_SCANS_PER_CLIENT: usize = 8;

/// The maximum size of a page, unless a single key-value pair is larger.
const MAX_PAGE_BYTES: u32 = 256 << 10;

/// How long a scan may retain its clone of the state without sending a page.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);

/// The clones retained by scans may use at most `size of the largest state + EXTRA_STATE_BYTES` of
/// memory.
const EXTRA_STATE_BYTES: u64 = 256 << 20;

/// The cost of visiting a key that doesn't appear in the page (`InspectionProgress::counted`),
/// expressed in reply bytes.
const WORK_PER_COUNTED_KEY: usize = 16;

/// The memory overhead per key, beyond the bytes of the key and its value.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// The scans in progress.
#[derive(Debug, Default)]
pub(crate) struct ScanQueue {
    /// Served round-robin: the front scan gets the next page, and then moves to the back.
    active: VecDeque<ActiveScan>,
}

/// A scan with pages left to send.
#[derive(Debug)]
struct ActiveScan {
    client: ClientId,
    request_id: u64,
    query: Vec<u8>,
    cursor: ScanCursor,
    /// The clone that all pages are read from.
    state: State,
    /// The log time when the scan started. Every page repeats it, along with
    /// `since_leader_contact`.
    log_time: LogTime,
    since_leader_contact: Option<Duration>,
    /// When the scan expires, unless it sends another page.
    expires_at: Time,
    /// The value of [`StreamContext::copied_bytes`], a running estimate of the bytes that
    /// copy-on-write has duplicated, when the scan started.
    copied_bytes_at_start: u64,
}

/// The position at which the next page of a scan starts.
#[derive(Debug)]
pub(super) enum ScanCursor {
    /// The position in a [`Scan`].
    Keys {
        /// The cursor returned with the previous page.
        next_key: Vec<u8>,
        /// How many more keys the client wants.
        remaining_keys: u32,
    },
    /// The position in an [`Inspection`].
    Inspection(InspectionPosition),
    /// A [`TypedScan`] keeps its position in its query, which is replaced after each page by a
    /// query for the remainder.
    Typed,
}

impl ScanQueue {
    /// Whether `client` may start another scan.
    fn has_capacity(&self, client: ClientId) -> bool {
        let client_scan_count = self.active.iter().filter(|scan| scan.client == client).count();
        self.active.len() < MAX_SCANS && client_scan_count < MAX_SCANS_PER_CLIENT
    }

    /// Whether a page can be produced now.
    pub(crate) fn has_work(&self, clients: &Clients) -> bool {
        self.active.iter().any(|scan| clients.can_stream(scan.client))
    }

    /// Removes and returns the next scan whose client is ready for another page.
    fn pop_ready(&mut self, clients: &Clients) -> Option<ActiveScan> {
        let position = self.active.iter().position(|scan| clients.can_stream(scan.client))?;
        self.active.remove(position)
    }

    /// Whether any scan is in progress, and so retains an earlier state.
    pub(crate) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Returns when the next scan expires.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.active.iter().map(|scan| scan.expires_at).min()
    }

    /// Returns an upper bound on the memory of the retained states. Two consecutive states differ
    /// by the bytes that writes copied in between, but by at most `state_bytes`, the size of a
    /// whole state. `copied_bytes` is the current value of [`StreamContext::copied_bytes`].
    fn retained_bytes(&self, copied_bytes: u64, state_bytes: u64) -> u64 {
        // `StreamContext::copied_bytes` is monotonic, so sorting the values orders the states by
        // age.
        let mut counters: Vec<u64> =
            self.active.iter().map(|scan| scan.copied_bytes_at_start).collect();
        counters.push(copied_bytes);
        counters.sort_unstable();
        counters.windows(2).map(|pair| (pair[1] - pair[0]).min(state_bytes)).sum()
    }
}

impl ActiveScan {
    /// Appends a reply with the next page. For every kind of scan, the result reports whether this
    /// was the last page, and estimates the work, in keys, that the page's size doesn't reflect.
    fn encode_page(&mut self, out: &mut BytesMut) -> InspectionProgress {
        let read_index = self.state.applied().index;
        let frame = start_read_part(
            self.request_id,
            read_index,
            self.log_time,
            self.since_leader_contact,
            out,
        );
        // The scan may skip hidden keys (expired, but not deleted yet), which is work that the
        // page's size doesn't reflect. Assume the worst case.
        let max_skipped_keys =
            if self.state.live_view().has_hidden_keys() { HIDDEN_SKIP_LIMIT } else { 0 };
        let progress = match &mut self.cursor {
            ScanCursor::Keys { next_key, remaining_keys } => {
                let Ok(Query::Scan(query)) = Query::decode(&self.query) else {
                    unreachable!("{VALIDATED_ON_ARRIVAL}")
                };
                let max_bytes = query.max_bytes.min(MAX_PAGE_BYTES);
                let scan = Scan { limit: *remaining_keys, max_bytes, ..query.next_page(next_key) };
                // The client waits for further pages anyway, so an empty page is harmless.
                let page_end = self.state.live_view().scan(&scan, EmptyPagePolicy::Allowed, out);
                *remaining_keys -= page_end.keys;
                *next_key = page_end.cursor.unwrap_or_default().to_vec();
                InspectionProgress {
                    is_last: page_end.cursor.is_none() || *remaining_keys == 0,
                    counted: max_skipped_keys,
                }
            }
            ScanCursor::Inspection(position) => {
                let Ok(query) = Inspection::decode(&self.query) else {
                    unreachable!("{VALIDATED_ON_ARRIVAL}")
                };
                self.state.inspect(&query, position, MAX_PAGE_BYTES as usize, out)
            }
            ScanCursor::Typed => {
                let Ok(query) = TypedScan::decode(&self.query) else {
                    unreachable!("{VALIDATED_ON_ARRIVAL}")
                };
                let next_query = query.put_page(&self.state, MAX_PAGE_BYTES, out);
                let is_last = next_query.is_none();
                if let Some(next_query) = next_query {
                    self.query = next_query;
                }
                InspectionProgress { is_last, counted: max_skipped_keys }
            }
        };
        frame.finish(progress.is_last, out);
        progress
    }
}

/// The panic message for a scan query that fails to decode after it was validated.
const VALIDATED_ON_ARRIVAL: &str = "the query was validated on arrival";

/// Returns the cursor for the first page. Fails if `query` isn't a valid scan query.
pub(super) fn initial_cursor(query: &[u8]) -> Result<ScanCursor, RequestError> {
    if Inspection::matches_tag(query) {
        return match Inspection::decode(query) {
            Ok(_) => Ok(ScanCursor::Inspection(InspectionPosition::default())),
            Err(error) => Err(RequestError::Malformed { subject: "inspection", error }),
        };
    }
    if TypedScan::matches_tag(query) {
        let malformed = |error| RequestError::Malformed { subject: "scan", error };
        return TypedScan::decode(query).map(|_| ScanCursor::Typed).map_err(malformed);
    }
    match Query::decode(query) {
        Ok(Query::Scan(scan)) => {
            Ok(ScanCursor::Keys { next_key: scan.cursor().to_vec(), remaining_keys: scan.limit })
        }
        Ok(_) => Err(RequestError::NotAScan),
        Err(error) => Err(RequestError::Malformed { subject: "scan", error }),
    }
}

impl ScanQueue {
    /// Sends the first page of a scan, and retains `state` if there are more pages. Returns the
    /// work done, in reply bytes.
    pub(super) fn start(
        &mut self,
        context: &mut StreamContext<'_>,
        read: &ClientRead,
        since_leader_contact: Option<Duration>,
        state: State,
    ) -> usize {
        let mut scan = ActiveScan {
            client: read.client,
            request_id: read.request_id,
            query: read.query.to_vec(),
            cursor: initial_cursor(&read.query).expect(VALIDATED_ON_ARRIVAL),
            state,
            log_time: read.log_time.expect("a read has a log time by the time it is served"),
            since_leader_contact,
            expires_at: context.now + MAX_IDLE_TIME,
            copied_bytes_at_start: context.copied_bytes,
        };
        let has_capacity = self.has_capacity(read.client);
        // If the client has disconnected, the closure below isn't called, and this initial value
        // ends the scan.
        let mut progress = InspectionProgress { is_last: true, counted: 0 };
        let reply_bytes = context.clients.send_stream_reply(read.client, |out| {
            let start = out.len();
            progress = scan.encode_page(out);
            // A single-page scan retains no state, so the scan limits don't apply to it. For a
            // longer scan over the limit, replace the page with a rejection.
            if !progress.is_last && !has_capacity {
                progress.is_last = true;
                out.truncate(start);
                RequestError::TooManyScans.encode(read.request_id, out);
            }
        });
        if progress.is_last {
            context.clients.complete_request(read.client)
        } else {
            self.active.push_back(scan)
        }
        reply_bytes + progress.counted * WORK_PER_COUNTED_KEY
    }

    /// Sends one page of the next ready scan, and returns the work done, in reply bytes. Returns
    /// `None` if no client is ready for another page.
    pub(super) fn send_next_page(&mut self, context: &mut StreamContext<'_>) -> Option<usize> {
        let mut scan = self.pop_ready(context.clients)?;
        let mut progress = InspectionProgress { is_last: true, counted: 0 };
        let reply_bytes =
            context.clients.send_stream_reply(scan.client, |out| progress = scan.encode_page(out));
        if progress.is_last {
            context.clients.complete_request(scan.client);
            context.defer_drop(scan.state);
        } else {
            scan.expires_at = context.now + MAX_IDLE_TIME;
            self.active.push_back(scan);
        }
        Some(reply_bytes + progress.counted * WORK_PER_COUNTED_KEY)
    }

    /// Aborts the scans that have stalled, and then the oldest ones until the retained states fit
    /// into the memory limit.
    pub(super) fn abort_expired(
        &mut self,
        context: &mut StreamContext<'_>,
        current_state: &State,
        spare_bytes: u64,
    ) {
        // After deletions, a retained state is larger than the current one.
        let size = |state: &State| state.bytes() + state.key_count() * KEY_OVERHEAD_BYTES;
        let retained_sizes = self.active.iter().map(|scan| size(&scan.state));
        let state_bytes = retained_sizes.fold(size(current_state), u64::max);
        let max_bytes = spare_bytes.min(state_bytes + EXTRA_STATE_BYTES);
        let now = context.now;
        while let Some((position, next)) = (self.active.iter().enumerate())
            .min_by_key(|(_, scan)| (scan.expires_at > now, scan.state.applied().index))
        {
            if next.expires_at > now
                && self.retained_bytes(context.copied_bytes, state_bytes) <= max_bytes
            {
                return;
            }
            let scan =
                self.active.remove(position).expect("the position was just found in the queue");
            let index = scan.state.applied().index;
            let error = match &scan.cursor {
                ScanCursor::Keys { next_key: key, .. } => {
                    let next_key = key.escape_ascii().to_string();
                    RequestError::ScanExpiredAtKey { index, next_key }
                }
                ScanCursor::Inspection(_) | ScanCursor::Typed => {
                    RequestError::ScanExpired { index }
                }
            };
            context.clients.reject(scan.client, scan.request_id, &error);
            context.defer_drop(scan.state);
        }
    }

    /// Calls `abort_reason` with the client and query of each scan, and aborts the scan if it
    /// returns an error.
    pub(super) fn abort_matching(
        &mut self,
        context: &mut StreamContext<'_>,
        abort_reason: impl Fn(&mut Clients, ClientId, &[u8]) -> Option<RequestError>,
    ) {
        for scan in std::mem::take(&mut self.active) {
            match abort_reason(context.clients, scan.client, &scan.query) {
                Some(error) => {
                    context.clients.reject(scan.client, scan.request_id, &error);
                    context.defer_drop(scan.state);
                }
                None => self.active.push_back(scan),
            }
        }
    }
}
