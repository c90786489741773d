//! Tests of the Redis Sentinel port: gates agree through the cluster on which of them is the
//! master, in any cluster state.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, binary_path, repo_path, wait_for, wait_until,
};
use raft_test_support::certificates::write_private_file;
use redis::{Commands, Connection, Value};
use rustix::process::Signal;

use super::{Gate, redis_query, users};

const GET_MASTER_COMMAND: &str = "SENTINEL get-master-addr-by-name mymaster";

/// A gate, and a connection to its Sentinel port.
struct Sentinel {
    gate: Gate,
    port: u16,
    client: Connection,
}

impl Sentinel {
    /// Starts a gate, and waits until a leader has responded to its announcement.
    fn start(cluster: &Cluster, flags: &[&str]) -> Sentinel {
        Sentinel::start_binary(cluster, &binary_path("raft-gate"), flags)
    }

    /// Like [`Sentinel::start`], with the gate program at `path`.
    fn start_binary(cluster: &Cluster, path: &Path, flags: &[&str]) -> Sentinel {
        let port = cluster.allocate_port();
        let address = format!("{}:{port}", cluster.address(1).0);
        let gate = Gate::start_binary(cluster, path, &[&["--sentinel", &address], flags].concat());
        let redis_client =
            redis::Client::open(format!("redis://{address}")).expect("the URL should be valid");
        let client = wait_for("the Sentinel port", || {
            let mut client = redis_client.get_connection().ok()?;
            redis_query::<()>(&mut client, "RESET").is_ok().then_some(client)
        });
        Sentinel { gate, port, client }
    }

    /// The port of the master, and the number of other sentinels.
    fn master_and_peer_count(&mut self) -> (u16, usize) {
        let master = redis_query(&mut self.client, GET_MASTER_COMMAND);
        let (_, port): (String, u16) = master.expect("the gate should report a master");
        let peers = redis_query::<Vec<Value>>(&mut self.client, "SENTINEL SENTINELS mymaster");
        (port, peers.expect("the gate should list the other sentinels").len())
    }
}

#[test]
fn master_survives_election_and_former_master_is_not_reinstated() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let [mut first, mut second, mut third] =
        [(); 3].map(|()| Sentinel::start(&cluster, &["--timeout", "20s"]));
    let master_port = second.gate.redis_port;
    first.gate.process.freeze();
    wait_until("the master to switch", || third.master_and_peer_count() == (master_port, 1));
    first.gate.process.signal(Signal::CONT);
    wait_until("the paused gate to rejoin", || {
        [first.master_and_peer_count(), second.master_and_peer_count()] == [(master_port, 2); 2]
    });

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    third.gate.process.kill();
    wait_until("the new leader's roster", || {
        [first.master_and_peer_count(), second.master_and_peer_count()] == [(master_port, 1); 2]
    });
    for sentinel in [first, second] {
        assert_eq!(sentinel.gate.output().matches("master_switched").count(), 1);
    }
}

/// Sends `signal` to the master of two gates while it waits for a script, which runs for longer than
/// two timeouts of the gate. Returns the gates once the script has its reply.
fn signal_master_during_slow_script(cluster: &mut Cluster, signal: Signal) -> [Sentinel; 2] {
    cluster.start_node_with(1, &["--set", "Client.MaxScriptTime=8s"]);
    let [mut first, mut second] = [(); 2].map(|()| Sentinel::start(cluster, &["--timeout", "2s"]));
    let mut client = TcpStream::connect((first.gate.host, first.gate.redis_port))
        .expect("failed to connect to the gate");
    wait_until("a script", || {
        redis_query::<()>(&mut first.gate.connect(), "EVAL return 0").is_ok()
    });
    let script = redis::cmd("EVAL").arg("while true do end").arg(0).get_packed_command();
    client.write_all(&script).expect("the connection is open");
    first.gate.process.signal(signal);
    if signal == Signal::TERM {
        wait_until("the other gate to stop vouching for the master", || {
            let master = redis_query::<BTreeMap<String, String>>(
                &mut second.client,
                "SENTINEL MASTER mymaster",
            );
            master.expect("the gate should report a master")["flags"] == "master,disconnected"
        });
    }
    // go-redis would close its connection after `+switch-master`, and repeat the script.
    client.set_nonblocking(true).expect("failed to configure the socket");
    let (mut reader, mut reply) = (BufReader::new(client), String::new());
    wait_until("the reply", || {
        // Read the log first, because the master may switch right after the reply.
        let has_switched = second.gate.output().contains("master_switched");
        let has_reply = reader.read_line(&mut reply).is_ok();
        assert!(has_reply || !has_switched, "the master switched before its last reply");
        has_reply
    });
    // On a busy host, the script reaches its limit of elapsed time before that of CPU time.
    assert!(reply.contains("the script was aborted after"), "{reply}");
    [first, second]
}

#[test]
#[ignore = "needs tools/test"]
fn stopping_master_is_replaced_only_after_its_last_reply() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let [_first, mut second] = signal_master_during_slow_script(&mut cluster, Signal::TERM);
    wait_until("the next master", || second.master_and_peer_count() == (second.gate.redis_port, 0));
}

#[test]
#[ignore = "needs tools/test"]
fn upgraded_master_stays_the_master() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let [first, _second] = signal_master_during_slow_script(&mut cluster, Signal::USR2);
    wait_until("the restart", || first.gate.output().matches("serving redis=").count() == 2);
    let mut third = Sentinel::start(&cluster, &[]);
    wait_until("the same master", || third.master_and_peer_count() == (first.gate.redis_port, 2));
}

