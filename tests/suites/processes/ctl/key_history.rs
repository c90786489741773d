//! Tests of `history` (the recent writes to a key) and `get --at` (its value at a log index), in
//! `raft-ctl` and in the client library, against real nodes.

use raft_client::{AsyncClient, Client, ClientAuth, ClientError, Value, ValueAt};
use raft_model::Index;
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, number_after};
use raft_test_support::certificates::write_private_file;

/// Runs a write command of `raft-ctl`, and returns the index of its log entry.
fn run_write(cluster: &Cluster, line: &str) -> u64 {
    number_after(&cluster.ctl(&format!("{line} --json")), "\"index\":")
}

#[test]
fn history_and_get_at_work_after_failover() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let lines = ["put other 1", "put k ann", "put k ben", "incr other", "del k"];
    // The log index of each write.
    let [before, ann, ben, between, deleted] = lines.map(|line| run_write(&cluster, line));
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();

    let leader = cluster.wait_for_leader();
    let [ann_date, ben_date, deleted_date] = [ann, ben, deleted].map(|index| {
        let entry = cluster.ctl(&format!("-n {leader} log show {index} --json"));
        let entry: serde_json::Value = serde_json::from_str(&entry).unwrap();
        entry["date"].as_str().unwrap().to_owned()
    });
    let expected = format!(
        "{ann:<8} {ann_date} \"ann\"  version 1\n{ben:<8} {ben_date} \"ben\"  version 2\n\
         {deleted:<8} {deleted_date} deleted\n"
    );
    assert_eq!(cluster.ctl("history k"), expected);
    let put = format!(
        r#"{{"index":{ben},"key":"k","type":"put","value":"ben","version":2,"date":"{ben_date}","user":null}}"#
    );
    let trailer = r#"{"v":1,"end":true,"changes":3,"known_since":"#;
    assert_contains(&cluster.ctl("history k --json"), &[&put, "\"type\":\"deleted\"", trailer]);
    assert_eq!(cluster.try_ctl("history nothing").expect_code(1), "");

    assert_eq!(cluster.ctl(&format!("get k --at {ann} --raw")), "ann");
    let both_values = cluster.ctl(&format!("get k other --at {ben}"));
    assert_eq!(both_values, "\"k\" = \"ben\"\n\"other\" = \"1\"\n");
    let json = format!(r#""value":"ben","version":2,"mod_index":{ben},"read_index":{between}}}"#);
    assert_contains(&cluster.ctl(&format!("get k --at {between} --json")), &[&json]);
    for index in [before, deleted] {
        let json = cluster.try_ctl(&format!("get k --at {index} --json")).expect_code(1);
        assert_contains(&json, &["\"value\":null"]);
    }
    let future_error = cluster.try_ctl("get k --at 1000000 --json").expect_code(1);
    assert_contains(&future_error, &["\"code\":\"not_found\""]);
}

#[tokio::test]
async fn evicted_value_is_reported_as_unknown() {
    let cluster = Cluster::start(&ClusterSpec {
        extra_settings: "RecentBytes = 4MiB",
        ..ClusterSpec::SINGLE_NODE
    });
    let client = AsyncClient::new(cluster.retrying_options());
    let cold_index = client.put(b"cold", b"old").await.unwrap().id.index;
    // The values are so large that fetching the retained ones takes several polls.
    let mut write_indexes = Vec::new();
    for number in 0..32 {
        write_indexes.push(client.put(b"hot", &vec![number; 256 << 10]).await.unwrap().id.index);
    }
    let history = client.history(b"hot").await.unwrap().answer;
    let retained_indexes: Vec<Index> = history.changes.iter().map(|change| change.index).collect();
    assert!(
        (8..=16).contains(&retained_indexes.len()) && write_indexes.ends_with(&retained_indexes),
        "{retained_indexes:?}"
    );
    assert_eq!(history.known_since, retained_indexes[0]);

    let mut blocking_client = cluster.retrying_client();
    for (index, number) in write_indexes.iter().copied().zip(0..) {
        let (value, version) = (vec![number; 256 << 10], u64::from(number) + 1);
        let expected = if retained_indexes.contains(&index) {
            ValueAt::Known(Some(Value { value, version, mod_index: index }))
        } else {
            ValueAt::KnownSince(retained_indexes[0])
        };
        assert!(blocking_client.get_at(b"hot", index).unwrap().answer == expected, "entry {index}");
    }
    let old_value = Value { value: b"old".into(), version: 1, mod_index: cold_index };
    assert_eq!(
        client.get_at(b"cold", write_indexes[0]).await.unwrap().answer,
        ValueAt::Known(Some(old_value))
    );
    let error =
        cluster.try_ctl(&format!("get hot --at {} --json", write_indexes[0])).expect_code(1);
    assert_contains(
        &error,
        &["changes_gone", &format!("only from entry {} on", retained_indexes[0])],
    );
}

#[test]
fn history_requires_read_permission() {
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let roles = ["role set root --admin", "role set some --read open"];
    for line in roles.into_iter().chain(["user add ann --role root", "user add bot --role some"]) {
        cluster.ctl(line);
    }
    let [_, secret_index] = ["put open v", "put secret v"].map(|line| run_write(&cluster, line));
    let token_file = cluster.directory().join("token");
    write_private_file(&token_file, &cluster.ctl("user token ann"));
    let auth =
        ClientAuth::new().token(cluster.ctl("user token bot").trim_end().as_bytes()).unwrap();
    cluster.ctl(&format!("user enable ann --token-file {}", token_file.display()));

    let mut bot = Client::from_setup(cluster.retrying_options().with_auth(&auth));
    assert_eq!(bot.history(b"open").unwrap().answer.changes.len(), 1);
    assert!(bot.history(b"secret").as_ref().is_err_and(ClientError::is_permission_denied));
    assert!(
        bot.get_at(b"secret", Index(secret_index))
            .as_ref()
            .is_err_and(ClientError::is_permission_denied)
    );
    cluster.try_ctl("history open").expect_code(6);
}
