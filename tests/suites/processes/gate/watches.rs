//! Tests of etcd watch streams that carry many watches through the gate, while leaders and
//! permissions change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raft_test_cluster::harness::{
    assert_contains, binary_path, json_string_field, wait_for_more_successes,
};

use super::etcd::EtcdClient;
use super::{Gate, cluster_with_gate_flags, kill_leaders, redis_query, users};

/// The JSON fields that select the key "a", and the keys that start with it, in base64.
const KEY_FIELD: &str = r#""key":"YQ==""#;
const PREFIX_FIELDS: &str = r#""key":"YQ==","range_end":"Yg==""#;

const WATCHES_PER_STREAM: usize = 20;

fn create_request(fields: &str) -> String {
    format!(r#"{{"create_request":{{{fields}}}}}"#)
}

fn watch_id(message: &str) -> usize {
    json_string_field(message, "watch_id").map_or(0, |id| id.parse().expect("a watch's id"))
}

/// Opens a stream whose watches all cover the key "a" and start at `start_revision`.
fn open_stream(gate: &Gate, start_revision: &str) -> EtcdClient {
    let request = |id| {
        create_request(&format!(
            r#"{},"start_revision":"{start_revision}""#,
            [KEY_FIELD, PREFIX_FIELDS][id % 2]
        ))
    };
    let mut stream = EtcdClient::connect(gate);
    stream.send("watch", &(0..WATCHES_PER_STREAM).map(request).collect::<String>());
    stream
}

/// Checks that each watch receives each version of the key once and in order, up to `last_version`.
fn assert_all_versions(stream: &mut EtcdClient, last_version: u64) {
    let mut versions = Vec::new();
    while versions != [last_version; WATCHES_PER_STREAM] {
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
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let other_gate = Gate::start_with(&cluster, &[]);
    let (mut writer, key_request) = (EtcdClient::connect(&gate), format!("{{{KEY_FIELD}}}"));
    let first_put = writer.call_until_field("revision", "kv/put", &key_request);
    let first_revision =
        json_string_field(&first_put, "revision").expect("the key should have been written");
    let mut streams =
        [open_stream(&gate, first_revision), open_stream(&other_gate, first_revision)];
    let (acked_writes, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let is_acked = writer.call("kv/put", &key_request).contains("\"revision\"");
                acked_writes.fetch_add(is_acked.into(), Ordering::Relaxed);
            }
        });
        kill_leaders(&mut cluster, 2, || wait_for_more_successes(&acked_writes, 30));
        stop.store(true, Ordering::Relaxed);
    });
    let range = writer.call_until_field("version", "kv/range", &key_request);
    let last_version = json_string_field(&range, "version")
        .expect("the key should exist")
        .parse()
        .expect("a number");
    streams.iter_mut().for_each(|stream| assert_all_versions(stream, last_version));
    assert_all_versions(&mut open_stream(&other_gate, first_revision), last_version);
}

#[test]
fn redis_write_to_etcd_key_is_reported_with_previous_value() {
    let (_cluster, gate) = cluster_with_gate_flags(&[]);
    let [mut client, mut stream] = [&gate; 2].map(EtcdClient::connect);
    client.call_until_field("revision", "kv/put", &format!(r#"{{{KEY_FIELD},"value":"MQ=="}}"#));
    let watch = create_request(&format!(r#"{KEY_FIELD},"prev_kv":true"#));
    stream.send("watch", &(watch + r#"{"progress_request":{}}"#));
    stream.wait_for("\"created\"");
    assert_eq!(json_string_field(&stream.wait_for("{"), "watch_id"), Some("-1"));

    client.call("kv/put", &format!(r#"{{{KEY_FIELD},"value":"Mg=="}}"#));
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
    let (_cluster, gate) = cluster_with_gate_flags(&[]);
    let [mut client, mut stream] = [&gate; 2].map(EtcdClient::connect);
    // The key has 3 * 1365 + 1 = 4096 bytes.
    let longest_key = format!(r#""key":"{}YQ==""#, "YWFh".repeat(1365));
    let put = client.call_until_field("revision", "kv/put", &format!("{{{longest_key}}}"));
    let start_revision =
        json_string_field(&put, "revision").expect("the key should have been written");
    // The first watch may get a poll of its own.
    let watches = [KEY_FIELD, KEY_FIELD, &longest_key]
        .map(|key| create_request(&format!(r#"{key},"start_revision":{start_revision}"#)));
    stream.send("watch", &watches.concat());
    let messages = [(); 4].map(|()| stream.wait_for("{"));
    assert_contains(&messages[3], &[&longest_key]);
}

#[test]
fn only_watch_that_loses_read_permission_is_cancelled() {
    let (cluster, gate, [bot_token, _]) = users::start_with_users(&binary_path("raft-gate"));
    let auth_header = format!("Authorization: {bot_token}\r\n");
    // "bot/1", "bot/2" and "cat/1".
    let keys = ["Ym90LzE=", "Ym90LzI=", "Y2F0LzE="].map(|key| format!(r#""key":"{key}""#));
    let [mut stream, mut denied_stream] = [&gate; 2].map(EtcdClient::connect);
    stream.send_with_headers(
        &auth_header,
        "watch",
        &keys.each_ref().map(|key| create_request(key)).concat(),
    );
    let responses = [(); 3].map(|()| stream.wait_for("\"created\""));
    let denied_message = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert!(
        !responses[1].contains("canceled") && responses[2].contains(denied_message),
        "{responses:?}"
    );
    denied_stream.send_with_headers(&auth_header, "watch", &create_request(&keys[2]));
    assert_contains(&denied_stream.read_response(), &["\"code\":7"]);

    cluster.ctl("role set bot --read bot/1 --replace");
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
