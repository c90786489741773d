//! Tests of imports from sources other than a plain Redis: Valkey, an evicting cache, and a proxy.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, repo_path};

use super::RedisServer;
use crate::gate::{cluster_with_gate, redis_query};

fn start_valkey(cluster: &Cluster) -> RedisServer {
    let local_build = repo_path("target/valkey/bin/valkey-server");
    let program = if local_build.exists() { local_build } else { "valkey-server".into() };
    RedisServer::launch(cluster, &program, "")
}

/// A request rewrite that removes the `Keyspace` section from the reply to `INFO`.
const HIDE_KEYSPACE_INFO: (&str, &str) = ("\r\ndefault\r\n", "\r\nclients\r\n");

/// A request rewrite that makes every `SELECT` succeed without any effect.
const IGNORE_SELECT: (&str, &str) = ("$6\r\nSELECT\r\n", "$5\r\nWATCH\r\n");

/// A request rewrite that increments each key as it is read.
const WRITE_DURING_SCAN: (&str, &str) = ("\r\nPTTL\r\n", "\r\nINCR\r\n");

/// `(from, to)` pairs of text to replace in requests.
type RequestRewrites = &'static [(&'static str, &'static str)];

/// Starts a proxy in front of `redis` that applies `rewrites` to all requests. Returns its address.
fn start_proxy(cluster: &Cluster, redis: &RedisServer, rewrites: RequestRewrites) -> String {
    let listener = TcpListener::bind((cluster.address(1).0, 0)).expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    let target = redis.address.clone();
    thread::spawn(move || -> io::Result<()> {
        loop {
            let client = listener.accept()?.0;
            let server = TcpStream::connect(&target)?;
            let mut from_server = server.try_clone()?;
            let mut to_client = client.try_clone()?;
            thread::spawn(move || io::copy(&mut from_server, &mut to_client));
            thread::spawn(move || forward_requests(client, server, rewrites));
        }
    });
    address
}

fn forward_requests(
    mut client: TcpStream,
    mut server: TcpStream,
    rewrites: RequestRewrites,
) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        let mut requests = String::from_utf8_lossy(&buffer[..length]).into_owned();
        for (from, to) in rewrites {
            requests = requests.replace(from, to);
        }
        server.write_all(requests.as_bytes())?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "needs valkey-server 9"]
fn valkey_import_reports_hash_with_field_ttl_and_copies_other_keys() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut valkey = start_valkey(&cluster);
    valkey.execute("SET good 1; HSET session token a; HEXPIRE session 3000 FIELDS 1 token");
    let output = cluster.try_ctl(&format!("import --from redis://{} --dry-run", valkey.address));
    assert_contains(&output.stderr, &["\"session\"", "fields of this hash have TTLs"]);
    valkey.start_following(&cluster, &gate, " --skip-unsupported").shut_down();
    assert_eq!(redis_query(&mut gate.connect(), "KEYS *"), Ok(["good", "mark"].map(String::from)));
}

#[test]
#[ignore = "needs redis-server"]
fn dry_run_warns_if_redis_evicts_keys() {
    let (cluster, _gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "");
    for (max_memory, policy, should_warn) in
        [("1gb", "allkeys-lru", true), ("1gb", "noeviction", false), ("0", "allkeys-lru", false)]
    {
        redis.execute(&format!(
            "SET k v; CONFIG SET maxmemory {max_memory} maxmemory-policy {policy}"
        ));
        let output = cluster.try_ctl(&format!("import --from redis://{} --dry-run", redis.address));
        assert_eq!(output.stderr.contains("warning: Redis evicts keys"), should_warn, "{output:?}");
        output.expect_code(0);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn server_that_does_not_list_its_databases_is_still_scanned() {
    let (cluster, gate) = cluster_with_gate(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "--databases 4");
    redis.execute("SET a 0; SELECT 3; RPUSH b 3; ACL SETUSER default -psync");
    let proxy_addr = start_proxy(&cluster, &redis, &[HIDE_KEYSPACE_INFO]);
    let output = cluster.try_ctl(&format!("import --from redis://{proxy_addr}"));
    assert_contains(&output.stderr, &["only databases below 4 were read"]);
    output.expect_code(0);
    let mut client = gate.connect();
    assert_eq!(redis_query(&mut client, "GET a"), Ok(0));
    assert_eq!(redis_query(&mut client, "SELECT 3"), Ok(()));
    assert_eq!(redis_query(&mut client, "LPOP b"), Ok(3));
}

#[test]
#[ignore = "needs redis-server"]
fn only_one_database_is_imported_if_proxy_ignores_select() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "--databases 4");
    redis.execute("SET a 0; ACL SETUSER default -psync");
    let proxy_addr = start_proxy(&cluster, &redis, &[HIDE_KEYSPACE_INFO, IGNORE_SELECT]);
    cluster.ctl(&format!("import --from redis://{proxy_addr}"));
    assert_eq!(cluster.ctl("export").lines().count(), 1);
}

#[test]
#[ignore = "needs redis-server"]
fn scan_fails_if_redis_has_a_write_meanwhile() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut redis = RedisServer::start(&cluster, "");
    redis.execute("SET a 9000000; ACL SETUSER default -psync");
    let proxy_addr = start_proxy(&cluster, &redis, &[WRITE_DURING_SCAN]);
    let output = cluster.try_ctl(&format!("import --from redis://{proxy_addr}"));
    assert_contains(&output.stderr, &["read one by one", "stop its writers"]);
    assert_eq!((output.code, &*cluster.ctl("scan")), (6, ""));
}
