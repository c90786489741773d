//! Certificates that a node refuses, and what both sides say about that.

use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use raft_client::rules::{ChannelEvent, Connection, Greeting, dial};
use raft_client::tls::{Expected, Failure, Stream};
use raft_client::{Access, Endpoint};
use raft_model::{Incarnation, Member, NodeId, StartNumber};
use raft_state::kv::{PermissionChange, TokenHash};
use raft_test_cluster::harness::raw::{self, changed_hello};
use raft_wire::{FrameReader, HelloVerdict, Purpose, RequestBody};

use super::certificates::{DAY, Issued, self_signed};
use super::client::Open;
use super::*;

/// One node that takes only connections with TLS.
fn lone_node(authority: &Authority) -> Cluster {
    let mut cluster = certified(&Shape::LONE, authority, "require");
    cluster.start_all();
    let mut client = client(&cluster);
    wait_for("the node to serve", || client.put("key", "value").ok());
    cluster
}

/// Connects as a client with this certificate, or without one. Returns why the node refuses it. The
/// client trusts the CA of the node and `issuer`: otherwise it wouldn't even load the certificate.
fn refusal(cluster: &Cluster, issuer: &str, issued: Option<&Issued>) -> String {
    let directory = cluster.directory().join("tls");
    let own = fs::read_to_string(directory.join("ca.pem")).expect("the file is there");
    write(&directory.join("both.pem"), &format!("{own}{issuer}"));
    if let Some(issued) = issued {
        issued.write(&directory, "other");
    }
    let own = issued.map(|_| (directory.join("other.pem"), directory.join("other.key")));
    let files = Files { ca: directory.join("both.pem"), own, ..ca_only(cluster) };
    let credentials = Credentials::load(&files).expect("the files are right");
    let endpoint = cluster.options([1]).endpoints.remove(0);
    match Open::new(&endpoint, &credentials, Instant::now() + PATIENCE) {
        Ok((_, answer)) => match answer.verdict {
            HelloVerdict::Refused { text, .. } => text,
            HelloVerdict::Accepted { .. } => panic!("it was accepted"),
        },
        Err(error) => match Failure::of(&error) {
            Some(Failure::RefusedByOther(text)) => text.clone(),
            _ => panic!("{error}"),
        },
    }
}

#[test]
fn a_client_is_told_what_is_wrong_with_its_certificate() {
    let (authority, other) = (Authority::new("CA"), Authority::new("other CA"));
    let mut cluster = lone_node(&authority);
    assert!(refusal(&cluster, "", None).contains("a client needs a certificate for a user"));
    let elsewhere = authority.issue("user-alice.elsewhere.raft.internal", 8);
    let text = refusal(&cluster, "", Some(&elsewhere));
    assert!(text.contains("names user-alice.elsewhere") && text.contains("cluster test"), "{text}");
    let old = SystemTime::now() - 3 * DAY;
    let expired = authority.issue_until("user-alice.test.raft.internal", 9, old);
    assert!(refusal(&cluster, "", Some(&expired)).contains("it has expired"));
    cluster.node(1).wait_for_output("expired 3 days ago: renew it");
    let alice = "user-alice.test.raft.internal";
    let text = refusal(&cluster, &other.pem(), Some(&other.issue(alice, 1)));
    assert!(text.contains("none of the CAs that the other side"), "{text}");
    cluster.node(1).wait_for_output("none of the CAs that this side trusts");
}

/// Says hello as node 7, with the certificate of the node in `name`.
fn hello_as_node_7(cluster: &Cluster, authority: &Authority, name: &str) -> HelloVerdict {
    authority.issue(name, 7).write(&cluster.directory().join("tls"), "seven");
    let Endpoint { address, node, .. } = cluster.options([1]).endpoints.remove(0);
    let socket = dial(&address, Instant::now() + PATIENCE);
    let expected = Expected::new(Some("test"), node).expect("it is a DNS name");
    let session = credentials(cluster, "seven").call(&expected);
    let mut stream = Stream::new(session, socket.expect("the node listens"));
    let member = Member { id: NodeId::new(7).expect("not 0"), incarnation: Incarnation(7) };
    let bytes = changed_hello(|hello| {
        (hello.purpose, hello.party.member) = (Purpose::Peer, Some(member));
        hello.party.cluster_name = "test".to_owned();
    });
    std::io::Write::write_all(&mut stream, &bytes).expect("the node reads");
    let mut reader = FrameReader::calling(Purpose::Peer);
    loop {
        let filled = reader.fill(&mut stream, 1).expect("the node answers");
        assert!(filled.bytes > 0, "the node answers before it closes the connection");
        if let Some(answer) = reader.answer().expect("it is an answer") {
            return answer.verdict;
        }
    }
}

