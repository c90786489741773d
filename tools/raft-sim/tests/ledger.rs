//! Tests `simulate` on the example ledger, the way the author of a custom state machine would use
//! it.

#[path = "../../../examples/ledger/machine.rs"]
mod machine;

use std::sync::atomic::{AtomicU64, Ordering};

use machine::{Command, Ledger};
use raft_sim::{Random, Request, Summary, simulate, to_cbor};
use raft_state::machine::{Context, SerdeMachine};
use serde::{Deserialize, Serialize};

fn random_request(rng: &mut Random) -> Request {
    let (from, to) = (rng.below(8).to_string(), rng.below(8).to_string());
    let command = match rng.below(10) {
        0 => Command::Open { account: from, balance: 100 },
        1 | 2 => return Request::Query(to_cbor(&()).expect("a query can be encoded")),
        _ => Command::Transfer { from, to, amount: rng.between(1, 60) },
    };
    Request::Command(to_cbor(&command).expect("a command can be encoded"))
}

/// The invariant: each account opens with a balance of 100, and transfers preserve the total.
fn check_total_balance(ledger: &Ledger) -> Result<(), String> {
    let sum: u64 = ledger.accounts.values().sum();
    let deposited = 100 * ledger.accounts.len() as u64;
    if sum == deposited { Ok(()) } else { Err(format!("the sum is {sum}, not {deposited}")) }
}

#[test]
fn total_balance_is_preserved_across_crashes_partitions_and_snapshots() {
    let summaries: Vec<_> =
        (0..12).map(|seed| simulate(seed, random_request, check_total_balance).unwrap()).collect();
    let total = |count: fn(&Summary) -> u64| summaries.iter().map(count).sum::<u64>();
    assert!(total(|run| run.commands) > 300 && total(|run| run.queries) > 50, "{summaries:?}");
    assert!(total(|run| run.crashes) > 2 && total(|run| run.partitions) > 2, "{summaries:?}");
    assert!(
        total(|run| run.snapshots) > 2 && total(|run| run.installed_snapshots) > 2,
        "{summaries:?}"
    );
}

// The values for the `BUG` parameter of `BuggyLedger`.
const CREATES_MONEY: u8 = 0;
const SNAPSHOT_LOSES_FEES: u8 = 1;
const NONDETERMINISTIC: u8 = 2;
const PANICS: u8 = 3;
const REPLY_USES_VOLATILE_STATE: u8 = 4;
const QUERY_USES_VOLATILE_STATE: u8 = 5;

/// The ledger with an injected bug, which `BUG` selects.
#[derive(Clone, Default, Serialize, Deserialize)]
struct BuggyLedger<const BUG: u8> {
    ledger: Ledger,
    #[serde(skip)]
    fees: u64,
    receipt: u64,
    /// The number of applied commands. It is missing from snapshots, and the state hash doesn't
    /// reveal that.
    #[serde(skip)]
    commands: u64,
}

impl<const BUG: u8> SerdeMachine for BuggyLedger<BUG> {
    const NAME: &'static str = "buggy";
    type Command = Command;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, context: &Context<'_>, command: Command) -> Result<(), String> {
        static NEXT_RECEIPT: AtomicU64 = AtomicU64::new(0);
        self.commands += 1;
        // A transfer from an account to itself triggers the bug.
        if let Command::Transfer { from, to, amount } = &command
            && from == to
            && let Some(balance) = self.ledger.accounts.get_mut(to).filter(|funds| **funds > 0)
        {
            match BUG {
                CREATES_MONEY => *balance += amount,
                SNAPSHOT_LOSES_FEES => (*balance, self.fees) = (*balance - 1, self.fees + 1),
                NONDETERMINISTIC => self.receipt = NEXT_RECEIPT.fetch_add(1, Ordering::Relaxed),
                PANICS => panic!("one account"),
                // A shorter reply would be cached in the session, and so be covered by the state
                // hash.
                REPLY_USES_VOLATILE_STATE => return Err(format!("{:8000}", self.commands)),
                _ => {}
            }
        }
        self.ledger.apply(context, command)
    }

    fn query(&self, _: &Context<'_>, (): ()) -> u64 {
        if BUG == QUERY_USES_VOLATILE_STATE { self.commands } else { 0 }
    }
}

/// Returns the violation that the simulator reports for `BUG`.
fn violation_message<const BUG: u8>() -> String {
    let invariant = |machine: &BuggyLedger<BUG>| {
        let mut ledger = machine.ledger.clone();
        ledger.accounts.values_mut().take(1).for_each(|balance| *balance += machine.fees);
        check_total_balance(&ledger)
    };
    // Some bugs show only if a node leads after it has loaded a snapshot, which not every run has.
    let error = (1..=4).find_map(|seed| simulate(seed, random_request, invariant).err());
    error.expect("the bug is found").to_string()
}

#[test]
fn money_creation_is_detected_reproducibly() {
    let message = violation_message::<CREATES_MONEY>();
    assert!(message.starts_with("seed 1, at ") && message.contains(": the sum is "), "{message}");
    assert_eq!(violation_message::<CREATES_MONEY>(), message);
}

#[test]
fn field_missing_from_snapshot_is_detected() {
    let message = violation_message::<SNAPSHOT_LOSES_FEES>();
    assert!(message.contains("the invariant fails after entry"), "{message}");
}

#[test]
fn nondeterministic_state_machine_is_detected() {
    let message = violation_message::<NONDETERMINISTIC>();
    assert!(message.contains("the states at entry"), "{message}");
}

#[test]
fn panic_in_state_machine_or_invariant_is_reported() {
    let message = violation_message::<PANICS>();
    assert!(message.contains("one account"), "{message}");
    let error = simulate(1, random_request, |_: &Ledger| panic!("no sum")).unwrap_err();
    assert!(error.finding.text.contains("no sum"), "{error}");
}

#[test]
fn response_that_depends_on_volatile_state_is_detected() {
    let message = violation_message::<REPLY_USES_VOLATILE_STATE>();
    assert!(message.contains("the reply to the command in entry"), "{message}");
    let message = violation_message::<QUERY_USES_VOLATILE_STATE>();
    assert!(message.contains("the answer to a query after entry"), "{message}");
}

#[test]
fn undecodable_request_is_reported() {
    let invalid_cbor = || b"no CBOR".to_vec();
    for (request, kind) in
        [(Request::Command(invalid_cbor()), "command"), (Request::Query(invalid_cbor()), "query")]
    {
        let error = simulate(1, move |_| request.clone(), check_total_balance).unwrap_err();
        assert!(error.finding.text.contains(&format!("an invalid {kind}")), "{error}");
    }
}
