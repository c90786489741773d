//! Any sequence of entries has the same effect on the machine and on its simple model.

use proptest::prelude::*;

use super::inspections::created;
use super::twin::Twin;
use super::*;

/// A step of log time: the shortest session timeout is a few of them.
pub(super) const TICK: u64 = SECOND / 3;

const KEYS: [&[u8]; 4] = [b"a", b"ab", b"counter", b"a key that is longer than one node holds"];
/// Where ranges of keys end.
const ENDS: [&[u8]; 4] = [b"", b"ab", b"b", b"d"];
const VALUES: [&[u8]; 5] = [b"", b"7", b"-12", b"9223372036854775806", b"text"];
const NAMES: [&[u8]; 4] =
    [b"s", b"etcd-lease-t", b"etcd-lease-u", b"a session with quite a long name"];

/// A command that owns its fields, so that it can be sent again.
#[derive(Clone, Debug)]
pub(super) enum Turn {
    Command(Vec<u8>),
    /// Repeats the command that was sent this many steps ago.
    Again(usize),
    Settings(Settings),
    /// Raises the feature level.
    Level(u32),
    Wait(u64),
}

fn operations() -> impl Strategy<Value = Operation<'static>> {
    let key = prop::sample::select(&KEYS[..]);
    let value = prop::sample::select(&VALUES[..]);
    let expected = prop_oneof![
        Just(Expected::Absent),
        prop::sample::select(&VALUES[..]).prop_map(Expected::Value),
        (0..4_u64).prop_map(Expected::Version),
    ];
    let by = prop_oneof![1..4_i64, Just(-1), Just(i64::MAX), Just(i64::MIN)];
    (key, value, expected, by, 0..10).prop_map(|(key, value, expected, by, which)| match which {
        0 | 1 => Operation::Put { key, value },
        2 => Operation::Delete { key },
        3 | 4 => Operation::CompareAndSwap { key, expected, value },
        5 => Operation::PutFor { key, value, lifetime: lifetime(by) },
        6 => Operation::SetLifetime { key, lifetime: lifetime(by) },
        _ => Operation::Increment { key, by },
    })
}

/// An operation that needs no session, chosen by a random number.
fn lifetime(by: i64) -> Lifetime {
    match by {
        1..4 => Lifetime::TimeToLive(Duration::from_nanos(by as u64 * TICK)),
        _ => Lifetime::Permanent,
    }
}

/// An operation that may make its key belong to the session.
fn operations_in_a_session() -> impl Strategy<Value = Operation<'static>> {
    (operations(), any::<bool>()).prop_map(|(operation, with_session)| match operation {
        Operation::PutFor { key, value, .. } if with_session => {
            Operation::PutFor { key, value, lifetime: Lifetime::Session }
        }
        Operation::SetLifetime { key, .. } if with_session => {
            Operation::SetLifetime { key, lifetime: Lifetime::Session }
        }
        other => other,
    })
}

fn conditions() -> impl Strategy<Value = Condition<'static>> {
    let operand = prop_oneof![
        prop::sample::select(&VALUES[..]).prop_map(Comparand::Value),
        prop::sample::select(&[-12, 0, 7, i64::MAX][..]).prop_map(Comparand::Number),
        (0..4_u64).prop_map(Comparand::Version),
        (0..60_u64).prop_map(|index| Comparand::ModIndex(Index(index))),
        (0..60_u64, prop_oneof![0..12_u64, Just(u64::MAX / TICK)]).prop_map(|(index, tick)| {
            let expires_at = LogTime(if tick > 12 { u64::MAX } else { tick * TICK });
            Comparand::State { mod_index: Index(index), expires_at }
        }),
        (prop::sample::select(&ENDS[..]), 0..4_u32, 0..60_u64).prop_map(|(to, keys, newest)| {
            Comparand::Range { to, keys, newest: Index(newest) }
        }),
    ];
    let opened = (0..12_u64).prop_map(|tick| Comparand::SessionOpened(LogTime(tick * TICK)));
    let of_keys = (prop::sample::select(&KEYS[..]), operand);
    let of_sessions = (prop::sample::select(&NAMES[..]), opened);
    let subject = prop_oneof![6 => of_keys, 1 => of_sessions];
    (subject, prop::sample::select(Sign::ALL)).prop_map(|((key, operand), sign)| Condition {
        key,
        sign,
        operand,
    })
}

