//! Writes, reads, elections, leadership transfers and shutdowns in a whole cluster.

use std::time::Duration;

use raft_consensus::Event;
use raft_model::{Index, Time};
use raft_server::driver::{DriverInput, Halt, Notice};
use raft_state::kv::{Answer, CheckpointReport};
use raft_wire::{Consistency, ReplyBody, RequestBody, StatusRole};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{CLIENT, Cluster, Shape, id, member};
use super::permissions::put;
use super::snapshots::state_hash;

#[test]
fn a_write_is_done_when_a_majority_has_it_and_can_be_read_back() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    let put = cluster.put(leader, "k", "v");
    assert_eq!(cluster.outcome(put), None, "not before it is durable anywhere");
    assert_eq!(cluster.wait_for(put), "done");
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "v");
    cluster.converge();
    let follower = leader % 3 + 1;
    assert_eq!(cluster.read(follower, "k", Consistency::Stale), "v");
}

#[test]
fn a_single_node_is_a_cluster() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn all_requests_of_one_turn_are_one_write_and_one_read_round() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let before = cluster.node(leader).driver.raft().last().index;
    let puts: Vec<u64> = (0..100).map(|n| cluster.put(leader, &format!("k{n}"), "v")).collect();
    let gets: Vec<u64> = (0..100)
        .map(|n| cluster.get(leader, &format!("k{n}"), Consistency::Linearizable))
        .collect();
    cluster.step();
    let last = cluster.node(leader).driver.raft().last().index;
    assert_eq!(last.0 - before.0, 100);
    assert_eq!(cluster.blocks(leader), [100]);
    for put in puts {
        assert_eq!(cluster.wait_for(put), "done");
    }
    for get in gets {
        assert!(["v", "absent"].contains(&cluster.wait_for(get).as_str()));
    }
}

#[test]
fn a_follower_sends_its_clients_to_the_leader() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let follower = leader % 3 + 1;
    let put = cluster.put(follower, "k", "v");
    assert_eq!(cluster.wait_for(put), "not_leader");
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&put].body else {
        panic!("the leader is named");
    };
    assert_eq!((hint.id, hint.address.clone()), (id(leader), format!("host{leader}:3111")));
}

#[test]
fn a_write_is_unknown_and_never_refused_if_its_leader_is_cut_off() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.isolate(leader);
    let put = cluster.put(leader, "k", "lost");
    let get = cluster.get(leader, "k", Consistency::Linearizable);
    assert_eq!(cluster.wait_for(put), "unknown");
    assert_eq!(cluster.wait_for(get), "leadership_lost");
    cluster.until("another leader", |cluster| cluster.leader() != Some(leader));
    let next = cluster.elect();
    assert_eq!(cluster.write(next, "k", "new"), "done");
    cluster.heal();
    cluster.converge();
    let is_replaced = |notice: &Notice| matches!(notice, Notice::Core(Event::Replaced { .. }));
    assert!(cluster.notices_of(leader).any(is_replaced));
    assert_eq!(cluster.read(leader, "k", Consistency::Stale), "new");
}

#[test]
fn what_is_committed_is_answered_even_if_leadership_is_lost_in_the_same_turn() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    // The write is committed shortly before the node loses its leadership.
    let put = cluster.put(leader, "k", "v");
    cluster.step();
    cluster.until("the entry is committed", |cluster| {
        let raft = cluster.nodes[&leader].driver.raft();
        raft.commit() == raft.last().index
    });
    cluster.isolate(leader);
    assert_eq!(cluster.wait_for(put), "done");
}

#[test]
fn a_read_sees_every_write_that_was_done_before() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    for number in 0..50 {
        let value = number.to_string();
        assert_eq!(cluster.write(leader, "k", &value), "done");
        assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), value);
    }
}

#[test]
fn an_answer_shows_nothing_newer_than_its_read_index() {
    let (mut cluster, leader) = Cluster::elected(Shape::lone());
    cluster.write(leader, "k", "v");
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        // The state machine applies another write in the turn in which the read is answered.
        cluster.put(leader, "k", "w");
        let get = cluster.get(leader, "k", consistency);
        let ReplyBody::Answer { read_index, answer, .. } = cluster.reply(get) else { panic!() };
        let Ok(Answer::Values(items)) = Answer::decode(&answer) else { panic!("it was a get") };
        let written = items[0].expect("the key is there").mod_index;
        assert!(written <= read_index, "written at {written}, read at {read_index}");
    }
}

#[test]
fn a_deposed_leader_that_does_not_know_it_answers_no_read() {
    let (mut cluster, old) = Cluster::elected(Shape::default());
    assert_eq!(cluster.write(old, "k", "old"), "done");
    cluster.isolate(old);
    cluster.until("another leader", |cluster| cluster.leader() != Some(old));
    let new = cluster.elect();
    assert_eq!(cluster.write(new, "k", "new"), "done");
    let read = cluster.read(old, "k", Consistency::Linearizable);
    assert!(["no_leader", "leadership_lost", "not_leader"].contains(&read.as_str()));
}

