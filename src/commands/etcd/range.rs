//! Answers etcd's `Range`, at the present revision or an earlier one, and has the [`Budget`] that limits the work of
//! every request.
//!
//! A key is *hidden* if it has expired but is still stored, because too many keys have expired at once. [`Living`]
//! is the view of the store without such keys. An earlier revision is read by undoing the store's *journal* of old
//! values.

use bytes::Bytes;
use raft_model::Index;
use raft_state::kv::living::Living;
use raft_state::kv::{KeyRange, KeyVersion};

use super::messages::{KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use super::problem::{COMPACTED, Code, NO_MEMORY, Problem};
use super::{lease_of, range_of};

/// What a key takes in an answer, and in memory before that, beside its own bytes and its value.
const OVERHEAD_BYTES_PER_KEY: usize = 160;

/// Comparing so many bytes takes as long as looking at a key.
pub(super) const BYTES_PER_STEP: usize = 4096;

/// Passing so many hidden keys takes as long as looking at a key.
const HIDDEN_KEYS_PER_STEP: usize = 16;

/// Sorting compares each value about so often.
const COMPARISONS_IN_SORT: usize = 12;

/// Undoing so many changes takes as long as looking at a key.
const CHANGES_PER_STEP: usize = 4;

/// The number of keys in a range, and an iterator over them in order.
type Keys<'a> = (usize, Box<dyn Iterator<Item = KeyVersion<'a>> + 'a>);

/// The longest answer that is encoded at once.
const MAX_WHOLE_BYTES: usize = 256 << 20;

/// The longest answer that is encoded in [parts](super::parts). No client of etcd takes a longer message.
const MAX_PARTED_BYTES: usize = i32::MAX as usize;

/// How much more work a request may do, how much more its answer may grow, and how much more memory it may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// One step is the work of looking at one key.
    steps: usize,
    answer_bytes: usize,
    pub(super) memory_bytes: usize,
    /// Whether the answer is encoded in parts, and so is never in memory as a whole.
    is_in_parts: bool,
    /// Set for good once the request has asked for more than was left.
    pub(super) is_exhausted: bool,
}

impl Budget {
    /// The full budget of a request, on the executor thread: about a second.
    pub(super) const WHOLE: Budget = Budget {
        steps: 2_000_000,
        answer_bytes: MAX_WHOLE_BYTES,
        memory_bytes: usize::MAX,
        is_in_parts: false,
        is_exhausted: false,
    };

    /// The same for a lone range.
    pub(super) const IN_PARTS: Budget =
        Budget { answer_bytes: MAX_PARTED_BYTES, is_in_parts: true, ..Budget::WHOLE };

    /// About a millisecond, for the event loop.
    pub(super) const QUICK: Budget = Budget { steps: 2000, answer_bytes: 2 << 20, ..Budget::WHOLE };

    /// The same budget with this much memory.
    pub(super) const fn within(self, memory_bytes: usize) -> Budget {
        Budget { memory_bytes, ..self }
    }

