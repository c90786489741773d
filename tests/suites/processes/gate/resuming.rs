//! A quiet watch resumes at another gate without "compacted", although the history before it is gone.
//! Kubernetes rebuilds a cache for each watch that can't.

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, wait_for};

use super::etcd::{self, Client};
use super::{Gate, cluster_with_gate};

/// The keys "/quiet" and "/busy", in base64.
const QUIET: &str = r#""key":"L3F1aWV0""#;
const BUSY: &str = r#""key":"L2J1c3k=""#;

/// So many values of 90 KB overflow the history.
const LARGE_UPDATES: u32 = 16;

/// A watch of the quiet key, with the options of kube-apiserver.
struct Watch {
    stream: Client,
    /// The revision of its last message. The Go client resumes after it.
    revision: u64,
}

impl Watch {
    fn after(revision: u64, gate: &Gate) -> Watch {
        let start = revision + 1;
        let options = format!(r#""start_revision":{start},"prev_kv":true,"progress_notify":true"#);
        let mut stream = Client::connect(gate);
        stream.send("watch", &format!(r#"{{"create_request":{{{QUIET},{options}}}}}"#));
        stream.wait_for("\"created\"");
        Watch { stream, revision }
    }

    /// Reads notifications until one has reached this revision.
    fn follow_to(&mut self, revision: u64) {
        while self.revision < revision {
            self.revision = etcd::revision(&self.stream.wait_for("{"));
        }
    }

    /// Reads notifications until the stream ends, with an empty chunk.
    fn follow_to_end(&mut self) {
        loop {
            let line = self.stream.wait_for("");
            if line == "0\r\n" {
                return;
            }
            if line.contains('{') {
                self.revision = etcd::revision(&line);
            }
        }
    }

    /// Resumes at a new gate. The next change must arrive.
    fn expect_to_resume(self, cluster: &Cluster) {
        let gate = Gate::start(cluster);
        let mut resumed = Watch::after(self.revision, &gate);
        put(&gate, QUIET);
        loop {
            let message = resumed.stream.wait_for("{");
            assert!(!message.contains("canceled"), "after {}: {message}", self.revision);
            if message.contains("events") {
                return assert_contains(&message, &[QUIET, "prev_kv"]);
            }
        }
    }
}

/// Returns the revision of the put.
fn put(gate: &Gate, fields: &str) -> u64 {
    etcd::revision(&Client::connect(gate).ask_for("revision", "kv/put", &format!("{{{fields}}}")))
}

/// One node with a short history.
const SHORT_HISTORY: Shape = Shape { cluster: "RecentBytes = 1MiB", ..Shape::LONE };

#[test]
fn a_quiet_watch_resumes_after_a_backup_and_a_restart_of_node_and_gate() {
    let (mut cluster, mut gate) = cluster_with_gate(&SHORT_HISTORY);
    let mut watch = Watch::after(put(&gate, QUIET), &gate);
    put(&gate, BUSY);
    cluster.ctl("snapshot save --trigger backup.snap");
    // A gate tells what it has seen. Its event shows that this gate has seen a later entry.
    let mut witness = Client::connect(&gate);
    witness.send("watch", &format!(r#"{{"create_request":{{{BUSY}}}}}"#));
    witness.wait_for("\"created\"");
    put(&gate, BUSY);
    witness.wait_for("\"events\"");

    gate.process.shut_down();
    watch.follow_to_end();
    cluster.node(1).shut_down();
    cluster.start_node(1);
    watch.expect_to_resume(&cluster);
}

#[test]
fn a_quiet_watch_resumes_after_other_keys_have_filled_the_history_and_its_gate_is_killed() {
    let (cluster, mut gate) = cluster_with_gate(&SHORT_HISTORY);
    let first = put(&gate, QUIET);
    let mut watch = Watch::after(first, &gate);
    let large = format!(r#"{BUSY},"value":"{}""#, "AAAA".repeat(30_000));
    let mut updates = 0;
    wait_for("a notification after each update", || {
        watch.follow_to(put(&gate, &large));
        updates += 1;
        (updates == LARGE_UPDATES).then_some(())
    });
    let mut unnotified = Watch::after(first, &gate);
    assert_contains(&unnotified.stream.wait_for("{"), &["compact_revision"]);

    gate.process.kill();
    watch.expect_to_resume(&cluster);
}
