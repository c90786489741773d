//! Requests that read and change keys.

use std::collections::HashSet;

use raft_node::kv::{KeyRange, MAX_RANGE_KEYS, RangeQuery};
use raft_node::model::LogId;

use super::check::{check_put, check_range, check_txn};
use super::fields::Long;
use super::messages::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, SortTarget, TxnRequest, TxnResponse,
};
use super::problem::{Problem, TIMED_OUT};
use super::range::{self, needs_only_first, range_of};
use super::store::{Store, View, query};
use super::txn::{Change, check_revision, evaluate, leases, ranges};

/// What a request has done, and the entry as of which it was answered.
pub(super) type Answered<T> = Result<(LogId, T), Problem>;

pub(super) fn range(store: &mut Store<'_>, request: RangeRequest) -> Answered<RangeResponse> {
    check_range(&request.key, &request.range_end)?;
    let limit = u32::try_from(request.limit.0).ok().filter(|limit| *limit > 0);
    let limit = limit.filter(|_| needs_only_first(&request)).unwrap_or(u32::MAX);
    let (limit, keys_only) = match request.count_only {
        true => (0, true),
        false => (limit, request.keys_only && request.sort_target.0 != SortTarget::Value),
    };
    let range = range_of(&request.key, &request.range_end);
    let query = RangeQuery { limit, keys_only, is_counted: true, ..query(&range) };
    let found = store.first_keys(&query)?;
    check_revision(request.revision, Long::of(found.id.index.0))?;
    Ok((found.id, range::answer(&request, found.keys.iter().collect(), found.count)))
}

pub(super) fn put(store: &mut Store<'_>, request: PutRequest) -> Answered<PutResponse> {
    check_put(&request)?;
    if !(request.prev_kv || request.ignore_value || request.ignore_lease) {
        let id = store.put(&request.key.0, &request.value.0, request.lease)?;
        return Ok((id, PutResponse::default()));
    }
    match alone(store, RequestOp { request_put: Some(request.into()), ..RequestOp::default() })? {
        (id, ResponseOp::Put(response)) => Ok((id, response.body)),
        (_, other) => unreachable!("the answer to a put, not {other:?}"),
    }
}

/// Deletes the keys of a range. If there are more than [`MAX_RANGE_KEYS`], that takes several entries of the
/// log, and others may see some of the keys meanwhile.
pub(super) fn delete_range(
    store: &mut Store<'_>,
    request: DeleteRangeRequest,
) -> Answered<DeleteRangeResponse> {
    check_range(&request.key, &request.range_end)?;
    if request.prev_kv {
        let delete = RequestOp { request_delete_range: Some(request.into()), ..Default::default() };
        return match alone(store, delete)? {
            (id, ResponseOp::DeleteRange(response)) => Ok((id, response.body)),
            (_, other) => unreachable!("the answer to a deletion, not {other:?}"),
        };
    }
    let range = range_of(&request.key, &request.range_end);
    let mut response = DeleteRangeResponse::default();
    if range == KeyRange::key(&request.key.0) {
        let done = store.change(|client| client.delete(&request.key.0))?;
        response.deleted = Long(i64::from(done.answer));
        return Ok((done.id, response));
    }
    loop {
        // After a deletion, another error would say that nothing was done.
        let failed = |problem| if response.deleted.0 > 0 { TIMED_OUT } else { problem };
        let (count, end) = delete_first(store, &range).map_err(failed)?;
        response.deleted.0 += count as i64;
        if let Some(id) = end {
            return Ok((id, response));
        }
    }
}

/// Deletes the first keys of a range. Returns how many, and the entry as of which there are no more, unless
/// there may be some.
fn delete_first(
    store: &mut Store<'_>,
    range: &KeyRange,
) -> Result<(usize, Option<LogId>), Problem> {
    let query = RangeQuery { limit: MAX_RANGE_KEYS as u32, keys_only: true, ..query(range) };
    let found = store.first_keys(&query)?;
    let Some(last) = found.keys.last() else { return Ok((0, Some(found.id))) };
    let (count, is_all) = (found.keys.len(), !found.has_more);
    let part = match is_all {
        true => range.clone(),
        false => KeyRange::between(range.from(), &[&last.key.0[..], &[0]].concat()),
    };
    let changes = found.keys.iter().map(|it| (it.key.0.clone(), Change::Delete)).collect();
    let view = View::new(found.id, found.keys);
    let done = store.commit(&view, &HashSet::from([part]), &changes)?;
    Ok(done.map_or((0, None), |id| (count, is_all.then_some(id))))
}

/// Carries out an operation as a transaction of its own.
fn alone(store: &mut Store<'_>, operation: RequestOp) -> Answered<ResponseOp> {
    let request = TxnRequest { success: vec![operation], ..TxnRequest::default() };
    let (id, mut response) = txn(store, request)?;
    Ok((id, response.responses.pop().expect("each operation has an answer")))
}

/// Reads all that a transaction may look at, evaluates it, and commits its changes if nothing of that is
/// different by then. Otherwise it begins anew.
pub(super) fn txn(store: &mut Store<'_>, request: TxnRequest) -> Answered<TxnResponse> {
    check_txn(&request)?;
    let (ranges, leases) = (ranges(&request), leases(&request));
    loop {
        let view = store.view(&ranges, &leases)?;
        let revision = Long::of(view.id.index.0);
        let draft = evaluate(&request, &view.keys, revision, Long(revision.0 + 1))?;
        if draft.changes.is_empty() {
            return Ok((view.id, draft.response.body));
        }
        if let Some(id) = store.commit(&view, &draft.seen, &draft.changes)? {
            // Only now it is known which revision the changes have.
            let done = evaluate(&request, &view.keys, revision, Long::of(id.index.0))?;
            return Ok((id, done.response.body));
        }
    }
}
