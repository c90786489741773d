//! Tests watches: no change is missed or repeated, and a slow client delays no other client.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Index;
use raft_server::driver::ClientId;
use raft_state::kv::{
    Action, DetailedEvent, Event, EventKind, KeyRange, Operation, TransactionBuilder, WatchQuery,
};
use raft_wire::{ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::permissions::{encoded, transaction};
use super::snapshots::{frequent_snapshots, install_count, isolate_follower_and_write};

/// A second client.
const OTHER_CLIENT: ClientId = ClientId(10);

/// The index of the entry, the key, and its new version and value, or `None` if it was removed.
type KeyChange = (u64, String, Option<(u64, String)>);

/// What a watch has received so far.
#[derive(Default, Debug)]
struct WatchProgress {
    events: Vec<KeyChange>,
    /// The index up to which all changes have been received.
    through: Index,
    final_reply: Option<ReplyBody>,
}

fn start_watch(cluster: &mut Cluster, node_id: u16, from: Option<u64>, keys: &KeyRange) -> u64 {
    start_watch_as(cluster, CLIENT, node_id, from, keys)
}

fn start_watch_as(
    cluster: &mut Cluster,
    client: ClientId,
    node_id: u16,
    from: Option<u64>,
    keys: &KeyRange,
) -> u64 {
    let body = RequestBody::Watch { from: from.map(Index), keys: encoded(|out| keys.encode(out)) };
    cluster.send_as(client, node_id, 0, body)
}

fn watch_progress(cluster: &Cluster, request_id: u64) -> WatchProgress {
    let mut progress = WatchProgress::default();
    for reply in cluster.received_replies(request_id) {
        let ReplyBody::Events { through, events } = reply.body else {
            progress.final_reply = Some(reply.body);
            break;
        };
        assert!(
            through >= progress.through,
            "progress went back from {} to {through}",
            progress.through
        );
        for Event { index, key, kind } in Event::decode_all(&events).expect("invalid events") {
            assert!(
                progress.events.last().is_none_or(|(last_index, ..)| *last_index <= index.0),
                "out of order"
            );
            assert!(index > progress.through, "{index} was received already");
            assert!(index <= through.next(), "{index} is beyond {through}");
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let put = match kind {
                EventKind::Put { version, value } => Some((version, text(&value))),
                EventKind::Deleted | EventKind::Expired => None,
            };
            progress.events.push((index.0, text(key), put));
        }
        progress.through = through;
    }
    progress
}

fn commit_write(cluster: &mut Cluster, leader: u16, operation: Operation<'_>) {
    let request = cluster.send_write(leader, operation);
    assert_eq!(cluster.wait_for_outcome(request), "done");
}

/// Commits `count` puts that cycle through the keys `k0` to `k49`.
fn put_many(cluster: &mut Cluster, leader: u16, count: usize, value_len: usize) {
    let value = "v".repeat(value_len);
    let puts: Vec<u64> =
        (0..count).map(|n| cluster.send_put(leader, &format!("k{}", n % 50), &value)).collect();
    for put in puts {
        assert_eq!(cluster.wait_for_outcome(put), "done");
    }
}

/// The change that a watch is expected to report for a put.
fn put_event(index: u64, key: &str, version: u64, value: &str) -> KeyChange {
    (index, key.to_owned(), Some((version, value.to_owned())))
}

#[test]
fn watch_reports_exactly_the_changes_to_its_keys() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.converge();
    let follower = leader % 3 + 1;
    let watches = [leader, follower].map(|node_id| {
        start_watch_as(&mut cluster, OTHER_CLIENT, node_id, None, &KeyRange::prefix(b"user:"))
    });
    let first_index = cluster.applied_index(leader).0 + 1;
    let (key, value) = (b"user:1".as_slice(), b"7".as_slice());
    commit_write(&mut cluster, leader, Operation::Put { key, value });
    commit_write(&mut cluster, leader, Operation::Put { key: b"other", value });
    commit_write(&mut cluster, leader, Operation::Increment { key, by: 2 });
    commit_write(&mut cluster, leader, Operation::Delete { key });
    commit_write(&mut cluster, leader, Operation::Delete { key });
    commit_write(&mut cluster, leader, Operation::Put { key: b"user:2", value: b"ann" });
    for watch in watches {
        cluster.run_until("all events", |cluster| watch_progress(cluster, watch).events.len() == 4);
        let expected = [
            put_event(first_index, "user:1", 1, "7"),
            put_event(first_index + 2, "user:1", 2, "9"),
            (first_index + 3, "user:1".to_owned(), None),
            put_event(first_index + 5, "user:2", 1, "ann"),
        ];
        assert_eq!(watch_progress(&cluster, watch).events, expected);
    }
}

