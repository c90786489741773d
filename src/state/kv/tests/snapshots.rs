//! Tests of the snapshot encoding: equal states produce equal bytes, and loading those bytes
//! restores the state.

use proptest::prelude::*;
use raft_model::{ClusterId, SplitMix64};

use super::actions::produce_longest_response;
use super::properties::{AppliedStep, TICK, TestStep, apply_steps, arb_steps};
use super::*;
use crate::machine::archiver::{ARCHIVER_FEATURE_LEVEL, ArchiverRecord};

const STATE_VECTORS: &str = include_str!("../../../../tests/data/state-vectors.md");

/// Encodes a snapshot of `state` in chunks of `max_bytes`.
fn snapshot_chunks(state: &State, max_bytes: usize) -> Vec<Vec<u8>> {
    let mut image = state.image();
    let mut chunks = Vec::new();
    loop {
        let mut chunk = BytesMut::from(&b"before"[..]);
        let has_more = image.next_chunk(&mut chunk, max_bytes);
        assert!(chunk.starts_with(b"before"), "the chunk is appended to the buffer");
        chunks.push(chunk[6..].to_vec());
        if !has_more {
            assert!(image.is_intact());
            return chunks;
        }
    }
}

pub(super) fn snapshot_bytes(state: &State) -> Vec<u8> {
    snapshot_chunks(state, 1 << 30).concat()
}

pub(super) fn load_snapshot(content: &[u8], max_bytes: usize) -> Result<Machine, LoadError> {
    let mut loader = Loader::new();
    for chunk in content.chunks(max_bytes) {
        if let Err(error) = loader.feed(chunk) {
            assert_eq!(loader.feed(b""), Err(error), "the loader keeps returning its error");
            assert_eq!(loader.finish().unwrap_err(), error);
            return Err(error);
        }
    }
    loader.finish()
}

fn load_error(content: &[u8]) -> LoadError {
    load_snapshot(content, 1 << 30).expect_err("the snapshot is invalid")
}

/// The bytes of the example in tests/data/state-vectors.md.
fn golden_snapshot() -> Vec<u8> {
    let block = STATE_VECTORS.lines().skip_while(|line| *line != "```hex snapshot").skip(1);
    block
        .take_while(|line| *line != "```")
        .flat_map(|line| line.split("  ").next().into_iter().flat_map(str::split_whitespace))
        .flat_map(|word| word.as_bytes().chunks(2))
        .map(|digits| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap())
        .collect()
}

/// Returns a replica with many keys, some too long to be stored inline, a value as long as a chunk,
/// and sessions with several cached responses.
fn large_replica() -> TestReplica {
    let mut replica = TestReplica::at_time(SECOND);
    for number in 0..3000_u32 {
        let key = match number % 7 {
            0 => format!("a key that isn't so short: {number}"),
            _ => format!("{}", number.wrapping_mul(2_654_435_761)),
        };
        replica.put(key.as_bytes(), format!("value {number}").as_bytes());
    }
    replica.put(b"long", &[7; 100_000]);
    for number in 1..200_u64 {
        let name = [b"one", b"two"][(number % 2) as usize];
        let id = SessionId { name, opened_at: LogTime(SECOND) };
        let operation = Operation::Increment { key: b"counter", by: 3 };
        replica.apply_command(&session_write(id, number.div_ceil(2), operation));
    }
    replica
}

#[test]
fn snapshot_matches_golden_bytes() {
    let content = snapshot_bytes(&TestReplica::example().machine);
    let hex: String = content.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(content, golden_snapshot(), "{hex}");
    assert_eq!(load_snapshot(&content, 7).unwrap().key_count(), 3);
}

#[test]
fn longest_cached_response_survives_snapshot() {
    let mut replica = TestReplica::default();
    let response = produce_longest_response(&mut replica);
    let loaded = load_snapshot(&snapshot_bytes(&replica.machine), 1000).unwrap();
    let query = Query::Outcome { name: b"s", number: 1 };
    let outcome = TestReplica { machine: loaded, ..replica }.query(&query);
    let Ok(Response::Outcome(SequenceOutcome::Done { answer: cached, .. })) =
        Response::decode(&outcome)
    else {
        panic!("the response isn't cached")
    };
    assert_eq!(cached, response);
}

