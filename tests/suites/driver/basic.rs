//! Tests writes, reads, elections, leadership transfers and shutdowns on the simulated cluster of
//! cluster.rs. Its election timeout is 100 ms, and its heartbeat interval 10 ms.

use std::time::Duration;

use raft_consensus::Event;
use raft_model::{Index, Time};
use raft_server::driver::{DriverInput, FatalError, NodeEvent};
use raft_state::kv::{CheckpointReport, Response};
use raft_wire::{Consistency, ReplyBody, RequestBody, StatusRole};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{CLIENT, Cluster, ClusterSpec, id, member};
use super::permissions::put;
use super::snapshots::checkpoint_hash;

#[test]
fn write_is_acknowledged_after_majority_stores_it_and_is_readable() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    let put = cluster.send_put(leader, "k", "v");
    assert_eq!(cluster.outcome(put), None, "the write isn't durable anywhere yet");
    assert_eq!(cluster.wait_for_outcome(put), "done");
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "v");
    cluster.converge();
    let follower = leader % 3 + 1;
    assert_eq!(cluster.read(follower, "k", Consistency::Stale), "v");
}

#[test]
fn single_node_cluster_accepts_writes() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    assert_eq!(cluster.write(leader, "k", "v"), "done");
}

#[test]
fn requests_of_one_iteration_share_one_log_write_and_read_round() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let index_before = cluster.node(leader).driver.raft().last_log_id().index;
    let puts: Vec<u64> =
        (0..100).map(|n| cluster.send_put(leader, &format!("k{n}"), "v")).collect();
    let gets: Vec<u64> = (0..100)
        .map(|n| cluster.send_get(leader, &format!("k{n}"), Consistency::Linearizable))
        .collect();
    cluster.step();
    let last_index = cluster.node(leader).driver.raft().last_log_id().index;
    assert_eq!(last_index.0 - index_before.0, 100);
    assert_eq!(cluster.queued_write_sizes(leader), [100]);
    for put in puts {
        assert_eq!(cluster.wait_for_outcome(put), "done");
    }
    for get in gets {
        assert!(["v", "absent"].contains(&cluster.wait_for_outcome(get).as_str()));
    }
}

#[test]
fn follower_redirects_writes_to_leader() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let follower = leader % 3 + 1;
    let put = cluster.send_put(follower, "k", "v");
    assert_eq!(cluster.wait_for_outcome(put), "not_leader");
    let ReplyBody::Refused { leader: Some(hint), .. } = &cluster.replies[&put].body else {
        panic!("expected a leader hint");
    };
    assert_eq!((hint.id, hint.address.clone()), (id(leader), format!("host{leader}:3111")));
}

#[test]
fn write_to_isolated_leader_has_unknown_outcome() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.isolate(leader);
    let put = cluster.send_put(leader, "k", "lost");
    let get = cluster.send_get(leader, "k", Consistency::Linearizable);
    assert_eq!(cluster.wait_for_outcome(put), "unknown");
    assert_eq!(cluster.wait_for_outcome(get), "leadership_lost");
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(leader));
    let new_leader = cluster.wait_for_leader();
    assert_eq!(cluster.write(new_leader, "k", "new"), "done");
    cluster.heal();
    cluster.converge();
    let is_truncation =
        |event: &NodeEvent| matches!(event, NodeEvent::Raft(Event::LogTruncated { .. }));
    assert!(cluster.node_events(leader).any(is_truncation));
    assert_eq!(cluster.read(leader, "k", Consistency::Stale), "new");
}

#[test]
fn committed_write_is_acknowledged_even_if_leadership_is_lost_at_once() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    // The write is committed shortly before the node loses its leadership.
    let put = cluster.send_put(leader, "k", "v");
    cluster.step();
    cluster.run_until("the entry is committed", |cluster| {
        let raft = cluster.nodes[&leader].driver.raft();
        raft.commit_index() == raft.last_log_id().index
    });
    cluster.isolate(leader);
    assert_eq!(cluster.wait_for_outcome(put), "done");
}

#[test]
fn read_sees_every_acknowledged_write() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    for index in 0..50 {
        let value = index.to_string();
        assert_eq!(cluster.write(leader, "k", &value), "done");
        assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), value);
    }
}

