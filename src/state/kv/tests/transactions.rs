//! Transactions: several changes take effect together, or none does.

use super::*;

#[test]
fn one_list_or_the_other_is_carried_out_at_one_index() {
    let mut fed = Fed::default();
    fed.put(b"balance:ann", b"70");
    let pay = |fed: &mut Fed| {
        fed.transact(|it| {
            let operand = Comparand::Value(b"70");
            it.require(&Condition { key: b"balance:ann", sign: Sign::Equal, operand });
            it.then_do(&Action::Change(Operation::Increment { key: b"balance:ann", by: -50 }));
            it.then_do(&Action::Change(Operation::Increment { key: b"balance:bob", by: 50 }));
            it.otherwise_do(&Action::Get { key: b"balance:ann" });
        })
    };
    let answer = pay(&mut fed);
    let summed = |value, version| Answer::Incremented { value, version };
    let answers = vec![summed(20, 2), summed(50, 1)];
    assert_eq!(answer, Answer::Transacted { matched: true, answers });
    let view = fed.machine.view();
    let written_at = |key: &[u8]| view.get(key).unwrap().mod_index;
    assert_eq!(written_at(b"balance:ann"), written_at(b"balance:bob"));
    let answer = pay(&mut fed);
    let found = Found::Value(Item { value: b"20", version: 2, mod_index: Index(2) });
    let answers = vec![Answer::Found(found)];
    assert_eq!(answer, Answer::Transacted { matched: false, answers });
}

#[test]
fn a_step_that_is_refused_undoes_those_before_it() {
    let mut fed = Fed::default();
    fed.put(b"text", b"not a number");
    fed.put(b"a", b"old");
    let before = fed.machine.state_hash();
    let answer = fed.transact(|it| {
        it.then_do(&put(b"a", b"new")).then_do(&put(b"b", b"new"));
        it.then_do(&increment(b"text"));
    });
    assert_eq!(answer, Answer::Refused(CommandRefusal::NotANumber));
    assert_eq!(fed.machine.state_hash(), before);
}

#[test]
fn later_steps_see_what_earlier_ones_did() {
    let mut fed = Fed::default();
    let answer = fed.transact(|it| {
        it.then_do(&put(b"k", b"1"));
        it.then_do(&increment(b"k"));
        it.then_do(&Action::Get { key: b"k" });
        it.then_do(&Action::Change(Operation::Delete { key: b"k" }));
        it.then_do(&Action::Get { key: b"k" });
    });
    let answers = vec![
        Answer::Put { version: 1 },
        Answer::Incremented { value: 2, version: 2 },
        Answer::Found(Found::Value(Item { value: b"2", version: 2, mod_index: Index(1) })),
        Answer::Deleted { existed: true },
        Answer::Found(Found::Absent),
    ];
    assert_eq!(answer, Answer::Transacted { matched: true, answers });
}

#[test]
fn the_values_that_one_answer_tells_are_bounded_together() {
    let mut fed = Fed::default();
    fed.put(b"half", &[b'x'; 2048]);
    fed.put(b"more", &[b'x'; 2049]);
    fed.put(b"little", b"x");
    let answer = fed.transact(|it| {
        for key in [&b"half"[..], b"more", b"half", b"little"] {
            it.then_do(&Action::Get { key });
        }
    });
    let Answer::Transacted { answers, .. } = answer else { panic!() };
    let told: Vec<bool> =
        answers.iter().map(|answer| matches!(answer, Answer::Found(Found::Value(_)))).collect();
    assert_eq!(told, [true, false, true, false]);
}

#[test]
fn the_longest_answer_of_a_transaction_can_be_remembered() {
    let mut fed = Fed::at(SECOND);
    fed.put(b"long", &[b'x'; 5000]);
    fed.put(b"told", &[b'x'; TOLD_VALUE_BYTES as usize]);
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Get { key: b"told" });
    let swap = Operation::CompareAndSwap { key: b"long", expected: Expected::Absent, value: b"" };
    for _ in 1..MAX_STEPS {
        builder.then_do(&Action::Change(swap));
    }
    let session = Some(SessionPart { id: session("s", 1), number: 1, lowest: 1 });
    let command = Command::Transact { session, transaction: builder.transaction().unwrap() };
    let first = fed.command(&command);
    assert_eq!(fed.command(&command), first, "it is remembered");
    builder.then_do(&Action::Get { key: b"told" });
    assert!(matches!(builder.transaction(), Err(Malformed::TooLarge { field: "steps", .. })));
}

