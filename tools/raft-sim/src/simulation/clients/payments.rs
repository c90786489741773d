//! The payment workload: transactions that move money between accounts.

use std::time::Duration;

use raft_client::{ClientError, ClientRequest};
use raft_state::kv::{ExpiryPolicy, Response};
use raft_wire::ReplyBody;

use super::SimClient;
use crate::check::{PaymentHistory, build_payment};

impl SimClient {
    /// Returns the request for a random payment, and the id of that payment.
    pub(super) fn next_payment(&mut self) -> (ClientRequest, u64) {
        let ttl = Duration::from_nanos(self.payment_rng.log_uniform(1, 5_000_000_000));
        let expiry = if self.session.is_some() && self.payment_rng.permille(500) {
            ExpiryPolicy::Session
        } else {
            ExpiryPolicy::TimeToLive(ttl)
        };
        // The id determines the accounts, the amount and the form of the transaction.
        let payment_id = self.payment_rng.below(112);
        let payment = build_payment(payment_id, expiry);
        self.next_seq += u64::from(self.session.is_some());
        let transaction = payment.transaction().expect("the request is small");
        (self.sequencer.transact(&transaction).expect("the request is small"), payment_id)
    }

    /// Records the result of a payment. `interval_us` holds the start and end times of the request.
    pub(super) fn handle_payment_result(
        &mut self,
        history: &mut PaymentHistory,
        payment_id: u64,
        interval_us: (u64, u64),
        result: Result<ReplyBody, ClientError>,
    ) {
        match result {
            Ok(ReplyBody::Done { at, answer: response }) => {
                self.count_response(interval_us.1);
                if let Ok(response) = Response::decode(&response) {
                    history.record_applied(payment_id, interval_us, at.index, &response);
                }
            }
            Err(ClientError::Refused(_)) => {
                history.record_rejection();
                self.maybe_end_session();
            }
            _ => self.maybe_end_session(),
        }
    }
}