#[test]
fn historical_watch_gets_past_changes_then_new_ones() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    put_many(&mut cluster, leader, 1000, 10);
    let historical_watch = start_watch(&mut cluster, leader, Some(1), &KeyRange::key(b"k7"));
    put_many(&mut cluster, leader, 100, 10);
    // Every 50th of the 1,100 puts writes `k7`.
    cluster.run_until("all events", |cluster| {
        watch_progress(cluster, historical_watch).events.len() == 22
    });
    let versions = watch_progress(&cluster, historical_watch)
        .events
        .into_iter()
        .map(|(.., put)| put.unwrap().0);
    assert!(versions.eq(1..=22));
}

#[test]
fn watch_from_future_index_waits() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.run_ms(1500);
    let applied = cluster.applied_index(leader).0;
    let future_watch = start_watch(&mut cluster, leader, Some(applied + 3), &KeyRange::all());
    put_many(&mut cluster, leader, 4, 1);
    cluster.run_until("the last two puts", |cluster| {
        watch_progress(cluster, future_watch).events.len() == 2
    });
    let indexes: Vec<u64> =
        watch_progress(&cluster, future_watch).events.iter().map(|event| event.0).collect();
    assert_eq!(indexes, [applied + 3, applied + 4]);
}

#[test]
fn idle_watch_gets_progress_notifications() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    let idle_watch = start_watch(&mut cluster, leader, None, &KeyRange::key(b"quiet"));
    cluster.run_ms(10);
    let started_at = cluster.now;
    put_many(&mut cluster, leader, 10, 1);
    let applied = cluster.applied_index(leader);
    cluster.run_until("progress", |cluster| watch_progress(cluster, idle_watch).through >= applied);
    assert!(cluster.now.since(started_at) < Duration::from_millis(1100));
    // The notification comes sooner once half of the retained history has been replaced.
    let started_at = cluster.now;
    put_many(&mut cluster, leader, 700, 1000);
    let through = watch_progress(&cluster, idle_watch).through;
    assert!(
        cluster.now.since(started_at) < Duration::from_millis(500),
        "the periodic notification isn't due yet"
    );
    assert!(through.0 + 650 > cluster.applied_index(leader).0, "only {through}");
    assert_eq!(watch_progress(&cluster, idle_watch).events, []);
}

#[test]
fn slow_watch_is_closed_with_first_retained_index_and_delays_no_others() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.stalled_clients.insert(OTHER_CLIENT);
    let slow_watch = start_watch_as(&mut cluster, OTHER_CLIENT, leader, None, &KeyRange::all());
    let fast_watch = start_watch(&mut cluster, leader, None, &KeyRange::all());
    for _ in 0..50 {
        put_many(&mut cluster, leader, 100, 1000);
    }
    assert!(
        cluster.unread_bytes() < 400 << 10,
        "{} bytes are queued for the client",
        cluster.unread_bytes()
    );
    assert_eq!(watch_progress(&cluster, fast_watch).events.len(), 5000);
    cluster.resume_client(OTHER_CLIENT);
    cluster.run_until("the slow watch is closed", |cluster| {
        watch_progress(cluster, slow_watch).final_reply.is_some()
    });
    let progress = watch_progress(&cluster, slow_watch);
    assert!((100..2000).contains(&progress.events.len()), "{} events", progress.events.len());
    let Some(ReplyBody::Gone { first }) = progress.final_reply else {
        panic!("{:?}", progress.final_reply)
    };
    assert!(first > progress.through.next());
    let new_watch = start_watch(&mut cluster, leader, Some(first.0), &KeyRange::all());
    cluster.run_until("the new watch gets events", |cluster| {
        !watch_progress(cluster, new_watch).events.is_empty()
    });
    assert_eq!(watch_progress(&cluster, new_watch).events[0].0, first.0);
}

