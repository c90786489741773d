//! Chooses a client's next request: one from a specialized workload, or else a random key-value
//! operation.
//!
//! A request comes with a `CallPurpose`, which selects the handler of its response.
//! `rng.permille(n)` is true with probability `n / 1000`.

use raft_client::{ClientRequest, Session};
use raft_state::kv::{ExpectedState, Operation, Query, Scan, SessionId};
use raft_wire::Consistency;

use super::{CallPurpose, SimClient};
use crate::check::{Freshness, History, Request, SessionSeq};
use crate::simulation::clients::operator::Operator;

impl SimClient {
    pub(super) fn next_request(
        &mut self,
        now_nanos: u64,
        history: &mut History,
    ) -> (ClientRequest, CallPurpose) {
        if let Some(workload) = self.custom_workload.clone() {
            return self.next_custom_request(&mut workload.borrow_mut());
        }
        if self.transfers_leadership && self.rng.permille(40) {
            let target = self.rng.pick(&self.node_ids).copied().filter(|_| self.rng.permille(500));
            return (ClientRequest::transfer(target), CallPurpose::TransferLeadership);
        }
        let operator_permille = self.operator.as_ref().map_or(0, Operator::request_permille);
        if let Some(operator) =
            self.operator.as_mut().filter(|_| self.rng.permille(operator_permille))
        {
            return (operator.next_request(&mut self.rng), CallPurpose::Membership);
        }
        #[cfg(feature = "store")]
        if self.worker.is_some() {
            return self.next_worker_request(&mut history.redis_batches);
        }
        if self.expiry.should_run() {
            return (self.next_expiry_request(), CallPurpose::Expiry);
        }
        if self.election.should_run() {
            return (self.election.next_request(), CallPurpose::Election);
        }
        if self.session_race.should_run() {
            return (self.session_race.next_request(), CallPurpose::SessionRace);
        }
        if self.outcomes.should_run() {
            return (self.outcomes.next_request(&history.payments), CallPurpose::QueryOutcome);
        }
        if self.uses_sessions && self.session.is_none() {
            return self.open_session_request();
        }
        let time_us = now_nanos / 1000;
        if self.payment_rng.permille(self.payment_permille) {
            history.payments.record_call();
            if let Some((name, _)) = &self.session {
                history.payments.last_session_seq = Some((name.clone(), self.next_seq));
            }
            let (request, payment_id) = self.next_payment();
            return (request, CallPurpose::Payment { id: payment_id, started_us: time_us });
        }
        let (roll, key_id) = (self.rng.below(100), self.rng.below(self.key_count));
        let (key, counter_key) = (format!("k{key_id}"), format!("n{key_id}"));
        self.value_count += 1;
        let padding_len = self.rng.log_uniform(1, self.value_bytes) as usize;
        // Some values are padded with zeros, because zeros look like bytes that were never written.
        let filler = if self.rng.permille(300) { "\0" } else { "v" };
        let value = format!("{}.{}.{}", self.index, self.value_count, filler.repeat(padding_len));
        let (key, counter_key, value) = (key.as_bytes(), counter_key.as_bytes(), value.as_bytes());
        let operation = match roll {
            0..25 => Operation::Put { key, value },
            25..45 => Operation::Increment { key: counter_key, by: self.rng.between(1, 9) as i64 },
            45..50 => Operation::Delete { key },
            50..60 => {
                let expected = match self.rng.below(2) {
                    0 => ExpectedState::Absent,
                    _ => ExpectedState::Version(self.rng.between(1, 4)),
                };
                Operation::CompareAndSwap { key, expected, value }
            }
            _ => return self.next_read(roll, time_us, key, counter_key, history),
        };
        let session = self.session.clone();
        let seq = session.as_ref().map(|(name, opened_at)| SessionSeq {
            session: SessionId { name, opened_at: *opened_at },
            seq: self.next_seq,
        });
        let call_id =
            history.record_call(time_us, self.index as u32 + 1, Request::Write { operation, seq });
        self.next_seq += u64::from(session.is_some());
        let request = self.sequencer.write_request(operation).expect("values are short");
        (request, CallPurpose::Recorded(call_id))
    }

    /// Returns a query for the state of a new session name. The session starts at the log time of
    /// the response.
    pub(super) fn open_session_request(&self) -> (ClientRequest, CallPurpose) {
        let name = format!("client {} {}", self.index, self.session_count + 1);
        (
            Session::state_request(name.as_bytes()).expect("the name is short"),
            CallPurpose::OpenSession,
        )
    }

    /// Generates a get or a scan. `roll`, a random number in `60..100`, selects the query and its
    /// consistency level.
    fn next_read(
        &mut self,
        roll: u64,
        time_us: u64,
        key: &[u8],
        counter_key: &[u8],
        history: &mut History,
    ) -> (ClientRequest, CallPurpose) {
        let client_id = self.index as u32 + 1;
        let (consistency, freshness) = match roll {
            90.. => (Consistency::Stale, Freshness::Stale),
            80..90 => (Consistency::Lease, Freshness::Fresh),
            _ => (Consistency::Linearizable, Freshness::Fresh),
        };
        let (query, call_id) = if roll % 10 == 7 {
            let scan = Scan { prefix: &key[..1], limit: 5, max_bytes: 1 << 20, ..Scan::ALL };
            let call_id =
                history.record_call(time_us, client_id, Request::Scan { scan, freshness });
            (Query::Scan(scan), call_id)
        } else {
            let keys = [key, counter_key];
            let call_id =
                history.record_call(time_us, client_id, Request::Get { keys: &keys, freshness });
            (Query::Get { keys: keys.to_vec() }, call_id)
        };
        let request = ClientRequest::query(&query, consistency).expect("keys are short");
        (request, CallPurpose::Recorded(call_id))
    }
}