#[test]
fn response_contains_nothing_newer_than_its_read_index() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::single_node());
    cluster.write(leader, "k", "v");
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        // The state machine applies another write in the iteration that serves the read.
        cluster.send_put(leader, "k", "w");
        let get = cluster.send_get(leader, "k", consistency);
        let ReplyBody::Answer { read_index, answer: response, .. } = cluster.wait_for_reply(get)
        else {
            panic!()
        };
        let Ok(Response::Values(items)) = Response::decode(&response) else {
            panic!("expected values")
        };
        let mod_index = items[0].expect("the key exists").mod_index;
        assert!(mod_index <= read_index, "written at {mod_index}, read at {read_index}");
    }
}

#[test]
fn stale_leader_serves_no_linearizable_read() {
    let (mut cluster, old_leader) = Cluster::start_and_elect(ClusterSpec::default());
    assert_eq!(cluster.write(old_leader, "k", "old"), "done");
    cluster.isolate(old_leader);
    cluster.run_until("another leader", |cluster| cluster.leader() != Some(old_leader));
    let new_leader = cluster.wait_for_leader();
    assert_eq!(cluster.write(new_leader, "k", "new"), "done");
    let outcome = cluster.read(old_leader, "k", Consistency::Linearizable);
    assert!(["no_leader", "leadership_lost", "not_leader"].contains(&outcome.as_str()));
}

#[test]
fn restarted_node_replays_its_log() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    for n in 0..200 {
        cluster.send_put(leader, &format!("k{n}"), "v");
    }
    cluster.converge();
    for node_id in 1..=3 {
        cluster.kill(node_id);
        cluster.start(node_id);
        assert_eq!(cluster.applied_index(node_id), Index::ZERO);
        cluster.wait_for_leader();
        cluster.converge();
        assert!(cluster.applied_index(node_id) > Index(200));
    }
    let leader = cluster.wait_for_leader();
    assert_eq!(cluster.read(leader, "k199", Consistency::Linearizable), "v");
}

#[test]
fn killing_all_nodes_loses_no_acknowledged_write() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    let puts: Vec<u64> =
        (0..300).map(|n| cluster.send_put(leader, &format!("k{n}"), "v")).collect();
    cluster.run_ms(3);
    let acked: Vec<usize> =
        (0..300).filter(|n| cluster.outcome(puts[*n]).as_deref() == Some("done")).collect();
    assert!(!acked.is_empty());
    (1..=3).for_each(|node_id| cluster.kill(node_id));
    (1..=3).for_each(|node_id| cluster.start(node_id));
    let leader = cluster.wait_for_leader();
    for i in acked {
        assert_eq!(cluster.read(leader, &format!("k{i}"), Consistency::Linearizable), "v");
    }
}

/// Returns a cluster and a follower that has just restarted and needs entries that its peers no
/// longer hold in memory.
fn cluster_with_returning_follower() -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec {
        max_cache_bytes: 8 << 10,
        ..ClusterSpec::default()
    });
    let lagging = leader % 3 + 1;
    cluster.kill(lagging);
    let value = "x".repeat(200);
    for index in 0..500 {
        cluster.send_put(leader, &format!("k{index}"), &value);
        cluster.step();
    }
    cluster
        .run_until("the writes are applied", |cluster| cluster.applied_index(leader) > Index(500));
    cluster.start(lagging);
    (cluster, lagging)
}

#[test]
fn lagging_follower_catches_up_from_disk() {
    let (mut cluster, lagging) = cluster_with_returning_follower();
    cluster.converge();
    assert!(cluster.applied_index(lagging) > Index(500));
}

#[test]
fn catch_up_from_disk_survives_reconnects() {
    let (mut cluster, lagging) = cluster_with_returning_follower();
    // Reconnect both with and without first notifying the driver of the disconnect.
    cluster.pending_reconnects = [(lagging, true), (lagging, false)].repeat(2);
    cluster
        .run_until("all reconnects have happened", |cluster| cluster.pending_reconnects.is_empty());
    cluster.converge();
    assert!(cluster.applied_index(lagging) > Index(500));
}

#[test]
fn writes_above_unpersisted_limit_wait_for_the_leaders_disk() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec {
        max_unpersisted_bytes: 16 << 10,
        ..ClusterSpec::default()
    });
    cluster.stalled_log_threads.insert(leader);
    let value = "x".repeat(1000);
    let puts: Vec<u64> =
        (0..50).map(|n| cluster.send_put(leader, &format!("k{n}"), &value)).collect();
    cluster.run_ms(20);
    let unpersisted_bytes = cluster.node(leader).driver.raft().memory_usage().unpersisted_bytes;
    assert!((10 << 10..=16 << 10).contains(&unpersisted_bytes), "{unpersisted_bytes}");
    cluster.stalled_log_threads.clear();
    assert!(puts.into_iter().all(|put| cluster.wait_for_outcome(put) == "done"));
}

