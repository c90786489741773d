//! The service KV, whose calls the nodes execute.

use bytes::Bytes;
use raft_client::{Ask, Failure, Number};
use raft_commands::etcd::problem::{Problem, TIMED_OUT};
use raft_commands::etcd::{self, Answer, Request};
use raft_state::kv::{Command, MAX_KEY_BYTES, Operation, SessionPart};
use raft_wire::{Consistency, ReplyBody};

use super::api::Call;
use super::failure::unreadable;
use super::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Headed, PutRequest, PutResponse,
    RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::retries::Size;
use super::upstream::Upstream;

impl Call {
    /// Has a node execute a request, as a read if it is one, and else exactly once. The header of the
    /// answer is complete.
    pub(super) async fn execute(&self, request: Request) -> Result<Answer, Problem> {
        let upstream = self.upstream().await?;
        if request.is_read() {
            let answer = Answer::read(self.read(&upstream, &request).await?);
            return self.completed(answer.ok_or_else(unreadable)?).await;
        }
        // Nobody will settle this change, so its number needn't be kept.
        self.change(&upstream, &request, &mut None, Size::of_change(&request)).await
    }

    /// The same for a change at this upstream. It leaves its `number`, for [`Call::settle`].
    pub(super) async fn change(
        &self,
        upstream: &Upstream,
        request: &Request,
        number: &mut Option<Number>,
        size: Size,
    ) -> Result<Answer, Problem> {
        let ask = |session: Option<SessionPart<'_>>| Ask::etcd_write(session, request);
        let reply = self.write_until_answered(upstream, &ask, number, size).await;
        self.answer_of_change(reply).await
    }

    /// Ends the doubt about a change that has timed out, by an empty one with the same number. The answer
    /// is that of the first change if that has taken effect. Otherwise it is empty, and the first never will.
    pub(super) async fn settle(
        &self,
        upstream: &Upstream,
        number: &Number,
    ) -> Result<Answer, Problem> {
        let empty = Ask::etcd_write(Some(number.part()), &Request::default());
        let empty = empty.map_err(|failure| self.problem(failure))?;
        self.answer_of_change(upstream.client.ask(empty).await).await
    }

    /// The encoded answer to a request that changes nothing.
    async fn read(&self, upstream: &Upstream, request: &Request) -> Result<Bytes, Problem> {
        let lists = request.lists_leases || request.lease.as_ref().is_some_and(|query| query.keys);
        let is_long = lists || request.txn.as_ref().is_some_and(has_ranges);
        // A long answer would hold up all others on its connection.
        let client = if is_long { &upstream.bulk } else { &upstream.client };
        let ask = || Ask::etcd_read(request, Consistency::Linearizable);
        // A node answers pings while it works on a long read, and the client then waits for it.
        let reply = self.ask_until_answered(client, ask, Size::Small).await;
        match reply.map_err(|failure| self.problem(failure))? {
            ReplyBody::Answer { answer, .. } => Ok(answer),
            _ => Err(unreadable()),
        }
    }

    async fn answer_of_change(&self, reply: Result<ReplyBody, Failure>) -> Result<Answer, Problem> {
        let ReplyBody::Done { answer, .. } = reply.map_err(|failure| self.problem(failure))? else {
            return Err(unreadable());
        };
        // The change was made. Any other error than `TIMED_OUT` would say that it wasn't.
        let answer = Answer::read(answer).ok_or(TIMED_OUT)?;
        self.completed(answer).await
    }

    /// The answer with a complete header, unless it tells a problem.
    pub(super) async fn completed(&self, answer: Answer) -> Result<Answer, Problem> {
        let mut answer = answer.checked()?;
        let ResponseHeader { revision, raft_term, .. } = answer.header.ok_or_else(unreadable)?;
        answer.header = self.header_of_answer(revision, raft_term).await;
        Ok(answer)
    }

    async fn header_of_answer(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        // The header needs the cluster's id, which a gate that has just started may not know yet.
        if self.api.cluster.id() == 0 {
            let _ = Box::pin(self.node_status(&self.api.upstreams.own)).await;
        }
        self.header(revision, term)
    }

