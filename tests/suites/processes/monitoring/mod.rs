//! Tests of the nodes' HTTP endpoints, and of the alerting rules and the dashboard that use them.

mod events;
mod replica_health;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use raft_ops::metrics::Metric;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, TestVolume, WAIT_TIMEOUT, node_label, repo_path, wait_for, wait_until,
};

use crate::membership::auto_join::{AUTO_JOIN, bootstrap_cluster, kill_and_wipe};
use crate::membership::members::{change_members, node_address, wait_for_identity};

/// A cluster whose nodes serve HTTP.
struct MonitoredCluster {
    cluster: Cluster,
    http_ports: Vec<u16>,
}

impl MonitoredCluster {
    fn start(node_count: u16) -> MonitoredCluster {
        // The leader must be stable, because the tests compare its metrics with the requests sent.
        MonitoredCluster::start_with(&ClusterSpec { node_count, ..ClusterSpec::STABLE_LEADER })
    }

    fn start_with(spec: &ClusterSpec) -> MonitoredCluster {
        let cluster = Cluster::new(spec);
        let http_ports: Vec<u16> = cluster.ids().map(|_| cluster.allocate_port()).collect();
        let mut monitored = MonitoredCluster { http_ports, cluster };
        monitored.cluster.ids().for_each(|id| monitored.start_node(id));
        monitored
    }

    fn start_node(&mut self, id: u16) {
        self.start_node_with(id, &[]);
    }

    fn start_node_with(&mut self, id: u16, args: &[&str]) {
        let (host, _) = self.cluster.address(id);
        let (label, port) = (node_label(id), self.http_ports[usize::from(id) - 1]);
        let http = format!("Node.{label}.Http={host}:{port}");
        self.cluster.start_node_with(id, &[&["--set", &http], args].concat());
    }

    /// Returns the status code and the body, or `None` if the node isn't listening yet.
    fn get(&self, id: u16, target: &str) -> Option<(u16, String)> {
        let (host, _) = self.cluster.address(id);
        let mut stream = TcpStream::connect((host, self.http_ports[usize::from(id) - 1])).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        write!(stream, "GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n")
            .expect("failed to send the request");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("failed to read the response");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
        let status = head.strip_prefix("HTTP/1.1 ").and_then(|rest| rest[..3].parse().ok());
        Some((status.expect("a status code"), body.to_owned()))
    }

    #[track_caller]
    fn get_ok(&self, id: u16, target: &str) -> String {
        let (status, body) = self.get(id, target).expect("the node should be listening");
        assert_eq!(status, 200, "{body}");
        body
    }

    #[track_caller]
    fn wait_until_ready(&self, id: u16) {
        wait_for("the node to be ready", || {
            self.get(id, "/readyz").filter(|(status, _)| *status == 200)
        });
    }
}

/// The value of a sample on a page of metrics.
#[track_caller]
fn sample_value(page: &str, sample: &str) -> f64 {
    let text = page.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    text.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {sample}\n{page}"))
}

#[test]
fn readiness_requires_leader_and_reports_reason() {
    let mut monitored = MonitoredCluster::start(3);
    (1..=3).for_each(|id| monitored.wait_until_ready(id));
    let leader = monitored.cluster.wait_for_leader();
    for id in (1..=3).filter(|id| *id != leader) {
        monitored.cluster.node(id).kill();
    }
    let reason = wait_for("the leader to step down", || {
        let (status, reason) =
            monitored.get(leader, "/readyz").expect("the node should be listening");
        (status == 503).then_some(reason)
    });
    assert_eq!(reason, "not ready: the node knows no leader\n");
    monitored.get_ok(leader, "/livez");
    let page = monitored.get_ok(leader, "/metrics?names=etcd");
    assert_eq!(sample_value(&page, "etcd_server_has_leader"), 0.0);
}

#[test]
fn node_waiting_for_bootstrap_is_live_but_not_ready() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let http_ports = vec![cluster.allocate_port()];
    let mut monitored = MonitoredCluster { http_ports, cluster };
    monitored.start_node(1);
    let (status, reason) = wait_for("the node to have read its data", || {
        monitored.get(1, "/readyz").filter(|(_, reason)| !reason.contains("is reading its data"))
    });
    assert_eq!(status, 503);
    assert!(reason.starts_with("not ready: the cluster waits for node 2 ("), "{reason}");
    monitored.get_ok(1, "/livez");
    assert_eq!(sample_value(&monitored.get_ok(1, "/metrics"), "raft_up{node=\"1\"}"), 1.0);
}

