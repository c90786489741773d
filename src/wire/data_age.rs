//! The response to [`AdminRequest::DataAge`](super::AdminRequest::DataAge).

use std::time::Duration;

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, Index};

use super::archive::{put_age, read_age};

/// A bound on the age of stale reads, at any node: one that reflects the log up to `index` misses
/// no write that was acknowledged more than `age` before the request for this bound was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DataAge {
    /// A commit index that the cluster had.
    pub index: Index,
    /// `None` if the node knows no bound.
    pub age: Option<Duration>,
}

impl DataAge {
    /// docs/specs/wire-protocol.md describes the encoding.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64_le(self.index.0);
        put_age(self.age, &mut bytes);
        bytes
    }

    /// Ignores trailing bytes, which later versions may add.
    pub fn decode(bytes: &[u8]) -> Result<DataAge, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        Ok(DataAge { index: Index(reader.u64("index")?), age: read_age(&mut reader)? })
    }

    /// The bound for a read with this read index, `elapsed` after the request for `self` was sent.
    #[must_use]
    pub fn for_read(self, read_index: Index, elapsed: Duration) -> Option<Duration> {
        self.age.filter(|_| read_index >= self.index).map(|age| age.saturating_add(elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: DataAge = DataAge { index: Index(7), age: Some(Duration::from_secs(3)) };

    #[test]
    fn bound_round_trips_and_a_truncated_one_is_rejected() {
        for bound in [BOUND, DataAge::default()] {
            let bytes = bound.encode();
            assert_eq!(DataAge::decode(&bytes), Ok(bound));
            assert!((0..bytes.len()).all(|length| DataAge::decode(&bytes[..length]).is_err()));
        }
    }

    #[test]
    fn bound_grows_with_time_and_covers_no_earlier_state() {
        let elapsed = Duration::from_secs(2);
        assert_eq!(BOUND.for_read(Index(7), elapsed), Some(Duration::from_secs(5)));
        assert_eq!(BOUND.for_read(Index(6), elapsed), None);
    }
}