#[test]
fn slow_watch_within_retained_history_misses_nothing() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    let slow_watch = start_watch_as(&mut cluster, OTHER_CLIENT, leader, None, &KeyRange::all());
    for _ in 0..10 {
        cluster.stalled_clients.insert(OTHER_CLIENT);
        put_many(&mut cluster, leader, 700, 1000);
        cluster.resume_client(OTHER_CLIENT);
        cluster.run_ms(5);
    }
    cluster.run_until("all events", |cluster| {
        watch_progress(cluster, slow_watch).events.len() == 7000
    });
    assert_eq!(watch_progress(&cluster, slow_watch).final_reply, None);
}

#[test]
fn node_without_leader_closes_and_rejects_watches() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.converge();
    let follower = leader % 3 + 1;
    let open_watch = start_watch(&mut cluster, follower, None, &KeyRange::all());
    cluster.run_ms(10);
    cluster.isolate(follower);
    assert_eq!(cluster.wait_for_outcome(open_watch), "no_leader");
    let new_watch = start_watch(&mut cluster, follower, None, &KeyRange::all());
    assert_eq!(cluster.wait_for_outcome(new_watch), "no_leader");
}

#[test]
fn shutdown_closes_watches_with_stopping() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    let watch = start_watch(&mut cluster, leader, None, &KeyRange::all());
    cluster.run_ms(5);
    cluster.stop(leader, Duration::from_secs(1));
    assert_eq!(cluster.wait_for_outcome(watch), "stopping");
}

#[test]
fn installing_snapshot_closes_watches_as_compacted() {
    let mut cluster = Cluster::new(frequent_snapshots());
    let (_, lagging) = isolate_follower_and_write(&mut cluster, 200, 1000);
    cluster.stalled_file_threads.insert(lagging);
    cluster.heal();
    cluster.run_ms(50);
    let watch = start_watch(&mut cluster, lagging, None, &KeyRange::all());
    cluster.run_ms(5);
    assert_eq!(
        (install_count(&cluster, lagging), watch_progress(&cluster, watch).final_reply),
        (0, None)
    );
    cluster.stalled_file_threads.clear();
    cluster.run_until("the end of the watch", |cluster| {
        watch_progress(cluster, watch).final_reply.is_some()
    });
    assert_eq!(install_count(&cluster, lagging), 1);
    let Some(ReplyBody::Gone { first }) = watch_progress(&cluster, watch).final_reply else {
        panic!("expected the history to be gone")
    };
    assert!(first > Index(50), "{first}");
}

#[test]
fn fan_out_to_many_watchers_is_spread_over_iterations() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    let clients = (100..500).map(ClientId);
    let watches: Vec<u64> = clients
        .clone()
        .map(|client| start_watch_as(&mut cluster, client, leader, None, &KeyRange::key(b"k")))
        .collect();
    cluster.run_ms(5);
    cluster.stalled_clients.extend(clients.clone());
    let put = cluster.send_put(leader, "k", &"v".repeat(60_000));
    let (mut queued_bytes, mut max_growth) = (0, 0);
    cluster.run_until("all watchers are notified", |cluster| {
        max_growth = max_growth.max(cluster.unread_bytes() - queued_bytes);
        queued_bytes = cluster.unread_bytes();
        queued_bytes >= 400 * 60_000
    });
    assert!(max_growth < 5 << 20, "{max_growth} bytes in one iteration");
    assert_eq!(cluster.outcome(put).as_deref(), Some("done"));
    clients.for_each(|client| cluster.resume_client(client));
    assert!(watches.iter().all(|watch| watch_progress(&cluster, *watch).events.len() == 1));
}

#[test]
fn changes_exceeding_one_dispatch_batch_arrive_in_order() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    let watches: Vec<u64> = (100..600)
        .map(|client| {
            start_watch_as(&mut cluster, ClientId(client), leader, None, &KeyRange::all())
        })
        .collect();
    cluster.run_ms(5);
    put_many(&mut cluster, leader, 200, 1);
    cluster.run_until("all watchers are notified", |cluster| {
        watches.iter().all(|watch| watch_progress(cluster, *watch).events.len() == 200)
    });
}