/// With the cluster's id, a stranger could pose as a peer.
#[test]
fn no_page_shows_a_cluster_id() {
    let cluster = bootstrap_cluster(&ClusterSpec { node_count: 1, spare_count: 1, ..AUTO_JOIN });
    let ids = [cluster.wait_for_status(1).cluster.unwrap().to_string(), "7".repeat(32)];
    let http_ports = vec![cluster.allocate_port(), cluster.allocate_port()];
    let mut monitored = MonitoredCluster { http_ports, cluster };
    monitored.cluster.node(1).shut_down();
    monitored.start_node(1);
    monitored.wait_until_ready(1);
    let own_id = format!("Cluster.ClusterId={}", ids[1]);
    let assert_no_id = |monitored: &MonitoredCluster, reason: &str| {
        wait_until(reason, || {
            monitored.get(2, "/readyz").is_some_and(|(_, page)| page.contains(reason))
        });
        for target in ["/livez", "/readyz", "/health", "/metrics", "/metrics?names=etcd", "/"] {
            for node in [1, 2] {
                let (_, page) = monitored.get(node, target).expect("the node should be listening");
                assert!(!ids.iter().any(|id| page.contains(id)), "{target}: {page}");
            }
        }
    };
    // The leader rejects a node that expects another id, and an added node rejects the leader.
    monitored.start_node_with(2, &["--set", &own_id]);
    assert_no_id(&monitored, "its ClusterId isn't that of this cluster");
    monitored.cluster.node(2).kill();
    monitored.start_node_with(2, &["--set", &own_id, "--join"]);
    wait_for_identity(&monitored.cluster, 2);
    change_members(&monitored.cluster, &["add", &node_address(&monitored.cluster, 2), "--no-wait"]);
    assert_no_id(&monitored, "the offered cluster");
}

#[test]
fn restarted_node_reports_replay_progress_until_ready() {
    let mut monitored = MonitoredCluster::start(3);
    monitored.cluster.client().put_until_acked("key", "value");
    monitored.cluster.wait_for_convergence();
    for id in 1..=3 {
        monitored.cluster.node(id).kill();
    }
    // Alone and without this file, the node can't learn which of its entries are committed.
    fs::write(monitored.cluster.data_directory(1).join("lineage"), "").unwrap();
    monitored.start_node(1);
    wait_until("the progress of the replay", || {
        monitored.get(1, "/livez").is_some_and(|(status, body)| {
            assert_eq!(status, 200, "{body}");
            body.starts_with("the node works, and is replaying its log: ")
        })
    });
    monitored.start_node(2);
    monitored.wait_until_ready(1);
    assert_eq!(monitored.get_ok(1, "/livez"), "the node works\n");
}

#[test]
#[ignore = "needs root"]
fn node_with_full_disk_counts_unstored_entries_as_behind() {
    let cluster = Cluster::new(&ClusterSpec::DEFAULT);
    let volume = TestVolume::mount_tmpfs(&cluster.data_directory(1), 96);
    let http_ports = cluster.ids().map(|_| cluster.allocate_port()).collect();
    let mut monitored = MonitoredCluster { http_ports, cluster };
    monitored.cluster.ids().for_each(|id| monitored.start_node(id));
    monitored.wait_until_ready(1);
    monitored.cluster.fill_volume(&volume);
    let mut client = monitored.cluster.client();
    wait_until("node 1 to apply ten entries that it can't store", || {
        client.put_until_acked("greeting", "hello");
        monitored.cluster.status(1).is_some_and(|status| status.applied.0 >= status.durable.0 + 10)
    });
    let behind =
        || sample_value(&monitored.get_ok(1, "/metrics"), "raft_behind_entries{node=\"1\"}");
    assert!(behind() >= 10.0);
    volume.release_space();
    wait_until("node 1 to catch up", || behind() == 0.0);
    monitored.cluster.node(1).kill();
}

#[test]
fn node_serves_clients_if_http_port_is_in_use() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let http_ports = vec![cluster.allocate_port()];
    let _listener =
        TcpListener::bind((cluster.address(1).0, http_ports[0])).expect("the port is free");
    let mut monitored = MonitoredCluster { http_ports, cluster };
    monitored.start_node(1);
    monitored.cluster.node(1).wait_for_output("http_off");
    monitored.cluster.client().put_until_acked("key", "value");
}

#[test]
fn http_metrics_are_superset_of_ctl_metrics() {
    let monitored = MonitoredCluster::start(3);
    (1..=3).for_each(|id| monitored.wait_until_ready(id));
    let leader = monitored.cluster.wait_for_leader();
    let mut client = monitored.cluster.client();
    (0..20).for_each(|n| client.put_until_acked(&format!("key{n}"), "value"));
    // New samples may appear at any time, so fetch the HTTP page second.
    let ctl_metrics = monitored.cluster.ctl(&format!("-n {leader} metrics"));
    let page = monitored.get_ok(leader, "/metrics");
    let mut sample_count = 0;
    for line in ctl_metrics.lines().filter(|line| !line.starts_with("raft_problem")) {
        let sample = line.rsplit_once(' ').expect("a value").0;
        assert!(page.lines().any(|other| other.starts_with(sample)), "{line}\n{page}");
        sample_count += usize::from(!line.starts_with('#'));
    }
    assert!(sample_count > 20, "{ctl_metrics}");
    assert_eq!(sample_value(&page, &format!("raft_keys{{node=\"{leader}\"}}")), 20.0);

    let node_label = format!("node=\"{leader}\"");
    let write_metric =
        format!("raft_request_duration_seconds_count{{kind=\"write\",{node_label}}}");
    assert!(sample_value(&page, &write_metric) >= 20.0);
    assert!(
        sample_value(&page, &format!("raft_commit_duration_seconds_count{{{node_label}}}")) >= 20.0
    );
    assert!(sample_value(&page, &format!("raft_sync_duration_seconds_sum{{{node_label}}}")) > 0.0);
    assert!(sample_value(&page, &format!("process_resident_memory_bytes{{{node_label}}}")) > 1e6);
    let other = leader % 3 + 1;
    let round_trip_metric =
        format!("raft_heartbeat_round_trip_seconds_count{{{node_label},to=\"{other}\"}}");
    // While clients write, a node may need no heartbeats.
    wait_until("a heartbeat", || {
        sample_value(&monitored.get_ok(leader, "/metrics"), &round_trip_metric) > 0.0
    });

    let page = monitored.get_ok(leader, "/metrics?names=etcd");
    for name in [
        "etcd_server_has_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_failed_total",
        "etcd_server_proposals_pending",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "process_resident_memory_bytes",
    ] {
        sample_value(&page, name);
    }
    for name in
        ["etcd_network_peer_round_trip_time_seconds_count", "etcd_network_peer_sent_failures_total"]
    {
        sample_value(&page, &format!("{name}{{To=\"{other}\"}}"));
    }
}

