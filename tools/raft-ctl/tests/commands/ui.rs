//! Tests the reports of `raft-ctl ui`, without a browser.

use std::io::{self, Write};
use std::net::TcpStream;

use raft_test_support::process::Process;
use raft_test_support::wait::{WAIT_TIMEOUT, wait_for};
use raft_wire::{AdminRequest, RequestBody};
use serde_json::Value;

use crate::support::{FakeCluster, NodeBehavior, raft_ctl_command, voter};

fn get_json(address: &str, path: &str, secret: &str) -> Value {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let headers = format!("Host: {address}\r\nAuthorization: Bearer {secret}\r\n");
    socket.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
    let response = io::read_to_string(socket).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Runs `ui --node 1` until it has published a report, and returns that report.
fn report_for_node_1(node: &FakeCluster) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = node.endpoint();
    let args = ["-e", &endpoint, "--node", "1", "--timeout", "60s", "--json", "ui"];
    let ui = Process::start(raft_ctl_command(&args), "raft-ctl", directory.path().join("output"));
    let link = wait_for("the link", || {
        ui.output().lines().find_map(|line| serde_json::from_str::<Value>(line).ok())
    });
    let url = link["url"].as_str().unwrap();
    let (address, ticket) = url.strip_prefix("http://").unwrap().split_once("/#").unwrap();
    let login = get_json(address, "/api/enter", ticket);
    get_json(address, "/api/live", login["token"].as_str().unwrap())["report"].take()
}

/// Starts node 1, which leads, and node 2, which knows no leader. Node 1 denies access to its load,
/// so the UI doesn't request events, which the fake lacks.
fn start_two_nodes() -> [FakeCluster; 2] {
    let peer = FakeCluster::with_snapshots(2, NodeBehavior::Leaderless, Vec::new());
    [FakeCluster::with_peers(NodeBehavior::PermissionDenied, &[voter(2, 2, peer.port)]), peer]
}

#[test]
fn ui_with_node_lists_one_node_and_judges_health_from_all_members() {
    let [node, _peer] = start_two_nodes();
    let report = report_for_node_1(&node);
    for list in [&report["status"]["nodes"], &report["contacts"], &report["load"]] {
        assert_eq!(list.as_array().unwrap().len(), 1, "{report}");
        assert_eq!(list[0]["id"], 1, "{report}");
    }
    assert_eq!(report["voters_up"], 2, "{report}");

    // Only a request to node 2 can reveal that it isn't the member's incarnation.
    let peer = FakeCluster::with_snapshots(2, NodeBehavior::Leaderless, Vec::new());
    let node = FakeCluster::with_peers(NodeBehavior::PermissionDenied, &[voter(2, 7, peer.port)]);
    let report = report_for_node_1(&node);
    let mut reasons = report["reasons"].as_array().unwrap().iter();
    assert!(reasons.any(|reason| reason["code"] == "data_lost" && reason["node"] == 2), "{report}");
}

#[test]
fn ui_with_node_queries_the_status_once_per_report() {
    let [node, _peer] = start_two_nodes();
    report_for_node_1(&node);
    // The last request of each report is for the archive's age.
    let ends_report = |body: &RequestBody| match body {
        RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
            matches!(AdminRequest::decode(query), Ok(AdminRequest::Archive))
        }
        _ => false,
    };
    let requests = node.requests();
    let end = requests.iter().position(|request| ends_report(&request.body)).unwrap();
    let statuses = requests[..end].iter().filter(|request| request.body == RequestBody::Status);
    assert_eq!(statuses.count(), 1, "{requests:?}");
}