    /// Deducts memory that the request is about to take.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        if bytes > self.memory_bytes {
            self.is_exhausted = true;
            return Err(NO_MEMORY);
        }
        self.memory_bytes -= bytes;
        Ok(())
    }

    /// The memory that a key takes in an answer, with so many bytes of its value that must be copied.
    pub(super) const fn memory_for(&self, key: &[u8], value_bytes: usize) -> usize {
        // A whole answer is there twice: as messages and encoded, and then encoded and in frames.
        let copies = if self.is_in_parts { 1 } else { 2 };
        copies * (OVERHEAD_BYTES_PER_KEY + key.len() + value_bytes)
    }

    /// Deducts work and bytes of the answer. Once the budget is exceeded, this call and all later ones fail.
    pub(super) fn spend(&mut self, steps: usize, answer_bytes: usize) -> Result<(), Problem> {
        self.is_exhausted |= steps > self.steps || answer_bytes > self.answer_bytes;
        if self.is_exhausted {
            // A client sees this only for the whole budget: a read that exceeds the quick one is repeated.
            let steps = Budget::WHOLE.steps;
            let max_bytes = if self.is_in_parts { MAX_PARTED_BYTES } else { MAX_WHOLE_BYTES };
            let mebibytes = max_bytes.div_ceil(1 << 20);
            let text = format!(
                "the request would look at more than {steps} keys, or its answer would have more \
                 than {mebibytes} MiB: use limit, keys_only or count_only"
            );
            return Err(Problem::new(Code::ResourceExhausted, text));
        }
        self.steps -= steps;
        self.answer_bytes -= answer_bytes;
        Ok(())
    }

    /// Deducts work that adds nothing to the answer.
    pub(super) fn spend_steps(&mut self, steps: usize) -> Result<(), Problem> {
        self.spend(steps, 0)
    }

    fn spend_answer_bytes(&mut self, answer_bytes: usize) -> Result<(), Problem> {
        self.spend(0, answer_bytes)
    }

    /// Whether a budget that began as [`Budget::WHOLE`] has spent more than [`Budget::QUICK`] allows.
    pub(super) const fn has_spent_more_than_quick(&self) -> bool {
        Budget::WHOLE.steps - self.steps > Budget::QUICK.steps
            || Budget::WHOLE.answer_bytes - self.answer_bytes > Budget::QUICK.answer_bytes
    }

    /// Converts a key for the answer, and deducts its bytes.
    pub(super) fn show(&mut self, key: KeyVersion<'_>, shown: Shown) -> Result<KeyValue, Problem> {
        let value_bytes = match shown {
            Shown::KeyOnly => 0,
            Shown::WithValue => key.value.bytes().len(),
        };
        self.spend_answer_bytes(OVERHEAD_BYTES_PER_KEY + key.key.len() + value_bytes)?;
        let is_copied = !self.is_in_parts || !key.value.can_be_shared();
        self.reserve(self.memory_for(key.key, if is_copied { value_bytes } else { 0 }))?;
        Ok(match shown {
            Shown::KeyOnly => key_only(key),
            Shown::WithValue => key_value(key),
        })
    }
}

/// Whether an answer includes a key's value. It always includes its revisions, version and lease.
#[derive(Clone, Copy)]
pub(super) enum Shown {
    KeyOnly,
    WithValue,
}

pub fn key_value(key: KeyVersion<'_>) -> KeyValue {
    KeyValue { value: key.value.shared(), ..key_only(key) }
}

fn key_only(key: KeyVersion<'_>) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key.key),
        create_revision: key.created.0.cast_signed(),
        mod_revision: key.mod_index.0.cast_signed(),
        version: key.version.cast_signed(),
        value: Bytes::new(),
        lease: lease_of(key.end),
    }
}

/// The keys of a range as they are now, without [hidden](raft_state::kv::living) ones.
pub(super) fn present<'a>(
    living: Living<'a>,
    range: &'a KeyRange,
    budget: &mut Budget,
) -> Result<Keys<'a>, Problem> {
    let all = living.store.present(range);
    let hidden = count_hidden(living, range, budget)?;
    let count = all.count - hidden;
    if hidden == 0 {
        return Ok((count, Box::new(all.keys())));
    }
    if count > 0 {
        // The iterator must step over the hidden keys to find the visible ones.
        budget.spend_steps(hidden / HIDDEN_KEYS_PER_STEP)?;
    }
    // This iterator yields a hidden key without an item, and runs past the end of the range; `take` ends it there.
    let keys = living.from(range.from());
    let keys = keys.filter_map(move |(key, item)| item.and_then(|_| living.store.version_of(key)));
    Ok((count, Box::new(keys.take(count))))
}

/// The keys of a range after the entry `index`.
fn past<'a>(
    living: Living<'a>,
    range: &'a KeyRange,
    index: Index,
    budget: &mut Budget,
) -> Result<Keys<'a>, Problem> {
    // A hidden key has no deletion in the journal yet, so it is unknown whether it was still visible at `index`.
    if count_hidden(living, range, budget)? > 0 {
        return Err(COMPACTED);
    }
    budget.spend_steps(living.store.changes_to_undo(range, index) / CHANGES_PER_STEP)?;
    let revision = living.store.past(range, index).ok_or(COMPACTED)?;
    Ok((revision.count, Box::new(revision.keys())))
}

