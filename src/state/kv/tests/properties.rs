//! Property tests: any sequence of entries has the same effect on the state machine and on its
//! reference model.

use proptest::prelude::*;

use super::inspections::create_indexes;
use super::reference_model::ReferenceModel;
use super::*;

/// The unit by which log time advances. The shortest session timeout is a few ticks.
pub(super) const TICK: u64 = SECOND / 3;

const KEYS: [&[u8]; 4] = [b"a", b"ab", b"counter", b"a key that is longer than one node holds"];
const RANGE_ENDS: [&[u8]; 4] = [b"", b"ab", b"b", b"d"];
const VALUES: [&[u8]; 5] = [b"", b"7", b"-12", b"9223372036854775806", b"text"];
const SESSION_NAMES: [&[u8]; 4] =
    [b"s", b"etcd-lease-t", b"etcd-lease-u", b"a session with quite a long name"];

/// One step of a generated test. Commands are stored encoded, so that they can be resent.
#[derive(Clone, Debug)]
pub(super) enum TestStep {
    Command(Vec<u8>),
    /// Repeats the n-th most recently sent command.
    Retry(usize),
    Settings(Settings),
    /// Raises the feature level.
    RaiseLevel(u32),
    /// Advances log time by this many ticks.
    AdvanceTime(u64),
}

fn arb_operation() -> impl Strategy<Value = Operation<'static>> {
    let key = prop::sample::select(&KEYS[..]);
    let value = prop::sample::select(&VALUES[..]);
    let expected = prop_oneof![
        Just(ExpectedState::Absent),
        prop::sample::select(&VALUES[..]).prop_map(ExpectedState::Value),
        (0..4_u64).prop_map(ExpectedState::Version),
    ];
    let delta = prop_oneof![1..4_i64, Just(-1), Just(i64::MAX), Just(i64::MIN)];
    (key, value, expected, delta, 0..10).prop_map(|(key, value, expected, delta, variant)| {
        match variant {
            0 | 1 => Operation::Put { key, value },
            2 => Operation::Delete { key },
            3 | 4 => Operation::CompareAndSwap { key, expected, value },
            5 => Operation::PutFor { key, value, lifetime: expiry_from_seed(delta) },
            6 => Operation::SetLifetime { key, lifetime: expiry_from_seed(delta) },
            _ => Operation::Increment { key, by: delta },
        }
    })
}

/// Derives an expiry policy that needs no session from a random number.
fn expiry_from_seed(seed: i64) -> ExpiryPolicy {
    match seed {
        1..4 => ExpiryPolicy::TimeToLive(Duration::from_nanos(seed as u64 * TICK)),
        _ => ExpiryPolicy::Permanent,
    }
}

/// Generates an operation that may attach its key to the session.
fn arb_session_operation() -> impl Strategy<Value = Operation<'static>> {
    (arb_operation(), any::<bool>()).prop_map(|(operation, with_session)| match operation {
        Operation::PutFor { key, value, .. } if with_session => {
            Operation::PutFor { key, value, lifetime: ExpiryPolicy::Session }
        }
        Operation::SetLifetime { key, .. } if with_session => {
            Operation::SetLifetime { key, lifetime: ExpiryPolicy::Session }
        }
        other => other,
    })
}

