//! The task that answers the requests of a watch stream: to create a watch, to cancel one, or to tell
//! progress.
//!
//! 1. The task takes all requests that have arrived, and waits until the stream's outbox has room.
//! 2. It sends their *checks* to the cluster concurrently. A check is a read that returns the current
//!    revision. For a new watch it also proves that the user may read the keys.
//! 3. It passes the requests to the feed in their order, each with the revision of its check. The feed
//!    puts the answers into the outbox.
//! 4. If a check has failed transiently, the task pauses, and repeats this from that request on.

use std::borrow::Cow;
use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use raft_commands::etcd::Span;
use raft_commands::etcd::problem::{BUSY, Code, FUTURE_REVISION, NO_LEADER, Problem};
use tokio::time::sleep;

use super::feed::{EMPTY_RANGE, Feed, Serial};
use super::keys::Keys;
use super::outbox::{Cancellation, Content, NO_WATCH};
use super::worker::check_access;
use super::{SharedFeed, lock};
use crate::etcd::api::{Call, Messages, Protocol};
use crate::etcd::failure::{RETRY_PAUSE, is_transient};
use crate::etcd::messages::{ResponseHeader, WatchCreateRequest, WatchRequest};

/// The most requests of a stream whose checks are in flight at a time. See [`check_for`].
const MAX_PIPELINED: usize = 256;

pub(super) struct RequestTask {
    call: Call,
    protocol: Protocol,
    stream: Serial,
    /// Whether the task has answered the stream's first request, which is special over JSON.
    has_answered: bool,
}

impl RequestTask {
    pub(super) fn new(call: Call, protocol: Protocol, stream: Serial) -> RequestTask {
        RequestTask { call, protocol, stream, has_answered: false }
    }

    /// Answers the requests in their order, and ends the stream at an error or at `stop`.
    pub(super) async fn serve(
        mut self,
        feed: SharedFeed,
        requests: Messages<WatchRequest>,
        stop: impl Future<Output = Problem>,
    ) {
        let problem = tokio::select! {
            biased;
            problem = stop => problem,
            // After the client's last request `answer_all` returns `Ok`, which doesn't match. The watches
            // then go on until `stop`.
            Err(problem) = self.answer_all(&feed, requests) => problem,
        };
        lock(&feed).end_stream(self.stream, problem);
    }

