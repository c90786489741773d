//! A node as a service of systemd: what it reports, and the priorities of its log.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use raft_test_cluster::harness::{Cluster, PATIENCE, Shape};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::damage::damage_first_segment;

/// The socket on which systemd would listen.
pub(crate) struct Manager {
    socket: UnixDatagram,
    directory: TempDir,
}

impl Manager {
    pub(crate) fn new() -> Manager {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let socket = UnixDatagram::bind(directory.path().join("notify")).expect("a socket");
        socket.set_read_timeout(Some(PATIENCE)).expect("a time");
        Manager { socket, directory }
    }

    /// The command that starts a program as systemd would, with a watchdog of 100 ms.
    pub(crate) fn start(&self) -> [String; 3] {
        let socket = self.directory.path().join("notify");
        let socket = format!("NOTIFY_SOCKET={}", socket.display());
        ["env".to_owned(), socket, "WATCHDOG_USEC=100000".to_owned()]
    }

    /// Whether nothing is reported for this long.
    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        self.socket.set_read_timeout(Some(time)).expect("a time");
        let is_silent = self.socket.recv(&mut [0; 4096]).is_err();
        self.socket.set_read_timeout(Some(PATIENCE)).expect("a time");
        is_silent
    }

    /// Takes the reports up to the first one that contains `text`, and returns all of them.
    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) -> String {
        let (mut heard, mut buffer) = (String::new(), [0; 4096]);
        loop {
            let length = self.socket.recv(&mut buffer);
            let length = length.unwrap_or_else(|error| panic!("{error}: no {text} in\n{heard}"));
            let report = str::from_utf8(&buffer[..length]).expect("UTF-8");
            heard += report;
            if report.contains(text) {
                return heard;
            }
        }
    }
}

#[test]
fn a_service_is_ready_before_its_cluster_forms_and_reports_what_it_does() {
    let manager = Manager::new();
    let mut cluster = Cluster::new(&Shape { nodes: 2, ..Shape::default() });
    cluster.start_node_under(1, &manager.start().each_ref().map(String::as_str));
    let heard = manager.wait_for("READY=1\n");
    assert_eq!(heard, "STATUS=reading its data\nREADY=1\n");
    manager.wait_for("STATUS=waiting for the other nodes of a new cluster\n");

    cluster.start_node(2);
    let heard = manager.wait_for(" in term ");
    assert!(heard.contains("WATCHDOG_USEC=100000\n"), "{heard}");
    // An idle node feeds the watchdog, too.
    manager.wait_for("WATCHDOG=1\n");
    manager.wait_for("WATCHDOG=1\n");

    cluster.node(1).signal(Signal::HUP);
    manager.wait_for("RELOADING=1\n");
    manager.wait_for("READY=1\n");
    cluster.node(1).signal(Signal::TERM);
    manager.wait_for("STOPPING=1\n");
    assert_eq!(cluster.node(1).wait(), 0);
}

/// Otherwise its host wouldn't finish booting before the others are back.
#[test]
fn a_damaged_node_is_ready_and_unwatched_while_it_waits_for_the_others() {
    let manager = Manager::new();
    let mut cluster = Cluster::start(&Shape::default());
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    damage_first_segment(&mut cluster, 1);
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.start_node_under(1, &manager.start().each_ref().map(String::as_str));
    let heard = manager.wait_for("READY=1\n");
    assert!(heard.contains("STATUS=repairing its data "), "{heard}");
    assert!(heard.contains("WATCHDOG_USEC=0\n"), "{heard}");

    cluster.start_all();
    let heard = manager.wait_for(" in term ");
    assert!(heard.contains("WATCHDOG_USEC=100000\n"), "{heard}");
}

/// Tells a program that its standard error is the journal, and becomes that program.
pub(crate) const JOURNAL: &str =
    "export JOURNAL_STREAM=$(stat -L -c %d:%i /dev/stderr); exec \"$0\" \"$@\"";

#[test]
fn each_line_for_the_journal_begins_with_its_priority() {
    let storage = "StorageClass = InMemoryStorage";
    let mut cluster = Cluster::new(&Shape { nodes: 1, cluster: storage, ..Shape::default() });
    cluster.start_node_under(1, &["/bin/sh", "-c", JOURNAL]);
    cluster.node(1).wait_for_output(" leader ");
    cluster.configure("Wrong = 1");
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_for_output("not_reloaded");
    let output = cluster.node(1).output();
    for (text, priority) in
        [(" leader ", "<6>"), ("all data is lost at a restart", "<4>"), ("not_reloaded", "<3>")]
    {
        let line = output.lines().find(|line| line.contains(text)).expect("it was written");
        assert!(line.starts_with(priority), "{line}");
    }
    cluster.node(1).kill();

    cluster.start_node_under(1, &["/bin/sh", "-c", JOURNAL]);
    assert_eq!(cluster.node(1).wait(), 78);
    let output = cluster.node(1).output();
    assert!(output.contains("Wrong") && output.lines().all(|line| line.starts_with("<3>")));
}
