//! Answers etcd's `Range`, at the present revision or an earlier one, and has the [`Budget`] that limits the work of
//! every request.
//!
//! A key is *hidden* if it has expired but is still stored, because too many keys have expired at once. [`Living`]
//! is the view of the store without such keys. An earlier revision is read by undoing the store's *journal* of old
//! values.

use bytes::Bytes;

use super::messages::{KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget};
use super::problem::{COMPACTED, Code, Problem};
use super::{lease_of, range_of};
use crate::kv::living::Living;
use crate::kv::{KeyRange, KeyVersion};
use crate::model::Index;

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

/// How much more work a request may do, and how much more its answer may grow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// One step is the work of looking at one key.
    steps: usize,
    answer_bytes: usize,
    /// Set for good once the request has asked for more than was left.
    pub(super) is_exhausted: bool,
}

impl Budget {
    /// The full budget of a request, on the executor thread: about a second.
    pub(super) const WHOLE: Budget =
        Budget { steps: 2_000_000, answer_bytes: 256 << 20, is_exhausted: false };

    /// About a millisecond, for the event loop.
    pub(super) const QUICK: Budget =
        Budget { steps: 2000, answer_bytes: 2 << 20, is_exhausted: false };

    /// Deducts work and bytes of the answer. Once the budget is exceeded, this call and all later ones fail.
    pub(super) fn spend(&mut self, steps: usize, answer_bytes: usize) -> Result<(), Problem> {
        self.is_exhausted |= steps > self.steps || answer_bytes > self.answer_bytes;
        if self.is_exhausted {
            // A client sees this only for the whole budget: a read that exceeds the quick one is repeated.
            let steps = Budget::WHOLE.steps;
            let mebibytes = Budget::WHOLE.answer_bytes >> 20;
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
        self.spend_answer_bytes(OVERHEAD_BYTES_PER_KEY + key.key.len())?;
        match shown {
            Shown::KeyOnly => Ok(key_only(key)),
            Shown::WithValue => {
                self.spend_answer_bytes(key.value.bytes().len())?;
                Ok(key_value(key))
            }
        }
    }
}

/// Whether an answer includes a key's value. It always includes its revisions, version and lease.
#[derive(Clone, Copy)]
pub(super) enum Shown {
    KeyOnly,
    WithValue,
}

pub(crate) fn key_value(key: KeyVersion<'_>) -> KeyValue {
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

/// The keys of a range as they are now, without [hidden](crate::kv::living) ones.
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
    budget.spend_steps(needed.min(count))?;
    let mut found: Vec<_> =
        keys.take(needed).filter(|key| is_within_revision_bounds(request, key)).collect();
    if request.sort_target() == SortTarget::Value {
        let bytes: usize = found.iter().map(|key| key.value.bytes().len()).sum();
        budget.spend_steps(COMPARISONS_IN_SORT * bytes / BYTES_PER_STEP)?;
    }
    sort(request, &mut found);
    response.more = found.len() > limit;
    let shown = if request.keys_only { Shown::KeyOnly } else { Shown::WithValue };
    let kvs = found.into_iter().take(limit).map(|key| budget.show(key, shown));
    response.kvs = kvs.collect::<Result<_, _>>()?;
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
