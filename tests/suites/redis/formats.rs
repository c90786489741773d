//! The bytes that tests/data/state-vectors.md shows and docs/state-machine.md describes.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_commands::redis::typed_scan::{Detail, Resume, TypedScan};
use raft_commands::redis::{Batch, Call, CallOutcome, Local, Reply, Request, Wait, execute};
use raft_model::{EntryKind, Index, LogId, LogTime, Term};
use raft_state::kv::{
    Effect, Executed, FeatureLevel, Machine, MapKind, Scan, SessionId, SessionPart,
};

const PAGE: &str = include_str!("../../data/state-vectors.md");

fn hex(digits: &str) -> Bytes {
    let pairs = digits.split_whitespace().flat_map(|word| word.as_bytes().chunks(2));
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    pairs.map(byte).collect::<Option<_>>().expect("they are hexadecimal")
}

fn example(name: &str) -> Bytes {
    let block = PAGE.lines().skip_while(|line| line.strip_prefix("```hex ") != Some(name)).skip(1);
    let lines = block.take_while(|line| *line != "```").filter_map(|line| line.split(' ').next());
    let bytes = hex(&lines.collect::<String>());
    assert!(!bytes.is_empty(), "the page has no example {name}");
    bytes
}

pub(crate) fn local_of_level_7() -> Local {
    let (mut local, mut level) = (Local::new(Box::new(())), Vec::new());
    local.machine = Machine::new();
    FeatureLevel { level: 7, version: "0.6.0" }.encode(&mut level);
    local.apply(EntryKind::FEATURE_LEVEL, &level);
    local
}

#[test]
fn the_examples_of_the_page_follow_from_each_other() {
    let words = |line: &'static str| line.split(' ').map(Bytes::from).collect();
    let commands = vec![words("HSET h f v"), words("PEXPIRE h 1000")];
    let calls = vec![Call { is_transaction: true, commands, ..Call::default() }];
    let batch = Batch { wall: 1_700_000_000_000, seed: 7, calls, ..Batch::default() };
    assert_eq!(batch.encode(), example("batch"));

    let mut local = local_of_level_7();
    let id = SessionId { name: b"c", opened_at: LogTime(1) };
    let session = Some(SessionPart { id, number: 1, lowest: 1 });
    let (request, at) =
        (Request { session, sent: None, batch: &batch }, LogId::new(Term(1), Index(2)));
    let done =
        execute(&mut local.machine.view(), (at, LogTime(1)), &request, &local.environment, None);
    assert_eq!(done.command, example("executed"));

    local.apply(EntryKind::COMMAND, &done.command);
    let (mut image, mut content) = (local.machine.image(), BytesMut::new());
    while image.next(&mut content, 4096) {}
    assert_eq!(content[content.len() - example("map").len()..], example("map"));
}

#[test]
fn each_effect_keeps_its_bytes() {
    let bytes =
        hex("0b00 00000000  01 010000006b  02 0100000076  03  04  0500  06 05 0100000066 00000000
         07 0100000061 00000000  07 0100000061 010000007a  08 0100000073  09 0100000063 010000006d
         0d 02000000 0100000070");
    let expected: [(&[u8], _); 10] = [
        (b"k", Effect::Put(b"v")),
        (b"k", Effect::Delete),
        (b"k", Effect::Expire),
        (b"k", Effect::SetEnd(None)),
        (b"k", Effect::SetField { kind: MapKind::Stream, field: b"f", value: b"" }),
        (b"k", Effect::RemoveFields { first: b"a", last: b"a" }),
        (b"k", Effect::RemoveFields { first: b"a", last: b"z" }),
        (b"k", Effect::CopyMap(b"s")),
        (b"c", Effect::Publish(b"m")),
        (b"k", Effect::Patch { offset: 2, bytes: b"p" }),
    ];
    assert_eq!(Executed::decode(&bytes).unwrap().effects().collect::<Vec<_>>(), expected);
}

#[test]
fn each_outcome_keeps_its_bytes() {
    let pair = || vec![(Reply::Boolean(true), Reply::Boolean(false))];
    for (reply, digits) in [
        (Reply::OK, "2b 020000004f4b"),
        (Reply::Error("E".into()), "2d 0100000045"),
        (Reply::bulk("a"), "24 0100000061"),
        (Reply::BigNumber("1".into()), "28 0100000031"),
        (Reply::text("a"), "3d 0100000061 747874"),
        (Reply::Integer(-2), "3a feffffffffffffff"),
        (Reply::Double(1.0), "2c 000000000000f03f"),
        (Reply::Array(vec![Reply::Null, Reply::NullArray]), "2a 02000000 5f 4e"),
        (Reply::Set(Vec::new()), "7e 00000000"),
        (Reply::Push(Vec::new()), "3e 00000000"),
        (Reply::Map(pair()), "25 01000000 74 66"),
        (Reply::Pairs(pair()), "50 01000000 74 66"),
        (Reply::Groups(pair()), "47 01000000 74 66"),
    ] {
        let mut written = Vec::new();
        reply.write(&mut written);
        assert_eq!(written, hex(digits), "{reply:?}");
        assert_eq!(
            CallOutcome::decode_all(&hex(&format!("14 {digits}"))),
            Ok(vec![CallOutcome::Reply(reply)])
        );
    }
    let timeout = Some(Duration::from_millis(5));
    let wait = Wait { kind: MapKind::List, keys: vec!["k".into()], timeout, retry: Vec::new() };
    let bytes = hex("14 57 02 01000000 010000006b 0500000000000000 00000000");
    assert_eq!(CallOutcome::decode_all(&bytes), Ok(vec![CallOutcome::Wait(wait)]));
}

#[test]
fn a_typed_scan_keeps_its_bytes_and_resumes_only_what_is_unchanged() {
    let mut local = Local::new(Box::new(()));
    local.call(&["RPUSH", "l", "a", "b"]);
    local.call(&["SET", "s", "v"]);
    let page = |mod_index| {
        let resume = Resume { key: b"l".to_vec(), mod_index: Index(mod_index), offset: 1 };
        let (scan, mut page) =
            (TypedScan { scan: Scan::ALL, detail: Detail::All, resume }, BytesMut::new());
        let query = scan.encode();
        assert_eq!(scan.put_page(&local.machine, 1000, &mut page), None);
        // The estimate of the memory may change.
        page[32..40].fill(0);
        (query, page)
    };
    let query = "10 02 010000006c 0200000000000000 0100000000000000
                 02 00 00000000 00000000 00000000 ffffffff 00001000";
    assert_eq!(page(2).0, hex(query));
    let list =
        "29 04 010000006c 0100000000000000 0200000000000000 02 0200000000000000 0000000000000000";
    let rest = "01000000 0100000062  02 0100000073 0100000000000000 0300000000000000 0100000076 00";
    assert_eq!(page(2).1, hex(&format!("{list} 0100000000000000 00 01000000 {rest}")));
    let again = format!("{list} 0000000000000000 00 02000000 01000000 0100000061 {rest}");
    assert_eq!(page(1).1, hex(&again));
}
