//! `history` and `get --at`, of raft-ctl and of the library, at real nodes.

use raft_client::{Access, AsyncClient, Client, Failure, Value, ValueAt};
use raft_model::Index;
use raft_test_cluster::harness::{Cluster, Shape, assert_contains, number_after};

/// Runs a change with raft-ctl, and returns its entry.
fn change(cluster: &Cluster, line: &str) -> u64 {
    number_after(&cluster.ctl(&format!("{line} --json")), "\"index\":")
}

#[test]
fn raft_ctl_shows_what_it_has_written_also_at_the_next_leader() {
    let mut cluster = Cluster::elected(&Shape::default());
    let lines = ["put other 1", "put k ann", "put k ben", "incr other", "del k"];
    let [before, ann, ben, between, deleted] = lines.map(|line| change(&cluster, line));
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();

    let text =
        format!("{ann:<8} \"ann\"  version 1\n{ben:<8} \"ben\"  version 2\n{deleted:<8} deleted\n");
    assert_eq!(cluster.ctl("history k"), text);
    let put = format!(r#"{{"index":{ben},"key":"k","type":"put","value":"ben","version":2}}"#);
    let end = r#"{"v":1,"end":true,"changes":3,"known_since":"#;
    assert_contains(&cluster.ctl("history k --json"), &[&put, "\"type\":\"deleted\"", end]);
    assert_eq!(cluster.try_ctl("history nothing").expect(1), "");

    assert_eq!(cluster.ctl(&format!("get k --at {ann} --raw")), "ann");
    let both = cluster.ctl(&format!("get k other --at {ben}"));
    assert_eq!(both, "\"k\" = \"ben\"\n\"other\" = \"1\"\n");
    let json = format!(r#""value":"ben","version":2,"mod_index":{ben},"read_index":{between}}}"#);
    assert_contains(&cluster.ctl(&format!("get k --at {between} --json")), &[&json]);
    for absent in [before, deleted] {
        let json = cluster.try_ctl(&format!("get k --at {absent} --json")).expect(1);
        assert_contains(&json, &["\"value\":null"]);
    }
    let future = cluster.try_ctl("get k --at 1000000 --json").expect(1);
    assert_contains(&future, &["\"code\":\"not_found\""]);
}

#[tokio::test]
async fn a_value_that_is_no_longer_known_is_not_guessed() {
    let cluster = Cluster::start(&Shape { cluster: "RecentBytes = 4MiB", ..Shape::LONE });
    let client = AsyncClient::new(cluster.patient());
    let cold = client.put(b"cold", b"old").await.unwrap().id.index;
    // Several polls are needed for those that stay known.
    let mut written = Vec::new();
    for number in 0..32 {
        written.push(client.put(b"hot", &vec![number; 256 << 10]).await.unwrap().id.index);
    }
    let history = client.history(b"hot").await.unwrap().answer;
    let indexes: Vec<Index> = history.changes.iter().map(|change| change.index).collect();
    assert!((8..=16).contains(&indexes.len()) && written.ends_with(&indexes), "{indexes:?}");
    assert_eq!(history.known_since, indexes[0]);

    let mut blocking = cluster.patient_client();
    for (index, number) in written.iter().copied().zip(0..) {
        let (value, version) = (vec![number; 256 << 10], u64::from(number) + 1);
        let expected = match indexes.contains(&index) {
            true => ValueAt::Known(Some(Value { value, version, mod_index: index })),
            false => ValueAt::KnownSince(indexes[0]),
        };
        assert!(blocking.get_at(b"hot", index).unwrap().answer == expected, "entry {index}");
    }
    let old = Value { value: b"old".into(), version: 1, mod_index: cold };
    assert_eq!(client.get_at(b"cold", written[0]).await.unwrap().answer, ValueAt::Known(Some(old)));
    let gone = cluster.try_ctl(&format!("get hot --at {} --json", written[0])).expect(1);
    assert_contains(&gone, &["changes_gone", &format!("only from entry {} on", indexes[0])]);
}

#[test]
fn a_history_needs_the_right_to_read_its_key() {
    let cluster = Cluster::start(&Shape::LONE);
    let roles = ["role set root --admin", "role set some --read open"];
    for line in roles.into_iter().chain(["user add ann --role root", "user add bot --role some"]) {
        cluster.ctl(line);
    }
    let [_, secret] = ["put open v", "put secret v"].map(|line| change(&cluster, line));
    let token = cluster.directory().join("token");
    std::fs::write(&token, cluster.ctl("user token ann")).unwrap();
    let access = Access::new().token(cluster.ctl("user token bot").trim_end().as_bytes()).unwrap();
    cluster.ctl(&format!("user enable ann --token-file {}", token.display()));

    let mut bot = Client::with(cluster.patient().with(&access));
    assert_eq!(bot.history(b"open").unwrap().answer.changes.len(), 1);
    assert!(bot.history(b"secret").as_ref().is_err_and(Failure::is_permission_denied));
    assert!(
        bot.get_at(b"secret", Index(secret)).as_ref().is_err_and(Failure::is_permission_denied)
    );
    cluster.try_ctl("history open").expect(6);
}
