//! A slow machine costs no leader, and a program follows what its node does.

use std::sync::mpsc::channel;
use std::time::Duration;

use raft_node::client::Failure;
use raft_node::embedded::Node;
use raft_node::model::Term;

use crate::{Hosts, eventually, in_session, increment, value_at};

#[tokio::test]
async fn slow_commands_and_a_slow_query_cause_no_election() {
    let hosts = Hosts::new(3);
    let (nodes, calls) = hosts.start_all();
    let mut client = in_session(&nodes[0]);
    let term = client.propose_bytes("counter", b"0").unwrap().id.term;

    assert_eq!(nodes[0].client().query_bytes("counter", b"2500").unwrap().answer, b"1");
    assert_eq!(calls.of("query"), 1, "only one node was asked");

    let mut options = client.options().clone();
    options.timeout = Duration::from_secs(60);
    let many = raft_node::client::AsyncClient::new(options);
    let mut commands = tokio::task::JoinSet::new();
    for _ in 0..2000 {
        let many = many.clone();
        commands.spawn(async move { many.propose_bytes("counter", b"2").await.unwrap().id.term });
    }
    assert_eq!(commands.join_all().await, [term; 2000]);
    assert_eq!([1, 2, 3].map(|node| value_at(&hosts, node)), [2001; 3]);
    // A batch has several commands, and ends after 20 ms.
    assert!((3 * 200..3 * 2000).contains(&calls.of("commit")), "{}", calls.of("commit"));
}

#[test]
fn a_panic_in_a_query_stops_only_the_node() {
    let hosts = Hosts::new(1);
    let (nodes, _) = hosts.start_all();
    value_at(&hosts, 1);
    nodes[0].client().query_bytes("counter", b"panic").unwrap_err();
    let stopped = nodes[0].wait().unwrap_err();
    assert!(stopped.text.contains("panicked when it was to answer a query"), "{stopped}");
}

#[tokio::test]
async fn a_command_for_one_term_is_refused_in_any_other() {
    let hosts = Hosts::new(3);
    let (nodes, _) = hosts.start_all();
    let mut client = in_session(&nodes[0]);
    let term = client.propose_bytes("counter", b"0").unwrap().id.term;
    assert_eq!(client.propose_bytes_in_term(term, "counter", b"0").unwrap().answer, b"2");
    for node in &nodes {
        node.async_client().propose_bytes_in_term(term, "counter", b"0").await.unwrap();
    }
    eventually(|| client.transfer_leadership(None));
    for other in [term, Term(term.0 + 100)] {
        let failure = client.propose_bytes_in_term(other, "counter", b"0").unwrap_err();
        assert!(matches!(failure, Failure::Refused(_)), "{failure}");
        assert!(failure.to_string().contains(&format!("only in term {other}")), "{failure}");
    }
    assert_eq!(increment(&mut client), 6);
}

#[test]
fn a_program_hears_of_applied_entries_and_adds_metrics() {
    let hosts = Hosts::new(1);
    let (tell, applied) = channel();
    let mut options = hosts.options(1);
    options.on_applied = Box::new(move |index| tell.send(index).unwrap());
    options.own_metrics = Box::new(|| "counter_cups 7\n".to_owned());
    let node = Node::start_with(options, hosts.counter(1)).unwrap();
    let entry = in_session(&node).propose_bytes("counter", b"0").unwrap().id.index;
    assert!(applied.iter().any(|index| index >= entry));
    assert!(node.metrics().unwrap().ends_with("\ncounter_cups 7\n"));
    node.shut_down().unwrap();
}
