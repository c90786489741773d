//! Tests what the application's logger receives from an embedded node. The logger is global, so
//! each test runs in a process of its own.

use std::sync::Mutex;

use log::{LevelFilter, Log, Metadata, Record};
use raft_node::embedded::{TestCluster, recording_logger};
use raft_ops::daemon::RECORDER_TARGET;
use raft_test_support::deadline;
use raft_test_support::wait::wait_for;

use crate::{eventually, is_child_process};

#[derive(Clone, Debug)]
struct Line {
    target: String,
    thread: Option<String>,
    message: String,
    /// The fields `event` and `term`.
    event: Option<String>,
    term: Option<u64>,
}

static LINES: Mutex<Vec<Line>> = Mutex::new(Vec::new());

struct CapturingLogger;

impl Log for CapturingLogger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let field = |name: &str| record.key_values().get(name.into());
        let line = Line {
            target: record.target().to_owned(),
            thread: std::thread::current().name().map(str::to_owned),
            message: record.args().to_string(),
            event: field("event").map(|name| name.to_string()),
            term: field("term").and_then(|term| term.to_u64()),
        };
        LINES.lock().expect("the mutex is poisoned").push(line);
    }

    fn flush(&self) {}
}

/// Waits for a line of this event whose message starts with `prefix`.
fn wait_for_line(event: &str, prefix: &str) -> Line {
    wait_for(event, || {
        let lines = LINES.lock().expect("the mutex is poisoned");
        let is_match =
            |line: &&Line| line.event.as_deref() == Some(event) && line.message.starts_with(prefix);
        lines.iter().find(is_match).cloned()
    })
}

#[test]
fn logger_that_ignores_fields_gets_the_sentences_of_raft() {
    if !is_child_process("RAFT_TEST_LOGGER") {
        return;
    }
    deadline::start();
    log::set_logger(&CapturingLogger).unwrap();
    log::set_max_level(LevelFilter::Trace);
    let mut cluster = TestCluster::start_store(3, &[]).unwrap();

    let elected = wait_for_line("role", "elected leader");
    let term = elected.term.unwrap();
    let sentence = |votes| format!("elected leader in term {term} with {votes} of 3 votes [role]");
    assert!([sentence(2), sentence(3)].contains(&elected.message), "{elected:?}");
    assert_eq!(elected.target, "raft_node::raft");
    wait_for_line("leader", "following node ");
    // An event without a sentence shows its fields. Audit and trace events take other paths.
    wait_for_line("node_started", "node_started version=");
    wait_for_line("sent", "sent peer=");
    cluster.stop(3).unwrap();
    let stopped = wait_for_line("stopped", "stopped with exit code 0: shut down cleanly [stopped]");
    assert_eq!(stopped.thread.as_deref(), Some("raft-node-3"));
    eventually(|| cluster.client().remove_member(raft_node::model::NodeId::new(3).unwrap()));
    wait_for_line("members_changed", "members_changed user=");

    drop(cluster);
    let lines = LINES.lock().unwrap();
    let is_bare = |line: &&Line| line.event.as_ref() == Some(&line.message);
    assert_eq!(lines.iter().find(is_bare).map(|line| &line.message), None);
    assert!(lines.iter().all(|line| line.target != RECORDER_TARGET));
}

#[test]
fn recorded_events_keep_their_names_and_fields() {
    if !is_child_process("RAFT_TEST_LOGGER") {
        return;
    }
    deadline::start();
    log::set_logger(Box::leak(recording_logger(CapturingLogger))).unwrap();
    log::set_max_level(LevelFilter::Debug);
    let cluster = TestCluster::start_store(1, &[]).unwrap();
    let term = wait_for_line("leader_ready", "committed the first entry of term ").term.unwrap();

    let page = eventually(|| cluster.client().events(0));
    let text = String::from_utf8_lossy(&page.lines);
    let expected = format!(
        r#""level":"info","node":1,"label":"node1","term":{term},"role":"leader","event":"leader_ready","heartbeat_seconds":0.05}}"#
    );
    assert_eq!(text.matches(&expected).count(), 1, "{text}");
    assert!(
        !text.contains("committed the first entry") && !text.contains("detail_event"),
        "{text}"
    );
}

/// `raft`'s own logger and the simulator's declare this, and may share a process with a node.
#[test]
fn logger_that_reads_events_itself_gets_their_names() {
    if !is_child_process("RAFT_TEST_LOGGER") {
        return;
    }
    deadline::start();
    log::set_logger(&CapturingLogger).unwrap();
    log::set_max_level(LevelFilter::Info);
    raft_model::events::bypass_event_sink();
    drop(TestCluster::start_store(1, &[]).unwrap());
    let lines = LINES.lock().unwrap();
    assert!(lines.iter().any(|line| line.message == "leader_ready"), "{lines:?}");
    assert!(lines.iter().all(|line| line.event.is_none()), "{lines:?}");
}
