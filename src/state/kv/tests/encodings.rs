//! Encodings: exactly these bytes, and no input causes a panic.

use std::fmt::Debug;

use proptest::prelude::*;

use super::*;

fn sample_commands() -> Vec<Command<'static>> {
    let id = SessionId { name: b"ann", opened_at: LogTime(0x0102) };
    let session = Some(SessionPart { id, number: 7, lowest: 5 });
    let alone = |operation| Command::Change { session: None, operation };
    let put_for = |lifetime| Operation::PutFor { key: b"k", value: b"v", lifetime };
    let swap = |expected| Operation::CompareAndSwap { key: b"k", expected, value: b"new" };
    vec![
        alone(Operation::Put { key: b"k", value: b"v" }),
        Command::Change { session, operation: Operation::Delete { key: b"k" } },
        alone(swap(Expected::Absent)),
        alone(swap(Expected::Value(b"old"))),
        alone(swap(Expected::Version(9))),
        Command::Change { session, operation: Operation::Increment { key: b"k", by: -2 } },
        Command::OpenSession { id, timeout: None },
        Command::OpenSession { id, timeout: Some(Duration::from_secs(10)) },
        Command::CloseSession(id),
        alone(put_for(Lifetime::TimeToLive(Duration::from_nanos(0x0304)))),
        Command::Change { session, operation: put_for(Lifetime::Session) },
        alone(Operation::SetLifetime { key: b"k", lifetime: Lifetime::Permanent }),
        Command::Transact { session: None, transaction: plain() },
        Command::Transact { session: None, transaction: with_numbers() },
        Command::Transact { session: None, transaction: with_actions() },
        Command::Transact { session: None, transaction: with_ranges_and_sessions() },
    ]
}

/// What needs feature level 5.
fn with_ranges_and_sessions() -> Transaction<'static> {
    let range = Comparand::Range { to: b"l", keys: 3, newest: Index(9) };
    let opened = Comparand::SessionOpened(LogTime(0x0304));
    transaction(|it| {
        it.require(&Condition { key: b"k", sign: Sign::Equal, operand: range });
        it.require(&Condition { key: b"ann", sign: Sign::NotEqual, operand: opened });
        it.then_do(&Action::PutWithSession { key: b"k", value: b"v", session: b"ann" });
        it.otherwise_do(&Action::DeleteRange { from: b"k", to: b"l", most: 3 });
    })
}

/// What needs feature level 3.
fn with_actions() -> Transaction<'static> {
    let nested = transaction(|it| {
        it.require(&Condition::present(b"k")).then_do(&Action::Get { key: b"l" });
        it.otherwise_do(&Action::Change(Operation::Delete { key: b"k" }));
    });
    let operand = Comparand::State { mod_index: Index(9), expires_at: LogTime(0x0304) };
    transaction(|it| {
        it.require(&Condition { key: b"k", sign: Sign::Equal, operand });
        it.then_do(&Action::Replace { key: b"k", value: b"w" });
        it.then_do(&Action::Attempt(Operation::Increment { key: b"k", by: -2 }));
        it.then_do(&Action::Nested(nested));
    })
}

/// Conditions that need feature level 2.
fn with_numbers() -> Transaction<'static> {
    let number = Condition { key: b"k", sign: Sign::Less, operand: Comparand::Number(-2) };
    let at_most = Condition { key: b"k", sign: Sign::AtMost, operand: Comparand::Value(b"v") };
    let at_least = Condition { key: b"k", sign: Sign::AtLeast, operand: Comparand::Version(9) };
    transaction(|it| _ = it.require(&number).require(&at_most).require(&at_least))
}

fn plain() -> Transaction<'static> {
    let value = Condition { key: b"k", sign: Sign::Less, operand: Comparand::Value(b"v") };
    let index =
        Condition { key: b"k", sign: Sign::Greater, operand: Comparand::ModIndex(Index(9)) };
    transaction(|it| {
        it.require(&Condition::present(b"k")).require(&value).require(&index);
        it.then_do(&Action::Change(Operation::Put { key: b"k", value: b"w" }));
        it.then_do(&Action::Get { key: b"l" });
        it.otherwise_do(&Action::Change(Operation::Delete { key: b"k" }));
    })
}

fn sample_queries() -> Vec<Query<'static>> {
    let scan = Scan {
        prefix: b"p",
        from: b"pq",
        to: b"pz",
        limit: 3,
        max_bytes: 4096,
        keys_only: true,
        backward: true,
    };
    vec![
        Query::Get { keys: vec![b"a", b"bc"] },
        Query::Scan(scan),
        Query::Scan(Scan::ALL),
        Query::Session { name: b"ann" },
        Query::Sessions { behind: b"" },
        Query::Outcome { name: b"ann", number: 7 },
        Query::Lifetime { key: b"k" },
    ]
}

