//! Tests of a node as a systemd service: its notifications and the priorities of its log lines.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::storage::corruption::corrupt_first_segment;

/// A mock of systemd's notification socket.
pub(crate) struct MockSystemd {
    socket: UnixDatagram,
    directory: TempDir,
}

impl MockSystemd {
    pub(crate) fn new() -> MockSystemd {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let socket =
            UnixDatagram::bind(directory.path().join("notify")).expect("failed to bind the socket");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        MockSystemd { socket, directory }
    }

    /// The command that starts a program as systemd would, with a watchdog of 100 ms.
    pub(crate) fn wrapper_command(&self) -> [String; 3] {
        let socket = self.directory.path().join("notify");
        let socket = format!("NOTIFY_SOCKET={}", socket.display());
        ["env".to_owned(), socket, "WATCHDOG_USEC=100000".to_owned()]
    }

    /// Returns whether no notification arrives within `duration`.
    pub(crate) fn is_silent_for(&self, duration: Duration) -> bool {
        self.socket.set_read_timeout(Some(duration)).expect("failed to set the timeout");
        let is_silent = self.socket.recv(&mut [0; 4096]).is_err();
        self.socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        is_silent
    }

    /// Receives notifications until one contains `text`, and returns all of them.
    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) -> String {
        let (mut received, mut buffer) = (String::new(), [0; 4096]);
        loop {
            let length = self.socket.recv(&mut buffer);
            let length = length.unwrap_or_else(|error| panic!("{error}: no {text} in\n{received}"));
            let notification = str::from_utf8(&buffer[..length]).expect("valid UTF-8");
            received += notification;
            if notification.contains(text) {
                return received;
            }
        }
    }
}

#[test]
fn service_is_ready_before_bootstrap_and_reports_status() {
    let systemd = MockSystemd::new();
    let mut cluster = Cluster::new(&ClusterSpec { node_count: 2, ..ClusterSpec::default() });
    cluster.start_node_with_wrapper(1, &systemd.wrapper_command().each_ref().map(String::as_str));
    let received = systemd.wait_for("READY=1\n");
    assert_eq!(received, "STATUS=reading its data\nREADY=1\n");
    systemd.wait_for("STATUS=waiting for the other nodes of a new cluster\n");

    cluster.start_node(2);
    let received = systemd.wait_for(" in term ");
    assert!(received.contains("WATCHDOG_USEC=100000\n"), "{received}");
    // An idle node feeds the watchdog, too.
    systemd.wait_for("WATCHDOG=1\n");
    systemd.wait_for("WATCHDOG=1\n");

    cluster.node(1).signal(Signal::HUP);
    systemd.wait_for("RELOADING=1\n");
    systemd.wait_for("READY=1\n");
    cluster.node(1).signal(Signal::TERM);
    systemd.wait_for("STOPPING=1\n");
    assert_eq!(cluster.node(1).wait(), 0);
}

/// The node must report readiness, or its host wouldn't finish booting until its peers are back.
#[test]
fn node_waiting_for_repair_is_ready_with_watchdog_disabled() {
    let systemd = MockSystemd::new();
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    corrupt_first_segment(&mut cluster, 1);
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.start_node_with_wrapper(1, &systemd.wrapper_command().each_ref().map(String::as_str));
    let received = systemd.wait_for("READY=1\n");
    assert!(received.contains("STATUS=repairing its data "), "{received}");
    assert!(received.contains("WATCHDOG_USEC=0\n"), "{received}");

    cluster.start_all();
    let received = systemd.wait_for(" in term ");
    assert!(received.contains("WATCHDOG_USEC=100000\n"), "{received}");
}

/// A shell script that marks standard error as the systemd journal and then executes its arguments.
pub(crate) const JOURNAL_WRAPPER: &str =
    "export JOURNAL_STREAM=$(stat -L -c %d:%i /dev/stderr); exec \"$0\" \"$@\"";

#[test]
fn journal_lines_start_with_priority() {
    let storage = "StorageClass = InMemoryStorage";
    let mut cluster = Cluster::new(&ClusterSpec {
        node_count: 1,
        extra_settings: storage,
        ..ClusterSpec::default()
    });
    cluster.start_node_with_wrapper(1, &["/bin/sh", "-c", JOURNAL_WRAPPER]);
    cluster.node(1).wait_for_output(" leader ");
    cluster.append_config("Wrong = 1");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("not_reloaded");
    let output = cluster.node(1).output();
    // The syslog priorities are 6 (info), 4 (warning) and 3 (error).
    for (text, priority) in
        [(" leader ", "<6>"), ("all data is lost at a restart", "<4>"), ("not_reloaded", "<3>")]
    {
        let line =
            output.lines().find(|line| line.contains(text)).expect("the log should have the line");
        assert!(line.starts_with(priority), "{line}");
    }
    cluster.node(1).kill();

    cluster.start_node_with_wrapper(1, &["/bin/sh", "-c", JOURNAL_WRAPPER]);
    assert_eq!(cluster.node(1).wait(), 78);
    let output = cluster.node(1).output();
    assert!(output.contains("Wrong") && output.lines().all(|line| line.starts_with("<3>")));
}