#[test]
fn chunk_size_affects_neither_encoding_nor_loading() {
    let machine = large_replica().machine;
    let expected = snapshot_bytes(&machine);
    for max_bytes in [1, 2, 39, 1000, 61_440, expected.len() - 1, expected.len()] {
        let chunks = snapshot_chunks(&machine, max_bytes);
        let (last, full_chunks) = chunks.split_last().unwrap();
        assert!(full_chunks.iter().all(|chunk| chunk.len() == max_bytes), "chunk size {max_bytes}");
        assert!(!last.is_empty() && last.len() <= max_bytes, "chunk size {max_bytes}");
        assert!(chunks.concat() == expected, "chunk size {max_bytes}");
        let loaded = load_snapshot(&expected, max_bytes).unwrap();
        assert_eq!(loaded.bytes(), machine.bytes());
        assert_eq!((loaded.applied(), loaded.log_time()), (machine.applied(), machine.log_time()));
        assert!(snapshot_bytes(&loaded) == expected, "loaded in chunks of {max_bytes}");
    }
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let mut replica = large_replica();
    let expected = snapshot_bytes(&replica.machine);
    let mut image = replica.machine.image();
    let mut actual = BytesMut::new();
    let mut number = 0;
    while image.next_chunk(&mut actual, 1000) {
        number += 1;
        replica.put(b"counter", b"");
        replica.put(format!("{number}").as_bytes(), b"new");
        let key = replica.machine.view().range(b"").nth(5).unwrap().0.to_vec();
        replica.apply_operation(Operation::Delete { key: &key });
    }
    assert!(actual == expected);
}

#[test]
fn snapshot_bytes_are_independent_of_history() {
    let random_key = |number: u64| format!("{}", number.wrapping_mul(SplitMix64::GAMMA) >> 40);
    let is_permanent = |number: u64| number.is_multiple_of(3);
    let [mut with_churn, mut without_churn] = [TestReplica::default(), TestReplica::default()];
    for number in 0..4000 {
        let key = random_key(number);
        if is_permanent(number) {
            with_churn.put(key.as_bytes(), b"kept");
            without_churn.put(key.as_bytes(), b"kept");
        } else {
            with_churn.put(format!("{key} goes").as_bytes(), b"");
            without_churn.apply_entry(EntryKind::NOOP, b"").unwrap();
        }
    }
    for number in (0..4000).filter(|&number| !is_permanent(number)) {
        let key = format!("{} goes", random_key(number));
        with_churn.apply_operation(Operation::Delete { key: key.as_bytes() });
        without_churn.apply_entry(EntryKind::NOOP, b"").unwrap();
    }
    assert_eq!(with_churn.machine.state_hash(), without_churn.machine.state_hash());
    assert!(snapshot_bytes(&with_churn.machine) == snapshot_bytes(&without_churn.machine));
}

#[test]
fn snapshot_preserves_session_eviction_and_expiry_order() {
    let mut replica = TestReplica::at_time(SECOND);
    replica.apply_settings(Settings { max_sessions: 3, ..Settings::default() });
    let id = |name| SessionId { name, opened_at: LogTime(SECOND) };
    for name in [b"b", b"a", b"c", b"b"] {
        replica.time += SECOND;
        replica.apply_command(&Command::OpenSession { id: id(name), timeout: None });
    }
    let mut loaded = TestReplica {
        machine: load_snapshot(&snapshot_bytes(&replica.machine), 1).unwrap(),
        ..replica
    };
    loaded.time += SECOND;
    let newer = SessionId { name: b"d", opened_at: LogTime(loaded.time) };
    loaded.apply_command(&Command::OpenSession { id: newer, timeout: None });
    let has_sessions = |replica: &TestReplica| {
        [&b"a"[..], b"b", b"c", b"d"].map(|name| replica.machine.session(name).is_some())
    };
    assert_eq!(has_sessions(&loaded), [false, true, true, true], "`a` was least recently active");
    let deadline = loaded.machine.next_deadline().unwrap();
    assert_eq!(
        deadline,
        LogTime(4 * SECOND) + Settings::default().session_timeout,
        "`c` expires next"
    );
    loaded.time = deadline.0;
    loaded.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(has_sessions(&loaded), [false, true, false, true]);
}

/// Applies `corrupt` to the example snapshot of tests/data/state-vectors.md, and returns the load
/// error.
fn load_error_after(corrupt: impl FnOnce(&mut Vec<u8>)) -> LoadError {
    let mut content = snapshot_bytes(&TestReplica::example().machine);
    corrupt(&mut content);
    load_error(&content)
}

/// The offsets of the example's parts: header, session, response, three keys and trailer, followed
/// by the total length.
const PART_OFFSETS: [usize; 8] = [0, 59, 107, 153, 230, 264, 298, 339];

