//! The connected clients: their identities and their pending replies.
//!
//! This component applies [backpressure](backlog) to clients that don't keep up with their replies.
//! Every reply passes through here, so it also tracks the memory that replies hold.

mod backlog;
mod denial;
mod outcomes;
mod request_error;
mod requester;
mod slow_replies;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::events::HealthCode;
use raft_model::{LogTime, Time};
use raft_state::machine::checkpoint::FEATURE_LEVEL;
use raft_state::machine::users::Permissions;
use raft_wire::{Consistency, Reply, ReplyBody};

pub(crate) use self::backlog::MAX_PASSING_REPLY_BYTES;
use self::backlog::MAX_UNSENT_BYTES;
pub use self::denial::Denial;
use self::outcomes::{HeldReplies, RequestMetrics};
pub use self::request_error::RequestError;
pub use self::requester::ClientIdentity;
pub use self::requester::{AuthorizeError, Requester};
use self::slow_replies::SlowReplies;
use super::consensus::{ClientId, DownloadKind, DriverOutput, HealthProblem, Outbox, Waiter};

/// The node is low on file descriptors if at most `1 / LOW_DESCRIPTORS_DIVISOR` of those available
/// for clients are free.
const LOW_DESCRIPTORS_DIVISOR: u64 = 10;

/// The number of pending requests at which the node stops reading from a connection.
pub(super) const MAX_PENDING_REQUESTS: usize = 4096;

/// A reply buffer that grew beyond this size isn't reused.
const MAX_REUSED_BUFFER_BYTES: usize = 64 << 10;

/// Downloading a snapshot or the log takes many requests. A connection's requests within this
/// period produce a single audit event.
const DOWNLOAD_AUDIT_PERIOD: Duration = Duration::from_secs(60);

/// A client's read request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRead {
    pub client: ClientId,
    /// The id that the client assigned to the request.
    pub request_id: u64,
    /// When the request arrived.
    pub(crate) received_at: Time,
    pub(crate) deadline: Time,
    pub(crate) consistency: Consistency,
    pub query: Bytes,
    /// Whether the client wants all pages of a scan, one reply for each.
    pub(crate) is_scan: bool,
    /// Whether the read has failed to pass its client's backlog.
    is_large: bool,
    was_parked: bool,
    /// The log time at the first attempt to serve the read. Unless the read is stale, its response
    /// contains no key that had expired by then.
    pub log_time: Option<LogTime>,
}

impl ClientRead {
    pub(crate) const fn new(waiter: Waiter, consistency: Consistency, query: Bytes) -> ClientRead {
        let Waiter { client, request_id, received_at, deadline } = waiter;
        ClientRead {
            client,
            request_id,
            received_at,
            deadline,
            consistency,
            query,
            is_scan: false,
            is_large: false,
            was_parked: false,
            log_time: None,
        }
    }
}

/// Where a client's requests come from.
#[derive(Clone, Debug, Default)]
pub struct ClientOrigin {
    /// How the client has authenticated.
    pub(crate) identity: ClientIdentity,
    pub address: String,
}

/// The connected clients.
#[derive(Debug, Default)]
pub struct Clients {
    /// Whether the connection limit has been reached, so that further clients are rejected.
    is_full: bool,
    /// The number of clients that the file descriptor limit allows, if it is below
    /// `MaxConnections`.
    descriptor_limit: Option<u64>,
    by_id: BTreeMap<ClientId, ClientState>,
    /// The clients whose identity has an [`unrestricted_gate`](ClientIdentity::unrestricted_gate).
    unrestricted_gates: BTreeSet<ClientId>,
    /// The clients with replies to send.
    dirty: Vec<ClientId>,
    /// The clients that have only scan and watch replies to send. They are served after `dirty`.
    dirty_by_streams: Vec<ClientId>,
    /// The total size of all parked queries.
    parked_bytes: usize,
    /// The sum of all [`ClientState::held_bytes`].
    held_bytes: usize,
    /// The requests that were denied in this iteration, for the audit trail.
    denials: Vec<(ClientOrigin, Denial)>,
    write_replies: HeldReplies,
    slow_replies: SlowReplies,
    metrics: RequestMetrics,
}