    async fn answer_all(
        &mut self,
        feed: &SharedFeed,
        requests: Messages<WatchRequest>,
    ) -> Result<(), Problem> {
        let mut chunks = requests.map_ok(with_lowest_key_if_empty).ready_chunks(MAX_PIPELINED);
        while let Some(chunk) = chunks.next().await {
            let mut unanswered = &chunk[..];
            while !unanswered.is_empty() {
                // A client that doesn't read must not be able to pile up answers.
                poll_fn(|context| lock(feed).poll_room(self.stream, context.waker())).await;
                let checks = unanswered.iter().map(|request| check_for(&self.call, request));
                let checks = join_all(checks).await;
                let answered = self.answer_some(&mut lock(feed), unanswered, checks)?;
                unanswered = &unanswered[answered..];
                if !unanswered.is_empty() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    /// Answers requests in order, each with the result of its check. Stops before the first one whose check
    /// has failed transiently and must be retried. Returns how many it has answered.
    fn answer_some(
        &mut self,
        feed: &mut Feed,
        requests: &[Result<WatchRequest, Problem>],
        checks: Vec<Result<ResponseHeader, Problem>>,
    ) -> Result<usize, Problem> {
        for (answered, (request, check)) in requests.iter().zip(checks).enumerate() {
            // A request that can't be read ends the stream, once those before it are answered.
            let request = request.as_ref().map_err(Problem::clone)?;
            let revision = match check {
                Err(problem) if problem.is_outage() && self.call.requires_leader => {
                    return Err(NO_LEADER);
                }
                Err(problem) if is_transient(&problem) => return Ok(answered),
                // A permanent failure refuses a new watch, but ends the stream if it asked for progress.
                Err(problem) => Err(problem),
                Ok(header) => {
                    feed.note_header(&header);
                    Ok(header.revision.cast_unsigned())
                }
            };
            if let Some(create) = &request.create_request {
                self.create(feed, create, revision)?;
            } else if let Some(cancel) = &request.cancel_request {
                feed.cancel(self.stream, cancel.watch_id);
            } else if request.progress_request.is_some() {
                feed.request_progress(self.stream, revision?);
            }
            self.has_answered = true;
        }
        Ok(requests.len())
    }

    /// Creates or refuses a watch. `checked` is the result of its access check: the revision at which the
    /// user could read the keys, or the reason to refuse. If this returns an error, the stream ends.
    fn create(
        &self,
        feed: &mut Feed,
        request: &WatchCreateRequest,
        checked: Result<u64, Problem>,
    ) -> Result<(), Problem> {
        if self.protocol == Protocol::Json && !self.has_answered {
            // A failed check ends the stream, so that the client gets it as an HTTP status.
            return self.create_first_in_json(feed, request, checked?);
        }
        let api = &self.call.api;
        match checked {
            Ok(revision) => feed.create(self.stream, request, revision, api.watches.quota.take()),
            Err(problem) => {
                api.note_refusal(&self.call.user, self.call.address, &problem);
                feed.send(self.stream, NO_WATCH, Content::Refused(reason_of(problem)));
            }
        }
        Ok(())
    }

    /// Creates the first watch of a JSON stream, whose answer decides the HTTP status. So a lack of permits
    /// is an error of the whole stream here, and not a refusal of the watch.
    fn create_first_in_json(
        &self,
        feed: &mut Feed,
        request: &WatchCreateRequest,
        revision: u64,
    ) -> Result<(), Problem> {
        let permit = self.call.api.watches.quota.take().ok_or(BUSY)?;
        match immediate_cancellation(request, revision) {
            Some(cancellation) => {
                feed.send(self.stream, request.watch_id, Content::Created);
                feed.send(self.stream, request.watch_id, Content::Canceled(cancellation));
            }
            None => feed.create(self.stream, request, revision, Some(permit)),
        }
        Ok(())
    }
}

/// As in etcd, an empty key means the lowest one.
fn with_lowest_key_if_empty(mut request: WatchRequest) -> WatchRequest {
    if let Some(create) = &mut request.create_request
        && create.key.is_empty()
    {
        create.key = Bytes::from_static(&[0]);
    }
    request
}

/// Asks the cluster what the answer to a request needs: the current revision, and for a new watch
/// whether the user may read its keys.
async fn check_for(
    call: &Call,
    request: &Result<WatchRequest, Problem>,
) -> Result<ResponseHeader, Problem> {
    match request {
        Ok(WatchRequest { create_request: Some(create), .. }) => {
            let span = Span { key: create.key.clone(), range_end: create.range_end.clone() };
            check_access(call, Some(span)).await
        }
        Ok(WatchRequest { progress_request: Some(_), .. }) => check_access(call, None).await,
        // A cancellation and a malformed request need nothing.
        _ => Ok(ResponseHeader::default()),
    }
}

/// Why the first watch of a JSON client ends as soon as it is created, if it does.
fn immediate_cancellation(request: &WatchCreateRequest, revision: u64) -> Option<Cancellation> {
    if Keys::of(&request.key, &request.range_end).is_none() {
        return Some(Cancellation::because(EMPTY_RANGE.into()));
    }
    // A client asks for a future revision if it saw that revision before the cluster was restored from an
    // older backup. A watch that waited for it would miss the changes until then. "Compacted" makes the
    // client read the keys again.
    let next = revision + 1;
    let is_future = request.start_revision.max(0).cast_unsigned() > next;
    is_future.then_some(Cancellation { compact_revision: next, reason: FUTURE_REVISION.text })
}

/// The reason of a refusal as etcd writes it. The Go client recognises this text, and logs in again.
fn reason_of(Problem { code, text }: Problem) -> Cow<'static, str> {
    match code {
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => {
            format!("rpc error: code = {code:?} desc = {text}").into()
        }
        _ => text,
    }
}
