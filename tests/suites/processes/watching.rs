//! Watches on real nodes: they miss nothing when a node fails, and a slow one doesn't hold up
//! others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::BytesMut;
use raft_client::{KeyEvent, KeyEventKind, Watch, WatchEnd};
use raft_model::Index;
use raft_state::kv::{KeyRange, Scan};
use raft_test_cluster::harness::{Cluster, Shape, raw, wait_for, wait_until};
use raft_wire::{ReplyBody, RequestBody};
use rustix::process::Signal;

use crate::load::Load;

/// The prefix of all keys of a load.
const PREFIX: &[u8] = b"load/";

/// The state according to a watch: version, value and entry of each key.
type Followed = BTreeMap<Vec<u8>, (u64, Vec<u8>, Index)>;

/// Records a change. Versions must rise by one, so a missed or repeated change is found.
fn follow(followed: &mut Followed, event: KeyEvent) {
    let KeyEvent { index, key, kind } = event;
    let before = followed.get(&key).map_or(0, |before| before.0);
    let text = String::from_utf8_lossy(&key).into_owned();
    match kind {
        KeyEventKind::Put { version, value } => {
            assert_eq!(version, before + 1, "{text} at entry {index}");
            followed.insert(key, (version, value, index));
        }
        KeyEventKind::Deleted | KeyEventKind::Expired => {
            assert!(followed.remove(&key).is_some(), "{text} has gone twice, at entry {index}");
        }
    }
}

/// Watches the keys of a load from the first entry on. `until` is the last entry, once it is known.
fn follower(cluster: &Cluster, until: &Arc<AtomicU64>) -> JoinHandle<Followed> {
    let (options, until) = (cluster.options(cluster.ids()), Arc::clone(until));
    thread::spawn(move || {
        let keys = KeyRange::prefix(PREFIX);
        let mut watch =
            wait_for("a watch", || Watch::open(options.clone(), keys.clone(), Some(Index(1))).ok());
        let mut followed = Followed::new();
        while watch.next_index().0 <= until.load(Ordering::Relaxed) {
            match watch.next(Duration::from_millis(200)) {
                Ok(told) => {
                    let events = told.into_iter().flat_map(|told| told.events);
                    events.for_each(|event| follow(&mut followed, event));
                }
                // Without a leader there are no events.
                Err(WatchEnd::Failed(_)) => {}
                Err(end) => panic!("{end}"),
            }
        }
        followed
    })
}

#[test]
fn who_looks_at_a_watch_without_waiting_is_told_too_whichever_node_fails() {
    let mut cluster = Cluster::elected(&Shape::default());
    let options = cluster.options(cluster.ids());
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
        cluster.wait_until_all_answer();
    }
}

#[test]
fn watches_have_neither_gap_nor_double_through_twenty_changes_of_the_leader() {
    let mut cluster = Cluster::elected(&Shape::default());
    let until = Arc::new(AtomicU64::new(u64::MAX));
    let followers: Vec<_> = (0..3).map(|_| follower(&cluster, &until)).collect();
    let load = Load::start(&cluster, 4);
    for round in 0..20 {
        load.wait_for_writes(30);
        let leader = cluster.wait_for_leader();
        if round % 2 == 0 {
            cluster.node(leader).kill();
            load.wait_for_writes(10);
            cluster.start_node(leader);
            cluster.wait_until_all_answer();
        } else {
            cluster.try_ctl("transfer-leader --timeout 5s");
        }
    }
    load.stop_and_check(&cluster);
    let scan = Scan { prefix: PREFIX, ..Scan::ALL };
    let stored = wait_for("a scan", || cluster.library_client().scan(&scan).ok());
    until.store(stored.read_index.0, Ordering::Relaxed);
    let expected: Followed = stored
        .answer
        .records
        .into_iter()
        .map(|record| {
            let value = record.value.expect("it was asked for");
            (record.key, (record.version, value, record.mod_index))
        })
        .collect();
    for follower in followers {
        assert!(follower.join().expect("it misses nothing") == expected);
    }
}

#[test]
fn a_reader_that_is_too_slow_is_told_where_to_start_again_and_nobody_waits_for_it() {
    let shape = Shape { nodes: 1, cluster: "RecentBytes = 1MiB", ..Shape::default() };
    let cluster = Cluster::start(&shape);
    let leader = cluster.wait_for_leader();
    let mut slow = raw::Client::connect(&cluster, leader, &raw::client_hello());
    let mut keys = BytesMut::new();
    KeyRange::all().encode(&mut keys);
    slow.send(RequestBody::Watch { from: None, keys: keys.freeze() });
    // More than the socket buffers and the node's memory of recent changes can hold.
    let mut client = cluster.client();
    let value = "v".repeat(200_000);
    for number in 0..200 {
        client.put_until_done(&format!("key-{}", number % 10), &value);
    }
    let mut replies = std::iter::repeat_with(|| slow.reply().body);
    let end = replies.find(|body| !matches!(body, ReplyBody::Events { .. }));
    let Some(ReplyBody::Gone { first }) = end else { panic!("{end:?}") };
    assert!(first > Index(100), "{first}");
}

#[test]
fn the_tool_prints_changes_until_it_is_stopped() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut client = cluster.client();
    client.put_until_done("user:1", "ann");
    client.put_until_done("other", "value");
    let mut watch = cluster.start_ctl("watch user: --since 1 --json");
    watch.wait_for_output("\"key\":\"user:1\",\"type\":\"put\",\"value\":\"ann\",\"version\":1}");
    client.put_until_done("user:2", "ben");
    watch.wait_for_output("\"key\":\"user:2\",\"type\":\"put\",\"value\":\"ben\",\"version\":1}");
    watch.signal(Signal::INT);
    assert_eq!(watch.wait(), 0);
    assert_eq!(watch.output().lines().count(), 2, "{}", watch.output());
}

#[test]
fn the_tool_says_that_the_entry_to_begin_with_is_not_there_yet() {
    let cluster = Cluster::start(&Shape::STEADY);
    cluster.client().put_until_done("k", "v");
    cluster.wait_until_all_have_caught_up();
    let last = cluster.patient_client().get(&[b"k"]).expect("it is read").read_index;
    let watch = |since: Index| cluster.start_ctl(&format!("watch --json --since {since}"));
    let far = Index(last.0 + 1000);
    let mut ahead = watch(far);
    ahead.wait_for_output(&format!("entry {far} isn't there yet"));
    ahead.wait_for_output("\"type\":\"waiting\"");
    let mut next = watch(last.next());
    cluster.client().put_until_done("k", "w");
    next.wait_for_output("\"value\":\"w\"");
    assert!(!next.output().contains("waiting"), "{}", next.output());
    for watch in [&mut ahead, &mut next] {
        watch.signal(Signal::INT);
        assert_eq!(watch.wait(), 0);
    }
}
