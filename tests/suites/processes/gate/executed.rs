//! Commands that the leader executes: they don't starve, and can be repeated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{Cluster, Shape, wait_for_more, wait_until};
use redis::{Commands, RedisResult};
use rustix::process::{Signal, kill_process};

use super::{Gate, ask, cluster_with_gate, start};
use crate::changing::Tapped;
use crate::scripts::interpreter_of;

/// Takes the counter, and leaves its value in 500 keys that it doesn't name.
const SPREAD: &str = "
    local taken = redis.call('GETSET', 'n', 0)
    for i = 1, 500 do redis.call('INCRBY', 'copy:' .. i, taken) end
    return taken";

#[test]
fn what_reads_and_writes_a_counter_succeeds_while_another_gate_keeps_changing_it() {
    let tapped = Tapped::start(Shape::STEADY);
    let gates = [(); 2].map(|()| Gate::start(&tapped.cluster));
    let mut client = gates[0].connect();
    let () = client.set("n", 0).unwrap();
    // With a round trip between the read and the write, somebody would always come between them.
    tapped.taps.delay(Duration::from_millis(5));
    let (increments, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let hammer = || {
        let mut client = gates[1].connect();
        while !stop.load(Ordering::Relaxed) {
            let _: u64 = client.incr("n", 1).unwrap();
            increments.fetch_add(1, Ordering::Relaxed);
        }
    };
    let mut take = || -> RedisResult<[u64; 3]> {
        wait_for_more(&increments, 8);
        let single = client.getset("n", 0)?;
        let (read,) = redis::pipe().atomic().get("n").set("n", 0).ignore().query(&mut client)?;
        Ok([single, read, redis::cmd("EVAL").arg(SPREAD).arg(0).query(&mut client)?])
    };
    let taken: RedisResult<Vec<[u64; 3]>> = thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(hammer);
        }
        let taken = (0..10).map(|_| take()).collect();
        stop.store(true, Ordering::Relaxed);
        taken
    });
    let (taken, left) = (taken.unwrap(), client.get::<_, u64>("n").unwrap());
    assert_eq!(taken.iter().flatten().sum::<u64>() + left, increments.into_inner());
    let spread: u64 = taken.iter().map(|[_, _, by_script]| by_script).sum();
    assert_eq!(ask(&mut client, "MGET copy:1 copy:500").ok(), Some([spread; 2]));
}

#[test]
fn a_script_a_transaction_and_a_long_pop_are_repeated_at_another_leader_and_gate() {
    let (mut cluster, gate) = start(&[]);
    let jobs = [b'a', b'b', b'c'].map(|letter| vec![letter; 100_000]);
    let _: u64 = gate.connect().rpush("jobs", &jobs).unwrap();
    let send_all = |gate: &Gate| {
        let client = &mut gate.connect();
        let script = "RAFT.ONCE s 1 EVAL return(redis.call('incr','by_script')) 0";
        assert_eq!(ask(client, script), Ok(1));
        for line in ["MULTI", "INCR in_transaction", "LLEN jobs"] {
            let _: String = ask(client, line).unwrap();
        }
        assert_eq!(ask(client, "RAFT.ONCE s 2 EXEC"), Ok((1, 3)));
        assert!(ask::<Vec<u8>>(client, "RAFT.ONCE s 3 LPOP jobs").unwrap() == jobs[0]);
    };
    send_all(&gate);
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    send_all(&gate);
    send_all(&Gate::start(&cluster));
    let client = &mut gate.connect();
    assert_eq!(ask(client, "MGET by_script in_transaction"), Ok((1, 1)));
    assert_eq!(ask(client, "LLEN jobs"), Ok(2));
}

#[test]
fn the_gate_logs_what_a_script_logs() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut gate = Gate::start_with(&cluster, &["--log", "debug"]);
    assert_eq!(ask(&mut gate.connect(), "EVAL redis.log(redis.LOG_WARNING,'hello') 0"), Ok(()));
    gate.process.wait_for_outputs(&["script_log", "LOG_WARNING", "hello"]);
}

#[test]
fn a_read_that_takes_longer_than_a_node_may_be_silent_runs_once() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.start_node_with(1, &["--log", "debug"]);
    let gate = Gate::start_with(&cluster, &[]);
    let (connection, node) = (&mut gate.connect(), cluster.node(1));
    wait_until("a script to run", || ask::<()>(connection, "EVAL_RO return 0").is_ok());
    // On a busy machine, the node may really be silent.
    wait_until("a slow read to run once", || {
        let runs = || node.output().matches("script_log").count();
        let (before, interpreter) = (runs(), interpreter_of(node.pid()));
        kill_process(interpreter, Signal::STOP).unwrap();
        let read = thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(1300)); // pauses a process
                kill_process(interpreter, Signal::CONT)
            });
            ask::<()>(connection, "EVAL_RO redis.log(redis.LOG_DEBUG,'run') 0")
        });
        wait_until("the next script to run", || ask::<()>(connection, "EVAL_RO return 0").is_ok());
        wait_until("the log", || read.is_err() || runs() > before);
        read.is_ok() && runs() == before + 1
    });
}

#[test]
fn the_arguments_of_a_script_may_be_longer_than_an_entry_but_not_what_it_writes() {
    let (_cluster, mut gate) = cluster_with_gate(&Shape::LONE);
    gate.process.wait_for_output("cluster_serves");
    let mut connection = gate.connect();
    // Together just below the 16 MiB of a request.
    let arguments = vec![vec![b'v'; (1 << 20) - 64]; 16];
    let mut eval = |command: &str, script: &str| -> RedisResult<usize> {
        redis::cmd(command).arg(script).arg(0).arg(&arguments).query(&mut connection)
    };
    // The gate learns the cluster's level within a second.
    wait_until("a long read", || {
        eval("EVAL_RO", "return #ARGV * #ARGV[16]") == Ok((16 << 20) - 1024)
    });
    assert_eq!(eval("EVAL", "return redis.call('APPEND', 'a', ARGV[16])"), Ok((1 << 20) - 64));
    let refused = eval("EVAL", "for i = 1, 16 do redis.call('SET', 'k' .. i, ARGV[i]) end");
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("nothing was done"), "{refused}");
    assert_eq!(ask(&mut connection, "DBSIZE"), Ok(1));
}