#[test]
fn a_restarted_node_applies_its_log_again_and_goes_on() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    for number in 0..200 {
        cluster.put(leader, &format!("k{number}"), "v");
    }
    cluster.converge();
    for number in 1..=3 {
        cluster.kill(number);
        cluster.start(number);
        assert_eq!(cluster.applied(number), Index::ZERO);
        cluster.elect();
        cluster.converge();
        assert!(cluster.applied(number) > Index(200));
    }
    let leader = cluster.elect();
    assert_eq!(cluster.read(leader, "k199", Consistency::Linearizable), "v");
}

#[test]
fn all_nodes_killed_at_once_lose_nothing_that_was_acknowledged() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    let puts: Vec<u64> = (0..300).map(|n| cluster.put(leader, &format!("k{n}"), "v")).collect();
    cluster.run(3);
    let done: Vec<usize> =
        (0..300).filter(|n| cluster.outcome(puts[*n]).as_deref() == Some("done")).collect();
    assert!(!done.is_empty());
    (1..=3).for_each(|number| cluster.kill(number));
    (1..=3).for_each(|number| cluster.start(number));
    let leader = cluster.elect();
    for number in done {
        assert_eq!(cluster.read(leader, &format!("k{number}"), Consistency::Linearizable), "v");
    }
}

/// A cluster with a member that has just returned and needs entries that the others no longer hold
/// in memory.
fn back_after_long() -> (Cluster, u16) {
    let (mut cluster, leader) =
        Cluster::elected(Shape { recent_bytes: 8 << 10, ..Shape::default() });
    let away = leader % 3 + 1;
    cluster.kill(away);
    let value = "x".repeat(200);
    for number in 0..500 {
        cluster.put(leader, &format!("k{number}"), &value);
        cluster.step();
    }
    cluster.until("the log went on", |cluster| cluster.applied(leader) > Index(500));
    cluster.start(away);
    (cluster, away)
}

#[test]
fn a_member_that_was_away_for_long_is_served_from_disk() {
    let (mut cluster, away) = back_after_long();
    cluster.converge();
    assert!(cluster.applied(away) > Index(500));
}

#[test]
fn a_member_whose_connection_is_renewed_while_it_is_served_from_disk_is_served_on() {
    let (mut cluster, away) = back_after_long();
    cluster.renewed = [(away, true), (away, false)].repeat(2);
    cluster.until("the connection was renewed", |cluster| cluster.renewed.is_empty());
    cluster.converge();
    assert!(cluster.applied(away) > Index(500));
}

#[test]
fn above_its_limit_a_leader_refuses_writes_as_busy_and_loses_none() {
    let (mut cluster, leader) =
        Cluster::settled(Shape { max_unpersisted_bytes: 16 << 10, ..Shape::default() });
    let value = "x".repeat(1000);
    let puts: Vec<u64> = (0..50).map(|n| cluster.put(leader, &format!("k{n}"), &value)).collect();
    let outcomes: Vec<String> = puts.into_iter().map(|put| cluster.wait_for(put)).collect();
    let done = outcomes.iter().filter(|outcome| *outcome == "done").count();
    let busy = outcomes.iter().filter(|outcome| *outcome == "busy").count();
    assert!(done >= 10 && busy >= 10 && done + busy == 50, "{done} done, {busy} busy");
    cluster.run(50);
    assert_eq!(cluster.write(leader, "later", "v"), "done");
}

#[test]
fn the_length_of_waiting_queries_is_limited() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    cluster.isolate(leader);
    let query = bytes::Bytes::from(vec![0; 1 << 20]);
    let ask = |cluster: &mut Cluster| {
        let (consistency, query) = (Consistency::Linearizable, query.clone());
        cluster.ask(leader, 50, RequestBody::Read { consistency, query })
    };
    let asked: Vec<u64> = (0..65).map(|_| ask(&mut cluster)).collect();
    cluster.step();
    assert_eq!(cluster.outcome(asked[63]), None);
    assert_eq!(cluster.outcome(asked[64]).as_deref(), Some("busy"));
    assert_eq!(cluster.wait_for(asked[0]), "timed_out");
    let later = ask(&mut cluster);
    cluster.step();
    assert_eq!(cluster.outcome(later), None, "there is space again");
}

