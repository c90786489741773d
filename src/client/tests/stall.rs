//! Tests of early failover: the client's node is unresponsive, while another node reports the
//! leader.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use raft_model::{Index, NodeId, Term, Time};
use raft_state::kv::Response;
use raft_test_cluster::fake;
use raft_wire::{Consistency, ReplyBody, RequestBody};

use super::fake::{FakeNode, Reaction};
use super::support::{FakeNodeExt, PUT_RESPONSE, endpoint, reply_to_read, reply_to_write};
use crate::{Client, ClientAuth, ClientRequest, Endpoint, LeaderFinder, Options};

/// Longer than any test may run, so that a client can't recover through a timeout.
const FOREVER: Duration = Duration::from_secs(86_400);

/// Node 2, which serves all reads, acknowledges all writes at index 2, and reports a leader when
/// probed. In the handshake, every fake node claims to be node 1 in term 1.
struct ProbedNode {
    node: FakeNode,
    /// The node id reported as the leader of term 2, or 0 for none.
    leader_id: Arc<AtomicU16>,
}

impl ProbedNode {
    fn start(leader_id: u16) -> Arc<ProbedNode> {
        let (mut status, leader_id) =
            (Box::new(fake::leader_status()), Arc::new(AtomicU16::new(leader_id)));
        status.node.id = NodeId::new(2).unwrap();
        (status.term, status.heard_ago) = (Term(2), Some(Duration::ZERO));
        let reported_leader = Arc::clone(&leader_id);
        let node = FakeNode::start(move |request| match request.body {
            RequestBody::Status => {
                status.leader = NodeId::new(reported_leader.load(Ordering::Relaxed));
                Reaction::Reply(ReplyBody::Status(status.clone()))
            }
            RequestBody::Write(_) => reply_to_write(2, &PUT_RESPONSE),
            _ => reply_key_not_found(),
        });
        Arc::new(ProbedNode { node, leader_id })
    }

    /// Starts a node that delays its reaction to a request until this node has reported `leader_id`
    /// a few times.
    fn start_slow_node(self: &Arc<Self>, leader_id: u16, reaction: Reaction) -> FakeNode {
        let probed = Arc::clone(self);
        FakeNode::start(move |_| {
            probed.leader_id.store(leader_id, Ordering::Relaxed);
            while probed.node.request_count() < 5 {
                thread::sleep(Duration::from_millis(1)); // polls
            }
            reaction.clone()
        })
    }

    /// Creates a client of node 1, which can only find this node through the leader probe.
    fn client(&self, node1: Endpoint) -> Client {
        self.client_with_auth(node1, &ClientAuth::new())
    }

    fn client_with_auth(&self, node1: Endpoint, auth: &ClientAuth) -> Client {
        let node1 = Endpoint { node: NodeId::new(1), ..node1 };
        let options = Options::new(vec![node1.clone(), self.node.endpoint()]);
        let mut client =
            Client::from_setup(Options { timeout: FOREVER, ..options }.with_auth(auth));
        client.dispatcher.finder = LeaderFinder::new(vec![node1], false, 0);
        client
    }
}

fn reply_key_not_found() -> Reaction {
    reply_to_read(1, &Response::Values(vec![None]))
}

#[test]
fn read_leaves_unresponsive_node_for_newer_leader() {
    let probed = ProbedNode::start(0);
    let unresponsive = probed.start_slow_node(2, Reaction::Ignore);
    assert_eq!(probed.client(unresponsive.endpoint()).get(&[b"k"]).unwrap().answer, [None]);
    assert_eq!(unresponsive.request_count(), 1);
}

#[test]
fn write_abandons_a_hanging_handshake() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let probed = ProbedNode::start(2);
    let mut client = probed.client(endpoint(listener.local_addr().unwrap().port()));
    assert_eq!(client.put(b"k", b"v").unwrap().id.index, Index(2));
}

#[test]
fn write_leaves_private_address_of_leader_that_the_probe_has_reached() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let private = endpoint(listener.local_addr().unwrap().port());
    let probed = ProbedNode::start(2);
    let mut client = probed.client(private.clone());
    // Only the probe can lead away from this address.
    let private = Endpoint { node: NodeId::new(2), ..private };
    client.dispatcher.finder = LeaderFinder::new(vec![private], false, 0);
    client.dispatcher.options.timeout = Duration::from_secs(60);
    assert_eq!(client.put(b"k", b"v").unwrap().id.index, Index(2));
}

#[test]
fn write_without_session_waits_for_the_old_leader() {
    let probed = ProbedNode::start(0);
    let old_leader = probed.start_slow_node(2, reply_to_write(1, &PUT_RESPONSE));
    assert_eq!(probed.client(old_leader.endpoint()).put(b"k", b"v").unwrap().id.index, Index(1));
    assert_eq!(old_leader.request_count(), 1);
}

