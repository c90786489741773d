//! Tests of etcd's JSON API through the gate while nodes fail, and the client that other tests use
//! for that API. Keys and values are in base64, and error code 14 is gRPC's `UNAVAILABLE`.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, json_string_field, make_leader, wait_for,
    wait_for_more_successes, wait_until,
};

use super::{Gate, cluster_with_gate_flags, kill_leaders, redis_query};

/// "counter" and "leader" in base64.
const COUNTER_KEY: &str = "Y291bnRlcg==";
const LEADER_KEY: &str = "bGVhZGVy";

/// A minimal client of etcd's JSON API, on a persistent HTTP connection.
pub(crate) struct EtcdClient(BufReader<TcpStream>);

impl EtcdClient {
    pub(crate) fn connect(gate: &Gate) -> EtcdClient {
        let stream =
            TcpStream::connect((gate.host, gate.etcd_port)).expect("failed to connect to the gate");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("failed to set the timeout");
        EtcdClient(BufReader::new(stream))
    }

    pub(crate) fn send(&mut self, path: &str, body: &str) {
        self.send_with_headers("", path, body);
    }

    pub(crate) fn send_with_headers(&mut self, headers: &str, path: &str, body: &str) {
        self.send_request(&format!("POST /v3/{path}"), headers, body);
    }

    /// Sends a request to a route such as `GET /health`.
    pub(crate) fn send_request(&mut self, route: &str, headers: &str, body: &str) {
        let (length, host) =
            (body.len(), self.0.get_ref().peer_addr().expect("failed to get the peer address"));
        let head = format!(
            "{route} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {length}\r\n\r\n"
        );
        self.0.get_mut().write_all((head + body).as_bytes()).expect("failed to send the request");
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("failed to read the response");
        assert!(!line.is_empty(), "the gate has closed the connection");
        line
    }

    /// Sends a request and returns the response body.
    pub(crate) fn call(&mut self, path: &str, body: &str) -> String {
        self.send(path, body);
        self.read_response()
    }

    /// Retries a request until the response has the field `name`, since the cluster may not have a
    /// leader yet.
    pub(crate) fn call_until_field(&mut self, name: &str, path: &str, body: &str) -> String {
        wait_for(name, || {
            Some(self.call(path, body))
                .filter(|response| json_string_field(response, name).is_some())
        })
    }