fn sample_lookup() -> Lookup<'static> {
    Lookup { keys: vec![b"a", b"bc"], with_values: true }
}

fn sample_states() -> Vec<Option<KeyState<'static>>> {
    let state =
        KeyState { version: 2, mod_index: Index(3), end: KeyEnd::Never, length: 5, value: None };
    vec![
        None,
        Some(state),
        Some(KeyState { end: KeyEnd::At(LogTime(9)), length: 1, value: Some(b"v"), ..state }),
        Some(KeyState { end: KeyEnd::WithSession(b"ann"), length: 0, value: Some(b""), ..state }),
    ]
}

fn sample_inspection() -> Inspection<'static> {
    let range = RangeQuery::new(b"k", b"l");
    let counted =
        RangeQuery { from: b"", to: b"", limit: 3, keys_only: true, is_counted: true, ..range };
    Inspection { ranges: vec![range, counted], sessions: vec![b"ann"] }
}

fn sample_page() -> InspectedPage<'static> {
    let key = InspectedKey {
        key: b"k",
        version: 2,
        created: Index(3),
        mod_index: Index(4),
        end: KeyEnd::WithSession(b"ann"),
        length: 5,
        value: None,
    };
    let session = InspectedSession {
        opened_at: LogTime(6),
        timeout: Duration::from_secs(10),
        expires_at: LogTime(7),
    };
    InspectedPage {
        id: LogId::new(Term(3), Index(9)),
        log_time: LogTime(5),
        session_timeout: Duration::from_secs(10),
        parts: vec![
            InspectedPart::Key(key),
            InspectedPart::Key(InspectedKey { length: 1, value: Some(b"v"), ..key }),
            InspectedPart::RangeEnd { has_more: true, keys: 8 },
            InspectedPart::SessionKey(b"k"),
            InspectedPart::Session(Some(session)),
            InspectedPart::Session(None),
        ],
    }
}

fn sample_answers() -> Vec<Answer<'static>> {
    let item = Item { value: b"v", version: 2, mod_index: Index(3) };
    let page_item = PageItem { key: b"k", value: Some(b"v"), version: 2, mod_index: Index(3) };
    let state = SessionState {
        opened_at: LogTime(1),
        active_at: LogTime(2),
        lowest: 3,
        answers: 4,
        timeout: Some(Duration::from_secs(10)),
    };
    let mut answers = vec![
        Answer::Put { version: 2 },
        Answer::Deleted { existed: true },
        Answer::Swapped { version: 2 },
        Answer::NotSwapped(Found::Absent),
        Answer::NotSwapped(Found::Value(item)),
        Answer::NotSwapped(Found::Longer { length: 5000, version: 2, mod_index: Index(3) }),
        Answer::Incremented { value: -2, version: 2 },
        Answer::SessionOpened,
        Answer::SessionClosed,
        Answer::Values(vec![None, Some(item)]),
        Answer::Page { items: vec![], cursor: None },
        Answer::Page { items: vec![page_item], cursor: Some(b"next") },
        Answer::Page {
            items: vec![PageItem { value: None, ..page_item }, page_item],
            cursor: None,
        },
        Answer::Session(None),
        Answer::Session(Some(state)),
        Answer::LifetimeSet { existed: true },
        Answer::Found(Found::Value(item)),
        Answer::Transacted {
            matched: true,
            answers: vec![Answer::Put { version: 2 }, Answer::Found(Found::Absent)],
        },
        Answer::Transacted {
            matched: true,
            answers: vec![
                Answer::Refused(CommandRefusal::Overflow),
                Answer::Transacted {
                    matched: false,
                    answers: vec![Answer::Deleted { existed: true }],
                },
            ],
        },
        Answer::Sessions(vec![(b"ann", state)]),
        Answer::Outcome(NumberOutcome::Forgotten),
        Answer::Outcome(NumberOutcome::NotDone),
        Answer::Outcome(NumberOutcome::Done { id: LogId::new(Term(3), Index(9)), answer: &[2, 1] }),
        Answer::KeyEnd(None),
        Answer::KeyEnd(Some(KeyEnd::Never)),
        Answer::KeyEnd(Some(KeyEnd::At(LogTime(9)))),
        Answer::KeyEnd(Some(KeyEnd::WithSession(b"ann"))),
    ];
    answers.extend(refusals().map(Answer::Refused));
    answers
}