/// Transactions with these actions and with nested transactions of them.
fn transactions(
    operations: impl Strategy<Value = Operation<'static>> + Clone + 'static,
) -> impl Strategy<Value = Transaction<'static>> {
    let key = || prop::sample::select(&KEYS[..]);
    let replace = (key(), prop::sample::select(&VALUES[..]))
        .prop_map(|(key, value)| Action::Replace { key, value });
    let with_session = (key(), prop::sample::select(&VALUES[..]), prop::sample::select(&NAMES[..]))
        .prop_map(|(key, value, session)| Action::PutWithSession { key, value, session });
    let range = (key(), prop::sample::select(&ENDS[..]), 0..4_u32)
        .prop_map(|(from, to, most)| Action::DeleteRange { from, to, most });
    let plain = prop_oneof![
        1 => range,
        1 => with_session,
        1 => key().prop_map(|key| Action::Get { key }),
        1 => replace,
        4 => operations.clone().prop_map(Action::Change),
        1 => operations.prop_map(Action::Attempt),
    ];
    let nested = lists(plain.clone().boxed()).prop_map(Action::Nested);
    lists(prop_oneof![3 => plain, 1 => nested].boxed())
}

fn lists(
    action: impl Strategy<Value = Action<'static>> + Clone,
) -> impl Strategy<Value = Transaction<'static>> {
    let actions = prop::collection::vec(action, 0..5);
    (prop::collection::vec(conditions(), 0..3), actions.clone(), actions).prop_map(
        |(conditions, then, otherwise)| {
            transaction(|it| {
                conditions.iter().for_each(|condition| _ = it.require(condition));
                then.iter().for_each(|action| _ = it.then_do(action));
                otherwise.iter().for_each(|action| _ = it.otherwise_do(action));
            })
        },
    )
}

fn transact(session: Option<SessionPart<'_>>, transaction: Transaction<'_>) -> Vec<u8> {
    encoded(&Command::Transact { session, transaction })
}

fn ids() -> impl Strategy<Value = SessionId<'static>> {
    (prop::sample::select(&NAMES[..]), 0..12_u64)
        .prop_map(|(name, tick)| SessionId { name, opened_at: LogTime(tick * TICK) })
}

fn parts() -> impl Strategy<Value = SessionPart<'static>> {
    let number = prop_oneof![4 => 1..6_u64, 1 => 1022..1030_u64];
    (ids(), number, 0..6_u64).prop_map(|(id, number, back)| {
        let lowest = number.saturating_sub(back).max(1);
        SessionPart { id, number, lowest }
    })
}

fn commands() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => operations().prop_map(|operation| encoded(&Command::Change { session: None, operation })),
        9 => (parts(), operations_in_a_session()).prop_map(|(part, operation)| {
            encoded(&Command::Change { session: Some(part), operation })
        }),
        1 => transactions(operations().boxed()).prop_map(|it| transact(None, it)),
        2 => (parts(), transactions(operations_in_a_session().boxed()))
            .prop_map(|(part, it)| transact(Some(part), it)),
        2 => (ids(), prop::option::of(1..6_u64)).prop_map(|(id, seconds)| {
            encoded(&Command::OpenSession { id, timeout: seconds.map(Duration::from_secs) })
        }),
        1 => ids().prop_map(|id| encoded(&Command::CloseSession(id))),
    ]
}

fn settings() -> impl Strategy<Value = Settings> {
    (1..4_u64, 1..5_u32).prop_map(|(seconds, max_sessions)| Settings {
        session_timeout: Duration::from_secs(seconds),
        max_sessions,
        ..Settings::default()
    })
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Turn>> {
    let step = prop_oneof![
        12 => commands().prop_map(Turn::Command),
        8 => (1..12_usize).prop_map(Turn::Again),
        1 => settings().prop_map(Turn::Settings),
        1 => (4..9_u32).prop_map(Turn::Level),
        4 => (0..3_u64).prop_map(Turn::Wait),
    ];
    prop::collection::vec(step, 1..120)
}

/// An applied entry and its result.
pub(super) enum Seen<'a> {
    Command(&'a Command<'a>, Index, Vec<u8>),
    Settings(Settings),
    Level(u32),
}

