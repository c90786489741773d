//! Watches: no change is missed or repeated, and a slow client delays no others.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::Index;
use raft_server::driver::ClientId;
use raft_state::kv::{
    Action, DetailedEvent, Event, EventKind, KeyRange, Operation, TransactionBuilder, WatchQuery,
};
use raft_wire::{ReplyBody, RequestBody};

use super::cluster::{CLIENT, Cluster, Shape};
use super::permissions::{encoded, transaction};
use super::snapshots::{cut_off, installs, often};

/// A client beside the usual one.
const OTHER: ClientId = ClientId(10);

/// At which entry which key was written, with its version and value, or removed.
type Change = (u64, String, Option<(u64, String)>);

/// What a watch was told so far.
#[derive(Default, Debug)]
struct Received {
    /// Index, key, and version and value of what was put.
    events: Vec<Change>,
    through: Index,
    end: Option<ReplyBody>,
}

fn watch(cluster: &mut Cluster, number: u16, from: Option<u64>, keys: &KeyRange) -> u64 {
    watch_as(cluster, CLIENT, number, (from, keys))
}

fn watch_as(
    cluster: &mut Cluster,
    client: ClientId,
    number: u16,
    (from, keys): (Option<u64>, &KeyRange),
) -> u64 {
    let body = RequestBody::Watch { from: from.map(Index), keys: encoded(|out| keys.encode(out)) };
    cluster.ask_as(client, number, 0, body)
}

fn received(cluster: &Cluster, request: u64) -> Received {
    let mut received = Received::default();
    for reply in cluster.streamed(request) {
        let ReplyBody::Events { through, events } = reply.body else {
            received.end = Some(reply.body);
            break;
        };
        assert!(through >= received.through, "it goes back from {} to {through}", received.through);
        for Event { index, key, kind } in Event::decode_all(&events).expect("nodes tell events") {
            assert!(
                received.events.last().is_none_or(|(last, ..)| *last <= index.0),
                "out of order"
            );
            assert!(index > received.through, "{index} was received already");
            assert!(index <= through.next(), "{index} is beyond {through}");
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let put = match kind {
                EventKind::Put { version, value } => Some((version, text(&value))),
                EventKind::Deleted | EventKind::Expired => None,
            };
            received.events.push((index.0, text(key), put));
        }
        received.through = through;
    }
    received
}

fn change(cluster: &mut Cluster, leader: u16, operation: Operation<'_>) {
    let request = cluster.change(leader, operation);
    assert_eq!(cluster.wait_for(request), "done");
}

fn puts(cluster: &mut Cluster, leader: u16, count: usize, bytes: usize) {
    let value = "v".repeat(bytes);
    let puts: Vec<u64> =
        (0..count).map(|n| cluster.put(leader, &format!("k{}", n % 50), &value)).collect();
    for put in puts {
        assert_eq!(cluster.wait_for(put), "done");
    }
}

/// The index, key, version and value of a put, as [`Received`] has them.
fn put(index: u64, key: &str, version: u64, value: &str) -> Change {
    (index, key.to_owned(), Some((version, value.to_owned())))
}

#[test]
fn a_watch_is_told_of_every_change_of_its_keys_and_of_no_other() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.converge();
    let follower = leader % 3 + 1;
    let watches = [leader, follower]
        .map(|number| watch_as(&mut cluster, OTHER, number, (None, &KeyRange::prefix(b"user:"))));
    let first = cluster.applied(leader).0 + 1;
    let (key, value) = (b"user:1".as_slice(), b"7".as_slice());
    change(&mut cluster, leader, Operation::Put { key, value });
    change(&mut cluster, leader, Operation::Put { key: b"other", value });
    change(&mut cluster, leader, Operation::Increment { key, by: 2 });
    change(&mut cluster, leader, Operation::Delete { key });
    change(&mut cluster, leader, Operation::Delete { key });
    change(&mut cluster, leader, Operation::Put { key: b"user:2", value: b"ann" });
    for watch in watches {
        cluster.until("all events", |cluster| received(cluster, watch).events.len() == 4);
        let expected = [
            put(first, "user:1", 1, "7"),
            put(first + 2, "user:1", 2, "9"),
            (first + 3, "user:1".to_owned(), None),
            put(first + 5, "user:2", 1, "ann"),
        ];
        assert_eq!(received(&cluster, watch).events, expected);
    }
}

