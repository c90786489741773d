//! Tests of TLS between real nodes, and between nodes and clients.

mod client;
mod connection_storm;
mod expiry;
mod external_ca;
mod file_validation;
mod gate;
mod plaintext_fallback;
mod rejections;
mod required;
mod revocation;
mod rotation;
mod users;

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::Options;
use raft_client::tls::{Credentials, TlsFiles};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, WAIT_TIMEOUT, json_string_field, wait_for, wait_until,
};
use raft_test_support::certificates;
use rustix::process::Signal;

use self::certificates::{TestCa, write_private_file};
use self::client::FallbackClient;

const BASE_SPEC: ClusterSpec = ClusterSpec::STABLE_LEADER;

/// Writes the certificates of the nodes, and `client.pem` for the user alice, with serial
/// number 100.
fn write_certificates(cluster: &Cluster, authority: &TestCa) {
    let directory = cluster.directory().join("tls");
    fs::create_dir_all(&directory).expect("failed to create tls/");
    write_private_file(&directory.join("ca.pem"), &authority.pem());
    for id in cluster.ids() {
        let cert = authority.issue(&format!("node-{id}.test.raft.internal"), id.into());
        cert.write(&directory, &format!("node-{id}"));
    }
    authority.issue_client_only("user-alice.test.raft.internal", 100).write(&directory, "client");
}

/// Returns a cluster with the TLS `mode` and certificates issued by `authority`. No node is
/// started.
fn tls_cluster(spec: &ClusterSpec, authority: &TestCa, mode: &str) -> Cluster {
    let cluster = Cluster::new(spec);
    write_certificates(&cluster, authority);
    write_tls_mode(&cluster, mode);
    cluster
}

/// Loads the client credentials from `{name}.pem` and `{name}.key`.
fn load_credentials(cluster: &Cluster, name: &str) -> Credentials {
    let directory = cluster.directory().join("tls");
    let file = |extension: &str| directory.join(format!("{name}.{extension}"));
    let files = TlsFiles { own: Some((file("pem"), file("key"))), ..ca_only_files(cluster) };
    Credentials::load(&files).expect("failed to load the credentials")
}

/// Returns the TLS files of a client that has no certificate.
fn ca_only_files(cluster: &Cluster) -> TlsFiles {
    let ca = cluster.directory().join("tls/ca.pem");
    TlsFiles { ca, own: None, revoked: None, revoked_may_be_missing: true }
}

fn tls_client(cluster: &Cluster) -> FallbackClient {
    // The timeout is long enough for a busy host, but short enough that a starved client fails.
    let options = Options { timeout: Duration::from_secs(15), ..cluster.retrying_options() };
    FallbackClient::new(options, load_credentials(cluster, "client"))
}

/// Sets the TLS mode in raft.ini, without reloading any node.
fn write_tls_mode(cluster: &Cluster, mode: &str) {
    let text = cluster.config();
    let (other_sections, _) = text.split_once("\n[Tls]").unwrap_or((&text, ""));
    let text = format!("{other_sections}\n[Tls]\nMode = {mode}\nDirectory = tls\n");
    cluster.write_config(&text);
}

/// Runs `raft-ctl` in the cluster's directory. Returns its exit code and its combined output.
fn try_ctl(cluster: &Cluster, args: &str) -> (i32, String) {
    let output = cluster.try_ctl(args);
    (output.code, output.combined())
}

#[track_caller]
fn ctl(cluster: &Cluster, args: &str) -> String {
    let (code, output) = try_ctl(cluster, args);
    assert_eq!(code, 0, "{args}: {output}");
    output
}

/// Starts a cluster with TLS and permissions, set up as the manual describes. `client.pem` belongs
/// to an admin.
fn cluster_with_permissions(spec: &ClusterSpec) -> Cluster {
    let mut cluster = Cluster::new(spec);
    write_tls_mode(&cluster, "require");
    ctl(&cluster, "tls init");
    cluster.start_all();
    for command in ["role set root --admin", "user add admin --role root", "user enable admin"] {
        ctl(&cluster, command);
    }
    cluster
}

