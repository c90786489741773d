//! Pins the binary encodings that docs/specs/state-machine.md describes, using the vectors in
//! tests/data/state-vectors.md.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_commands::redis::typed_scan::{ResumePosition, ScanDetail, TypedScan};
use raft_commands::redis::{
    Batch, BatchRequest, Call, CallOutcome, LocalExecutor, Reply, WaitCondition, execute,
};
use raft_model::{EntryKind, Index, LogId, LogTime, Term};
use raft_state::kv::{
    Effect, ExecutedCommand, FeatureLevel, Machine, MapKind, Scan, SessionHeader, SessionId,
};

const STATE_VECTORS: &str = include_str!("../../data/state-vectors.md");

fn decode_hex(digits: &str) -> Bytes {
    let digits = String::from_iter(digits.split_whitespace());
    data_encoding::HEXLOWER.decode(digits.as_bytes()).expect("invalid hex digits").into()
}

fn vector(name: &str) -> Bytes {
    let block =
        STATE_VECTORS.lines().skip_while(|line| line.strip_prefix("```hex ") != Some(name)).skip(1);
    let lines = block.take_while(|line| *line != "```").filter_map(|line| line.split(' ').next());
    let bytes = decode_hex(&lines.collect::<String>());
    assert!(!bytes.is_empty(), "no vector named {name}");
    bytes
}

/// Returns an empty store at the level of the vectors.
fn store_at_feature_level_7() -> LocalExecutor {
    let (mut store, mut payload) = (LocalExecutor::new(Box::new(())), Vec::new());
    store.machine = Machine::new();
    FeatureLevel { level: 7, version: "0.6.0" }.encode(&mut payload);
    store.apply(EntryKind::FEATURE_LEVEL, &payload);
    store
}

#[test]
fn batch_entry_and_snapshot_match_their_vectors() {
    let to_args = |line: &'static str| line.split(' ').map(Bytes::from).collect();
    let commands = vec![to_args("HSET h f v"), to_args("PEXPIRE h 1000")];
    let calls = vec![Call { is_transaction: true, commands, ..Call::default() }];
    let batch = Batch { wall_clock_ms: 1_700_000_000_000, seed: 7, calls, ..Batch::default() };
    assert_eq!(batch.encode(), vector("batch"));

    let mut store = store_at_feature_level_7();
    let id = SessionId { name: b"c", opened_at: LogTime(1) };
    let session = Some(SessionHeader { id, number: 1, lowest: 1 });
    let (request, log_id) =
        (BatchRequest { session, user: None, batch: &batch }, LogId::new(Term(1), Index(2)));
    let execution =
        execute(&mut store.machine.view(), (log_id, LogTime(1)), &request, &store.env, None);
    assert_eq!(execution.command, vector("executed"));

    store.apply(EntryKind::COMMAND, &execution.command);
    let (mut image, mut snapshot_bytes) = (store.machine.image(), BytesMut::new());
    while image.next_chunk(&mut snapshot_bytes, 4096) {}
    assert_eq!(snapshot_bytes[snapshot_bytes.len() - vector("map").len()..], vector("map"));
}

#[test]
fn effect_encoding_is_stable() {
    let bytes = decode_hex(
        "0b00 00000000  01 010000006b  02 0100000076  03  04  0500  06 05 0100000066 00000000
         07 0100000061 00000000  07 0100000061 010000007a  08 0100000073  09 0100000063 010000006d
         0d 02000000 0100000070",
    );
    let expected: [(&[u8], _); 10] = [
        (b"k", Effect::Put(b"v")),
        (b"k", Effect::Delete),
        (b"k", Effect::Expire),
        (b"k", Effect::SetExpiry(None)),
        (b"k", Effect::SetField { kind: MapKind::Stream, field: b"f", value: b"" }),
        (b"k", Effect::RemoveFields { first: b"a", last: b"a" }),
        (b"k", Effect::RemoveFields { first: b"a", last: b"z" }),
        (b"k", Effect::CopyMap(b"s")),
        (b"c", Effect::Publish(b"m")),
        (b"k", Effect::Patch { offset: 2, bytes: b"p" }),
    ];
    assert_eq!(ExecutedCommand::decode(&bytes).unwrap().effects().collect::<Vec<_>>(), expected);
}

