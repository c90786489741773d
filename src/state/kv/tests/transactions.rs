//! Tests of transactions, whose writes take effect atomically.

use super::*;

#[test]
fn exactly_one_branch_executes_at_one_index() {
    let mut replica = TestReplica::default();
    replica.put(b"balance:ann", b"70");
    let pay = |replica: &mut TestReplica| {
        replica.transact(|txn| {
            let operand = Comparand::Value(b"70");
            txn.require(&Condition { key: b"balance:ann", sign: CompareOp::Equal, operand });
            txn.then_do(&Action::Change(Operation::Increment { key: b"balance:ann", by: -50 }));
            txn.then_do(&Action::Change(Operation::Increment { key: b"balance:bob", by: 50 }));
            txn.otherwise_do(&Action::Get { key: b"balance:ann" });
        })
    };
    let response = pay(&mut replica);
    let incremented = |value, version| Response::Incremented { value, version };
    let responses = vec![incremented(20, 2), incremented(50, 1)];
    assert_eq!(response, Response::Transacted { matched: true, answers: responses });
    let view = replica.machine.view();
    let written_at = |key: &[u8]| view.get(key).unwrap().mod_index;
    assert_eq!(written_at(b"balance:ann"), written_at(b"balance:bob"));
    let response = pay(&mut replica);
    let found = PreviousState::Value(Item { value: b"20", version: 2, mod_index: Index(2) });
    let responses = vec![Response::Found(found)];
    assert_eq!(response, Response::Transacted { matched: false, answers: responses });
}

#[test]
fn rejected_action_rolls_back_earlier_actions() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"not a number");
    replica.put(b"a", b"old");
    let hash_before = replica.machine.state_hash();
    let response = replica.transact(|txn| {
        txn.then_do(&put(b"a", b"new")).then_do(&put(b"b", b"new"));
        txn.then_do(&increment(b"text"));
    });
    assert_eq!(response, Response::Refused(CommandRejection::NotANumber));
    assert_eq!(replica.machine.state_hash(), hash_before);
}

#[test]
fn later_actions_see_earlier_writes() {
    let mut replica = TestReplica::default();
    let response = replica.transact(|txn| {
        txn.then_do(&put(b"k", b"1"));
        txn.then_do(&increment(b"k"));
        txn.then_do(&Action::Get { key: b"k" });
        txn.then_do(&Action::Change(Operation::Delete { key: b"k" }));
        txn.then_do(&Action::Get { key: b"k" });
    });
    let responses = vec![
        Response::Put { version: 1 },
        Response::Incremented { value: 2, version: 2 },
        Response::Found(PreviousState::Value(Item {
            value: b"2",
            version: 2,
            mod_index: Index(1),
        })),
        Response::Deleted { existed: true },
        Response::Found(PreviousState::Absent),
    ];
    assert_eq!(response, Response::Transacted { matched: true, answers: responses });
}

#[test]
fn returned_values_share_one_size_limit() {
    // A response may contain 4,096 bytes of values in total.
    let mut replica = TestReplica::default();
    replica.put(b"half", &[b'x'; 2048]);
    replica.put(b"more", &[b'x'; 2049]);
    replica.put(b"little", b"x");
    let response = replica.transact(|txn| {
        for key in [&b"half"[..], b"more", b"half", b"little"] {
            txn.then_do(&Action::Get { key });
        }
    });
    let Response::Transacted { answers: responses, .. } = response else { panic!() };
    let has_value: Vec<bool> = responses
        .iter()
        .map(|response| matches!(response, Response::Found(PreviousState::Value(_))))
        .collect();
    assert_eq!(has_value, [true, false, true, false]);
}

