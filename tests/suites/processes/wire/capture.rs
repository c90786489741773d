//! Tests of `raft-ctl log wire`, which decodes captured traffic.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::{env, fs};

use raft_commands::redis::{Batch, Call};
use raft_test_cluster::harness::{assert_contains, binary_path, isolated_command, repo_path};
use raft_wire::{RejectionCode, Reply, ReplyBody};

use super::{decode_capture, ping_frame, request_frame};

/// The messages of tests/data/wire-vectors.md, with their names.
fn vectors() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let blocks = include_str!("../../../data/wire-vectors.md").split("```hex ").skip(1);
    let vectors = blocks.map(|block| {
        let mut lines = block.lines().take_while(|line| *line != "```");
        let name = lines.next().expect("a block has a name");
        // Text after two consecutive spaces is a comment.
        let digits = lines.flat_map(|line| line.split(' ').take_while(|word| !word.is_empty()));
        (name, digits.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal")).collect())
    });
    vectors.filter(|(name, _)| *name != "entry")
}

fn vector(vector_name: &str) -> Vec<u8> {
    let (_, bytes) = vectors().find(|(name, _)| *name == vector_name).expect("no such vector");
    bytes
}

#[test]
fn every_vector_decodes_to_its_golden_line() {
    let lines: String =
        vectors().map(|(_, bytes)| decode_capture(&bytes, &[]).expect_code(0)).collect();
    let path = repo_path("tests/suites/processes/wire/vectors.txt");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &lines).unwrap();
    }
    assert_eq!(lines, fs::read_to_string(path).unwrap());

    let reserved_names = "v time level node label term role event peer address offset kind";
    for line in lines.lines() {
        let mut names: BTreeSet<&str> = reserved_names.split(' ').collect();
        for (name, _) in line.split(' ').filter_map(|word| word.split_once('=')) {
            assert!(names.insert(name), "duplicate or reserved field {name}: {line}");
        }
    }
}

#[test]
fn both_directions_of_clients_and_peers_are_recognised() {
    for (handshake, frame, kind) in [
        ("hello of a client", "request write", "request"),
        ("answer that accepts", "reply done", "reply"),
        ("hello of a peer", "append", "append"),
        // This is the only vector with a hello reply to a peer.
        ("answer that refuses", "heartbeat_reply", "heartbeat_reply"),
    ] {
        let [handshake, frame] = [handshake, frame].map(vector);
        let capture = [handshake, frame.repeat(5_000)].concat();
        let lines = decode_capture(&capture, &["--json"]).expect_code(0);
        assert_eq!(lines.lines().count(), 5_001);
        let last: serde_json::Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
        assert_eq!(last["kind"], kind);
        assert_eq!(last["offset"], capture.len() - frame.len());
        assert_eq!(last["bytes"], frame.len());
    }
}

/// Encodes a delete (command 2) without a session.
fn encode_delete(key: &[u8]) -> Vec<u8> {
    [&[2, 0][..], &(key.len() as u32).to_le_bytes(), key].concat()
}

/// Encodes a batch (command 12) with one Redis command and no session.
fn encode_redis_command(line: &'static str) -> Vec<u8> {
    let args = line.split(' ').map(Into::into).collect();
    let call = Call { commands: vec![args], ..Call::default() };
    [vec![12, 0], Batch { calls: vec![call], ..Batch::default() }.encode()].concat()
}

#[test]
fn command_shows_only_name_and_truncated_escaped_first_key() {
    let etcd_put = b"\x0e\0\x0a\x0a\x12\x08\x12\x06\x0a\x01k\x12\x01v\x18\x01";
    for (command, expected) in [
        (encode_delete("größe".as_bytes()), "del key=größe"),
        (encode_delete(b"a\n\x1b[2J\xff\xe2\x80\xae"), r"del key=a\n\u{1b}[2J\xff\u{202e}"),
        (encode_delete(b"a b=\"c"), r#"del key="a b=\"c""#),
        (encode_delete(&[b'k'; 65]), &format!("del key={}...", "k".repeat(64))),
        (encode_redis_command("EVALSHA secret 1 k secret"), "redis calls=1 call=evalsha key=k"),
        (encode_redis_command("secret secret"), "redis calls=1"),
        (encode_redis_command("ZUNIONSTORE"), "redis calls=1"),
        (etcd_put.to_vec(), "etcd call=put key=k"),
    ] {
        // Operation 1 is a write.
        let frame = request_frame(&[vec![1], command].concat());
        let line = decode_capture(&frame, &[]).expect_code(0);
        assert_contains(&line, &[&format!("operation=write command={expected} bytes=")]);
    }
}

#[test]
fn invalid_bytes_are_explained_after_the_valid_messages() {
    for (bytes, valid_count, expected_error) in [
        (
            [ping_frame(), request_frame(&[99]), ping_frame()].concat(),
            1,
            "frame at offset 23: request: operation",
        ),
        (ping_frame().repeat(3)[..50].to_vec(), 2, "ended 4 bytes into a frame at offset 46"),
        (ping_frame()[1..].to_vec(), 0, "must begin with a hello"),
        (b"GET /key HTTP/1.1\r\n".to_vec(), 0, "speaks HTTP"),
        (b"\x16\x03\x01\x02\0\x01\0\x01\xfc".to_vec(), 0, "encrypted with TLS"),
        (b"\xd4\xc3\xb2\xa1\x02\0\x04\0".to_vec(), 0, "tcpflow -r"),
    ] {
        let output = decode_capture(&bytes, &[]);
        assert_contains(&output.stderr, &[expected_error]);
        assert_eq!(output.expect_code(7).lines().count(), valid_count, "{expected_error}");
    }
}

#[test]
fn piped_message_is_printed_before_next_one_arrives() {
    let mut command = isolated_command(&binary_path("raft-ctl"));
    command.args(["log", "wire", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        child.stdin.as_mut().unwrap().write_all(&ping_frame()).unwrap();
        assert_contains(&lines.next().unwrap().unwrap(), &["operation=ping"]);
    }
    assert!(child.wait().unwrap().success());
}

#[test]
fn bad_request_is_printed_with_its_reason() {
    let text = "no such query".to_owned();
    let body = ReplyBody::Refused { code: RejectionCode::BadRequest, leader: None, text };
    let mut frame = bytes::BytesMut::new();
    Reply { id: 1, body }.encode(&mut frame);
    let output = decode_capture(&frame, &[]).expect_code(0);
    assert_contains(&output, &[r#"code=bad_request reason="no such query""#]);
}

#[test]
fn heartbeats_can_be_omitted() {
    let messages = vectors()
        .filter(|(name, _)| ["heartbeat", "heartbeat_reply", "timeout_now"].contains(name));
    let capture: Vec<u8> = messages.flat_map(|(_, bytes)| bytes).collect();
    let all = decode_capture(&capture, &[]).expect_code(0);
    assert_contains(&all, &[" heartbeat ", " heartbeat_reply "]);
    let filtered = decode_capture(&capture, &["--no-heartbeats"]).expect_code(0);
    assert!(filtered.lines().eq(all.lines().last()), "{filtered}");
}