/// Runs the steps on a new machine, and calls `each` after every entry.
pub(super) fn run(steps: &[Turn], each: impl FnMut(&Fed, Seen<'_>)) -> Fed {
    let mut fed = Fed::at(TICK);
    go_on(&mut fed, &mut Vec::new(), steps, each);
    fed
}

/// Runs the steps on a machine that has got the commands `sent` before.
pub(super) fn go_on<'a>(
    fed: &mut Fed,
    sent: &mut Vec<&'a [u8]>,
    steps: &'a [Turn],
    mut each: impl FnMut(&Fed, Seen<'_>),
) {
    for step in steps {
        let bytes = match step {
            Turn::Wait(ticks) => {
                fed.time += ticks * TICK;
                continue;
            }
            Turn::Settings(settings) => {
                fed.set(*settings);
                each(fed, Seen::Settings(*settings));
                continue;
            }
            Turn::Level(level) => {
                fed.raise(*level);
                each(fed, Seen::Level(*level));
                continue;
            }
            Turn::Command(bytes) => bytes,
            Turn::Again(back) => match sent.iter().nth_back(back - 1) {
                Some(&bytes) => bytes,
                None => continue,
            },
        };
        let command = Command::decode(bytes).unwrap();
        let (index, answer) =
            fed.command_of(sender(fed, fed.machine.applied().index.next()), &command);
        each(fed, Seen::Command(&command, index, answer));
        sent.push(bytes);
    }
}

/// The user who sends the command at this index, if the entry names one.
fn sender(fed: &Fed, index: Index) -> Option<&'static str> {
    let user = [None, Some("ann"), Some("ann"), Some("bob")][index.0 as usize % 4];
    user.filter(|_| fed.machine.feature_level() >= OWNERS_LEVEL)
}

/// Each key with its value, version and modification index.
pub(super) fn contents(view: &State) -> BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)> {
    view.range(b"")
        .map(|(key, item)| (key.to_vec(), (item.value.to_vec(), item.version, item.mod_index.0)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn the_machine_does_what_its_plain_twin_does(steps in steps()) {
        let mut twin = Twin::default();
        let fed = run(&steps, |fed, seen| {
            match seen {
                Seen::Settings(settings) => twin.set(fed.time, settings),
                Seen::Level(level) => twin.raise(fed.time, level),
                Seen::Command(command, index, answer) => {
                    twin.user = sender(fed, fed.machine.applied().index);
                    assert_eq!((index, answer), twin.command(fed.time, command), "{command:?}");
                }
            }
            assert_eq!(fed.machine.state_hash(), twin.hash());
        });
        let bytes: usize = twin.map.iter().map(|(key, (value, ..))| key.len() + value.len()).sum();
        prop_assert_eq!(fed.machine.bytes(), bytes as u64);
        prop_assert_eq!(contents(&fed.machine.view()), twin.map);
        prop_assert_eq!(created(&fed.machine), twin.created);
    }

    #[test]
    fn a_number_of_a_session_changes_the_state_at_most_once(steps in steps()) {
        let mut first_answers = BTreeMap::new();
        let mut before: BTreeMap<Vec<u8>, _> = BTreeMap::new();
        run(&steps, |fed, seen| {
            let after = contents(&fed.machine.view());
            let (expired, expired_behind) = fed.machine.expired();
            for key in expired.chain(expired_behind) {
                before.remove(key);
            }
            let changed = after != before;
            before = after;
            let Seen::Command(command, index, answer) = seen else { return };
            let (Command::Change { session: Some(part), .. }
            | Command::Transact { session: Some(part), .. }) = command
            else {
                return;
            };
            let carried_out = answer != FOREIGN_SESSION_ANSWER && match Answer::decode(&answer).unwrap() {
                Answer::Refused(refusal) => refusal.is_decided(),
                _ => true,
            };
            assert!(carried_out || !changed, "a refusal changed something: {command:?}");
            if carried_out {
                let number = (part.id.name.to_vec(), part.id.opened_at.0, part.number);
                let first = first_answers.entry(number).or_insert((index, answer.clone()));
                assert_eq!((index, answer), *first, "not answered as before: {command:?}");
                let here = index == fed.machine.applied().index;
                assert!(here || !changed, "carried out again: {command:?}");
            }
        });
    }

    #[test]
    fn the_same_entries_make_the_same_state_and_views_stay_as_they_were(steps in steps()) {
        let mut told = Vec::new();
        run(&steps, |fed, seen| {
            if let Seen::Command(_, index, answer) = seen {
                told.push((index, answer, fed.machine.state_hash(), contents(&fed.machine.view())));
            }
        });
        let mut views = Vec::new();
        run(&steps, |fed, seen| {
            if let Seen::Command(_, index, answer) = seen {
                let (first_index, first_answer, hash, _) = &told[views.len()];
                assert_eq!((&index, &answer), (first_index, first_answer));
                assert_eq!(fed.machine.state_hash(), *hash);
                views.push(fed.machine.view());
            }
        });
        for (view, (_, _, hash, state)) in views.iter().zip(&told) {
            assert_eq!((view.state_hash(), &contents(view)), (*hash, state));
        }
    }
}
