//! The data that earlier versions have left in tests/data/versions: what their nodes stored, and what
//! their `raft-ctl` exchanged with them. Its README.md says what is there.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::{Bytes, BytesMut};
use raft_model::{EntryRef, Index};
use raft_state::kv::{Answer, LEASE_PREFIX, Machine};
use raft_storage::{Inspection, RealDisk};
use raft_test_cluster::harness::{Cluster, Shape, in_project, raw, run};
use raft_wire::{
    FrameReader, HelloAnswer, HelloVerdict, Incoming, Purpose, Reply, ReplyBody, Traffic,
};

/// The folder of each version.
fn versions() -> Vec<PathBuf> {
    let folder = in_project("tests/data/versions");
    let entries = fs::read_dir(folder).expect("the folder is there");
    let paths = entries.map(|entry| entry.expect("the folder can be read").path());
    let found: Vec<PathBuf> = paths.filter(|path| path.join("wire.txt").exists()).collect();
    assert!(!found.is_empty(), "no version has left anything");
    found
}

/// A cluster of one node with a copy of this data directory. The node hasn't been started.
fn stored(version: &Path, name: &str) -> Cluster {
    let cluster = empty();
    let data = cluster.data_directory(1);
    let parent = data.parent().expect("it is in a directory");
    fs::create_dir_all(parent).expect("a directory can be made");
    let archive = version.join(format!("{name}.tar.gz"));
    run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(parent)).expect(0);
    cluster
}

fn empty() -> Cluster {
    Cluster::new(&Shape { nodes: 1, name: "versions", ..Shape::default() })
}

/// The commands of a listing and what the earlier version printed for each.
fn listing(version: &Path, name: &str) -> BTreeMap<String, String> {
    let text = fs::read_to_string(version.join(format!("{name}.txt"))).expect("it is there");
    let blocks = text.strip_prefix("$ ").expect("it begins with a command").split("\n$ ");
    let parts = blocks.map(|block| block.split_once('\n').unwrap_or((block, "")));
    parts.map(|(command, output)| (command.to_owned(), output.trim_end().to_owned())).collect()
}

/// What the present version prints for this command.
fn printed(cluster: &Cluster, command: &str) -> String {
    let ran = cluster.try_ctl(command);
    assert!(!ran.out.is_empty(), "raft-ctl {command}: {ran:?}");
    ran.out.trim_end().to_owned()
}

/// JSON without the fields that depend on when it was asked for, or that a later version has added.
fn steady(json: &str) -> String {
    let added = ["\"ignored_by\":[],", "\"backup\":false,", "\"monitor\":false,"];
    let mut text = added.iter().fold(json.to_owned(), |text, field| text.replace(field, ""));
    for name in ["\"read_index\":", "\"idle_seconds\":", "\"ttl_seconds\":"] {
        let mut parts = text.split(name).map(str::to_owned);
        let first = parts.next().expect("a text has a beginning");
        text = parts.fold(first, |text, part| {
            let end = part.find([',', '}']).expect("a field ends");
            // Whether there is a value doesn't depend on the time.
            let value = if part.starts_with("null") { "null" } else { "some" };
            text + name + value + &part[end..]
        });
    }
    text
}

#[track_caller]
fn assert_lists(cluster: &Cluster, listing: &BTreeMap<String, String>) {
    for (command, before) in listing.iter().filter(|(command, _)| *command != "state") {
        let now = printed(cluster, command);
        assert_eq!(steady(&now), steady(before), "raft-ctl {command}");
    }
}

/// Applies the stored entries up to `last`, and returns the hash of the state.
fn replay(data: &Path, last: Index) -> u128 {
    let log = Inspection::open(RealDisk, data).expect("the directory can be read");
    let (mut machine, mut answer, mut bytes) = (Machine::new(), BytesMut::new(), BytesMut::new());
    log.entries(Index(1), last, &mut |entry| {
        bytes.clear();
        entry.header.encode(&entry.payload, &mut bytes);
        let entry = EntryRef::read(&bytes).expect("it was just encoded");
        machine.apply(entry, &mut answer).expect("an earlier version applied it, too");
        true
    })
    .expect("the log is whole");
    assert_eq!(machine.applied().index, last);
    machine.state_hash()
}

