//! etcd's KV service. The gate forwards the calls to the nodes, which run them on their executor
//! thread. A `CallContext` holds one call's user and, in `api`, the state that all calls share.
//! Calls go through the user's upstream, whose session deduplicates writes by sequence number.

use prost::Message;
use raft_client::{AsyncClient, ClientError, ClientRequest, SequenceGuard};
use raft_commands::etcd::error::{EtcdError, NO_LEADER, TIMED_OUT};
use raft_commands::etcd::{EtcdResponse, Request};
use raft_state::kv::{Command, MAX_KEY_BYTES, Operation, SessionHeader};
use raft_wire::{Consistency, ReplyBody};

use super::api::CallContext;
use super::errors::invalid_response_error;
use super::header::revision_to_index;
use super::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderOnlyResponse, PutRequest,
    PutResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::retries::RequestSize;
use super::serializable::is_serializable;
use super::upstream::Upstream;

impl CallContext {
    /// Executes a request on a node: as a read if it is read-only, and otherwise as an exactly-once
    /// write. The response has a complete header.
    pub(super) async fn execute(&self, request: Request) -> Result<EtcdResponse, EtcdError> {
        if request.txn.as_ref().is_some_and(is_serializable) {
            let read = |consistency| self.execute_read(&request, consistency);
            // Boxed, so that the common path doesn't carry this large future.
            return Box::pin(self.read_serializable(read)).await;
        }
        if request.is_read_only() {
            return self.execute_read(&request, Consistency::Linearizable).await;
        }
        let upstream = self.upstream().await?;
        // `resolve_write` won't be called for this write, so its sequence number needn't be kept.
        self.execute_write(&upstream, &request, &mut None, RequestSize::from_write(&request)).await
    }

    /// Executes a write through `upstream`. Stores its sequence number in `seq`, for
    /// [`CallContext::resolve_write`]. If `size` is large, the write is retried for longer.
    pub(super) async fn execute_write(
        &self,
        upstream: &Upstream,
        request: &Request,
        seq: &mut Option<SequenceGuard>,
        size: RequestSize,
    ) -> Result<EtcdResponse, EtcdError> {
        let build_request =
            |session: Option<SessionHeader<'_>>| ClientRequest::etcd_write(session, request);
        let writer = upstream.writer(request.encoded_len());
        let reply = self.write_with_retry(writer, &build_request, seq, size).await;
        self.decode_write_reply(reply).await
    }

    /// Resolves the outcome of a timed-out write by sending a no-op with the same sequence number.
    /// If the original write has taken effect, this returns its response. Otherwise the response is
    /// empty, and the original write never takes effect.
    pub(super) async fn resolve_write(
        &self,
        upstream: &Upstream,
        seq: &SequenceGuard,
    ) -> Result<EtcdResponse, EtcdError> {
        let noop = ClientRequest::etcd_write(Some(seq.session_header()), &Request::default());
        let noop = noop.map_err(|error| self.map_error(error))?;
        self.decode_write_reply(upstream.client.execute(noop).await).await
    }

    /// Executes a read-only request.
    pub(super) async fn execute_read(
        &self,
        request: &Request,
        consistency: Consistency,
    ) -> Result<EtcdResponse, EtcdError> {
        let upstream = self.upstream_with(consistency).await?;
        let returns_list =
            request.lists_leases || request.lease.as_ref().is_some_and(|query| query.keys);
        let is_bulk_read = returns_list || request.txn.as_ref().is_some_and(has_ranges);
        // A long response would delay all other responses on its connection.
        let client = match request.lease {
            _ if is_bulk_read => &upstream.bulk_client,
            Some(_) => &upstream.lease_client,
            None => &upstream.client,
        };
        // A node responds to pings while it works on a long read, so the client keeps waiting for
        // it.
        let reply = self.send_read(&upstream, client, request, consistency, AsyncClient::execute);
        let ReplyBody::Answer { answer: response, .. } = reply.await? else {
            return Err(invalid_response_error());
        };
        let response = EtcdResponse::parse(response).ok_or_else(invalid_response_error)?;
        self.finalize_read(response, consistency).await
    }

    /// Sends a read by calling `attempt`: with `client` if it is linearizable, and otherwise with
    /// the upstream's client for stale reads.
    pub(super) async fn send_read<'a, T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        upstream: &'a Upstream,
        client: &'a AsyncClient,
        request: &Request,
        consistency: Consistency,
        attempt: impl Fn(&'a AsyncClient, ClientRequest) -> F,
    ) -> Result<T, EtcdError> {
        let build_request = || ClientRequest::etcd_read(request, consistency);
        let reply = if consistency == Consistency::Stale {
            let request = build_request().map_err(|error| self.map_error(error))?;
            let client = &upstream.stale_client;
            let read = async {
                self.find_recent_node(client).await?;
                attempt(client, request).await
            };
            Box::pin(read).await
        } else {
            let attempt = |request| attempt(client, request);
            self.run_with_retry(client, build_request, attempt, RequestSize::Small).await
        };
        reply.map_err(|error| self.map_denial(self.map_error(error), consistency))
    }

    /// Like [`CallContext::finalize_response`], but a stale response keeps the term of its data, and
    /// is rejected if it is older than an earlier response.
    pub(super) async fn finalize_read(
        &self,
        response: EtcdResponse,
        consistency: Consistency,
    ) -> Result<EtcdResponse, EtcdError> {
        // The client may have moved on since `find_recent_node`.
        let is_behind = |header: &ResponseHeader| {
            revision_to_index(header.revision) < self.api.cluster.served_index.get()
        };
        if consistency == Consistency::Stale && response.header.as_ref().is_some_and(is_behind) {
            return Err(NO_LEADER);
        }
        let data_term = response.header.as_ref().map(|header| header.raft_term);
        let mut response = self.finalize_response(response).await?;
        if let (Consistency::Stale, Some(header), Some(term)) =
            (consistency, &mut response.header, data_term)
        {
            header.raft_term = term;
        }
        Ok(response)
    }

