//! The writes of an overload and their outcomes. Each value starts with the id of its write, by
//! which the checks find it in the log, whatever command the client or the gate has wrapped it in.

use std::collections::BTreeMap;

use raft_model::{EntryRef, Index};

use crate::simulation::invariants::CheckError;

const ID_PREFIX: &str = "#load:";

/// The writes reuse keys, so that the state and its snapshots stay small.
const KEY_COUNT: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteKind {
    /// A write that causes the overload, with the size of its value.
    Bulk(u64),
    /// A small write in a Redis pipeline with a bulk write.
    #[cfg(feature = "store")]
    Filler,
    /// A bystander's small write.
    Bystander,
    /// A bystander's renewal of its session, which has no value.
    Renewal,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Acknowledged,
    /// The client was told that the write had no effect.
    Rejected,
    /// The state machine rejected the write, which is therefore in the log.
    SessionLost,
    Unknown,
}

/// The index of a source, and the number of the connection within it.
pub(crate) type LoadClient = (usize, u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct LoadWrite {
    pub(super) client: LoadClient,
    pub(super) kind: WriteKind,
    pub(super) sent_at: u64,
    /// The outcome, and when the client learned it.
    pub(super) result: Option<(Outcome, u64)>,
}

/// Where a write first appears in the log, for each write that does.
pub(super) type LogPositions = BTreeMap<usize, (Index, usize)>;

#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    /// The writes in the order in which they were sent. A write's id is its index.
    pub(super) writes: Vec<LoadWrite>,
    pending_count: usize,
}

impl WriteKind {
    pub(super) const fn is_from_bystander(self) -> bool {
        matches!(self, WriteKind::Bystander | WriteKind::Renewal)
    }

    /// The size of the value without the id.
    pub(super) const fn padding_bytes(self) -> u64 {
        if let WriteKind::Bulk(bytes) = self { bytes } else { 0 }
    }
}

impl LoadWrite {
    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.result.map(|(outcome, _)| outcome)
    }
}

impl LoadHistory {
    /// Records a new write, and returns its id, key and value.
    pub(crate) fn start(
        &mut self,
        client: LoadClient,
        kind: WriteKind,
        now: u64,
    ) -> (usize, String, String) {
        let id = self.writes.len();
        self.writes.push(LoadWrite { client, kind, sent_at: now, result: None });
        self.pending_count += 1;
        let padding = "v".repeat(kind.padding_bytes() as usize);
        // The linearizability check skips the keys from "t" on, and etcd clients use "y" and "z".
        (id, format!("uload{}", id % KEY_COUNT), format!("{ID_PREFIX}{id};{padding}"))
    }

    pub(crate) fn finish(&mut self, id: usize, outcome: Outcome, now: u64) {
        self.writes[id].result = Some((outcome, now));
        self.pending_count -= 1;
    }

    /// Whether every write has an outcome.
    pub(crate) const fn is_idle(&self) -> bool {
        self.pending_count == 0
    }

    pub(super) fn find_in_log<'a>(&self, log: impl Iterator<Item = EntryRef<'a>>) -> LogPositions {
        let mut positions = LogPositions::new();
        for entry in log {
            for (offset, id) in find_ids(entry.payload()) {
                positions.entry(id).or_insert((entry.id().index, offset));
            }
        }
        positions
    }

    /// Checks that every acknowledged write is in the log, and no rejected one.
    pub(super) fn check_outcomes(&self, positions: &LogPositions) -> Result<(), CheckError> {
        for (id, write) in self.writes.iter().enumerate() {
            match (write.outcome(), positions.get(&id)) {
                (Some(Outcome::Rejected), Some((index, _))) => {
                    return Err(format!("overload: entry {index} has the rejected {write:?}"));
                }
                (Some(Outcome::Acknowledged), None) if write.kind != WriteKind::Renewal => {
                    return Err(format!("overload: the log lacks the acknowledged {write:?}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that each client's acknowledged writes took effect in the order of their sending.
    pub(super) fn check_order(&self, positions: &LogPositions) -> Result<(), CheckError> {
        let mut latest = BTreeMap::new();
        for (id, position) in positions {
            let write = &self.writes[*id];
            if write.outcome() == Some(Outcome::Acknowledged)
                && let Some(earlier) = latest.insert(write.client, position)
                && earlier > position
            {
                return Err(format!(
                    "write {id} of client {:?}, in entry {}, overtook its write in entry {}",
                    write.client, position.0, earlier.0
                ));
            }
        }
        Ok(())
    }
}

/// Returns the offset and the id of each value in an entry's payload.
fn find_ids(payload: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    (0..payload.len()).filter_map(|offset| {
        let rest = payload[offset..].strip_prefix(ID_PREFIX.as_bytes())?;
        let digits = rest.split(|byte| *byte == b';').next()?;
        Some((offset, str::from_utf8(digits).ok()?.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, LogId, LogTime, Term};

    use super::*;

    /// Checks one client's writes with these outcomes against an entry with the writes `logged`.
    fn check(outcomes: &[Outcome], logged: &[usize]) -> Result<(), CheckError> {
        let mut history = LoadHistory::default();
        let mut values = Vec::new();
        for outcome in outcomes {
            let (id, _, value) = history.start((0, 0), WriteKind::Bulk(3), 0);
            history.finish(id, *outcome, 1);
            values.push(value);
        }
        let payload: String = logged.iter().map(|id| values[*id].as_str()).collect();
        let id = LogId::new(Term(1), Index(2));
        let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) };
        let mut builder = BatchBuilder::default();
        builder.push(header, payload.as_bytes());
        let positions = history.find_in_log(builder.take().unwrap().iter());
        history.check_outcomes(&positions).and(history.check_order(&positions))
    }

    #[test]
    fn outcomes_and_order_must_agree_with_the_log() {
        let outcomes =
            [Outcome::Acknowledged, Outcome::Acknowledged, Outcome::Rejected, Outcome::Unknown];
        assert_eq!(check(&outcomes, &[0, 1]), Ok(()));
        assert_eq!(check(&outcomes, &[3, 0, 1, 0]), Ok(()));
        assert!(check(&outcomes, &[0, 1, 2]).unwrap_err().contains("has the rejected"));
        assert!(check(&outcomes, &[0]).unwrap_err().contains("lacks the acknowledged"));
        assert!(check(&outcomes, &[1, 0]).unwrap_err().contains("overtook"));
    }
}
