//! The task that handles the requests on a watch stream: create, cancel and progress requests.
//!
//! 1. The task takes all requests that have arrived, and waits until the stream's outbox has
//!    capacity.
//! 2. It sends their *checks* to the cluster concurrently. A check is a read that returns the
//!    current revision. For a new watch it also proves that the user may read the keys.
//! 3. It passes the requests in order to the feed, each with the revision of its check. The feed
//!    puts the responses into the outbox.
//! 4. If a check fails with a transient error, the task backs off, and retries from that request
//!    on.

use std::borrow::Cow;
use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use raft_commands::etcd::KeySpan;
use raft_commands::etcd::error::{Code, EtcdError, FUTURE_REVISION, NO_LEADER, TOO_MANY_REQUESTS};
use tokio::time::sleep;

use super::feed::{EMPTY_RANGE, Serial, WatchFeed};
use super::key_range::WatchRange;
use super::outbox::{Cancellation, MessageContent, NO_WATCH_ID};
use super::worker::check_access;
use super::{SharedFeed, lock};
use crate::etcd::api::{CallContext, MessageStream, Protocol};
use crate::etcd::errors::{RETRY_DELAY, is_transient};
use crate::etcd::messages::{ResponseHeader, WatchCreateRequest, WatchRequest};

/// The maximum number of in-flight checks per stream. See [`check_request`].
const MAX_PIPELINED_REQUESTS: usize = 256;

pub(super) struct RequestTask {
    call: CallContext,
    protocol: Protocol,
    /// The stream's key in the feed.
    stream: Serial,
    /// Whether the task has responded to the stream's first request. Over JSON, that response
    /// determines the HTTP status.
    has_responded: bool,
}

impl RequestTask {
    pub(super) fn new(call: CallContext, protocol: Protocol, stream: Serial) -> RequestTask {
        RequestTask { call, protocol, stream, has_responded: false }
    }

    /// Handles the requests in order, and ends the stream on an error or when `stop` resolves.
    pub(super) async fn serve(
        mut self,
        feed: SharedFeed,
        requests: MessageStream<WatchRequest>,
        stop: impl Future<Output = EtcdError>,
    ) {
        let error = tokio::select! {
            biased;
            error = stop => error,
            // After the client's last request, `handle_requests` returns `Ok`, which doesn't match.
            // The watches then continue until `stop` resolves.
            Err(error) = self.handle_requests(&feed, requests) => error,
        };
        lock(&feed).end_stream(self.stream, error);
    }

