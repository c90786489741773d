//! Reads that wait at a leader that is paused while another one is elected.

use std::thread;

use raft_state::kv::{Answer, Query};
use raft_test_cluster::harness::{Cluster, Shape, raw, wait_for};
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody, StatusRole};
use rustix::process::Signal;

/// How many clusters run at the same time, each for `ROUNDS` rounds. Most of the time they wait for
/// elections.
const CLUSTERS: usize = 5;
const ROUNDS: usize = 100;

/// Reads the key `round` in both ways, without waiting. Returns the number of the last request.
fn ask(client: &mut raw::Client) -> u64 {
    let mut query = Vec::new();
    Query::Get { keys: vec![b"round"] }.encode(&mut query);
    let read = |consistency| RequestBody::Read { consistency, query: query.clone().into() };
    client.send(read(Consistency::Lease));
    client.send(read(Consistency::Linearizable))
}

/// The leader of the latest term.
fn leader(cluster: &Cluster) -> u16 {
    wait_for("a leader", || {
        let all = cluster.ids().filter_map(|id| cluster.status(id));
        let latest = all.max_by_key(|status| (status.term, status.role == StatusRole::Leader))?;
        (latest.role == StatusRole::Leader).then(|| latest.node.id.number())
    })
}

#[test]
#[ignore = "needs tools/test"]
fn no_leader_that_stood_still_ever_answers_from_its_past() {
    thread::scope(|scope| {
        for _ in 0..CLUSTERS {
            scope.spawn(stop_and_replace_leaders);
        }
    });
}

fn stop_and_replace_leaders() {
    let shape = Shape { cluster: "LeaseReads = True", ..Shape::default() };
    let mut cluster = Cluster::new(&shape);
    let fast = ["--set", "Cluster.HeartbeatInterval=5ms", "--set", "Cluster.ElectionTimeout=25ms"];
    for id in cluster.ids() {
        cluster.start_node_with(id, &fast);
    }
    leader(&cluster);
    let connect = |id| raw::Client::connect(&cluster, id, &raw::client_hello());
    let mut readers: Vec<_> = cluster.ids().map(connect).collect();
    let but = |id| cluster.client_of(cluster.ids().filter(|other| *other != id));
    let mut others: Vec<_> = cluster.ids().map(but).collect();
    for round in 0..ROUNDS {
        let old = leader(&cluster);
        let (reader, others) =
            (&mut readers[usize::from(old) - 1], &mut others[usize::from(old) - 1]);
        // Some reads are sent before the leader is paused, others when there is a new one.
        let since = ask(reader);
        cluster.node(old).signal(Signal::STOP);
        others.put_until_done("round", &round.to_string());
        ask(reader);
        cluster.node(old).signal(Signal::CONT);
        for _ in 0..4 {
            let Reply { id, body } = reader.reply();
            let ReplyBody::Answer { answer, .. } = body else { continue };
            let Ok(Answer::Values(values)) = Answer::decode(&answer) else { panic!("no values") };
            let value = values[0].map_or(&b""[..], |item| item.value);
            assert!(
                id <= since || value == round.to_string().as_bytes(),
                "round {round}: node {old} has gone on and answers {:?}",
                String::from_utf8_lossy(value)
            );
        }
    }
}