#[derive(Debug, Default)]
struct ClientState {
    /// The replies encoded in this iteration.
    replies: BytesMut,
    /// Finished chunks that precede `replies`. Used when a reply is too large to copy into that
    /// buffer.
    sealed_chunks: VecDeque<Bytes>,
    /// Whether the client is in one of the lists of clients with replies to send.
    is_dirty: bool,
    pending_requests: usize,
    /// The size of the replies that haven't been written to the socket yet.
    unsent_bytes: usize,
    /// The size of the replies that were added to a backlog, as far as it is still there.
    excess_bytes: usize,
    /// The size of the small replies that have passed since a large one last had its turn.
    passed_bytes: usize,
    sent_bytes: u64,
    /// For each unsent large reply to a read: `sent_bytes` at its end, and when the read arrived.
    large_replies: VecDeque<(u64, Time)>,
    /// The remaining size of large responses that are still being encoded. It also counts towards
    /// parking reads.
    unencoded_bytes: usize,
    /// The lengths of the chunks that [`Clients::take_replies`] has returned, and that aren't fully
    /// written to the socket yet. `chunk_offset` bytes of the first chunk have been written.
    chunk_lens: VecDeque<usize>,
    chunk_offset: usize,
    /// The memory held by the client's replies. A chunk is freed only when its last byte is
    /// written.
    held_bytes: usize,
    /// Whether the client wants to be notified when one of its requests becomes a *suspect*, by
    /// keeping the executor busy for a long time.
    wants_suspect_reports: bool,
    /// Reads that wait until the replies before them are sent.
    parked_reads: VecDeque<ClientRead>,
    /// The size of their queries.
    parked_bytes: usize,
    /// The highest feature level whose responses the client can decode, or `None` for all levels.
    max_feature_level: Option<u32>,
    origin: ClientOrigin,
    /// Whether the client has no TLS, although it or a member is on another host.
    is_exposed: bool,
    /// The user and roles for `origin`, resolved on first use.
    requester: Option<Arc<Requester>>,
    /// The client's last audited download, and when it started.
    last_download: Option<(DownloadKind, Time)>,
}

impl Clients {
    pub fn connect(&mut self, client: ClientId) {
        self.by_id.insert(client, ClientState::default());
    }

