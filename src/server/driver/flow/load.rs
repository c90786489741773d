//! Amounts of writes. Bytes stand for the link and the disk, and entries for the state machine.

use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Load {
    pub(crate) const UNLIMITED: Load = Load { bytes: u64::MAX, entries: u64::MAX };

    pub(crate) const fn add_entry(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.entries += 1;
    }

    /// Whether another write may follow this load. The last write may exceed `limit`, so that
    /// one of any size is admitted.
    pub(crate) const fn is_below(self, limit: Load) -> bool {
        self.bytes < limit.bytes && self.entries < limit.entries
    }

    /// Whether this room takes no write.
    pub(crate) const fn is_zero(self) -> bool {
        self.bytes == 0 || self.entries == 0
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

    /// How much of `whole` this load is, by the measure in which it is more.
    pub(super) fn fraction_of(self, whole: Load) -> f64 {
        (self.bytes as f64 / whole.bytes as f64).max(self.entries as f64 / whole.entries as f64)
    }

    fn combine(self, other: Load, operation: fn(u64, u64) -> u64) -> Load {
        Load {
            bytes: operation(self.bytes, other.bytes),
            entries: operation(self.entries, other.entries),
        }
    }
}
