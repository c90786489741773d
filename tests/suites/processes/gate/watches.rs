//! Streams with many watches of etcd clients, while leaders and rights change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raft_test_cluster::harness::{assert_contains, field, tool, wait_for_more};

use super::etcd::Client;
use super::{Gate, ask, kill_leaders, start, users};

/// The key "a", and the keys that begin with it.
const KEY: &str = r#""key":"YQ==""#;
const PREFIX: &str = r#""key":"YQ==","range_end":"Yg==""#;

const WATCHES: usize = 20;

fn create(fields: &str) -> String {
    format!(r#"{{"create_request":{{{fields}}}}}"#)
}

fn id_of(message: &str) -> usize {
    field(message, "watch_id").map_or(0, |id| id.parse().expect("a watch's id"))
}

/// Opens a stream whose watches all have the key "a", from this revision on.
fn open(gate: &Gate, from: &str) -> Client {
    let of = |id| create(&format!(r#"{},"start_revision":"{from}""#, [KEY, PREFIX][id % 2]));
    let mut stream = Client::connect(gate);
    stream.send("watch", &(0..WATCHES).map(of).collect::<String>());
    stream
}

/// Checks that each watch gets each version of the key once and in order, up to this one.
fn expect_versions(stream: &mut Client, last: u64) {
    let mut seen = Vec::new();
    while seen != [last; WATCHES] {
        let message = stream.wait_for("{");
        if message.contains("\"created\"") {
            assert_eq!(id_of(&message), seen.len(), "{message}");
            seen.push(0);
            continue;
        }
        assert_contains(&message, &["\"events\""]);
        for event in message.split("\"kv\"").skip(1) {
            seen[id_of(&message)] += 1;
            let expected = seen[id_of(&message)].to_string();
            assert_eq!(field(event, "version"), Some(&expected[..]), "{message}");
        }
    }
}

#[test]
fn all_watches_of_a_stream_get_each_change_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start(&[]);
    let other = Gate::start_with(&cluster, &[]);
    let (mut writer, put) = (Client::connect(&gate), format!("{{{KEY}}}"));
    let first = writer.ask_for("revision", "kv/put", &put);
    let first = field(&first, "revision").expect("it was written");
    let mut streams = [open(&gate, first), open(&other, first)];
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let is_done = writer.ask("kv/put", &put).contains("\"revision\"");
                written.fetch_add(is_done.into(), Ordering::Relaxed);
            }
        });
        kill_leaders(&mut cluster, 2, || wait_for_more(&written, 30));
        stop.store(true, Ordering::Relaxed);
    });
    let found = writer.ask_for("version", "kv/range", &put);
    let last = field(&found, "version").expect("it exists").parse().expect("a number");
    streams.iter_mut().for_each(|stream| expect_versions(stream, last));
    expect_versions(&mut open(&other, first), last);
}

#[test]
fn a_change_of_a_redis_client_is_reported_with_the_previous_value_where_etcd_has_written() {
    let (_cluster, gate) = start(&[]);
    let [mut client, mut stream] = [&gate; 2].map(Client::connect);
    client.ask_for("revision", "kv/put", &format!(r#"{{{KEY},"value":"MQ=="}}"#));
    let watch = create(&format!(r#"{KEY},"prev_kv":true"#));
    stream.send("watch", &(watch + r#"{"progress_request":{}}"#));
    stream.wait_for("\"created\"");
    assert_eq!(field(&stream.wait_for("{"), "watch_id"), Some("-1"));

    client.ask("kv/put", &format!(r#"{{{KEY},"value":"Mg=="}}"#));
    let event = stream.wait_for("{");
    let (_, before) = event.split_once("prev_kv").expect("it has the previous value");
    assert_eq!(field(before, "value"), Some("MQ=="));
    assert_eq!(ask(&mut gate.connect(), "SET a 3"), Ok("OK".to_owned()));
    let event = stream.wait_for("{");
    let (after, before) = event.split_once("prev_kv").expect("it has the previous value");
    assert_eq!(
        [after, before].map(|version| field(version, "value")),
        [Some("Mw=="), Some("Mg==")]
    );
}

#[test]
fn a_watch_of_the_longest_key_catches_up_together_with_another() {
    let (_cluster, gate) = start(&[]);
    let [mut client, mut stream] = [&gate; 2].map(Client::connect);
    let longest = format!(r#""key":"{}YQ==""#, "YWFh".repeat(1365));
    let put = client.ask_for("revision", "kv/put", &format!("{{{longest}}}"));
    let from = field(&put, "revision").expect("it was written");
    // The first watch may get a poll of its own.
    let watches =
        [KEY, KEY, &longest].map(|key| create(&format!(r#"{key},"start_revision":{from}"#)));
    stream.send("watch", &watches.concat());
    let messages = [(); 4].map(|()| stream.wait_for("{"));
    assert_contains(&messages[3], &[&longest]);
}

#[test]
fn a_watch_ends_when_its_user_may_no_longer_read_its_keys_and_others_go_on() {
    let (cluster, gate, [bot, _]) = users::start(&tool("raft-gate"));
    let login = format!("Authorization: {bot}\r\n");
    // "bot/1", "bot/2" and "cat/1".
    let keys = ["Ym90LzE=", "Ym90LzI=", "Y2F0LzE="].map(|key| format!(r#""key":"{key}""#));
    let [mut stream, mut refused] = [&gate; 2].map(Client::connect);
    stream.send_with(&login, "watch", &keys.each_ref().map(|key| create(key)).concat());
    let answers = [(); 3].map(|()| stream.wait_for("\"created\""));
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert!(!answers[1].contains("canceled") && answers[2].contains(denied), "{answers:?}");
    refused.send_with(&login, "watch", &create(&keys[2]));
    assert_contains(&refused.answer(), &["\"code\":7"]);

    cluster.ctl("role set bot --read bot/1");
    cluster.ctl("put bot/2 hidden");
    cluster.ctl("put bot/1 seen");
    let end = stream.wait_for("{");
    assert!(id_of(&end) == 1 && end.contains("etcdserver: permission denied"), "{end}");
    assert_eq!(field(&stream.wait_for("{"), "value"), Some("c2Vlbg=="));

    cluster.ctl("user rm bot");
    let end = stream.wait_for("{");
    assert!(id_of(&end) == 0 && end.contains("\"canceled\":true"), "{end}");
}
