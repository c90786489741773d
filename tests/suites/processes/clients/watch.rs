//! Tests of watches on real nodes: they miss no event when a node fails, and a slow watcher doesn't
//! block other clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::BytesMut;
use raft_client::{KeyEvent, KeyEventKind, Watch, WatchError};
use raft_model::Index;
use raft_state::kv::{KeyRange, Scan};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, binary_path, isolated_command, raw, run, wait_for, wait_until,
};
use raft_wire::{ReplyBody, RequestBody};
use rustix::process::Signal;

use crate::load::Load;

/// The prefix of all keys that `Load`, the background workload, writes.
const LOAD_KEY_PREFIX: &[u8] = b"load/";

/// The state as reconstructed from a watch: the version, value and modification index of each key.
type WatchedState = BTreeMap<Vec<u8>, (u64, Vec<u8>, Index)>;

/// Applies a watch event. Versions must increase by one, which detects missed and duplicate events.
fn apply_event(state: &mut WatchedState, event: KeyEvent) {
    let KeyEvent { index, key, kind } = event;
    let previous = state.get(&key).map_or(0, |previous| previous.0);
    let key_text = String::from_utf8_lossy(&key).into_owned();
    match kind {
        KeyEventKind::Put { version, value } => {
            assert_eq!(version, previous + 1, "{key_text} at entry {index}");
            state.insert(key, (version, value, index));
        }
        KeyEventKind::Deleted | KeyEventKind::Expired => {
            assert!(state.remove(&key).is_some(), "{key_text} was removed twice, at entry {index}");
        }
    }
}