#[test]
fn a_watch_from_the_past_gets_past_changes_first_and_then_new_ones() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    puts(&mut cluster, leader, 1000, 10);
    let past = watch(&mut cluster, leader, Some(1), &KeyRange::key(b"k7"));
    puts(&mut cluster, leader, 100, 10);
    cluster.until("all events", |cluster| received(cluster, past).events.len() == 22);
    let versions = received(&cluster, past).events.into_iter().map(|(.., put)| put.unwrap().0);
    assert!(versions.eq(1..=22));
}

#[test]
fn a_watch_that_is_ahead_of_the_node_waits() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.run(1500);
    let applied = cluster.applied(leader).0;
    let ahead = watch(&mut cluster, leader, Some(applied + 3), &KeyRange::all());
    puts(&mut cluster, leader, 4, 1);
    cluster.until("the last one", |cluster| received(cluster, ahead).events.len() == 2);
    let indexes: Vec<u64> = received(&cluster, ahead).events.iter().map(|event| event.0).collect();
    assert_eq!(indexes, [applied + 3, applied + 4]);
}

#[test]
fn who_waits_for_other_keys_hears_how_far_the_log_is() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let quiet = watch(&mut cluster, leader, None, &KeyRange::key(b"quiet"));
    cluster.run(10);
    let begun = cluster.now;
    puts(&mut cluster, leader, 10, 1);
    let applied = cluster.applied(leader);
    cluster.until("progress", |cluster| received(cluster, quiet).through >= applied);
    assert!(cluster.now.since(begun) < Duration::from_millis(1100));
    // Sooner where half of what is remembered has passed.
    let begun = cluster.now;
    puts(&mut cluster, leader, 700, 1000);
    let through = received(&cluster, quiet).through;
    assert!(cluster.now.since(begun) < Duration::from_millis(500), "it is soon");
    assert!(through.0 + 650 > cluster.applied(leader).0, "only {through}");
    assert_eq!(received(&cluster, quiet).events, []);
}

#[test]
fn a_slow_watch_ends_with_the_first_known_entry_and_delays_no_others() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.silent.insert(OTHER);
    let slow = watch_as(&mut cluster, OTHER, leader, (None, &KeyRange::all()));
    let quick = watch(&mut cluster, leader, None, &KeyRange::all());
    for _ in 0..50 {
        puts(&mut cluster, leader, 100, 1000);
    }
    assert!(cluster.held_bytes() < 400 << 10, "{} bytes wait for it", cluster.held_bytes());
    assert_eq!(received(&cluster, quick).events.len(), 5000);
    cluster.listen(OTHER);
    cluster.until("the end of the slow one", |cluster| received(cluster, slow).end.is_some());
    let received = received(&cluster, slow);
    assert!((100..2000).contains(&received.events.len()), "{} events", received.events.len());
    let Some(ReplyBody::Gone { first }) = received.end else { panic!("{:?}", received.end) };
    assert!(first > received.through.next());
    let again = watch(&mut cluster, leader, Some(first.0), &KeyRange::all());
    cluster.until("its events", |cluster| !self::received(cluster, again).events.is_empty());
    assert_eq!(self::received(&cluster, again).events[0].0, first.0);
}

#[test]
fn a_slow_watch_that_is_not_too_slow_misses_nothing() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let slow = watch_as(&mut cluster, OTHER, leader, (None, &KeyRange::all()));
    for _ in 0..10 {
        cluster.silent.insert(OTHER);
        puts(&mut cluster, leader, 700, 1000);
        cluster.listen(OTHER);
        cluster.run(5);
    }
    cluster.until("all events", |cluster| received(cluster, slow).events.len() == 7000);
    assert_eq!(received(&cluster, slow).end, None);
}

#[test]
fn a_node_that_hears_no_leader_sends_its_watches_elsewhere() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.converge();
    let follower = leader % 3 + 1;
    let before = watch(&mut cluster, follower, None, &KeyRange::all());
    cluster.run(10);
    cluster.isolate(follower);
    assert_eq!(cluster.wait_for(before), "no_leader");
    let later = watch(&mut cluster, follower, None, &KeyRange::all());
    assert_eq!(cluster.wait_for(later), "no_leader");
}

#[test]
fn a_node_that_leaves_says_so() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    let watch = watch(&mut cluster, leader, None, &KeyRange::all());
    cluster.run(5);
    cluster.stop(leader, Duration::from_secs(1));
    assert_eq!(cluster.wait_for(watch), "stopping");
}