fn arb_condition() -> impl Strategy<Value = Condition<'static>> {
    let operand = prop_oneof![
        prop::sample::select(&VALUES[..]).prop_map(Comparand::Value),
        prop::sample::select(&[-12, 0, 7, i64::MAX][..]).prop_map(Comparand::Number),
        (0..4_u64).prop_map(Comparand::Version),
        (0..60_u64).prop_map(|index| Comparand::ModIndex(Index(index))),
        (0..60_u64, prop_oneof![0..12_u64, Just(u64::MAX / TICK)]).prop_map(|(index, tick)| {
            let expires_at = LogTime(if tick > 12 { u64::MAX } else { tick * TICK });
            Comparand::State { mod_index: Index(index), expires_at }
        }),
        (prop::sample::select(&RANGE_ENDS[..]), 0..4_u32, 0..60_u64).prop_map(
            |(to, key_count, max_mod_index)| {
                Comparand::Range { to, keys: key_count, newest: Index(max_mod_index) }
            }
        ),
    ];
    let opened = (0..12_u64).prop_map(|tick| Comparand::SessionOpened(LogTime(tick * TICK)));
    let key_subject = (prop::sample::select(&KEYS[..]), operand);
    let session_subject = (prop::sample::select(&SESSION_NAMES[..]), opened);
    let subject = prop_oneof![6 => key_subject, 1 => session_subject];
    (subject, prop::sample::select(CompareOp::ALL)).prop_map(|((key, operand), op)| Condition {
        key,
        sign: op,
        operand,
    })
}

/// Generates transactions from the given operations, including nested transactions.
fn arb_transaction(
    operations: impl Strategy<Value = Operation<'static>> + Clone + 'static,
) -> impl Strategy<Value = Transaction<'static>> {
    let key = || prop::sample::select(&KEYS[..]);
    let replace = (key(), prop::sample::select(&VALUES[..]))
        .prop_map(|(key, value)| Action::Replace { key, value });
    let with_session =
        (key(), prop::sample::select(&VALUES[..]), prop::sample::select(&SESSION_NAMES[..]))
            .prop_map(|(key, value, session)| Action::PutWithSession { key, value, session });
    let delete_range = (key(), prop::sample::select(&RANGE_ENDS[..]), 0..4_u32)
        .prop_map(|(from, to, limit)| Action::DeleteRange { from, to, most: limit });
    let plain = prop_oneof![
        1 => delete_range,
        1 => with_session,
        1 => key().prop_map(|key| Action::Get { key }),
        1 => replace,
        4 => operations.clone().prop_map(Action::Change),
        1 => operations.prop_map(Action::Attempt),
    ];
    let nested = arb_transaction_with(plain.clone().boxed()).prop_map(Action::Nested);
    arb_transaction_with(prop_oneof![3 => plain, 1 => nested].boxed())
}

fn arb_transaction_with(
    action: impl Strategy<Value = Action<'static>> + Clone,
) -> impl Strategy<Value = Transaction<'static>> {
    let actions = prop::collection::vec(action, 0..5);
    (prop::collection::vec(arb_condition(), 0..3), actions.clone(), actions).prop_map(
        |(conditions, then, otherwise)| {
            transaction(|txn| {
                conditions.iter().for_each(|condition| _ = txn.require(condition));
                then.iter().for_each(|action| _ = txn.then_do(action));
                otherwise.iter().for_each(|action| _ = txn.otherwise_do(action));
            })
        },
    )
}

fn encode_transaction(session: Option<SessionHeader<'_>>, transaction: Transaction<'_>) -> Vec<u8> {
    encode_command(&Command::Transact { session, transaction })
}

fn arb_session_id() -> impl Strategy<Value = SessionId<'static>> {
    (prop::sample::select(&SESSION_NAMES[..]), 0..12_u64)
        .prop_map(|(name, tick)| SessionId { name, opened_at: LogTime(tick * TICK) })
}

fn arb_session_header() -> impl Strategy<Value = SessionHeader<'static>> {
    let seq = prop_oneof![4 => 1..6_u64, 1 => 1022..1030_u64];
    (arb_session_id(), seq, 0..6_u64).prop_map(|(id, seq, lag)| {
        let lowest = seq.saturating_sub(lag).max(1);
        SessionHeader { id, number: seq, lowest }
    })
}

fn arb_command() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => arb_operation().prop_map(|operation| encode_command(&Command::Change { session: None, operation })),
        9 => (arb_session_header(), arb_session_operation()).prop_map(|(header, operation)| {
            encode_command(&Command::Change { session: Some(header), operation })
        }),
        1 => arb_transaction(arb_operation().boxed()).prop_map(|txn| encode_transaction(None, txn)),
        2 => (arb_session_header(), arb_transaction(arb_session_operation().boxed()))
            .prop_map(|(header, txn)| encode_transaction(Some(header), txn)),
        2 => (arb_session_id(), prop::option::of(1..6_u64)).prop_map(|(id, seconds)| {
            encode_command(&Command::OpenSession { id, timeout: seconds.map(Duration::from_secs) })
        }),
        1 => arb_session_id().prop_map(|id| encode_command(&Command::CloseSession(id))),
    ]
}