#[test]
fn archiver_record_follows_header_and_counts_towards_hash() {
    let mut replica = TestReplica::example();
    let record = Some(ArchiverRecord { cluster: ClusterId(7), is_archive_old: true });
    let payload = ArchiverRecord::encode_entry(record);
    replica.apply_entry(EntryKind::ARCHIVER, &payload).unwrap();
    let error = load_error(&snapshot_bytes(&replica.machine));
    assert!(matches!(error, LoadError::Impossible { field: "feature level", .. }), "{error}");

    replica.raise_feature_level(ARCHIVER_FEATURE_LEVEL);
    let mut content = snapshot_bytes(&replica.machine);
    let part = [&[12, 7][..], &[0; 15], &[1]].concat();
    let (start, end) = (PART_OFFSETS[1], PART_OFFSETS[1] + part.len());
    assert_eq!(content[start..end], part);
    assert_eq!(load_snapshot(&content, 1).unwrap().archiver, record);
    content.splice(start..start, part);
    assert!(matches!(load_error(&content), LoadError::OutOfOrder { .. }));

    let hash = replica.machine.state_hash();
    assert!(replica.apply_entry(EntryKind::ARCHIVER, &payload[1..]).is_err());
    replica.apply_entry(EntryKind::ARCHIVER, &[]).unwrap();
    assert_eq!(replica.machine.archiver, None);
    assert_ne!(replica.machine.state_hash(), hash);
}

#[test]
fn malformed_snapshot_is_rejected_with_a_reason() {
    let text = |error: LoadError| error.to_string();
    let part = |index: usize| PART_OFFSETS[index]..PART_OFFSETS[index + 1];
    assert_eq!(snapshot_bytes(&TestReplica::example().machine).len(), PART_OFFSETS[7]);
    // Move the first key (77 bytes at offset 153) after the second (34 bytes).
    let swapped = load_error_after(|content| {
        let key = content.drain(part(3)).collect::<Vec<u8>>();
        content.splice(187..187, key);
    });
    assert_eq!(
        text(swapped),
        "the snapshot's content is damaged: the key at offset 187 is out of order; the snapshot \
         isn't used"
    );
    let duplicate_part = |index: usize| {
        load_error_after(|content| {
            let copy = content[part(index)].to_vec();
            content.splice(PART_OFFSETS[index]..PART_OFFSETS[index], copy);
        })
    };
    for (index, part_name) in
        [(0, "part"), (1, "session"), (2, "answer"), (3, "key"), (4, "key"), (6, "byte")]
    {
        assert_eq!(
            duplicate_part(index),
            LoadError::OutOfOrder { part: part_name, offset: PART_OFFSETS[index + 1] as u64 }
        );
    }
    for (index, parts, expected_count) in [(2, "answers", 1), (3, "keys", 3), (5, "keys", 3)] {
        let missing_part = load_error_after(|content| drop(content.drain(part(index))));
        assert_eq!(
            missing_part,
            LoadError::WrongCount { parts, told: expected_count, found: expected_count - 1 }
        );
    }
    let without_session = load_error_after(|content| drop(content.drain(part(1))));
    assert_eq!(without_session, LoadError::OutOfOrder { part: "answer", offset: 59 });
    let late_session = load_error_after(|content| {
        let session = content[PART_OFFSETS[1]..PART_OFFSETS[3]].to_vec();
        content.splice(PART_OFFSETS[4]..PART_OFFSETS[4], session);
    });
    assert_eq!(
        late_session,
        LoadError::OutOfOrder { part: "part", offset: PART_OFFSETS[4] as u64 }
    );
    assert_eq!(load_error(b""), LoadError::Cut { offset: 0 });
    assert_eq!(load_error_after(|content| content.truncate(308)), LoadError::Cut { offset: 308 });
    assert_eq!(load_error_after(|content| content.truncate(298)), LoadError::Cut { offset: 298 });
    let wrong_value = load_error_after(|content| content[PART_OFFSETS[6] - 1] ^= 1);
    assert!(matches!(wrong_value, LoadError::WrongHash { .. }), "{wrong_value:?}");
}