    /// Records the highest feature level whose responses the client can decode.
    pub(crate) fn set_feature_level(&mut self, client: ClientId, level: u32) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.max_feature_level = Some(level);
        }
    }

    /// The client's feature level, if it is below this version's. Few clients are that old, and
    /// responses to all other clients need no compatibility check.
    pub(crate) fn limited_feature_level(&self, client: ClientId) -> Option<u32> {
        self.by_id.get(&client)?.max_feature_level.filter(|level| *level < FEATURE_LEVEL)
    }

    pub(crate) fn set_exposed(&mut self, client: ClientId) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.is_exposed = true;
        }
    }

    pub(crate) fn is_exposed(&self, client: ClientId) -> bool {
        self.by_id.get(&client).is_some_and(|state| state.is_exposed)
    }

    pub(crate) fn enable_suspect_reports(&mut self, client: ClientId) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.wants_suspect_reports = true;
        }
    }

    pub(crate) fn wants_suspect_reports(&self, client: ClientId) -> bool {
        self.by_id.get(&client).is_some_and(|state| state.wants_suspect_reports)
    }

    pub fn is_connected(&self, client: ClientId) -> bool {
        self.by_id.contains_key(&client)
    }

    /// Records the identity and address of a client that has authenticated.
    pub(crate) fn set_origin(&mut self, client: ClientId, origin: ClientOrigin) {
        if let Some(state) = self.by_id.get_mut(&client) {
            if origin.identity.unrestricted_gate().is_some() {
                self.unrestricted_gates.insert(client);
            }
            state.origin = origin;
            state.requester = None;
        }
    }

    /// The connections of the gates whose anonymous clients get all of the gate's rights.
    pub(crate) fn unrestricted_gates(&self) -> impl Iterator<Item = &ClientOrigin> {
        self.unrestricted_gates.iter().filter_map(|client| Some(&self.by_id.get(client)?.origin))
    }

    pub fn identity(&self, client: ClientId) -> ClientIdentity {
        self.by_id.get(&client).map(|state| state.origin.identity.clone()).unwrap_or_default()
    }

    pub fn origin(&self, client: ClientId) -> ClientOrigin {
        self.by_id.get(&client).map(|state| state.origin.clone()).unwrap_or_default()
    }

    /// Records that the client is sent a chunk of `download`. Returns whether the audit trail
    /// should treat it as a new download.
    pub(crate) fn record_download(
        &mut self,
        now: Time,
        client: ClientId,
        download: DownloadKind,
    ) -> bool {
        let Some(state) = self.by_id.get_mut(&client) else { return false };
        let is_same_download = |(previous, started_at)| {
            previous == download && now < started_at + DOWNLOAD_AUDIT_PERIOD
        };
        if state.last_download.is_some_and(is_same_download) {
            return false;
        }
        state.last_download = Some((download, now));
        true
    }

    /// Records that a request from this client was denied, in whole or in part.
    pub(crate) fn record_denial(&mut self, client: ClientId, denial: Denial) {
        if let Some(state) = self.by_id.get(&client) {
            self.denials.push((state.origin.clone(), denial));
        }
    }

    pub(crate) fn take_denials(&mut self) -> Vec<(ClientOrigin, Denial)> {
        std::mem::take(&mut self.denials)
    }

    /// Returns the client's user and roles. The result is cached, so `permissions` must be the same
    /// in all calls since the last `Clients::clear_requester_cache`.
    pub fn requester(&mut self, client: ClientId, permissions: &Permissions) -> Arc<Requester> {
        let Some(state) = self.by_id.get_mut(&client) else {
            return Arc::new(Requester::new(&ClientIdentity::Anonymous, permissions));
        };
        let new_requester = || Arc::new(Requester::new(&state.origin.identity, permissions));
        Arc::clone(state.requester.get_or_insert_with(new_requester))
    }

    /// Must be called when users or roles have changed.
    pub(crate) fn clear_requester_cache(&mut self) {
        self.by_id.values_mut().for_each(|state| state.requester = None);
    }

    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.by_id.len()).unwrap_or(u32::MAX)
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) const fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    pub(crate) const fn set_descriptor_limit(&mut self, max_clients: Option<u64>) {
        self.descriptor_limit = max_clients;
    }

    pub(crate) fn health_problem(&self) -> Option<HealthProblem> {
        if self.is_full {
            let message = "the client connection limit is reached (MaxConnections, or the file \
                           descriptor limit of the process): further clients can neither read nor \
                           write here";
            return Some((HealthCode::ClientsFull, message.to_owned()));
        }
        let count = u64::from(self.count());
        let limit = self
            .descriptor_limit
            .filter(|limit| count >= limit - limit / LOW_DESCRIPTORS_DIVISOR)?;
        let message = format!(
            "{count} of the {limit} clients that the file descriptor limit allows are \
             connected: raise the limit (LimitNOFILE, `ulimit -Hn`)"
        );
        Some((HealthCode::FewDescriptors, message))
    }

    /// Counts new requests from the client as pending.
    pub(crate) fn record_requests(&mut self, client: ClientId, count: usize) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.pending_requests += count;
        }
    }

    /// How many more requests the client may have pending.
    pub(crate) fn request_allowance(&self, client: ClientId) -> usize {
        let pending = self.by_id.get(&client).map_or(0, |state| state.pending_requests);
        MAX_PENDING_REQUESTS.saturating_sub(pending)
    }

    /// Removes a disconnected client, and drops its pending replies and parked reads.
    pub(crate) fn remove(&mut self, client: ClientId) {
        if let Some(state) = self.by_id.remove(&client) {
            self.parked_bytes -= state.parked_bytes;
            self.held_bytes -= state.held_bytes;
            self.unrestricted_gates.remove(&client);
        }
    }

    /// Responds to a request. `encode` appends the reply to the client's buffer. Does nothing if
    /// the client has disconnected.
    pub fn reply(&mut self, client: ClientId, encode: impl FnOnce(&mut BytesMut)) {
        self.finish_write_replies();
        self.reply_to_many(client, 1, encode);
    }

    fn reply_to_many(
        &mut self,
        client: ClientId,
        request_count: usize,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        let Some(state) = self.by_id.get_mut(&client) else { return };
        self.held_bytes += state.append_reply(encode);
        state.pending_requests = state.pending_requests.saturating_sub(request_count);
        if !std::mem::replace(&mut state.is_dirty, true) {
            self.dirty.push(client);
        }
    }

    pub(crate) fn reply_body(&mut self, client: ClientId, request_id: u64, body: ReplyBody) {
        self.reply(client, |out| Reply { id: request_id, body }.encode(out));
    }

    /// Responds to a request with frames that are already encoded. Large frames are queued without
    /// copying.
    pub fn reply_with_frames(&mut self, client: ClientId, frames: BytesMut) {
        if frames.len() <= MAX_REUSED_BUFFER_BYTES {
            return self.reply(client, |out| out.unsplit(frames));
        }
        self.finish_write_replies();
        let Some(state) = self.by_id.get_mut(&client) else { return };
        if !state.replies.is_empty() {
            let earlier = state.take_buffer();
            state.sealed_chunks.push_back(earlier);
        }
        state.record_queued(frames.len());
        self.held_bytes += frames.len();
        state.sealed_chunks.push_back(frames.freeze());
        // The empty reply only marks the request as complete.
        self.reply(client, |_| {});
    }

    /// Responds to a request with an error. A permission denial is also recorded for the audit
    /// trail.
    pub fn reject(&mut self, client: ClientId, request_id: u64, error: &RequestError) {
        self.record_if_denial(client, error);
        self.reply(client, |out| error.encode(request_id, out));
    }

    /// Closes a stream (a watch, or a gate's link) with an error. Unlike [`Clients::reject`], this
    /// doesn't count the request as complete, since that happened when the stream was opened. A
    /// denial is recorded in the same way.
    pub fn close_stream(&mut self, client: ClientId, request_id: u64, error: &RequestError) {
        self.record_if_denial(client, error);
        self.send_stream_reply(client, |out| error.encode(request_id, out));
    }

    fn record_if_denial(&mut self, client: ClientId, error: &RequestError) {
        if let RequestError::Denied(denial) = error {
            self.record_denial(client, denial.clone());
        }
    }

    /// Like [`Clients::reply`], but for one of several replies to a request. Returns the length of
    /// the reply.
    pub fn send_stream_reply(
        &mut self,
        client: ClientId,
        encode: impl FnOnce(&mut BytesMut),
    ) -> usize {
        let Some(state) = self.by_id.get_mut(&client) else { return 0 };
        let len = state.append_reply(encode);
        self.held_bytes += len;
        if !std::mem::replace(&mut state.is_dirty, true) {
            self.dirty_by_streams.push(client);
        }
        len
    }

    /// Marks a request with several replies as complete.
    pub fn complete_request(&mut self, client: ClientId) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.pending_requests = state.pending_requests.saturating_sub(1);
        }
    }

    /// Records the start of a large response, of which `bytes` remain to be encoded.
    pub(crate) fn add_unencoded(&mut self, client: ClientId, bytes: usize) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.unencoded_bytes += bytes;
        }
    }

    /// Records that `bytes` of a large response were encoded or dropped.
    pub(crate) fn remove_unencoded(&mut self, client: ClientId, bytes: usize) {
        if let Some(state) = self.by_id.get_mut(&client) {
            state.unencoded_bytes -= bytes;
            state.passed_bytes = 0;
        }
    }

    pub(crate) const fn parked_bytes(&self) -> usize {
        self.parked_bytes
    }

    /// The memory held by the pending replies of all clients.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(crate) fn unsent_bytes(&self, client: ClientId) -> usize {
        self.by_id.get(&client).map_or(0, |state| state.unsent_bytes)
    }

    /// Passes all queued replies to the shell. Returns whether there were any.
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) -> bool {
        let mut had_replies = false;
        while let Some((client, replies)) = self.take_replies() {
            outbox.push_output(DriverOutput::SendToClient { client, replies });
            had_replies = true;
        }
        had_replies
    }

    /// Takes the next chunk of replies from any client that has some.
    pub fn take_replies(&mut self) -> Option<(ClientId, Bytes)> {
        while let Some(client) = self.dirty.pop().or_else(|| self.dirty_by_streams.pop()) {
            if let Some(state) = self.by_id.get_mut(&client) {
                let replies =
                    state.sealed_chunks.pop_front().unwrap_or_else(|| state.take_buffer());
                state.chunk_lens.push_back(replies.len());
                state.is_dirty = !state.sealed_chunks.is_empty() || !state.replies.is_empty();
                if state.is_dirty {
                    self.dirty.push(client);
                }
                return Some((client, replies));
            }
        }
        None
    }
}