#[test]
fn node_exports_all_its_metrics_in_the_table() {
    let monitored = MonitoredCluster::start(1);
    monitored.wait_until_ready(1);
    let pages = monitored.get_ok(1, "/metrics") + &monitored.get_ok(1, "/metrics?names=etcd");
    for metric in Metric::ALL.iter().filter(|metric| !metric.name.starts_with("raft_gate_")) {
        let is_only_in_ctl = metric.name == Metric::CLIENT_CERTIFICATE_EXPIRY.name;
        assert_ne!(pages.contains(&metric.to_string()), is_only_in_ctl, "{metric}");
    }
}

/// Returns the metric names that occur in `text`, without histogram suffixes.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let metrics = words.filter(|word| word.starts_with("raft_") || word.starts_with("process_"));
    metrics
        .map(|word| {
            let suffixes = ["_bucket", "_sum", "_count"];
            suffixes.iter().find_map(|suffix| word.strip_suffix(suffix)).unwrap_or(word)
        })
        .collect()
}

#[test]
fn rules_and_dashboard_use_only_exported_metrics() {
    let monitored = MonitoredCluster::start(1);
    monitored.wait_until_ready(1);
    let page = monitored.get_ok(1, "/metrics");
    let exported = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let exported: BTreeSet<&str> = exported.collect();
    let directory = repo_path("tools/monitoring");
    for file in ["raft.rules.yml", "dashboard.json"] {
        let text = fs::read_to_string(directory.join(file)).expect("failed to read the file");
        let used = metric_names(&text);
        assert!(used.len() > 5, "{file}: {used:?}");
        // The gate's metric is checked in gate/health.rs.
        let unknown = used.difference(&exported).filter(|name| **name != "raft_gate_writable");
        let unknown: Vec<&&str> = unknown.collect();
        assert!(unknown.is_empty(), "{file}: {unknown:?}");
    }
}

#[test]
fn auto_joined_node_exports_metric_and_is_ready_only_as_voter() {
    const SAMPLE_PREFIX: &str = "raft_auto_join_timestamp_seconds{kind=";
    let mut monitored = MonitoredCluster::start_with(&AUTO_JOIN);
    monitored.cluster.ids().for_each(|id| monitored.wait_until_ready(id));
    assert!(monitored.get_ok(3, "/metrics").contains(&format!("{SAMPLE_PREFIX}\"formed\"")));

    kill_and_wipe(&mut monitored.cluster, 3);
    monitored.start_node(3);
    monitored.wait_until_ready(3);
    // A rollout may now stop the next node.
    monitored.cluster.node(1).kill();
    monitored.cluster.client().put_until_acked("with", "node 3");
    assert!(monitored.get_ok(3, "/metrics").contains(&format!("{SAMPLE_PREFIX}\"joined\"")));

    monitored.cluster.node(3).kill();
    monitored.start_node(3);
    monitored.wait_until_ready(3);
    assert!(!monitored.get_ok(3, "/metrics").contains(SAMPLE_PREFIX));
}

#[test]
fn max_feature_level_and_quarantined_directories_have_metrics() {
    let monitored = MonitoredCluster::start_with(&ClusterSpec {
        extra_settings: "MaxFeatureLevel = 13",
        ..ClusterSpec::SINGLE_NODE
    });
    monitored.wait_until_ready(1);
    let read_metric = |sample| sample_value(&monitored.get_ok(1, "/metrics"), sample);
    let quarantine_metric = r#"raft_set_aside_folders{kind="entries",node="1"}"#;
    assert_eq!(
        [read_metric(r#"raft_max_feature_level{node="1"}"#), read_metric(quarantine_metric)],
        [13.0, 0.0]
    );
    let directory = monitored.cluster.data_directory(1).join("set-aside/entries-from-5-boot-1");
    std::fs::create_dir_all(directory).unwrap();
    wait_for("the directory to be counted", || {
        (read_metric(quarantine_metric) == 1.0).then_some(())
    });
}
