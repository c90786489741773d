//! Records what the cluster has acknowledged, and checks whether it still has it.

use raft_client::{Client, Failure, Options, Value};
use raft_model::Index;
use raft_state::kv::MAX_KEYS;
use raft_wire::Consistency;
use serde::Serialize;

use super::plan::{Maker, Mark, Plan};
use crate::context::Context;
use crate::output;

/// How many findings are printed individually.
const MAX_TOLD: usize = 10;

/// The writes of a benchmark.
#[derive(Default)]
pub(super) struct Ledger {
    /// For each key, the last acknowledged put: its entry and its value.
    acknowledged: Vec<(Index, Mark)>,
    /// Puts with an unknown outcome.
    in_doubt: Vec<Put>,
}

/// A key and the value that is written to it.
#[derive(Clone, Copy)]
pub(super) struct Put {
    pub(super) key: u64,
    pub(super) mark: Mark,
}

/// The result of reading everything back.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Checked {
    /// The keys with an acknowledged put. All of them were read.
    pub(crate) keys: u64,
    /// The keys that are missing or have an older value.
    pub(crate) lost: u64,
    /// The keys with a value that this benchmark can't have written last.
    pub(crate) wrong: u64,
    /// Descriptions of the first findings.
    pub(crate) findings: Vec<String>,
}

/// A fault in the state of a key.
enum Finding {
    Lost(String),
    Wrong(String),
}

impl Ledger {
    /// Creates a ledger for this many keys. The default one records nothing.
    pub(super) fn of(keys: u64) -> Ledger {
        let none = (Index::ZERO, Mark(0));
        Ledger { acknowledged: vec![none; keys as usize], in_doubt: Vec::new() }
    }

    /// Records that this entry carried out a request.
    pub(super) fn done(&mut self, put: Put, at: Index) {
        if let Some(last) = self.acknowledged.get_mut(put.key as usize)
            && last.0 < at
        {
            *last = (at, put.mark);
        }
    }

    /// Records a request with an unknown outcome.
    pub(super) fn doubt(&mut self, put: Put) {
        if !self.acknowledged.is_empty() {
            self.in_doubt.push(put);
        }
    }

    /// Adds the writes of another thread, or earlier writes.
    pub(super) fn add(&mut self, other: Ledger) {
        if self.acknowledged.is_empty() {
            self.acknowledged = other.acknowledged;
        } else {
            for (own, other) in self.acknowledged.iter_mut().zip(other.acknowledged) {
                if own.0 < other.0 {
                    *own = other;
                }
            }
        }
        self.in_doubt.extend(other.in_doubt);
    }

    /// Reads every key with an acknowledged put.
    pub(super) fn check(&self, plan: &Plan, context: &Context) -> Result<Checked, Failure> {
        let options = Options { consistency: Consistency::Linearizable, ..context.options() };
        let mut client = Client::with(options.with(&context.access));
        let mut maker = Maker::new(plan, 0);
        let mut checked = Checked::default();
        let written = |key: &u64| self.acknowledged[*key as usize].0 > Index::ZERO;
        let all: Vec<u64> = (0..self.acknowledged.len() as u64).filter(written).collect();
        let mut rest = &all[..];
        while !rest.is_empty() {
            let asked = &rest[..rest.len().min(MAX_KEYS as usize)];
            let keys: Vec<Vec<u8>> =
                asked.iter().map(|key| maker.record(*key, Mark(0)).0.to_vec()).collect();
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let values = client.get(&keys)?.answer;
            for (key, value) in asked.iter().zip(&values) {
                checked.add(self.judge(*key, value.as_ref(), &mut maker));
            }
            rest = &rest[values.len()..];
        }
        Ok(checked)
    }

    /// Checks the value of a key.
    fn judge(&self, key: u64, value: Option<&Value>, maker: &mut Maker) -> Option<Finding> {
        let (at, mark) = self.acknowledged[key as usize];
        let name = output::quoted(maker.record(key, mark).0);
        let Some(value) = value else {
            return Some(Finding::Lost(format!("{name} is gone; entry {at} wrote it")));
        };
        let found = value.mod_index;
        if found < at {
            let text = format!("{name} is as entry {found} wrote it, not as entry {at} did");
            return Some(Finding::Lost(text));
        }
        let mut is = |mark| maker.record(key, mark).1 == value.value;
        let right = match found == at {
            true => is(mark),
            false => self.in_doubt.iter().any(|put| put.key == key && is(put.mark)),
        };
        let text = format!("{name} has a value in entry {found} that wasn't written there");
        (!right).then_some(Finding::Wrong(text))
    }
}

impl Checked {
    fn add(&mut self, finding: Option<Finding>) {
        self.keys += 1;
        let text = match finding {
            None => return,
            Some(Finding::Lost(text)) => {
                self.lost += 1;
                text
            }
            Some(Finding::Wrong(text)) => {
                self.wrong += 1;
                text
            }
        };
        if self.findings.len() < MAX_TOLD {
            self.findings.push(text);
        }
    }

    pub(crate) fn is_good(&self) -> bool {
        self.lost + self.wrong == 0
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::plan;
    use super::*;

    fn put(key: u64, mark: u64) -> Put {
        Put { key, mark: Mark(mark) }
    }

    /// A key was acknowledged with value 1 by entry 4 and with value 2 by entry 9, value 3 is in
    /// doubt: whether it may hold this value of this entry.
    fn is_good(found: Option<(u64, u64)>) -> bool {
        let mut maker = Maker::new(&plan("put").unwrap(), 0);
        let mut ledger = Ledger::of(100);
        ledger.done(put(7, 2), Index(9));
        ledger.doubt(put(7, 3));
        ledger.doubt(put(8, 5));
        let mut other = Ledger::of(100);
        other.done(put(7, 1), Index(4));
        ledger.add(other);
        let value = found.map(|(entry, mark)| Value {
            value: maker.record(7, Mark(mark)).1.to_vec(),
            version: 1,
            mod_index: Index(entry),
        });
        ledger.judge(7, value.as_ref(), &mut maker).is_none()
    }

    #[test]
    fn a_key_holds_what_was_acknowledged_last_or_what_is_in_doubt() {
        assert!(is_good(Some((9, 2))));
        assert!(is_good(Some((12, 3))), "what was in doubt has been done");
        assert!(!is_good(None), "it is gone");
        assert!(!is_good(Some((4, 1))), "an older value has come back");
        assert!(!is_good(Some((9, 1))), "the entry holds another value");
        assert!(!is_good(Some((12, 5))), "what is in doubt went to another key");
    }
}
