//! A client that gets no answer from its node, while another node says who leads.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use raft_model::{Index, NodeId, Term, Time};
use raft_state::kv::Answer;
use raft_test_cluster::fake;
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::parts::{FakeNodeExt, PUT, done, endpoint, seen};
use crate::{Access, Ask, Client, Endpoint, Finder, Options};

/// No timeout helps a client before its test has run out of time.
const FOREVER: Duration = Duration::from_secs(86_400);

/// Node 2, which answers all reads and writes. In the handshake, every fake node is node 1 in term 1.
struct Witness {
    node: FakeNode,
    /// The leader of term 2 that it names, or 0.
    leader: Arc<AtomicU16>,
}

impl Witness {
    fn start(leader: u16) -> Arc<Witness> {
        let (mut status, leader) = (Box::new(fake::status()), Arc::new(AtomicU16::new(leader)));
        status.node.id = NodeId::new(2).unwrap();
        (status.term, status.heard_ago) = (Term(2), Some(Duration::ZERO));
        let named = Arc::clone(&leader);
        let node = FakeNode::start(move |request| match request.body {
            RequestBody::Status => {
                status.leader = NodeId::new(named.load(Ordering::Relaxed));
                Reaction::Reply(ReplyBody::Status(status.clone()))
            }
            RequestBody::Write(_) => done(2, &PUT),
            _ => absent(),
        });
        Arc::new(Witness { node, leader })
    }

    /// A node that gets a request, and reacts only when the witness has named this leader a few times.
    fn slow_node(self: &Arc<Self>, leader: u16, reaction: Reaction) -> FakeNode {
        let witness = Arc::clone(self);
        FakeNode::start(move |_| {
            witness.leader.store(leader, Ordering::Relaxed);
            while witness.node.count() < 5 {
                thread::sleep(Duration::from_millis(1)); // polls
            }
            reaction.clone()
        })
    }

    /// A client of node 1, which only the lookout can lead to the witness.
    fn client(&self, first: Endpoint) -> Client {
        self.client_with(first, &Access::new())
    }

    fn client_with(&self, first: Endpoint, access: &Access) -> Client {
        let first = Endpoint { node: NodeId::new(1), ..first };
        let options = Options::new(vec![first.clone(), self.node.endpoint()]);
        let mut client = Client::with(Options { timeout: FOREVER, ..options }.with(access));
        client.dispatcher.finder = Finder::new(vec![first], false, 0);
        client
    }
}

fn absent() -> Reaction {
    seen(1, &Answer::Values(vec![None]))
}

#[test]
fn a_read_leaves_a_silent_node_for_a_later_leader() {
    let witness = Witness::start(0);
    let silent = witness.slow_node(2, Reaction::Silence);
    assert_eq!(witness.client(silent.endpoint()).get(&[b"k"]).unwrap().answer, [None]);
    assert_eq!(silent.count(), 1);
}

#[test]
fn a_write_leaves_a_handshake_that_hangs() {
    let hanging = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let witness = Witness::start(2);
    let mut client = witness.client(endpoint(hanging.local_addr().unwrap().port()));
    assert_eq!(client.put(b"k", b"v").unwrap().id.index, Index(2));
}

#[test]
fn a_write_without_a_session_waits_for_the_old_leader() {
    let witness = Witness::start(0);
    let old = witness.slow_node(2, done(1, &PUT));
    assert_eq!(witness.client(old.endpoint()).put(b"k", b"v").unwrap().id.index, Index(1));
    assert_eq!(old.count(), 1);
}

#[test]
fn users_stay_with_a_leader_that_is_only_slow_and_share_their_connection_to_the_witness() {
    let witness = Witness::start(0);
    let leader = witness.slow_node(1, absent());
    let users = b"abcdefgh".map(|token| Access::new().token(&[token]).unwrap());
    let clients = users.map(|access| witness.client_with(leader.endpoint(), &access));
    let reads = clients.map(|mut client| thread::spawn(move || client.get(&[b"k"]).unwrap()));
    reads.into_iter().for_each(|read| drop(read.join().unwrap()));
    assert_eq!(leader.count(), 8);
    assert!(witness.node.hellos().len() < 4);
}

#[test]
fn a_reader_stays_with_its_node_after_an_election_until_it_needs_the_leader() {
    let witness = Witness::start(2);
    let follower = FakeNode::start(|request| match request.body {
        RequestBody::Read { consistency: Consistency::Stale, .. } => absent(),
        _ => Reaction::Silence,
    });
    let read = |consistency| Ask::execute_read(b"", consistency).unwrap();
    let mut reader = witness.client(follower.endpoint());
    // It never looks by itself, however slow the machine is.
    reader.dispatcher.options.endpoints.truncate(1);
    reader.run(read(Consistency::Stale)).unwrap();
    // Another client of the process finds the new leader.
    witness.client(follower.endpoint()).run(read(Consistency::Lease)).unwrap();
    reader.run(read(Consistency::Stale)).unwrap();
    assert_eq!(reader.dispatcher.endpoint().address, follower.endpoint().address);
    reader.run(read(Consistency::Lease)).unwrap();
    assert_eq!(reader.dispatcher.endpoint().address, witness.node.endpoint().address);
}

#[test]
fn other_nodes_are_not_asked_for_a_request_about_the_node_or_if_there_are_none() {
    let (witness, first) = (Witness::start(2), endpoint(1));
    let may_ask_lookout = |mut client: Client, asks: Vec<Ask>| {
        asks.into_iter().for_each(|ask| client.dispatcher.submit(ask, 0, Time::ZERO, FOREVER));
        client.dispatcher.may_ask_lookout()
    };
    let (read, client) = (Ask::permissions(Consistency::Stale), || witness.client(first.clone()));
    assert!(!may_ask_lookout(client(), vec![Ask::status(), Ask::snapshots(), Ask::ping()]));
    assert!(may_ask_lookout(client(), vec![Ask::status(), read.clone()]));
    assert!(!may_ask_lookout(witness.node.client(FOREVER), vec![read]));
}

#[test]
fn a_question_about_a_slow_node_stays_there_after_an_election() {
    let witness = Witness::start(2);
    let slow = FakeNode::start(|_| Reaction::Silence);
    let mut client = witness.client(slow.endpoint());
    let mut reader = witness.client(slow.endpoint());
    client.dispatcher.submit(Ask::snapshots(), 0, Time::ZERO, FOREVER);
    while slow.count() == 0 {
        client.send(Time::ZERO + FOREVER);
        client.wait(Time::ZERO);
    }
    reader.get(&[b"k"]).unwrap();
    client.dispatcher.break_silence(Time::ZERO + FOREVER / 100);
    assert_eq!(client.dispatcher.in_flight, 1);
}

#[test]
fn a_node_that_works_on_a_long_read_is_pinged() {
    let Reaction::Reply(answer) = absent() else { panic!("a reply") };
    let node = FakeNode::start(move |request| match request.body {
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        _ => Reaction::ReplyLater(answer.clone()),
    });
    let read = Ask::execute_read(b"", Consistency::Lease).unwrap();
    assert!(matches!(node.client(FOREVER).run(read), Ok(ReplyBody::Answer { .. })));
    assert_eq!(node.hellos().len(), 1);
}
