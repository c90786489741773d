//! Sources that differ from a plain Redis: Valkey, a cache, and a proxy.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, in_project};

use super::Redis;
use crate::gate::{ask, cluster_with_gate};

fn start_valkey(cluster: &Cluster) -> Redis {
    let own = in_project("target/valkey/bin/valkey-server");
    let program = if own.exists() { own } else { "valkey-server".into() };
    Redis::launch(cluster, &program, "")
}

/// What a proxy replaces in requests, so that `INFO` has no section `Keyspace`.
const NO_KEYSPACE: (&str, &str) = ("\r\ndefault\r\n", "\r\nclients\r\n");

/// With this, every `SELECT` succeeds and has no effect.
const NO_SELECT: (&str, &str) = ("$6\r\nSELECT\r\n", "$5\r\nWATCH\r\n");

type Replacements = &'static [(&'static str, &'static str)];

/// Starts a proxy, and returns its address.
fn start_proxy(cluster: &Cluster, redis: &Redis, replacements: Replacements) -> String {
    let listener = TcpListener::bind((cluster.address(1).0, 0)).expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let target = redis.address.clone();
    thread::spawn(move || -> io::Result<()> {
        loop {
            let client = listener.accept()?.0;
            let server = TcpStream::connect(&target)?;
            let mut replies = server.try_clone()?;
            let mut to_client = client.try_clone()?;
            thread::spawn(move || io::copy(&mut replies, &mut to_client));
            thread::spawn(move || pass_requests(client, server, replacements));
        }
    });
    address
}

fn pass_requests(
    mut client: TcpStream,
    mut server: TcpStream,
    replacements: Replacements,
) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        let mut requests = String::from_utf8_lossy(&buffer[..length]).into_owned();
        for (from, to) in replacements {
            requests = requests.replace(from, to);
        }
        server.write_all(requests.as_bytes())?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "needs valkey-server 9"]
fn a_running_valkey_names_a_hash_whose_field_expires_and_gives_its_other_keys() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut valkey = start_valkey(&cluster);
    valkey.ask("SET good 1; HSET session token a; HEXPIRE session 3000 FIELDS 1 token");
    let ran = cluster.try_ctl(&format!("import --from redis://{} --dry-run", valkey.address));
    assert_contains(&ran.errors, &["\"session\"", "fields of this hash have times to live"]);
    valkey.follow(&cluster, &gate, " --skip-unsupported").shut_down();
    assert_eq!(ask(&mut gate.connect(), "KEYS *"), Ok(["good", "mark"].map(String::from)));
}

#[test]
#[ignore = "needs redis-server"]
fn a_dry_run_warns_of_a_redis_that_evicts_keys() {
    let (cluster, _gate) = cluster_with_gate(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "");
    for (most, policy, evicts) in
        [("1gb", "allkeys-lru", true), ("1gb", "noeviction", false), ("0", "allkeys-lru", false)]
    {
        redis.ask(&format!("SET k v; CONFIG SET maxmemory {most} maxmemory-policy {policy}"));
        let ran = cluster.try_ctl(&format!("import --from redis://{} --dry-run", redis.address));
        assert_eq!(ran.errors.contains("warning: Redis evicts keys"), evicts, "{ran:?}");
        ran.expect(0);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_server_that_does_not_list_its_databases_is_scanned_all_the_same() {
    let (cluster, gate) = cluster_with_gate(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "--databases 4");
    redis.ask("SET a 0; SELECT 3; RPUSH b 3; ACL SETUSER default -psync");
    let proxy = start_proxy(&cluster, &redis, &[NO_KEYSPACE]);
    let ran = cluster.try_ctl(&format!("import --from redis://{proxy}"));
    assert_contains(&ran.errors, &["only databases below 4 were read"]);
    ran.expect(0);
    let mut client = gate.connect();
    assert_eq!(ask(&mut client, "GET a"), Ok(0));
    assert_eq!(ask(&mut client, "SELECT 3"), Ok(()));
    assert_eq!(ask(&mut client, "LPOP b"), Ok(3));
}

#[test]
#[ignore = "needs redis-server"]
fn a_proxy_that_ignores_select_gives_one_database() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut redis = Redis::start(&cluster, "--databases 4");
    redis.ask("SET a 0; ACL SETUSER default -psync");
    let proxy = start_proxy(&cluster, &redis, &[NO_KEYSPACE, NO_SELECT]);
    cluster.ctl(&format!("import --from redis://{proxy}"));
    assert_eq!(cluster.ctl("export").lines().count(), 1);
}
