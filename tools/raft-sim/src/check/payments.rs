//! Transactions that move money between accounts. They must form one sequence, be atomic, and take
//! effect once.

use raft_model::Index;
use raft_state::kv::{
    Action, Answer, Comparand, Condition, Found, Lifetime, Operation, Refusal, Sign,
    TransactionBuilder,
};

/// The accounts. All begin with the same amount.
const ACCOUNTS: [&[u8]; 4] = [b"t0", b"t1", b"t2", b"t3"];
const BEGINNING: i64 = 100;

/// Requires that all accounts exist. They are opened together.
const ALL_ACCOUNTS: Condition<'_> = Condition {
    key: ACCOUNTS[0],
    sign: Sign::AtLeast,
    operand: Comparand::Range { to: b"t4", keys: ACCOUNTS.len() as u32, newest: Index(0) },
};

/// A key that expires, so that all replicas have something to remove at the same entry.
const FLEETING: &[u8] = b"u";

/// All payments of a history.
#[derive(Clone, Debug, Default)]
pub struct Payments {
    /// How many payments were requested and are neither known to be done nor refused.
    unknown: u64,
    done: Vec<Done>,
    /// The entries whose answers don't belong to the payments that they carried out.
    absurd: Vec<Index>,
    /// The session and the number of the last payment that was requested in a session.
    pub(crate) last_numbered: Option<(Vec<u8>, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Done {
    called_us: u64,
    ended_us: u64,
    index: Index,
    /// How many accounts it wrote.
    wrote: u64,
    /// What a payment that needed cover has left to the payer.
    left: i64,
    /// The sum of all accounts after it.
    sum: i64,
    /// How often the accounts were written until then, in total.
    writes: u64,
}

/// Who pays whom and how much, decided by a number.
struct Parties {
    from: &'static [u8],
    to: &'static [u8],
    by: i64,
    /// Whether the payer must have the amount.
    is_covered: bool,
    /// Whether the accounts are there if their range has as many keys.
    is_ranged: bool,
    /// Whether the payment is nested in a transaction, beside one that is refused.
    is_nested: bool,
}

impl Parties {
    const fn of(number: u64) -> Parties {
        Parties {
            from: ACCOUNTS[(number / 7 % 4) as usize],
            to: ACCOUNTS[(number / 28 % 4) as usize],
            by: (number % 7) as i64,
            is_covered: number % 5 == 4,
            is_ranged: number % 4 == 1,
            is_nested: number % 3 == 2,
        }
    }
}

/// The transaction of the payment with this number. If there are no accounts yet, it opens them
/// instead. If the payment needs cover and has none, it only reads the accounts.
#[must_use]
pub fn payment(number: u64, lifetime: Lifetime) -> TransactionBuilder {
    let Parties { from, to, by, is_covered, is_ranged, is_nested } = Parties::of(number);
    let mut builder = TransactionBuilder::default();
    match is_ranged {
        true => builder.require(&ALL_ACCOUNTS),
        false => builder.require(&Condition::present(ACCOUNTS[0])),
    };
    if is_covered {
        let operand = Comparand::Number(by);
        builder.require(&Condition { key: from, sign: Sign::AtLeast, operand });
    }
    builder.then_do(&Action::Change(Operation::Increment { key: from, by: -by }));
    builder.then_do(&Action::Change(Operation::PutFor { key: FLEETING, value: b"", lifetime }));
    builder.then_do(&Action::Change(Operation::Increment { key: to, by }));
    let beginning = BEGINNING.to_string();
    for key in ACCOUNTS {
        builder.then_do(&Action::Get { key });
        builder.otherwise_do(&match is_covered {
            true => Action::Get { key },
            false => Action::Change(Operation::Put { key, value: beginning.as_bytes() }),
        });
    }
    if is_nested { beside_a_refused_one(&builder) } else { builder }
}

/// A transaction with two nested ones: the first takes money away and is then refused, so it must be
/// undone; the second is this payment.
fn beside_a_refused_one(payment: &TransactionBuilder) -> TransactionBuilder {
    let mut refused = TransactionBuilder::default();
    for key in ACCOUNTS {
        refused.then_do(&Action::Change(Operation::Increment { key, by: -1 }));
    }
    refused.then_do(&Action::Change(Operation::Put { key: FLEETING, value: b"not a number" }));
    refused.then_do(&Action::Change(Operation::Increment { key: FLEETING, by: 1 }));
    let mut builder = TransactionBuilder::default();
    for nested in [&refused, payment] {
        builder.then_do(&Action::Nested(nested.transaction().expect("it is short")));
    }
    builder
}

/// The answer to the payment itself, given that to its transaction. `None` if a nested payment
/// wasn't beside a refused one.
fn own_answer<'a, 'b>(number: u64, answer: &'a Answer<'b>) -> Option<&'a Answer<'b>> {
    if !Parties::of(number).is_nested {
        return Some(answer);
    }
    let Answer::Transacted { matched: true, answers } = answer else { return None };
    match &answers[..] {
        [Answer::Refused(Refusal::NotANumber), own] => Some(own),
        _ => None,
    }
}

impl Payments {
    /// A payment was requested.
    pub const fn called(&mut self) {
        self.unknown += 1;
    }

    /// A payment had no effect and never will.
    pub const fn refused(&mut self) {
        self.unknown -= 1;
    }

    /// The payment with this number was applied by the entry at `index`.
    pub fn done(&mut self, number: u64, times_us: (u64, u64), index: Index, answer: &Answer<'_>) {
        self.unknown -= 1;
        let own = own_answer(number, answer);
        if own.is_none_or(|answer| !self.record(number, times_us, index, answer)) {
            self.absurd.push(index);
        }
    }

    /// Records the answer to a payment. Returns false if it doesn't belong to it.
    fn record(
        &mut self,
        number: u64,
        (called_us, ended_us): (u64, u64),
        index: Index,
        answer: &Answer<'_>,
    ) -> bool {
        let Answer::Transacted { matched, answers } = answer else { return false };
        let Parties { is_covered, .. } = Parties::of(number);
        let accounts = ACCOUNTS.len() as u64;
        let (mut sum, mut writes, wrote) = match (*matched, is_covered) {
            (true, _) => (0, 0, 2),
            (false, true) => (0, 0, 0),
            (false, false) => (accounts as i64 * BEGINNING, accounts, accounts),
        };
        let left = match answers.first() {
            Some(Answer::Incremented { value, .. }) if is_covered => *value,
            _ => 0,
        };
        for answer in answers {
            match answer {
                Answer::Found(Found::Value(item)) => {
                    let text = std::str::from_utf8(item.value).unwrap_or_default();
                    let Ok(value) = text.parse::<i64>() else { return false };
                    (sum, writes) = (sum + value, writes + item.version);
                }
                Answer::Found(Found::Absent) if wrote == 0 => {}
                Answer::Found(_) => return false,
                _ => {}
            }
        }
        // A look at accounts that nobody has opened yet tells nothing.
        if writes > 0 {
            self.done.push(Done { called_us, ended_us, index, wrote, left, sum, writes });
        }
        true
    }

    /// What no correct store would have answered, if there is anything.
    #[must_use]
    pub fn check(&self) -> Option<String> {
        if let Some(index) = self.absurd.first() {
            return Some(format!("the answer of {index} isn't one to its payment"));
        }
        let mut done = self.done.clone();
        done.sort_by_key(|done| done.index);
        if let Some(wrong) = done.iter().find(|done| done.sum != 4 * BEGINNING) {
            return Some(format!("after the payment of {}, all have {}", wrong.index, wrong.sum));
        }
        if let Some(wrong) = done.iter().find(|done| done.left < 0) {
            return Some(format!("the payment of {} wasn't covered: {}", wrong.index, wrong.left));
        }
        for pair in done.windows(2) {
            // Each payment writes two accounts, or one account twice. Payments with unknown outcome
            // may come between.
            let [before, after] = [pair[0], pair[1]];
            if after.writes < before.writes + after.wrote || after.index == before.index {
                return Some(format!(
                    "the payment of {} doesn't see that of {}",
                    after.index, before.index
                ));
            }
        }
        let mut latest_call = 0;
        for done in &done {
            if done.ended_us < latest_call {
                return Some(format!(
                    "the payment of {} was over before an earlier one was asked for",
                    done.index
                ));
            }
            latest_call = latest_call.max(done.called_us);
        }
        let last = done.last()?;
        let carried_out = (last.writes - ACCOUNTS.len() as u64) / 2;
        // One of the requested payments may have opened the accounts.
        let asked = done.iter().filter(|done| done.wrote > 0).count() as u64 + self.unknown;
        (carried_out > asked)
            .then(|| format!("{carried_out} payments were carried out, and {asked} were asked for"))
    }
}

#[cfg(test)]
mod tests {
    use raft_state::kv::Item;

    use super::*;

    const ACCOUNT_WRITES: [u64; 4] = [1, 1, 1, 1];

    /// The answer to a payment after which the accounts hold this and were written this often.
    fn answer(values: [&'static str; 4], versions: [u64; 4]) -> Answer<'static> {
        let found = |(value, version): (&'static str, u64)| {
            let value = value.as_bytes();
            Answer::Found(Found::Value(Item { value, version, mod_index: Index(1) }))
        };
        let answers = values.into_iter().zip(versions).map(found).collect();
        Answer::Transacted { matched: true, answers }
    }

    /// The time of the call and of the return, the entry, and then the accounts' values and how
    /// often each was written.
    type Paid = (u64, u64, u64, [&'static str; 4], [u64; 4]);

    fn check(payments: &[Paid]) -> Option<String> {
        let mut all = Payments::default();
        for (called, ended, index, values, versions) in payments {
            all.called();
            all.done(1, (*called, *ended), Index(*index), &answer(*values, *versions));
        }
        all.check()
    }

    #[test]
    fn what_a_correct_store_answers_is_let_through_and_nothing_else() {
        const EVEN: [&str; 4] = ["100", "100", "100", "100"];
        const PAID: [&str; 4] = ["95", "105", "100", "100"];
        let [first, second] = [[2, 2, 1, 1], [3, 3, 1, 1]];
        assert_eq!(check(&[(1, 2, 5, PAID, first), (3, 4, 6, EVEN, second)]), None);
        for (wrong, text) in [
            (vec![(1, 2, 5, ["95", "100", "100", "100"], first)], "all have 395"),
            (vec![(1, 2, 5, PAID, first), (3, 4, 6, PAID, first)], "doesn't see"),
            (vec![(5, 6, 5, PAID, first), (1, 2, 6, EVEN, second)], "was over before"),
            (vec![(1, 2, 5, PAID, [4, 4, 1, 1])], "3 payments were carried out, and 1"),
        ] {
            let found = check(&wrong).expect("it isn't correct");
            assert!(found.contains(text), "{found}");
        }
        assert_eq!(check(&[(1, 2, 5, EVEN, ACCOUNT_WRITES)]), None);
    }

    #[test]
    fn a_nested_payment_must_be_beside_a_refused_one() {
        let check = |beside| {
            let mut all = Payments::default();
            all.called();
            let answers = vec![beside, answer(["95", "105", "100", "100"], [2, 2, 1, 1])];
            all.done(2, (1, 2), Index(5), &Answer::Transacted { matched: true, answers });
            all.check()
        };
        assert_eq!(check(Answer::Refused(Refusal::NotANumber)), None);
        let absurd = "the answer of 5 isn't one to its payment".to_owned();
        assert_eq!(check(Answer::Transacted { matched: true, answers: vec![] }), Some(absurd));
    }

    #[test]
    fn who_must_be_able_to_pay_has_nothing_less_than_nothing_behind_it() {
        let check = |left, matched| {
            let mut all = Payments::default();
            let Answer::Transacted { mut answers, .. } = answer(["100"; 4], [2, 2, 1, 1]) else {
                panic!("it is one")
            };
            if matched {
                answers.insert(0, Answer::Incremented { value: left, version: 2 });
            }
            all.called();
            all.done(4, (1, 2), Index(5), &Answer::Transacted { matched, answers });
            all.check()
        };
        assert_eq!(check(0, true), None);
        assert_eq!(check(-1, true), Some("the payment of 5 wasn't covered: -1".to_owned()));
        let carried_out = "1 payments were carried out, and 0 were asked for";
        assert_eq!(check(0, false), Some(carried_out.to_owned()), "it has only looked");
    }
}