fn arb_settings() -> impl Strategy<Value = Settings> {
    (1..4_u64, 1..5_u32).prop_map(|(seconds, max_sessions)| Settings {
        session_timeout: Duration::from_secs(seconds),
        max_sessions,
        ..Settings::default()
    })
}

pub(super) fn arb_steps() -> impl Strategy<Value = Vec<TestStep>> {
    let step = prop_oneof![
        12 => arb_command().prop_map(TestStep::Command),
        8 => (1..12_usize).prop_map(TestStep::Retry),
        1 => arb_settings().prop_map(TestStep::Settings),
        1 => prop_oneof![3 => 4..9_u32, 1 => 12..14_u32].prop_map(TestStep::RaiseLevel),
        4 => (0..3_u64).prop_map(TestStep::AdvanceTime),
    ];
    let steps = prop_oneof![12 => step.prop_map(|step| vec![step]), 1 => arb_pipeline()];
    prop::collection::vec(steps, 1..120).prop_map(|steps| steps.concat())
}

/// Generates consecutive commands of one session, the first of which may open it.
fn arb_pipeline() -> impl Strategy<Value = Vec<TestStep>> {
    let operations = prop::collection::vec(arb_session_operation(), 2..9);
    (arb_session_id(), operations, 0..4_u64).prop_map(|(id, operations, depth)| {
        let to_step = |(number, operation): (u64, _)| {
            let session =
                Some(SessionHeader { id, number, lowest: number.saturating_sub(depth).max(1) });
            TestStep::Command(encode_command(&Command::Change { session, operation }))
        };
        (1..).zip(operations).map(to_step).collect()
    })
}

/// An applied entry and its result.
pub(super) enum AppliedStep<'a> {
    /// A command, the index of the entry that executed it, and the encoded response.
    Command(&'a Command<'a>, Index, Vec<u8>),
    Settings(Settings),
    RaiseLevel(u32),
}

/// Runs the steps on a new replica, and calls `on_applied` after every entry.
pub(super) fn run_steps(
    steps: &[TestStep],
    on_applied: impl FnMut(&TestReplica, AppliedStep<'_>),
) -> TestReplica {
    let mut replica = TestReplica::at_time(TICK);
    apply_steps(&mut replica, &mut Vec::new(), steps, on_applied);
    replica
}

/// Runs the steps on a replica that has already received `sent_commands`.
pub(super) fn apply_steps<'a>(
    replica: &mut TestReplica,
    sent_commands: &mut Vec<&'a [u8]>,
    steps: &'a [TestStep],
    mut on_applied: impl FnMut(&TestReplica, AppliedStep<'_>),
) {
    for step in steps {
        let bytes = match step {
            TestStep::AdvanceTime(ticks) => {
                replica.time += ticks * TICK;
                continue;
            }
            TestStep::Settings(settings) => {
                replica.apply_settings(*settings);
                on_applied(replica, AppliedStep::Settings(*settings));
                continue;
            }
            TestStep::RaiseLevel(level) => {
                replica.raise_feature_level(*level);
                on_applied(replica, AppliedStep::RaiseLevel(*level));
                continue;
            }
            TestStep::Command(bytes) => bytes,
            TestStep::Retry(commands_ago) => {
                match sent_commands.iter().nth_back(commands_ago - 1) {
                    Some(&bytes) => bytes,
                    None => continue,
                }
            }
        };
        let command = Command::decode(bytes).unwrap();
        let (index, response) = replica
            .apply_command_as(sender_at(replica, replica.machine.applied().index.next()), &command);
        on_applied(replica, AppliedStep::Command(&command, index, response));
        sent_commands.push(bytes);
    }
}

/// The user who sends the command at this index, if the entry names one.
fn sender_at(replica: &TestReplica, index: Index) -> Option<&'static str> {
    let user = [None, Some("ann"), Some("ann"), Some("bob")][index.0 as usize % 4];
    user.filter(|_| replica.machine.feature_level() >= SESSION_OWNERS_FEATURE_LEVEL)
}

