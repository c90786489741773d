//! Tests of the warnings about expiring certificates.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::certificates::DAY;
use super::*;

const NODE_NAME: &str = "node-1.test.raft.internal";

/// Returns a single-node cluster that hasn't been started, and an address for its HTTP listener.
fn single_node_cluster(authority: &TestCa) -> (Cluster, (IpAddr, u16)) {
    let cluster = tls_cluster(&ClusterSpec { node_count: 1, ..BASE_SPEC }, authority, "require");
    let http_addr = (cluster.address(1).0, cluster.allocate_port());
    (cluster, http_addr)
}

fn start_with_http(cluster: &mut Cluster, (host, port): (IpAddr, u16)) {
    cluster.start_node_with(1, &["--set", &format!("Node.A.Http={host}:{port}")]);
    wait_until("the node to be ready", || {
        http_request((host, port), "GET /readyz", "").contains("can serve clients")
    });
}

pub(super) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("the time is after the Unix epoch").as_secs()
}

#[test]
fn expiring_intermediate_ca_warns_then_fails_readiness() {
    let root = TestCa::new("root");
    let (mut cluster, http_addr) = single_node_cluster(&root);
    let directory = cluster.directory().join("tls");
    let issue_chain_until = |expiry| {
        let intermediate = TestCa::valid_until("intermediate", expiry, Some(&root));
        let mut cert = intermediate.issue(NODE_NAME, 1);
        cert.certificate += &intermediate.pem();
        cert.write(&directory, "node-1");
    };
    let expiry = SystemTime::now() + 9 * DAY + DAY / 2;
    issue_chain_until(expiry);
    start_with_http(&mut cluster, http_addr);
    let (code, health) = try_ctl(&cluster, "health --json");
    assert!(code == 1 && health.contains("\"certificate_ends\""), "{health}");
    assert!(health.contains("node-1.pem: its intermediate CA expires in 9 days"), "{health}");
    cluster.node(1).wait_for_output("[certificate_ends]");
    let metric =
        format!("raft_certificate_end_timestamp_seconds{{node=\"1\"}} {}\n", unix_seconds(expiry));
    for metrics in [http_request(http_addr, "GET /metrics", ""), ctl(&cluster, "metrics")] {
        assert!(metrics.contains(&metric), "{metrics}");
    }

    issue_chain_until(SystemTime::now() - DAY);
    assert!(try_reload(&mut cluster, 1));
    assert_ne!(try_ctl(&cluster, "ping").0, 0, "no client can connect");
    let readiness = http_request(http_addr, "GET /readyz", "");
    assert!(
        readiness.contains(" 503 ") && readiness.contains("intermediate CA has expired"),
        "{readiness}"
    );

    issue_chain_until(SystemTime::now() + 365 * DAY);
    assert!(try_reload(&mut cluster, 1));
    assert!(http_request(http_addr, "GET /readyz", "").contains(" 200 "));
    assert!(!try_ctl(&cluster, "health").1.contains("certificate"));
}

#[test]
fn short_lived_certificates_leave_the_cluster_healthy() {
    let authority = TestCa::new("CA");
    let (mut cluster, http_addr) = single_node_cluster(&authority);
    let now = SystemTime::now();
    for (name, file) in [(NODE_NAME, "node-1"), ("user-alice.test.raft.internal", "client")] {
        let cert = authority.issue_between(name, 1, now - Duration::from_secs(60), now + DAY);
        cert.write(&cluster.directory().join("tls"), file);
    }
    start_with_http(&mut cluster, http_addr);
    let (_, health) = try_ctl(&cluster, "health");
    assert!(!health.contains("certificate"), "{health}");
    ctl(&cluster, "tls show");
}

#[test]
fn client_and_node_both_warn_of_expiring_client_certificate() {
    let authority = TestCa::new("CA");
    let (mut cluster, http_addr) = single_node_cluster(&authority);
    let expiry = SystemTime::now() + 9 * DAY + DAY / 2;
    let cert = authority.issue_until("user-alice.test.raft.internal", 7, expiry);
    cert.write(&cluster.directory().join("tls"), "client");
    start_with_http(&mut cluster, http_addr);
    let warning = "client.pem: its certificate expires in 9 days: renew it";
    assert!(ctl(&cluster, "put a 1").contains(warning));
    let (code, health) = try_ctl(&cluster, "health --json");
    assert!(code == 1 && health.contains("\"client_certificate_ends\",\"node\":null"), "{health}");
    let metric =
        format!("raft_client_certificate_end_timestamp_seconds {}\n", unix_seconds(expiry));
    assert!(ctl(&cluster, "metrics").contains(&metric));
    let (code, output) = try_ctl(&cluster, "tls show --json");
    assert!(
        code == 1 && output.contains("9 days: renew it (`raft-ctl tls renew client`)"),
        "{output}"
    );

    let mut client = tls_client(&cluster);
    client.put("key", "value").expect("the write failed");
    cluster.node(1).wait_for_event("client_certificate_ends", " user-alice.test.raft.internal");
}
