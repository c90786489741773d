//! Compatibility tests against the fixtures in tests/data/versions: the data directories of earlier
//! versions, and the recorded traffic of `raft-ctl` from 0.13 on. The README.md there describes the
//! fixtures.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::{Bytes, BytesMut};
use raft_model::{EntryRef, Index};
use raft_state::kv::{LEASE_PREFIX, Machine, Response};
use raft_storage::{Inspector, RealDisk};
use raft_test_cluster::harness::{Cluster, ClusterSpec, raw, repo_path, run};
use raft_wire::{
    AdminRequest, ConnectionKind, DataAge, DecodedFrame, FrameReader, HelloReply, HelloResult,
    Reply, ReplyBody, Request, RequestBody, TrafficKind,
};

/// Returns the fixture directory of each version that has `file`.
fn version_dirs(file: &str) -> Vec<PathBuf> {
    let root = repo_path("tests/data/versions");
    let entries = fs::read_dir(root).expect("failed to read the directory");
    let paths = entries.map(|entry| entry.expect("failed to read a directory entry").path());
    let dirs: Vec<PathBuf> = paths.filter(|path| path.join(file).exists()).collect();
    assert!(!dirs.is_empty(), "no fixture has {file}");
    dirs
}

/// Creates a single-node cluster from the data directory fixture `name`, without starting the node.
pub(crate) fn cluster_from_fixture(version_dir: &Path, name: &str) -> Cluster {
    let cluster = empty_cluster();
    let data_dir = cluster.data_directory(1);
    let parent = data_dir.parent().expect("the path should have a parent");
    fs::create_dir_all(parent).expect("failed to create the directory");
    let tarball = version_dir.join(format!("{name}.tar.gz"));
    run(Command::new("tar").arg("-xzf").arg(tarball).arg("-C").arg(parent)).expect_code(0);
    cluster
}

fn empty_cluster() -> Cluster {
    Cluster::new(&ClusterSpec { node_count: 1, name: "versions", ..ClusterSpec::default() })
}

/// Reads `NAME.txt`, which maps `raft-ctl` commands to what the earlier version printed. The
/// pseudo-command `state` has the last index and the state hash.
pub(crate) fn read_transcript(version_dir: &Path, name: &str) -> BTreeMap<String, String> {
    let text = fs::read_to_string(version_dir.join(format!("{name}.txt")))
        .expect("failed to read the file");
    let blocks =
        text.strip_prefix("$ ").expect("the transcript should start with a command").split("\n$ ");
    let parts = blocks.map(|block| block.split_once('\n').unwrap_or((block, "")));
    parts.map(|(command, output)| (command.to_owned(), comparable(command, output))).collect()
}

/// Returns what the current version prints for `command`.
fn ctl_output(cluster: &Cluster, command: &str) -> String {
    let output = cluster.try_ctl(command);
    assert!(!output.stdout.is_empty(), "raft-ctl {command}: {output:?}");
    comparable(command, &output.stdout)
}

fn comparable(command: &str, output: &str) -> String {
    let text = output.trim_end();
    if command == "export" { without_expiry(text) } else { text.to_owned() }
}

/// Removes the fields of an export that depend on the clock, or that earlier versions didn't print.
fn without_expiry(export: &str) -> String {
    let strip = |line: &str| match line.split_once("\"expires_at_ms\":") {
        Some((start, rest)) => {
            start.to_owned() + &rest[rest.find("\"version\":").expect("a key has a version")..]
        }
        None => line.to_owned(),
    };
    export.lines().map(strip).collect::<Vec<_>>().join("\n")
}

/// Masks the JSON fields that depend on time, and removes those that later versions added.
fn normalize_json(json: &str) -> String {
    let added_fields = ["\"ignored_by\":[],", "\"backup\":false,", "\"monitor\":false,"];
    let mut text = added_fields.iter().fold(json.to_owned(), |text, field| text.replace(field, ""));
    for name in ["\"read_index\":", "\"idle_seconds\":", "\"ttl_seconds\":"] {
        let mut parts = text.split(name).map(str::to_owned);
        let first = parts.next().expect("split yields at least one item");
        text = parts.fold(first, |text, part| {
            let end = part.find([',', '}']).expect("the field should be terminated");
            // Whether there is a value doesn't depend on the time.
            let value = if part.starts_with("null") { "null" } else { "some" };
            text + name + value + &part[end..]
        });
    }
    text
}

#[track_caller]
fn assert_matches_transcript(cluster: &Cluster, transcript: &BTreeMap<String, String>) {
    for (command, recorded) in transcript.iter().filter(|(command, _)| *command != "state") {
        let actual = ctl_output(cluster, command);
        assert_eq!(normalize_json(&actual), normalize_json(recorded), "raft-ctl {command}");
    }
}

