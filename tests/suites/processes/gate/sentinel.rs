//! Gates agree on a master through the cluster, whatever state that is in.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, Earlier, Release, Shape, tool, wait_for, wait_until};
use redis::{Commands, Connection, Value};
use rustix::process::Signal;

use super::{Gate, ask, users};

const WHO_IS_MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";

struct Sentinel {
    gate: Gate,
    client: Connection,
}

impl Sentinel {
    /// Starts a gate, and waits until a leader has answered its announcement.
    fn start(cluster: &Cluster, flags: &[&str]) -> Sentinel {
        Sentinel::start_of(cluster, &tool("raft-gate"), flags)
    }

    /// Like [`Sentinel::start`], with the gate program at `path`.
    fn start_of(cluster: &Cluster, path: &Path, flags: &[&str]) -> Sentinel {
        let address = format!("{}:{}", cluster.address(1).0, cluster.another_port());
        let gate = Gate::start_of(cluster, path, &[&["--sentinel", &address], flags].concat());
        let opened = redis::Client::open(format!("redis://{address}")).expect("it is an address");
        let client = wait_for("the Sentinel port", || {
            let mut client = opened.get_connection().ok()?;
            ask::<()>(&mut client, "RESET").is_ok().then_some(client)
        });
        Sentinel { gate, client }
    }

    /// The port of the master, and the number of other sentinels.
    fn view(&mut self) -> (u16, usize) {
        let master = ask(&mut self.client, WHO_IS_MASTER);
        let (_, port): (String, u16) = master.expect("it names one");
        let others = ask::<Vec<Value>>(&mut self.client, "SENTINEL SENTINELS mymaster");
        (port, others.expect("it lists them").len())
    }
}

#[test]
fn the_master_stays_through_an_election_and_a_former_one_does_not_return() {
    let mut cluster = Cluster::elected(&Shape::USUAL);
    let [mut first, mut second, mut third] =
        [(); 3].map(|()| Sentinel::start(&cluster, &["--timeout", "20s"]));
    let master = second.gate.port;
    first.gate.process.freeze();
    wait_until("the switch", || third.view() == (master, 1));
    first.gate.process.signal(Signal::CONT);
    wait_until("the return", || [first.view(), second.view()] == [(master, 2); 2]);

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    third.gate.process.kill();
    wait_until("the new leader's roster", || [first.view(), second.view()] == [(master, 1); 2]);
    for sentinel in [first, second] {
        assert_eq!(sentinel.gate.output().matches("master_switched").count(), 1);
    }
}

#[test]
fn a_gate_that_loses_the_leader_closes_its_sentinel_connections() {
    let mut cluster = Cluster::elected(&Shape::LONE);
    let mut sentinel = Sentinel::start(&cluster, &["--timeout", "1s"]);
    cluster.node(1).kill();
    let error =
        wait_for("a failure", || ask::<(String, u16)>(&mut sentinel.client, WHO_IS_MASTER).err());
    assert!(error.is_io_error(), "{error}");
}

#[test]
fn gates_find_each_other_in_a_full_store_and_leave_nothing_there() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.start_node_with(1, &["--set", "Storage.MaxMemory=64MiB"]);
    let first = Sentinel::start(&cluster, &["--allow-flush"]);
    let mut data = first.gate.connect();
    assert_eq!(wait_for("a read", || ask::<u64>(&mut data, "DBSIZE").ok()), 0);
    let value = vec![7_u8; 256 << 10];
    let mut errors = (0..1000).filter_map(|key| data.set::<_, _, ()>(key, &value).err());
    assert!(errors.any(|error| error.code() == Some("OOM")));

    assert_eq!(Sentinel::start(&cluster, &[]).view(), (first.gate.port, 1));
    assert_eq!(ask(&mut data, "FLUSHALL"), Ok(()));
    assert_eq!(Sentinel::start(&cluster, &[]).view().0, first.gate.port);
}

#[test]
fn with_permissions_gates_see_only_those_of_their_own_user() {
    let (cluster, _gate, [token, _]) = users::start(&tool("raft-gate"));
    let of_bot = Sentinel::start(&cluster, &["--token-file", "bot.token"]);
    let flags = ["--require-login", "--cert", "tls/user-gate.pem"];
    let first = Sentinel::start(&cluster, &flags);
    fs::write(cluster.directory().join("word"), "sesame").expect("a file can be written");
    let flags = [&flags[..], &["--sentinel-password-file", "word"]].concat();
    let mut second = Sentinel::start(&cluster, &flags);
    assert_eq!(ask(&mut second.client, &format!("AUTH {token}")), Ok(()));
    assert_eq!(second.view(), (first.gate.port, 1));
    assert_eq!(
        Sentinel::start(&cluster, &["--token-file", "bot.token"]).view(),
        (of_bot.gate.port, 1)
    );

    fs::remove_file(cluster.directory().join("tls/client.pem")).expect("it is there");
    assert_each_names_itself(&cluster, "neither a certificate nor a valid token");
}

#[test]
#[ignore = "needs the git history and --full"]
fn gates_name_themselves_until_the_nodes_are_upgraded() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.configure("[Gate]\nTimeout = 20s");
    cluster.start_node_of(1, &Earlier::built(Release::V0_9).raft());
    let [mut first, mut second] = assert_each_names_itself(&cluster, "upgrade the nodes");
    cluster.node(1).shut_down();
    cluster.start_node(1);
    wait_until("one master", || first.view() == second.view());
}

#[test]
#[ignore = "needs the git history"]
fn sentinel_ports_of_both_versions_agree_on_the_master_and_keep_their_fields() {
    for programs in Earlier::built_since(Release::V0_10) {
        let cluster = Cluster::elected(&Shape::LONE);
        let [mut old, mut present] = [programs.raft_gate(), tool("raft-gate")]
            .map(|path| Sentinel::start_of(&cluster, &path, &["--timeout", "20s"]));
        wait_until("one master", || {
            let (master, others) = old.view();
            others == 1 && present.view() == (master, 1)
        });
        for command in ["SENTINEL MASTERS", "SENTINEL SENTINELS mymaster"] {
            let [before, now] = [&mut old, &mut present].map(|sentinel| {
                wait_for(command, || {
                    let reply = ask::<Vec<BTreeMap<String, String>>>(&mut sentinel.client, command);
                    reply.expect("the reply is a list of maps").pop()
                })
            });
            let is_kept = before.keys().all(|name| now.contains_key(name));
            assert!(is_kept, "{command}: {before:?} became {now:?}");
        }
    }
}

fn assert_each_names_itself(cluster: &Cluster, reason: &str) -> [Sentinel; 2] {
    [(); 2].map(|()| {
        let mut sentinel = Sentinel::start(cluster, &[]);
        assert_eq!(sentinel.view(), (sentinel.gate.port, 0));
        sentinel.gate.process.wait_for_outputs(&["sentinel_alone", reason]);
        sentinel
    })
}