#[test]
fn total_size_of_pending_queries_is_limited() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.isolate(leader);
    let query = bytes::Bytes::from(vec![0; 1 << 20]);
    let send_read = |cluster: &mut Cluster| {
        let (consistency, query) = (Consistency::Linearizable, query.clone());
        cluster.send(leader, 50, RequestBody::Read { consistency, query })
    };
    // 64 queries of 1 MiB reach the limit.
    let request_ids: Vec<u64> = (0..65).map(|_| send_read(&mut cluster)).collect();
    cluster.step();
    assert_eq!(cluster.outcome(request_ids[63]), None);
    assert_eq!(cluster.outcome(request_ids[64]).as_deref(), Some("busy"));
    assert_eq!(cluster.wait_for_outcome(request_ids[0]), "timed_out");
    let later_read = send_read(&mut cluster);
    cluster.step();
    assert_eq!(cluster.outcome(later_read), None, "there is space again");
}

#[test]
fn leader_with_stalled_disk_transfers_leadership() {
    let (mut cluster, old_leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.stalled_log_threads.insert(old_leader);
    let put = cluster.send_put(old_leader, "k", "v");
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|leader| leader != old_leader)
    });
    // The other nodes have the entry durably, so this leader or the next one commits it.
    assert!(["done", "unknown"].contains(&cluster.wait_for_outcome(put).as_str()));
    cluster.stalled_log_threads.clear();
    cluster.converge();
}

#[test]
fn disk_stall_of_twenty_seconds_is_fatal() {
    let (mut cluster, node) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.stalled_log_threads.insert(node);
    cluster.send_put(node, "k", "v");
    cluster.run_ms(5000);
    assert!(cluster.node_events(node).any(|event| matches!(event, NodeEvent::SlowDisk(_))));
    assert_eq!(cluster.fatal_errors, []);
    cluster.run_ms(20_000);
    assert!(
        matches!(cluster.fatal_errors[..], [(failed_node, FatalError::DiskStalled(_)), ..] if failed_node == node)
    );
}

#[test]
fn end_of_disk_stall_is_reported_even_if_no_write_has_waited() {
    let (mut cluster, node) = Cluster::start_and_elect(ClusterSpec::single_node());
    assert_eq!(cluster.write(node, "k", "v"), "done");
    // The mark that follows the last write stalls.
    cluster.stalled_log_threads.insert(node);
    cluster.run_ms(2000);
    assert!(cluster.node_events(node).any(|event| matches!(event, NodeEvent::SlowDisk(_))));
    cluster.stalled_log_threads.clear();
    cluster.run_ms(10);
    assert!(cluster.node_events(node).any(|event| matches!(event, NodeEvent::SlowSync(_))));
}

#[test]
fn commit_of_timed_out_write_is_still_timed() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    cluster.stalled_log_threads.extend(cluster.peers(leader));
    let put = cluster.send(leader, 30, put(b"k"));
    assert_eq!(cluster.wait_for_outcome(put), "unknown");
    assert_eq!(cluster.node(leader).driver.metrics().commit_latency.count(), 0);
    cluster.stalled_log_threads.clear();
    cluster.run_until("the commit is timed", |cluster| {
        cluster.node(leader).driver.metrics().commit_latency.count() == 1
    });
}

#[test]
fn no_client_waits_beyond_its_timeout() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.stalled_log_threads.extend(cluster.peers(leader));
    let started_at = cluster.now;
    let put = cluster.send(leader, 30, put(b"k"));
    assert_eq!(cluster.wait_for_outcome(put), "unknown");
    let elapsed = cluster.now.since(started_at);
    assert!(elapsed >= Duration::from_millis(30) && elapsed < Duration::from_millis(40));
}

#[test]
fn malformed_commands_never_reach_the_log() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let last_id_before = cluster.node(leader).driver.raft().last_log_id();
    let garbage = RequestBody::Write(bytes::Bytes::from_static(b"\xff\xff"));
    assert_eq!(cluster.request(leader, garbage), "bad_request");
    let value = "x".repeat(65 << 10);
    assert_eq!(cluster.write(leader, "k", &value), "too_large");
    let query = bytes::Bytes::from_static(b"\xff");
    let consistency = Consistency::Stale;
    assert_eq!(cluster.request(leader, RequestBody::Read { consistency, query }), "bad_request");
    assert_eq!(cluster.node(leader).driver.raft().last_log_id(), last_id_before);
}

