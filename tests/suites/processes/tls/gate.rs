//! Tests that rotate the token and the certificates of a running gate.

use std::io::{BufRead, BufReader};
use std::time::SystemTime;

use raft_client::tls::{ExpectedPeer, TlsStream};
use redis::Commands;

use super::certificates::DAY;
use super::expiry::unix_seconds;
use super::*;
use crate::gate::Gate;

const SINGLE_NODE: ClusterSpec = ClusterSpec { node_count: 1, ..BASE_SPEC };

impl Gate {
    /// Starts a gate, and waits until it has reached the cluster.
    fn start_and_wait(cluster: &Cluster, flags: &[&str]) -> Gate {
        let mut gate = Gate::start_with(cluster, flags);
        gate.process.wait_for_output("cluster_serves");
        gate
    }

    fn etcd_addr(&self) -> (IpAddr, u16) {
        (self.host, self.etcd_port)
    }

    /// Puts the key `w` as an etcd client does. The value is in base64.
    #[track_caller]
    fn etcd_put(&self, value: &str) {
        let body = format!(r#"{{"key":"dw==","value":"{value}"}}"#);
        let response = http_request(self.etcd_addr(), "POST /v3/kv/put", &body);
        assert!(response.contains(" 200 "), "{response}");
    }
}

#[track_caller]
fn read_until(stream: &mut impl BufRead, text: &str) {
    let mut received = String::new();
    while !received.contains(text) {
        assert_ne!(
            stream.read_line(&mut received).expect("failed to read a line"),
            0,
            "no {text} in {received}"
        );
    }
}

/// Starts a cluster with the user `gate`, whose token is in the file `token`. Also returns the
/// token's id.
fn cluster_with_gate_user() -> (Cluster, String) {
    let cluster = cluster_with_permissions(&SINGLE_NODE);
    ctl(&cluster, "role set all --read-all --write-all");
    ctl(&cluster, "user add gate --role all");
    let token_id = issue_token(&cluster, "gate");
    (cluster, token_id)
}

#[test]
fn gate_uses_new_token_without_restart() {
    let (cluster, old_token_id) = cluster_with_gate_user();
    let gate = Gate::start_and_wait(&cluster, &["--token-file", "token"]);
    let mut redis = gate.connect();
    assert_eq!(redis.incr("n", 1), Ok(1));
    assert_eq!(redis.get("n"), Ok(1));
    let watch =
        send_http(gate.etcd_addr(), "POST /v3/watch", r#"{"create_request":{"key":"dw=="}}"#);
    let mut watch = BufReader::new(watch.expect("the gate listens"));
    read_until(&mut watch, "\"created\":true");
    // In base64, `dw==` is "w", `b25l` is "one" and `dHdv` is "two".
    gate.etcd_put("b25l");
    read_until(&mut watch, "b25l");

    issue_token(&cluster, "gate");
    ctl(&cluster, &format!("user token gate --rm {old_token_id}"));
    assert_eq!(redis.incr("n", 1), Ok(2));
    assert_eq!(redis.get("n"), Ok(2));
    gate.etcd_put("dHdv");
    read_until(&mut watch, "dHdv");
}

#[test]
fn gate_logs_what_sighup_did_and_did_not_reload() {
    let (cluster, _) = cluster_with_gate_user();
    let mut gate = Gate::start_and_wait(&cluster, &["--token-file", "token"]);
    gate.process.signal(Signal::HUP);
    gate.process.wait_for_output(" reloaded ");
    assert!(!gate.process.output().contains("not_reloaded"));

    fs::write(cluster.directory().join("token"), "").expect("failed to write the token");
    cluster.append_config("[Gate]\nMaxClients = 7");
    gate.process.signal(Signal::HUP);
    gate.process.wait_for_output("not_reloaded reason=\"token: a token must have 1 to");
    gate.process.wait_for_output("not_reloaded reason=\"raft.ini has changed");
    assert_eq!(gate.connect().incr("n", 1), Ok(1), "the earlier token stays in use");
}

#[test]
fn gate_picks_up_another_users_certificate() {
    let cluster = cluster_with_permissions(&SINGLE_NODE);
    let gate = Gate::start_and_wait(&cluster, &["--require-login=false"]);
    let mut redis = gate.connect();
    assert_eq!(redis.incr("secret", 1), Ok(1));

    ctl(&cluster, "role set web --read web/ --write web/");
    ctl(&cluster, "user add web --role web");
    ctl(&cluster, "tls issue user-web");
    let file = |name: String| cluster.directory().join("tls").join(name);
    for extension in ["key", "pem"] {
        let [from, to] = ["user-web", "client"].map(|name| file(format!("{name}.{extension}")));
        fs::rename(from, to).expect("failed to rename the file");
    }
    let error = wait_for("the gate to switch to the user web", || {
        redis.incr::<_, _, i64>("secret", 1).err()
    });
    assert_eq!(error.code(), Some("NOPERM"));
    assert_eq!(redis.incr("web/n", 1), Ok(1));
}

#[test]
fn gate_warns_before_its_certificates_expire() {
    let authority = TestCa::new("CA");
    let mut cluster = tls_cluster(&SINGLE_NODE, &authority, "require");
    cluster.start_all();
    let (directory, expiry) = (cluster.directory().join("tls"), SystemTime::now() + 10 * DAY);
    let mut gate = Gate::start_and_wait(&cluster, &[]);
    let fetch_metrics = |gate: &Gate| {
        let redis_metrics = redis::cmd("RAFT.METRICS").query(&mut gate.connect());
        [
            redis_metrics.expect("RAFT.METRICS failed"),
            http_request(gate.etcd_addr(), "GET /metrics", ""),
        ]
    };
    assert!(
        fetch_metrics(&gate)
            .iter()
            .all(|text| text.contains("\nraft_gate_ending_certificates 0\n"))
    );
    authority.issue_until("user-alice.test.raft.internal", 7, expiry).write(&directory, "client");
    gate.process
        .wait_for_output("certificate_ends detail=\"tls/client.pem: its certificate expires");
    let metric =
        format!("raft_gate_client_certificate_end_timestamp_seconds {}\n", unix_seconds(expiry));
    for text in fetch_metrics(&gate) {
        assert!(text.contains(&metric) && text.contains("ending_certificates 1\n"), "{text}");
    }

    authority.issue_until("node-9.test.raft.internal", 8, expiry).write(&directory, "gate");
    let mut gate = Gate::start_and_wait(&cluster, &["--server-cert", "tls/gate.pem"]);
    gate.process.wait_for_output("certificate_ends detail=\"tls/gate.pem: its certificate expires");
    // The project's TLS client accepts only servers whose certificate names a node.
    let expected_peer =
        ExpectedPeer::new(Some("test"), None).expect("the cluster name is a valid DNS name");
    let socket = TcpStream::connect((gate.host, gate.redis_port)).expect("the gate listens");
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the read timeout");
    let mut stream =
        TlsStream::new(load_credentials(&cluster, "client").connect(&expected_peer), socket);
    stream.write_all(b"RAFT.METRICS\r\nQUIT\r\n").expect("failed to send the commands");
    read_until(&mut BufReader::new(stream), &metric.replace("client", "server"));
}