#[test]
fn the_log_of_an_earlier_version_gives_the_state_that_it_gave_then() {
    for version in versions() {
        for name in ["stopped", "killed"] {
            let cluster = stored(&version, name);
            let state = &listing(&version, name)["state"];
            let (index, hash) = state.split_once(' ').expect("an index and a hash");
            let last = Index(index.parse().expect("a number"));
            let replayed = format!("{:032x}", replay(&cluster.data_directory(1), last));
            assert_eq!(replayed, hash, "{} {name}", version.display());
        }
    }
}

#[test]
fn a_node_finds_everything_that_an_earlier_version_stored() {
    for version in versions() {
        for name in ["stopped", "killed"] {
            let mut cluster = stored(&version, name);
            cluster.start_node(1);
            cluster.wait_for_leader();
            let listing = listing(&version, name);
            assert_lists(&cluster, &listing);
            // A request that was carried out then is only answered again.
            let repeated = "--client-id job --seq 2 incr counted 5 --json";
            let answer = printed(&cluster, repeated);
            let outcome = &listing["outcome --client-id job --seq 2 --json"];
            let field = |text: &str, name: &str| {
                let (_, rest) = text.split_once(name).expect("it has the field");
                rest.split([',', '}']).next().expect("it has a value").to_owned()
            };
            for name in ["\"index\":", "\"term\":", "\"version\":", "\"value\":"] {
                assert_eq!(field(&answer, name), field(outcome, name), "{answer} {outcome}");
            }
            assert_lists(&cluster, &listing);
        }
    }
}

#[test]
fn the_backup_of_an_earlier_version_is_restored() {
    for version in versions() {
        let mut cluster = empty();
        let file = version.join("backup.snap").display().to_string();
        let listing = listing(&version, "backup");
        let verified = printed(&cluster, &format!("snapshot verify {file} --json"));
        let before = &listing["snapshot verify backup.snap --json"];
        assert_eq!(verified.replace(&file, "backup.snap"), *before);
        cluster.start_node_with(1, &["--restore", &file]);
        cluster.wait_for_leader();
        assert_eq!(printed(&cluster, "export"), listing["export"]);
    }
}

/// The next message of a node: its answer to the hello, or a frame. Both name their length.
fn receive(stream: &mut TcpStream, is_answer: bool) -> Vec<u8> {
    let mut bytes = vec![0; if is_answer { 12 } else { 4 }];
    stream.read_exact(&mut bytes).expect("the node answers");
    let length = bytes.last_chunk().expect("there are 4 bytes");
    bytes.resize(u32::from_le_bytes(*length) as usize, 0);
    let begun = if is_answer { 12 } else { 4 };
    stream.read_exact(&mut bytes[begun..]).expect("the node sends whole messages");
    bytes
}

fn answer(bytes: &[u8]) -> HelloAnswer {
    let mut reader = FrameReader::calling(Purpose::Client);
    reader.fill(&mut &*bytes, usize::MAX).expect("memory can be read");
    reader.answer().expect("it is an answer").expect("it is whole")
}

fn reply(bytes: &[u8]) -> Reply {
    let mut reader = FrameReader::after_handshake(Traffic::Replies);
    reader.fill(&mut &*bytes, usize::MAX).expect("memory can be read");
    let frame = reader.frame().expect("it is a frame").expect("it is whole");
    let Incoming::Reply(reply) = frame.decode().expect("it is a message") else {
        panic!("not a reply: {frame:?}")
    };
    reply
}