    async fn handle_requests(
        &mut self,
        feed: &SharedFeed,
        requests: MessageStream<WatchRequest>,
    ) -> Result<(), EtcdError> {
        let mut chunks = requests.map_ok(normalize_empty_key).ready_chunks(MAX_PIPELINED_REQUESTS);
        while let Some(chunk) = chunks.next().await {
            let mut pending = &chunk[..];
            while !pending.is_empty() {
                // A client that doesn't read must not be able to pile up responses.
                poll_fn(|context| lock(feed).poll_capacity(self.stream, context.waker())).await;
                let checks = pending.iter().map(|request| check_request(&self.call, request));
                let checks = join_all(checks).await;
                let handled_count = self.handle_batch(&mut lock(feed), pending, checks)?;
                pending = &pending[handled_count..];
                if !pending.is_empty() {
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Handles requests in order, each with the result of its check. Stops before the first request
    /// whose check failed with a transient error and must be retried. Returns the number of handled
    /// requests.
    fn handle_batch(
        &mut self,
        feed: &mut WatchFeed,
        requests: &[Result<WatchRequest, EtcdError>],
        checks: Vec<Result<ResponseHeader, EtcdError>>,
    ) -> Result<usize, EtcdError> {
        for (handled_count, (request, check)) in requests.iter().zip(checks).enumerate() {
            // A malformed request ends the stream, after the requests before it were handled.
            let request = request.as_ref().map_err(EtcdError::clone)?;
            let revision = match check {
                Err(error) if error.is_outage() && self.call.requires_leader => {
                    return Err(NO_LEADER);
                }
                Err(error) if is_transient(&error) => return Ok(handled_count),
                // A permanent error rejects a create request, but ends the stream for a progress
                // request.
                Err(error) => Err(error),
                Ok(header) => {
                    feed.observe_header(&header);
                    Ok(header.revision.cast_unsigned())
                }
            };
            if let Some(create) = &request.create_request {
                self.create_watch(feed, create, revision)?;
            } else if let Some(cancel) = &request.cancel_request {
                feed.cancel_watch(self.stream, cancel.watch_id);
            } else if request.progress_request.is_some() {
                feed.request_progress(self.stream, revision?);
            }
            self.has_responded = true;
        }
        Ok(requests.len())
    }

    /// Creates or rejects a watch. `check_result` is the revision at which the user could read the
    /// keys, or the reason to reject the watch. If this returns an error, the stream ends.
    fn create_watch(
        &self,
        feed: &mut WatchFeed,
        request: &WatchCreateRequest,
        check_result: Result<u64, EtcdError>,
    ) -> Result<(), EtcdError> {
        if self.protocol == Protocol::Json && !self.has_responded {
            // A failed check ends the stream, so that the client gets it as an HTTP status.
            return self.create_first_json_watch(feed, request, check_result?);
        }
        let api = &self.call.api;
        match check_result {
            Ok(revision) => {
                feed.create_watch(self.stream, request, revision, api.watches.quota.try_acquire())
            }
            Err(error) => {
                api.audit_denial(&self.call.user, self.call.client_addr, &error);
                feed.send(
                    self.stream,
                    NO_WATCH_ID,
                    MessageContent::Rejected(format_cancel_reason(error)),
                );
            }
        }
        Ok(())
    }

    /// Creates the first watch of a JSON stream, whose response determines the HTTP status. So an
    /// exhausted quota fails the whole stream here, instead of rejecting only the watch.
    fn create_first_json_watch(
        &self,
        feed: &mut WatchFeed,
        request: &WatchCreateRequest,
        revision: u64,
    ) -> Result<(), EtcdError> {
        let permit = self.call.api.watches.quota.try_acquire().ok_or(TOO_MANY_REQUESTS)?;
        match immediate_cancellation(request, revision) {
            Some(cancellation) => {
                feed.send(self.stream, request.watch_id, MessageContent::Created);
                feed.send(self.stream, request.watch_id, MessageContent::Canceled(cancellation));
            }
            None => feed.create_watch(self.stream, request, revision, Some(permit)),
        }
        Ok(())
    }
}

/// As in etcd, an empty key means the lowest one.
fn normalize_empty_key(mut request: WatchRequest) -> WatchRequest {
    if let Some(create) = &mut request.create_request
        && create.key.is_empty()
    {
        create.key = Bytes::from_static(&[0]);
    }
    request
}

/// Queries the cluster for what a request needs: the current revision and, for a new watch, whether
/// the user may read its keys.
async fn check_request(
    call: &CallContext,
    request: &Result<WatchRequest, EtcdError>,
) -> Result<ResponseHeader, EtcdError> {
    match request {
        Ok(WatchRequest { create_request: Some(create), .. }) => {
            let span = KeySpan { key: create.key.clone(), range_end: create.range_end.clone() };
            check_access(call, Some(span)).await
        }
        Ok(WatchRequest { progress_request: Some(_), .. }) => check_access(call, None).await,
        // A cancellation and a malformed request need nothing.
        _ => Ok(ResponseHeader::default()),
    }
}

/// Returns the reason, if any, to cancel a JSON client's first watch as soon as it is created.
fn immediate_cancellation(request: &WatchCreateRequest, revision: u64) -> Option<Cancellation> {
    if WatchRange::from_request(&request.key, &request.range_end).is_none() {
        return Some(Cancellation::with_reason(EMPTY_RANGE.into()));
    }
    // A client asks for a future revision if it saw that revision before the cluster was restored from an
    // older backup. A watch that waited for it would miss the changes until then. "Compacted" makes the
    // client read the keys again.
    let next_revision = revision + 1;
    let is_future = request.start_revision.max(0).cast_unsigned() > next_revision;
    is_future.then_some(Cancellation {
        compact_revision: next_revision,
        reason: FUTURE_REVISION.message,
    })
}

/// Formats a rejection reason as etcd does. The Go client recognises this text, and logs in again.
fn format_cancel_reason(EtcdError { code, message, .. }: EtcdError) -> Cow<'static, str> {
    match code {
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => {
            format!("rpc error: code = {code:?} desc = {message}").into()
        }
        _ => message,
    }
}
