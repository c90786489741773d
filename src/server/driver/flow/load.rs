//! Amounts of writes. Bytes stand for the link and the disk, and entries for the state machine.

use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Load {
    pub(crate) const fn add_entry(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.entries += 1;
    }

    pub(crate) const fn is_below(self, limit: Load) -> bool {
        self.bytes < limit.bytes && self.entries < limit.entries
    }

    pub(super) fn saturating_add(self, other: Load) -> Load {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn saturating_sub(self, other: Load) -> Load {
        self.combine(other, u64::saturating_sub)
    }

    pub(crate) fn min(self, other: Load) -> Load {
        self.combine(other, u64::min)
    }

    pub(super) fn max(self, other: Load) -> Load {
        self.combine(other, u64::max)
    }

    /// One of `count` equal parts, rounded up.
    pub(super) const fn part(self, count: u64) -> Load {
        Load { bytes: self.bytes.div_ceil(count), entries: self.entries.div_ceil(count) }
    }

    /// The load that passes in the time `to`, if this one passes in `from`. It is rounded up, or a
    /// window of two entries could never grow by less than half.
    pub(super) fn scale(self, from: Duration, to: Duration) -> Load {
        let factor = to.as_secs_f64() / from.as_secs_f64().max(f64::MIN_POSITIVE);
        let scale = |amount| (amount as f64 * factor).ceil() as u64;
        Load { bytes: scale(self.bytes), entries: scale(self.entries) }
    }

    fn combine(self, other: Load, operation: fn(u64, u64) -> u64) -> Load {
        Load {
            bytes: operation(self.bytes, other.bytes),
            entries: operation(self.entries, other.entries),
        }
    }
}

/// How much more the log takes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub(super) free: Load,
    /// A larger write needs only this much, so that one of any size is admitted, and one can be
    /// replicated while another is stored.
    pub(super) max_needed_bytes: u64,
}

impl Room {
    /// A room that its last write may exceed.
    pub(crate) const fn new(free: Load) -> Room {
        Room { free, max_needed_bytes: 0 }
    }

    pub(crate) const fn is_full(self) -> bool {
        !Load { bytes: 0, entries: 0 }.is_below(self.free)
    }

    /// Whether a write of this size fits after `taken`.
    #[inline(always)]
    pub(crate) fn takes(self, taken: Load, bytes: usize) -> bool {
        let bytes = taken.bytes + self.max_needed_bytes.min(bytes as u64);
        Load { bytes, ..taken }.is_below(self.free)
    }

    pub(crate) fn for_at_most(mut self, entries: usize) -> Room {
        self.free.entries = self.free.entries.min(entries as u64);
        self
    }
}
