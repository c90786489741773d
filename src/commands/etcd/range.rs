//! Serves etcd's `Range` request, at the current revision or an earlier one. Also defines the
//! [`Budget`] that limits the work of every request.
//!
//! A key is *hidden* if it has expired but is still stored, because too many keys expired at once.
//! [`LiveView`] is the view of the store without such keys. An earlier revision is read by undoing
//! the changes in the store's change journal, which keeps old values.

use bytes::Bytes;
use raft_model::Index;
use raft_state::kv::live_view::LiveView;
use raft_state::kv::{KeyRange, KeyVersion};

use super::error::{COMPACTED, Code, EtcdError, NO_MEMORY};
use super::messages::{KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use super::{attached_lease_id, to_key_range};

/// The overhead of a key in a response, both in memory and encoded, in addition to the key and
/// value bytes.
const OVERHEAD_BYTES_PER_KEY: usize = 160;

/// Comparing this many bytes costs one step.
pub(super) const BYTES_PER_STEP: usize = 4096;

/// Skipping this many hidden keys costs one step.
const HIDDEN_KEYS_PER_STEP: usize = 16;

/// The approximate number of comparisons per value during a sort.
const SORT_COMPARISONS_PER_VALUE: usize = 12;

/// Undoing this many changes costs one step.
const CHANGES_PER_STEP: usize = 4;

/// The number of keys in a range, and an iterator over them in order.
type CountedKeys<'a> = (usize, Box<dyn Iterator<Item = KeyVersion<'a>> + 'a>);

/// The maximum length of a response that is not chunked.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The maximum length of a [chunked](super::chunked) response. No etcd client accepts a longer
/// message.
const MAX_CHUNKED_RESPONSE_BYTES: usize = i32::MAX as usize;

/// The work, response bytes and memory that a request may still use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// One step is the work of visiting one key.
    steps: usize,
    response_bytes: usize,
    pub(super) memory_bytes: usize,
    /// Whether the response is encoded in chunks, and so is never in memory all at once.
    is_chunked: bool,
    /// Set permanently once the request exceeds the budget.
    pub(super) is_exhausted: bool,
}

impl Budget {
    /// The budget of a request on the executor thread: about a second of work.
    pub(super) const FULL: Budget = Budget {
        steps: 2_000_000,
        response_bytes: MAX_RESPONSE_BYTES,
        memory_bytes: usize::MAX,
        is_chunked: false,
        is_exhausted: false,
    };

    /// The budget of a `Range` request outside a transaction, on the executor thread.
    pub(super) const CHUNKED: Budget =
        Budget { response_bytes: MAX_CHUNKED_RESPONSE_BYTES, is_chunked: true, ..Budget::FULL };

    /// The budget of a read on the event loop: about a millisecond of work.
    pub(super) const EVENT_LOOP: Budget =
        Budget { steps: 2000, response_bytes: 2 << 20, ..Budget::FULL };

    pub(super) const fn with_memory_limit(self, memory_bytes: usize) -> Budget {
        Budget { memory_bytes, ..self }
    }