#[test]
fn invalid_field_values_are_rejected() {
    let invalid_field = |offset: usize, bytes: &[u8]| match load_error_after(|content| {
        content[offset..offset + bytes.len()].copy_from_slice(bytes);
    }) {
        LoadError::Impossible { field, .. } => field,
        LoadError::Malformed { error: DecodeError::Invalid { field, .. }, .. }
        | LoadError::Malformed { error: DecodeError::TooLarge { field, .. }, .. } => field,
        other => panic!("{other:?}"),
    };
    let zero = [0; 8];
    let high = (u64::MAX >> 1).to_le_bytes();
    // The first key's value follows 17 bytes of tag and metadata, and 56 bytes of length-prefixed
    // key.
    let [session_offset, response_offset, key_offset, value_offset] =
        [PART_OFFSETS[1], PART_OFFSETS[2], PART_OFFSETS[3], PART_OFFSETS[3] + 17 + 56];
    for (offset, bytes, field) in [
        (29, &high[..], "forgotten"),
        (38, &[2][..], "layout"),
        (39, &zero[..], "session timeout"),
        (47, &zero[..4], "sessions"),
        (51, &zero[..], "answer bytes"),
        (session_offset + 1, &high[..], "opening time"),
        (session_offset + 9, &zero[..], "lowest number"),
        (session_offset + 17, &high[..], "index of the last activity"),
        (session_offset + 25, &high[..], "time of the last activity"),
        (session_offset + 33, &[1, 0, 0, 0], "session timeout"),
        (session_offset + 41, &[65], "session name"),
        (session_offset + 41, &[0], "session name"),
        (response_offset + 9, &high[..], "index"),
        (response_offset + 17, &high[..], "term"),
        (response_offset + 25, &high[..4], "answer"),
        (key_offset, &[13], "part"),
        (key_offset + 1, &zero[..], "version"),
        (key_offset + 1, &[1, 1], "version"),
        (key_offset + 9, &high[..], "modification index"),
        (key_offset + 17, &zero[..4], "key"),
        (key_offset + 17, &[1, 16, 0, 0], "key"),
        (value_offset, &high[..4], "value"),
    ] {
        assert_eq!(invalid_field(offset, bytes), field, "at {offset}");
    }
    let load_with_seq = |seq: u8| load_error_after(|content| content[response_offset + 1] = seq);
    assert_eq!(
        load_with_seq(0),
        LoadError::OutOfOrder { part: "answer", offset: response_offset as u64 }
    );
}

#[test]
fn snapshot_from_newer_version_requires_upgrade() {
    let layout_error = load_error_after(|content| content[0] = 2);
    assert_eq!(
        layout_error.to_string(),
        format!(
            "the snapshot's content has layout 2, which version {} can't read; nothing is lost: \
             start a newer version of raft on this directory",
            env!("CARGO_PKG_VERSION")
        )
    );
    let newer_level = FEATURE_LEVEL + 1;
    let level_error = load_error_after(|content| content[1] = newer_level as u8);
    assert_eq!(level_error, LoadError::NewerLevel { level: newer_level });
}

#[test]
fn gradual_session_eviction_continues_after_restore() {
    let mut original = TestReplica::at_time(SECOND);
    for number in 0..3000_u32 {
        let name = number.to_le_bytes();
        let id = SessionId { name: &name, opened_at: LogTime(SECOND) };
        original.apply_command(&Command::OpenSession { id, timeout: None });
    }
    original.apply_settings(Settings { max_sessions: 10, ..Settings::default() });
    let mut loaded = TestReplica {
        machine: load_snapshot(&snapshot_bytes(&original.machine), 1000).unwrap(),
        time: SECOND,
    };
    let mut session_counts = vec![original.machine.session_count()];
    for _ in 0..3 {
        original.put(b"k", b"v");
        loaded.put(b"k", b"v");
        assert!(snapshot_bytes(&original.machine) == snapshot_bytes(&loaded.machine));
        session_counts.push(original.machine.session_count());
    }
    // Each entry evicts at most 1,024 sessions.
    assert_eq!(session_counts, [1976, 952, 10, 10]);
}

#[test]
fn bit_flips_are_detected_except_in_unhashed_header_fields() {
    let valid = snapshot_bytes(&TestReplica::example().machine);
    let mut accepted_offsets = Vec::new();
    for bit in 0..valid.len() * 8 {
        let mut corrupted = valid.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        if let Ok(machine) = load_snapshot(&corrupted, 61_440) {
            assert!(snapshot_bytes(&machine) == corrupted, "bit {bit}");
            accepted_offsets.push(bit / 8);
        }
    }
    accepted_offsets.dedup();
    // The state hash doesn't cover the last entry's term and index, and log time.
    assert!(accepted_offsets.iter().all(|byte| (5..29).contains(byte)), "{accepted_offsets:?}");
}

/// For each command: the index of the entry that executed it, the response, and the resulting state
/// hash.
type Transcript = Vec<(Index, Vec<u8>, u128)>;