/// Issues a token for `user`, writes it to the file `token`, and returns its id.
fn issue_token(cluster: &Cluster, user: &str) -> String {
    let output = ctl(cluster, &format!("user token {user} --json"));
    let [token, id] =
        ["token", "id"].map(|name| json_string_field(&output, name).expect("missing JSON key"));
    write_private_file(&cluster.directory().join("token"), &format!("{token}\n"));
    id.to_owned()
}

/// Sends an HTTP request, such as `GET /readyz`. Returns `None` if nothing listens on `address`
/// yet.
fn send_http(address: (IpAddr, u16), request: &str, body: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the read timeout");
    let headers = format!("Host: test\r\nConnection: close\r\nContent-Length: {}", body.len());
    let request = format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("failed to send the request");
    Some(stream)
}

/// Sends an HTTP request and returns the full response.
fn http_request(address: (IpAddr, u16), request: &str, body: &str) -> String {
    let mut stream = wait_for("the HTTP port", || send_http(address, request, body));
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("failed to read the response");
    response
}

/// Makes node `id` reload raft.ini. Returns whether the node accepted the new configuration.
fn try_reload(cluster: &mut Cluster, id: u16) -> bool {
    let node = cluster.node(id);
    // Older releases print an event's name without brackets.
    let count_reloads = |text: &str| {
        let text = text.replace(['[', ']'], " ");
        [" reloaded ", " not_reloaded "].map(|event| text.matches(event).count())
    };
    // SIGHUP would kill a process that hasn't installed its signal handlers yet.
    node.wait_for_output("listening on");
    let before = count_reloads(&node.output());
    node.signal(Signal::HUP);
    wait_for("the node to reload raft.ini", || {
        let after = count_reloads(&node.output());
        (after != before).then_some(after[0] > before[0])
    })
}

/// Changes the TLS mode of all nodes, one at a time.
fn change_mode(cluster: &mut Cluster, mode: &str) {
    change_mode_on(cluster, cluster.ids(), mode);
}

fn change_mode_on(cluster: &mut Cluster, ids: impl IntoIterator<Item = u16>, mode: &str) {
    write_tls_mode(cluster, mode);
    for id in ids {
        // Retry, because connections that the new mode forbids may not have been replaced yet.
        wait_until("the mode to change", || try_reload(cluster, id));
    }
}

/// A background thread that writes continuously and panics if a write fails.
struct WriteLoad {
    should_stop: Arc<AtomicBool>,
    write_count: Arc<AtomicU32>,
    should_reconnect: Arc<AtomicBool>,
    /// Returns whether its last write was encrypted.
    writer: JoinHandle<bool>,
}

impl WriteLoad {
    fn start(mut client: FallbackClient) -> WriteLoad {
        let (should_stop, should_reconnect) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let write_count = Arc::new(AtomicU32::new(0));
        let (stop_flag, reconnect_flag, count) =
            (should_stop.clone(), should_reconnect.clone(), write_count.clone());
        let writer = thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                if reconnect_flag.swap(false, Ordering::Relaxed) {
                    client.disconnect();
                }
                let value = count.load(Ordering::Relaxed).to_string();
                client.put("key", &value).expect("a write failed");
                count.fetch_add(1, Ordering::Relaxed);
            }
            client.uses_tls()
        });
        WriteLoad { should_stop, write_count, should_reconnect, writer }
    }

    /// Waits until some more writes have succeeded.
    fn wait_for_writes(&self) {
        let target = self.write_count.load(Ordering::Relaxed) + 20;
        wait_until("writes", || {
            assert!(!self.writer.is_finished(), "a write has failed");
            self.write_count.load(Ordering::Relaxed) >= target
        });
    }

    /// Makes the client reconnect.
    fn reconnect(&self) {
        self.should_reconnect.store(true, Ordering::Relaxed);
        self.wait_for_writes();
    }

    /// Stops the load. Returns whether the last write was encrypted.
    fn stop(self) -> bool {
        self.should_stop.store(true, Ordering::Relaxed);
        self.writer.join().expect("a write failed")
    }
}