#[test]
#[ignore = "needs node-redis"]
fn node_redis_fails_over_when_master_and_leader_die_together() {
    const PROGRAM: &str = "
        const [host, ...ports] = process.argv.slice(1);
        const sentinelRootNodes = ports.map((port) => ({ host, port: Number(port) }));
        const client = require('redis').createSentinel({ name: 'mymaster', sentinelRootNodes });
        client.on('error', console.error).connect().then(async () => {
          for (;;) await client.incr('n').catch(console.error);
        });";
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let [mut first, second] = [(); 2].map(|()| Sentinel::start(&cluster, &[]));
    let mut node = Command::new("node");
    node.env("NODE_PATH", repo_path("examples/queues/node_modules")).args(["-e", PROGRAM]);
    node.args([first.gate.host.to_string(), first.port.to_string(), second.port.to_string()]);
    let _program = cluster.launch(node, "node-redis");
    let wait_for_writes = || {
        let count = || wait_for("the counter", || second.gate.connect().get::<_, u64>("n").ok());
        let goal = count() + 10;
        wait_until("more writes", || count() >= goal);
    };
    wait_for_writes();
    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    first.gate.process.kill();
    wait_for_writes();
}

#[test]
fn gate_without_leader_closes_sentinel_connections() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut sentinel = Sentinel::start(&cluster, &["--timeout", "1s"]);
    cluster.node(1).kill();
    let error = wait_for("a failure", || {
        redis_query::<(String, u16)>(&mut sentinel.client, GET_MASTER_COMMAND).err()
    });
    assert!(error.is_io_error(), "{error}");
}

#[test]
fn gates_discover_each_other_in_full_store_without_storing_keys() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--set", "Storage.MaxMemory=64MiB"]);
    let first = Sentinel::start(&cluster, &["--allow-flush"]);
    let mut data_client = first.gate.connect();
    assert_eq!(wait_for("a read", || redis_query::<u64>(&mut data_client, "DBSIZE").ok()), 0);
    let value = vec![7_u8; 256 << 10];
    let mut errors = (0..1000).filter_map(|key| data_client.set::<_, _, ()>(key, &value).err());
    assert!(errors.any(|error| error.code() == Some("OOM")));

    assert_eq!(Sentinel::start(&cluster, &[]).master_and_peer_count(), (first.gate.redis_port, 1));
    assert_eq!(redis_query(&mut data_client, "FLUSHALL"), Ok(()));
    assert_eq!(Sentinel::start(&cluster, &[]).master_and_peer_count().0, first.gate.redis_port);
}

#[test]
fn with_permissions_gates_see_only_gates_of_same_user() {
    let (cluster, _gate, [token, _]) = users::start_with_users(&binary_path("raft-gate"));
    let bot_sentinel = Sentinel::start(&cluster, &["--token-file", "bot.token"]);
    let flags = ["--require-login", "--cert", "tls/user-gate.pem"];
    let first = Sentinel::start(&cluster, &flags);
    write_private_file(&cluster.directory().join("word"), "sesame");
    let flags = [&flags[..], &["--sentinel-password-file", "word"]].concat();
    let mut second = Sentinel::start(&cluster, &flags);
    assert_eq!(redis_query(&mut second.client, &format!("AUTH {token}")), Ok(()));
    assert_eq!(second.master_and_peer_count(), (first.gate.redis_port, 1));
    assert_eq!(
        Sentinel::start(&cluster, &["--token-file", "bot.token"]).master_and_peer_count(),
        (bot_sentinel.gate.redis_port, 1)
    );

    fs::remove_file(cluster.directory().join("tls/client.pem")).expect("failed to remove the file");
    assert_each_is_own_master(&cluster, "neither a certificate nor a valid token");
}

#[test]
#[ignore = "needs the git history"]
fn sentinel_ports_of_both_versions_agree_on_the_master_and_keep_their_fields() {
    let checkout = PreviousRelease::built();
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let [mut old, mut current] = [checkout.gate_binary(), binary_path("raft-gate")]
        .map(|path| Sentinel::start_binary(&cluster, &path, &["--timeout", "20s"]));
    wait_until("one master", || {
        let (master_port, peer_count) = old.master_and_peer_count();
        peer_count == 1 && current.master_and_peer_count() == (master_port, 1)
    });
    for command in ["SENTINEL MASTERS", "SENTINEL SENTINELS mymaster"] {
        let [old_fields, new_fields] = [&mut old, &mut current].map(|sentinel| {
            wait_for(command, || {
                let reply =
                    redis_query::<Vec<BTreeMap<String, String>>>(&mut sentinel.client, command);
                reply.expect("the reply is a list of maps").pop()
            })
        });
        let has_all_fields = old_fields.keys().all(|name| new_fields.contains_key(name));
        assert!(has_all_fields, "{command}: {old_fields:?} became {new_fields:?}");
    }
}

/// Starts two gates, and checks that each reports itself as the master and logs `reason`.
fn assert_each_is_own_master(cluster: &Cluster, reason: &str) -> [Sentinel; 2] {
    [(); 2].map(|()| {
        let mut sentinel = Sentinel::start(cluster, &[]);
        assert_eq!(sentinel.master_and_peer_count(), (sentinel.gate.redis_port, 0));
        sentinel.gate.process.wait_for_outputs(&["sentinel_alone", reason]);
        sentinel
    })
}