impl ClientState {
    /// Appends a reply to the buffer, and returns its length.
    fn append_reply(&mut self, encode: impl FnOnce(&mut BytesMut)) -> usize {
        let old_len = self.replies.len();
        encode(&mut self.replies);
        let len = self.replies.len() - old_len;
        self.record_queued(len);
        len
    }

    const fn record_queued(&mut self, bytes: usize) {
        if self.unsent_bytes >= MAX_UNSENT_BYTES {
            self.excess_bytes += bytes;
        }
        self.unsent_bytes += bytes;
        self.held_bytes += bytes;
    }

    fn take_buffer(&mut self) -> Bytes {
        // Hand over a large buffer instead of reusing it. Otherwise a single large read would pin
        // that memory for as long as the client stays connected.
        if self.replies.len() > MAX_REUSED_BUFFER_BYTES {
            return std::mem::take(&mut self.replies).freeze();
        }
        self.replies.split().freeze()
    }

    /// Records that `bytes` were written to the socket. Returns the total size of the chunks that
    /// this frees.
    fn record_sent(&mut self, bytes: usize) -> usize {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        self.excess_bytes =
            self.excess_bytes.min(self.unsent_bytes.saturating_sub(MAX_UNSENT_BYTES));
        self.sent_bytes += bytes as u64;
        self.chunk_offset += bytes;
        let mut freed_bytes = 0;
        while let Some(&len) = self.chunk_lens.front()
            && len <= self.chunk_offset
        {
            self.chunk_lens.pop_front();
            self.chunk_offset -= len;
            freed_bytes += len;
        }
        // `bytes` may include data that isn't from the driver, such as the hello reply.
        if self.chunk_lens.is_empty() {
            self.chunk_offset = 0;
        }
        self.held_bytes -= freed_bytes;
        freed_bytes
    }
}
