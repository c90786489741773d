//! Tests of the encodings: golden bytes, round trips, and no panic on any input.

use std::fmt::Debug;

use proptest::prelude::*;

use super::*;

fn sample_commands() -> Vec<Command<'static>> {
    let id = SessionId { name: b"ann", opened_at: LogTime(0x0102) };
    let session = Some(SessionHeader { id, number: 7, lowest: 5 });
    let sessionless = |operation| Command::Change { session: None, operation };
    let put_with_expiry = |policy| Operation::PutFor { key: b"k", value: b"v", lifetime: policy };
    let swap = |expected| Operation::CompareAndSwap { key: b"k", expected, value: b"new" };
    vec![
        sessionless(Operation::Put { key: b"k", value: b"v" }),
        Command::Change { session, operation: Operation::Delete { key: b"k" } },
        sessionless(swap(ExpectedState::Absent)),
        sessionless(swap(ExpectedState::Value(b"old"))),
        sessionless(swap(ExpectedState::Version(9))),
        Command::Change { session, operation: Operation::Increment { key: b"k", by: -2 } },
        Command::OpenSession { id, timeout: None },
        Command::OpenSession { id, timeout: Some(Duration::from_secs(10)) },
        Command::CloseSession(id),
        sessionless(put_with_expiry(ExpiryPolicy::TimeToLive(Duration::from_nanos(0x0304)))),
        Command::Change { session, operation: put_with_expiry(ExpiryPolicy::Session) },
        sessionless(Operation::SetLifetime { key: b"k", lifetime: ExpiryPolicy::Permanent }),
        Command::Transact { session: None, transaction: basic_txn() },
        Command::Transact { session: None, transaction: numeric_txn() },
        Command::Transact { session: None, transaction: nested_txn() },
        Command::Transact { session: None, transaction: range_and_session_txn() },
    ]
}

/// A transaction that requires feature level 5.
fn range_and_session_txn() -> Transaction<'static> {
    let range = Comparand::Range { to: b"l", keys: 3, newest: Index(9) };
    let opened = Comparand::SessionOpened(LogTime(0x0304));
    transaction(|txn| {
        txn.require(&Condition { key: b"k", sign: CompareOp::Equal, operand: range });
        txn.require(&Condition { key: b"ann", sign: CompareOp::NotEqual, operand: opened });
        txn.then_do(&Action::PutWithSession { key: b"k", value: b"v", session: b"ann" });
        txn.otherwise_do(&Action::DeleteRange { from: b"k", to: b"l", most: 3 });
    })
}

/// A transaction that requires feature level 3.
fn nested_txn() -> Transaction<'static> {
    let nested = transaction(|txn| {
        txn.require(&Condition::present(b"k")).then_do(&Action::Get { key: b"l" });
        txn.otherwise_do(&Action::Change(Operation::Delete { key: b"k" }));
    });
    let operand = Comparand::State { mod_index: Index(9), expires_at: LogTime(0x0304) };
    transaction(|txn| {
        txn.require(&Condition { key: b"k", sign: CompareOp::Equal, operand });
        txn.then_do(&Action::Replace { key: b"k", value: b"w" });
        txn.then_do(&Action::Attempt(Operation::Increment { key: b"k", by: -2 }));
        txn.then_do(&Action::Nested(nested));
    })
}

/// A transaction whose conditions require feature level 2.
fn numeric_txn() -> Transaction<'static> {
    let number = Condition { key: b"k", sign: CompareOp::Less, operand: Comparand::Number(-2) };
    let at_most = Condition { key: b"k", sign: CompareOp::AtMost, operand: Comparand::Value(b"v") };
    let at_least =
        Condition { key: b"k", sign: CompareOp::AtLeast, operand: Comparand::Version(9) };
    transaction(|txn| _ = txn.require(&number).require(&at_most).require(&at_least))
}