    /// The header of a linearizable read.
    pub(super) async fn now(&self) -> Result<Option<ResponseHeader>, Problem> {
        Ok(self.txn(TxnRequest::default()).await?.header)
    }

    pub(super) async fn put(&self, request: PutRequest) -> Result<PutResponse, Problem> {
        let PutRequest { ref key, ref value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let needs_state = lease != 0 || prev_kv || ignore_value || ignore_lease;
        // A cluster below etcd's feature level would carry out a plain put, but refuse all other calls.
        let is_plain = !needs_state && self.api.cluster.has_level(etcd::LEVEL);
        // Only the executor has etcd's errors for a bad key.
        let is_valid_key = (1..=MAX_KEY_BYTES as usize).contains(&key.len());
        if is_plain && is_valid_key {
            return self.plain_put(key, value).await;
        }
        let put = RequestOp { request_put: Some(request), ..RequestOp::default() };
        let mut answer = Box::pin(self.execute(Request::of(put))).await?;
        let header = answer.header.take();
        let response = only_response(answer)?.response_put.ok_or_else(unreadable)?;
        Ok(PutResponse { header, ..response })
    }

    /// A put as a command of the store. It bypasses the executor, which spares the leader half of its work.
    async fn plain_put(&self, key: &[u8], value: &[u8]) -> Result<PutResponse, Problem> {
        let operation = Operation::Put { key, value };
        let ask = |session: Option<SessionPart<'_>>| {
            Ask::command(&Command::Change { session, operation })
        };
        let upstream = self.upstream().await?;
        let size = Size::of_bytes(value.len());
        let reply = self.write_until_answered(&upstream, &ask, &mut None, size).await;
        let ReplyBody::Done { at, .. } = reply.map_err(|failure| self.problem(failure))? else {
            return Err(unreadable());
        };
        let header = self.header_of_answer(at.index.0.cast_signed(), at.term.0).await;
        Ok(PutResponse { header, prev_kv: None })
    }

    /// A deletion that is too large for one entry takes several, and others may see some of the keys
    /// meanwhile.
    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Problem> {
        let delete = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
        let request = Request::of(delete);
        let upstream = self.upstream().await?;
        let size = Size::of_change(&request);
        let mut all = DeleteRangeResponse::default();
        loop {
            // Once keys are deleted, any other error than `TIMED_OUT` would say that nothing was done.
            let failed = |problem| if all.deleted > 0 { TIMED_OUT } else { problem };
            let mut answer =
                self.change(&upstream, &request, &mut None, size).await.map_err(failed)?;
            all.header = answer.header.take();
            let is_partial = answer.is_partial;
            let part = only_response(answer)?.response_delete_range.ok_or_else(unreadable)?;
            all.deleted += part.deleted;
            all.prev_kvs.extend(part.prev_kvs);
            if !is_partial {
                return Ok(all);
            }
        }
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Problem> {
        let max_txn_ops = self.api.txn_limit.operations();
        let request = Request { txn: Some(request), max_txn_ops, ..Request::default() };
        let answer = self.execute(request).await?;
        Ok(TxnResponse { header: answer.header, ..answer.txn.ok_or_else(unreadable)? })
    }

    pub(super) async fn compact(&self, request: CompactionRequest) -> Result<Headed, Problem> {
        let request = Request { compaction: Some(request), ..Request::default() };
        Ok(Headed { header: self.execute(request).await?.header })
    }
}

/// The response to the only operation of a request.
fn only_response(answer: Answer) -> Result<ResponseOp, Problem> {
    answer.txn.and_then(|mut txn| txn.responses.pop()).ok_or_else(unreadable)
}

/// Whether a transaction may look at any number of keys.
pub(super) fn has_ranges(txn: &TxnRequest) -> bool {
    let is_range = |operation: &RequestOp| {
        let RequestOp { request_range, request_delete_range, request_txn, .. } = operation;
        request_range.as_ref().is_some_and(|read| !read.range_end.is_empty())
            || request_delete_range.as_ref().is_some_and(|delete| !delete.range_end.is_empty())
            || request_txn.as_ref().is_some_and(has_ranges)
    };
    txn.compare.iter().any(|compare| !compare.range_end.is_empty())
        || txn.operations().any(is_range)
}
