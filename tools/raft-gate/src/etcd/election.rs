//! The services Lock and Election. They use keys as the Go package `concurrency` does, so both can share a
//! name: each candidate puts `NAME/LEASE` with its lease, and the key that was created first wins.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use raft_node::client::Number;
use raft_node::etcd::problem::{Code, Problem, TIMED_OUT};
use raft_node::etcd::{Answer, Request};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::api::{Call, Messages};
use super::failure::{RETRY_PAUSE, is_transient};
use super::messages::{
    CampaignRequest, CampaignResponse, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    Event, EventType, Headed, KeyValue, LeaderKey, LeaderRequest, LeaderResponse,
    LeaseGrantRequest, LockRequest, LockResponse, ProclaimRequest, PutRequest, RangeRequest,
    RequestOp, ResponseHeader, ResponseOp, SortOrder, SortTarget, TxnRequest, UnlockRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::retries::Size;
use super::upstream::Upstream;

/// The lease of a candidate that names none, as in etcd.
const DEFAULT_LEASE_SECONDS: i64 = 60;

/// How often the gate tries to delete the key of a candidate that has left. Else its lease does that.
const MAX_WITHDRAWALS: usize = 10;

/// The texts of etcd.
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const NO_LEADER_KEY: &str = "\"leader\" field must be provided";
const EXPIRED: &str = "mutex: session is expired";

type Header = Option<ResponseHeader>;

/// What a transaction has answered.
struct TxnResult {
    header: Header,
    succeeded: bool,
    /// The first key that each operation has read.
    found: Vec<Option<KeyValue>>,
}

impl From<Answer> for TxnResult {
    fn from(Answer { header, txn, .. }: Answer) -> TxnResult {
        let txn = txn.unwrap_or_default();
        let key_of = |response: ResponseOp| response.response_range?.kvs.pop();
        let found = txn.responses.into_iter().map(key_of).collect();
        TxnResult { header, succeeded: txn.succeeded, found }
    }
}

/// The put of a candidate's key.
struct Attempt {
    candidate: LeaderKey,
    value: Bytes,
    upstream: Arc<Upstream>,
    /// Its number in the session, once it may have been sent.
    number: Option<Number>,
}

/// A candidate whose key a call has put.
struct Enqueued {
    candidate: LeaderKey,
    header: Header,
    /// The revision of that put. It is the candidate's own if the put has created the key.
    put_at: i64,
    is_first: bool,
}

impl Enqueued {
    fn new(mut candidate: LeaderKey, answer: Answer) -> Enqueued {
        let TxnResult { header, mut found, .. } = answer.into();
        // `Call::enqueue` reads the candidate's own key, and then the first one.
        let first = found.pop().flatten().unwrap_or_default();
        let own = found.pop().flatten().unwrap_or_default();
        candidate.rev = own.create_revision;
        let is_first = first.create_revision == candidate.rev;
        Enqueued { candidate, header, put_at: own.mod_revision, is_first }
    }
}

impl Call {
    pub(super) async fn lock(&self, request: LockRequest) -> Result<LockResponse, Problem> {
        let LockRequest { name, lease } = request;
        let request = CampaignRequest { name, lease, value: Bytes::new() };
        let CampaignResponse { header, leader } = self.compete(request, EXPIRED).await?;
        Ok(LockResponse { header, key: leader.unwrap_or_default().key })
    }

    pub(super) async fn unlock(&self, request: UnlockRequest) -> Result<Headed, Problem> {
        let answer = self.execute(Request::of(delete(&request.key))).await?;
        Ok(Headed { header: answer.header })
    }

    pub(super) async fn campaign(
        &self,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Problem> {
        self.compete(request, NOT_LEADER).await
    }

    pub(super) async fn proclaim(&self, request: ProclaimRequest) -> Result<Headed, Problem> {
        let leader = request.leader.ok_or_else(|| problem(NO_LEADER_KEY))?;
        let TxnResult { header, succeeded, .. } =
            self.if_still_candidate(&leader, put(&leader, request.value)).await?;
        if succeeded { Ok(Headed { header }) } else { Err(problem(NOT_LEADER)) }
    }

    pub(super) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, Problem> {
        let first = self.first(&request.name).await?;
        if first.kv.is_some() { Ok(first) } else { Err(problem(NO_LEADER)) }
    }

    pub(super) async fn resign(&self, request: ProclaimRequest) -> Result<Headed, Problem> {
        let leader = request.leader.ok_or_else(|| problem(NO_LEADER_KEY))?;
        let result = self.if_still_candidate(&leader, delete(&leader.key)).await?;
        Ok(Headed { header: result.header })
    }

    /// Tells each leader, and each value that it proclaims.
    pub(super) fn observe(self, request: LeaderRequest) -> Messages<LeaderResponse> {
        let reigns = stream::repeat((self, request.name));
        reigns.then(|(call, name)| call.observe_reign(name)).try_flatten().boxed()
    }

    /// Waits for a leader. The result tells it and its later values, until its key is deleted.
    async fn observe_reign(self, name: Bytes) -> Result<Messages<LeaderResponse>, Problem> {
        let first = self.patiently(|| self.first_or_next(&name)).await?;
        // The watch has missed changes. The next reign begins with another read.
        let Some(leader) = &first.kv else { return Ok(stream::empty().boxed()) };
        let proclaimed = self
            .changes(only(&leader.key), &first.header)
            .try_take_while(|(_, event)| ready(Ok(event.r#type() == EventType::Put)))
            .map_ok(|(header, event)| LeaderResponse { header, kv: event.kv });
        Ok(stream::iter([Ok(first)]).chain(proclaimed).boxed())
    }

    /// Puts a candidate's key, and waits until it is the first. `lost` is the error if the key is deleted
    /// meanwhile. It takes a task of its own to delete the key after the client has left.
    async fn compete(
        &self,
        request: CampaignRequest,
        lost: &'static str,
    ) -> Result<CampaignResponse, Problem> {
        // The task outlives a client that cancels, and must not go on sending for it.
        let call = Call { deadline: None, ..self.clone() };
        let (client, answer) = oneshot::channel();
        // A gate that stops waits for these permits.
        let permit = self.api.candidates.take();
        tokio::spawn(async move {
            call.run_candidate(request, lost, client).await;
            drop(permit);
        });
        answer.await.unwrap_or(Err(TIMED_OUT))
    }

    /// Answers the client, and then deletes the key unless the client knows that it has won.
    async fn run_candidate(
        &self,
        request: CampaignRequest,
        lost: &'static str,
        mut client: oneshot::Sender<Result<CampaignResponse, Problem>>,
    ) {
        let mut attempt = match self.prepare(request).await {
            Ok(attempt) => attempt,
            Err(problem) => {
                let _ = client.send(Err(problem));
                return;
            }
        };
        let enqueued = match self.enqueue(&mut attempt).await {
            Ok(enqueued) => enqueued,
            Err(problem) => {
                let may_have_put = problem == TIMED_OUT;
                let _ = client.send(Err(problem));
                if may_have_put {
                    self.take_back(attempt).await;
                }
                return;
            }
        };
        // Its number would hold up the user's later changes.
        drop(attempt);

        let Enqueued { candidate, header, put_at, is_first } = enqueued;
        let won = if is_first {
            Ok(header)
        } else {
            tokio::select! {
                biased;
                () = client.closed() => Err(TIMED_OUT),
                won = self.patiently(|| self.await_turn(&candidate, lost)) => won,
            }
        };
        let has_lost = won.is_err();
        let response =
            won.map(|header| CampaignResponse { header, leader: Some(candidate.clone()) });
        let has_left = client.send(response).is_err();
        if has_lost || has_left {
            self.withdraw(&candidate, put_at).await;
        }
    }

    async fn prepare(&self, request: CampaignRequest) -> Result<Attempt, Problem> {
        let CampaignRequest { name, mut lease, value } = request;
        if lease == 0 {
            let grant = LeaseGrantRequest { ttl: DEFAULT_LEASE_SECONDS, id: 0 };
            lease = self.lease_grant(grant).await?.id;
        }
        // Go writes a negative number in hexadecimal with a sign, not as its complement.
        let sign = if lease < 0 { "-" } else { "" };
        let key = [&name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into();
        let candidate = LeaderKey { name, key, rev: 0, lease };
        Ok(Attempt { candidate, value, upstream: self.upstream().await?, number: None })
    }

    /// Puts a candidate's key. One that exists keeps its place.
    async fn enqueue(&self, attempt: &mut Attempt) -> Result<Enqueued, Problem> {
        let Attempt { candidate, value, upstream, number } = attempt;
        // Without the values, the answer is short enough for the session to remember it.
        let get_key = |range| get(RangeRequest { keys_only: true, ..range });
        let own = get_key(only(&candidate.key));
        let first = get_key(by_creation(&candidate.name, SortOrder::Ascend));
        let success = vec![put(candidate, std::mem::take(value)), own, first];
        let txn = Some(TxnRequest { success, ..TxnRequest::default() });
        let request = Request { txn, ..Request::default() };
        let answer = self.change(upstream, &request, number, Size::Small).await?;
        Ok(Enqueued::new(candidate.clone(), answer))
    }

    /// Deletes the key of a put that has timed out, if that has created it. Only the put's answer tells
    /// it from one with which the client meanwhile waits for the lock at another gate, or holds it.
    async fn take_back(&self, Attempt { candidate, upstream, number, .. }: Attempt) {
        // Without a number, it was never sent.
        let Some(number) = number else { return };
        let answer = persistently(|| self.settle(&upstream, &number)).await;
        drop(number);
        // An empty answer says that the put has had no effect.
        let Some(answer) = answer.filter(|answer| answer.txn.is_some()) else { return };
        let Enqueued { candidate, put_at, .. } = Enqueued::new(candidate, answer);
        let has_created_key = put_at == candidate.rev;
        if has_created_key {
            self.withdraw(&candidate, put_at).await;
        }
    }

    /// Waits until no earlier candidate is left. Each watches only the one before it.
    async fn await_turn(
        &self,
        candidate: &LeaderKey,
        lost: &'static str,
    ) -> Result<Header, Problem> {
        let last = by_creation(&candidate.name, SortOrder::Descend);
        let before = RangeRequest { max_create_revision: candidate.rev - 1, ..last };
        loop {
            let TxnResult { header, succeeded, mut found } =
                self.if_still_candidate(candidate, get(before.clone())).await?;
            if !succeeded {
                return Err(problem(lost));
            }
            let Some(predecessor) = found.pop().flatten() else { return Ok(header) };
            self.next_change(only(&predecessor.key), &header, EventType::Delete).await?;
        }
    }

    /// Deletes a candidate's key, unless the client may hold the lock by another call with the same lease:
    /// one that has put the key later, or one that has created it, if it is the first.
    async fn withdraw(&self, candidate: &LeaderKey, put_at: i64) {
        let mut deletion = delete(&candidate.key);
        let has_created_key = put_at == candidate.rev;
        if !has_created_key {
            let RangeRequest { key, range_end, .. } =
                by_creation(&candidate.name, SortOrder::Ascend);
            // It holds if no key of the name was created before the candidate's.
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
            mod_revision: put_at,
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![is_unchanged],
            success: vec![deletion],
            failure: Vec::new(),
        };
        persistently(|| self.transact(txn.clone())).await;
    }

    /// The candidate that leads, if there is one.
    async fn first(&self, name: &[u8]) -> Result<LeaderResponse, Problem> {
        let success = vec![get(by_creation(name, SortOrder::Ascend))];
        let mut outcome = self.transact(TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(LeaderResponse { header: outcome.header, kv: outcome.found.pop().flatten() })
    }

    /// The same, but it waits for one. There is none if the watch has missed changes.
    async fn first_or_next(&self, name: &[u8]) -> Result<LeaderResponse, Problem> {
        let first = self.first(name).await?;
        if first.kv.is_some() {
            return Ok(first);
        }
        let all = by_creation(name, SortOrder::Ascend);
        let next = self.next_change(all, &first.header, EventType::Put).await?;
        Ok(next.map_or(first, |(header, event)| LeaderResponse { header, kv: event.kv }))
    }

    /// Repeats an attempt until the cluster answers, unless the client prefers an error.
    async fn patiently<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, Problem>>,
    {
        loop {
            match attempt().await {
                Err(problem) if is_transient(&problem) && !self.requires_leader => {}
                ended => return ended,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Carries out an operation if the candidate's key still is the one that it has created.
    async fn if_still_candidate(
        &self,
        candidate: &LeaderKey,
        operation: RequestOp,
    ) -> Result<TxnResult, Problem> {
        let compare = vec![Compare {
            target: CompareTarget::Create.into(),
            key: candidate.key.clone(),
            create_revision: candidate.rev,
            ..Compare::default()
        }];
        self.transact(TxnRequest { compare, success: vec![operation], failure: Vec::new() }).await
    }

    async fn transact(&self, txn: TxnRequest) -> Result<TxnResult, Problem> {
        Ok(self.execute(Request { txn: Some(txn), ..Request::default() }).await?.into())
    }

    /// Waits for a change of this kind. `None` if the cluster no longer knows the changes.
    async fn next_change(
        &self,
        keys: RangeRequest,
        after: &Header,
        kind: EventType,
    ) -> Result<Option<(Header, Event)>, Problem> {
        let changes = self.changes(keys, after);
        changes.try_filter(|(_, event)| ready(event.r#type() == kind)).try_next().await
    }

    /// The changes of keys after an answer, each with its revision in the header. They end if the cluster
    /// no longer knows them.
    fn changes(&self, keys: RangeRequest, after: &Header) -> Messages<(Header, Event)> {
        let create_request = Some(WatchCreateRequest {
            key: keys.key,
            range_end: keys.range_end,
            start_revision: after.as_ref().map_or(0, |header| header.revision + 1),
            ..WatchCreateRequest::default()
        });
        let request = WatchRequest { create_request, ..WatchRequest::default() };
        let goes_on = |response: &WatchResponse| {
            ready(match response {
                WatchResponse { canceled: false, .. } => Ok(true),
                WatchResponse { compact_revision: 0, cancel_reason, .. } => {
                    Err(Problem::new(Code::Unavailable, cancel_reason.clone()))
                }
                // It is compacted. The caller reads the keys again.
                _ => Ok(false),
            })
        };
        let events = |WatchResponse { header, events, .. }| {
            stream::iter(events).map(move |event: Event| {
                let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                Ok((header.clone().map(|header| ResponseHeader { revision, ..header }), event))
            })
        };
        let responses = self.clone().watch(stream::iter([Ok(request)]).boxed());
        responses.try_take_while(goes_on).map_ok(events).try_flatten().boxed()
    }
}

/// Repeats a step of a withdrawal while the cluster is unavailable. `None` if it doesn't succeed.
async fn persistently<T, F>(attempt: impl Fn() -> F) -> Option<T>
where
    F: Future<Output = Result<T, Problem>>,
{
    for _ in 0..MAX_WITHDRAWALS {
        match attempt().await {
            Err(problem) if is_transient(&problem) => sleep(RETRY_PAUSE).await,
            ended => return ended.ok(),
        }
    }
    None
}

fn problem(text: &'static str) -> Problem {
    Problem::new(Code::Unknown, text)
}

/// Reads one key.
fn only(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

/// Reads the candidate that was created first or last.
fn by_creation(name: &[u8], order: SortOrder) -> RangeRequest {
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

fn get(range: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}

fn put(candidate: &LeaderKey, value: Bytes) -> RequestOp {
    let (key, lease) = (candidate.key.clone(), candidate.lease);
    let put = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

fn delete(key: &Bytes) -> RequestOp {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
}
