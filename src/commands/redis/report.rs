//! The statistics that a node returns to a gate along with a batch's replies, for `INFO`, `SLOWLOG`
//! and `CLIENT TRACKING`. See docs/specs/state-machine.md for the encodings.
//!
//! The response that a session caches for retries excludes the report, so a batch that is retried
//! after an election may not get one.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, DecodeError, Term};

use super::batch::{put_args, put_list, read_args};
use super::reply_codec::read_list;

/// The first byte of a [`ReportRequest`] and of a [`BatchReport`]. No reply begins with it.
pub(super) const REPORT_TAG: u8 = b'R';

/// The sentinel that encodes an absent duration.
const NO_DURATION: u32 = u32::MAX;

/// Requests a [`BatchReport`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReportRequest {
    /// Calls that take at least this long are reported. With `None`, the node doesn't read its
    /// clock.
    pub slow_threshold: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BatchReport {
    /// The number of key lookups by read-only commands that found their key, and the number that
    /// didn't.
    pub hits: u32,
    pub misses: u32,
    /// The number of keys that have expired since the node loaded its state.
    pub expired_keys: u64,
    /// The term of the node's last entry. Values of `expired_keys` are comparable only within one
    /// term.
    pub term: Term,
    /// The calls that are slow or [tracked](super::Call::is_tracked), in order.
    pub calls: Vec<CallReport>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallReport {
    /// The call's position in its batch.
    pub position: u32,
    /// The execution time, if the call was slow.
    pub slow_duration: Option<Duration>,
    /// The names of the keys that the call read. `None` if the call isn't tracked, or if there are
    /// too many.
    pub read_keys: Option<Vec<Bytes>>,
}

impl ReportRequest {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u8(REPORT_TAG);
        put_duration(self.slow_threshold, out);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<ReportRequest, DecodeError> {
        reader.u8("flag")?;
        Ok(ReportRequest { slow_threshold: read_duration(reader)? })
    }
}

impl BatchReport {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(REPORT_TAG);
        out.put_u32_le(self.hits);
        out.put_u32_le(self.misses);
        out.put_u64_le(self.expired_keys);
        out.put_u64_le(self.term.0);
        put_list(&self.calls, out, |call, out| {
            out.put_u32_le(call.position);
            put_duration(call.slow_duration, out);
            out.put_u8(call.read_keys.is_some().into());
            if let Some(names) = &call.read_keys {
                put_args(names, out);
            }
        });
    }

    pub(super) fn decode(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
    ) -> Result<BatchReport, DecodeError> {
        reader.u8("report")?;
        let hits = reader.u32("hits")?;
        let misses = reader.u32("misses")?;
        let expired_keys = reader.u64("expired keys")?;
        let term = Term(reader.u64("term")?);
        let calls = read_list(reader, |reader| {
            let position = reader.u32("position")?;
            let slow_duration = read_duration(reader)?;
            let has_keys = reader.bool("has keys")?;
            let read_keys = has_keys.then(|| read_args(reader, source)).transpose()?;
            Ok(CallReport { position, slow_duration, read_keys })
        })?;
        Ok(BatchReport { hits, misses, expired_keys, term, calls })
    }

    /// Returns the report for the call at `position` in the batch.
    pub fn find_call(&self, position: usize) -> Option<&CallReport> {
        let index =
            self.calls.binary_search_by_key(&position, |call| call.position as usize).ok()?;
        Some(&self.calls[index])
    }
}

fn put_duration(duration: Option<Duration>, out: &mut Vec<u8>) {
    let microseconds = duration.and_then(|duration| duration.as_micros().try_into().ok());
    out.put_u32_le(microseconds.unwrap_or(NO_DURATION));
}

fn read_duration(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, DecodeError> {
    Ok(match reader.u32("microseconds")? {
        NO_DURATION => None,
        microseconds => Some(Duration::from_micros(microseconds.into())),
    })
}