/// Applies the stored entries up to `last_index`, and returns the hash of the state.
fn replay_state_hash(data_dir: &Path, last_index: Index) -> u128 {
    let log = Inspector::open(RealDisk, data_dir).expect("failed to open the data directory");
    let (mut machine, mut response, mut bytes) = (Machine::new(), BytesMut::new(), BytesMut::new());
    log.for_each_entry(Index(1), last_index, &mut |entry| {
        bytes.clear();
        entry.header.encode(&entry.payload, &mut bytes);
        let entry = EntryRef::read(&bytes).expect("the encoded entry should decode");
        machine.apply(entry, &mut response).expect("the entry should apply");
        true
    })
    .expect("the log should be intact");
    assert_eq!(machine.applied().index, last_index);
    machine.state_hash()
}

#[test]
fn replaying_old_log_gives_recorded_state_hash() {
    for version_dir in version_dirs("stopped.tar.gz") {
        for name in ["stopped", "killed"] {
            let cluster = cluster_from_fixture(&version_dir, name);
            let state = &read_transcript(&version_dir, name)["state"];
            let (index, recorded_hash) = state.split_once(' ').expect("an index and a hash");
            let last_index = Index(index.parse().expect("a number"));
            let replayed_hash =
                format!("{:032x}", replay_state_hash(&cluster.data_directory(1), last_index));
            assert_eq!(replayed_hash, recorded_hash, "{} {name}", version_dir.display());
        }
    }
}

#[test]
fn node_reads_all_data_stored_by_earlier_versions() {
    for name in ["stopped", "killed", "reused"] {
        for version_dir in version_dirs(&format!("{name}.tar.gz")) {
            let mut cluster = cluster_from_fixture(&version_dir, name);
            cluster.start_node(1);
            cluster.wait_for_leader();
            let transcript = read_transcript(&version_dir, name);
            assert_matches_transcript(&cluster, &transcript);
            // A request that the earlier version executed only gets its cached response.
            let retry = "--client-id job --seq 2 incr counted 5 --json";
            let response = ctl_output(&cluster, retry);
            let outcome = &transcript["outcome --client-id job --seq 2 --json"];
            let field = |text: &str, name: &str| {
                let (_, rest) = text.split_once(name).expect("the JSON should have the field");
                rest.split([',', '}']).next().expect("split yields at least one item").to_owned()
            };
            for name in ["\"index\":", "\"term\":", "\"version\":", "\"value\":"] {
                assert_eq!(field(&response, name), field(outcome, name), "{response} {outcome}");
            }
            assert_matches_transcript(&cluster, &transcript);
        }
    }
}

#[test]
fn backups_of_earlier_versions_can_be_restored() {
    for version_dir in version_dirs("backup.snap") {
        let mut cluster = empty_cluster();
        let file = version_dir.join("backup.snap").display().to_string();
        let transcript = read_transcript(&version_dir, "backup");
        let verified = ctl_output(&cluster, &format!("snapshot verify {file} --json"));
        let recorded = &transcript["snapshot verify backup.snap --json"];
        assert_eq!(verified.replace(&file, "backup.snap"), *recorded);
        cluster.start_node_with(1, &["--restore", &file]);
        cluster.wait_for_leader();
        assert_eq!(ctl_output(&cluster, "export"), transcript["export"]);
    }
}

/// Reads a node's next message, which is either the reply to the hello or a frame. Both headers end
/// with the total length.
fn read_message(stream: &mut TcpStream, is_hello_reply: bool) -> Vec<u8> {
    let mut bytes = vec![0; if is_hello_reply { 12 } else { 4 }];
    stream.read_exact(&mut bytes).expect("failed to read the response");
    let length = bytes.last_chunk().expect("there are 4 bytes");
    bytes.resize(u32::from_le_bytes(*length) as usize, 0);
    let header_len = if is_hello_reply { 12 } else { 4 };
    stream.read_exact(&mut bytes[header_len..]).expect("failed to read the response");
    bytes
}

fn decode_hello_reply(bytes: &[u8]) -> HelloReply {
    let mut reader = FrameReader::outbound(ConnectionKind::Client);
    reader.fill(&mut &*bytes, usize::MAX).expect("reading from a slice can't fail");
    reader
        .read_hello_reply()
        .expect("the hello reply should be valid")
        .expect("the message should be complete")
}

fn decode_reply(bytes: &[u8]) -> Reply {
    let mut reader = FrameReader::after_handshake(TrafficKind::Replies);
    reader.fill(&mut &*bytes, usize::MAX).expect("reading from a slice can't fail");
    let frame = reader
        .next_frame()
        .expect("the frame should be valid")
        .expect("the message should be complete");
    let DecodedFrame::Reply(reply) = frame.decode().expect("the frame should decode") else {
        panic!("not a reply: {frame:?}")
    };
    reply
}

/// Whether `bytes` are a frame that asks for the [`DataAge`].
fn is_data_age_request(bytes: &[u8]) -> bool {
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    reader.fill(&mut &*bytes, usize::MAX).expect("reading from a slice can't fail");
    let Ok(Some(frame)) = reader.next_frame() else { return false };
    matches!(
        frame.decode(),
        Ok(DecodedFrame::Request(Request { body: RequestBody::Read { query, .. }, .. }))
            if AdminRequest::decode(&query) == Ok(AdminRequest::DataAge)
    )
}

