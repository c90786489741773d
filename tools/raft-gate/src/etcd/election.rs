//! etcd's Lock and Election services. A lock is an election without a value. In this file, "leader"
//! means the winner of such an election, not the Raft leader.
//!
//! Both services use the same keys as the Go package `concurrency`, so users of the package and of
//! the services can share a name. Each *candidate* puts the key `NAME/LEASE` with its lease, and
//! the key that was created first wins. A [`LeaderKey`] describes any candidate, winner or not; its
//! `rev` is the revision that created the key.
//!
//! A Lock or Campaign call takes these steps, in [`CallContext::run_candidate`]:
//!
//! 1. `prepare_put` grants a lease if the client has none, and builds the key.
//! 2. `enqueue` puts the key, and reads which candidate is first.
//! 3. `wait_for_predecessors` waits until the keys of all earlier candidates are deleted.
//! 4. If the call fails or its client disconnects, `withdraw` deletes the key, which would
//!    otherwise block all later candidates until its lease expires.
//!
//! A client may retry a failed call with the same lease, possibly at another gate. Both calls then
//! share one key, so step 4 must never delete a key on which the other call relies.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use raft_client::SequenceGuard;
use raft_commands::etcd::error::{Code, EtcdError, TIMED_OUT};
use raft_commands::etcd::{EtcdResponse, Request};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::api::{CallContext, MessageStream};
use super::errors::{RETRY_DELAY, is_transient};
use super::messages::{
    CampaignRequest, CampaignResponse, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    Event, EventType, HeaderOnlyResponse, KeyValue, LeaderKey, LeaderRequest, LeaderResponse,
    LeaseGrantRequest, LockRequest, LockResponse, ProclaimRequest, PutRequest, RangeRequest,
    RequestOp, ResponseHeader, ResponseOp, SortOrder, SortTarget, TxnRequest, UnlockRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::retries::RequestSize;
use super::upstream::Upstream;

/// The TTL of the lease that is granted to a candidate without one, as in etcd.
const DEFAULT_LEASE_TTL_SECS: i64 = 60;

/// How long the gate retries each step of deleting the key of a candidate that has left. After
/// that, the key stays until its lease expires.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

// etcd's error messages.
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const NO_LEADER_KEY: &str = "\"leader\" field must be provided";
const SESSION_EXPIRED: &str = "mutex: session is expired";

type Header = Option<ResponseHeader>;

/// The parts of a transaction response that elections need.
struct TxnResult {
    header: Header,
    /// Whether the transaction's comparisons were true.
    succeeded: bool,
    /// For each operation, the key that it has read, if any. No read in this file returns more than one.
    kvs: Vec<Option<KeyValue>>,
}

impl From<EtcdResponse> for TxnResult {
    fn from(EtcdResponse { header, txn, .. }: EtcdResponse) -> TxnResult {
        let txn = txn.unwrap_or_default();
        let take_kv = |response: ResponseOp| response.response_range?.kvs.pop();
        let kvs = txn.responses.into_iter().map(take_kv).collect();
        TxnResult { header, succeeded: txn.succeeded, kvs }
    }
}

/// The put of a candidate's key. It is kept so that the gate can learn its outcome after a timeout.
struct CandidatePut {
    candidate: LeaderKey,
    value: Bytes,
    /// The user's cluster connections, and the session that deduplicates the user's writes.
    upstream: Arc<Upstream>,
    /// The put's sequence number in the upstream's session, set once the put may have been sent.
    /// The cluster caches the response until this is dropped.
    seq: Option<SequenceGuard>,
}

/// A candidate whose key has been put.
struct QueuedCandidate {
    candidate: LeaderKey,
    header: Header,
    /// The revision of the put.
    put_revision: i64,
    /// Whether the key was the oldest in its election right after the put, in which case the
    /// candidate has won.
    is_first: bool,
}

impl QueuedCandidate {
    fn new(mut candidate: LeaderKey, response: EtcdResponse) -> QueuedCandidate {
        let TxnResult { header, mut kvs, .. } = response.into();
        // The transaction in `enqueue` ends with two reads: the candidate's own key, and the oldest
        // key.
        let oldest_kv = kvs.pop().flatten().unwrap_or_default();
        let candidate_kv = kvs.pop().flatten().unwrap_or_default();
        candidate.rev = candidate_kv.create_revision;
        let is_first = oldest_kv.create_revision == candidate.rev;
        QueuedCandidate { candidate, header, put_revision: candidate_kv.mod_revision, is_first }
    }
}

impl CallContext {
    pub(super) async fn lock(&self, request: LockRequest) -> Result<LockResponse, EtcdError> {
        let LockRequest { name, lease } = request;
        let request = CampaignRequest { name, lease, value: Bytes::new() };
        let CampaignResponse { header, leader } = self.acquire(request, SESSION_EXPIRED).await?;
        Ok(LockResponse { header, key: leader.unwrap_or_default().key })
    }

    pub(super) async fn unlock(
        &self,
        request: UnlockRequest,
    ) -> Result<HeaderOnlyResponse, EtcdError> {
        let response = self.execute(Request::from_operation(delete_op(&request.key))).await?;
        Ok(HeaderOnlyResponse { header: response.header })
    }

    pub(super) async fn campaign(
        &self,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, EtcdError> {
        self.acquire(request, NOT_LEADER).await
    }

    pub(super) async fn proclaim(
        &self,
        request: ProclaimRequest,
    ) -> Result<HeaderOnlyResponse, EtcdError> {
        let leader = request.leader.ok_or_else(|| election_error(NO_LEADER_KEY))?;
        let TxnResult { header, succeeded, .. } =
            self.execute_if_candidate(&leader, put_op(&leader, request.value)).await?;
        if succeeded { Ok(HeaderOnlyResponse { header }) } else { Err(election_error(NOT_LEADER)) }
    }

    pub(super) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, EtcdError> {
        let response = self.current_leader(&request.name).await?;
        if response.kv.is_some() { Ok(response) } else { Err(election_error(NO_LEADER)) }
    }

    pub(super) async fn resign(
        &self,
        request: ProclaimRequest,
    ) -> Result<HeaderOnlyResponse, EtcdError> {
        let leader = request.leader.ok_or_else(|| election_error(NO_LEADER_KEY))?;
        let result = self.execute_if_candidate(&leader, delete_op(&leader.key)).await?;
        Ok(HeaderOnlyResponse { header: result.header })
    }

    /// Streams each leader of an election, and each value that it proclaims.
    pub(super) fn observe(self, request: LeaderRequest) -> MessageStream<LeaderResponse> {
        let for_each_leader = stream::repeat((self, request.name));
        for_each_leader.then(|(call, name)| call.observe_one_leader(name)).try_flatten().boxed()
    }

    /// Waits for a leader. The returned stream yields the leader's key and each later value, and
    /// ends when the key is deleted.
    async fn observe_one_leader(
        self,
        name: Bytes,
    ) -> Result<MessageStream<LeaderResponse>, EtcdError> {
        let initial_response = self.retry_during_outage(|| self.wait_for_leader(&name)).await?;
        // There is no key only if the watch was compacted. `observe` then starts over with a new read.
        let Some(leader) = &initial_response.kv else { return Ok(stream::empty().boxed()) };
        let proclamations = self
            .watch_events(single_key_range(&leader.key), &initial_response.header)
            .try_take_while(|(_, event)| ready(Ok(event.r#type() == EventType::Put)))
            .map_ok(|(header, event)| LeaderResponse { header, kv: event.kv });
        Ok(stream::iter([Ok(initial_response)]).chain(proclamations).boxed())
    }

    /// Puts a candidate's key, and waits until it is the oldest. `lost_message` is the error
    /// message if the key is deleted in the meantime.
    async fn acquire(
        &self,
        request: CampaignRequest,
        lost_message: &'static str,
    ) -> Result<CampaignResponse, EtcdError> {
        // This future is dropped when the client cancels, but the key must still be deleted then,
        // so the work runs in a separate task. If that task had the client's deadline, it would
        // keep retrying the put for a client that has disconnected.
        let call = CallContext { deadline: None, ..self.clone() };
        let (response_tx, response_rx) = oneshot::channel();
        // Shutdown waits until these permits are released.
        let permit = self.api.candidates.try_acquire();
        tokio::spawn(async move {
            call.run_candidate(request, lost_message, response_tx).await;
            drop(permit);
        });
        response_rx.await.unwrap_or(Err(TIMED_OUT))
    }

    /// Runs a Lock or Campaign call, and sends the result to `response_tx`. Afterwards deletes the
    /// key, unless the candidate has won and the client was still waiting for the result.
    async fn run_candidate(
        &self,
        request: CampaignRequest,
        lost_message: &'static str,
        mut response_tx: oneshot::Sender<Result<CampaignResponse, EtcdError>>,
    ) {
        let mut candidate_put = match self.prepare_put(request).await {
            Ok(candidate_put) => candidate_put,
            Err(error) => {
                let _ = response_tx.send(Err(error));
                return;
            }
        };
        let enqueued = match self.enqueue(&mut candidate_put).await {
            Ok(enqueued) => enqueued,
            Err(error) => {
                let may_have_put = error == TIMED_OUT;
                let _ = response_tx.send(Err(error));
                if may_have_put {
                    self.roll_back_timed_out_put(candidate_put).await;
                }
                return;
            }
        };
        // A session has a limited window of sequence numbers. Holding the put's number during the
        // wait would stall that window, and with it the user's later writes.
        drop(candidate_put);

        let QueuedCandidate { candidate, header, put_revision, is_first } = enqueued;
        let outcome = if is_first {
            Ok(header)
        } else {
            tokio::select! {
                biased;
                // Nobody reads this error. It only leads to the withdrawal below.
                () = response_tx.closed() => Err(TIMED_OUT),
                result = self.retry_during_outage(|| self.wait_for_predecessors(&candidate, lost_message)) => result,
            }
        };
        let has_lost = outcome.is_err();
        let response =
            outcome.map(|header| CampaignResponse { header, leader: Some(candidate.clone()) });
        let is_client_gone = response_tx.send(response).is_err();
        if has_lost || is_client_gone {
            self.withdraw(&candidate, put_revision).await;
        }
    }

    /// Builds the candidate's key. If the request has no lease, grants one first.
    async fn prepare_put(&self, request: CampaignRequest) -> Result<CandidatePut, EtcdError> {
        let CampaignRequest { name, mut lease, value } = request;
        if lease == 0 {
            let grant = LeaseGrantRequest { ttl: DEFAULT_LEASE_TTL_SECS, id: 0 };
            lease = self.lease_grant(grant).await?.id;
        }
        // Go formats a negative hexadecimal number with a sign, not as its two's complement.
        let sign = if lease < 0 { "-" } else { "" };
        let key = [&name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into();
        // `rev` is known only after the put.
        let candidate = LeaderKey { name, key, rev: 0, lease };
        Ok(CandidatePut { candidate, value, upstream: self.upstream().await?, seq: None })
    }

    /// Puts a candidate's key. If the key exists, it keeps its creation revision, and so its place in the
    /// queue.
    async fn enqueue(
        &self,
        candidate_put: &mut CandidatePut,
    ) -> Result<QueuedCandidate, EtcdError> {
        let CandidatePut { candidate, value, upstream, seq } = candidate_put;
        // Without the values, the response is small enough for the session to cache.
        let get_key = |range| get_op(RangeRequest { keys_only: true, ..range });
        let get_candidate = get_key(single_key_range(&candidate.key));
        let get_oldest = get_key(candidate_range(&candidate.name, SortOrder::Ascend));
        let success = vec![put_op(candidate, std::mem::take(value)), get_candidate, get_oldest];
        let txn = Some(TxnRequest { success, ..TxnRequest::default() });
        let request = Request { txn, ..Request::default() };
        let response = self.execute_write(upstream, &request, seq, RequestSize::Small).await?;
        Ok(QueuedCandidate::new(candidate.clone(), response))
    }

    /// Finds out whether a put that has timed out has created its key, and if so deletes the key.
    ///
    /// Reading the key would be inconclusive: the client may have created it by retrying the call
    /// at another gate. So this fetches the put's cached response from the session.
    async fn roll_back_timed_out_put(
        &self,
        CandidatePut { candidate, upstream, seq, .. }: CandidatePut,
    ) {
        // Without a sequence number, the put was never sent.
        let Some(seq) = seq else { return };
        // `resolve_write` returns the put's response, or else ensures that the put never takes
        // effect.
        let response = retry_cleanup(|| self.resolve_write(&upstream, &seq)).await;
        drop(seq);
        // An empty response means that the put had no effect.
        let Some(response) = response.filter(|response| response.txn.is_some()) else { return };
        let QueuedCandidate { candidate, put_revision, .. } =
            QueuedCandidate::new(candidate, response);
        let has_created_key = put_revision == candidate.rev;
        if has_created_key {
            self.withdraw(&candidate, put_revision).await;
        }
    }

    /// Waits until no earlier candidate is left. Each candidate watches only the one just before it, so a
    /// deletion wakes only one of them.
    async fn wait_for_predecessors(
        &self,
        candidate: &LeaderKey,
        lost_message: &'static str,
    ) -> Result<Header, EtcdError> {
        let newest = candidate_range(&candidate.name, SortOrder::Descend);
        let predecessor_range = RangeRequest { max_create_revision: candidate.rev - 1, ..newest };
        loop {
            let TxnResult { header, succeeded, mut kvs } =
                self.execute_if_candidate(candidate, get_op(predecessor_range.clone())).await?;
            if !succeeded {
                return Err(election_error(lost_message));
            }
            let Some(predecessor) = kvs.pop().flatten() else { return Ok(header) };
            // The predecessor may leave without having won, so the loop then looks for an earlier one.
            self.next_event(single_key_range(&predecessor.key), &header, EventType::Delete).await?;
        }
    }

    /// Deletes the key that this call has put at `put_revision`, unless the client may hold the lock through
    /// another call with the same lease. The key stays in two cases:
    ///
    /// - A later call has put it again.
    /// - An earlier call has created it, and it is the oldest, so that call may have won.
    async fn withdraw(&self, candidate: &LeaderKey, put_revision: i64) {
        let mut deletion = delete_op(&candidate.key);
        let has_created_key = put_revision == candidate.rev;
        if !has_created_key {
            let RangeRequest { key, range_end, .. } =
                candidate_range(&candidate.name, SortOrder::Ascend);
            // This is true if no key in the election was created before the candidate's.
            let is_first = Compare {
                target: CompareTarget::Create.into(),
                result: CompareResult::Greater.into(),
                key,
                range_end,
                create_revision: candidate.rev - 1,
                ..Compare::default()
            };
            let txn = TxnRequest {
                compare: vec![is_first],
                success: Vec::new(),
                failure: vec![deletion],
            };
            deletion = RequestOp { request_txn: Some(txn), ..RequestOp::default() };
        }
        let is_unchanged = Compare {
            target: CompareTarget::Mod.into(),
            key: candidate.key.clone(),
            mod_revision: put_revision,
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![is_unchanged],
            success: vec![deletion],
            failure: Vec::new(),
        };
        retry_cleanup(|| self.execute_txn(txn.clone())).await;
    }

    /// Reads the current leader. The response has no key if there is no candidate.
    async fn current_leader(&self, name: &[u8]) -> Result<LeaderResponse, EtcdError> {
        let success = vec![get_op(candidate_range(name, SortOrder::Ascend))];
        let mut result = self.execute_txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(LeaderResponse { header: result.header, kv: result.kvs.pop().flatten() })
    }

    /// Reads the current leader, or waits for the first candidate. The response lacks a key only if
    /// the watch was compacted.
    async fn wait_for_leader(&self, name: &[u8]) -> Result<LeaderResponse, EtcdError> {
        let current = self.current_leader(name).await?;
        if current.kv.is_some() {
            return Ok(current);
        }
        let candidates = candidate_range(name, SortOrder::Ascend);
        let next = self.next_event(candidates, &current.header, EventType::Put).await?;
        Ok(next.map_or(current, |(header, event)| LeaderResponse { header, kv: event.kv }))
    }

    /// Retries `attempt` while it fails with a transient error, unless the client has set
    /// `hasleader` to get the error instead.
    async fn retry_during_outage<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, EtcdError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        loop {
            match attempt().await {
                Err(error) if is_transient(&error) && !self.requires_leader => {}
                result => return result,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Executes an operation if the candidate's key still has its original creation revision.
    async fn execute_if_candidate(
        &self,
        candidate: &LeaderKey,
        operation: RequestOp,
    ) -> Result<TxnResult, EtcdError> {
        let compare = vec![Compare {
            target: CompareTarget::Create.into(),
            key: candidate.key.clone(),
            create_revision: candidate.rev,
            ..Compare::default()
        }];
        self.execute_txn(TxnRequest { compare, success: vec![operation], failure: Vec::new() })
            .await
    }

    async fn execute_txn(&self, txn: TxnRequest) -> Result<TxnResult, EtcdError> {
        Ok(self.execute(Request { txn: Some(txn), ..Request::default() }).await?.into())
    }

    /// Waits for an event of this kind after the revision in `after`. Returns `None` if the watch
    /// is compacted.
    async fn next_event(
        &self,
        keys: RangeRequest,
        after: &Header,
        kind: EventType,
    ) -> Result<Option<(Header, Event)>, EtcdError> {
        let events = self.watch_events(keys, after);
        events.try_filter(|(_, event)| ready(event.r#type() == kind)).try_next().await
    }

    /// Watches keys from just after the revision of `after`. Each event comes with a header that has its own
    /// revision. The stream ends without an error if the watch is compacted.
    fn watch_events(&self, keys: RangeRequest, after: &Header) -> MessageStream<(Header, Event)> {
        let create_request = Some(WatchCreateRequest {
            key: keys.key,
            range_end: keys.range_end,
            start_revision: after.as_ref().map_or(0, |header| header.revision + 1),
            ..WatchCreateRequest::default()
        });
        let request = WatchRequest { create_request, ..WatchRequest::default() };
        let should_continue = |response: &WatchResponse| {
            ready(match response {
                WatchResponse { canceled: false, .. } => Ok(true),
                WatchResponse { compact_revision: 0, cancel_reason, .. } => {
                    Err(EtcdError::new(Code::Unavailable, cancel_reason.clone()))
                }
                // The watch was compacted. The caller reads the keys again.
                _ => Ok(false),
            })
        };
        let to_event_stream = |WatchResponse { header, events, .. }| {
            stream::iter(events).map(move |event: Event| {
                let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                Ok((header.clone().map(|header| ResponseHeader { revision, ..header }), event))
            })
        };
        let responses = self.clone().watch(stream::iter([Ok(request)]).boxed());
        responses.try_take_while(should_continue).map_ok(to_event_stream).try_flatten().boxed()
    }
}

/// Retries a step of a withdrawal while the cluster is unavailable. Returns `None` if the step
/// doesn't succeed.
async fn retry_cleanup<T, F>(attempt: impl Fn() -> F) -> Option<T>
where
    F: Future<Output = Result<T, EtcdError>>,
{
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    while Instant::now() < deadline {
        match attempt().await {
            Err(error) if is_transient(&error) => sleep(RETRY_DELAY).await,
            result => return result.ok(),
        }
    }
    None
}

fn election_error(message: &'static str) -> EtcdError {
    EtcdError::new(Code::Unknown, message)
}

fn single_key_range(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

/// Builds a request for one candidate of an election: the oldest with `Ascend`, the newest with
/// `Descend`.
fn candidate_range(name: &[u8], order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        // The byte after `/`.
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn get_op(range: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}

fn put_op(candidate: &LeaderKey, value: Bytes) -> RequestOp {
    let key = candidate.key.clone();
    let put = PutRequest { key, value, lease: candidate.lease, ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

fn delete_op(key: &Bytes) -> RequestOp {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// An isolated gate rejects calls at once.
    #[tokio::test]
    async fn cleanup_outlasts_many_immediate_rejections() {
        let attempts = Cell::new(0);
        let attempt = || {
            attempts.set(attempts.get() + 1);
            let rejection = EtcdError::new(Code::Unavailable, "no leader");
            ready(if attempts.get() > 12 { Ok(()) } else { Err(rejection) })
        };
        assert_eq!(retry_cleanup(attempt).await, Some(()));
    }
}