#[test]
fn longest_transaction_response_can_be_cached() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.put(b"long", &[b'x'; 5000]);
    replica.put(b"told", &[b'x'; MAX_RETURNED_VALUE_BYTES as usize]);
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Get { key: b"told" });
    let swap =
        Operation::CompareAndSwap { key: b"long", expected: ExpectedState::Absent, value: b"" };
    for _ in 1..MAX_STEPS {
        builder.then_do(&Action::Change(swap));
    }
    let session = Some(SessionHeader { id: session("s", 1), number: 1, lowest: 1 });
    let command = Command::Transact { session, transaction: builder.transaction().unwrap() };
    let first_result = replica.apply_command(&command);
    assert_eq!(
        replica.apply_command(&command),
        first_result,
        "a retry returns the cached response"
    );
    builder.then_do(&Action::Get { key: b"told" });
    assert!(matches!(builder.transaction(), Err(DecodeError::TooLarge { field: "steps", .. })));
}

#[test]
fn conditions_evaluate_correctly_for_all_operators() {
    let mut replica = TestReplica::default();
    replica.put(b"other", b"");
    replica.put(b"k", b"9");
    replica.put(b"k", b"9");
    let mut holds =
        |key: &[u8], op, operand| replica.condition_holds(&Condition { key, sign: op, operand });
    // Whether the condition holds if the operand is below, the same as, or above the key's
    // property.
    for (op, below, same, above) in [
        (CompareOp::Equal, false, true, false),
        (CompareOp::NotEqual, true, false, true),
        (CompareOp::Less, false, false, true),
        (CompareOp::Greater, true, false, false),
        (CompareOp::AtMost, false, true, true),
        (CompareOp::AtLeast, true, true, false),
    ] {
        let cases = [
            (Comparand::Value(b"10"), below),
            (Comparand::Value(b"9"), same),
            (Comparand::Value(b"90"), above),
            (Comparand::Number(-10), below),
            (Comparand::Number(9), same),
            (Comparand::Number(10), above),
            (Comparand::Version(1), below),
            (Comparand::Version(2), same),
            (Comparand::Version(3), above),
            (Comparand::ModIndex(Index(2)), below),
            (Comparand::ModIndex(Index(3)), same),
            (Comparand::ModIndex(Index(4)), above),
        ];
        for (operand, expected) in cases {
            assert_eq!(holds(b"k", op, operand), expected, "{op:?} {operand:?}");
        }
        assert!(!holds(b"absent", op, Comparand::Value(b"")), "{op:?}");
        assert_eq!(holds(b"absent", op, Comparand::Number(0)), same);
        assert_eq!(holds(b"absent", op, Comparand::Version(0)), same);
        assert_eq!(holds(b"absent", op, Comparand::ModIndex(Index(0))), same);
    }
}

#[test]
fn numeric_condition_on_text_is_rejected_unless_short_circuited() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"9 apples");
    let numeric_condition =
        Condition { key: b"text", sign: CompareOp::Less, operand: Comparand::Number(10) };
    let response = replica.transact(|txn| {
        txn.require(&numeric_condition).then_do(&put(b"a", b"")).otherwise_do(&put(b"b", b""));
    });
    assert_eq!(response, Response::Refused(CommandRejection::NotANumber));
    assert_eq!((replica.value(b"a"), replica.value(b"b")), (None, None));
    let response = replica.transact(|txn| {
        txn.require(&Condition::absent(b"text")).require(&numeric_condition);
    });
    assert_eq!(response, Response::Transacted { matched: false, answers: vec![] });
}

#[test]
fn step_count_reflects_work_of_entry() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.put(b"k", b"v");
    assert_eq!(replica.machine.steps(), 1);
    replica.transact(|txn| {
        txn.require(&Condition::present(b"k"));
        txn.then_do(&put(b"a", b"")).then_do(&put(b"b", b"")).otherwise_do(&put(b"c", b""));
    });
    // The entry, the condition, and the three actions of both branches.
    assert_eq!(replica.machine.steps(), 5);
    let id = session("s", 1);
    for (seq, key) in [(1, b"x"), (2, b"y"), (3, b"z")] {
        let session = Some(SessionHeader { id, number: seq, lowest: seq });
        let operation = Operation::PutFor { key, value: b"", lifetime: ExpiryPolicy::Session };
        replica.apply_command(&Command::Change { session, operation });
        assert_eq!(replica.machine.steps(), 1);
    }
    replica.apply_command(&Command::CloseSession(id));
    assert_eq!(replica.machine.steps(), 4, "three keys are deleted");
}
