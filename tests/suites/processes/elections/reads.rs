//! Tests of reads that are pending at a paused leader while another leader is elected.

use std::thread;

use raft_state::kv::{Query, Response};
use raft_test_cluster::harness::{Cluster, ClusterSpec, raw, wait_for};
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody, StatusRole};
use rustix::process::Signal;

/// How many clusters run at the same time. Most of the time they wait for elections.
const CLUSTER_COUNT: usize = 5;
const ROUNDS_PER_CLUSTER: usize = 100;

/// Sends a lease read and a linearizable read of the key `round`, without waiting. Returns the id
/// of the second request.
fn send_reads(client: &mut raw::Client) -> u64 {
    let mut query = Vec::new();
    Query::Get { keys: vec![b"round"] }.encode(&mut query);
    let read = |consistency| RequestBody::Read { consistency, query: query.clone().into() };
    client.send(read(Consistency::Lease));
    client.send(read(Consistency::Linearizable))
}

/// Waits until the highest term has a leader, and returns its id.
fn wait_for_latest_leader(cluster: &Cluster) -> u16 {
    wait_for("a leader", || {
        let statuses = cluster.ids().filter_map(|id| cluster.status(id));
        let latest =
            statuses.max_by_key(|status| (status.term, status.role == StatusRole::Leader))?;
        (latest.role == StatusRole::Leader).then(|| latest.node.id.number())
    })
}

#[test]
#[ignore = "needs idle CPUs"]
fn deposed_leader_never_serves_stale_read_after_pause() {
    thread::scope(|scope| {
        for _ in 0..CLUSTER_COUNT {
            scope.spawn(pause_and_replace_leaders);
        }
    });
}

fn pause_and_replace_leaders() {
    let spec = ClusterSpec { extra_settings: "LeaseReads = True", ..ClusterSpec::default() };
    let mut cluster = Cluster::new(&spec);
    let fast_timers =
        ["--set", "Cluster.HeartbeatInterval=5ms", "--set", "Cluster.ElectionTimeout=25ms"];
    for id in cluster.ids() {
        cluster.start_node_with(id, &fast_timers);
    }
    wait_for_latest_leader(&cluster);
    let connect = |id| raw::Client::connect(&cluster, id, &raw::client_hello());
    let mut readers: Vec<_> = cluster.ids().map(connect).collect();
    let client_without = |id| cluster.client_for(cluster.ids().filter(|other| *other != id));
    let mut writers: Vec<_> = cluster.ids().map(client_without).collect();
    for round in 0..ROUNDS_PER_CLUSTER {
        let old_leader = wait_for_latest_leader(&cluster);
        let (reader, writer) =
            (&mut readers[usize::from(old_leader) - 1], &mut writers[usize::from(old_leader) - 1]);
        // Some reads are sent before the leader is paused, others when there is a new one.
        let last_early_id = send_reads(reader);
        cluster.node(old_leader).signal(Signal::STOP);
        writer.put_until_acked("round", &round.to_string());
        send_reads(reader);
        cluster.node(old_leader).signal(Signal::CONT);
        for _ in 0..4 {
            let Reply { id, body } = reader.read_reply();
            let ReplyBody::Answer { answer: response, .. } = body else { continue };
            let Ok(Response::Values(values)) = Response::decode(&response) else {
                panic!("no values")
            };
            let value = values[0].map_or(&b""[..], |item| item.value);
            // Only a read that was sent before the write may return the old value.
            assert!(
                id <= last_early_id || value == round.to_string().as_bytes(),
                "round {round}: node {old_leader} resumed and returned {:?}",
                String::from_utf8_lossy(value)
            );
        }
    }
}