/// Returns the `recorded` reply, with its log positions, times and error texts replaced by those of
/// the `received` reply.
fn expected_reply(request: &[u8], recorded: &[u8], received: &[u8]) -> BytesMut {
    let (mut old, new) = (decode_reply(recorded), decode_reply(received));
    if let (
        ReplyBody::Answer { answer: payload, .. },
        ReplyBody::Answer { answer: new_payload, .. },
    ) = (&mut old.body, &new.body)
    {
        if is_data_age_request(request) {
            // Both of its fields depend on time, so only the encoding is compared.
            assert!(DataAge::decode(payload).is_ok(), "the recorded data age should decode");
            *payload = DataAge::decode(new_payload).expect("a data age").encode().into();
        } else if let Some(renewed) = with_renewed_leases(payload, new_payload) {
            *payload = renewed;
        }
    }
    match (&mut old.body, new.body) {
        (ReplyBody::Done { at, .. }, ReplyBody::Done { at: position, .. }) => *at = position,
        (
            ReplyBody::Answer { read_index, log_time, .. }
            | ReplyBody::Part { read_index, log_time, .. },
            ReplyBody::Answer { read_index: index, log_time: time, .. }
            | ReplyBody::Part { read_index: index, log_time: time, .. },
        ) => (*read_index, *log_time) = (index, time),
        (ReplyBody::Members { index }, ReplyBody::Members { index: position }) => *index = position,
        (ReplyBody::Refused { text, .. }, ReplyBody::Refused { text: new_text, .. }) => {
            *text = new_text
        }
        // Nearly all of a status depends on time. Its encoding is covered by
        // tests/data/wire-vectors.md.
        (ReplyBody::Status(old), ReplyBody::Status(new)) => *old = new,
        _ => {}
    }
    let mut bytes = BytesMut::new();
    old.encode(&mut bytes);
    bytes
}

/// Returns the `recorded` session list with the times of etcd leases taken from `received`, because
/// a cluster renews them at startup. Returns `None` for any other response.
fn with_renewed_leases(recorded: &[u8], received: &[u8]) -> Option<Bytes> {
    let (Ok(Response::Sessions(mut old)), Ok(Response::Sessions(new))) =
        (Response::decode(recorded), Response::decode(received))
    else {
        return None;
    };
    for ((name, old), (_, new)) in old.iter_mut().zip(new) {
        if name.starts_with(LEASE_PREFIX) {
            old.active_at = new.active_at;
        }
    }
    let mut bytes = BytesMut::new();
    Response::Sessions(old).encode(&mut bytes);
    Some(bytes.freeze())
}

/// A line of `wire.txt` is `$ COMMAND`, `connect`, or `CONNECTION DIRECTION HEX`, where the
/// direction `>` means from the client.
#[test]
fn recorded_requests_get_the_same_replies() {
    for version_dir in version_dirs("wire.txt") {
        let mut cluster = cluster_from_fixture(&version_dir, "stopped");
        cluster.start_node(1);
        cluster.wait_for_leader();
        let text =
            fs::read_to_string(version_dir.join("wire.txt")).expect("failed to read the file");
        // Each connection, and whether its next message is the hello reply.
        let mut connections: Vec<(TcpStream, bool)> = Vec::new();
        let (mut command, mut last_request) = ("", Vec::new());
        for line in text.lines() {
            let mut fields = line.split(' ');
            let (first_field, direction) = (fields.next().expect("a word"), fields.next());
            if first_field == "$" {
                command = line;
                continue;
            }
            if first_field == "connect" {
                connections.push((raw::connect(&cluster, 1), true));
                continue;
            }
            let digits = fields.next().expect("the bytes of a message").as_bytes();
            let bytes: Vec<u8> = digits
                .chunks(2)
                .map(|pair| std::str::from_utf8(pair).expect("valid UTF-8"))
                .map(|pair| u8::from_str_radix(pair, 16).expect("hex digits"))
                .collect();
            let connection_index: usize = first_field.parse().expect("the number of a connection");
            let (stream, is_hello_reply) = &mut connections[connection_index];
            if direction == Some(">") {
                stream.write_all(&bytes).expect("failed to send the request");
                last_request = bytes;
                continue;
            }
            let received = read_message(stream, *is_hello_reply);
            if std::mem::replace(is_hello_reply, false) {
                let protocol = |bytes| match decode_hello_reply(bytes).verdict {
                    HelloResult::Accepted { protocol, .. } => protocol,
                    HelloResult::Refused { text, .. } => panic!("{command}: {text}"),
                };
                assert_eq!(protocol(&received), protocol(&bytes), "{command}");
            } else {
                let [expected, received] = [
                    expected_reply(&last_request, &bytes, &received),
                    BytesMut::from(&received[..]),
                ];
                assert_eq!(received, expected, "{command}");
            }
        }
        assert!(connections.len() > 10, "expected a connection for each command");
    }
}
