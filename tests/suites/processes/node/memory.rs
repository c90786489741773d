//! Tests of nodes whose data reaches `MaxMemory`. Redis commands go through the gate.

use raft_test_cluster::harness::{Cluster, ClusterSpec, WriteOutcome, assert_contains, wait_until};
use redis::Commands;
use rustix::process::Signal;

use crate::gate::Gate;

#[test]
fn memory_limit_rejects_writes_but_allows_deletes_restart_and_reload() {
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let value = "v".repeat(200_000);
    let key = |number: usize| format!("key-{number}");
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    let key_count =
        (0..1000).find(|number| client.put(&key(*number), &value) == WriteOutcome::Rejected);
    let key_count = key_count.expect("the memory limit should be reached");
    assert!((90..150).contains(&key_count), "{key_count}");
    let error = cluster.try_ctl(&format!("put key {} --json", &value[..5000])).expect_code(4);
    assert_contains(&error, &["\"code\":\"memory_full\""]);
    let health = cluster.try_ctl("health --json").expect_code(1);
    assert_contains(&health, &["\"code\":\"memory_full\",\"node\":"]);

    cluster.stop_all(Signal::KILL);
    cluster.start_all();
    cluster.wait_for_convergence();
    let mut client = cluster.client();
    assert_eq!(
        client.get(&key(key_count - 1)),
        Some(value.clone()),
        "an acknowledged write was lost"
    );
    // A restarted node caches fewer recent entries, so some memory is free again.
    let mut extra_writes = 0;
    wait_until("the data to reach the memory limit again", || {
        extra_writes += 1;
        let is_rejected =
            client.put(&format!("more-{extra_writes}"), &value) == WriteOutcome::Rejected;
        is_rejected && cluster.try_ctl("health --json").stdout.contains("\"code\":\"memory_")
    });
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    let error =
        redis.set::<_, _, ()>("key", &value).expect_err("the write should exceed the memory limit");
    assert_eq!(error.code(), Some("OOM"), "{error}");
    // The gate sends both commands together. The deletion frees hardly any memory.
    let result = redis::pipe().del("greeting").set("key", &value).exec(&mut redis);
    assert!(result.is_err());
    assert_eq!(client.get("greeting"), None);
    for number in 0..10 {
        let deleted: u64 = redis.del(key(number)).expect("a delete should need no memory");
        assert_eq!(deleted, 1);
    }
    client.put_until_acked("key", &value);

    cluster.replace_in_config("MaxMemory = 64MiB", "MaxMemory = 1GiB");
    cluster.ids().for_each(|id| cluster.node(id).signal(Signal::HUP));
    wait_until("the leader to learn of the higher limit", || {
        let acked_writes = (0..20)
            .filter(|number| client.put(&key(*number), &value) == WriteOutcome::Acknowledged);
        acked_writes.count() == 20
    });
}

fn start_under_ulimit(cluster: &mut Cluster, flag: &str, mebibytes: u64) {
    let script = format!(r#"ulimit {flag} {} && exec "$0" "$@""#, mebibytes << 10);
    cluster.start_node_with_wrapper(1, &["sh", "-c", &script]);
}

#[test]
fn node_under_ulimit_rejects_writes_instead_of_aborting() {
    for (flag, mebibytes, settings) in [("-d", 512, ""), ("-v", 1600, "MaxMemory = 4GiB")] {
        let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
        cluster.replace_in_config("[Storage]", &format!("[Storage]\n{settings}"));
        start_under_ulimit(&mut cluster, flag, mebibytes);
        let (mut client, value) = (cluster.client(), "v".repeat(900_000));
        client.put_until_acked("greeting", "hello");
        // A reload must not bring back the limit of the host.
        cluster.node(1).signal(Signal::HUP);
        cluster.node(1).wait_for_output("reloaded");
        let is_rejected = |number| {
            assert!(cluster.node(1).is_running(), "{}", cluster.node(1).output());
            client.put(&format!("key-{number}"), &value) == WriteOutcome::Rejected
        };
        assert!((0..mebibytes).any(is_rejected), "ulimit {flag}");
        assert_contains(&cluster.try_ctl("health --json").stdout, &["\"code\":\"memory_"]);
        assert_contains(&cluster.node(1).output(), &[&format!("`ulimit {flag}`"), "MaxMemory"]);
        cluster.ctl("snapshot trigger");
        cluster.node(1).kill();
        start_under_ulimit(&mut cluster, flag, mebibytes);
        cluster.wait_for_leader();
        assert_eq!(cluster.client().get("key-0"), Some(value));
    }
}

#[test]
fn node_does_not_start_under_too_low_ulimit() {
    for (flag, mebibytes, unit_key) in [("-d", 128, "LimitDATA"), ("-v", 1024, "LimitAS")] {
        let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
        start_under_ulimit(&mut cluster, flag, mebibytes);
        cluster.node(1).expect_exit(78, &[&format!("`ulimit {flag}`"), unit_key, "at least"]);
        assert!(!cluster.data_directory(1).exists());
    }
}
