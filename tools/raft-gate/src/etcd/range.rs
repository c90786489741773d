//! Ranges of keys, and what a client sees of one.

use raft_node::kv::KeyRange;

use super::fields::{Bytes, Long};
use super::messages::{KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};

/// The keys that a request means by `key` and `range_end`.
pub(super) fn range_of(key: &Bytes, range_end: &Bytes) -> KeyRange {
    match &range_end.0[..] {
        [] => KeyRange::key(&key.0),
        [0] => KeyRange::between(&key.0, b""),
        end => KeyRange::between(&key.0, end),
    }
}

/// Whether the answer consists of the first keys of the range, as they are in the store. Otherwise all
/// of them are needed to answer.
pub(super) fn needs_only_first(request: &RangeRequest) -> bool {
    let (order, target) = (request.sort_order.0, request.sort_target.0);
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    order != SortOrder::Descend && target == SortTarget::Key && filters == [Long(0); 4]
}

/// The answer to a request that found these keys, in order. The range has `count` keys, perhaps more
/// than were read.
pub(super) fn answer(
    request: &RangeRequest,
    mut found: Vec<&KeyValue>,
    count: usize,
) -> RangeResponse {
    let is_within = |number: Long, least: Long, most: Long| {
        number >= least && (most == Long(0) || number <= most)
    };
    let RangeRequest { min_create_revision, max_create_revision, .. } = *request;
    let RangeRequest { min_mod_revision, max_mod_revision, .. } = *request;
    found.retain(|it| is_within(it.create_revision, min_create_revision, max_create_revision));
    found.retain(|it| is_within(it.mod_revision, min_mod_revision, max_mod_revision));
    let (order, target) = (request.sort_order.0, request.sort_target.0);
    if order == SortOrder::Descend || target != SortTarget::Key {
        // Equal ones stay in the order of their keys.
        found.sort_by(|one, other| {
            let ascending = match target {
                SortTarget::Key => one.key.cmp(&other.key),
                SortTarget::Version => one.version.cmp(&other.version),
                SortTarget::Create => one.create_revision.cmp(&other.create_revision),
                SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
                SortTarget::Value => one.value.cmp(&other.value),
            };
            if order == SortOrder::Descend { ascending.reverse() } else { ascending }
        });
    }
    let limit = usize::try_from(request.limit.0).unwrap_or(0);
    let is_limited = limit > 0 && !request.count_only;
    let more = is_limited && (found.len() > limit || needs_only_first(request) && count > limit);
    if request.count_only {
        found.clear();
    } else if is_limited {
        found.truncate(limit);
    }
    let shown = found.into_iter().map(|it| match request.keys_only {
        true => KeyValue { key: it.key.clone(), value: Bytes::default(), ..*it },
        false => it.clone(),
    });
    RangeResponse { kvs: shown.collect(), more, count: Long::of(count as u64) }
}
