//! The task that answers the requests of a stream.

use std::borrow::Cow;
use std::future::poll_fn;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use raft_node::etcd::Span;
use raft_node::etcd::problem::{BUSY, Code, FUTURE_REVISION, NO_LEADER, Problem};
use tokio::time::sleep;

use super::feed::{EMPTY_RANGE, Feed};
use super::index::{Keys, Serial};
use super::outbox::{Body, End, NO_WATCH};
use super::worker::check;
use super::{SharedFeed, lock};
use crate::etcd::api::{Call, Messages, Protocol};
use crate::etcd::failure::{RETRY_PAUSE, is_transient};
use crate::etcd::messages::{ResponseHeader, WatchCreateRequest, WatchRequest};

/// The most requests of a stream for which the cluster is asked at a time.
const MAX_PIPELINED: usize = 256;

pub(super) struct Requests {
    pub(super) call: Call,
    pub(super) protocol: Protocol,
    pub(super) stream: Serial,
    pub(super) has_answered: bool,
}

impl Requests {
    /// Answers the requests in their order.
    pub(super) async fn serve(mut self, feed: SharedFeed, requests: Messages<WatchRequest>) {
        if let Err(problem) = self.answer_all(&feed, requests).await {
            lock(&feed).tell(self.stream, NO_WATCH, Body::Failed(problem));
        }
    }

    async fn answer_all(
        &mut self,
        feed: &SharedFeed,
        requests: Messages<WatchRequest>,
    ) -> Result<(), Problem> {
        let mut chunks = requests.map(|it| it.map(with_key)).ready_chunks(MAX_PIPELINED);
        while let Some(chunk) = chunks.next().await {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                poll_fn(|context| lock(feed).poll_room(self.stream, context.waker())).await;
                let checks = join_all(rest.iter().map(|it| prepare(&self.call, it))).await;
                rest = &rest[self.answer_some(&mut lock(feed), rest, checks)?..];
                if !rest.is_empty() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    /// Answers requests up to the first whose check must be repeated, and returns how many.
    fn answer_some(
        &mut self,
        feed: &mut Feed,
        requests: &[Result<WatchRequest, Problem>],
        checks: Vec<Result<ResponseHeader, Problem>>,
    ) -> Result<usize, Problem> {
        for (count, (request, check)) in requests.iter().zip(checks).enumerate() {
            let request = request.as_ref().map_err(Problem::clone)?;
            let revision = match check {
                Err(problem) if problem.is_outage() && self.call.requires_leader => {
                    return Err(NO_LEADER);
                }
                Err(problem) if is_transient(&problem) => return Ok(count),
                Err(problem) => Err(problem),
                Ok(header) => {
                    feed.saw(header.revision.cast_unsigned(), header.raft_term);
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

    fn create(
        &self,
        feed: &mut Feed,
        request: &WatchCreateRequest,
        revision: Result<u64, Problem>,
    ) -> Result<(), Problem> {
        let (is_json, place) =
            (self.protocol == Protocol::Json, self.call.api.watches.places.take());
        // Over JSON, the status of the answer tells whether the first watch is refused.
        let has_status = is_json && !self.has_answered;
        match revision {
            Err(problem) if has_status => return Err(problem),
            Ok(_) if has_status && place.is_none() => return Err(BUSY),
            Err(problem) => {
                self.call.api.note_refusal(&self.call.user, self.call.address, &problem);
                feed.tell(self.stream, NO_WATCH, Body::Refused(reason_of(problem)));
            }
            Ok(revision) => match end_at_once(request, revision).filter(|_| has_status) {
                Some(end) => {
                    feed.tell(self.stream, request.watch_id, Body::Created);
                    feed.tell(self.stream, request.watch_id, Body::Canceled(end));
                }
                None => feed.create(self.stream, request, revision, place),
            },
        }
        Ok(())
    }
}

/// As in etcd, an empty key means the lowest one.
fn with_key(mut request: WatchRequest) -> WatchRequest {
    if let Some(create) = request.create_request.as_mut().filter(|it| it.key.is_empty()) {
        create.key = Bytes::from_static(&[0]);
    }
    request
}

/// Asks the cluster what the answer to a request needs.
async fn prepare(
    call: &Call,
    request: &Result<WatchRequest, Problem>,
) -> Result<ResponseHeader, Problem> {
    match request {
        Ok(WatchRequest { create_request: Some(create), .. }) => {
            let (key, range_end) = (create.key.clone(), create.range_end.clone());
            check(call, Some(Span { key, range_end })).await
        }
        Ok(WatchRequest { progress_request: Some(_), .. }) => check(call, None).await,
        _ => Ok(ResponseHeader::default()),
    }
}

/// Why the first watch of a JSON client ends as soon as it is created, if it does.
fn end_at_once(request: &WatchCreateRequest, revision: u64) -> Option<End> {
    if Keys::of(&request.key, &request.range_end).is_none() {
        return Some(End { compact_revision: 0, reason: EMPTY_RANGE.into() });
    }
    // The client knows it from before the cluster was restored from a backup, and would miss changes.
    let is_future = request.start_revision.max(0).cast_unsigned() > revision + 1;
    is_future.then(|| End { compact_revision: revision + 1, reason: FUTURE_REVISION.text })
}

/// The reason of a refusal as etcd writes it. By this text the Go client knows to log in again.
fn reason_of(Problem { code, text }: Problem) -> Cow<'static, str> {
    match code {
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => {
            format!("rpc error: code = {code:?} desc = {text}").into()
        }
        _ => text,
    }
}