fn count_hidden(
    living: Living<'_>,
    range: &KeyRange,
    budget: &mut Budget,
) -> Result<usize, Problem> {
    living.count_hidden(range, |keys| budget.spend_steps(keys / HIDDEN_KEYS_PER_STEP))
}

/// Answers a range request, without a header. The caller has checked that its revision isn't in the future.
pub(super) fn range(
    living: Living<'_>,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, Problem> {
    let range = range_of(&request.key, &request.range_end);
    let (count, keys) = match request.revision {
        // In etcd's API, a revision of 0 or less means the present one.
        ..=0 => present(living, &range, budget)?,
        revision => past(living, &range, Index(revision.cast_unsigned()), budget)?,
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
    // One key beyond the limit tells whether there are more.
    let needed = if needs_only_first(request) { limit.saturating_add(1) } else { usize::MAX };
    let needed = needed.min(count);
    budget.spend_steps(needed)?;
    // Sorting takes as much memory again as the list.
    let list_bytes = 2 * needed * size_of::<KeyVersion<'_>>();
    budget.reserve(list_bytes)?;
    let mut found = Vec::with_capacity(needed);
    found.extend(keys.take(needed).filter(|key| is_within_revision_bounds(request, key)));
    if request.sort_target() == SortTarget::Value {
        let bytes: usize = found.iter().map(|key| key.value.bytes().len()).sum();
        budget.spend_steps(COMPARISONS_IN_SORT * bytes / BYTES_PER_STEP)?;
    }
    sort(request, &mut found);
    response.more = found.len() > limit;
    let shown = if request.keys_only { Shown::KeyOnly } else { Shown::WithValue };
    response.kvs = Vec::with_capacity(found.len().min(limit));
    for key in found.into_iter().take(limit) {
        response.kvs.push(budget.show(key, shown)?);
    }
    // The list is freed.
    budget.memory_bytes += list_bytes;
    Ok(response)
}

/// Whether the request neither sorts nor filters. Then only the first keys, up to its limit, need to be read.
fn needs_only_first(request: &RangeRequest) -> bool {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    is_sorted_by_ascending_key(request) && filters.iter().all(|bound| *bound == 0)
}

fn is_sorted_by_ascending_key(request: &RangeRequest) -> bool {
    request.sort_order() != SortOrder::Descend && request.sort_target() == SortTarget::Key
}

/// Whether a key is within the request's bounds for revisions. A bound of 0 means no bound.
fn is_within_revision_bounds(request: &RangeRequest, key: &KeyVersion<'_>) -> bool {
    let is_within = |index: Index, least: i64, most: i64| {
        index.0.cast_signed() >= least && (most == 0 || index.0.cast_signed() <= most)
    };
    is_within(key.created, request.min_create_revision, request.max_create_revision)
        && is_within(key.mod_index, request.min_mod_revision, request.max_mod_revision)
}

/// Sorts as the request asks. The sort is stable, so ties stay in ascending order of their keys.
fn sort(request: &RangeRequest, found: &mut [KeyVersion<'_>]) {
    if is_sorted_by_ascending_key(request) {
        return;
    }
    let target = request.sort_target();
    let descends = request.sort_order() == SortOrder::Descend;
    found.sort_by(|one, other| {
        let ascending = match target {
            SortTarget::Key => one.key.cmp(other.key),
            SortTarget::Version => one.version.cmp(&other.version),
            SortTarget::Create => one.created.cmp(&other.created),
            SortTarget::Mod => one.mod_index.cmp(&other.mod_index),
            SortTarget::Value => one.value.bytes().cmp(other.value.bytes()),
        };
        if descends { ascending.reverse() } else { ascending }
    });
}