#[test]
fn a_node_that_is_sent_a_snapshot_does_not_know_what_led_to_it() {
    let mut cluster = Cluster::new(often());
    let (_, away) = cut_off(&mut cluster, 200, 1000);
    cluster.files_still.insert(away);
    cluster.heal();
    cluster.run(50);
    let watch = watch(&mut cluster, away, None, &KeyRange::all());
    cluster.run(5);
    assert_eq!((installs(&cluster, away), received(&cluster, watch).end), (0, None));
    cluster.files_still.clear();
    cluster.until("the end of the watch", |cluster| received(cluster, watch).end.is_some());
    assert_eq!(installs(&cluster, away), 1);
    let Some(ReplyBody::Gone { first }) = received(&cluster, watch).end else {
        panic!("it is over")
    };
    assert!(first > Index(50), "{first}");
}

#[test]
fn many_who_watch_the_same_key_do_not_make_a_turn_long() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let clients = (100..500).map(ClientId);
    let watches: Vec<u64> = clients
        .clone()
        .map(|client| watch_as(&mut cluster, client, leader, (None, &KeyRange::key(b"k"))))
        .collect();
    cluster.run(5);
    cluster.silent.extend(clients.clone());
    let put = cluster.put(leader, "k", &"v".repeat(60_000));
    let (mut before, mut most) = (0, 0);
    cluster.until("all are told", |cluster| {
        most = most.max(cluster.held_bytes() - before);
        before = cluster.held_bytes();
        before >= 400 * 60_000
    });
    assert!(most < 5 << 20, "{most} bytes in one turn");
    assert_eq!(cluster.outcome(put).as_deref(), Some("done"));
    clients.for_each(|client| cluster.listen(client));
    assert!(watches.iter().all(|watch| received(&cluster, *watch).events.len() == 1));
}

#[test]
fn more_changes_than_are_sorted_at_once_still_arrive_in_order() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    let watches: Vec<u64> = (100..600)
        .map(|client| watch_as(&mut cluster, ClientId(client), leader, (None, &KeyRange::all())))
        .collect();
    cluster.run(5);
    puts(&mut cluster, leader, 200, 1);
    cluster.until("all are told", |cluster| {
        watches.iter().all(|watch| received(cluster, *watch).events.len() == 200)
    });
}

#[test]
fn many_watches_from_the_past_take_several_turns() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    puts(&mut cluster, leader, 400, 1);
    cluster.run(5);
    for client in 100..104 {
        for _ in 0..1000 {
            // Nobody ever changes it, so that nothing is told.
            watch_as(&mut cluster, ClientId(client), leader, (Some(2), &KeyRange::key(b"other")));
        }
    }
    let mut turns = 0;
    cluster.until("all to have caught up", |cluster| {
        turns += 1;
        let now = cluster.now;
        cluster.node(leader).driver.deadline().is_none_or(|deadline| deadline > now)
    });
    assert!(turns > 10, "{turns} turns for 1.6 million comparisons");
}

#[test]
fn one_client_cannot_have_all_the_watches() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    for _ in 0..1024 {
        watch_as(&mut cluster, OTHER, leader, (None, &KeyRange::key(b"k1")));
    }
    let one_more = watch_as(&mut cluster, OTHER, leader, (None, &KeyRange::key(b"k1")));
    assert_eq!(cluster.wait_for(one_more), "busy");
    let own = watch(&mut cluster, leader, None, &KeyRange::key(b"k1"));
    puts(&mut cluster, leader, 2, 1);
    cluster.until("its event", |cluster| received(cluster, own).events.len() == 1);
    cluster.leave(leader, OTHER);
    let again = watch_as(&mut cluster, OTHER, leader, (None, &KeyRange::key(b"k1")));
    cluster.step();
    assert_eq!(received(&cluster, again).end, None);
}

/// Follows a watch from node to node.
struct Follower {
    keys: KeyRange,
    node: u16,
    request: u64,
    /// Up to where it was told everything, by watches that are over.
    through: u64,
    /// What was told beyond that.
    events: Vec<Change>,
}

impl Follower {
    fn new(cluster: &mut Cluster, node: u16, keys: KeyRange) -> Follower {
        let request = watch_as(cluster, OTHER, node, (Some(1), &keys));
        Follower { keys, node, request, through: 0, events: Vec::new() }
    }

    /// Takes note of what the present watch was told, and goes on at another node.
    fn go_on(&mut self, cluster: &mut Cluster, node: u16) {
        let received = received(cluster, self.request);
        // Those of an entry that isn't told as a whole come again.
        let whole = received.events.into_iter().filter(|event| event.0 <= received.through.0);
        self.events.extend(whole);
        self.through = self.through.max(received.through.0);
        if cluster.nodes.contains_key(&self.node) {
            cluster.leave(self.node, OTHER);
        }
        self.node = node;
        self.request = watch_as(cluster, OTHER, node, (Some(self.through + 1), &self.keys));
    }
}

