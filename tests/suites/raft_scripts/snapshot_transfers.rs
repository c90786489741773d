//! Tests of snapshot transfers that are interrupted repeatedly.
//!
//! They use the simulator's script language, in which a "piece" is a snapshot chunk, and `4@1` is
//! index 4 in term 1.

use raft_sim_script as script;

/// Script commands that leave node 3 behind the leader's compacted log and start a snapshot
/// transfer to it.
const SETUP_COMMANDS: &[&str] = &[
    "cluster 3 inflight=160",
    "quietly campaign 1",
    "quietly stabilize",
    "cut 3",
    "quietly propose 1 a bytes=500",
    "quietly stabilize 1 2",
    "snapshot 1",
    "quietly propose 1 b bytes=300",
    "quietly stabilize 1 2",
    "snapshot 1",
    "compact 1 to=99",
    "heal 3",
    "connect 1 3",
    "quietly deliver 3",
    "quietly deliver 1",
    "quietly deliver 3",
    "deliver 1",
];

/// One chunk of 40 bytes arrives, and two more are lost with the connection.
const INTERRUPTION_COMMANDS: &[&str] = &[
    "read-piece 1",
    "read-piece 1",
    "read-piece 1",
    "deliver 3 count=1",
    "store 3",
    "deliver 1",
    "quietly drop 1->3",
    "disconnect 1 3",
    "connect 1 3",
    "deliver 3",
    "deliver 1",
];

/// Runs `SETUP_COMMANDS`, repeats `commands` ten times, and lets the transfer finish. Returns the
/// script's output.
fn run_with_ten_interruptions(commands: &[&str]) -> String {
    script::run(
        &[SETUP_COMMANDS, &commands.repeat(10), &["stabilize", "status 3"]].concat().join("\n\n"),
    )
}

#[test]
fn transfer_interrupted_ten_times_stores_each_byte_once() {
    let output = run_with_ten_interruptions(INTERRUPTION_COMMANDS);
    for attempt in 1..=10 {
        let resume_message = format!("to 3 goes on, {} bytes there", attempt * 40);
        assert_eq!(output.matches(&resume_message).count(), 1, "{resume_message}\n{output}");
    }
    let mut stored_bytes = 0;
    for line in output.lines().filter_map(|line| line.strip_prefix("  3: store ")) {
        let (offset, length) = line.split(' ').next().unwrap().split_once('+').unwrap();
        assert_eq!(offset.parse::<u64>().unwrap(), stored_bytes, "{output}");
        stored_bytes += length.parse::<u64>().unwrap();
    }
    assert!(output.contains(&format!("installed 4@1 ({stored_bytes} bytes)")), "{output}");
    assert!(output.contains("3: follower t1 vote=1 leader=1 last=4@1 durable=4"), "{output}");
}

#[test]
fn transfer_resumes_after_each_of_ten_receiver_restarts() {
    let restart = "crash 3\n\nquietly drop 3->1\n\nstart 3";
    let output = run_with_ten_interruptions(&[&INTERRUPTION_COMMANDS
        .join("\n\n")
        .replace("disconnect 1 3", restart)]);
    assert_eq!(output.matches("receiving 4@1").count(), 10, "{output}");
    assert_eq!(output.matches("goes on, 400 bytes here").count(), 1, "{output}");
    assert!(output.contains("3: follower t1 vote=1 leader=1 last=4@1 durable=4"), "{output}");
}

#[test]
fn transfer_to_a_node_in_doubt_outlasts_reconnects_and_newer_snapshots() {
    let newer_snapshot = ["quietly propose 1 c", "quietly stabilize 1 2", "snapshot 1"];
    let reconnect = ["in-doubt 1 3", "deliver 3", "deliver 1", "deliver 3", "deliver 1"];
    let output =
        run_with_ten_interruptions(&[INTERRUPTION_COMMANDS, &newer_snapshot, &reconnect].concat());
    assert!(!output.contains("is dropped for another snapshot"), "{output}");
    assert!(output.contains("installed 4@1"), "{output}");
}