#[test]
fn all_replicas_report_the_same_state_at_checkpoints() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.send_put(leader, "k", "v");
    cluster.run_ms(1500);
    cluster.converge();
    let checkpoints = [1, 2, 3].map(|node_id| checkpoint_hash(&mut cluster, node_id));
    assert!(checkpoints[0].0 > Index::ZERO && checkpoints == [checkpoints[0]; 3]);
    assert_eq!(cluster.fatal_errors, []);
}

#[test]
fn diverged_leader_transfers_leadership_and_exits() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.wait_for_upgrade(leader);
    cluster.send_put(leader, "k", "v");
    cluster.converge();
    // The followers report a different state hash at the leader's next checkpoint.
    let checkpoint = cluster.node(leader).driver.raft().last_log_id().index.next();
    for follower in cluster.peers(leader) {
        let report = CheckpointReport { index: checkpoint, hash: 4711 };
        cluster.handle(leader, DriverInput::CheckpointReport { from: member(follower), report });
    }
    cluster.run_until("the node stops", |cluster| !cluster.fatal_errors.is_empty());
    assert!(
        matches!(&cluster.fatal_errors[..], [(failed_node, FatalError::StateDiverged(_))] if *failed_node == leader)
    );
    assert_ne!(cluster.leader(), Some(leader));
}

#[test]
fn shutdown_completes_requests_transfers_leadership_and_closes_log() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let put = cluster.send_put(leader, "k", "v");
    let started_at = cluster.now;
    cluster.stop(leader, Duration::from_secs(5));
    assert_eq!(cluster.write(leader, "late", "v"), "stopping");
    assert_eq!(cluster.wait_for_outcome(put), "done");
    cluster.run_until("the leader has stopped", |cluster| cluster.stopped_nodes.contains(&leader));
    let new_leader = cluster.leader().expect("there is a new leader");
    assert_ne!(new_leader, leader);
    assert!(
        cluster.now.since(started_at) < Duration::from_millis(100),
        "no node waited for a timeout"
    );
}

#[test]
fn nodes_that_shut_down_together_do_not_wait_for_each_other() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.run_ms(50);
    let term = cluster.node(leader).driver.raft().term_and_leader().0;
    let started_at = cluster.now;
    (1..=3).for_each(|node_id| cluster.stop(node_id, Duration::from_secs(600)));
    cluster.run_until("all have stopped", |cluster| {
        for node_id in cluster.stopped_nodes.clone() {
            if cluster.nodes.contains_key(&node_id) {
                let status = cluster.node(node_id).driver.raft().status();
                assert_eq!(status.term, term, "no node campaigned");
                cluster.kill(node_id);
            }
        }
        cluster.stopped_nodes.len() == 3
    });
    assert!(
        cluster.now < started_at + Duration::from_millis(50),
        "{:?}",
        cluster.now.since(started_at)
    );
}

#[test]
fn transfer_picks_another_target_if_the_first_is_killed() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.run_ms(50);
    let started_at = cluster.now;
    cluster.stop(leader, Duration::from_secs(5));
    cluster.handle(leader, DriverInput::Tick);
    // Discard the outputs, so that the target never learns of the transfer.
    while cluster.node(leader).driver.poll().is_some() {}
    let target = cluster
        .node(leader)
        .driver
        .raft()
        .status()
        .transfer_target
        .expect("a transfer is in progress");
    cluster.kill(target.id.number());
    // The node ids add up to 6.
    let remaining_node = 6 - leader - target.id.number();
    cluster
        .run_until("the remaining node leads", |cluster| cluster.leader() == Some(remaining_node));
    let elapsed = cluster.now.since(started_at);
    assert!(
        elapsed < Duration::from_millis(100),
        "expected a transfer, not an election timeout: {elapsed:?}"
    );
    cluster
        .run_until("the old leader has stopped", |cluster| cluster.stopped_nodes.contains(&leader));
}

#[test]
fn leadership_goes_to_the_requested_node() {
    let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
    let target = leader % 3 + 1;
    let request = cluster.send(leader, 0, RequestBody::Transfer(Some(id(target))));
    assert_eq!(cluster.wait_for_outcome(request), format!("leader {target}"));
    assert_eq!(cluster.wait_for_leader(), target);
}