#[test]
fn conditions_hold_as_they_say() {
    let mut fed = Fed::default();
    fed.put(b"other", b"");
    fed.put(b"k", b"9");
    fed.put(b"k", b"9");
    let mut holds = |key: &[u8], sign, operand| fed.holds(&Condition { key, sign, operand });
    for (sign, below, same, above) in [
        (Sign::Equal, false, true, false),
        (Sign::NotEqual, true, false, true),
        (Sign::Less, false, false, true),
        (Sign::Greater, true, false, false),
        (Sign::AtMost, false, true, true),
        (Sign::AtLeast, true, true, false),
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
            assert_eq!(holds(b"k", sign, operand), expected, "{sign:?} {operand:?}");
        }
        assert!(!holds(b"absent", sign, Comparand::Value(b"")), "{sign:?}");
        assert_eq!(holds(b"absent", sign, Comparand::Number(0)), same);
        assert_eq!(holds(b"absent", sign, Comparand::Version(0)), same);
        assert_eq!(holds(b"absent", sign, Comparand::ModIndex(Index(0))), same);
    }
}

#[test]
fn a_number_that_is_none_is_refused_unless_an_earlier_condition_rules_it_out() {
    let mut fed = Fed::default();
    fed.put(b"text", b"9 apples");
    let number = Condition { key: b"text", sign: Sign::Less, operand: Comparand::Number(10) };
    let answer = fed.transact(|it| {
        it.require(&number).then_do(&put(b"a", b"")).otherwise_do(&put(b"b", b""));
    });
    assert_eq!(answer, Answer::Refused(CommandRefusal::NotANumber));
    assert_eq!((fed.value(b"a"), fed.value(b"b")), (None, None));
    let answer = fed.transact(|it| {
        it.require(&Condition::absent(b"text")).require(&number);
    });
    assert_eq!(answer, Answer::Transacted { matched: false, answers: vec![] });
}

#[test]
fn what_older_members_could_not_read_names_its_feature_level() {
    let level = |condition: Condition<'_>| {
        let present = Condition::present(b"k");
        let transaction = transaction(|it| _ = it.require(&present).require(&condition));
        level_of_command(&encoded(&Command::Transact { session: None, transaction }), 100).unwrap()
    };
    let condition = |sign, operand| Condition { key: b"k", sign, operand };
    assert_eq!(level(condition(Sign::Greater, Comparand::Value(b"9"))), 0);
    assert_eq!(level(condition(Sign::AtLeast, Comparand::Value(b"9"))), 2);
    assert_eq!(level(condition(Sign::Equal, Comparand::Number(9))), 2);
}

#[test]
fn the_machine_tells_how_much_an_entry_did() {
    let mut fed = Fed::at(SECOND);
    fed.put(b"k", b"v");
    assert_eq!(fed.machine.steps(), 1);
    fed.transact(|it| {
        it.require(&Condition::present(b"k"));
        it.then_do(&put(b"a", b"")).then_do(&put(b"b", b"")).otherwise_do(&put(b"c", b""));
    });
    assert_eq!(fed.machine.steps(), 5);
    let id = session("s", 1);
    for (number, key) in [(1, b"x"), (2, b"y"), (3, b"z")] {
        let session = Some(SessionPart { id, number, lowest: number });
        let operation = Operation::PutFor { key, value: b"", lifetime: Lifetime::Session };
        fed.command(&Command::Change { session, operation });
        assert_eq!(fed.machine.steps(), 1);
    }
    fed.command(&Command::CloseSession(id));
    assert_eq!(fed.machine.steps(), 4, "three keys go");
}
