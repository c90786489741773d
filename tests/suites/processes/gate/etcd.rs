//! Clients of etcd's JSON API use a cluster through the gate, while its nodes fail.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, field, lead, wait_for, wait_for_more, wait_until,
};

use super::{Gate, ask, kill_leaders, start};

/// "counter" and "leader" in base64.
const COUNTER: &str = "Y291bnRlcg==";
const LEADER: &str = "bGVhZGVy";

/// A connection that stays open between requests.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn connect(gate: &Gate) -> Client {
        let stream = TcpStream::connect((gate.host, gate.etcd_port)).expect("the gate accepts it");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("the time isn't zero");
        Client(BufReader::new(stream))
    }

    pub(crate) fn send(&mut self, path: &str, body: &str) {
        self.send_with("", path, body);
    }

    pub(crate) fn send_with(&mut self, headers: &str, path: &str, body: &str) {
        self.request(&format!("POST /v3/{path}"), headers, body);
    }

    /// Sends a request to a route such as `GET /health`.
    pub(crate) fn request(&mut self, route: &str, headers: &str, body: &str) {
        let (length, host) = (body.len(), self.0.get_ref().peer_addr().expect("it is connected"));
        let head = format!(
            "{route} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {length}\r\n\r\n"
        );
        self.0.get_mut().write_all((head + body).as_bytes()).expect("the gate reads it");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the gate goes on");
        assert!(!line.is_empty(), "the gate has closed the connection");
        line
    }

    /// The answer to a request.
    pub(crate) fn ask(&mut self, path: &str, body: &str) -> String {
        self.send(path, body);
        self.answer()
    }

    /// The first answer that has this field. Until then the cluster may lack a leader.
    pub(crate) fn ask_for(&mut self, name: &str, path: &str, body: &str) -> String {
        wait_for(name, || Some(self.ask(path, body)).filter(|it| field(it, name).is_some()))
    }

    pub(crate) fn answer(&mut self) -> String {
        let mut length = 0;
        loop {
            let line = self.line();
            if let Some(number) = line.strip_prefix("Content-Length: ") {
                length = number.trim().parse().expect("a number");
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut answer = vec![0; length];
        self.0.read_exact(&mut answer).expect("the whole answer comes");
        String::from_utf8(answer).expect("it is JSON")
    }

    /// The next message of a watch that contains this text.
    pub(crate) fn wait_for(&mut self, text: &str) -> String {
        loop {
            let line = self.line();
            if line.contains(text) {
                return line;
            }
        }
    }
}

pub(super) fn revision(answer: &str) -> u64 {
    let revision = field(answer, "revision").and_then(|revision| revision.parse().ok());
    revision.unwrap_or_else(|| panic!("no revision: {answer}"))
}

/// What came of the changes of one client.
#[derive(Debug, Default)]
struct Counts {
    /// The versions that the client has written.
    written: Vec<u64>,
    unknown: u64,
}

/// Writes the key as often as possible, each time on the condition that nobody else has.
fn count_up(gate: &Gate, written: &AtomicU64, stop: &AtomicBool) -> Counts {
    let mut client = Client::connect(gate);
    let mut counts = Counts::default();
    let mut version = 0;
    while !stop.load(Ordering::Relaxed) {
        let compare = format!(r#"{{"key":"{COUNTER}","target":"VERSION","version":"{version}"}}"#);
        let put = format!(r#"{{"request_put":{{"key":"{COUNTER}","value":"YQ=="}}}}"#);
        let read = format!(r#"{{"request_range":{{"key":"{COUNTER}"}}}}"#);
        let txn = format!(r#"{{"compare":[{compare}],"success":[{put}],"failure":[{read}]}}"#);
        let answer = client.ask("kv/txn", &txn);
        if answer.contains("\"succeeded\":true") {
            version += 1;
            counts.written.push(version);
            written.fetch_add(1, Ordering::Relaxed);
        } else if answer.contains("\"code\"") {
            assert!(
                answer.contains("\"code\":14"),
                "it hides what happens to the cluster: {answer}"
            );
            counts.unknown += u64::from(answer.contains("timed out"));
        } else {
            version = field(&answer, "version").map_or(0, |it| it.parse().expect("a number"));
        }
    }
    counts
}

#[test]
fn transactions_of_etcd_clients_take_effect_once_while_leaders_are_killed() {
    let (mut cluster, gate) = start(&[]);
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let counts = thread::scope(|scope| {
        let count = || scope.spawn(|| count_up(&gate, &written, &stop));
        let clients = [count(), count(), count()];
        kill_leaders(&mut cluster, 3, || wait_for_more(&written, 100));
        stop.store(true, Ordering::Relaxed);
        clients.map(|client| client.join().expect("every answer was one that the gate may give"))
    });
    let all: Vec<u64> = counts.iter().flat_map(|counts| counts.written.iter().copied()).collect();
    let unknown: u64 = counts.iter().map(|counts| counts.unknown).sum();
    let distinct: HashSet<&u64> = all.iter().collect();
    assert_eq!(distinct.len(), all.len(), "two clients have written the same version");
    let range = format!(r#"{{"key":"{COUNTER}"}}"#);
    let found = Client::connect(&gate).ask_for("version", "kv/range", &range);
    let found: u64 = field(&found, "version").expect("it was written").parse().expect("a number");
    let least = all.len() as u64;
    assert!((least..=least + unknown).contains(&found), "{found}, {least} and {unknown} unknown");
}

#[test]
fn leases_and_watches_of_etcd_clients_survive_the_leader() {
    let (mut cluster, gate) = start(&[]);
    let mut client = Client::connect(&gate);
    let granted = client.ask("lease/grant", r#"{"TTL":"60"}"#);
    let lease = field(&granted, "ID").expect("it was granted").to_owned();
    let taken = client.ask(
        "kv/txn",
        &format!(
            r#"{{"compare":[{{"key":"{LEADER}","target":"CREATE","create_revision":"0"}}],
            "success":[{{"request_put":{{"key":"{LEADER}","value":"YQ==","lease":"{lease}"}}}}]}}"#
        ),
    );
    assert!(taken.contains("\"succeeded\":true"), "{taken}");
    let mut watch = Client::connect(&gate);
    let from = revision(&taken);
    watch.send("watch", &watch_of(LEADER, from));
    let event = watch.wait_for("\"events\"");
    assert_eq!(field(&event, "mod_revision"), Some(from.to_string().as_str()), "{event}");
    assert_eq!(field(&event, "lease"), Some(lease.as_str()), "{event}");

    // A client knows such a revision if the cluster was restored from a backup since.
    let (later, mut ahead) = (from + 1_000_000, Client::connect(&gate));
    ahead.send("watch", &watch_of(LEADER, later));
    let end = ahead.wait_for("\"canceled\":true");
    assert!(field(&end, "compact_revision").is_some(), "it must read the state again: {end}");

    let leader = cluster.wait_for_leader();
    cluster.node(leader).kill();
    let kept = wait_for("the next leader", || {
        let kept = client.ask("lease/keepalive", &format!(r#"{{"ID":"{lease}"}}"#));
        (!kept.contains("\"code\":14")).then_some(kept)
    });
    assert_eq!(field(&kept, "TTL"), Some("60"), "{kept}");
    let found = client.ask("kv/range", &format!(r#"{{"key":"{LEADER}"}}"#));
    assert_eq!(field(&found, "lease"), Some(lease.as_str()), "{found}");
    let revoked = client.ask("lease/revoke", &format!(r#"{{"ID":"{lease}"}}"#));
    assert!(revision(&revoked) > from, "{revoked}");
    let event = watch.wait_for("\"events\"");
    assert!(event.contains("\"type\":\"DELETE\""), "{event}");
    let kept = client.ask("lease/keepalive", &format!(r#"{{"ID":"{lease}"}}"#));
    assert_eq!(field(&kept, "TTL"), None, "the lease has ended: {kept}");
}

#[test]
fn a_gate_goes_on_when_the_cluster_has_forgotten_its_sessions() {
    let (cluster, gate) = start(&[]);
    let mut client = Client::connect(&gate);
    put_counter(&mut client);
    let mut admin = cluster.patient_client();
    let sessions = admin.sessions(b"gate-etcd-").expect("the cluster answers").answer;
    assert!(sessions[0].0.starts_with(b"gate-etcd-"), "the gate has a session");
    for (name, _) in &sessions {
        admin.end_session(name).expect("the cluster answers");
    }
    put_counter(&mut client);
}

fn term(answer: &str) -> Option<u64> {
    field(answer, "raft_term").map(|term| term.parse().expect("a number"))
}

/// A request to watch a key; 0 is from now on.
fn watch_of(key: &str, from: u64) -> String {
    format!(r#"{{"create_request":{{"key":"{key}","start_revision":"{from}"}}}}"#)
}

/// Writes the counter, and returns the answer.
fn put_counter(client: &mut Client) -> String {
    client.ask_for("revision", "kv/put", &format!(r#"{{"key":"{COUNTER}","value":"YQ=="}}"#))
}

#[test]
fn no_gate_tells_a_lower_term_than_another_one_has_told() {
    let mut cluster = Cluster::elected(&Shape::default());
    let [busy, idle, watching] = [(); 3].map(|()| Gate::start_with(&cluster, &[]));
    let [mut busy, mut idle, mut watch] = [&busy, &idle, &watching].map(Client::connect);
    let before = term(&put_counter(&mut idle));
    watch.send("watch", &watch_of(COUNTER, 0));
    watch.wait_for("\"created\"");

    lead(&cluster, cluster.wait_for_leader() % 3 + 1);
    let told = term(&put_counter(&mut busy));
    assert!(told > before, "{told:?} after {before:?}");
    let members = idle.ask_for("raft_term", "cluster/member/list", "{}");
    assert!(term(&members) >= told, "{members} after {told:?}");
    // An overloaded machine may not confirm the term in time.
    wait_for("an event with a term", || {
        let event = watch.wait_for("\"events\"");
        assert!(term(&event).is_none() || term(&event) >= told, "{event} after {told:?}");
        put_counter(&mut busy);
        term(&event)
    });

    // A gate that reaches no majority can't know what the others have told.
    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    let members = idle.ask("cluster/member/list", "{}");
    assert!(members.contains("clientURLs") && term(&members).is_none(), "{members}");
}

#[test]
fn a_watch_outlives_any_time_without_a_leader_unless_it_requires_one() {
    const HAS_LEADER: &str = "Grpc-Metadata-hasleader: true\r\n";
    const NO_LEADER: &str = r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable"}}"#;
    let (mut cluster, gate) = start(&[]);
    let [mut client, mut early, mut late, mut from_now, mut strict] =
        [&gate; 5].map(Client::connect);
    let first = revision(&put_counter(&mut client));
    early.send("watch", &watch_of(COUNTER, 0));
    early.wait_for("\"created\"");
    strict.send_with(HAS_LEADER, "watch", &watch_of(COUNTER, 0));
    strict.wait_for("\"created\"");

    [1, 2].into_iter().for_each(|id| cluster.node(id).kill());
    assert_eq!(strict.wait_for("{").trim_end(), NO_LEADER);
    assert_eq!(strict.line(), "0\r\n", "the answer ends");
    from_now.send("watch", &watch_of(COUNTER, 0));
    late.send("watch", &watch_of(COUNTER, first + 1));
    assert_eq!(late.line(), "HTTP/1.1 200 OK\r\n");
    // This takes another timeout, after which the first watch has certainly lost its node.
    let mut strict = Client::connect(&gate);
    strict.send_with(HAS_LEADER, "watch", &watch_of(COUNTER, 0));
    assert_eq!(strict.answer(), NO_LEADER);
    client.send_with(HAS_LEADER, "cluster/member/list", "{}");
    assert_eq!(field(&client.answer(), "error"), Some("etcdserver: no leader"));

    [1, 2].into_iter().for_each(|id| cluster.start_node(id));
    let missed = put_counter(&mut client);
    assert!(late.wait_for("{").contains("\"created\""));
    for watch in [&mut early, &mut late] {
        // A put that has timed out may have taken effect, too.
        let expected = format!("\"mod_revision\":\"{}\"", revision(&missed));
        wait_until("the event", || {
            let message = watch.wait_for("{");
            assert!(message.contains("\"events\""), "{message}");
            message.contains(&expected)
        });
    }
    assert!(from_now.wait_for("{").contains("\"created\""));
    let last = revision(&put_counter(&mut client));
    from_now.wait_for(&format!("\"mod_revision\":\"{last}\""));
}

#[test]
fn the_leader_and_the_gate_that_answers_are_members() {
    let (cluster, alone) = start(&[]);
    let mut client = Client::connect(&alone);
    let status = client.ask_for("leader", "maintenance/status", "{}");
    let members = client.ask("cluster/member/list", "{}");
    assert_eq!(field(&status, "leader"), field(&members, "ID"), "{status}{members}");
    assert_eq!(field(&status, "member_id"), field(&members, "ID"), "{status}{members}");
    assert_eq!(field(&status, "raftTerm"), field(&status, "raft_term"), "{status}");

    // Nothing connects to these. The second one is on the leader's host.
    let host = cluster.address(cluster.wait_for_leader()).0;
    let urls = format!("http://gate.invalid:1,http://{host}:1");
    let listed = Gate::start_with(&cluster, &["--etcd-urls", &urls]);
    let mut client = Client::connect(&listed);
    let status = client.ask_for("leader", "maintenance/status", "{}");
    let members = client.ask("cluster/member/list", "{}");
    let (_, second) = members.split_once("clientURLs").expect("there are two");
    assert_eq!(field(&status, "leader"), field(second, "ID"), "{status}{members}");
}

#[test]
fn changes_by_redis_clients_and_operators_have_history_among_the_keys_of_etcd() {
    // "/a" and "one" in base64; the range has all keys that begin with "/".
    const KEY: &str = r#""key":"L2E=""#;
    const VALUE: &str = r#""value":"b25l""#;
    const RANGE: &str = r#""key":"Lw==","range_end":"MA==""#;
    let (cluster, gate) = start(&[]);
    let mut etcd = Client::connect(&gate);
    let written = revision(&etcd.ask_for("revision", "kv/put", &format!("{{{KEY},{VALUE}}}")));
    ask::<()>(&mut gate.connect(), "SET /redis value").unwrap();
    ask::<u64>(&mut gate.connect(), "HSET /hash field value").unwrap();
    cluster.ctl("put /x value");
    cluster.ctl("del /a");

    let earlier = etcd.ask("kv/range", &format!(r#"{{{RANGE},"revision":{written}}}"#));
    assert_contains(&earlier, &[KEY, VALUE, r#""count":"1""#]);
    let from = written + 1;
    let create =
        format!(r#"{{"create_request":{{{KEY},"prev_kv":true,"start_revision":{from}}}}}"#);
    etcd.send("watch", &create);
    assert_contains(&etcd.wait_for("events"), &["DELETE", "prev_kv", VALUE]);
}