fn record_transcript<'a>(
    replica: &mut TestReplica,
    sent_commands: &mut Vec<&'a [u8]>,
    steps: &'a [TestStep],
) -> Transcript {
    let mut transcript = Transcript::new();
    apply_steps(replica, sent_commands, steps, |replica, applied| {
        if let AppliedStep::Command(_, index, response) = applied {
            transcript.push((index, response, replica.machine.state_hash()));
        }
    });
    transcript
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn restored_replica_behaves_like_original(
        before in arb_steps(),
        after in arb_steps(),
        write_chunk_len in 1..300_usize,
        read_chunk_len in 1..300_usize,
    ) {
        let mut original = TestReplica::at_time(TICK);
        let mut sent = Vec::new();
        record_transcript(&mut original, &mut sent, &before);
        let snapshot = snapshot_chunks(&original.machine, write_chunk_len).concat();
        let machine = load_snapshot(&snapshot, read_chunk_len).unwrap();
        prop_assert_eq!(&snapshot_bytes(&machine), &snapshot);
        let mut loaded = TestReplica { machine, ..original };
        let transcript = record_transcript(&mut original, &mut sent.clone(), &after);
        prop_assert_eq!(record_transcript(&mut loaded, &mut sent, &after), transcript);
        prop_assert_eq!(snapshot_bytes(&original.machine), snapshot_bytes(&loaded.machine));
        prop_assert_eq!(original.machine.next_deadline(), loaded.machine.next_deadline());
    }

    #[test]
    fn corrupted_snapshot_is_rejected_or_encodes_a_valid_state(
        before in arb_steps(),
        corruption in prop::collection::vec(arb_corruption(), 1..4),
        read_chunk_len in 1..300_usize,
    ) {
        let mut replica = TestReplica::at_time(TICK);
        record_transcript(&mut replica, &mut Vec::new(), &before);
        let mut corrupted = snapshot_bytes(&replica.machine);
        for corruption in corruption {
            corruption.apply(&mut corrupted);
        }
        if let Ok(machine) = load_snapshot(&corrupted, read_chunk_len) {
            let stored_hash = u128::from_le_bytes(*corrupted.last_chunk().unwrap());
            prop_assert_eq!(machine.state_hash(), stored_hash);
            prop_assert_eq!(snapshot_bytes(&machine), corrupted);
        }
    }

    #[test]
    fn loader_never_panics(
        mut bytes in prop::collection::vec(any::<u8>(), 0..400),
        kinds in prop::collection::vec((any::<prop::sample::Index>(), 1..6_u8), 0..20),
    ) {
        for (offset, kind) in kinds {
            if let Some(byte) = bytes.len().checked_sub(1).map(|last| offset.index(last + 1)) {
                bytes[byte] = kind;
            }
        }
        let header = &snapshot_bytes(&Machine::new())[..PART_OFFSETS[1]];
        let _ = (load_snapshot(&bytes, 50), load_snapshot(&[header, &bytes].concat(), 50));
    }
}

/// A corruption at a random offset. `Remove` and `Duplicate` also have a length.
#[derive(Clone, Debug)]
enum Corruption {
    SetByte(prop::sample::Index, u8),
    Truncate(prop::sample::Index),
    Remove(prop::sample::Index, usize),
    Duplicate(prop::sample::Index, usize),
}

fn arb_corruption() -> impl Strategy<Value = Corruption> {
    let offset = any::<prop::sample::Index>;
    prop_oneof![
        6 => (offset(), any::<u8>()).prop_map(|(offset, byte)| Corruption::SetByte(offset, byte)),
        1 => offset().prop_map(Corruption::Truncate),
        2 => (offset(), 1..80_usize).prop_map(|(offset, length)| Corruption::Remove(offset, length)),
        2 => (offset(), 1..80_usize).prop_map(|(offset, length)| Corruption::Duplicate(offset, length)),
    ]
}

impl Corruption {
    fn apply(&self, content: &mut Vec<u8>) {
        if content.is_empty() {
            return;
        }
        let range = |offset: &prop::sample::Index, length: usize| {
            let start = offset.index(content.len());
            start..content.len().min(start + length)
        };
        match self {
            Corruption::SetByte(offset, byte) => {
                let offset = range(offset, 1).start;
                content[offset] = *byte;
            }
            Corruption::Truncate(offset) => content.truncate(range(offset, 1).start),
            Corruption::Remove(offset, length) => drop(content.drain(range(offset, *length))),
            Corruption::Duplicate(offset, length) => {
                let range = range(offset, *length);
                let copy = content[range.clone()].to_vec();
                content.splice(range.start..range.start, copy);
            }
        }
    }
}