#[test]
fn running_cluster_enables_and_disables_tls_without_failed_requests() {
    let mut cluster = Cluster::start(&BASE_SPEC);
    write_certificates(&cluster, &TestCa::new("CA"));
    let leader_status = cluster.wait_for_leader_status();
    let load = WriteLoad::start(tls_client(&cluster));
    load.wait_for_writes();

    change_mode(&mut cluster, "allow");
    write_tls_mode(&cluster, "require");
    assert!(!try_reload(&mut cluster, 1), "node 1 still has inbound plaintext connections");
    let output = cluster.node(1).output();
    assert!(output.contains("node 2 is connected to this node without TLS"), "{output}");
    assert!(output.contains("Set Mode = prefer on all nodes"), "{output}");
    change_mode(&mut cluster, "prefer");
    load.reconnect();
    change_mode(&mut cluster, "require");
    load.wait_for_writes();
    let plaintext_options = Options { patient: false, ..cluster.client_options([1]) };
    let error = raft_client::Client::new(plaintext_options)
        .status()
        .expect_err("a plaintext client should be rejected");
    assert!(error.to_string().contains("accepts only TLS connections"), "{error}");
    let status = tls_client(&cluster).status().expect("a TLS client should be accepted");
    assert_eq!((status.leader, status.term), (Some(leader_status.node.id), leader_status.term));

    change_mode(&mut cluster, "prefer");
    change_mode(&mut cluster, "allow");
    change_mode(&mut cluster, "off");
    load.reconnect();
    assert!(!load.stop());
    let status = cluster.wait_for_leader_status();
    assert_eq!(
        (status.node, status.term),
        (leader_status.node, leader_status.term),
        "unexpected election"
    );
    cluster.wait_for_convergence();
}

#[test]
fn nodes_enable_tls_while_waiting_to_bootstrap() {
    let mut cluster = tls_cluster(&BASE_SPEC, &TestCa::new("CA"), "allow");
    (1..=2).for_each(|id| cluster.start_node(id));
    // Once both nodes wait only for node 3, they are connected to each other.
    (1..=2).for_each(|id| cluster.node(id).wait_for_output("to bootstrap: node 3 at "));
    change_mode_on(&mut cluster, 1..=2, "prefer");
    change_mode_on(&mut cluster, 1..=2, "require");
    cluster.start_node(3);
    let mut client = tls_client(&cluster);
    wait_for("a write", || client.put("key", "value").ok());
}

#[test]
fn tls_cluster_bootstraps_and_survives_leader_crash() {
    let mut cluster = tls_cluster(&ClusterSpec::default(), &TestCa::new("CA"), "require");
    cluster.start_all();
    let mut client = tls_client(&cluster);
    let put = |client: &mut FallbackClient, value: &str| {
        wait_for("a write", || client.put("key", value).ok());
    };
    put(&mut client, "one");
    // This value spans many TLS records and doesn't fit in one socket write.
    put(&mut client, &"v".repeat(1 << 20));
    let leader = wait_for("a leader", || client.status().ok()?.leader).number();
    cluster.node(leader).kill();
    put(&mut client, "two");
    cluster.start_node(leader);
    let mut restarted_client =
        FallbackClient::new(cluster.client_options([leader]), load_credentials(&cluster, "client"));
    wait_for("the restarted node to catch up", || {
        let (restarted_status, cluster_status) =
            (restarted_client.status().ok()?, client.status().ok()?);
        (restarted_status.applied >= cluster_status.commit && restarted_status.leader.is_some())
            .then_some(())
    });
}