#[test]
fn a_node_must_have_the_certificate_of_its_number() {
    let authority = Authority::new("CA");
    let cluster = lone_node(&authority);
    for (name, shown) in [
        ("node-6.test.raft.internal", "says that it is node 7"),
        ("node-7.elsewhere.raft.internal", "names node-7.elsewhere"),
        ("user-alice.test.raft.internal", "names user-alice"),
    ] {
        match hello_as_node_7(&cluster, &authority, name) {
            HelloVerdict::Refused { text, .. } => assert!(text.contains(shown), "{text}"),
            HelloVerdict::Accepted { .. } => panic!("{name} was accepted"),
        }
    }
    // With its own certificate, the node is refused or accepted for other reasons.
    if let HelloVerdict::Refused { text, .. } =
        hello_as_node_7(&cluster, &authority, "node-7.test.raft.internal")
    {
        assert!(!text.contains("certificate"), "{text}");
    }
}

#[test]
fn a_sender_without_a_certificate_can_stop_no_node() {
    let mut cluster = certified(&SHAPE, &Authority::new("CA"), "require");
    cluster.start_all();
    let mut client = client(&cluster);
    wait_for("a write", || client.put("key", "value").ok());
    let status = wait_for("a leader", || client.status().ok());
    let two = status.configuration.members()[1].identity();
    // Without a leader, a node stops if a member is in a later epoch.
    cluster.node(2).kill();
    cluster.node(3).kill();
    let mut one = Client::new(cluster.options([1]), credentials(&cluster, "client"));
    wait_for("node 1 to lose its leader", || one.status().ok()?.leader.is_none().then_some(()));
    let bytes = changed_hello(|hello| {
        (hello.purpose, hello.party.member) = (Purpose::Peer, two);
        (hello.party.cluster, hello.party.epoch) = (status.cluster, status.epoch.next());
        hello.party.cluster_name = "test".to_owned();
    });
    let mut stream = raw::connect(&cluster, 1);
    std::io::Write::write_all(&mut stream, &bytes).expect("the node reads");
    let text = raw::answer(&mut stream).expect_err("it is refused");
    assert!(text.contains("accepts only TLS connections"), "{text}");
    one.status().expect("the node still runs");
}

/// The credentials of a client without a certificate.
fn anonymous(cluster: &Cluster) -> Credentials {
    Credentials::load(&ca_only(cluster)).expect("the file is right")
}

#[test]
fn a_client_without_a_certificate_is_disconnected_when_one_is_required() {
    let authority = Authority::new("CA");
    let mut cluster = certified(&Shape::LONE, &authority, "prefer");
    cluster.start_all();
    let anonymous = anonymous(&cluster);
    let endpoint = cluster.options([1]).endpoints.remove(0);
    let mut open = wait_for("a connection", || {
        Open::new(&endpoint, &anonymous, Instant::now() + PATIENCE).ok()
    })
    .0;
    open.ping().expect("it is accepted");
    set_mode(&cluster, "require");
    assert!(reload(&mut cluster, 1));
    match open.next_event() {
        Ok(ChannelEvent::Goodbye(text)) => assert!(text.contains("with a certificate"), "{text}"),
        other => panic!("{other:?}"),
    }
}

/// Sends what waits, and waits for what comes next.
fn next_event(connection: &mut Connection<TcpStream>) -> ChannelEvent {
    wait_for("the node to answer", || {
        connection.write().expect("the node reads");
        connection.read(64 << 10).expect("the node answers");
        connection.channel.next_event().expect("nodes send good frames")
    })
}

