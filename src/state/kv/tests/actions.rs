//! Tests of the transaction actions from feature level 3 on, such as nested transactions, attempts
//! and replacements.

use super::*;

/// Executes the actions in one transaction. Returns the response to each, or the rejection of the
/// whole transaction.
fn run_actions(
    replica: &mut TestReplica,
    actions: &[Action<'_>],
) -> Result<Vec<Response<'static>>, CommandRejection> {
    match replica.transact(|txn| actions.iter().for_each(|action| _ = txn.then_do(action))) {
        Response::Transacted { matched: true, answers: responses } => Ok(responses),
        Response::Refused(rejection) => Err(rejection),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rejected_nested_transaction_rolls_back_only_itself() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"not a number");
    let rejected = nested(&[put(b"b", b"1"), increment(b"text")]);
    let successful = nested(&[put(b"c", b"1"), increment(b"c")]);
    let nested_responses =
        vec![Response::Put { version: 1 }, Response::Incremented { value: 2, version: 2 }];
    let expected = vec![
        Response::Put { version: 1 },
        Response::Refused(CommandRejection::NotANumber),
        Response::Transacted { matched: true, answers: nested_responses },
    ];
    assert_eq!(run_actions(&mut replica, &[put(b"a", b"1"), rejected, successful]), Ok(expected));
    let values = [&b"a"[..], b"b", b"c"].map(|key| replica.value(key));
    assert_eq!(values, [Some(b"1".to_vec()), None, Some(b"2".to_vec())]);
}

#[test]
fn rejected_action_rolls_back_earlier_nested_transactions() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"not a number");
    let hash_before = replica.machine.state_hash();
    let result = run_actions(&mut replica, &[nested(&[put(b"a", b"1")]), increment(b"text")]);
    assert_eq!(result, Err(CommandRejection::NotANumber));
    assert_eq!(replica.machine.state_hash(), hash_before);
}

#[test]
fn rejected_attempt_does_not_affect_other_actions() {
    let mut replica = TestReplica::default();
    replica.put(b"text", b"not a number");
    let attempt = |key| Action::Attempt(Operation::Increment { key, by: 5 });
    let expected = vec![
        Response::Put { version: 1 },
        Response::Refused(CommandRejection::NotANumber),
        Response::Incremented { value: 5, version: 1 },
    ];
    let actions = [put(b"a", b"1"), attempt(b"text"), attempt(b"n")];
    assert_eq!(run_actions(&mut replica, &actions), Ok(expected));
    assert_eq!(replica.value(b"text"), Some(b"not a number".to_vec()));
    assert_eq!(replica.value(b"n"), Some(b"5".to_vec()));
}

#[test]
fn nested_conditions_see_earlier_actions() {
    let mut replica = TestReplica::default();
    let put_new = Action::Nested(transaction(|txn| {
        txn.require(&Condition::absent(b"k")).then_do(&put(b"k", b"new"));
        txn.otherwise_do(&Action::Get { key: b"k" });
    }));
    let numeric_condition =
        Condition { key: b"k", sign: CompareOp::Equal, operand: Comparand::Number(1) };
    let rejected = Action::Nested(transaction(|txn| _ = txn.require(&numeric_condition)));
    let found = Response::Found(PreviousState::Value(Item {
        value: b"new",
        version: 1,
        mod_index: Index(1),
    }));
    let expected = vec![
        Response::Transacted { matched: true, answers: vec![Response::Put { version: 1 }] },
        Response::Transacted { matched: false, answers: vec![found] },
        Response::Refused(CommandRejection::NotANumber),
    ];
    assert_eq!(run_actions(&mut replica, &[put_new, put_new, rejected]), Ok(expected));
}

#[test]
fn replace_preserves_expiry() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.apply_operation(Operation::PutFor { key: b"k", value: b"old", lifetime: ttl_secs(5) });
    let replace = |key| Action::Replace { key, value: b"new" };
    let responses = run_actions(&mut replica, &[replace(b"k"), replace(b"absent")]);
    assert_eq!(responses, Ok(vec![Response::Put { version: 2 }, Response::Put { version: 1 }]));
    assert_eq!(replica.value(b"k"), Some(b"new".to_vec()));
    assert_eq!(replica.machine.expiry(b"k"), Some(Expiry::At(LogTime(15 * SECOND))));
    assert_eq!(replica.machine.expiry(b"absent"), Some(Expiry::Never));
    run_actions(&mut replica, &[put(b"k", b"new")]).unwrap();
    assert_eq!(replica.machine.expiry(b"k"), Some(Expiry::Never), "a put makes it permanent");
}