fn refusals() -> [CommandRefusal; 8] {
    [
        CommandRefusal::NotANumber,
        CommandRefusal::Overflow,
        CommandRefusal::SessionForgotten,
        CommandRefusal::NumberForgotten { lowest: 9 },
        CommandRefusal::AboveWindow { lowest: 9 },
        CommandRefusal::SessionInUse { opened_at: LogTime(9) },
        CommandRefusal::OpeningAhead { now: LogTime(9) },
        CommandRefusal::TooManyKeys,
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares the encodings of the values with the expected bytes, which contain spaces for
/// readability.
fn assert_golden<T: Debug>(values: &[T], encode: impl Fn(&T, &mut Vec<u8>), golden: &[&str]) {
    assert_eq!(values.len(), golden.len());
    for (value, golden) in values.iter().zip(golden) {
        assert_eq!(hex(&written(|out| encode(value, out))), golden.replace(' ', ""), "{value:?}");
    }
}

fn with_bytes<T>(values: Vec<T>, encode: impl Fn(&T, &mut Vec<u8>)) -> Vec<Vec<u8>> {
    values.iter().map(|value| written(|out| encode(value, out))).collect()
}

#[test]
fn commands_are_these_bytes() {
    let golden = [
        "01 00 01000000 6b 01000000 76",
        "02 01 03 616e6e 0201000000000000 0700000000000000 0500000000000000 01000000 6b",
        "03 00 01000000 6b 00 03000000 6e6577",
        "03 00 01000000 6b 01 03000000 6f6c64 03000000 6e6577",
        "03 00 01000000 6b 02 0900000000000000 03000000 6e6577",
        "04 01 03 616e6e 0201000000000000 0700000000000000 0500000000000000 01000000 6b \
         feffffffffffffff",
        "10 00 03 616e6e 0201000000000000 0000000000000000",
        "10 00 03 616e6e 0201000000000000 00e40b5402000000",
        "11 00 03 616e6e 0201000000000000",
        "05 00 01000000 6b 01 0403000000000000 01000000 76",
        "05 01 03 616e6e 0201000000000000 0700000000000000 0500000000000000 01000000 6b 02 \
         01000000 76",
        "06 00 01000000 6b 00",
        "08 00 \
         2a000000 \
         01000000 6b 01 02 0000000000000000 \
         01000000 6b 02 01 01000000 76 \
         01000000 6b 03 03 0900000000000000 \
         11000000 01 01000000 6b 01000000 77 00 01000000 6c \
         06000000 02 01000000 6b",
        "08 00 \
         2a000000 \
         01000000 6b 02 04 feffffffffffffff \
         01000000 6b 04 01 01000000 76 \
         01000000 6b 05 02 0900000000000000 \
         00000000 00000000",
        "08 00 \
         17000000 01000000 6b 00 05 0900000000000000 0403000000000000 \
         42000000 \
         07 01000000 6b 01000000 77 \
         09 04 01000000 6b feffffffffffffff \
         08 0f000000 01000000 6b 01 02 0000000000000000 \
         06000000 00 01000000 6c \
         06000000 02 01000000 6b \
         00000000",
        "08 00 \
         29000000 \
         01000000 6b 00 06 01000000 6c 03000000 0900000000000000 \
         03000000 616e6e 01 07 0403000000000000 \
         0f000000 0a 01000000 6b 03 616e6e 01000000 76 \
         0f000000 0b 01000000 6b 01000000 6c 03000000",
    ];
    assert_golden(&sample_commands(), |command, out| command.encode(out), &golden);
}

#[test]
fn queries_are_these_bytes() {
    let golden = [
        "01 02000000 01000000 61 02000000 6263",
        "02 03 01000000 70 02000000 7071 02000000 707a 03000000 00100000",
        "02 00 00000000 00000000 00000000 ffffffff 00001000",
        "03 03 616e6e",
        "04 00",
        "05 03 616e6e 0700000000000000",
        "06 01000000 6b",
    ];
    assert_golden(&sample_queries(), |query, out| query.encode(out), &golden);
}

#[test]
fn a_lookup_and_its_answer_are_these_bytes() {
    let golden = ["07 01 02000000 01000000 61 02000000 6263"];
    assert_golden(&[sample_lookup()], |lookup, out| lookup.encode(out), &golden);
    let golden = ["26 04000000 00 \
         01 0200000000000000 0300000000000000 00 05000000 \
         02 0200000000000000 0300000000000000 01 0900000000000000 01000000 76 \
         02 0200000000000000 0300000000000000 02 03 616e6e 00000000"];
    assert_golden(&[sample_states()], |states, out| KeyState::encode_all(states, out), &golden);
}

#[test]
fn an_inspection_and_its_answer_are_these_bytes() {
    let golden = ["09 02000000 \
         00 01000000 6b 01000000 6c ffffffff ffffffff \
         03 00000000 00000000 03000000 ffffffff \
         01000000 03 616e6e"];
    assert_golden(&[sample_inspection()], |it, out| it.encode(out), &golden);
    let golden = ["28 0900000000000000 0300000000000000 0500000000000000 00e40b5402000000 \
         01 01000000 6b 0200000000000000 0300000000000000 0400000000000000 02 03 616e6e 05000000 \
         02 01000000 6b 0200000000000000 0300000000000000 0400000000000000 02 03 616e6e \
         01000000 76 \
         03 01 0800000000000000 \
         04 01000000 6b \
         06 0600000000000000 0700000000000000 00e40b5402000000 \
         05"];
    assert_golden(&[sample_page()], |it, out| it.encode(out), &golden);
}

#[test]
fn answers_are_these_bytes() {
    let golden = [
        "01 0200000000000000",
        "02 01",
        "03 0200000000000000",
        "04 00",
        "04 01 0200000000000000 0300000000000000 01000000 76",
        "04 02 0200000000000000 0300000000000000 88130000",
        "05 0200000000000000 feffffffffffffff",
        "10",
        "11",
        "20 02000000 00 01 0200000000000000 0300000000000000 01000000 76",
        "21 00",
        "21 02 01000000 6b 0200000000000000 0300000000000000 01000000 76 03 04000000 6e657874",
        "21 01 01000000 6b 0200000000000000 0300000000000000 \
         02 01000000 6b 0200000000000000 0300000000000000 01000000 76 00",
        "22 00",
        "22 01 0100000000000000 0200000000000000 0300000000000000 04000000 00e40b5402000000",
        "06 01",
        "07 01 0200000000000000 0300000000000000 01000000 76",
        "08 01 02 01 0200000000000000 07 00",
        "08 01 02 00 02 0000000000000000 08 00 01 02 01",
        "23 01000000 03 616e6e 0100000000000000 0200000000000000 0300000000000000 04000000 \
         00e40b5402000000",
        "24 00",
        "24 01",
        "24 02 0900000000000000 0300000000000000 02000000 0201",
        "25 00",
        "25 01 00",
        "25 01 01 0900000000000000",
        "25 01 02 03 616e6e",
        "00 01 0000000000000000",
        "00 02 0000000000000000",
        "00 03 0000000000000000",
        "00 04 0900000000000000",
        "00 05 0900000000000000",
        "00 06 0900000000000000",
        "00 07 0900000000000000",
        "00 08 0000000000000000",
    ];
    assert_golden(&sample_answers(), |answer, out| answer.encode(out), &golden);
}

#[test]
fn settings_checkpoints_and_levels_are_these_bytes() {
    let settings = hex(&Settings::default().encode());
    assert_eq!(settings, "01 00a0b83046030000 00400000 0000000400000000".replace(' ', ""));
    let mut bytes = Vec::new();
    Checkpoint { snapshot: true }.encode(&mut bytes);
    FeatureLevel { level: 1, version: "0.1.0" }.encode(&mut bytes);
    assert_eq!(hex(&bytes), "010100000005302e312e30");
}

#[test]
fn everything_reads_back_and_no_cut_or_longer_form_of_it_does() {
    for command in sample_commands() {
        let bytes = written(|out| command.encode(out));
        assert_eq!(Command::decode(&bytes), Ok(command));
        assert_no_other(&bytes, |bytes| Command::decode(bytes).is_ok());
    }
    for query in sample_queries() {
        let bytes = written(|out| query.encode(out));
        assert_eq!(Query::decode(&bytes), Ok(query));
        assert_no_other(&bytes, |bytes| Query::decode(bytes).is_ok());
    }
    for answer in sample_answers() {
        let bytes = written(|out| answer.encode(out));
        assert_eq!(Answer::decode(&bytes), Ok(answer));
        assert_no_other(&bytes, |bytes| Answer::decode(bytes).is_ok());
    }
    let lookup = written(|out| sample_lookup().encode(out));
    let states = written(|out| KeyState::encode_all(&sample_states(), out));
    assert_eq!(Lookup::decode(&lookup), Ok(sample_lookup()));
    assert_eq!(KeyState::decode_all(&states), Ok(sample_states()));
    assert_no_other(&lookup, |bytes| Lookup::decode(bytes).is_ok());
    assert_no_other(&states, |bytes| KeyState::decode_all(bytes).is_ok());
    let inspection = written(|out| sample_inspection().encode(out));
    let page = written(|out| sample_page().encode(out));
    assert_eq!(Inspection::decode(&inspection), Ok(sample_inspection()));
    assert_eq!(InspectedPage::decode(&page), Ok(sample_page()));
    assert_no_other(&inspection, |bytes| Inspection::decode(bytes).is_ok());
    let settings = Settings::default().encode();
    assert_no_other(&settings, |bytes| Settings::decode(bytes).is_ok());
    assert_no_other(&[1], |bytes| Checkpoint::decode(bytes).is_ok());
}

fn assert_no_other(bytes: &[u8], reads: impl Fn(&[u8]) -> bool) {
    for length in 0..bytes.len() {
        assert!(!reads(&bytes[..length]), "{} cut at {length}", hex(bytes));
    }
    assert!(!reads(&[bytes, &[0]].concat()), "{} and a byte", hex(bytes));
}

#[test]
fn every_refusal_has_a_name_of_its_own() {
    let mut names: Vec<&str> = refusals().iter().map(CommandRefusal::name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), 8);
    let decided: Vec<bool> = refusals().iter().map(CommandRefusal::is_decided).collect();
    assert_eq!(decided, [true, true, false, false, false, false, false, true]);
}

/// Reads the bytes as one type, and encodes what was read again.
type Again = fn(&[u8]) -> Option<Vec<u8>>;

fn again<T>(read: Result<T, Malformed>, encode: impl Fn(&T, &mut Vec<u8>)) -> Option<Vec<u8>> {
    read.ok().map(|value| written(|out| encode(&value, out)))
}

const COMMAND: Again = |bytes| again(Command::decode(bytes), |it, out| it.encode(out));
const QUERY: Again = |bytes| again(Query::decode(bytes), |it, out| it.encode(out));
const LOOKUP: Again = |bytes| again(Lookup::decode(bytes), |it, out| it.encode(out));
const ANSWER: Again = |bytes| again(Answer::decode(bytes), |it, out| it.encode(out));
const STATES: Again =
    |bytes| again(KeyState::decode_all(bytes), |it, out| KeyState::encode_all(it, out));
const INSPECTION: Again = |bytes| again(Inspection::decode(bytes), |it, out| it.encode(out));
const INSPECTED: Again = |bytes| again(InspectedPage::decode(bytes), |it, out| it.encode(out));

/// Encodings, each with what reads it.
fn samples() -> Vec<(Vec<u8>, Again)> {
    let all = [
        (with_bytes(sample_commands(), |it, out| it.encode(out)), COMMAND),
        (with_bytes(sample_queries(), |it, out| it.encode(out)), QUERY),
        (with_bytes(vec![sample_lookup()], |it, out| it.encode(out)), LOOKUP),
        (with_bytes(sample_answers(), |it, out| it.encode(out)), ANSWER),
        (with_bytes(vec![sample_states()], |it, out| KeyState::encode_all(it, out)), STATES),
        (with_bytes(vec![sample_inspection()], |it, out| it.encode(out)), INSPECTION),
        (with_bytes(vec![sample_page()], |it, out| it.encode(out)), INSPECTED),
    ];
    all.into_iter()
        .flat_map(|(samples, read)| samples.into_iter().map(move |bytes| (bytes, read)))
        .collect()
}

proptest! {
    #[test]
    fn what_reads_at_all_is_the_one_encoding_of_what_was_read(
        mut bytes in prop::collection::vec(any::<u8>(), 0..200),
        first in 0..41_u8,
    ) {
        if let Some(byte) = bytes.first_mut() {
            *byte = first;
        }
        for read in [COMMAND, QUERY, LOOKUP, ANSWER, STATES, INSPECTION, INSPECTED] {
            if let Some(again) = read(&bytes) {
                prop_assert_eq!(&again, &bytes);
            }
        }
        let _ = (Settings::decode(&bytes), Checkpoint::decode(&bytes), FeatureLevel::decode(&bytes));
    }

    #[test]
    fn a_damaged_encoding_is_read_as_itself_or_not_at_all(
        sample in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
    ) {
        let mut all = samples();
        let (mut bytes, read) = all.swap_remove(sample.index(all.len()));
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Some(again) = read(&bytes) {
            prop_assert_eq!(again, bytes);
        }
    }
}