#[test]
fn outcome_encoding_is_stable() {
    let pair = || vec![(Reply::Boolean(true), Reply::Boolean(false))];
    for (reply, digits) in [
        (Reply::OK, "2b 020000004f4b"),
        (Reply::Error("E".into()), "2d 0100000045"),
        (Reply::bulk("a"), "24 0100000061"),
        (Reply::BigNumber("1".into()), "28 0100000031"),
        (Reply::verbatim("a"), "3d 0100000061 747874"),
        (Reply::Integer(-2), "3a feffffffffffffff"),
        (Reply::Double(1.0), "2c 000000000000f03f"),
        (Reply::Array(vec![Reply::Null, Reply::NullArray]), "2a 02000000 5f 4e"),
        (Reply::Set(Vec::new()), "7e 00000000"),
        (Reply::Push(Vec::new()), "3e 00000000"),
        (Reply::Map(pair()), "25 01000000 74 66"),
        (Reply::Pairs(pair()), "50 01000000 74 66"),
        (Reply::Groups(pair()), "47 01000000 74 66"),
    ] {
        let mut encoded = Vec::new();
        reply.write(&mut encoded);
        assert_eq!(encoded, decode_hex(digits), "{reply:?}");
        assert_eq!(
            CallOutcome::decode_all(&decode_hex(&format!("14 {digits}"))),
            Ok(vec![CallOutcome::Reply(reply)])
        );
    }
    let timeout = Some(Duration::from_millis(5));
    let wait = WaitCondition {
        kind: MapKind::List,
        keys: vec!["k".into()],
        timeout,
        retry_command: Vec::new(),
    };
    let bytes = decode_hex("14 57 02 01000000 010000006b 0500000000000000 00000000");
    assert_eq!(CallOutcome::decode_all(&bytes), Ok(vec![CallOutcome::Wait(wait)]));
}

#[test]
fn typed_scan_encoding_is_stable_and_only_unchanged_keys_resume() {
    let mut store = LocalExecutor::new(Box::new(()));
    store.call(&["RPUSH", "l", "a", "b"]);
    store.call(&["SET", "s", "v"]);
    // The list was last modified at index 2. With another `mod_index`, its scan restarts at
    // offset 0.
    let encode_query_and_page = |mod_index| {
        let resume = ResumePosition { key: b"l".to_vec(), mod_index: Index(mod_index), offset: 1 };
        let (scan, mut page) =
            (TypedScan { scan: Scan::ALL, detail: ScanDetail::Full, resume }, BytesMut::new());
        let query = scan.encode();
        assert_eq!(scan.put_page(&store.machine, 1000, &mut page), None);
        // Mask the memory estimate, which may change.
        page[32..40].fill(0);
        (query, page)
    };
    let query = "10 02 010000006c 0200000000000000 0100000000000000
                 02 00 00000000 00000000 00000000 ffffffff 00001000";
    assert_eq!(encode_query_and_page(2).0, decode_hex(query));
    let list_header =
        "29 04 010000006c 0100000000000000 0200000000000000 02 0200000000000000 0000000000000000";
    let rest = "01000000 0100000062  02 0100000073 0100000000000000 0300000000000000 0100000076 00";
    assert_eq!(
        encode_query_and_page(2).1,
        decode_hex(&format!("{list_header} 0100000000000000 00 01000000 {rest}"))
    );
    let restarted_page =
        format!("{list_header} 0000000000000000 00 02000000 01000000 0100000061 {rest}");
    assert_eq!(encode_query_and_page(1).1, decode_hex(&restarted_page));
}