    /// Deducts memory that the request is about to allocate.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), EtcdError> {
        if bytes > self.memory_bytes {
            self.is_exhausted = true;
            return Err(NO_MEMORY);
        }
        self.memory_bytes -= bytes;
        Ok(())
    }

    /// Returns the memory that a key needs in a response, if `value_bytes` bytes of its value must
    /// be copied.
    pub(super) const fn memory_cost(&self, key: &[u8], value_bytes: usize) -> usize {
        // An unchunked response is in memory twice: first as messages and their encoding, then as
        // the encoding and its frames.
        let copies = if self.is_chunked { 1 } else { 2 };
        copies * (OVERHEAD_BYTES_PER_KEY + key.len() + value_bytes)
    }

    /// Deducts work and response bytes. Once the budget is exceeded, this call and all later ones
    /// fail.
    pub(super) fn charge(&mut self, steps: usize, response_bytes: usize) -> Result<(), EtcdError> {
        self.is_exhausted |= steps > self.steps || response_bytes > self.response_bytes;
        if self.is_exhausted {
            // A client sees this error only for the full budget: a read that exceeds the event
            // loop's budget is retried.
            let steps = Budget::FULL.steps;
            let max_bytes =
                if self.is_chunked { MAX_CHUNKED_RESPONSE_BYTES } else { MAX_RESPONSE_BYTES };
            let mebibytes = max_bytes.div_ceil(1 << 20);
            let message = format!(
                "the request would scan more than {steps} keys, or its response would exceed \
                 {mebibytes} MiB: use limit, keys_only or count_only"
            );
            return Err(EtcdError::new(Code::ResourceExhausted, message));
        }
        self.steps -= steps;
        self.response_bytes -= response_bytes;
        Ok(())
    }

    /// Deducts work that adds nothing to the response.
    pub(super) fn charge_steps(&mut self, steps: usize) -> Result<(), EtcdError> {
        self.charge(steps, 0)
    }

    fn charge_response_bytes(&mut self, response_bytes: usize) -> Result<(), EtcdError> {
        self.charge(0, response_bytes)
    }

    /// Whether more has been charged than [`Budget::EVENT_LOOP`] allows. The budget must have
    /// started as [`Budget::FULL`].
    pub(super) const fn exceeds_event_loop_budget(&self) -> bool {
        Budget::FULL.steps - self.steps > Budget::EVENT_LOOP.steps
            || Budget::FULL.response_bytes - self.response_bytes > Budget::EVENT_LOOP.response_bytes
    }

    /// Converts a stored key for the response, and charges its bytes to the budget.
    pub(super) fn build_key_value(
        &mut self,
        key: KeyVersion<'_>,
        projection: Projection,
    ) -> Result<KeyValue, EtcdError> {
        let value_bytes = match projection {
            Projection::KeyOnly => 0,
            Projection::WithValue => key.value.bytes().len(),
        };
        self.charge_response_bytes(OVERHEAD_BYTES_PER_KEY + key.key.len() + value_bytes)?;
        let is_copied = !self.is_chunked || !key.value.is_shareable();
        self.reserve(self.memory_cost(key.key, if is_copied { value_bytes } else { 0 }))?;
        Ok(match projection {
            Projection::KeyOnly => to_key_only(key),
            Projection::WithValue => to_key_value(key),
        })
    }
}

/// Whether a response includes a key's value. The revisions, version and lease are always included.
#[derive(Clone, Copy)]
pub(super) enum Projection {
    KeyOnly,
    WithValue,
}

pub fn to_key_value(key: KeyVersion<'_>) -> KeyValue {
    KeyValue { value: key.value.to_shared_bytes(), ..to_key_only(key) }
}

fn to_key_only(key: KeyVersion<'_>) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key.key),
        create_revision: key.create_index.0.cast_signed(),
        mod_revision: key.mod_index.0.cast_signed(),
        version: key.version.cast_signed(),
        value: Bytes::new(),
        lease: attached_lease_id(key.expiry),
    }
}

/// Returns the keys in a range at the current revision, excluding
/// [hidden](raft_state::kv::live_view) keys.
pub(super) fn current_keys<'a>(
    live_view: LiveView<'a>,
    range: &'a KeyRange,
    budget: &mut Budget,
) -> Result<CountedKeys<'a>, EtcdError> {
    let stored_range = live_view.store.current_range(range);
    let hidden_count = count_hidden(live_view, range, budget)?;
    let count = stored_range.key_count - hidden_count;
    if hidden_count == 0 {
        return Ok((count, Box::new(stored_range.keys())));
    }
    if count > 0 {
        // The iterator must step over the hidden keys to find the visible ones.
        budget.charge_steps(hidden_count / HIDDEN_KEYS_PER_STEP)?;
    }
    // `iter_from` yields hidden keys with `None` as their item. It also runs past the end of the
    // range, so `take(count)` stops it there.
    let keys = live_view.iter_from(range.start());
    let keys =
        keys.filter_map(move |(key, item)| item.and_then(|_| live_view.store.key_version(key)));
    Ok((count, Box::new(keys.take(count))))
}

/// Returns the keys in a range as they were after entry `index`.
fn keys_at_revision<'a>(
    live_view: LiveView<'a>,
    range: &'a KeyRange,
    index: Index,
    budget: &mut Budget,
) -> Result<CountedKeys<'a>, EtcdError> {
    // A hidden key has no deletion in the journal yet, so it is unknown whether it was still visible at `index`.
    if count_hidden(live_view, range, budget)? > 0 {
        return Err(COMPACTED);
    }
    budget.charge_steps(live_view.store.undo_cost(range, index) / CHANGES_PER_STEP)?;
    let past_range = live_view.store.range_at(range, index).ok_or(COMPACTED)?;
    Ok((past_range.key_count, Box::new(past_range.keys())))
}