#[test]
fn historical_watches_catch_up_over_several_iterations() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    put_many(&mut cluster, leader, 400, 1);
    cluster.run_ms(5);
    for client in 100..104 {
        for _ in 0..1000 {
            // This key never changes, so no events are sent.
            start_watch_as(
                &mut cluster,
                ClientId(client),
                leader,
                Some(2),
                &KeyRange::key(b"other"),
            );
        }
    }
    let mut iteration_count = 0;
    cluster.run_until("all watches have caught up", |cluster| {
        iteration_count += 1;
        let now = cluster.now;
        cluster.node(leader).driver.deadline().is_none_or(|deadline| deadline > now)
    });
    assert!(iteration_count > 10, "{iteration_count} iterations for 1.6 million comparisons");
}

#[test]
fn watches_per_client_are_limited() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    for _ in 0..1024 {
        start_watch_as(&mut cluster, OTHER_CLIENT, leader, None, &KeyRange::key(b"k1"));
    }
    let excess_watch =
        start_watch_as(&mut cluster, OTHER_CLIENT, leader, None, &KeyRange::key(b"k1"));
    assert_eq!(cluster.wait_for_outcome(excess_watch), "busy");
    let other_watch = start_watch(&mut cluster, leader, None, &KeyRange::key(b"k1"));
    put_many(&mut cluster, leader, 2, 1);
    cluster.run_until("the other client gets its event", |cluster| {
        watch_progress(cluster, other_watch).events.len() == 1
    });
    cluster.disconnect_client(leader, OTHER_CLIENT);
    let new_watch = start_watch_as(&mut cluster, OTHER_CLIENT, leader, None, &KeyRange::key(b"k1"));
    cluster.step();
    assert_eq!(watch_progress(&cluster, new_watch).final_reply, None);
}

/// A client that resumes its watch at one node after another.
struct ResumingWatcher {
    keys: KeyRange,
    node_id: u16,
    request_id: u64,
    /// The index up to which earlier watches have delivered all changes.
    through: u64,
    /// The changes that earlier watches have delivered.
    events: Vec<KeyChange>,
}

impl ResumingWatcher {
    fn new(cluster: &mut Cluster, node_id: u16, keys: KeyRange) -> ResumingWatcher {
        let request_id = start_watch_as(cluster, OTHER_CLIENT, node_id, Some(1), &keys);
        ResumingWatcher { keys, node_id, request_id, through: 0, events: Vec::new() }
    }

    /// Records what the current watch has received, and resumes at `node_id`.
    fn resume_at(&mut self, cluster: &mut Cluster, node_id: u16) {
        let progress = watch_progress(cluster, self.request_id);
        // The events of a partly delivered entry will be sent again.
        let complete_events =
            progress.events.into_iter().filter(|event| event.0 <= progress.through.0);
        self.events.extend(complete_events);
        self.through = self.through.max(progress.through.0);
        if cluster.nodes.contains_key(&self.node_id) {
            cluster.disconnect_client(self.node_id, OTHER_CLIENT);
        }
        self.node_id = node_id;
        self.request_id =
            start_watch_as(cluster, OTHER_CLIENT, node_id, Some(self.through + 1), &self.keys);
    }
}

/// Rebuilds the version, value and modification index of each key from `events`, asserting that no
/// version is missing.
fn replay_events(events: &[KeyChange]) -> BTreeMap<&str, (u64, &str, u64)> {
    let mut keys: BTreeMap<&str, (u64, &str, u64)> = BTreeMap::new();
    for (index, key, put) in events {
        let previous_version = keys.get(key.as_str()).map_or(0, |previous| previous.0);
        match put {
            Some((version, value)) => {
                assert_eq!(*version, previous_version + 1, "{key} at {index}");
                keys.insert(key, (*version, value, *index));
            }
            None => {
                assert!(keys.remove(key.as_str()).is_some(), "{key} at {index}");
            }
        }
    }
    keys
}

