//! A bank workload and its check. Payments are transactions that move money between accounts. They
//! must be serializable and atomic, and take effect once.

use raft_model::Index;
use raft_state::kv::{
    Action, CommandRejection, Comparand, CompareOp, Condition, ExpiryPolicy, Operation,
    PreviousState, Response, TransactionBuilder,
};

/// The account keys. All accounts start with the same balance.
const ACCOUNTS: [&[u8]; 4] = [b"t0", b"t1", b"t2", b"t3"];
const INITIAL_BALANCE: i64 = 100;

/// Requires that all accounts exist. They are opened together.
const ALL_ACCOUNTS_EXIST: Condition<'_> = Condition {
    key: ACCOUNTS[0],
    sign: CompareOp::AtLeast,
    operand: Comparand::Range { to: b"t4", keys: ACCOUNTS.len() as u32, newest: Index(0) },
};

/// A key that expires, so that all replicas have something to remove at the same entry.
const EXPIRING_KEY: &[u8] = b"u";

/// The payments that clients requested, and their results.
#[derive(Clone, Debug, Default)]
pub struct PaymentHistory {
    /// The number of requested payments that are not known to be applied or rejected.
    unknown_count: u64,
    applied_payments: Vec<AppliedPayment>,
    /// The indexes of the entries whose responses don't match the payments that they executed.
    mismatched_indexes: Vec<Index>,
    /// The session name and sequence number of the last payment that was sent in a session.
    pub(crate) last_session_seq: Option<(Vec<u8>, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct AppliedPayment {
    called_us: u64,
    returned_us: u64,
    index: Index,
    /// The number of account writes that the payment made.
    write_count: u64,
    /// The payer's remaining balance if the payment requires funds, and 0 otherwise.
    payer_balance: i64,
    /// The sum of all balances after the payment.
    total_balance: i64,
    /// The total number of account writes, up to and including this payment.
    total_writes: u64,
}

/// The parameters of a payment, all derived from one number.
struct PaymentSpec {
    from: &'static [u8],
    to: &'static [u8],
    amount: i64,
    /// Whether the payer's balance must cover the amount.
    requires_funds: bool,
    /// Whether the existence of the accounts is tested by counting the keys in their range.
    uses_range_condition: bool,
    /// Whether the payment is nested in an outer transaction, after a sibling that is rejected.
    is_nested: bool,
}

impl PaymentSpec {
    const fn from_number(number: u64) -> PaymentSpec {
        PaymentSpec {
            from: ACCOUNTS[(number / 7 % 4) as usize],
            to: ACCOUNTS[(number / 28 % 4) as usize],
            amount: (number % 7) as i64,
            requires_funds: number % 5 == 4,
            uses_range_condition: number % 4 == 1,
            is_nested: number % 3 == 2,
        }
    }
}

/// Builds the transaction for the payment derived from `number`. If the accounts don't exist yet,
/// the transaction opens them instead. If the payment requires funds that the payer lacks, it only
/// reads the accounts.
#[must_use]
pub fn build_payment(number: u64, expiry: ExpiryPolicy) -> TransactionBuilder {
    let PaymentSpec { from, to, amount, requires_funds, uses_range_condition, is_nested } =
        PaymentSpec::from_number(number);
    let mut builder = TransactionBuilder::default();
    if uses_range_condition {
        builder.require(&ALL_ACCOUNTS_EXIST)
    } else {
        builder.require(&Condition::present(ACCOUNTS[0]))
    };
    if requires_funds {
        let operand = Comparand::Number(amount);
        builder.require(&Condition { key: from, sign: CompareOp::AtLeast, operand });
    }
    builder.then_do(&Action::Change(Operation::Increment { key: from, by: -amount }));
    builder.then_do(&Action::Change(Operation::PutFor {
        key: EXPIRING_KEY,
        value: b"",
        lifetime: expiry,
    }));
    builder.then_do(&Action::Change(Operation::Increment { key: to, by: amount }));
    let initial_balance = INITIAL_BALANCE.to_string();
    for key in ACCOUNTS {
        builder.then_do(&Action::Get { key });
        builder.otherwise_do(&if requires_funds {
            Action::Get { key }
        } else {
            Action::Change(Operation::Put { key, value: initial_balance.as_bytes() })
        });
    }
    if is_nested { nest_after_rejected_transaction(&builder) } else { builder }
}

/// Builds a transaction with two nested transactions. The first withdraws money and is then
/// rejected, so it must be rolled back. The second is `payment`.
fn nest_after_rejected_transaction(payment: &TransactionBuilder) -> TransactionBuilder {
    let mut rejected = TransactionBuilder::default();
    for key in ACCOUNTS {
        rejected.then_do(&Action::Change(Operation::Increment { key, by: -1 }));
    }
    rejected.then_do(&Action::Change(Operation::Put { key: EXPIRING_KEY, value: b"not a number" }));
    rejected.then_do(&Action::Change(Operation::Increment { key: EXPIRING_KEY, by: 1 }));
    let mut builder = TransactionBuilder::default();
    for nested in [&rejected, payment] {
        builder.then_do(&Action::Nested(
            nested.transaction().expect("the transaction is within the size limit"),
        ));
    }
    builder
}

/// Extracts the payment's response from the response to its outermost transaction. Returns `None`
/// if the payment is nested and its sibling wasn't rejected.
fn extract_payment_response<'a, 'b>(
    number: u64,
    response: &'a Response<'b>,
) -> Option<&'a Response<'b>> {
    if !PaymentSpec::from_number(number).is_nested {
        return Some(response);
    }
    let Response::Transacted { matched: true, answers: responses } = response else { return None };
    match &responses[..] {
        [Response::Refused(CommandRejection::NotANumber), payment_response] => {
            Some(payment_response)
        }
        _ => None,
    }
}

impl PaymentHistory {
    /// Records that a payment was requested.
    pub const fn record_call(&mut self) {
        self.unknown_count += 1;
    }

    /// Records that a payment had no effect and never will.
    pub const fn record_rejection(&mut self) {
        self.unknown_count -= 1;
    }

    /// Records that the entry at `index` applied the payment derived from `number`. `times_us`
    /// holds the call and return times.
    pub fn record_applied(
        &mut self,
        number: u64,
        times_us: (u64, u64),
        index: Index,
        response: &Response<'_>,
    ) {
        self.unknown_count -= 1;
        let payment_response = extract_payment_response(number, response);
        if payment_response
            .is_none_or(|response| !self.try_record(number, times_us, index, response))
        {
            self.mismatched_indexes.push(index);
        }
    }

    /// Records the response to a payment. Returns `false` if the response doesn't match the
    /// payment.
    fn try_record(
        &mut self,
        number: u64,
        (called_us, returned_us): (u64, u64),
        index: Index,
        response: &Response<'_>,
    ) -> bool {
        let Response::Transacted { matched, answers: responses } = response else { return false };
        let PaymentSpec { requires_funds, .. } = PaymentSpec::from_number(number);
        let account_count = ACCOUNTS.len() as u64;
        // A transfer writes two accounts, a payment without funds only reads, and opening writes
        // all accounts. In the first two cases, the totals are summed from the responses below.
        let (mut total_balance, mut total_writes, write_count) = match (*matched, requires_funds) {
            (true, _) => (0, 0, 2),
            (false, true) => (0, 0, 0),
            (false, false) => {
                (account_count as i64 * INITIAL_BALANCE, account_count, account_count)
            }
        };
        let payer_balance = match responses.first() {
            Some(Response::Incremented { value, .. }) if requires_funds => *value,
            _ => 0,
        };
        for response in responses {
            match response {
                Response::Found(PreviousState::Value(item)) => {
                    let text = std::str::from_utf8(item.value).unwrap_or_default();
                    let Ok(value) = text.parse::<i64>() else { return false };
                    (total_balance, total_writes) =
                        (total_balance + value, total_writes + item.version);
                }
                Response::Found(PreviousState::Absent) if write_count == 0 => {}
                Response::Found(_) => return false,
                _ => {}
            }
        }
        // A read of accounts that haven't been opened yet provides no information.
        if total_writes > 0 {
            self.applied_payments.push(AppliedPayment {
                called_us,
                returned_us,
                index,
                write_count,
                payer_balance,
                total_balance,
                total_writes,
            });
        }
        true
    }

    /// Returns a description of the first violation, if any.
    #[must_use]
    pub fn check(&self) -> Option<String> {
        if let Some(index) = self.mismatched_indexes.first() {
            return Some(format!("the response of entry {index} doesn't match its payment"));
        }
        let mut applied = self.applied_payments.clone();
        applied.sort_by_key(|payment| payment.index);
        if let Some(invalid) =
            applied.iter().find(|payment| payment.total_balance != 4 * INITIAL_BALANCE)
        {
            return Some(format!(
                "after the payment at index {}, the total balance is {}",
                invalid.index, invalid.total_balance
            ));
        }
        if let Some(invalid) = applied.iter().find(|payment| payment.payer_balance < 0) {
            return Some(format!(
                "the payment at index {} overdrew its account: {}",
                invalid.index, invalid.payer_balance
            ));
        }
        for pair in applied.windows(2) {
            // Each payment writes two accounts, or one account twice. Payments with an unknown
            // outcome may come in between.
            let [previous, next] = [pair[0], pair[1]];
            if next.total_writes < previous.total_writes + next.write_count
                || next.index == previous.index
            {
                return Some(format!(
                    "the payment at index {} doesn't see the payment at index {}",
                    next.index, previous.index
                ));
            }
        }
        let mut latest_call_us = 0;
        for payment in &applied {
            if payment.returned_us < latest_call_us {
                return Some(format!(
                    "the payment at index {} returned before a payment with a lower index was \
                     requested",
                    payment.index
                ));
            }
            latest_call_us = latest_call_us.max(payment.called_us);
        }
        let last = applied.last()?;
        // Opening writes each account once, and every transfer makes two writes.
        let executed_count = (last.total_writes - ACCOUNTS.len() as u64) / 2;
        // One of the requested payments may have opened the accounts.
        let requested_count = applied.iter().filter(|payment| payment.write_count > 0).count()
            as u64
            + self.unknown_count;
        (executed_count > requested_count).then(|| {
            format!(
                "{executed_count} payments were executed, but only {requested_count} were \
                 requested"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use raft_state::kv::Item;

    use super::*;

    const INITIAL_VERSIONS: [u64; 4] = [1, 1, 1, 1];

    /// Builds the response to a payment that leaves the accounts with these balances and versions.
    fn payment_response(balances: [&'static str; 4], versions: [u64; 4]) -> Response<'static> {
        let get_response = |(value, version): (&'static str, u64)| {
            let value = value.as_bytes();
            Response::Found(PreviousState::Value(Item { value, version, mod_index: Index(1) }))
        };
        let responses = balances.into_iter().zip(versions).map(get_response).collect();
        Response::Transacted { matched: true, answers: responses }
    }

    /// The call time, return time, entry index, account balances and account versions.
    type TestPayment = (u64, u64, u64, [&'static str; 4], [u64; 4]);

    fn check(payments: &[TestPayment]) -> Option<String> {
        let mut history = PaymentHistory::default();
        for (called_us, returned_us, index, balances, versions) in payments {
            history.record_call();
            history.record_applied(
                1,
                (*called_us, *returned_us),
                Index(*index),
                &payment_response(*balances, *versions),
            );
        }
        history.check()
    }

    #[test]
    fn only_correct_payment_histories_pass() {
        const INITIAL_BALANCES: [&str; 4] = ["100", "100", "100", "100"];
        const BALANCES_AFTER_PAYMENT: [&str; 4] = ["95", "105", "100", "100"];
        let [first_versions, second_versions] = [[2, 2, 1, 1], [3, 3, 1, 1]];
        assert_eq!(
            check(&[
                (1, 2, 5, BALANCES_AFTER_PAYMENT, first_versions),
                (3, 4, 6, INITIAL_BALANCES, second_versions)
            ]),
            None
        );
        for (payments, expected) in [
            (
                vec![(1, 2, 5, ["95", "100", "100", "100"], first_versions)],
                "the total balance is 395",
            ),
            (
                vec![
                    (1, 2, 5, BALANCES_AFTER_PAYMENT, first_versions),
                    (3, 4, 6, BALANCES_AFTER_PAYMENT, first_versions),
                ],
                "doesn't see",
            ),
            (
                vec![
                    (5, 6, 5, BALANCES_AFTER_PAYMENT, first_versions),
                    (1, 2, 6, INITIAL_BALANCES, second_versions),
                ],
                "returned before",
            ),
            (
                vec![(1, 2, 5, BALANCES_AFTER_PAYMENT, [4, 4, 1, 1])],
                "3 payments were executed, but only 1",
            ),
        ] {
            let violation = check(&payments).expect("the history should have a violation");
            assert!(violation.contains(expected), "{violation}");
        }
        assert_eq!(check(&[(1, 2, 5, INITIAL_BALANCES, INITIAL_VERSIONS)]), None);
    }

    #[test]
    fn sibling_of_nested_payment_must_be_rejected() {
        let check = |sibling| {
            let mut history = PaymentHistory::default();
            history.record_call();
            let responses =
                vec![sibling, payment_response(["95", "105", "100", "100"], [2, 2, 1, 1])];
            // Payment number 2 is nested.
            history.record_applied(
                2,
                (1, 2),
                Index(5),
                &Response::Transacted { matched: true, answers: responses },
            );
            history.check()
        };
        assert_eq!(check(Response::Refused(CommandRejection::NotANumber)), None);
        let expected = "the response of entry 5 doesn't match its payment".to_owned();
        assert_eq!(check(Response::Transacted { matched: true, answers: vec![] }), Some(expected));
    }

    #[test]
    fn payment_that_requires_funds_cannot_overdraw() {
        let check = |payer_balance, matched| {
            let mut history = PaymentHistory::default();
            let Response::Transacted { answers: mut responses, .. } =
                payment_response(["100"; 4], [2, 2, 1, 1])
            else {
                panic!("expected a transaction response")
            };
            if matched {
                responses.insert(0, Response::Incremented { value: payer_balance, version: 2 });
            }
            history.record_call();
            // Payment number 4 requires funds.
            history.record_applied(
                4,
                (1, 2),
                Index(5),
                &Response::Transacted { matched, answers: responses },
            );
            history.check()
        };
        assert_eq!(check(0, true), None);
        assert_eq!(
            check(-1, true),
            Some("the payment at index 5 overdrew its account: -1".to_owned())
        );
        let expected = "1 payments were executed, but only 0 were requested";
        assert_eq!(check(0, false), Some(expected.to_owned()), "an unmatched payment only reads");
    }
}