#[test]
fn nested_transactions_share_returned_value_budget_unless_rejected() {
    // A response may contain 4,096 bytes of values in total.
    let mut replica = TestReplica::default();
    replica.put(b"text", b"");
    replica.put(b"half", &[b'x'; 2048]);
    replica.put(b"more", &[b'x'; 2049]);
    let get = |key| Action::Get { key };
    let rejected = nested(&[get(b"more"), increment(b"text")]);
    let nested_get = nested(&[get(b"half")]);
    let responses =
        run_actions(&mut replica, &[rejected, nested_get, get(b"more"), get(b"half")]).unwrap();
    let [
        Response::Refused(_),
        Response::Transacted { answers: nested_responses, .. },
        over_budget,
        within_budget,
    ] = &responses[..]
    else {
        panic!("{responses:?}")
    };
    assert!(matches!(nested_responses[..], [Response::Found(PreviousState::Value(_))]));
    assert!(matches!(over_budget, Response::Found(PreviousState::Longer { length: 2049, .. })));
    assert!(
        matches!(within_budget, Response::Found(PreviousState::Value(_))),
        "2,048 bytes were left"
    );
}

/// Builds a transaction with `count` copies of an action.
fn repeat_action(action: &Action<'_>, count: usize) -> TransactionBuilder {
    txn_builder(|txn| (0..count).for_each(|_| _ = txn.then_do(action)))
}

#[test]
fn nested_actions_count_toward_branch_limit() {
    let get = Action::Get { key: b"k" };
    let empty = nested(&[]);
    // The longer branch has three actions.
    let three_actions = Action::Nested(transaction(|txn| {
        txn.then_do(&get);
        txn.otherwise_do(&get).otherwise_do(&get).otherwise_do(&get);
    }));
    let fits = |builder: &TransactionBuilder| match builder.transaction() {
        Ok(_) => true,
        Err(DecodeError::TooLarge { field: "steps", bound: 128, .. }) => false,
        other => panic!("{other:?}"),
    };
    for action in [&get, &empty, &nested(&[get])] {
        assert!(fits(&repeat_action(action, 128)), "{action:?}");
        assert!(!fits(&repeat_action(action, 129)), "{action:?}");
    }
    let mut builder = repeat_action(&three_actions, 42);
    assert!(fits(builder.then_do(&get).then_do(&get)), "42 * 3 + 2 steps");
    assert!(fits(builder.otherwise_do(&three_actions)), "each branch has its own limit");
    assert!(!fits(builder.then_do(&get)));
}

#[test]
fn condition_limit_spans_nested_transactions() {
    let condition = Condition::absent(b"k");
    let one_condition = Action::Nested(transaction(|txn| _ = txn.require(&condition)));
    // 100 + 20 + 8 conditions are exactly the limit of 128.
    let mut builder = repeat_action(&one_condition, 100);
    (0..20).for_each(|_| _ = builder.otherwise_do(&one_condition));
    (0..8).for_each(|_| _ = builder.require(&condition));
    assert!(builder.transaction().is_ok());
    let error = builder.require(&condition).transaction().unwrap_err();
    assert!(matches!(error, DecodeError::TooLarge { field: "comparisons", .. }), "{error}");
}

#[test]
fn nesting_is_limited_to_one_level() {
    let too_deep = repeat_action(&nested(&[nested(&[Action::Get { key: b"k" }])]), 1);
    let error = too_deep.transaction().unwrap_err();
    // The offset follows two list lengths, the action's tag, and two more list lengths.
    assert_eq!(
        error.to_string(),
        "step of a nested transaction at offset 17: 8 is not a value of this field"
    );
}

/// Executes the transaction with the longest possible response in a session, and returns that
/// response.
pub(super) fn produce_longest_response(replica: &mut TestReplica) -> Vec<u8> {
    replica.time = SECOND;
    replica.put(b"long", &[b'x'; 5000]);
    replica.put(b"told", &[b'x'; MAX_RETURNED_VALUE_BYTES as usize]);
    let expected = ExpectedState::Absent;
    let swap = Operation::CompareAndSwap { key: b"long", expected, value: b"" };
    let mut builder = repeat_action(&nested(&[Action::Change(swap)]), 127);
    builder.then_do(&nested(&[Action::Get { key: b"told" }]));
    let session = Some(SessionHeader { id: session("s", 1), number: 1, lowest: 1 });
    let command = Command::Transact { session, transaction: builder.transaction().unwrap() };
    let first_result = replica.apply_command(&command);
    assert_eq!(
        replica.apply_command(&command),
        first_result,
        "a retry returns the cached response"
    );
    first_result.1
}

#[test]
fn longest_response_comes_from_128_nested_transactions() {
    let response = produce_longest_response(&mut TestReplica::default());
    // The 3-byte header, a header and a 22-byte key state for each nested transaction, and 4,096
    // bytes of values.
    assert_eq!(response.len(), 3 + 128 * (3 + 22) + 4096);
}

