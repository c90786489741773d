//! Tests of Redis requests that could crash a node. They are served in parts or rejected, or at
//! least the gate doesn't retry them on a second node. A node runs Lua scripts in a child process,
//! its interpreter.

use std::fs;
use std::thread;

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, wait_until};
use redis::{Commands, RedisResult, Value};
use rustix::process::Pid;

use super::{Gate, cluster_with_gate, redis_query};
use crate::node::scripts::interpreter_pid;

/// Returns the peak resident memory of a process in MiB, including the pages of its executable.
fn peak_rss_mib(pid: Pid) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).expect("the process should be running");
    raft_ops::proc_memory::parse_proc_size(&status, "VmHWM:").expect("the status should have VmHWM")
        >> 20
}

/// Returns the user CPU time of a process, in hundredths of a second.
fn cpu_ticks(pid: Pid) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(11)?.parse().ok()
}

#[test]
#[ignore = "needs tools/test"]
fn huge_replies_keep_node_within_memory_limit() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.replace_in_config("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 128MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let client = &mut gate.connect();
    let () = client.set("k", "v".repeat(1 << 20)).unwrap();
    let () = client.rpush("l", vec!["1"; 2000]).unwrap();
    for line in ["HSET h f v", "SADD s a", "ZADD z 1 a"] {
        redis_query::<()>(client, line).unwrap();
    }
    for (line, expected_len) in [
        ("HRANDFIELD h -700000 WITHVALUES", 1_400_000),
        ("SRANDMEMBER s -700000", 700_000),
        ("ZRANDMEMBER z -700000", 700_000),
        (&format!("MGET{}", " k".repeat(60)), 60),
    ] {
        assert_eq!(
            redis_query::<Vec<Value>>(client, line).unwrap().len(),
            expected_len,
            "{line:.60}"
        );
        // A transaction needs the whole reply.
        redis_query::<()>(client, "MULTI").unwrap();
        redis_query::<()>(client, line).unwrap();
        assert_eq!(
            redis_query::<()>(client, "EXEC").unwrap_err().code(),
            Some("OOM"),
            "{line:.60}"
        );
    }
    for line in [
        &format!("SORT l{}", " GET #".repeat(3000)),
        "EVAL return(redis.call('hrandfield','h',-700000)) 0",
        "EVAL local\ts=('x'):rep(4e6)return(#(s..s..s..s..s..s..s)) 0",
        "EVAL local\ts=('x'):rep(4e6)return{s,s,s,s,s,s,s} 0",
    ] {
        let error = redis_query::<Value>(client, line).map(drop).expect_err(&line[..20]);
        assert_eq!(error.code(), Some("OOM"), "{line:.60}: {error}");
    }
    let pairs: Vec<String> = redis_query(client, "HRANDFIELD h -50000 WITHVALUES").unwrap();
    assert!(pairs == ["f", "v"].repeat(50_000));
    assert_eq!(redis_query(client, "EVAL return(#redis.call('get','k')) 0"), Ok(1 << 20));
    let node_pid = cluster.node(1).pid();
    let peaks_mib = [node_pid, interpreter_pid(node_pid)].map(peak_rss_mib);
    println!("the node and its interpreter have taken {peaks_mib:?} MiB");
    assert!(peaks_mib.iter().all(|peak| *peak < 128), "{peaks_mib:?}");
}

#[test]
fn script_is_not_retried_after_its_node_dies() {
    let spec = ClusterSpec {
        extra_settings: "[Client]\nMaxScriptTime = 60s",
        ..ClusterSpec::STABLE_LEADER
    };
    let (mut cluster, gate) = cluster_with_gate(&spec);
    let client = &mut gate.connect();
    redis_query::<()>(client, "EVAL return 0").unwrap();
    let leader = cluster.wait_for_leader();
    let interpreter = interpreter_pid(cluster.node(leader).pid());
    let result: RedisResult<()> = thread::scope(|scope| {
        let script =
            scope.spawn(|| redis::cmd("EVAL").arg("while true do end").arg(0).query(client));
        wait_until("the script to use a second of CPU time", || cpu_ticks(interpreter) > Some(100));
        cluster.node(leader).kill();
        script.join().unwrap()
    });
    assert_contains(&result.unwrap_err().to_string(), &["UNKNOWN", "may have crashed a node"]);
}