#[test]
fn a_leader_with_a_stalled_disk_transfers_leadership() {
    let (mut cluster, old) = Cluster::settled(Shape::default());
    cluster.still.insert(old);
    let put = cluster.put(old, "k", "v");
    cluster.until("another leader", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    // The other nodes have the entry durably, so this leader or the next one commits it.
    assert!(["done", "unknown"].contains(&cluster.wait_for(put).as_str()));
    cluster.still.clear();
    cluster.converge();
}

#[test]
fn a_disk_that_is_stalled_for_twenty_seconds_ends_the_node() {
    let (mut cluster, node) = Cluster::elected(Shape::default());
    cluster.still.insert(node);
    cluster.put(node, "k", "v");
    cluster.run(5000);
    assert!(cluster.notices_of(node).any(|notice| matches!(notice, Notice::DiskWaits(_))));
    assert_eq!(cluster.halts, []);
    cluster.run(20_000);
    assert!(matches!(cluster.halts[..], [(who, Halt::DiskStill(_)), ..] if who == node));
}

#[test]
fn no_client_waits_beyond_its_timeout() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.still.extend(cluster.others(leader));
    let begun = cluster.now;
    let put = cluster.ask(leader, 30, put(b"k"));
    assert_eq!(cluster.wait_for(put), "unknown");
    let waited = cluster.now.since(begun);
    assert!(waited >= Duration::from_millis(30) && waited < Duration::from_millis(40));
}

#[test]
fn malformed_commands_never_reach_the_log() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let before = cluster.node(leader).driver.raft().last();
    let garbage = RequestBody::Write(bytes::Bytes::from_static(b"\xff\xff"));
    assert_eq!(cluster.request(leader, garbage), "bad_request");
    let value = "x".repeat(65 << 10);
    assert_eq!(cluster.write(leader, "k", &value), "too_large");
    let query = bytes::Bytes::from_static(b"\xff");
    let consistency = Consistency::Stale;
    assert_eq!(cluster.request(leader, RequestBody::Read { consistency, query }), "bad_request");
    assert_eq!(cluster.node(leader).driver.raft().last(), before);
}

#[test]
fn all_replicas_report_the_same_state_at_checkpoints() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.put(leader, "k", "v");
    cluster.run(1500);
    cluster.converge();
    let checkpoints = [1, 2, 3].map(|number| state_hash(&mut cluster, number));
    assert!(checkpoints[0].0 > Index::ZERO && checkpoints == [checkpoints[0]; 3]);
    assert_eq!(cluster.halts, []);
}

#[test]
fn a_node_whose_state_differs_transfers_leadership_and_stops() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.upgrade(leader);
    cluster.put(leader, "k", "v");
    cluster.converge();
    // The others report another state at the leader's next checkpoint.
    let checkpoint = cluster.node(leader).driver.raft().last().index.next();
    for other in cluster.others(leader) {
        let report = CheckpointReport { index: checkpoint, hash: 4711 };
        cluster.handle(leader, DriverInput::CheckpointReport { from: member(other), report });
    }
    cluster.until("the node stops", |cluster| !cluster.halts.is_empty());
    assert!(matches!(&cluster.halts[..], [(who, Halt::Differs(_))] if *who == leader));
    assert_ne!(cluster.leader(), Some(leader));
}

#[test]
fn a_shutdown_answers_requests_transfers_leadership_and_closes_the_log() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let put = cluster.put(leader, "k", "v");
    let now = cluster.now;
    cluster.stop(leader, Duration::from_secs(5));
    assert_eq!(cluster.write(leader, "late", "v"), "stopping");
    assert_eq!(cluster.wait_for(put), "done");
    cluster.until("it has stopped", |cluster| cluster.stopped.contains(&leader));
    let next = cluster.leader().expect("another one leads");
    assert_ne!(next, leader);
    assert!(cluster.now.since(now) < Duration::from_millis(100), "no node waited for a timeout");
}

#[test]
fn nodes_that_shut_down_together_do_not_wait_for_each_other() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.run(50);
    let term = cluster.node(leader).driver.raft().term_and_leader().0;
    let now = cluster.now;
    (1..=3).for_each(|number| cluster.stop(number, Duration::from_secs(600)));
    cluster.until("all have stopped", |cluster| {
        for number in cluster.stopped.clone() {
            if cluster.nodes.contains_key(&number) {
                let status = cluster.node(number).driver.raft().status();
                assert_eq!(status.term, term, "no node stood for election");
                cluster.kill(number);
            }
        }
        cluster.stopped.len() == 3
    });
    assert!(cluster.now < now + Duration::from_millis(50), "{:?}", cluster.now.since(now));
}

