//! What a client asks for next.

use raft_client::{Ask, Session};
use raft_state::kv::{Expected, Operation, Query, Scan, SessionId};
use raft_wire::Consistency;

use super::{Client, Purpose};
use crate::check::{Freshness, History, Number, Request};
use crate::world::operator::Operator;

impl Client {
    pub(super) fn draw(&mut self, now: u64, history: &mut History) -> (Ask, Purpose) {
        if let Some(workload) = self.workload.clone() {
            return self.draw_own(&mut workload.borrow_mut());
        }
        if self.transfers_leadership && self.random.permille(40) {
            let to = self.random.pick(&self.nodes).copied().filter(|_| self.random.permille(500));
            return (Ask::transfer(to), Purpose::Transfer);
        }
        let eagerness = self.operator.as_ref().map_or(0, Operator::eagerness);
        if let Some(operator) = self.operator.as_mut().filter(|_| self.random.permille(eagerness)) {
            return (operator.draw(&mut self.random), Purpose::Members);
        }
        #[cfg(feature = "store")]
        if self.worker.is_some() {
            return self.draw_work(&mut history.batches);
        }
        if self.expiring.is_next() {
            return (self.draw_expiring(), Purpose::Expiring);
        }
        if self.leading.is_next() {
            return (self.leading.draw(), Purpose::Leading);
        }
        if self.outcomes.is_next() {
            return (self.outcomes.draw(&history.payments), Purpose::Outcome);
        }
        if self.uses_sessions && self.session.is_none() {
            return self.draw_opening();
        }
        let time_us = now / 1000;
        if self.payments.permille(self.pays) {
            history.payments.called();
            if let Some((name, _)) = &self.session {
                history.payments.last_numbered = Some((name.clone(), self.number));
            }
            let (ask, number) = self.draw_payment();
            return (ask, Purpose::Payment { number, called_us: time_us });
        }
        let (kind, number) = (self.random.below(100), self.random.below(self.keys));
        let (key, counter) = (format!("k{number}"), format!("n{number}"));
        self.values += 1;
        let padding = self.random.spread(1, self.value_bytes) as usize;
        // Zeros look like bytes that were never written.
        let filler = if self.random.permille(300) { "\0" } else { "v" };
        let value = format!("{}.{}.{}", self.index, self.values, filler.repeat(padding));
        let (key, counter, value) = (key.as_bytes(), counter.as_bytes(), value.as_bytes());
        let operation = match kind {
            0..25 => Operation::Put { key, value },
            25..45 => Operation::Increment { key: counter, by: self.random.between(1, 9) as i64 },
            45..50 => Operation::Delete { key },
            50..60 => {
                let expected = match self.random.below(2) {
                    0 => Expected::Absent,
                    _ => Expected::Version(self.random.between(1, 4)),
                };
                Operation::CompareAndSwap { key, expected, value }
            }
            _ => return self.question(kind, time_us, key, counter, history),
        };
        let session = self.session.clone();
        let number = session.as_ref().map(|(name, opened_at)| Number {
            session: SessionId { name, opened_at: *opened_at },
            number: self.number,
        });
        let call =
            history.call(time_us, self.index as u32 + 1, Request::Change { operation, number });
        self.number += u64::from(session.is_some());
        let ask = self.numbering.change(operation).expect("values are short");
        (ask, Purpose::Recorded(call))
    }

    pub(super) fn draw_opening(&self) -> (Ask, Purpose) {
        let name = format!("client {} {}", self.index, self.sessions + 1);
        (Session::ask(name.as_bytes()).expect("the name is short"), Purpose::Opening)
    }

    fn question(
        &mut self,
        kind: u64,
        time_us: u64,
        key: &[u8],
        counter: &[u8],
        history: &mut History,
    ) -> (Ask, Purpose) {
        let client = self.index as u32 + 1;
        let (consistency, freshness) = match kind {
            90.. => (Consistency::Stale, Freshness::Stale),
            80..90 => (Consistency::Lease, Freshness::Fresh),
            _ => (Consistency::Linearizable, Freshness::Fresh),
        };
        let (query, call) = if kind % 10 == 7 {
            let scan = Scan { prefix: &key[..1], limit: 5, max_bytes: 1 << 20, ..Scan::ALL };
            let call = history.call(time_us, client, Request::Scan { scan, freshness });
            (Query::Scan(scan), call)
        } else {
            let keys = [key, counter];
            let call = history.call(time_us, client, Request::Get { keys: &keys, freshness });
            (Query::Get { keys: keys.to_vec() }, call)
        };
        let ask = Ask::query(&query, consistency).expect("keys are short");
        (ask, Purpose::Recorded(call))
    }
}