    pub(crate) fn read_response(&mut self) -> String {
        let mut length = 0;
        loop {
            let line = self.read_line();
            if let Some(number) = line.strip_prefix("Content-Length: ") {
                length = number.trim().parse().expect("a number");
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut response = vec![0; length];
        self.0.read_exact(&mut response).expect("failed to read the response");
        String::from_utf8(response).expect("valid UTF-8")
    }

    /// Returns the next message of a stream that contains `text`.
    pub(crate) fn wait_for(&mut self, text: &str) -> String {
        loop {
            let line = self.read_line();
            if line.contains(text) {
                return line;
            }
        }
    }
}

pub(super) fn parse_revision(response: &str) -> u64 {
    let revision =
        json_string_field(response, "revision").and_then(|revision| revision.parse().ok());
    revision.unwrap_or_else(|| panic!("no revision: {response}"))
}

/// The outcomes of one client's writes.
#[derive(Debug, Default)]
struct WriteOutcomes {
    /// The versions that the client has written.
    versions: Vec<u64>,
    /// The number of writes that timed out, and so may have taken effect.
    unknown_count: u64,
}

/// Writes the key in a loop, each time with a compare-and-swap on its version.
fn run_cas_loop(gate: &Gate, acked_writes: &AtomicU64, stop: &AtomicBool) -> WriteOutcomes {
    let mut client = EtcdClient::connect(gate);
    let mut outcomes = WriteOutcomes::default();
    let mut version = 0;
    while !stop.load(Ordering::Relaxed) {
        let compare =
            format!(r#"{{"key":"{COUNTER_KEY}","target":"VERSION","version":"{version}"}}"#);
        let put = format!(r#"{{"request_put":{{"key":"{COUNTER_KEY}","value":"YQ=="}}}}"#);
        let read = format!(r#"{{"request_range":{{"key":"{COUNTER_KEY}"}}}}"#);
        let txn = format!(r#"{{"compare":[{compare}],"success":[{put}],"failure":[{read}]}}"#);
        let response = client.call("kv/txn", &txn);
        if response.contains("\"succeeded\":true") {
            version += 1;
            outcomes.versions.push(version);
            acked_writes.fetch_add(1, Ordering::Relaxed);
        } else if response.contains("\"code\"") {
            assert!(
                response.contains("\"code\":14"),
                "the gate should mask cluster failures: {response}"
            );
            outcomes.unknown_count += u64::from(response.contains("timed out"));
        } else {
            version = json_string_field(&response, "version")
                .map_or(0, |digits| digits.parse().expect("a number"));
        }
    }
    outcomes
}

#[test]
fn etcd_transactions_apply_once_across_leader_kills() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let (acked_writes, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let outcomes = thread::scope(|scope| {
        let spawn_client = || scope.spawn(|| run_cas_loop(&gate, &acked_writes, &stop));
        let clients = [spawn_client(), spawn_client(), spawn_client()];
        kill_leaders(&mut cluster, 3, || wait_for_more_successes(&acked_writes, 100));
        stop.store(true, Ordering::Relaxed);
        clients.map(|client| client.join().expect("the client thread panicked"))
    });
    let versions: Vec<u64> =
        outcomes.iter().flat_map(|outcomes| outcomes.versions.iter().copied()).collect();
    let unknown_count: u64 = outcomes.iter().map(|outcomes| outcomes.unknown_count).sum();
    let distinct: HashSet<&u64> = versions.iter().collect();
    assert_eq!(distinct.len(), versions.len(), "two clients have written the same version");
    let range = format!(r#"{{"key":"{COUNTER_KEY}"}}"#);
    let actual = EtcdClient::connect(&gate).call_until_field("version", "kv/range", &range);
    let actual: u64 = json_string_field(&actual, "version")
        .expect("the key should have been written")
        .parse()
        .expect("a number");
    let min_version = versions.len() as u64;
    assert!(
        (min_version..=min_version + unknown_count).contains(&actual),
        "{actual}, {min_version} and {unknown_count} unknown"
    );
}

#[test]
fn etcd_leases_and_watches_survive_failover() {
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let mut client = EtcdClient::connect(&gate);
    let granted = client.call("lease/grant", r#"{"TTL":"60"}"#);
    let lease = json_string_field(&granted, "ID").expect("the lease should be granted").to_owned();
    let acquired = client.call(
        "kv/txn",
        &format!(
            r#"{{"compare":[{{"key":"{LEADER_KEY}","target":"CREATE","create_revision":"0"}}],
            "success":[{{"request_put":{{"key":"{LEADER_KEY}","value":"YQ==","lease":"{lease}"}}}}]}}"#
        ),
    );
    assert!(acquired.contains("\"succeeded\":true"), "{acquired}");
    let mut watch = EtcdClient::connect(&gate);
    let lock_revision = parse_revision(&acquired);
    watch.send("watch", &watch_request(LEADER_KEY, lock_revision));
    let event = watch.wait_for("\"events\"");
    assert_eq!(
        json_string_field(&event, "mod_revision"),
        Some(lock_revision.to_string().as_str()),
        "{event}"
    );
    assert_eq!(json_string_field(&event, "lease"), Some(lease.as_str()), "{event}");

    // A client can hold a future revision if the cluster has since been restored from a backup.
    let (future_revision, mut future_watch) =
        (lock_revision + 1_000_000, EtcdClient::connect(&gate));
    future_watch.send("watch", &watch_request(LEADER_KEY, future_revision));
    let cancellation = future_watch.wait_for("\"canceled\":true");
    assert!(
        json_string_field(&cancellation, "compact_revision").is_some(),
        "the client should be told to resync: {cancellation}"
    );

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    let keep_alive = wait_for("the next leader", || {
        let keep_alive = client.call("lease/keepalive", &format!(r#"{{"ID":"{lease}"}}"#));
        (!keep_alive.contains("\"code\":14")).then_some(keep_alive)
    });
    assert_eq!(json_string_field(&keep_alive, "TTL"), Some("60"), "{keep_alive}");
    let range = client.call("kv/range", &format!(r#"{{"key":"{LEADER_KEY}"}}"#));
    assert_eq!(json_string_field(&range, "lease"), Some(lease.as_str()), "{range}");
    let revoked = client.call("lease/revoke", &format!(r#"{{"ID":"{lease}"}}"#));
    assert!(parse_revision(&revoked) > lock_revision, "{revoked}");
    let event = watch.wait_for("\"events\"");
    assert!(event.contains("\"type\":\"DELETE\""), "{event}");
    let keep_alive = client.call("lease/keepalive", &format!(r#"{{"ID":"{lease}"}}"#));
    assert_eq!(
        json_string_field(&keep_alive, "TTL"),
        None,
        "the lease should be revoked: {keep_alive}"
    );
}

#[test]
fn gate_recovers_when_its_sessions_are_removed() {
    let (cluster, gate) = cluster_with_gate_flags(&[]);
    let mut client = EtcdClient::connect(&gate);
    put_counter(&mut client);
    let mut admin = cluster.retrying_client();
    let sessions = admin.sessions(b"gate-etcd-").expect("the node should respond").answer;
    assert!(sessions[0].0.starts_with(b"gate-etcd-"), "the gate should have a session");
    for (name, _) in &sessions {
        admin.end_session(name).expect("failed to close the session");
    }
    put_counter(&mut client);
}

fn parse_term(response: &str) -> Option<u64> {
    json_string_field(response, "raft_term").map(|term| term.parse().expect("a number"))
}

/// Builds a request to watch `key` from `start_revision`, or from now on if that is 0.
fn watch_request(key: &str, start_revision: u64) -> String {
    format!(r#"{{"create_request":{{"key":"{key}","start_revision":"{start_revision}"}}}}"#)
}

/// Writes the counter, and returns the response.
fn put_counter(client: &mut EtcdClient) -> String {
    client.call_until_field(
        "revision",
        "kv/put",
        &format!(r#"{{"key":"{COUNTER_KEY}","value":"YQ=="}}"#),
    )
}

#[test]
fn reported_term_never_decreases_across_gates() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let [busy, idle, watch_gate] = [(); 3].map(|()| Gate::start_with(&cluster, &[]));
    let [mut busy, mut idle, mut watch] = [&busy, &idle, &watch_gate].map(EtcdClient::connect);
    let old_term = parse_term(&put_counter(&mut idle));
    watch.send("watch", &watch_request(COUNTER_KEY, 0));
    watch.wait_for("\"created\"");

    make_leader(&cluster, cluster.wait_for_leader() % 3 + 1);
    let new_term = parse_term(&put_counter(&mut busy));
    assert!(new_term > old_term, "{new_term:?} after {old_term:?}");
    let members = idle.call_until_field("raft_term", "cluster/member/list", "{}");
    assert!(parse_term(&members) >= new_term, "{members} after {new_term:?}");
    // An overloaded host may not confirm the term in time.
    wait_for("an event with a term", || {
        let event = watch.wait_for("\"events\"");
        assert!(
            parse_term(&event).is_none() || parse_term(&event) >= new_term,
            "{event} after {new_term:?}"
        );
        put_counter(&mut busy);
        parse_term(&event)
    });

    // A gate that reaches no majority can't know which term other gates have reported.
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    let members = idle.call("cluster/member/list", "{}");
    assert!(members.contains("clientURLs") && parse_term(&members).is_none(), "{members}");
}

#[test]
fn watch_survives_leaderless_period_unless_it_requires_leader() {
    const REQUIRE_LEADER_HEADER: &str = "Grpc-Metadata-hasleader: true\r\n";
    const NO_LEADER_ERROR: &str = r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable"}}"#;
    let (mut cluster, gate) = cluster_with_gate_flags(&[]);
    let [mut client, mut early_watch, mut late_watch, mut from_now_watch, mut strict_watch] =
        [&gate; 5].map(EtcdClient::connect);
    let first_revision = parse_revision(&put_counter(&mut client));
    early_watch.send("watch", &watch_request(COUNTER_KEY, 0));
    early_watch.wait_for("\"created\"");
    strict_watch.send_with_headers(REQUIRE_LEADER_HEADER, "watch", &watch_request(COUNTER_KEY, 0));
    strict_watch.wait_for("\"created\"");

    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    assert_eq!(strict_watch.wait_for("{").trim_end(), NO_LEADER_ERROR);
    assert_eq!(strict_watch.read_line(), "0\r\n", "the stream should end");
    from_now_watch.send("watch", &watch_request(COUNTER_KEY, 0));
    late_watch.send("watch", &watch_request(COUNTER_KEY, first_revision + 1));
    assert_eq!(late_watch.read_line(), "HTTP/1.1 200 OK\r\n");
    // This takes another timeout, after which the first watch has certainly lost its node.
    let mut strict_watch = EtcdClient::connect(&gate);
    strict_watch.send_with_headers(REQUIRE_LEADER_HEADER, "watch", &watch_request(COUNTER_KEY, 0));
    assert_eq!(strict_watch.read_response(), NO_LEADER_ERROR);
    client.send_with_headers(REQUIRE_LEADER_HEADER, "cluster/member/list", "{}");
    assert_eq!(json_string_field(&client.read_response(), "error"), Some("etcdserver: no leader"));

    [1, 2].into_iter().for_each(|id| cluster.start_node(id));
    let missed_put = put_counter(&mut client);
    assert!(late_watch.wait_for("{").contains("\"created\""));
    for watch in [&mut early_watch, &mut late_watch] {
        // A put that has timed out may have taken effect, too.
        let expected = format!("\"mod_revision\":\"{}\"", parse_revision(&missed_put));
        wait_until("the event", || {
            let message = watch.wait_for("{");
            assert!(message.contains("\"events\""), "{message}");
            message.contains(&expected)
        });
    }
    assert!(from_now_watch.wait_for("{").contains("\"created\""));
    let last_revision = parse_revision(&put_counter(&mut client));
    from_now_watch.wait_for(&format!("\"mod_revision\":\"{last_revision}\""));
}

#[test]
fn member_list_includes_leader_and_responding_gate() {
    let (cluster, default_gate) = cluster_with_gate_flags(&[]);
    let mut client = EtcdClient::connect(&default_gate);
    let status = client.call_until_field("leader", "maintenance/status", "{}");
    let members = client.call("cluster/member/list", "{}");
    assert_eq!(
        json_string_field(&status, "leader"),
        json_string_field(&members, "ID"),
        "{status}{members}"
    );
    assert_eq!(
        json_string_field(&status, "member_id"),
        json_string_field(&members, "ID"),
        "{status}{members}"
    );
    assert_eq!(
        json_string_field(&status, "raftTerm"),
        json_string_field(&status, "raft_term"),
        "{status}"
    );

    // Nothing connects to these URLs. The second one is on the leader's host.
    let host = cluster.address(cluster.wait_for_leader()).0;
    let urls = format!("http://gate.invalid:1,http://{host}:1");
    let gate_with_urls = Gate::start_with(&cluster, &["--etcd-urls", &urls]);
    let mut client = EtcdClient::connect(&gate_with_urls);
    let status = client.call_until_field("leader", "maintenance/status", "{}");
    let members = client.call("cluster/member/list", "{}");
    let (_, after_first_member) =
        members.split_once("clientURLs").expect("the list should have members");
    assert_eq!(
        json_string_field(&status, "leader"),
        json_string_field(after_first_member, "ID"),
        "{status}{members}"
    );
}

#[test]
fn redis_and_ctl_writes_keep_history_in_etcd_key_range() {
    // "/a" and "one" in base64; the range has all keys that begin with "/".
    const KEY: &str = r#""key":"L2E=""#;
    const VALUE: &str = r#""value":"b25l""#;
    const RANGE: &str = r#""key":"Lw==","range_end":"MA==""#;
    let (cluster, gate) = cluster_with_gate_flags(&[]);
    let mut etcd = EtcdClient::connect(&gate);
    let put_revision =
        parse_revision(&etcd.call_until_field("revision", "kv/put", &format!("{{{KEY},{VALUE}}}")));
    redis_query::<()>(&mut gate.connect(), "SET /redis value").unwrap();
    redis_query::<u64>(&mut gate.connect(), "HSET /hash field value").unwrap();
    cluster.ctl("put /x value");
    cluster.ctl("del /a");

    let earlier_range = etcd.call("kv/range", &format!(r#"{{{RANGE},"revision":{put_revision}}}"#));
    assert_contains(&earlier_range, &[KEY, VALUE, r#""count":"1""#]);
    let start_revision = put_revision + 1;
    let create = format!(
        r#"{{"create_request":{{{KEY},"prev_kv":true,"start_revision":{start_revision}}}}}"#
    );
    etcd.send("watch", &create);
    assert_contains(&etcd.wait_for("events"), &["DELETE", "prev_kv", VALUE]);
}
