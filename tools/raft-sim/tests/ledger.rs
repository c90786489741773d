//! Simulates the ledger of the example, as the author of a state machine would.

#[path = "../../../examples/ledger/machine.rs"]
mod machine;

use std::sync::atomic::{AtomicU64, Ordering};

use machine::{Command, Ledger};
use raft_sim::{Random, Request, Summary, simulate, to_cbor};
use raft_state::machine::{Context, SerdeMachine};
use serde::{Deserialize, Serialize};

fn workload(random: &mut Random) -> Request {
    let (from, to) = (random.below(8).to_string(), random.below(8).to_string());
    let command = match random.below(10) {
        0 => Command::Open { account: from, balance: 100 },
        1 | 2 => return Request::Query(to_cbor(&()).expect("a query can be encoded")),
        _ => Command::Transfer { from, to, amount: random.between(1, 60) },
    };
    Request::Command(to_cbor(&command).expect("a command can be encoded"))
}

fn sum_holds(ledger: &Ledger) -> Result<(), String> {
    let sum: u64 = ledger.accounts.values().sum();
    let paid_in = 100 * ledger.accounts.len() as u64;
    if sum == paid_in { Ok(()) } else { Err(format!("the sum is {sum}, not {paid_in}")) }
}

#[test]
fn the_sum_of_all_accounts_holds_through_crashes_partitions_and_snapshots() {
    let runs = [2, 3, 4].map(|seed| simulate(seed, workload, sum_holds).unwrap());
    let total = |count: fn(&Summary) -> u64| runs.iter().map(count).sum::<u64>();
    assert!(total(|run| run.commands) > 300 && total(|run| run.queries) > 50, "{runs:?}");
    assert!(total(|run| run.crashes) > 2 && total(|run| run.partitions) > 2, "{runs:?}");
    assert!(total(|run| run.snapshots) > 2 && total(|run| run.installed_snapshots) > 2, "{runs:?}");
}

const MAKES_MONEY: u8 = 0;
const SNAPSHOT_LOSES_FEES: u8 = 1;
const NOT_DETERMINISTIC: u8 = 2;
const PANICS: u8 = 3;
const REPLIES_FROM_A_CACHE: u8 = 4;
const ANSWERS_FROM_A_CACHE: u8 = 5;

/// The ledger with a planted bug.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Buggy<const BUG: u8> {
    ledger: Ledger,
    #[serde(skip)]
    fees: u64,
    receipt: u64,
    /// No snapshot has it, and no state hash shows that.
    #[serde(skip)]
    commands: u64,
}

impl<const BUG: u8> SerdeMachine for Buggy<BUG> {
    const NAME: &'static str = "buggy";
    type Command = Command;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, context: &Context<'_>, command: Command) -> Result<(), String> {
        static RECEIPTS: AtomicU64 = AtomicU64::new(0);
        self.commands += 1;
        if let Command::Transfer { from, to, amount } = &command
            && from == to
            && let Some(balance) = self.ledger.accounts.get_mut(to).filter(|it| **it > 0)
        {
            match BUG {
                MAKES_MONEY => *balance += amount,
                SNAPSHOT_LOSES_FEES => (*balance, self.fees) = (*balance - 1, self.fees + 1),
                NOT_DETERMINISTIC => self.receipt = RECEIPTS.fetch_add(1, Ordering::Relaxed),
                PANICS => panic!("one account"),
                // A shorter reply would be in its session, and so in the state hash.
                REPLIES_FROM_A_CACHE => return Err(format!("{:8000}", self.commands)),
                _ => {}
            }
        }
        self.ledger.apply(context, command)
    }

    fn query(&self, _: &Context<'_>, (): ()) -> u64 {
        if BUG == ANSWERS_FROM_A_CACHE { self.commands } else { 0 }
    }
}

/// What the simulator says about a planted bug.
fn finding<const BUG: u8>() -> String {
    let invariant = |buggy: &Buggy<BUG>| {
        let mut ledger = buggy.ledger.clone();
        ledger.accounts.values_mut().take(1).for_each(|balance| *balance += buggy.fees);
        sum_holds(&ledger)
    };
    simulate(1, workload, invariant).expect_err("the bug is found").to_string()
}

#[test]
fn a_transfer_that_makes_money_is_found_and_the_seed_repeats_it() {
    let text = finding::<MAKES_MONEY>();
    assert!(text.starts_with("seed 1, at ") && text.contains(": the sum is "), "{text}");
    assert_eq!(finding::<MAKES_MONEY>(), text);
}

#[test]
fn a_snapshot_that_loses_a_field_is_found() {
    let text = finding::<SNAPSHOT_LOSES_FEES>();
    assert!(text.contains("the invariant fails after entry"), "{text}");
}

#[test]
fn a_machine_that_is_not_deterministic_is_found() {
    let text = finding::<NOT_DETERMINISTIC>();
    assert!(text.contains("the states at entry"), "{text}");
}

#[test]
fn a_panic_in_the_machine_or_the_invariant_is_found() {
    let text = finding::<PANICS>();
    assert!(text.contains("one account"), "{text}");
    let failure = simulate(1, workload, |_: &Ledger| panic!("no sum")).unwrap_err();
    assert!(failure.finding.text.contains("no sum"), "{failure}");
}

#[test]
fn a_reply_or_an_answer_that_depends_on_what_no_snapshot_has_is_found() {
    let text = finding::<REPLIES_FROM_A_CACHE>();
    assert!(text.contains("the reply to the command in entry"), "{text}");
    let text = finding::<ANSWERS_FROM_A_CACHE>();
    assert!(text.contains("the answer to a query after entry"), "{text}");
}

#[test]
fn a_request_that_the_machine_cannot_decode_is_found() {
    let bytes = || b"no CBOR".to_vec();
    for (request, what) in
        [(Request::Command(bytes()), "command"), (Request::Query(bytes()), "query")]
    {
        let failure = simulate(1, move |_| request.clone(), sum_holds).unwrap_err();
        assert!(failure.finding.text.contains(&format!("an invalid {what}")), "{failure}");
    }
}
