//! Transactions that move money between accounts.

use std::time::Duration;

use raft_client::{Ask, Failure};
use raft_state::kv::{Answer, Lifetime};
use raft_wire::ReplyBody;

use super::Client;
use crate::check::{Payments, payment};

impl Client {
    /// A payment, and its number.
    pub(super) fn draw_payment(&mut self) -> (Ask, u64) {
        let time = Duration::from_nanos(self.payments.spread(1, 5_000_000_000));
        let lifetime = match self.session.is_some() && self.payments.permille(500) {
            true => Lifetime::Session,
            false => Lifetime::TimeToLive(time),
        };
        let number = self.payments.below(112);
        let payment = payment(number, lifetime);
        self.number += u64::from(self.session.is_some());
        let transaction = payment.transaction().expect("it is short");
        (self.numbering.transact(&transaction).expect("it is short"), number)
    }

    pub(super) fn paid(
        &mut self,
        payments: &mut Payments,
        number: u64,
        times_us: (u64, u64),
        result: Result<ReplyBody, Failure>,
    ) {
        match result {
            Ok(ReplyBody::Done { at, answer }) => {
                self.count_answer(times_us.1);
                if let Ok(answer) = Answer::decode(&answer) {
                    payments.done(number, times_us, at.index, &answer);
                }
            }
            Err(Failure::Refused(_)) => {
                payments.refused();
                self.maybe_end_session();
            }
            _ => self.maybe_end_session(),
        }
    }
}
