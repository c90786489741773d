//! The token and the certificates of a gate, while it runs.

use std::io::{BufRead, BufReader};
use std::time::SystemTime;

use raft_client::tls::{Expected, Stream};
use redis::Commands;

use super::certificates::DAY;
use super::ending::seconds;
use super::*;
use crate::gate::Gate;

const LONE: Shape = Shape { nodes: 1, ..SHAPE };

impl Gate {
    /// Starts a gate, and waits until it has reached the cluster.
    fn serving(cluster: &Cluster, flags: &[&str]) -> Gate {
        let mut gate = Gate::start_with(cluster, flags);
        gate.process.wait_for_output("cluster_serves");
        gate
    }

    fn etcd(&self) -> (IpAddr, u16) {
        (self.host, self.etcd_port)
    }

    /// Puts the key `w` as an etcd client does. The value is in base64.
    #[track_caller]
    fn put(&self, value: &str) {
        let body = format!(r#"{{"key":"dw==","value":"{value}"}}"#);
        let response = http(self.etcd(), "POST /v3/kv/put", &body);
        assert!(response.contains(" 200 "), "{response}");
    }
}

#[track_caller]
fn read_until(stream: &mut impl BufRead, text: &str) {
    let mut read = String::new();
    while !read.contains(text) {
        assert_ne!(stream.read_line(&mut read).expect("it goes on"), 0, "no {text} in {read}");
    }
}

/// A cluster with the user `gate`, whose token is in the file `token`. Returns the token's id, too.
fn with_gate_user() -> (Cluster, String) {
    let cluster = with_permissions(&LONE);
    ctl(&cluster, "role set all --read= --write=");
    ctl(&cluster, "user add gate --role all");
    let id = new_token(&cluster, "gate");
    (cluster, id)
}

#[test]
fn a_gate_uses_a_new_token_without_a_restart() {
    let (cluster, old) = with_gate_user();
    let gate = Gate::serving(&cluster, &["--token-file", "token"]);
    let mut redis = gate.connect();
    assert_eq!(redis.incr("n", 1), Ok(1));
    assert_eq!(redis.get("n"), Ok(1));
    let watch = send_http(gate.etcd(), "POST /v3/watch", r#"{"create_request":{"key":"dw=="}}"#);
    let mut watch = BufReader::new(watch.expect("the gate listens"));
    read_until(&mut watch, "\"created\":true");
    gate.put("b25l");
    read_until(&mut watch, "b25l");

    new_token(&cluster, "gate");
    ctl(&cluster, &format!("user token gate --rm {old}"));
    assert_eq!(redis.incr("n", 1), Ok(2));
    assert_eq!(redis.get("n"), Ok(2));
    gate.put("dHdv");
    read_until(&mut watch, "dHdv");
    assert!(!gate.process.output().contains("anonymous_admin"), "its user is no admin");
}

#[test]
fn after_sighup_a_gate_says_what_it_has_loaded_and_what_not() {
    let (cluster, _) = with_gate_user();
    let mut gate = Gate::serving(&cluster, &["--token-file", "token"]);
    gate.process.signal(Signal::HUP);
    gate.process.wait_for_output(" reloaded ");
    assert!(!gate.process.output().contains("not_reloaded"));

    fs::write(cluster.directory().join("token"), "").expect("it is written");
    cluster.configure("[Gate]\nMaxClients = 7");
    gate.process.signal(Signal::HUP);
    gate.process.wait_for_output("not_reloaded reason=\"token: a token has 1 to");
    gate.process.wait_for_output("not_reloaded reason=\"raft.ini has changed");
    assert_eq!(gate.connect().incr("n", 1), Ok(1), "the earlier token stays in use");
}

#[test]
fn a_gate_warns_if_everybody_is_an_admin_and_takes_the_certificate_of_another_user() {
    let cluster = with_permissions(&LONE);
    let closed = Gate::serving(&cluster, &["--require-login"]);
    let mut gate = Gate::serving(&cluster, &[]);
    gate.process.wait_for_output("anonymous_admin user=admin");
    let mut redis = gate.connect();
    assert_eq!(redis.incr("secret", 1), Ok(1));

    ctl(&cluster, "role set web --read web/ --write web/");
    ctl(&cluster, "user add web --role web");
    ctl(&cluster, "tls issue user-web");
    let file = |name: String| cluster.directory().join("tls").join(name);
    for ending in ["key", "pem"] {
        let [from, to] = ["user-web", "client"].map(|name| file(format!("{name}.{ending}")));
        fs::rename(from, to).expect("it is moved");
    }
    let refused = wait_for("the gate to be web", || redis.incr::<_, _, i64>("secret", 1).err());
    assert_eq!(refused.code(), Some("NOPERM"));
    assert_eq!(redis.incr("web/n", 1), Ok(1));
    assert!(!closed.process.output().contains("anonymous_admin"));
}

#[test]
fn a_gate_warns_before_its_certificates_end() {
    let authority = Authority::new("CA");
    let mut cluster = certified(&LONE, &authority, "require");
    cluster.start_all();
    let (directory, end) = (cluster.directory().join("tls"), SystemTime::now() + 10 * DAY);
    let mut gate = Gate::serving(&cluster, &[]);
    let metrics = |gate: &Gate| {
        let redis = redis::cmd("RAFT.METRICS").query(&mut gate.connect());
        [redis.expect("it answers"), http(gate.etcd(), "GET /metrics", "")]
    };
    assert!(metrics(&gate).iter().all(|page| page.contains("\nraft_gate_ending_certificates 0\n")));
    authority.issue_until("user-alice.test.raft.internal", 7, end).write(&directory, "client");
    gate.process
        .wait_for_output("certificate_ends detail=\"tls/client.pem: its certificate expires");
    let metric = format!("raft_gate_client_certificate_end_timestamp_seconds {}\n", seconds(end));
    for page in metrics(&gate) {
        assert!(page.contains(&metric) && page.contains("ending_certificates 1\n"), "{page}");
    }

    authority.issue_until("node-9.test.raft.internal", 8, end).write(&directory, "gate");
    let mut gate = Gate::serving(&cluster, &["--server-cert", "tls/gate.pem"]);
    gate.process.wait_for_output("certificate_ends detail=\"tls/gate.pem: its certificate expires");
    // The client of this project knows only servers with the names of nodes.
    let expected = Expected::new(Some("test"), None).expect("it is a name");
    let socket = TcpStream::connect((gate.host, gate.port)).expect("the gate listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("it can be set");
    let mut stream = Stream::new(credentials(&cluster, "client").call(&expected), socket);
    stream.write_all(b"RAFT.METRICS\r\nQUIT\r\n").expect("it is sent");
    read_until(&mut BufReader::new(stream), &metric.replace("client", "server"));
}