#[test]
fn a_client_with_a_token_stays_connected_when_the_files_are_read_again() {
    let mut cluster = lone_node(&Authority::new("CA"));
    let access = Access::new().tls(credentials(&cluster, "client"));
    let mut alice = raft_client::Client::with(cluster.patient().with(&access));
    for change in [
        PermissionChange::SetUser { name: "bot", roles: [].into() },
        PermissionChange::AddToken { user: "bot", token: TokenHash::of(b"secret") },
    ] {
        wait_for("the change", || alice.change_permissions(&change).ok()?.answer.ok());
    }
    let access = Access::new().tls(anonymous(&cluster)).token(b"secret").expect("it is a token");
    let greeting = Greeting::new(None, StartNumber(7)).with(&access);
    let Endpoint { address, node, .. } = cluster.options([1]).endpoints.remove(0);
    let socket = dial(&address, Instant::now() + PATIENCE).expect("the node listens");
    socket.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout can be set");
    let host = socket.peer_addr().expect("it is connected").ip();
    let connection = Connection::begin(&greeting, node, socket, host);
    let mut connection = connection.expect("nobody else can read the token");
    match next_event(&mut connection) {
        ChannelEvent::Greeted(answer) => {
            assert!(matches!(answer.verdict, HelloVerdict::Accepted { .. }), "{answer:?}");
        }
        other => panic!("{other:?}"),
    }
    assert!(reload(&mut cluster, 1));
    connection.channel.request(1, PATIENCE, RequestBody::Ping);
    let answer = next_event(&mut connection);
    assert!(matches!(answer, ChannelEvent::Reply(_)), "{answer:?}");
}

#[test]
fn a_connection_is_closed_when_its_certificate_is_revoked() {
    let authority = Authority::new("CA");
    let mut cluster = lone_node(&authority);
    let endpoint = cluster.options([1]).endpoints.remove(0);
    let until = Instant::now() + PATIENCE;
    let open = |name| {
        let credentials = credentials(&cluster, name);
        Open::new(&endpoint, &credentials, until).expect("it is accepted").0
    };
    authority
        .issue("user-bob.test.raft.internal", 101)
        .write(&cluster.directory().join("tls"), "bob");
    let (mut alice, mut bob) = (open("client"), open("bob"));
    // The node notices the new file by itself.
    write(&cluster.directory().join("tls/revoked.pem"), &authority.revoke(&[100]));
    let error = alice.next_event().expect_err("the node closes the connection");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "it is still open");
    cluster.node(1).wait_for_output("certificate was revoked");
    bob.ping().expect("the other connection goes on");
}

/// Everything that `health` shows about the node, except what a busy disk causes.
fn codes(client: &mut Client) -> Vec<String> {
    let status = client.status().expect("the node answers");
    status
        .reasons
        .into_iter()
        .map(|reason| reason.code)
        .filter(|code| code != "slow_sync")
        .collect()
}

#[test]
#[ignore = "needs tools/test"]
fn health_warns_while_changed_certificates_cannot_be_loaded() {
    let authority = Authority::new("CA");
    let mut cluster = lone_node(&authority);
    let mut client = client(&cluster);
    assert_eq!(codes(&mut client), Vec::<String>::new());
    let file = cluster.directory().join("tls/node-1.pem");
    let good = fs::read_to_string(&file).expect("the file is there");
    for is_reloaded in [false, true] {
        write(&file, "cut off");
        wait_until("the warning", || codes(&mut client) == ["certificates_not_loaded"]);
        write(&file, &good);
        if is_reloaded {
            assert!(reload(&mut cluster, 1));
        }
        wait_until("the end of the warning", || codes(&mut client).is_empty());
    }
}

#[test]
fn health_warns_before_the_certificate_ends() {
    let authority = Authority::new("CA");
    let cluster = lone_node(&authority);
    let mut client = client(&cluster);
    assert_eq!(codes(&mut client), Vec::<String>::new());
    let soon = SystemTime::now() + 20 * DAY;
    let issued = authority.issue_until("node-1.test.raft.internal", 2, soon);
    issued.write(&cluster.directory().join("tls"), "node-1");
    wait_until("the warning", || codes(&mut client) == ["certificate_ends"]);
}

#[test]
fn a_node_does_not_start_with_wrong_files() {
    let authority = Authority::new("CA");
    let mut cluster = certified(&Shape::LONE, &authority, "allow");
    let directory = cluster.directory().join("tls");
    let other = authority.issue("node-2.test.raft.internal", 2);
    let own = self_signed("node-1.test.raft.internal");
    for (issued, expected) in [
        (&other, "node-1.pem: the certificate names node-2.test.raft.internal, but this is node 1"),
        (&own, "node-1.pem: its certificate comes from none of the CAs in tls/ca.pem"),
    ] {
        issued.write(&directory, "node-1");
        cluster.start_node(1);
        cluster.node(1).ends_with(78, &[expected]);
        assert!(!cluster.data_directory(1).exists());
    }
}