#[test]
fn leadership_goes_to_another_node_if_the_target_of_the_transfer_is_killed() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.run(50);
    let now = cluster.now;
    cluster.stop(leader, Duration::from_secs(5));
    cluster.handle(leader, DriverInput::Tick);
    while cluster.node(leader).driver.poll().is_some() {}
    let target =
        cluster.node(leader).driver.raft().status().transferring.expect("it transfers leadership");
    cluster.kill(target.id.number());
    let last = 6 - leader - target.id.number();
    cluster.until("the last one leads", |cluster| cluster.leader() == Some(last));
    let took = cluster.now.since(now);
    assert!(took < Duration::from_millis(100), "it was transferred, not lost: {took:?}");
    cluster.until("the old one has stopped", |cluster| cluster.stopped.contains(&leader));
}

#[test]
fn leadership_goes_to_the_requested_node() {
    let (mut cluster, leader) = Cluster::settled(Shape::default());
    let target = leader % 3 + 1;
    let request = cluster.ask(leader, 0, RequestBody::Transfer(Some(id(target))));
    assert_eq!(cluster.wait_for(request), format!("leader {target}"));
    assert_eq!(cluster.elect(), target);
}

#[test]
fn the_caller_gets_the_match_indexes_that_a_leader_sends_to_its_members() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.run(50);
    let last = cluster.nodes[&leader].driver.raft().last().index;
    let told = |other: u16| {
        cluster.matches.iter().any(|(from, peer)| {
            *from == leader && peer.member.id == id(other) && peer.matched == last
        })
    };
    assert!((1..=3).all(told));
}

#[test]
fn a_node_reports_its_status() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.run(50);
    let ReplyBody::Status(status) = cluster.call(leader, RequestBody::Status) else { panic!() };
    assert_eq!(status.role, StatusRole::Leader);
    assert_eq!(status.leader, Some(id(leader)));
    assert_eq!((status.peers.len(), status.configuration.members().len()), (2, 3));
    assert!(status.peers.iter().all(|peer| peer.connected && peer.matched == status.last));
    assert!(status.disk_ok && status.reasons.is_empty());
}

#[test]
fn no_more_is_read_from_a_client_that_does_not_read_its_replies() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    let value = "x".repeat(60 << 10);
    assert_eq!(cluster.write(leader, "k", &value), "done");
    let gets: Vec<u64> = (0..200).map(|_| cluster.get(leader, "k", Consistency::Stale)).collect();
    cluster.handle(leader, DriverInput::Tick);
    let driver = &mut cluster.node(leader).driver;
    // The socket takes none of the replies, so the driver must stop producing them.
    let mut made = 0;
    let mut held = Vec::new();
    while let Some(output) = driver.poll() {
        if let raft_server::driver::DriverOutput::ToClient { replies, .. } = output {
            made += replies.len();
            held.push(replies);
        }
    }
    assert!(made > 1 << 20 && made < 2 << 20, "{made} bytes");
    assert!(!driver.has_room(CLIENT));
    // When the client reads again, it gets the other replies.
    held.iter().for_each(|replies| cluster.read_replies(leader, CLIENT, replies));
    for get in gets {
        assert_eq!(cluster.wait_for(get), value);
    }
    assert!(cluster.node(leader).driver.has_room(CLIENT));
}

#[test]
fn a_cluster_with_failing_nodes_and_links_loses_nothing_and_converges() {
    for seed in 1..=8 {
        let mut cluster = Cluster::new(Shape { seed, recent_bytes: 4 << 10, ..Shape::default() });
        let mut random = SmallRng::seed_from_u64(seed);
        let mut draw = |bound: u16| random.random_range(0..bound);
        let mut puts = Vec::new();
        for round in 0..60 {
            match draw(6) {
                0 => cluster.isolate(draw(3) + 1),
                1 => {
                    let node = draw(3) + 1;
                    cluster.heal();
                    cluster.kill(node);
                    cluster.run(draw(50).into());
                    cluster.start(node);
                }
                2 => {
                    cluster.still.insert(draw(3) + 1);
                }
                _ => {
                    cluster.heal();
                    cluster.still.clear();
                }
            }
            for number in 0..5 {
                if let Some(leader) = cluster.leader() {
                    let key = format!("{round}-{number}");
                    puts.push((key.clone(), cluster.put(leader, &key, &key)));
                }
                cluster.run(draw(20).into());
            }
        }
        cluster.heal();
        cluster.still.clear();
        let leader = cluster.elect();
        cluster.converge();
        assert_eq!(cluster.halts, []);
        for (key, put) in puts {
            if cluster.outcome(put).as_deref() == Some("done") {
                let leader = cluster.leader().unwrap_or(leader);
                assert_eq!(
                    cluster.read(leader, &key, Consistency::Linearizable),
                    key,
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn an_idle_driver_knows_when_its_next_turn_is_due() {
    let (mut cluster, leader) = Cluster::elected(Shape::default());
    cluster.run(200);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline().expect("a heartbeat is due");
    assert!(deadline > now && deadline <= now + Duration::from_millis(10), "{deadline:?} {now:?}");
    assert!(deadline > Time::ZERO);
}
