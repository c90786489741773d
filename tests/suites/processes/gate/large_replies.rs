//! Requests that could end a node: they are answered in parts or refused, or at least reach no second one.

use std::fs;
use std::thread;

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, wait_until};
use redis::{Commands, RedisResult, Value};
use rustix::process::Pid;

use super::{Gate, ask, cluster_with_gate};
use crate::scripts::interpreter_of;

/// The most memory that a process has ever had, in MiB, with the pages of its program.
fn peak_mebibytes(process: Pid) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    raft_ops::daemon::size_in_proc(&status, "VmHWM:").expect("Linux tells it") >> 20
}

/// The processor time of a process, in hundredths of a second.
fn ticks(process: Pid) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(11)?.parse().ok()
}

#[test]
#[ignore = "needs tools/test"]
fn short_requests_for_huge_replies_leave_a_node_within_its_memory() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.reconfigure("MinFreeSpace = 0", "MinFreeSpace = 0\nMaxMemory = 128MiB");
    cluster.start_all();
    let gate = Gate::start(&cluster);
    let client = &mut gate.connect();
    let () = client.set("k", "v".repeat(1 << 20)).unwrap();
    let () = client.rpush("l", vec!["1"; 2000]).unwrap();
    for line in ["HSET h f v", "SADD s a", "ZADD z 1 a"] {
        ask::<()>(client, line).unwrap();
    }
    for (line, values) in [
        ("HRANDFIELD h -700000 WITHVALUES", 1_400_000),
        ("SRANDMEMBER s -700000", 700_000),
        ("ZRANDMEMBER z -700000", 700_000),
        (&format!("MGET{}", " k".repeat(60)), 60),
    ] {
        assert_eq!(ask::<Vec<Value>>(client, line).unwrap().len(), values, "{line:.60}");
        // A transaction needs the whole reply.
        ask::<()>(client, "MULTI").unwrap();
        ask::<()>(client, line).unwrap();
        assert_eq!(ask::<()>(client, "EXEC").unwrap_err().code(), Some("OOM"), "{line:.60}");
    }
    for line in [
        &format!("SORT l{}", " GET #".repeat(3000)),
        "EVAL return(redis.call('hrandfield','h',-700000)) 0",
        "EVAL local\ts=('x'):rep(4e6)return(#(s..s..s..s..s..s..s)) 0",
        "EVAL local\ts=('x'):rep(4e6)return{s,s,s,s,s,s,s} 0",
    ] {
        let refused = ask::<Value>(client, line).map(drop).expect_err(&line[..20]);
        assert_eq!(refused.code(), Some("OOM"), "{line:.60}: {refused}");
    }
    let pairs: Vec<String> = ask(client, "HRANDFIELD h -50000 WITHVALUES").unwrap();
    assert!(pairs == ["f", "v"].repeat(50_000));
    assert_eq!(ask(client, "EVAL return(#redis.call('get','k')) 0"), Ok(1 << 20));
    let node = cluster.node(1).pid();
    let peaks = [node, interpreter_of(node)].map(peak_mebibytes);
    println!("the node and its interpreter have taken {peaks:?} MiB");
    assert!(peaks.iter().all(|peak| *peak < 128), "{peaks:?}");
}

#[test]
fn a_script_during_which_its_node_ends_is_not_sent_to_the_next() {
    let patient = Shape { cluster: "[Client]\nMaxScriptTime = 60s", ..Shape::STEADY };
    let (mut cluster, gate) = cluster_with_gate(&patient);
    let client = &mut gate.connect();
    ask::<()>(client, "EVAL return 0").unwrap();
    let leader = cluster.wait_for_leader();
    let interpreter = interpreter_of(cluster.node(leader).pid());
    let failed: RedisResult<()> = thread::scope(|scope| {
        let endless =
            scope.spawn(|| redis::cmd("EVAL").arg("while true do end").arg(0).query(client));
        wait_until("the script to compute for a second", || ticks(interpreter) > Some(100));
        cluster.node(leader).kill();
        endless.join().unwrap()
    });
    assert_contains(&failed.unwrap_err().to_string(), &["UNKNOWN", "may have ended a node"]);
}
