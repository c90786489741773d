//! Tests of Redis commands that the gate passes to the leader for execution, such as scripts and
//! transactions: they don't starve, and they can be retried safely with
//! `RAFT.ONCE session seq command`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_for_more_successes, wait_until};
use redis::{Commands, RedisResult};
use rustix::process::{Signal, kill_process};

use super::{Gate, cluster_with_gate, cluster_with_gate_flags, redis_query};
use crate::membership::failover::ProxiedCluster;
use crate::node::scripts::interpreter_pid;

/// A script that resets the counter and adds its value to 500 keys that it doesn't declare.
const FAN_OUT_SCRIPT: &str = "
    local taken = redis.call('GETSET', 'n', 0)
    for i = 1, 500 do redis.call('INCRBY', 'copy:' .. i, taken) end
    return taken";

#[test]
fn read_modify_write_succeeds_under_contention_from_another_gate() {
    let proxied = ProxiedCluster::start(ClusterSpec::STABLE_LEADER);
    let gates = [(); 2].map(|()| Gate::start(&proxied.cluster));
    let mut client = gates[0].connect();
    let () = client.set("n", 0).unwrap();
    // With this delay, a command that needed a round trip between its read and its write would
    // always conflict.
    proxied.faults.set_delay(Duration::from_millis(5));
    let (increments, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let increment_loop = || {
        let mut client = gates[1].connect();
        while !stop.load(Ordering::Relaxed) {
            let _: u64 = client.incr("n", 1).unwrap();
            increments.fetch_add(1, Ordering::Relaxed);
        }
    };
    let mut drain_counter = || -> RedisResult<[u64; 3]> {
        wait_for_more_successes(&increments, 8);
        let by_getset = client.getset("n", 0)?;
        let (by_transaction,) =
            redis::pipe().atomic().get("n").set("n", 0).ignore().query(&mut client)?;
        Ok([
            by_getset,
            by_transaction,
            redis::cmd("EVAL").arg(FAN_OUT_SCRIPT).arg(0).query(&mut client)?,
        ])
    };
    let drained: RedisResult<Vec<[u64; 3]>> = thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(increment_loop);
        }
        let drained = (0..10).map(|_| drain_counter()).collect();
        stop.store(true, Ordering::Relaxed);
        drained
    });
    let (drained, remaining) = (drained.unwrap(), client.get::<_, u64>("n").unwrap());
    assert_eq!(drained.iter().flatten().sum::<u64>() + remaining, increments.into_inner());
    let drained_by_scripts: u64 = drained.iter().map(|[_, _, by_script]| by_script).sum();
    assert_eq!(
        redis_query(&mut client, "MGET copy:1 copy:500").ok(),
        Some([drained_by_scripts; 2])
    );
}

#[test]
fn script_transaction_and_large_pop_are_deduplicated_across_leaders_and_gates() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let jobs = [b'a', b'b', b'c'].map(|letter| vec![letter; 100_000]);
    let _: u64 = gate.connect().rpush("jobs", &jobs).unwrap();
    let send_all = |gate: &Gate| {
        let client = &mut gate.connect();
        let script = "RAFT.ONCE s 1 EVAL return(redis.call('incr','by_script')) 0";
        assert_eq!(redis_query(client, script), Ok(1));
        for line in ["MULTI", "INCR in_transaction", "LLEN jobs"] {
            let _: String = redis_query(client, line).unwrap();
        }
        assert_eq!(redis_query(client, "RAFT.ONCE s 2 EXEC"), Ok((1, 3)));
        assert!(redis_query::<Vec<u8>>(client, "RAFT.ONCE s 3 LPOP jobs").unwrap() == jobs[0]);
    };
    send_all(&gate);
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    send_all(&gate);
    send_all(&Gate::start(&cluster));
    let client = &mut gate.connect();
    assert_eq!(redis_query(client, "MGET by_script in_transaction"), Ok((1, 1)));
    assert_eq!(redis_query(client, "LLEN jobs"), Ok(2));
}

#[test]
fn gate_logs_script_messages() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut gate = Gate::start_with(&cluster, &["--log", "debug"]);
    assert_eq!(
        redis_query(&mut gate.connect(), "EVAL redis.log(redis.LOG_WARNING,'hello') 0"),
        Ok(())
    );
    gate.process.wait_for_outputs(&["script_log", "LOG_WARNING", "hello"]);
}

#[test]
fn read_longer_than_silence_timeout_runs_once() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--log", "debug"]);
    let gate = Gate::start_with(&cluster, &[]);
    let (connection, node) = (&mut gate.connect(), cluster.node(1));
    wait_until("a script to run", || redis_query::<()>(connection, "EVAL_RO return 0").is_ok());
    // Retry, because on a busy host the node may really be unresponsive.
    wait_until("a slow read to run once", || {
        let run_count = || node.output().matches("script_log").count();
        let (runs_before, interpreter) = (run_count(), interpreter_pid(node.pid()));
        kill_process(interpreter, Signal::STOP).unwrap();
        let read_result = thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(1300)); // pauses a process
                kill_process(interpreter, Signal::CONT)
            });
            redis_query::<()>(connection, "EVAL_RO redis.log(redis.LOG_DEBUG,'run') 0")
        });
        wait_until("the next script to run", || {
            redis_query::<()>(connection, "EVAL_RO return 0").is_ok()
        });
        wait_until("the log", || read_result.is_err() || run_count() > runs_before);
        read_result.is_ok() && run_count() == runs_before + 1
    });
}

#[test]
fn script_arguments_may_exceed_entry_size_but_writes_may_not() {
    let (_cluster, mut gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    gate.process.wait_for_output("cluster_serves");
    let mut connection = gate.connect();
    // The arguments total just under the request limit of 16 MiB.
    let arguments = vec![vec![b'v'; (1 << 20) - 64]; 16];
    let mut eval = |command: &str, script: &str| -> RedisResult<usize> {
        redis::cmd(command).arg(script).arg(0).arg(&arguments).query(&mut connection)
    };
    // The gate learns the cluster's feature level within a second.
    wait_until("a read with large arguments", || {
        eval("EVAL_RO", "return #ARGV * #ARGV[16]") == Ok((16 << 20) - 1024)
    });
    assert_eq!(eval("EVAL", "return redis.call('APPEND', 'a', ARGV[16])"), Ok((1 << 20) - 64));
    let error = eval("EVAL", "for i = 1, 16 do redis.call('SET', 'k' .. i, ARGV[i]) end");
    let error = error.unwrap_err().to_string();
    assert!(error.contains("nothing was done"), "{error}");
    assert_eq!(redis_query(&mut connection, "DBSIZE"), Ok(1));
}