/// Each key with its value, version and modification index.
pub(super) fn store_contents(view: &State) -> BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)> {
    view.range(b"")
        .map(|(key, item)| (key.to_vec(), (item.value.to_vec(), item.version, item.mod_index.0)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn state_machine_matches_reference_model(steps in arb_steps()) {
        let mut model = ReferenceModel::default();
        let replica = run_steps(&steps, |replica, applied| {
            match applied {
                AppliedStep::Settings(settings) => model.apply_settings(replica.time, settings),
                AppliedStep::RaiseLevel(level) => model.raise_feature_level(replica.time, level),
                AppliedStep::Command(command, index, response) => {
                    model.user = sender_at(replica, replica.machine.applied().index);
                    assert_eq!((index, response), model.apply_command(replica.time, command), "{command:?}");
                }
            }
            assert_eq!(replica.machine.state_hash(), model.state_hash());
        });
        let bytes: usize = model.map.iter().map(|(key, (value, ..))| key.len() + value.len()).sum();
        prop_assert_eq!(replica.machine.bytes(), bytes as u64);
        prop_assert_eq!(store_contents(&replica.machine.view()), model.map);
        prop_assert_eq!(create_indexes(&replica.machine), model.create_indexes);
    }

    #[test]
    fn each_sequence_number_takes_effect_at_most_once(steps in arb_steps()) {
        let mut first_responses = BTreeMap::new();
        let mut before: BTreeMap<Vec<u8>, _> = BTreeMap::new();
        run_steps(&steps, |replica, applied| {
            let after = store_contents(&replica.machine.view());
            let (expired, expired_after) = replica.machine.expired();
            for key in expired.chain(expired_after) {
                before.remove(key);
            }
            let changed = after != before;
            before = after;
            let AppliedStep::Command(command, index, response) = applied else { return };
            let (Command::Change { session: Some(header), .. }
            | Command::Transact { session: Some(header), .. }) = command
            else {
                return;
            };
            let was_executed = response != FOREIGN_SESSION_RESPONSE && match Response::decode(&response).unwrap() {
                Response::Refused(rejection) => rejection.is_final(),
                _ => true,
            };
            assert!(was_executed || !changed, "a rejected command changed the state: {command:?}");
            if was_executed {
                let request_id = (header.id.name.to_vec(), header.id.opened_at.0, header.number);
                let first = first_responses.entry(request_id).or_insert((index, response.clone()));
                assert_eq!((index, response), *first, "a retry got a different response: {command:?}");
                let is_first_attempt = index == replica.machine.applied().index;
                assert!(is_first_attempt || !changed, "a retry was executed again: {command:?}");
            }
        });
    }

    #[test]
    fn replay_is_deterministic_and_views_are_immutable(steps in arb_steps()) {
        let mut transcript = Vec::new();
        run_steps(&steps, |replica, applied| {
            if let AppliedStep::Command(_, index, response) = applied {
                transcript.push((index, response, replica.machine.state_hash(), store_contents(&replica.machine.view())));
            }
        });
        let mut views = Vec::new();
        run_steps(&steps, |replica, applied| {
            if let AppliedStep::Command(_, index, response) = applied {
                let (first_index, first_response, hash, _) = &transcript[views.len()];
                assert_eq!((&index, &response), (first_index, first_response));
                assert_eq!(replica.machine.state_hash(), *hash);
                views.push(replica.machine.view());
            }
        });
        for (view, (_, _, hash, state)) in views.iter().zip(&transcript) {
            assert_eq!((view.state_hash(), &store_contents(view)), (*hash, state));
        }
    }
}