#[test]
fn watch_resumed_across_leader_failures_has_no_gaps_or_duplicates() {
    for seed in 1..=6 {
        let (mut cluster, _) =
            Cluster::start_and_elect(ClusterSpec { seed, ..ClusterSpec::default() });
        let mut watchers: Vec<ResumingWatcher> = [KeyRange::all(), KeyRange::prefix(b"k1")]
            .into_iter()
            .map(|keys| ResumingWatcher::new(&mut cluster, 1, keys))
            .collect();
        for round in 0..20_u16 {
            let leader = cluster.wait_for_leader();
            for n in 0..60 {
                cluster.send_put(leader, &format!("k{}", n % 13), &format!("{round}.{n}"));
                if n % 7 == 0 {
                    cluster.step();
                }
            }
            match round % 3 {
                0 => cluster.kill(leader),
                1 => cluster.isolate(leader),
                _ => cluster.run_ms(3),
            }
            cluster.wait_for_leader();
            let node = (seed as u16 + round) % 3 + 1;
            if !cluster.nodes.contains_key(&leader) {
                cluster.start(leader);
            }
            cluster.heal();
            // A node that was isolated or has just started needs some time to find the leader.
            cluster.run_ms(30);
            for watcher in &mut watchers {
                watcher.resume_at(&mut cluster, node);
            }
        }
        cluster.wait_for_leader();
        cluster.converge();
        cluster.run_ms(1100);
        let state = cluster.nodes[&1].store().view();
        for mut watcher in watchers {
            assert_eq!(
                watch_progress(&cluster, watcher.request_id).final_reply,
                None,
                "seed {seed}"
            );
            watcher.resume_at(&mut cluster, 1);
            let replayed = replay_events(&watcher.events);
            let expected = state.range(watcher.keys.start()).map_while(|(key, item)| {
                let key_text = std::str::from_utf8(key).ok()?;
                let value = std::str::from_utf8(item.value).ok()?;
                let is_watched = watcher.keys.contains(key);
                is_watched.then_some((key_text, (item.version, value, item.mod_index.0)))
            });
            assert!(replayed.into_iter().eq(expected), "seed {seed}");
        }
    }
}

#[test]
fn detailed_watch_reports_creation_index_of_keys_deleted_since() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.wait_for_upgrade(leader);
    let first_index = cluster.applied_index(leader).0 + 1;
    let (key, value) = (b"k".as_slice(), b"7".as_slice());
    commit_write(&mut cluster, leader, Operation::Put { key, value });
    commit_write(&mut cluster, leader, Operation::Increment { key, by: 2 });
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::DeleteRange { from: b"a", to: b"", most: 3 });
    builder.then_do(&Action::Replace { key, value });
    assert_eq!(cluster.request(leader, transaction(&builder)), "done");
    let keys = encoded(|out| WatchQuery { keys: KeyRange::all(), is_detailed: true }.encode(out));
    let body = RequestBody::Watch { from: Some(Index(first_index)), keys };
    let watch = cluster.send(leader, 0, body);
    let mut received: Vec<(EventKind<'static>, Option<u64>)> = Vec::new();
    cluster.run_until("all changes", |cluster| {
        let replies = cluster.received_replies(watch).into_iter();
        let events = replies.flat_map(|reply| match reply.body {
            ReplyBody::Events { events, .. } => {
                DetailedEvent::decode_all(events.to_vec().leak()).unwrap()
            }
            other => panic!("{other:?}"),
        });
        let creation_index =
            |detailed: &DetailedEvent<'_>| detailed.written.map(|written| written.created.0);
        received = events
            .map(|detailed| (detailed.event.kind.clone(), creation_index(&detailed)))
            .collect();
        received.len() == 4
    });
    let put = |version, value: &'static [u8]| EventKind::Put { version, value: value.into() };
    let last_index = cluster.applied_index(leader).0;
    assert_eq!(
        received[..2],
        [(put(1, b"7"), Some(first_index)), (put(2, b"9"), Some(first_index))]
    );
    assert_eq!(received[2], (EventKind::Deleted, None));
    assert!(
        matches!(received[3], (EventKind::Put { version: 1, .. }, Some(created_index)) if created_index > first_index && created_index <= last_index)
    );
}
