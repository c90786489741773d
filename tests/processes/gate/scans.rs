//! A scan goes through several gates, while leaders and gates are replaced.

use super::{Gate, PATIENT, ask};
use crate::bench::{Cluster, Shape, lead};

/// Starts a gate that sends its reads to this node first.
fn start_at(cluster: &Cluster, id: u16) -> Gate {
    let ids = std::iter::once(id).chain(cluster.ids().filter(|other| *other != id));
    let endpoints = ids.map(|id| cluster.address(id)).map(|(host, port)| format!("{host}:{port}"));
    let endpoints = endpoints.collect::<Vec<_>>().join(",");
    Gate::start_with(cluster, &[&PATIENT[..], &["--endpoints", &endpoints]].concat())
}

/// Writes the keys, and returns them in order.
fn fill(gate: &Gate) -> Vec<String> {
    let keys: Vec<String> = (0..200).map(|number| format!("cache:{number:03}")).collect();
    assert_eq!(ask(&mut gate.connect(), &format!("MSET {} v", keys.join(" v "))), Ok(()));
    keys
}

/// Reads a page as a client that keeps its cursor in a double. Returns whether more follow.
fn next_page(gate: &Gate, cursor: &mut f64, found: &mut Vec<String>) -> bool {
    let page = ask::<(f64, Vec<String>)>(&mut gate.connect(), &format!("SCAN {cursor}"));
    let (next, keys) = page.expect("every gate takes the cursor");
    *cursor = next;
    found.extend(keys);
    next != 0.0
}

#[test]
fn a_scan_continues_at_any_gate_after_an_election_and_a_restart() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let mut gates = [1, 2].map(|id| start_at(&cluster, id));
    let keys = fill(&gates[0]);
    let mut cursor = 0.0;
    let mut found = Vec::new();
    for page in 0.. {
        if page == 5 {
            let leader = cluster.wait_for_leader();
            cluster.node(leader).shut_down();
            gates = [1, 2].map(|id| start_at(&cluster, id));
        }
        if !next_page(&gates[page % 2], &mut cursor, &mut found) {
            break;
        }
    }
    assert_eq!(found, keys);
}

#[test]
fn a_scan_through_gates_at_two_followers_advances_although_the_keys_of_its_cursors_are_deleted() {
    let cluster = Cluster::elected(&Shape::STEADY);
    lead(&cluster, 3);
    let gates = [1, 2].map(|id| start_at(&cluster, id));
    let mut keys = fill(&gates[0]);
    let mut cursor = 0.0;
    let mut found = Vec::new();
    let mut turns = gates.iter().cycle();
    while next_page(turns.next().unwrap(), &mut cursor, &mut found) {
        let next = keys.iter().position(|key| Some(key) == found.last()).unwrap() + 1;
        assert_eq!(ask(&mut gates[0].connect(), &format!("DEL {}", keys.remove(next))), Ok(1));
    }
    // The leader hasn't seen the first page, so the scan may begin again once.
    assert!(found.len() <= keys.len() + 10, "{found:?}");
    assert!(found.ends_with(&keys), "{found:?}");
}