/// The bytes of a recorded reply, with the places, times and explanations of the one that was
/// `received`.
fn expected(recorded: &[u8], received: &[u8]) -> BytesMut {
    let (mut then, now) = (reply(recorded), reply(received));
    if let (ReplyBody::Answer { answer, .. }, ReplyBody::Answer { answer: present, .. }) =
        (&mut then.body, &now.body)
        && let Some(renewed) = with_renewed_leases(answer, present)
    {
        *answer = renewed;
    }
    match (&mut then.body, now.body) {
        (ReplyBody::Done { at, .. }, ReplyBody::Done { at: place, .. }) => *at = place,
        (
            ReplyBody::Answer { read_index, log_time, .. }
            | ReplyBody::Part { read_index, log_time, .. },
            ReplyBody::Answer { read_index: index, log_time: time, .. }
            | ReplyBody::Part { read_index: index, log_time: time, .. },
        ) => (*read_index, *log_time) = (index, time),
        (ReplyBody::Members { index }, ReplyBody::Members { index: place }) => *index = place,
        (ReplyBody::Refused { text, .. }, ReplyBody::Refused { text: words, .. }) => *text = words,
        // Nearly everything in it depends on the time; tests/data/wire-vectors.md has its bytes.
        (ReplyBody::Status(then), ReplyBody::Status(now)) => *then = now,
        _ => {}
    }
    let mut bytes = BytesMut::new();
    then.encode(&mut bytes);
    bytes
}

/// A recorded list of sessions, in which etcd's leases have the times of the `received` one: the start of the
/// cluster renews them. `None` for other answers.
fn with_renewed_leases(recorded: &[u8], received: &[u8]) -> Option<Bytes> {
    let (Ok(Answer::Sessions(mut then)), Ok(Answer::Sessions(now))) =
        (Answer::decode(recorded), Answer::decode(received))
    else {
        return None;
    };
    for ((name, then), (_, now)) in then.iter_mut().zip(now) {
        if name.starts_with(LEASE_PREFIX) {
            then.active_at = now.active_at;
        }
    }
    let mut bytes = BytesMut::new();
    Answer::Sessions(then).encode(&mut bytes);
    Some(bytes.freeze())
}

#[test]
fn recorded_requests_get_the_same_replies() {
    for version in versions() {
        let mut cluster = stored(&version, "stopped");
        cluster.start_node(1);
        cluster.wait_for_leader();
        let text = fs::read_to_string(version.join("wire.txt")).expect("it is there");
        let mut connections: Vec<(TcpStream, bool)> = Vec::new();
        let mut command = "";
        for line in text.lines() {
            let mut words = line.split(' ');
            let (first, mark) = (words.next().expect("a word"), words.next());
            if first == "$" {
                command = line;
                continue;
            }
            if first == "connect" {
                connections.push((raw::connect(&cluster, 1), true));
                continue;
            }
            let digits = words.next().expect("the bytes of a message").as_bytes();
            let bytes: Vec<u8> = digits
                .chunks(2)
                .map(|pair| std::str::from_utf8(pair).expect("they are ASCII"))
                .map(|pair| u8::from_str_radix(pair, 16).expect("they are hexadecimal"))
                .collect();
            let number: usize = first.parse().expect("the number of a connection");
            let (stream, is_answer) = &mut connections[number];
            if mark == Some(">") {
                stream.write_all(&bytes).expect("the node reads");
                continue;
            }
            let received = receive(stream, *is_answer);
            if std::mem::replace(is_answer, false) {
                let protocol = |bytes| match answer(bytes).verdict {
                    HelloVerdict::Accepted { protocol, .. } => protocol,
                    HelloVerdict::Refused { text, .. } => panic!("{command}: {text}"),
                };
                assert_eq!(protocol(&received), protocol(&bytes), "{command}");
            } else {
                let [expected, received] =
                    [expected(&bytes, &received), BytesMut::from(&received[..])];
                assert_eq!(received, expected, "{command}");
            }
        }
        assert!(connections.len() > 10, "a connection for each command");
    }
}
