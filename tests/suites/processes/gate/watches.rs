//! Tests of etcd watch streams that carry many watches, while leaders and permissions change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raft_test_cluster::harness::{
    assert_contains, binary_path, json_string_field, wait_for_more_successes,
};

use super::etcd::EtcdClient;
use super::{Gate, kill_leaders, redis_query, start_with_gate_flags, users};

/// The key "a", and the keys that begin with it.
const KEY: &str = r#""key":"YQ==""#;
const PREFIX: &str = r#""key":"YQ==","range_end":"Yg==""#;

const WATCHES: usize = 20;

fn create_request(fields: &str) -> String {
    format!(r#"{{"create_request":{{{fields}}}}}"#)
}

fn watch_id(message: &str) -> usize {
    json_string_field(message, "watch_id").map_or(0, |id| id.parse().expect("a watch's id"))
}

/// Opens a stream whose watches all cover the key "a" and start at the revision `from`.
fn open_stream(gate: &Gate, from: &str) -> EtcdClient {
    let request =
        |id| create_request(&format!(r#"{},"start_revision":"{from}""#, [KEY, PREFIX][id % 2]));
    let mut stream = EtcdClient::connect(gate);
    stream.send("watch", &(0..WATCHES).map(request).collect::<String>());
    stream
}

/// Checks that each watch receives each version of the key once and in order, up to `last`.
fn assert_all_versions(stream: &mut EtcdClient, last: u64) {
    let mut versions = Vec::new();
    while versions != [last; WATCHES] {
        let message = stream.wait_for("{");
        if message.contains("\"created\"") {
            assert_eq!(watch_id(&message), versions.len(), "{message}");
            versions.push(0);
            continue;
        }
        assert_contains(&message, &["\"events\""]);
        for event in message.split("\"kv\"").skip(1) {
            versions[watch_id(&message)] += 1;
            let expected = versions[watch_id(&message)].to_string();
            assert_eq!(json_string_field(event, "version"), Some(&expected[..]), "{message}");
        }
    }
}

#[test]
fn all_watches_of_a_stream_get_each_change_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start_with_gate_flags(&[]);
    let other_gate = Gate::start_with(&cluster, &[]);
    let (mut writer, put) = (EtcdClient::connect(&gate), format!("{{{KEY}}}"));
    let first = writer.call_until_field("revision", "kv/put", &put);
    let first = json_string_field(&first, "revision").expect("the key should have been written");
    let mut streams = [open_stream(&gate, first), open_stream(&other_gate, first)];
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let is_done = writer.call("kv/put", &put).contains("\"revision\"");
                written.fetch_add(is_done.into(), Ordering::Relaxed);
            }
        });
        kill_leaders(&mut cluster, 2, || wait_for_more_successes(&written, 30));
        stop.store(true, Ordering::Relaxed);
    });
    let range = writer.call_until_field("version", "kv/range", &put);
    let last = json_string_field(&range, "version")
        .expect("the key should exist")
        .parse()
        .expect("a number");
    streams.iter_mut().for_each(|stream| assert_all_versions(stream, last));
    assert_all_versions(&mut open_stream(&other_gate, first), last);
}

#[test]
fn redis_write_to_etcd_key_is_reported_with_previous_value() {
    let (_cluster, gate) = start_with_gate_flags(&[]);
    let [mut client, mut stream] = [&gate; 2].map(EtcdClient::connect);
    client.call_until_field("revision", "kv/put", &format!(r#"{{{KEY},"value":"MQ=="}}"#));
    let watch = create_request(&format!(r#"{KEY},"prev_kv":true"#));
    stream.send("watch", &(watch + r#"{"progress_request":{}}"#));
    stream.wait_for("\"created\"");
    assert_eq!(json_string_field(&stream.wait_for("{"), "watch_id"), Some("-1"));

    client.call("kv/put", &format!(r#"{{{KEY},"value":"Mg=="}}"#));
    let event = stream.wait_for("{");
    let (_, before) =
        event.split_once("prev_kv").expect("the event should have the previous value");
    assert_eq!(json_string_field(before, "value"), Some("MQ=="));
    assert_eq!(redis_query(&mut gate.connect(), "SET a 3"), Ok("OK".to_owned()));
    let event = stream.wait_for("{");
    let (after, before) =
        event.split_once("prev_kv").expect("the event should have the previous value");
    assert_eq!(
        [after, before].map(|version| json_string_field(version, "value")),
        [Some("Mw=="), Some("Mg==")]
    );
}

#[test]
fn watch_of_longest_key_catches_up_together_with_another() {
    let (_cluster, gate) = start_with_gate_flags(&[]);
    let [mut client, mut stream] = [&gate; 2].map(EtcdClient::connect);
    let longest = format!(r#""key":"{}YQ==""#, "YWFh".repeat(1365));
    let put = client.call_until_field("revision", "kv/put", &format!("{{{longest}}}"));
    let from = json_string_field(&put, "revision").expect("the key should have been written");
    // The first watch may get a poll of its own.
    let watches = [KEY, KEY, &longest]
        .map(|key| create_request(&format!(r#"{key},"start_revision":{from}"#)));
    stream.send("watch", &watches.concat());
    let messages = [(); 4].map(|()| stream.wait_for("{"));
    assert_contains(&messages[3], &[&longest]);
}

#[test]
fn only_watch_that_loses_read_permission_is_cancelled() {
    let (cluster, gate, [bot, _]) = users::start_with_users(&binary_path("raft-gate"));
    let login = format!("Authorization: {bot}\r\n");
    // "bot/1", "bot/2" and "cat/1".
    let keys = ["Ym90LzE=", "Ym90LzI=", "Y2F0LzE="].map(|key| format!(r#""key":"{key}""#));
    let [mut stream, mut denied_stream] = [&gate; 2].map(EtcdClient::connect);
    stream.send_with_headers(
        &login,
        "watch",
        &keys.each_ref().map(|key| create_request(key)).concat(),
    );
    let responses = [(); 3].map(|()| stream.wait_for("\"created\""));
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert!(!responses[1].contains("canceled") && responses[2].contains(denied), "{responses:?}");
    denied_stream.send_with_headers(&login, "watch", &create_request(&keys[2]));
    assert_contains(&denied_stream.read_response(), &["\"code\":7"]);

    cluster.ctl("role set bot --read bot/1");
    cluster.ctl("put bot/2 hidden");
    cluster.ctl("put bot/1 seen");
    let cancellation = stream.wait_for("{");
    assert!(
        watch_id(&cancellation) == 1 && cancellation.contains("etcdserver: permission denied"),
        "{cancellation}"
    );
    assert_eq!(json_string_field(&stream.wait_for("{"), "value"), Some("c2Vlbg=="));

    cluster.ctl("user rm bot");
    let cancellation = stream.wait_for("{");
    assert!(
        watch_id(&cancellation) == 0 && cancellation.contains("\"canceled\":true"),
        "{cancellation}"
    );
}