fn count_hidden(
    live_view: LiveView<'_>,
    range: &KeyRange,
    budget: &mut Budget,
) -> Result<usize, EtcdError> {
    live_view.count_hidden_in_range(range, |key_count| {
        budget.charge_steps(key_count / HIDDEN_KEYS_PER_STEP)
    })
}

/// Builds the response to a range request, without a header. The caller has checked that the
/// revision isn't in the future.
pub(super) fn read_range(
    live_view: LiveView<'_>,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, EtcdError> {
    let range = to_key_range(&request.key, &request.range_end);
    let (count, keys) = match request.revision {
        // In etcd's API, a revision of 0 or less means the current one.
        ..=0 => current_keys(live_view, &range, budget)?,
        revision => keys_at_revision(live_view, &range, Index(revision.cast_unsigned()), budget)?,
    };
    let mut response = RangeResponse { count: count as i64, ..RangeResponse::default() };
    if request.count_only {
        return Ok(response);
    }
    let limit = match usize::try_from(request.limit) {
        // A limit of 0 or less means no limit.
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    // Read one key beyond the limit to find out whether there are more.
    let scan_count = if can_stop_at_limit(request) { limit.saturating_add(1) } else { usize::MAX };
    let scan_count = scan_count.min(count);
    budget.charge_steps(scan_count)?;
    // Sorting needs a scratch buffer as large as the list.
    let list_bytes = 2 * scan_count * size_of::<KeyVersion<'_>>();
    budget.reserve(list_bytes)?;
    let mut matching_keys = Vec::with_capacity(scan_count);
    matching_keys
        .extend(keys.take(scan_count).filter(|key| is_within_revision_bounds(request, key)));
    if request.sort_target() == SortTarget::Value {
        let value_bytes: usize = matching_keys.iter().map(|key| key.value.bytes().len()).sum();
        budget.charge_steps(SORT_COMPARISONS_PER_VALUE * value_bytes / BYTES_PER_STEP)?;
    }
    sort_keys(request, &mut matching_keys);
    response.more = matching_keys.len() > limit;
    let projection = if request.keys_only { Projection::KeyOnly } else { Projection::WithValue };
    response.kvs = Vec::with_capacity(matching_keys.len().min(limit));
    for key in matching_keys.into_iter().take(limit) {
        response.kvs.push(budget.build_key_value(key, projection)?);
    }
    // The list has been freed, so return its memory to the budget.
    budget.memory_bytes += list_bytes;
    Ok(response)
}

/// Whether the request neither sorts nor filters. Then only the first keys, up to its limit, need to be read.
fn can_stop_at_limit(request: &RangeRequest) -> bool {
    let revision_bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    is_sorted_by_ascending_key(request) && revision_bounds.iter().all(|bound| *bound == 0)
}

fn is_sorted_by_ascending_key(request: &RangeRequest) -> bool {
    request.sort_order() != SortOrder::Descend && request.sort_target() == SortTarget::Key
}

/// Whether a key is within the request's revision bounds. A bound of 0 means no bound.
fn is_within_revision_bounds(request: &RangeRequest, key: &KeyVersion<'_>) -> bool {
    let is_within = |index: Index, min: i64, max: i64| {
        index.0.cast_signed() >= min && (max == 0 || index.0.cast_signed() <= max)
    };
    is_within(key.create_index, request.min_create_revision, request.max_create_revision)
        && is_within(key.mod_index, request.min_mod_revision, request.max_mod_revision)
}

/// Sorts keys in the requested order. The sort is stable, so ties stay in ascending key order.
fn sort_keys(request: &RangeRequest, keys: &mut [KeyVersion<'_>]) {
    if is_sorted_by_ascending_key(request) {
        return;
    }
    let target = request.sort_target();
    let is_descending = request.sort_order() == SortOrder::Descend;
    keys.sort_by(|a, b| {
        let ascending = match target {
            SortTarget::Key => a.key.cmp(b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_index.cmp(&b.create_index),
            SortTarget::Mod => a.mod_index.cmp(&b.mod_index),
            SortTarget::Value => a.value.bytes().cmp(b.value.bytes()),
        };
        if is_descending { ascending.reverse() } else { ascending }
    });
}