    async fn decode_write_reply(
        &self,
        reply: Result<ReplyBody, ClientError>,
    ) -> Result<EtcdResponse, EtcdError> {
        let ReplyBody::Done { answer: response, .. } =
            reply.map_err(|error| self.map_error(error))?
        else {
            return Err(invalid_response_error());
        };
        // The write has taken effect. Any error other than `TIMED_OUT` would imply that it hasn't.
        let response = EtcdResponse::parse(response).ok_or(TIMED_OUT)?;
        self.finalize_response(response).await
    }

    /// Completes the header of a response, or returns the error that the response carries.
    async fn finalize_response(&self, response: EtcdResponse) -> Result<EtcdResponse, EtcdError> {
        let mut response = response.into_result()?;
        let ResponseHeader { revision, raft_term, .. } =
            response.header.ok_or_else(invalid_response_error)?;
        response.header = self.response_header(revision, raft_term).await;
        Ok(response)
    }

    async fn response_header(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        // The header needs the cluster's id, which a gate that has just started may not know yet.
        // `node_status` records the id as a side effect.
        if self.api.cluster.id() == 0 {
            let _ = Box::pin(self.node_status(&self.api.upstreams.gate_user.client)).await;
        }
        self.header(revision, term)
    }

    /// Performs an empty linearizable read, and returns its header.
    pub(super) async fn current_header(&self) -> Result<Option<ResponseHeader>, EtcdError> {
        Ok(self.txn(TxnRequest::default()).await?.header)
    }

    pub(super) async fn put(&self, request: PutRequest) -> Result<PutResponse, EtcdError> {
        let PutRequest { ref key, ref value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let needs_state = lease != 0 || prev_kv || ignore_value || ignore_lease;
        // Only the node's executor produces etcd's errors for an invalid key.
        let is_valid_key = (1..=MAX_KEY_BYTES as usize).contains(&key.len());
        if !needs_state && is_valid_key {
            return self.plain_put(key, value).await;
        }
        let put = RequestOp { request_put: Some(request), ..RequestOp::default() };
        let mut etcd_response = Box::pin(self.execute(Request::from_operation(put))).await?;
        let header = etcd_response.header.take();
        let response =
            into_single_response(etcd_response)?.response_put.ok_or_else(invalid_response_error)?;
        Ok(PutResponse { header, ..response })
    }

    /// Sends a put as a native store command. This bypasses the executor, which saves the leader
    /// half of its work.
    async fn plain_put(&self, key: &[u8], value: &[u8]) -> Result<PutResponse, EtcdError> {
        let operation = Operation::Put { key, value };
        let build_request = |session: Option<SessionHeader<'_>>| {
            ClientRequest::command(&Command::Change { session, operation })
        };
        let upstream = self.upstream().await?;
        let size = RequestSize::from_len(value.len());
        let writer = upstream.writer(key.len() + value.len());
        let reply = self.write_with_retry(writer, &build_request, &mut None, size).await;
        let ReplyBody::Done { at: position, .. } = reply.map_err(|error| self.map_error(error))?
        else {
            return Err(invalid_response_error());
        };
        // The revision of a write is its log index.
        let header = self.response_header(position.index.0.cast_signed(), position.term.0).await;
        Ok(PutResponse { header, prev_kv: None })
    }

    /// Deletes a range. A deletion that is too large for one log entry is split into several, and
    /// other clients may see some of the keys in between.
    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, EtcdError> {
        let delete = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
        let mut request = Request::from_operation(delete);
        let upstream = self.upstream().await?;
        let size = RequestSize::from_write(&request);
        let mut total = DeleteRangeResponse::default();
        loop {
            // Once keys are deleted, any error other than `TIMED_OUT` would imply that the call had
            // no effect.
            let map_partial_error = |error| if total.deleted > 0 { TIMED_OUT } else { error };
            let mut response = self
                .execute_write(&upstream, &request, &mut None, size)
                .await
                .map_err(map_partial_error)?;
            total.header = response.header.take();
            let is_partial = response.is_partial;
            let part = into_single_response(response)?
                .response_delete_range
                .ok_or_else(invalid_response_error)?;
            total.deleted += part.deleted;
            total.prev_kvs.extend(part.prev_kvs);
            if !is_partial {
                return Ok(total);
            }
            request.is_continuation = true;
        }
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
        let max_txn_ops = self.api.txn_limit.max_operations();
        let request = Request { txn: Some(request), max_txn_ops, ..Request::default() };
        let response = self.execute(request).await?;
        Ok(TxnResponse {
            header: response.header,
            ..response.txn.ok_or_else(invalid_response_error)?
        })
    }

    pub(super) async fn compact(
        &self,
        request: CompactionRequest,
    ) -> Result<HeaderOnlyResponse, EtcdError> {
        let request = Request { compaction: Some(request), ..Request::default() };
        Ok(HeaderOnlyResponse { header: self.execute(request).await?.header })
    }
}

/// The response to the only operation of a request.
fn into_single_response(response: EtcdResponse) -> Result<ResponseOp, EtcdError> {
    response.txn.and_then(|mut txn| txn.responses.pop()).ok_or_else(invalid_response_error)
}

/// Whether a transaction may access an unbounded number of keys.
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