/// Watches the workload's keys from the first entry through `last_index`, which is `u64::MAX` until
/// the test knows it.
fn spawn_watcher(cluster: &Cluster, last_index: &Arc<AtomicU64>) -> JoinHandle<WatchedState> {
    let (options, last_index) = (cluster.client_options(cluster.ids()), Arc::clone(last_index));
    thread::spawn(move || {
        let keys = KeyRange::prefix(LOAD_KEY_PREFIX);
        let mut watch =
            wait_for("a watch", || Watch::open(options.clone(), keys.clone(), Some(Index(1))).ok());
        let mut state = WatchedState::new();
        while watch.next_index().0 <= last_index.load(Ordering::Relaxed) {
            match watch.next(Duration::from_millis(200)) {
                Ok(batch) => {
                    let events = batch.into_iter().flat_map(|batch| batch.events);
                    events.for_each(|event| apply_event(&mut state, event));
                }
                // Without a leader there are no events.
                Err(WatchError::Failed(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        state
    })
}

#[test]
fn non_blocking_watch_poll_sees_changes_whichever_node_fails() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let options = cluster.client_options(cluster.ids());
    let mut watch =
        wait_for("a watch", || Watch::open(options.clone(), KeyRange::all(), None).ok());
    for id in cluster.ids() {
        let put = wait_for("a write", || cluster.library_client().put(b"k", b"v").ok());
        wait_until("the change", || {
            let _ = watch.next(Duration::ZERO);
            watch.next_index() > put.id.index
        });
        cluster.node(id).kill();
        cluster.start_node(id);
        cluster.wait_until_all_respond();
    }
}

#[test]
fn watches_have_no_gaps_or_duplicates_across_twenty_leader_changes() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let last_index = Arc::new(AtomicU64::new(u64::MAX));
    let watchers: Vec<_> = (0..3).map(|_| spawn_watcher(&cluster, &last_index)).collect();
    let load = Load::start(&cluster, 4);
    for round in 0..20 {
        load.wait_for_writes(30);
        let leader = cluster.wait_for_leader();
        if round % 2 == 0 {
            cluster.node(leader).kill();
            load.wait_for_writes(10);
            cluster.start_node(leader);
            cluster.wait_until_all_respond();
        } else {
            cluster.try_ctl("transfer-leader --timeout 5s");
        }
    }
    load.stop_and_check(&cluster);
    let scan = Scan { prefix: LOAD_KEY_PREFIX, ..Scan::ALL };
    let final_scan = wait_for("a scan", || cluster.library_client().scan(&scan).ok());
    last_index.store(final_scan.read_index.0, Ordering::Relaxed);
    let expected: WatchedState = final_scan
        .answer
        .records
        .into_iter()
        .map(|record| {
            let value = record.value.expect("the scan should include values");
            (record.key, (record.version, value, record.mod_index))
        })
        .collect();
    for watcher in watchers {
        assert!(watcher.join().expect("the watcher thread panicked") == expected);
    }
}

#[test]
fn slow_watcher_is_cancelled_with_restart_index_and_blocks_no_writer() {
    let spec = ClusterSpec {
        node_count: 1,
        extra_settings: "RecentBytes = 1MiB",
        ..ClusterSpec::default()
    };
    let cluster = Cluster::start(&spec);
    let leader = cluster.wait_for_leader();
    let mut slow_client = raw::Client::connect(&cluster, leader, &raw::client_hello());
    let mut keys = BytesMut::new();
    KeyRange::all().encode(&mut keys);
    slow_client.send(RequestBody::Watch { from: None, keys: keys.freeze() });
    // Write more than the socket buffers and the node's cache of recent changes can hold.
    let mut client = cluster.client();
    let value = "v".repeat(200_000);
    for number in 0..200 {
        client.put_until_acked(&format!("key-{}", number % 10), &value);
    }
    let mut replies = std::iter::repeat_with(|| slow_client.read_reply().body);
    let last_reply = replies.find(|body| !matches!(body, ReplyBody::Events { .. }));
    let Some(ReplyBody::Gone { first }) = last_reply else { panic!("{last_reply:?}") };
    assert!(first > Index(100), "{first}");
}

#[test]
fn ctl_watch_prints_changes_until_interrupted() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = cluster.client();
    client.put_until_acked("user:1", "ann");
    client.put_until_acked("other", "value");
    let mut watch = cluster.start_ctl("watch user: --since 1 --json");
    watch.wait_for_output("\"key\":\"user:1\",\"type\":\"put\",\"value\":\"ann\",\"version\":1,");
    client.put_until_acked("user:2", "ben");
    watch.wait_for_output("\"key\":\"user:2\",\"type\":\"put\",\"value\":\"ben\",\"version\":1,");
    watch.signal(Signal::INT);
    assert_eq!(watch.wait(), 0);
    assert_eq!(watch.output().lines().count(), 2, "{}", watch.output());
}

#[test]
fn ctl_watch_reports_start_index_in_the_future() {
    let cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    cluster.client().put_until_acked("k", "v");
    cluster.wait_for_convergence();
    let last_index =
        cluster.retrying_client().get(&[b"k"]).expect("the read should succeed").read_index;
    let watch = |since: Index| cluster.start_ctl(&format!("watch --json --since {since}"));
    let future_index = Index(last_index.0 + 1000);
    let mut future_watch = watch(future_index);
    future_watch.wait_for_output(&format!("entry {future_index} isn't there yet"));
    future_watch.wait_for_output("\"type\":\"waiting\"");
    let mut next_watch = watch(last_index.next());
    cluster.client().put_until_acked("k", "w");
    next_watch.wait_for_output("\"value\":\"w\"");
    assert!(!next_watch.output().contains("waiting"), "{}", next_watch.output());
    for watch in [&mut future_watch, &mut next_watch] {
        watch.signal(Signal::INT);
        assert_eq!(watch.wait(), 0);
    }
}

#[test]
fn command_runs_once_for_a_transaction_and_gets_all_its_changes() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let ctl = |args: &[&str]| {
        let mut command = isolated_command(&binary_path("raft-ctl"));
        run(command.arg("--config").arg(cluster.config_path()).args(args))
    };
    ctl(&["txn", "put app/a 1; put app/b 2; put other 3"]).expect_code(0);
    cluster.ctl("del app/a");
    let script =
        "echo run; lines=$(cat); echo \"$lines\" >&2; case $lines in *deleted*) exit 9; esac";
    let output =
        ctl(&["watch", "app/", "--since=1", "--per-transaction", "--", "sh", "-c", script]);
    let changes = output.stderr.lines().filter_map(|line| serde_json::from_str(line).ok());
    let summarize = |change: serde_json::Value| format!("{} {}", change["key"], change["last"]);
    let expected = [r#""app/a" false"#, r#""app/b" true"#, r#""app/a" true"#];
    assert_eq!(Vec::from_iter(changes.map(summarize)), expected, "{}", output.stderr);
    assert_eq!(output.expect_code(9), "run\nrun\n");
}