#[test]
fn write_waits_for_the_end_of_a_handover() {
    for is_target_stalled in [false, true] {
        let (mut cluster, leader) = Cluster::start_and_settle(ClusterSpec::default());
        let target = leader % 3 + 1;
        cluster.stalled_log_threads.extend(is_target_stalled.then_some(target));
        cluster.send(leader, 0, RequestBody::Transfer(Some(id(target))));
        // The leader steps down when the target asks for its vote.
        let expected = if is_target_stalled { "done" } else { "no_leader" };
        assert_eq!(cluster.write(leader, "key", "value"), expected);
    }
}

#[test]
fn leader_outputs_match_indexes_of_all_members() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.run_ms(50);
    let last_index = cluster.nodes[&leader].driver.raft().last_log_id().index;
    let is_reported = |node_id: u16| {
        cluster.match_reports.iter().any(|(from, peer)| {
            *from == leader && peer.member.id == id(node_id) && peer.matched == last_index
        })
    };
    assert!((1..=3).all(is_reported));
}

#[test]
fn node_reports_its_status() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.run_ms(50);
    let ReplyBody::Status(status) = cluster.call(leader, RequestBody::Status) else { panic!() };
    assert_eq!(status.role, StatusRole::Leader);
    assert_eq!(status.leader, Some(id(leader)));
    assert_eq!((status.peers.len(), status.configuration.members().len()), (2, 3));
    assert!(status.peers.iter().all(|peer| peer.connected && peer.matched == status.last));
    assert!(status.disk_ok && status.reasons.is_empty());
}

#[test]
fn client_that_does_not_read_replies_gets_backpressure() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    let value = "x".repeat(60 << 10);
    assert_eq!(cluster.write(leader, "k", &value), "done");
    let gets: Vec<u64> =
        (0..200).map(|_| cluster.send_get(leader, "k", Consistency::Stale)).collect();
    cluster.handle(leader, DriverInput::Tick);
    let driver = &mut cluster.node(leader).driver;
    // The socket takes none of the replies, so the driver must stop producing them.
    let mut produced_bytes = 0;
    let mut unsent_replies = Vec::new();
    while let Some(output) = driver.poll() {
        if let raft_server::driver::DriverOutput::SendToClient { replies, .. } = output {
            produced_bytes += replies.len();
            unsent_replies.push(replies);
        }
    }
    assert!(produced_bytes > 1 << 20 && produced_bytes < 2 << 20, "{produced_bytes} bytes");
    // When the client reads again, it gets the remaining replies.
    unsent_replies.iter().for_each(|replies| cluster.read_replies(leader, CLIENT, replies));
    for get in gets {
        assert_eq!(cluster.wait_for_outcome(get), value);
    }
    assert!(cluster.node(leader).driver.can_accept_requests(CLIENT));
}

#[test]
fn random_faults_lose_no_acknowledged_write() {
    for seed in 1..=8 {
        let mut cluster =
            Cluster::new(ClusterSpec { seed, max_cache_bytes: 4 << 10, ..ClusterSpec::default() });
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut random_below = |bound: u16| rng.random_range(0..bound);
        let mut puts = Vec::new();
        for round in 0..60 {
            match random_below(6) {
                0 => cluster.isolate(random_below(3) + 1),
                1 => {
                    let node = random_below(3) + 1;
                    cluster.heal();
                    cluster.kill(node);
                    cluster.run_ms(random_below(50).into());
                    cluster.start(node);
                }
                2 => {
                    cluster.stalled_log_threads.insert(random_below(3) + 1);
                }
                _ => {
                    cluster.heal();
                    cluster.stalled_log_threads.clear();
                }
            }
            for index in 0..5 {
                if let Some(leader) = cluster.leader() {
                    let key = format!("{round}-{index}");
                    puts.push((key.clone(), cluster.send_put(leader, &key, &key)));
                }
                cluster.run_ms(random_below(20).into());
            }
        }
        cluster.heal();
        cluster.stalled_log_threads.clear();
        let leader = cluster.wait_for_leader();
        cluster.converge();
        assert_eq!(cluster.fatal_errors, []);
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
fn idle_leader_has_a_deadline_within_the_heartbeat_interval() {
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec::default());
    cluster.run_ms(200);
    let now = cluster.now;
    let deadline = cluster.node(leader).driver.deadline().expect("a heartbeat is due");
    assert!(deadline > now && deadline <= now + Duration::from_millis(10), "{deadline:?} {now:?}");
    assert!(deadline > Time::ZERO);
}