#[test]
fn clients_stay_with_slow_leader_and_share_the_probe_connection() {
    let probed = ProbedNode::start(0);
    let leader = probed.start_slow_node(1, reply_key_not_found());
    let users = b"abcdefgh".map(|token| ClientAuth::new().token(&[token]).unwrap());
    let clients = users.map(|auth| probed.client_with_auth(leader.endpoint(), &auth));
    let reads = clients.map(|mut client| thread::spawn(move || client.get(&[b"k"]).unwrap()));
    reads.into_iter().for_each(|read| drop(read.join().unwrap()));
    assert_eq!(leader.request_count(), 8);
    // Each connection sends one hello.
    assert!(probed.node.hellos().len() < 4);
}

#[test]
fn reader_stays_on_follower_until_it_needs_the_leader() {
    let probed = ProbedNode::start(2);
    let follower = FakeNode::start(|request| match request.body {
        RequestBody::Read { consistency: Consistency::Stale, .. } => reply_key_not_found(),
        _ => Reaction::Ignore,
    });
    let read = |consistency| ClientRequest::execute_read(b"", consistency).unwrap();
    let mut reader = probed.client(follower.endpoint());
    // With a single endpoint, this client never probes, even on a slow host.
    reader.dispatcher.options.endpoints.truncate(1);
    reader.execute(read(Consistency::Stale)).unwrap();
    // Another client of the process finds the new leader.
    probed.client(follower.endpoint()).execute(read(Consistency::Lease)).unwrap();
    reader.execute(read(Consistency::Stale)).unwrap();
    assert_eq!(reader.dispatcher.endpoint().address, follower.endpoint().address);
    reader.execute(read(Consistency::Lease)).unwrap();
    assert_eq!(reader.dispatcher.endpoint().address, probed.node.endpoint().address);
}

#[test]
fn no_probing_for_node_specific_requests_or_single_endpoint() {
    let (probed, node1) = (ProbedNode::start(2), endpoint(1));
    let can_probe = |mut client: Client, requests: Vec<ClientRequest>| {
        requests
            .into_iter()
            .for_each(|request| client.dispatcher.submit(request, 0, Time::ZERO, FOREVER));
        client.dispatcher.can_probe()
    };
    let (read, client) =
        (ClientRequest::permissions(Consistency::Stale), || probed.client(node1.clone()));
    assert!(!can_probe(
        client(),
        vec![ClientRequest::status(), ClientRequest::snapshots(), ClientRequest::ping()]
    ));
    assert!(can_probe(client(), vec![ClientRequest::status(), read.clone()]));
    assert!(!can_probe(probed.node.client(FOREVER), vec![read]));
}

#[test]
fn node_specific_request_stays_on_slow_node_after_election() {
    let probed = ProbedNode::start(2);
    let slow_node = FakeNode::start(|_| Reaction::Ignore);
    let mut client = probed.client(slow_node.endpoint());
    let mut reader = probed.client(slow_node.endpoint());
    client.dispatcher.submit(ClientRequest::snapshots(), 0, Time::ZERO, FOREVER);
    while slow_node.request_count() == 0 {
        client.send(Time::ZERO + FOREVER);
        client.wait(Time::ZERO);
    }
    reader.get(&[b"k"]).unwrap();
    client.dispatcher.handle_stall(Time::ZERO + FOREVER / 100);
    assert_eq!(client.dispatcher.in_flight.count, 1);
}

#[test]
fn node_is_pinged_during_a_long_read() {
    let Reaction::Reply(response) = reply_key_not_found() else { panic!("expected a reply") };
    let node = FakeNode::start(move |request| match request.body {
        RequestBody::Ping => Reaction::Reply(ReplyBody::Pong),
        _ => Reaction::ReplyLater(response.clone()),
    });
    let read = ClientRequest::execute_read(b"", Consistency::Lease).unwrap();
    assert!(matches!(node.client(FOREVER).execute(read), Ok(ReplyBody::Answer { .. })));
    assert_eq!(node.hellos().len(), 1);
}

#[cfg(feature = "tokio")]
#[tokio::test]
async fn only_the_writes_already_sent_wait_for_the_old_leader() {
    let probed = ProbedNode::start(0);
    let old_leader = FakeNode::start(|_| Reaction::Ignore);
    let node1 = Endpoint { node: NodeId::new(1), ..old_leader.endpoint() };
    let options = Options { timeout: FOREVER, ..Options::new(vec![node1, probed.node.endpoint()]) };
    let client = crate::AsyncClient::with_preferred_node(options.into(), NodeId::new(1));
    let (writer, reader) = (client.clone(), client.clone());
    let stranded = tokio::spawn(async move { writer.put(b"k", b"old").await });
    let read = tokio::spawn(async move { reader.get_one(b"k").await });
    while old_leader.request_count() < 2 {
        tokio::task::yield_now().await;
    }
    probed.leader_id.store(2, Ordering::Relaxed);
    assert_eq!(read.await.unwrap().unwrap().answer, None);
    assert_eq!(client.put(b"k", b"new").await.unwrap().id.index, Index(2));
    assert!(!stranded.is_finished());
    // The stranded write still has its connection, and is never sent to the new leader.
    old_leader.close_connections();
    assert!(matches!(stranded.await.unwrap(), Err(crate::ClientError::Unknown(_))));
    assert_eq!(probed.node.command_names(), ["put"]);
}
