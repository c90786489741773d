//! Warnings before a certificate ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::certificates::DAY;
use super::*;

const NODE: &str = "node-1.test.raft.internal";

/// One node that hasn't been started, and the address for its HTTP port.
fn lone_node(authority: &Authority) -> (Cluster, (IpAddr, u16)) {
    let cluster = certified(&Shape { nodes: 1, ..SHAPE }, authority, "require");
    let address = (cluster.address(1).0, cluster.another_port());
    (cluster, address)
}

fn start(cluster: &mut Cluster, (host, port): (IpAddr, u16)) {
    cluster.start_node_with(1, &["--set", &format!("Node.A.Http={host}:{port}")]);
    wait_until("the node to be ready", || {
        http((host, port), "GET /readyz", "").contains("can serve clients")
    });
}

pub(super) fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).expect("it is later").as_secs()
}

#[test]
fn the_end_of_an_intermediate_ca_is_warned_of_and_then_the_node_is_not_ready() {
    let root = Authority::new("root");
    let (mut cluster, address) = lone_node(&root);
    let directory = cluster.directory().join("tls");
    let certify_until = |end| {
        let intermediate = Authority::until("intermediate", end, Some(&root));
        let mut issued = intermediate.issue(NODE, 1);
        issued.certificate += &intermediate.pem();
        issued.write(&directory, "node-1");
    };
    let end = SystemTime::now() + 9 * DAY + DAY / 2;
    certify_until(end);
    start(&mut cluster, address);
    let (code, health) = try_ctl(&cluster, "health --json");
    assert!(code == 1 && health.contains("\"certificate_ends\""), "{health}");
    assert!(health.contains("node-1.pem: its intermediate CA expires in 9 days"), "{health}");
    cluster.node(1).wait_for_output(" certificate_ends ");
    let metric = format!("raft_certificate_end_timestamp_seconds{{node=\"1\"}} {}\n", seconds(end));
    for page in [http(address, "GET /metrics", ""), ctl(&cluster, "metrics")] {
        assert!(page.contains(&metric), "{page}");
    }

    certify_until(SystemTime::now() - DAY);
    assert!(reload(&mut cluster, 1));
    assert_ne!(try_ctl(&cluster, "ping").0, 0, "no client can connect");
    let ready = http(address, "GET /readyz", "");
    assert!(ready.contains(" 503 ") && ready.contains("intermediate CA has expired"), "{ready}");

    certify_until(SystemTime::now() + 365 * DAY);
    assert!(reload(&mut cluster, 1));
    assert!(http(address, "GET /readyz", "").contains(" 200 "));
    assert!(!try_ctl(&cluster, "health").1.contains("certificate"));
}

#[test]
fn short_lived_certificates_leave_the_cluster_healthy() {
    let authority = Authority::new("CA");
    let (mut cluster, address) = lone_node(&authority);
    let now = SystemTime::now();
    for (name, file) in [(NODE, "node-1"), ("user-alice.test.raft.internal", "client")] {
        let issued = authority.issue_between(name, 1, now - Duration::from_secs(60), now + DAY);
        issued.write(&cluster.directory().join("tls"), file);
    }
    start(&mut cluster, address);
    let (_, health) = try_ctl(&cluster, "health");
    assert!(!health.contains("certificate"), "{health}");
    ctl(&cluster, "tls show");
}

#[test]
fn the_end_of_a_clients_certificate_is_warned_of_on_both_sides() {
    let authority = Authority::new("CA");
    let (mut cluster, address) = lone_node(&authority);
    let end = SystemTime::now() + 9 * DAY + DAY / 2;
    let issued = authority.issue_until("user-alice.test.raft.internal", 7, end);
    issued.write(&cluster.directory().join("tls"), "client");
    start(&mut cluster, address);
    let warning = "client.pem: its certificate expires in 9 days: renew it";
    assert!(ctl(&cluster, "put a 1").contains(warning));
    let (code, health) = try_ctl(&cluster, "health --json");
    assert!(code == 1 && health.contains("\"client_certificate_ends\",\"node\":null"), "{health}");
    let metric = format!("raft_client_certificate_end_timestamp_seconds {}\n", seconds(end));
    assert!(ctl(&cluster, "metrics").contains(&metric));
    let (code, shown) = try_ctl(&cluster, "tls show --json");
    assert!(
        code == 1 && shown.contains("9 days: renew it (`raft-ctl tls renew client`)"),
        "{shown}"
    );

    let mut program = client(&cluster);
    program.put("key", "value").expect("the node serves");
    cluster
        .node(1)
        .wait_for_output("client_certificate_ends detail=\"user-alice.test.raft.internal");
}