/// The keys as somebody has them who was told of all changes; each has all its versions.
fn followed(events: &[Change]) -> BTreeMap<&str, (u64, &str, u64)> {
    let mut keys: BTreeMap<&str, (u64, &str, u64)> = BTreeMap::new();
    for (index, key, put) in events {
        let before = keys.get(key.as_str()).map_or(0, |before| before.0);
        match put {
            Some((version, value)) => {
                assert_eq!(*version, before + 1, "{key} at {index}");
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
fn who_follows_a_watch_through_leaders_that_fall_has_neither_gap_nor_double() {
    for seed in 1..=6 {
        let (mut cluster, _) = Cluster::elected(Shape { seed, ..Shape::default() });
        let mut followers: Vec<Follower> = [KeyRange::all(), KeyRange::prefix(b"k1")]
            .into_iter()
            .map(|keys| Follower::new(&mut cluster, 1, keys))
            .collect();
        for round in 0..20_u16 {
            let leader = cluster.elect();
            for n in 0..60 {
                cluster.put(leader, &format!("k{}", n % 13), &format!("{round}.{n}"));
                if n % 7 == 0 {
                    cluster.step();
                }
            }
            match round % 3 {
                0 => cluster.kill(leader),
                1 => cluster.isolate(leader),
                _ => cluster.run(3),
            }
            cluster.elect();
            let node = (seed as u16 + round) % 3 + 1;
            if !cluster.nodes.contains_key(&leader) {
                cluster.start(leader);
            }
            cluster.heal();
            // It takes a while until a node that was alone or has just started hears a leader.
            cluster.run(30);
            for follower in &mut followers {
                follower.go_on(&mut cluster, node);
            }
        }
        cluster.elect();
        cluster.converge();
        cluster.run(1100);
        let state = cluster.nodes[&1].store().view();
        for mut follower in followers {
            assert_eq!(received(&cluster, follower.request).end, None, "seed {seed}");
            follower.go_on(&mut cluster, 1);
            let followed = followed(&follower.events);
            let expected = state.range(follower.keys.from()).map_while(|(key, item)| {
                let key_text = std::str::from_utf8(key).ok()?;
                let value = std::str::from_utf8(item.value).ok()?;
                let is_in = follower.keys.contains(key);
                is_in.then_some((key_text, (item.version, value, item.mod_index.0)))
            });
            assert!(followed.into_iter().eq(expected), "seed {seed}");
        }
    }
}

#[test]
fn a_detailed_watch_knows_who_created_keys_that_are_gone_by_now() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.upgrade(leader);
    let first = cluster.applied(leader).0 + 1;
    let (key, value) = (b"k".as_slice(), b"7".as_slice());
    change(&mut cluster, leader, Operation::Put { key, value });
    change(&mut cluster, leader, Operation::Increment { key, by: 2 });
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::DeleteRange { from: b"a", to: b"", most: 3 });
    builder.then_do(&Action::Replace { key, value });
    assert_eq!(cluster.request(leader, transaction(&builder)), "done");
    let keys = encoded(|out| WatchQuery { keys: KeyRange::all(), is_detailed: true }.encode(out));
    let body = RequestBody::Watch { from: Some(Index(first)), keys };
    let watch = cluster.ask(leader, 0, body);
    let mut received: Vec<(EventKind<'static>, Option<u64>)> = Vec::new();
    cluster.until("all changes", |cluster| {
        let replies = cluster.streamed(watch).into_iter();
        let events = replies.flat_map(|reply| match reply.body {
            ReplyBody::Events { events, .. } => {
                DetailedEvent::decode_all(events.to_vec().leak()).unwrap()
            }
            other => panic!("{other:?}"),
        });
        let created = |it: &DetailedEvent<'_>| it.written.map(|written| written.created.0);
        received = events.map(|it| (it.event.kind.clone(), created(&it))).collect();
        received.len() == 4
    });
    let put = |version, value: &'static [u8]| EventKind::Put { version, value: value.into() };
    let last = cluster.applied(leader).0;
    assert_eq!(received[..2], [(put(1, b"7"), Some(first)), (put(2, b"9"), Some(first))]);
    assert_eq!(received[2], (EventKind::Deleted, None));
    assert!(
        matches!(received[3], (EventKind::Put { version: 1, .. }, Some(at)) if at > first && at <= last)
    );
}