fn basic_txn() -> Transaction<'static> {
    let value = Condition { key: b"k", sign: CompareOp::Less, operand: Comparand::Value(b"v") };
    let index =
        Condition { key: b"k", sign: CompareOp::Greater, operand: Comparand::ModIndex(Index(9)) };
    transaction(|txn| {
        txn.require(&Condition::present(b"k")).require(&value).require(&index);
        txn.then_do(&Action::Change(Operation::Put { key: b"k", value: b"w" }));
        txn.then_do(&Action::Get { key: b"l" });
        txn.otherwise_do(&Action::Change(Operation::Delete { key: b"k" }));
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

fn sample_key_states() -> Vec<Option<KeyState<'static>>> {
    let state =
        KeyState { version: 2, mod_index: Index(3), end: Expiry::Never, length: 5, value: None };
    vec![
        None,
        Some(state),
        Some(KeyState { end: Expiry::At(LogTime(9)), length: 1, value: Some(b"v"), ..state }),
        Some(KeyState { end: Expiry::WithSession(b"ann"), length: 0, value: Some(b""), ..state }),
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
        end: Expiry::WithSession(b"ann"),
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

fn sample_responses() -> Vec<Response<'static>> {
    let item = Item { value: b"v", version: 2, mod_index: Index(3) };
    let page_item = PageItem { key: b"k", value: Some(b"v"), version: 2, mod_index: Index(3) };
    let state = SessionState {
        opened_at: LogTime(1),
        active_at: LogTime(2),
        lowest: 3,
        answers: 4,
        timeout: Some(Duration::from_secs(10)),
    };
    let mut responses = vec![
        Response::Put { version: 2 },
        Response::Deleted { existed: true },
        Response::Swapped { version: 2 },
        Response::NotSwapped(PreviousState::Absent),
        Response::NotSwapped(PreviousState::Value(item)),
        Response::NotSwapped(PreviousState::Longer {
            length: 5000,
            version: 2,
            mod_index: Index(3),
        }),
        Response::Incremented { value: -2, version: 2 },
        Response::SessionOpened,
        Response::SessionClosed,
        Response::Values(vec![None, Some(item)]),
        Response::Page { items: vec![], cursor: None },
        Response::Page { items: vec![page_item], cursor: Some(b"next") },
        Response::Page {
            items: vec![PageItem { value: None, ..page_item }, page_item],
            cursor: None,
        },
        Response::Session(None),
        Response::Session(Some(state)),
        Response::LifetimeSet { existed: true },
        Response::Found(PreviousState::Value(item)),
        Response::Transacted {
            matched: true,
            answers: vec![Response::Put { version: 2 }, Response::Found(PreviousState::Absent)],
        },
        Response::Transacted {
            matched: true,
            answers: vec![
                Response::Refused(CommandRejection::Overflow),
                Response::Transacted {
                    matched: false,
                    answers: vec![Response::Deleted { existed: true }],
                },
            ],
        },
        Response::Sessions(vec![(b"ann", state)]),
        Response::Outcome(SequenceOutcome::Forgotten),
        Response::Outcome(SequenceOutcome::NotDone),
        Response::Outcome(SequenceOutcome::Done {
            id: LogId::new(Term(3), Index(9)),
            answer: &[2, 1],
        }),
        Response::KeyEnd(None),
        Response::KeyEnd(Some(Expiry::Never)),
        Response::KeyEnd(Some(Expiry::At(LogTime(9)))),
        Response::KeyEnd(Some(Expiry::WithSession(b"ann"))),
    ];
    responses.extend(all_rejections().map(Response::Refused));
    responses
}

fn all_rejections() -> [CommandRejection; 8] {
    [
        CommandRejection::NotANumber,
        CommandRejection::Overflow,
        CommandRejection::SessionForgotten,
        CommandRejection::NumberForgotten { lowest: 9 },
        CommandRejection::AboveWindow { lowest: 9 },
        CommandRejection::SessionInUse { opened_at: LogTime(9) },
        CommandRejection::OpeningAhead { now: LogTime(9) },
        CommandRejection::TooManyKeys,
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
        assert_eq!(
            hex(&encode_to_vec(|out| encode(value, out))),
            golden.replace(' ', ""),
            "{value:?}"
        );
    }
}

fn encode_each<T>(values: Vec<T>, encode: impl Fn(&T, &mut Vec<u8>)) -> Vec<Vec<u8>> {
    values.iter().map(|value| encode_to_vec(|out| encode(value, out))).collect()
}

#[test]
fn commands_match_golden_bytes() {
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
fn queries_match_golden_bytes() {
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
fn lookup_and_response_match_golden_bytes() {
    let golden = ["07 01 02000000 01000000 61 02000000 6263"];
    assert_golden(&[sample_lookup()], |lookup, out| lookup.encode(out), &golden);
    let golden = ["26 04000000 00 \
         01 0200000000000000 0300000000000000 00 05000000 \
         02 0200000000000000 0300000000000000 01 0900000000000000 01000000 76 \
         02 0200000000000000 0300000000000000 02 03 616e6e 00000000"];
    assert_golden(&[sample_key_states()], |states, out| KeyState::encode_all(states, out), &golden);
}

#[test]
fn inspection_and_response_match_golden_bytes() {
    let golden = ["09 02000000 \
         00 01000000 6b 01000000 6c ffffffff ffffffff \
         03 00000000 00000000 03000000 ffffffff \
         01000000 03 616e6e"];
    assert_golden(&[sample_inspection()], |value, out| value.encode(out), &golden);
    let golden = ["28 0900000000000000 0300000000000000 0500000000000000 00e40b5402000000 \
         01 01000000 6b 0200000000000000 0300000000000000 0400000000000000 02 03 616e6e 05000000 \
         02 01000000 6b 0200000000000000 0300000000000000 0400000000000000 02 03 616e6e \
         01000000 76 \
         03 01 0800000000000000 \
         04 01000000 6b \
         06 0600000000000000 0700000000000000 00e40b5402000000 \
         05"];
    assert_golden(&[sample_page()], |value, out| value.encode(out), &golden);
}

#[test]
fn responses_match_golden_bytes() {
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
    assert_golden(&sample_responses(), |response, out| response.encode(out), &golden);
}

#[test]
fn settings_checkpoint_and_feature_level_match_golden_bytes() {
    let settings = hex(&Settings::default().encode());
    assert_eq!(settings, "01 00a0b83046030000 00400000 0000000400000000".replace(' ', ""));
    let mut bytes = Vec::new();
    Checkpoint { snapshot: true }.encode(&mut bytes);
    FeatureLevel { level: 1, version: "0.1.0" }.encode(&mut bytes);
    assert_eq!(hex(&bytes), "010100000005302e312e30");
}

#[test]
fn encodings_round_trip_and_reject_truncated_or_trailing_bytes() {
    for command in sample_commands() {
        let bytes = encode_to_vec(|out| command.encode(out));
        assert_eq!(Command::decode(&bytes), Ok(command));
        assert_rejects_wrong_lengths(&bytes, |bytes| Command::decode(bytes).is_ok());
    }
    for query in sample_queries() {
        let bytes = encode_to_vec(|out| query.encode(out));
        assert_eq!(Query::decode(&bytes), Ok(query));
        assert_rejects_wrong_lengths(&bytes, |bytes| Query::decode(bytes).is_ok());
    }
    for response in sample_responses() {
        let bytes = encode_to_vec(|out| response.encode(out));
        assert_eq!(Response::decode(&bytes), Ok(response));
        assert_rejects_wrong_lengths(&bytes, |bytes| Response::decode(bytes).is_ok());
    }
    let lookup = encode_to_vec(|out| sample_lookup().encode(out));
    let states = encode_to_vec(|out| KeyState::encode_all(&sample_key_states(), out));
    assert_eq!(Lookup::decode(&lookup), Ok(sample_lookup()));
    assert_eq!(KeyState::decode_all(&states), Ok(sample_key_states()));
    assert_rejects_wrong_lengths(&lookup, |bytes| Lookup::decode(bytes).is_ok());
    assert_rejects_wrong_lengths(&states, |bytes| KeyState::decode_all(bytes).is_ok());
    let inspection = encode_to_vec(|out| sample_inspection().encode(out));
    let page = encode_to_vec(|out| sample_page().encode(out));
    assert_eq!(Inspection::decode(&inspection), Ok(sample_inspection()));
    assert_eq!(InspectedPage::decode(&page), Ok(sample_page()));
    assert_rejects_wrong_lengths(&inspection, |bytes| Inspection::decode(bytes).is_ok());
    let settings = Settings::default().encode();
    assert_rejects_wrong_lengths(&settings, |bytes| Settings::decode(bytes).is_ok());
    assert_rejects_wrong_lengths(&[1], |bytes| Checkpoint::decode(bytes).is_ok());
}

fn assert_rejects_wrong_lengths(bytes: &[u8], is_decodable: impl Fn(&[u8]) -> bool) {
    for length in 0..bytes.len() {
        assert!(!is_decodable(&bytes[..length]), "{} truncated at {length}", hex(bytes));
    }
    assert!(!is_decodable(&[bytes, &[0]].concat()), "{} with a trailing byte", hex(bytes));
}

#[test]
fn rejection_names_are_unique() {
    let mut names: Vec<&str> = all_rejections().iter().map(CommandRejection::name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), 8);
    let is_final: Vec<bool> = all_rejections().iter().map(CommandRejection::is_final).collect();
    assert_eq!(is_final, [true, true, false, false, false, false, false, true]);
}

/// Decodes the bytes as one type, and re-encodes the result.
type RoundTripFn = fn(&[u8]) -> Option<Vec<u8>>;

fn reencode<T>(
    decoded: Result<T, DecodeError>,
    encode: impl Fn(&T, &mut Vec<u8>),
) -> Option<Vec<u8>> {
    decoded.ok().map(|value| encode_to_vec(|out| encode(&value, out)))
}

const REENCODE_COMMAND: RoundTripFn =
    |bytes| reencode(Command::decode(bytes), |value, out| value.encode(out));
const REENCODE_QUERY: RoundTripFn =
    |bytes| reencode(Query::decode(bytes), |value, out| value.encode(out));
const REENCODE_LOOKUP: RoundTripFn =
    |bytes| reencode(Lookup::decode(bytes), |value, out| value.encode(out));
const REENCODE_RESPONSE: RoundTripFn =
    |bytes| reencode(Response::decode(bytes), |value, out| value.encode(out));
const REENCODE_KEY_STATES: RoundTripFn =
    |bytes| reencode(KeyState::decode_all(bytes), |states, out| KeyState::encode_all(states, out));
const REENCODE_INSPECTION: RoundTripFn =
    |bytes| reencode(Inspection::decode(bytes), |value, out| value.encode(out));
const REENCODE_PAGE: RoundTripFn =
    |bytes| reencode(InspectedPage::decode(bytes), |value, out| value.encode(out));

/// Sample encodings, each paired with its round-trip function.
fn samples() -> Vec<(Vec<u8>, RoundTripFn)> {
    let groups = [
        (encode_each(sample_commands(), |value, out| value.encode(out)), REENCODE_COMMAND),
        (encode_each(sample_queries(), |value, out| value.encode(out)), REENCODE_QUERY),
        (encode_each(vec![sample_lookup()], |value, out| value.encode(out)), REENCODE_LOOKUP),
        (encode_each(sample_responses(), |value, out| value.encode(out)), REENCODE_RESPONSE),
        (
            encode_each(vec![sample_key_states()], |value, out| KeyState::encode_all(value, out)),
            REENCODE_KEY_STATES,
        ),
        (
            encode_each(vec![sample_inspection()], |value, out| value.encode(out)),
            REENCODE_INSPECTION,
        ),
        (encode_each(vec![sample_page()], |value, out| value.encode(out)), REENCODE_PAGE),
    ];
    groups
        .into_iter()
        .flat_map(|(samples, round_trip)| samples.into_iter().map(move |bytes| (bytes, round_trip)))
        .collect()
}

proptest! {
    #[test]
    fn decodable_bytes_are_canonical(
        mut bytes in prop::collection::vec(any::<u8>(), 0..200),
        tag in 0..41_u8,
    ) {
        // Start with a plausible tag. The highest one, that of an inspection page, is 40.
        if let Some(byte) = bytes.first_mut() {
            *byte = tag;
        }
        for round_trip in [REENCODE_COMMAND, REENCODE_QUERY, REENCODE_LOOKUP, REENCODE_RESPONSE, REENCODE_KEY_STATES, REENCODE_INSPECTION, REENCODE_PAGE] {
            if let Some(reencoded) = round_trip(&bytes) {
                prop_assert_eq!(&reencoded, &bytes);
            }
        }
        // These decoders only have to avoid a panic.
        let _ = (Settings::decode(&bytes), Checkpoint::decode(&bytes), FeatureLevel::decode(&bytes));
    }

    #[test]
    fn corrupted_encoding_is_rejected_or_canonical(
        sample in any::<prop::sample::Index>(),
        corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
    ) {
        let mut encodings = samples();
        let (mut bytes, round_trip) = encodings.swap_remove(sample.index(encodings.len()));
        for (offset, byte) in corruptions {
            let offset = offset.index(bytes.len());
            bytes[offset] = byte;
        }
        if let Some(reencoded) = round_trip(&bytes) {
            prop_assert_eq!(reencoded, bytes);
        }
    }
}
