//! Tests that the watch of a rarely written ("quiet") key resumes at another gate without a
//! "compacted" error, although the node has evicted older revisions from its history. Kubernetes
//! rebuilds a cache for each watch that fails to resume.

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, wait_for};

use super::etcd::{self, EtcdClient};
use super::{Gate, cluster_with_gate};

/// The keys "/quiet" and "/busy", in base64.
const QUIET_KEY: &str = r#""key":"L3F1aWV0""#;
const BUSY_KEY: &str = r#""key":"L2J1c3k=""#;

/// The number of 90 KB values that overflows the history.
const LARGE_UPDATE_COUNT: u32 = 16;

/// A watch of the quiet key, with the options of kube-apiserver.
struct QuietWatch {
    stream: EtcdClient,
    /// The revision of the last message. etcd's Go client resumes after this revision.
    revision: u64,
}

impl QuietWatch {
    fn open_after(revision: u64, gate: &Gate) -> QuietWatch {
        let start_revision = revision + 1;
        let options =
            format!(r#""start_revision":{start_revision},"prev_kv":true,"progress_notify":true"#);
        let mut stream = EtcdClient::connect(gate);
        stream.send("watch", &format!(r#"{{"create_request":{{{QUIET_KEY},{options}}}}}"#));
        stream.wait_for("\"created\"");
        QuietWatch { stream, revision }
    }

    /// Reads notifications until one has reached this revision.
    fn read_until_revision(&mut self, revision: u64) {
        while self.revision < revision {
            self.revision = etcd::parse_revision(&self.stream.wait_for("{"));
        }
    }

    /// Reads notifications until the stream ends, with an empty chunk.
    fn read_to_end(&mut self) {
        loop {
            let line = self.stream.wait_for("");
            if line == "0\r\n" {
                return;
            }
            if line.contains('{') {
                self.revision = etcd::parse_revision(&line);
            }
        }
    }

    /// Resumes at a new gate. The next change must arrive.
    fn assert_resumes(self, cluster: &Cluster) {
        let gate = Gate::start(cluster);
        let mut resumed = QuietWatch::open_after(self.revision, &gate);
        put(&gate, QUIET_KEY);
        loop {
            let message = resumed.stream.wait_for("{");
            assert!(!message.contains("canceled"), "after {}: {message}", self.revision);
            if message.contains("events") {
                return assert_contains(&message, &[QUIET_KEY, "prev_kv"]);
            }
        }
    }
}

/// Sends a put with these JSON fields, and returns its revision.
fn put(gate: &Gate, fields: &str) -> u64 {
    etcd::parse_revision(&EtcdClient::connect(gate).call_until_field(
        "revision",
        "kv/put",
        &format!("{{{fields}}}"),
    ))
}

/// One node with a short history.
const SHORT_HISTORY: ClusterSpec =
    ClusterSpec { extra_settings: "RecentBytes = 1MiB", ..ClusterSpec::SINGLE_NODE };

#[test]
fn quiet_watch_resumes_after_backup_and_restart_of_node_and_gate() {
    let (mut cluster, mut gate) = cluster_with_gate(&SHORT_HISTORY);
    let mut watch = QuietWatch::open_after(put(&gate, QUIET_KEY), &gate);
    put(&gate, BUSY_KEY);
    cluster.ctl("snapshot save --trigger backup.snap");
    // A gate reports only the progress that it has seen. The event of this second watch proves that
    // the gate has seen a later entry.
    let mut busy_watch = EtcdClient::connect(&gate);
    busy_watch.send("watch", &format!(r#"{{"create_request":{{{BUSY_KEY}}}}}"#));
    busy_watch.wait_for("\"created\"");
    put(&gate, BUSY_KEY);
    busy_watch.wait_for("\"events\"");

    gate.process.shut_down();
    watch.read_to_end();
    cluster.node(1).shut_down();
    cluster.start_node(1);
    watch.assert_resumes(&cluster);
}

#[test]
fn quiet_watch_resumes_after_history_overflow_and_gate_kill() {
    let (cluster, mut gate) = cluster_with_gate(&SHORT_HISTORY);
    let first_revision = put(&gate, QUIET_KEY);
    let mut watch = QuietWatch::open_after(first_revision, &gate);
    let large_put = format!(r#"{BUSY_KEY},"value":"{}""#, "AAAA".repeat(30_000));
    let mut update_count = 0;
    wait_for("a notification after each update", || {
        watch.read_until_revision(put(&gate, &large_put));
        update_count += 1;
        (update_count == LARGE_UPDATE_COUNT).then_some(())
    });
    let mut stale_watch = QuietWatch::open_after(first_revision, &gate);
    assert_contains(&stale_watch.stream.wait_for("{"), &["compact_revision"]);

    gate.process.kill();
    watch.assert_resumes(&cluster);
}