#[test]
fn size_check_covers_all_branches() {
    // The maximum value size is 3 bytes.
    let check = |build: &dyn Fn(&mut TransactionBuilder)| {
        let transaction = transaction(build);
        check_command(&encode_command(&Command::Transact { session: None, transaction }), 3)
    };
    let replace = |value| Action::Replace { key: b"k", value };
    assert_eq!(check(&|txn| _ = txn.then_do(&replace(b"new"))), Ok(()));
    assert_eq!(check(&|txn| _ = txn.otherwise_do(&nested(&[put(b"k", b"new")]))), Ok(()));
    let too_large = Err(InvalidCommandError::TooLarge { what: "the value", found: 4, bound: 3 });
    assert_eq!(check(&|txn| _ = txn.then_do(&replace(b"long"))), too_large);
    assert_eq!(check(&|txn| _ = txn.otherwise_do(&nested(&[put(b"k", b"long")]))), too_large);
}

#[test]
fn nested_put_attaches_key_to_command_session() {
    let put = Operation::PutFor { key: b"k", value: b"", lifetime: ExpiryPolicy::Session };
    let transaction = transaction(|txn| _ = txn.then_do(&nested(&[Action::Change(put)])));
    let sessionless = Command::Transact { session: None, transaction };
    assert!(matches!(
        Command::decode(&encode_command(&sessionless)),
        Err(DecodeError::Invalid { field: "lifetime", .. })
    ));
    let mut replica = TestReplica::at_time(SECOND);
    let session = Some(SessionHeader { id: session("s", 1), number: 1, lowest: 1 });
    replica.apply_command(&Command::Transact { session, transaction });
    assert_eq!(replica.machine.expiry(b"k"), Some(Expiry::WithSession(b"s")));
}

#[test]
fn step_count_includes_nested_transactions() {
    let mut replica = TestReplica::default();
    let inner = Action::Nested(transaction(|txn| {
        txn.require(&Condition::absent(b"k")).then_do(&put(b"k", b""));
        txn.otherwise_do(&put(b"k", b""));
    }));
    run_actions(&mut replica, &[inner, inner, put(b"a", b"")]).unwrap();
    // The entry, two nested transactions with one condition and two actions each, and the put.
    assert_eq!(replica.machine.steps(), 1 + 2 * 3 + 1);
}

#[test]
fn state_condition_compares_mod_index_then_expiry() {
    let mut replica = TestReplica::at_time(10 * SECOND);
    replica.put(b"permanent", b"");
    replica.apply_operation(Operation::PutFor { key: b"k", value: b"", lifetime: ttl_secs(5) });
    let mut holds = |key, op, (mod_index, expires_at)| {
        let operand =
            Comparand::State { mod_index: Index(mod_index), expires_at: LogTime(expires_at) };
        replica.condition_holds(&Condition { key, sign: op, operand })
    };
    let expiry = 15 * SECOND;
    // `state` is the operand `(mod_index, expires_at)`. The key's own state is `(2, expiry)`.
    for (state, is_less, is_greater) in [
        ((2, expiry), false, false),
        ((2, expiry + 1), true, false),
        ((2, expiry - 1), false, true),
        ((3, 0), true, false),
        ((1, u64::MAX), false, true),
    ] {
        assert_eq!(holds(b"k", CompareOp::Equal, state), !is_less && !is_greater, "{state:?}");
        assert_eq!(holds(b"k", CompareOp::Less, state), is_less, "{state:?}");
        assert_eq!(holds(b"k", CompareOp::Greater, state), is_greater, "{state:?}");
    }
    assert!(holds(b"permanent", CompareOp::Equal, (1, u64::MAX)));
    assert!(holds(b"absent", CompareOp::Equal, (0, 0)));
}

#[test]
fn sets_values_is_false_for_delete_expiry_and_session_commands() {
    let operation_sets_values =
        |operation| sets_values(&encode_command(&Command::Change { session: None, operation }));
    assert!(operation_sets_values(Operation::Put { key: b"k", value: b"" }));
    assert!(operation_sets_values(Operation::Increment { key: b"k", by: -1 }));
    assert!(!operation_sets_values(Operation::Delete { key: b"k" }));
    assert!(!operation_sets_values(Operation::SetLifetime {
        key: b"k",
        lifetime: ExpiryPolicy::Permanent
    }));
    let id = SessionId { name: b"s", opened_at: LogTime(1) };
    assert!(!sets_values(&encode_command(&Command::OpenSession { id, timeout: None })));
    let action_sets_values = |action: Action<'_>| {
        let get = Action::Get { key: b"k" };
        let transaction = transaction(|txn| _ = txn.then_do(&get).otherwise_do(&action));
        sets_values(&encode_command(&Command::Transact { session: None, transaction }))
    };
    assert!(!action_sets_values(Action::DeleteRange { from: b"a", to: b"b", most: 5 }));
    assert!(action_sets_values(Action::Replace { key: b"k", value: b"" }));
    assert!(action_sets_values(Action::Attempt(Operation::Increment { key: b"k", by: 1 })));
    assert!(action_sets_values(nested(&[put(b"k", b"")])));
}
