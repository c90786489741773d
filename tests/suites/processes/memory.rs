//! Nodes whose data needs as much memory as they may take.

use raft_test_cluster::harness::{Cluster, Shape, WriteOutcome, assert_contains, wait_until};
use redis::Commands;
use rustix::process::Signal;

use crate::gate::{Gate, ask};

#[test]
fn without_memory_writes_are_refused_and_deletions_a_restart_and_more_memory_work() {
    let mut cluster = Cluster::new(&Shape::STEADY);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let value = "v".repeat(200_000);
    let key = |number: usize| format!("key-{number}");
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    let written =
        (0..1000).find(|number| client.put(&key(*number), &value) == WriteOutcome::Refused);
    let written = written.expect("there is a limit");
    assert!((90..150).contains(&written), "{written}");
    let refused = cluster.try_ctl(&format!("put key {} --json", &value[..5000])).expect(4);
    assert_contains(&refused, &["\"code\":\"memory_full\""]);
    let health = cluster.try_ctl("health --json").expect(1);
    assert_contains(&health, &["\"code\":\"memory_full\",\"node\":"]);

    cluster.end_all(Signal::KILL);
    cluster.start_all();
    cluster.wait_until_all_have_caught_up();
    let mut client = cluster.client();
    assert_eq!(client.get(&key(written - 1)), Some(value.clone()), "it was acknowledged");
    // After a start, there are fewer recent entries in memory.
    let mut more = 0;
    wait_until("the data to need all memory again", || {
        more += 1;
        let is_refused = client.put(&format!("more-{more}"), &value) == WriteOutcome::Refused;
        is_refused && cluster.try_ctl("health --json").out.contains("\"code\":\"memory_")
    });
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    let refused = redis.set::<_, _, ()>("key", &value).expect_err("there is no memory");
    assert_eq!(refused.code(), Some("OOM"), "{refused}");
    // The gate sends both together. The deletion makes hardly any room.
    let refused = redis::pipe().del("greeting").set("key", &value).exec(&mut redis);
    assert!(refused.is_err());
    assert_eq!(client.get("greeting"), None);
    for number in 0..10 {
        let deleted: u64 = redis.del(key(number)).expect("that needs no memory");
        assert_eq!(deleted, 1);
    }
    client.put_until_done("key", &value);

    cluster.reconfigure("MaxMemory = 64MiB", "MaxMemory = 1GiB");
    cluster.ids().for_each(|id| cluster.node(id).signal(Signal::HUP));
    wait_until("the leader to hear of more memory", || {
        let written =
            (0..20).filter(|number| client.put(&key(*number), &value) == WriteOutcome::Done);
        written.count() == 20
    });
}

#[test]
fn a_worker_empties_a_stream_that_has_taken_all_memory() {
    type Entries = Vec<(String, Vec<String>)>;
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    ask::<()>(&mut redis, "XGROUP CREATE jobs workers 0 MKSTREAM").unwrap();
    let mut added = 0;
    // Shorter jobs take the memory that longer ones have left.
    for bytes in [100_000, 1000, 10] {
        let add = format!("XADD jobs * job {}", "v".repeat(bytes));
        let refused = loop {
            match ask::<String>(&mut redis, &add) {
                Ok(_) => added += 1,
                Err(refused) => break refused,
            }
            assert!(added < 10_000, "there is a limit");
        };
        assert_eq!(refused.code(), Some("OOM"), "{refused}");
    }
    let mut finished = 0;
    let read = "XREADGROUP GROUP workers worker COUNT 30 STREAMS jobs >";
    while let Some([(_, entries)]) =
        ask::<Option<[(String, Entries); 1]>>(&mut redis, read).unwrap()
    {
        let ids: Vec<String> = entries.into_iter().map(|(id, _)| id).collect();
        ask::<()>(&mut redis, &format!("XACK jobs workers {}", ids.join(" "))).unwrap();
        finished += ask::<usize>(&mut redis, &format!("XDEL jobs {}", ids.join(" "))).unwrap();
    }
    assert_eq!(finished, added);
}

#[test]
fn a_worker_that_stores_more_than_it_takes_is_refused_at_the_end_of_its_reserve() {
    const RESULT_BYTES: usize = 500_000;
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 64MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let mut redis = gate.connect();
    redis.rpush::<_, _, ()>("jobs", vec!["job"; 100]).unwrap();
    let mut work = redis::cmd("EVAL");
    work.arg("redis.call('lpop', 'jobs') redis.call('rpush', 'results', ARGV[1])");
    work.arg(0).arg("v".repeat(RESULT_BYTES));
    let refused = (0..100).find_map(|_| work.exec(&mut redis).err()).expect("there is a limit");
    assert_eq!(refused.code(), Some("OOM"), "{refused}");
    // The formula of docs/limits.md.
    let most_bytes = ((64 + 4 + 64 / 32 - 24) << 20) * 4 / 5;
    assert_eq!(redis.llen("results"), Ok(most_bytes / RESULT_BYTES));
}
