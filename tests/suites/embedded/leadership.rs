//! Tests that a slow state machine causes no election, and that an embedding program can observe
//! its node. Each command or query of the counter is the number of milliseconds that it takes.

use std::sync::mpsc::channel;
use std::time::Duration;

use raft_node::client::ClientError;
use raft_node::embedded::Node;
use raft_node::model::Term;

use crate::{TestHosts, eventually, increment, read_counter, session_client};

#[tokio::test]
async fn slow_commands_and_a_slow_query_cause_no_election() {
    let hosts = TestHosts::new(3);
    let (nodes, calls) = hosts.start_all();
    let mut client = session_client(&nodes[0]);
    let term = client.propose_bytes("counter", b"0").unwrap().id.term;

    assert_eq!(nodes[0].client().query_bytes("counter", b"2500").unwrap().answer, b"1");
    assert_eq!(calls.count("query"), 1, "only one node was queried");

    let mut options = client.options().clone();
    options.timeout = Duration::from_secs(60);
    let async_client = raft_node::client::AsyncClient::new(options);
    let mut commands = tokio::task::JoinSet::new();
    for _ in 0..2000 {
        let async_client = async_client.clone();
        commands.spawn(async move {
            async_client.propose_bytes("counter", b"2").await.unwrap().id.term
        });
    }
    assert_eq!(commands.join_all().await, [term; 2000]);
    assert_eq!([1, 2, 3].map(|node| read_counter(&hosts, node)), [2001; 3]);
    // Each of the 3 nodes commits once per batch. A batch has several commands, and ends after
    // 20 ms by a stopwatch that lags by up to 10 ms, so it has at most 15.
    let commit_count = calls.count("commit");
    assert!((3 * 2000 / 15..3 * 2000).contains(&commit_count), "{commit_count}");
}

#[test]
fn panic_in_query_stops_only_the_node() {
    let hosts = TestHosts::new(1);
    let (nodes, _) = hosts.start_all();
    read_counter(&hosts, 1);
    nodes[0].client().query_bytes("counter", b"panic").unwrap_err();
    let error = nodes[0].wait().unwrap_err();
    assert!(error.text.contains("panicked while trying to answer a query"), "{error}");
}

#[tokio::test]
async fn command_bound_to_a_term_is_rejected_in_other_terms() {
    let hosts = TestHosts::new(3);
    let (nodes, _) = hosts.start_all();
    let mut client = session_client(&nodes[0]);
    let term = client.propose_bytes("counter", b"0").unwrap().id.term;
    assert_eq!(client.propose_bytes_in_term(term, "counter", b"0").unwrap().answer, b"2");
    for node in &nodes {
        node.async_client().propose_bytes_in_term(term, "counter", b"0").await.unwrap();
    }
    eventually(|| client.transfer_leadership(None));
    for wrong_term in [term, Term(term.0 + 100)] {
        let error = client.propose_bytes_in_term(wrong_term, "counter", b"0").unwrap_err();
        assert!(matches!(error, ClientError::Refused(_)), "{error}");
        assert!(error.to_string().contains(&format!("only in term {wrong_term}")), "{error}");
    }
    assert_eq!(increment(&mut client), 6);
}

#[test]
fn program_is_notified_of_applied_entries_and_adds_metrics() {
    let hosts = TestHosts::new(1);
    let (applied_tx, applied_rx) = channel();
    let mut options = hosts.options(1);
    options.on_applied = Box::new(move |index| applied_tx.send(index).unwrap());
    options.own_metrics = Box::new(|| "counter_cups 7\n".to_owned());
    let node = Node::start_with(options, hosts.open_counter(1)).unwrap();
    let entry_index = session_client(&node).propose_bytes("counter", b"0").unwrap().id.index;
    assert!(applied_rx.iter().any(|index| index >= entry_index));
    assert!(node.metrics().unwrap().ends_with("\ncounter_cups 7\n"));
    node.shut_down().unwrap();
}
