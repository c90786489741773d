//! Tests of nodes whose data reaches `MaxMemory`. Redis commands go through the gate, the Redis
//! proxy.
//!
//! So that workers can drain a full store, some writes may use a reserve beyond the limit; see
//! docs/guide/reference/limits.md.

use raft_test_cluster::harness::{Cluster, ClusterSpec, WriteOutcome, assert_contains, wait_until};
use redis::Commands;
use rustix::process::Signal;

use crate::gate::{Gate, redis_query};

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

#[test]
fn consumer_can_drain_stream_at_memory_limit() {
    type Entries = Vec<(String, Vec<String>)>;
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    redis_query::<()>(&mut redis, "XGROUP CREATE jobs workers 0 MKSTREAM").unwrap();
    let mut added_jobs = 0;
    // Smaller jobs fill the memory that the larger ones have left.
    for job_bytes in [100_000, 1000, 10] {
        let xadd = format!("XADD jobs * job {}", "v".repeat(job_bytes));
        let error = loop {
            match redis_query::<String>(&mut redis, &xadd) {
                Ok(_) => added_jobs += 1,
                Err(error) => break error,
            }
            assert!(added_jobs < 10_000, "the memory limit was never reached");
        };
        assert_eq!(error.code(), Some("OOM"), "{error}");
    }
    let mut finished_jobs = 0;
    let xreadgroup = "XREADGROUP GROUP workers worker COUNT 30 STREAMS jobs >";
    while let Some([(_, entries)]) =
        redis_query::<Option<[(String, Entries); 1]>>(&mut redis, xreadgroup).unwrap()
    {
        let ids: Vec<String> = entries.into_iter().map(|(id, _)| id).collect();
        redis_query::<()>(&mut redis, &format!("XACK jobs workers {}", ids.join(" "))).unwrap();
        finished_jobs +=
            redis_query::<usize>(&mut redis, &format!("XDEL jobs {}", ids.join(" "))).unwrap();
    }
    assert_eq!(finished_jobs, added_jobs);
}

#[test]
fn consumer_that_grows_data_is_rejected_when_reserve_is_exhausted() {
    const RESULT_BYTES: usize = 500_000;
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    redis.rpush::<_, _, ()>("jobs", vec!["job"; 100]).unwrap();
    let mut script = redis::cmd("EVAL");
    script.arg("redis.call('lpop', 'jobs') redis.call('rpush', 'results', ARGV[1])");
    script.arg(0).arg("v".repeat(RESULT_BYTES));
    let error = (0..100)
        .find_map(|_| script.exec(&mut redis).err())
        .expect("the memory limit should be reached");
    assert_eq!(error.code(), Some("OOM"), "{error}");
    // The formula of docs/guide/reference/limits.md, in MiB: (`MaxMemory` + reserve - base usage) / 1.25.
    let max_bytes = ((64 + 4 + 64 / 32 - 24) << 20) * 4 / 5;
    assert_eq!(redis.llen("results"), Ok(max_bytes / RESULT_BYTES));
}
