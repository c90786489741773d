//! Actions: the steps of transactions that need feature level 3.

use super::*;

/// Carries out these steps in one transaction. Returns the answer to each, or the refusal of all.
fn answers(fed: &mut Fed, then: &[Action<'_>]) -> Result<Vec<Answer<'static>>, Refusal> {
    match fed.transact(|it| then.iter().for_each(|action| _ = it.then_do(action))) {
        Answer::Transacted { matched: true, answers } => Ok(answers),
        Answer::Refused(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_refused_nested_transaction_is_undone_alone() {
    let mut fed = Fed::default();
    fed.put(b"text", b"not a number");
    let refused = nested(&[put(b"b", b"1"), increment(b"text")]);
    let done = nested(&[put(b"c", b"1"), increment(b"c")]);
    let inner = vec![Answer::Put { version: 1 }, Answer::Incremented { value: 2, version: 2 }];
    let expected = vec![
        Answer::Put { version: 1 },
        Answer::Refused(Refusal::NotANumber),
        Answer::Transacted { matched: true, answers: inner },
    ];
    assert_eq!(answers(&mut fed, &[put(b"a", b"1"), refused, done]), Ok(expected));
    let values = [&b"a"[..], b"b", b"c"].map(|key| fed.value(key));
    assert_eq!(values, [Some(b"1".to_vec()), None, Some(b"2".to_vec())]);
}

#[test]
fn a_refused_step_undoes_the_nested_transactions_before_it() {
    let mut fed = Fed::default();
    fed.put(b"text", b"not a number");
    let before = fed.machine.state_hash();
    let refused = answers(&mut fed, &[nested(&[put(b"a", b"1")]), increment(b"text")]);
    assert_eq!(refused, Err(Refusal::NotANumber));
    assert_eq!(fed.machine.state_hash(), before);
}

#[test]
fn an_attempt_that_is_refused_leaves_the_other_steps_as_they_are() {
    let mut fed = Fed::default();
    fed.put(b"text", b"not a number");
    let attempt = |key| Action::Attempt(Operation::Increment { key, by: 5 });
    let expected = vec![
        Answer::Put { version: 1 },
        Answer::Refused(Refusal::NotANumber),
        Answer::Incremented { value: 5, version: 1 },
    ];
    let steps = [put(b"a", b"1"), attempt(b"text"), attempt(b"n")];
    assert_eq!(answers(&mut fed, &steps), Ok(expected));
    assert_eq!(fed.value(b"text"), Some(b"not a number".to_vec()));
    assert_eq!(fed.value(b"n"), Some(b"5".to_vec()));
}

#[test]
fn a_nested_transaction_compares_what_the_steps_before_it_have_left() {
    let mut fed = Fed::default();
    let put_new = Action::Nested(transaction(|it| {
        it.require(&Condition::absent(b"k")).then_do(&put(b"k", b"new"));
        it.otherwise_do(&Action::Get { key: b"k" });
    }));
    let number = Condition { key: b"k", sign: Sign::Equal, operand: Comparand::Number(1) };
    let refused = Action::Nested(transaction(|it| _ = it.require(&number)));
    let found =
        Answer::Found(Found::Value(Item { value: b"new", version: 1, mod_index: Index(1) }));
    let expected = vec![
        Answer::Transacted { matched: true, answers: vec![Answer::Put { version: 1 }] },
        Answer::Transacted { matched: false, answers: vec![found] },
        Answer::Refused(Refusal::NotANumber),
    ];
    assert_eq!(answers(&mut fed, &[put_new, put_new, refused]), Ok(expected));
}

#[test]
fn a_replaced_value_leaves_when_its_key_expires_as_it_is() {
    let mut fed = Fed::at(10 * SECOND);
    fed.apply(Operation::PutFor { key: b"k", value: b"old", lifetime: seconds(5) });
    let replace = |key| Action::Replace { key, value: b"new" };
    let versions = answers(&mut fed, &[replace(b"k"), replace(b"absent")]);
    assert_eq!(versions, Ok(vec![Answer::Put { version: 2 }, Answer::Put { version: 1 }]));
    assert_eq!(fed.value(b"k"), Some(b"new".to_vec()));
    assert_eq!(fed.machine.key_end(b"k"), Some(KeyEnd::At(LogTime(15 * SECOND))));
    assert_eq!(fed.machine.key_end(b"absent"), Some(KeyEnd::Never));
    answers(&mut fed, &[put(b"k", b"new")]).unwrap();
    assert_eq!(fed.machine.key_end(b"k"), Some(KeyEnd::Never), "a put makes it permanent");
}

#[test]
fn nested_transactions_share_the_bytes_of_found_values_and_a_refused_one_uses_none() {
    let mut fed = Fed::default();
    fed.put(b"text", b"");
    fed.put(b"half", &[b'x'; 2048]);
    fed.put(b"more", &[b'x'; 2049]);
    let get = |key| Action::Get { key };
    let refused = nested(&[get(b"more"), increment(b"text")]);
    let one = nested(&[get(b"half")]);
    let answers = answers(&mut fed, &[refused, one, get(b"more"), get(b"half")]).unwrap();
    let [Answer::Refused(_), Answer::Transacted { answers: inner, .. }, more, half] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    assert!(matches!(inner[..], [Answer::Found(Found::Value(_))]));
    assert!(matches!(more, Answer::Found(Found::Longer { length: 2049, .. })));
    assert!(matches!(half, Answer::Found(Found::Value(_))), "2,048 bytes were left");
}

/// A transaction of this many copies of an action.
fn copies(action: &Action<'_>, count: usize) -> TransactionBuilder {
    built(|it| (0..count).for_each(|_| _ = it.then_do(action)))
}

#[test]
fn the_steps_of_nested_transactions_count_in_the_list_that_has_them() {
    let get = Action::Get { key: b"k" };
    let empty = nested(&[]);
    // Its longer list has three steps.
    let three = Action::Nested(transaction(|it| {
        it.then_do(&get);
        it.otherwise_do(&get).otherwise_do(&get).otherwise_do(&get);
    }));
    let fits = |builder: &TransactionBuilder| match builder.transaction() {
        Ok(_) => true,
        Err(Malformed::TooLarge { field: "steps", bound: 128, .. }) => false,
        other => panic!("{other:?}"),
    };
    for action in [&get, &empty, &nested(&[get])] {
        assert!(fits(&copies(action, 128)), "{action:?}");
        assert!(!fits(&copies(action, 129)), "{action:?}");
    }
    let mut builder = copies(&three, 42);
    assert!(fits(builder.then_do(&get).then_do(&get)), "42 * 3 + 2 steps");
    assert!(fits(builder.otherwise_do(&three)), "the other list has its own");
    assert!(!fits(builder.then_do(&get)));
}

#[test]
fn the_comparisons_of_all_nested_transactions_count_together() {
    let condition = Condition::absent(b"k");
    let one = Action::Nested(transaction(|it| _ = it.require(&condition)));
    let mut builder = copies(&one, 100);
    (0..20).for_each(|_| _ = builder.otherwise_do(&one));
    (0..8).for_each(|_| _ = builder.require(&condition));
    assert!(builder.transaction().is_ok());
    let error = builder.require(&condition).transaction().unwrap_err();
    assert!(matches!(error, Malformed::TooLarge { field: "comparisons", .. }), "{error}");
}

#[test]
fn a_nested_transaction_has_no_further_one() {
    let too_deep = copies(&nested(&[nested(&[Action::Get { key: b"k" }])]), 1);
    let error = too_deep.transaction().unwrap_err();
    // Behind the lengths of two lists, the step's kind, and again the lengths of two lists.
    assert_eq!(
        error.to_string(),
        "step of a nested transaction at offset 17: 8 is not a value of this field"
    );
}

/// Carries out the transaction with the longest answer, in a session.
pub(super) fn give_the_longest_answer(fed: &mut Fed) -> Vec<u8> {
    fed.time = SECOND;
    fed.put(b"long", &[b'x'; 5000]);
    fed.put(b"told", &[b'x'; TOLD_VALUE_BYTES as usize]);
    let expected = Expected::Absent;
    let swap = Operation::CompareAndSwap { key: b"long", expected, value: b"" };
    let mut builder = copies(&nested(&[Action::Change(swap)]), 127);
    builder.then_do(&nested(&[Action::Get { key: b"told" }]));
    let session = Some(SessionPart { id: session("s", 1), number: 1, lowest: 1 });
    let command = Command::Transact { session, transaction: builder.transaction().unwrap() };
    let first = fed.command(&command);
    assert_eq!(fed.command(&command), first, "it is remembered");
    first.1
}

#[test]
fn the_longest_answer_is_that_of_128_nested_transactions() {
    let answer = give_the_longest_answer(&mut Fed::default());
    assert_eq!(answer.len(), 3 + 128 * (3 + 22) + 4096);
}

#[test]
fn what_a_level_lacks_needs_a_higher_one_wherever_it_is() {
    let level = |build: &dyn Fn(&mut TransactionBuilder)| {
        let transaction = transaction(build);
        level_of_command(&encoded(&Command::Transact { session: None, transaction }), 3)
    };
    let (mod_index, expires_at) = (Index(1), LogTime(2));
    let operand = Comparand::State { mod_index, expires_at };
    let state = Condition { key: b"k", sign: Sign::Equal, operand };
    let replace = |value| Action::Replace { key: b"k", value };
    assert_eq!(level(&|it| _ = it.then_do(&put(b"k", b"v"))), Ok(0));
    assert_eq!(level(&|it| _ = it.require(&state)), Ok(3));
    assert_eq!(level(&|it| _ = it.then_do(&replace(b"new"))), Ok(3));
    assert_eq!(level(&|it| _ = it.otherwise_do(&nested(&[put(b"k", b"new")]))), Ok(3));
    let attempt = Action::Attempt(Operation::Increment { key: b"k", by: 1 });
    assert_eq!(level(&|it| _ = it.then_do(&nested(&[attempt]))), Ok(4));
    let too_large = Err(Rejected::TooLarge { what: "the value", found: 4, bound: 3 });
    assert_eq!(level(&|it| _ = it.then_do(&replace(b"long"))), too_large);
    assert_eq!(level(&|it| _ = it.otherwise_do(&nested(&[put(b"k", b"long")]))), too_large);
}

#[test]
fn a_key_of_a_nested_transaction_belongs_to_the_session_of_the_command() {
    let put = Operation::PutFor { key: b"k", value: b"", lifetime: Lifetime::Session };
    let transaction = transaction(|it| _ = it.then_do(&nested(&[Action::Change(put)])));
    let without = Command::Transact { session: None, transaction };
    assert!(matches!(
        Command::decode(&encoded(&without)),
        Err(Malformed::Invalid { field: "lifetime", .. })
    ));
    let mut fed = Fed::at(SECOND);
    let session = Some(SessionPart { id: session("s", 1), number: 1, lowest: 1 });
    fed.command(&Command::Transact { session, transaction });
    assert_eq!(fed.machine.key_end(b"k"), Some(KeyEnd::WithSession(b"s")));
}

#[test]
fn the_work_of_an_entry_contains_that_of_nested_transactions() {
    let mut fed = Fed::default();
    let inner = Action::Nested(transaction(|it| {
        it.require(&Condition::absent(b"k")).then_do(&put(b"k", b""));
        it.otherwise_do(&put(b"k", b""));
    }));
    answers(&mut fed, &[inner, inner, put(b"a", b"")]).unwrap();
    assert_eq!(fed.machine.steps(), 1 + 2 * 3 + 1);
}

#[test]
fn a_state_is_compared_as_a_pair() {
    let mut fed = Fed::at(10 * SECOND);
    fed.put(b"permanent", b"");
    fed.apply(Operation::PutFor { key: b"k", value: b"", lifetime: seconds(5) });
    let mut holds = |key, sign, (index, time)| {
        let operand = Comparand::State { mod_index: Index(index), expires_at: LogTime(time) };
        fed.holds(&Condition { key, sign, operand })
    };
    let end = 15 * SECOND;
    for (state, is_less, is_greater) in [
        ((2, end), false, false),
        ((2, end + 1), true, false),
        ((2, end - 1), false, true),
        ((3, 0), true, false),
        ((1, u64::MAX), false, true),
    ] {
        assert_eq!(holds(b"k", Sign::Equal, state), !is_less && !is_greater, "{state:?}");
        assert_eq!(holds(b"k", Sign::Less, state), is_less, "{state:?}");
        assert_eq!(holds(b"k", Sign::Greater, state), is_greater, "{state:?}");
    }
    assert!(holds(b"permanent", Sign::Equal, (1, u64::MAX)));
    assert!(holds(b"absent", Sign::Equal, (0, 0)));
}

#[test]
fn deletions_lifetimes_and_sessions_set_no_values() {
    let change = |operation| sets_values(&encoded(&Command::Change { session: None, operation }));
    assert!(change(Operation::Put { key: b"k", value: b"" }));
    assert!(change(Operation::Increment { key: b"k", by: -1 }));
    assert!(!change(Operation::Delete { key: b"k" }));
    assert!(!change(Operation::SetLifetime { key: b"k", lifetime: Lifetime::Permanent }));
    let id = SessionId { name: b"s", opened_at: LogTime(1) };
    assert!(!sets_values(&encoded(&Command::OpenSession { id, timeout: None })));
    let list = |action: Action<'_>| {
        let get = Action::Get { key: b"k" };
        let transaction = transaction(|it| _ = it.then_do(&get).otherwise_do(&action));
        sets_values(&encoded(&Command::Transact { session: None, transaction }))
    };
    assert!(!list(Action::DeleteRange { from: b"a", to: b"b", most: 5 }));
    assert!(list(Action::Replace { key: b"k", value: b"" }));
    assert!(list(Action::Attempt(Operation::Increment { key: b"k", by: 1 })));
    assert!(list(nested(&[put(b"k", b"")])));
}
