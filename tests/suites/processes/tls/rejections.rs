//! Tests of certificates that a node rejects, and of the errors that both sides report.

use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use raft_client::rules::{ChannelEvent, Connection, HandshakeOptions, dial};
use raft_client::tls::{ExpectedPeer, TlsError, TlsStream};
use raft_client::{ClientAuth, Endpoint};
use raft_model::{Incarnation, Member, NodeId, StartNumber};
use raft_state::kv::{PermissionChange, TokenHash};
use raft_test_cluster::harness::raw::{self, client_hello_with};
use raft_wire::{ConnectionKind, FrameReader, HelloResult, RequestBody};

use super::certificates::{CertifiedKeyPem, DAY, self_signed};
use super::client::NodeConnection;
use super::*;

/// Starts a single-node cluster that requires TLS.
fn start_single_node(authority: &TestCa) -> Cluster {
    let mut cluster = tls_cluster(&ClusterSpec::SINGLE_NODE, authority, "require");
    cluster.start_all();
    let mut client = tls_client(&cluster);
    wait_for("the node to serve", || client.put("key", "value").ok());
    cluster
}

/// Connects as a client with `cert`, or without a certificate, and returns the node's reason for
/// rejecting it. The client trusts `issuer` in addition to the node's CA, since it wouldn't load
/// the certificate otherwise.
fn rejection_reason(cluster: &Cluster, issuer: &str, cert: Option<&CertifiedKeyPem>) -> String {
    let directory = cluster.directory().join("tls");
    let cluster_ca = fs::read_to_string(directory.join("ca.pem")).expect("failed to read ca.pem");
    write_private_file(&directory.join("both.pem"), &format!("{cluster_ca}{issuer}"));
    if let Some(cert) = cert {
        cert.write(&directory, "other");
    }
    let cert_and_key = cert.map(|_| (directory.join("other.pem"), directory.join("other.key")));
    let files =
        TlsFiles { ca: directory.join("both.pem"), own: cert_and_key, ..ca_only_files(cluster) };
    let credentials = Credentials::load(&files).expect("failed to load the credentials");
    let endpoint = cluster.client_options([1]).endpoints.remove(0);
    match NodeConnection::connect(&endpoint, &credentials, Instant::now() + WAIT_TIMEOUT) {
        Ok((_, reply)) => match reply.verdict {
            HelloResult::Refused { text, .. } => text,
            HelloResult::Accepted { .. } => panic!("the client was accepted"),
        },
        Err(error) => match TlsError::from_io(&error) {
            Some(TlsError::RefusedByOther(text)) => text.clone(),
            _ => panic!("{error}"),
        },
    }
}

#[test]
fn rejected_client_learns_what_is_wrong_with_its_certificate() {
    let (authority, other_ca) = (TestCa::new("CA"), TestCa::new("other CA"));
    let mut cluster = start_single_node(&authority);
    assert!(
        rejection_reason(&cluster, "", None).contains("a client needs a certificate for a user")
    );
    let foreign_cert = authority.issue("user-alice.elsewhere.raft.internal", 8);
    let text = rejection_reason(&cluster, "", Some(&foreign_cert));
    assert!(text.contains("names user-alice.elsewhere") && text.contains("cluster test"), "{text}");
    let past = SystemTime::now() - 3 * DAY;
    let expired = authority.issue_until("user-alice.test.raft.internal", 9, past);
    assert!(rejection_reason(&cluster, "", Some(&expired)).contains("it has expired"));
    cluster.node(1).wait_for_output("expired 3 days ago: renew it");
    let alice = "user-alice.test.raft.internal";
    let text = rejection_reason(&cluster, &other_ca.pem(), Some(&other_ca.issue(alice, 1)));
    assert!(text.contains("none of the CAs that the peer"), "{text}");
    cluster.node(1).wait_for_output("none of the CAs that this side trusts");
}

/// Sends a hello that claims to come from node 7, using a certificate issued for `name`.
fn send_hello_as_node_7(cluster: &Cluster, authority: &TestCa, name: &str) -> HelloResult {
    authority.issue(name, 7).write(&cluster.directory().join("tls"), "seven");
    let Endpoint { address, node, .. } = cluster.client_options([1]).endpoints.remove(0);
    let socket = dial(&address, Instant::now() + WAIT_TIMEOUT);
    let expected_peer =
        ExpectedPeer::new(Some("test"), node).expect("the cluster name is a valid DNS name");
    let session = load_credentials(cluster, "seven").connect(&expected_peer);
    let mut stream = TlsStream::new(session, socket.expect("the node listens"));
    let member = Member { id: NodeId::new(7).expect("not 0"), incarnation: Incarnation(7) };
    let hello_bytes = client_hello_with(|hello| {
        (hello.purpose, hello.party.member) = (ConnectionKind::Peer, Some(member));
        hello.party.cluster_name = "test".to_owned();
    });
    std::io::Write::write_all(&mut stream, &hello_bytes).expect("failed to send the hello");
    let mut reader = FrameReader::outbound(ConnectionKind::Peer);
    loop {
        let fill_result = reader.fill(&mut stream, 1).expect("failed to read the hello reply");
        assert!(fill_result.bytes > 0, "the node closed the connection without a reply");
        if let Some(reply) = reader.read_hello_reply().expect("malformed hello reply") {
            return reply.verdict;
        }
    }
}

#[test]
fn peer_certificate_must_match_node_id() {
    let authority = TestCa::new("CA");
    let cluster = start_single_node(&authority);
    for (name, expected) in [
        ("node-6.test.raft.internal", "claims to be node 7"),
        ("node-7.elsewhere.raft.internal", "names node-7.elsewhere"),
        ("user-alice.test.raft.internal", "names user-alice"),
    ] {
        match send_hello_as_node_7(&cluster, &authority, name) {
            HelloResult::Refused { text, .. } => assert!(text.contains(expected), "{text}"),
            HelloResult::Accepted { .. } => panic!("{name} was accepted"),
        }
    }
    // With the right certificate, node 7 may still be rejected, but not because of the certificate.
    if let HelloResult::Refused { text, .. } =
        send_hello_as_node_7(&cluster, &authority, "node-7.test.raft.internal")
    {
        assert!(!text.contains("certificate"), "{text}");
    }
}

#[test]
fn sender_without_certificate_cannot_stop_a_node() {
    let mut cluster = tls_cluster(&BASE_SPEC, &TestCa::new("CA"), "require");
    cluster.start_all();
    let mut client = tls_client(&cluster);
    wait_for("a write", || client.put("key", "value").ok());
    let status = wait_for("a leader", || client.status().ok());
    let member_2 = status.configuration.members()[1].identity();
    // Without a leader, a node stops if a member is in a later epoch. The hello below claims such
    // an epoch.
    cluster.node(2).kill();
    cluster.node(3).kill();
    let mut node_1_client =
        FallbackClient::new(cluster.client_options([1]), load_credentials(&cluster, "client"));
    wait_for("node 1 to lose its leader", || {
        node_1_client.status().ok()?.leader.is_none().then_some(())
    });
    let hello_bytes = client_hello_with(|hello| {
        (hello.purpose, hello.party.member) = (ConnectionKind::Peer, member_2);
        (hello.party.cluster, hello.party.epoch) = (status.cluster, status.epoch.next());
        hello.party.cluster_name = "test".to_owned();
    });
    let mut stream = raw::connect(&cluster, 1);
    std::io::Write::write_all(&mut stream, &hello_bytes).expect("failed to send the hello");
    let text = raw::read_hello_reply(&mut stream).expect_err("the hello should be rejected");
    assert!(text.contains("accepts only TLS connections"), "{text}");
    node_1_client.status().expect("the node still runs");
}

/// The credentials of a client without a certificate.
fn anonymous_credentials(cluster: &Cluster) -> Credentials {
    Credentials::load(&ca_only_files(cluster)).expect("failed to load ca.pem")
}

#[test]
fn anonymous_client_is_disconnected_once_certificates_are_required() {
    let authority = TestCa::new("CA");
    let mut cluster = tls_cluster(&ClusterSpec::SINGLE_NODE, &authority, "prefer");
    cluster.start_all();
    let anonymous = anonymous_credentials(&cluster);
    let endpoint = cluster.client_options([1]).endpoints.remove(0);
    let mut connection = wait_for("a connection", || {
        NodeConnection::connect(&endpoint, &anonymous, Instant::now() + WAIT_TIMEOUT).ok()
    })
    .0;
    connection.ping().expect("the client should be accepted");
    write_tls_mode(&cluster, "require");
    assert!(try_reload(&mut cluster, 1));
    match connection.next_event() {
        Ok(ChannelEvent::Goodbye(text)) => assert!(text.contains("with a certificate"), "{text}"),
        other => panic!("{other:?}"),
    }
}

/// Flushes pending output and waits for the next event.
fn next_event(connection: &mut Connection<TcpStream>) -> ChannelEvent {
    wait_for("the node to respond", || {
        connection.write().expect("failed to write to the node");
        connection.read(64 << 10).expect("failed to read from the node");
        connection.channel.next_event().expect("malformed frame")
    })
}

#[test]
fn token_client_stays_connected_across_reload() {
    let mut cluster = start_single_node(&TestCa::new("CA"));
    let auth = ClientAuth::new().tls(load_credentials(&cluster, "client"));
    let mut alice = raft_client::Client::from_setup(cluster.retrying_options().with_auth(&auth));
    for change in [
        PermissionChange::SetUser { name: "bot", roles: [].into() },
        PermissionChange::AddToken { user: "bot", token: TokenHash::from_token(b"secret") },
    ] {
        wait_for("the change", || alice.change_permissions(&change).ok()?.answer.ok());
    }
    let auth = ClientAuth::new()
        .tls(anonymous_credentials(&cluster))
        .token(b"secret")
        .expect("the token is valid");
    let handshake = HandshakeOptions::new(None, StartNumber(7)).with_auth(&auth);
    let Endpoint { address, node, .. } = cluster.client_options([1]).endpoints.remove(0);
    let socket = dial(&address, Instant::now() + WAIT_TIMEOUT).expect("the node listens");
    socket.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout can be set");
    let host = socket.peer_addr().expect("the socket is connected").ip();
    let connection = Connection::new(&handshake, node, socket, host);
    let mut connection = connection.expect("a token may be sent over TLS");
    match next_event(&mut connection) {
        ChannelEvent::Greeted(reply) => {
            assert!(matches!(reply.verdict, HelloResult::Accepted { .. }), "{reply:?}");
        }
        other => panic!("{other:?}"),
    }
    assert!(try_reload(&mut cluster, 1));
    connection.channel.queue_request(1, WAIT_TIMEOUT, RequestBody::Ping);
    let reply = next_event(&mut connection);
    assert!(matches!(reply, ChannelEvent::Reply(_)), "{reply:?}");
}

#[test]
fn connection_is_closed_when_its_certificate_is_revoked() {
    let authority = TestCa::new("CA");
    let mut cluster = start_single_node(&authority);
    let endpoint = cluster.client_options([1]).endpoints.remove(0);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let connect = |name| {
        let credentials = load_credentials(&cluster, name);
        NodeConnection::connect(&endpoint, &credentials, deadline)
            .expect("the client should be accepted")
            .0
    };
    authority
        .issue("user-bob.test.raft.internal", 101)
        .write(&cluster.directory().join("tls"), "bob");
    let (mut alice, mut bob) = (connect("client"), connect("bob"));
    // Revoke serial number 100, which is alice's. The node detects the new file without a reload.
    write_private_file(
        &cluster.directory().join("tls/revoked.pem"),
        &authority.revocation_list(&[100]),
    );
    let error = alice.next_event().expect_err("the node closes the connection");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the connection is still open");
    cluster.node(1).wait_for_output("certificate was revoked");
    bob.ping().expect("bob's connection should stay open");
}

/// Returns the node's health codes, except for `slow_sync`, which a busy disk can cause.
fn health_codes(client: &mut FallbackClient) -> Vec<String> {
    let status = client.status().expect("the status request failed");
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
    let authority = TestCa::new("CA");
    let mut cluster = start_single_node(&authority);
    let mut client = tls_client(&cluster);
    assert_eq!(health_codes(&mut client), Vec::<String>::new());
    let file = cluster.directory().join("tls/node-1.pem");
    let valid_pem = fs::read_to_string(&file).expect("failed to read the certificate");
    for should_reload in [false, true] {
        write_private_file(&file, "cut off");
        wait_until("the warning", || health_codes(&mut client) == ["certificates_not_loaded"]);
        write_private_file(&file, &valid_pem);
        if should_reload {
            assert!(try_reload(&mut cluster, 1));
        }
        wait_until("the warning to clear", || health_codes(&mut client).is_empty());
    }
}

#[test]
fn health_warns_before_certificate_expires() {
    let authority = TestCa::new("CA");
    let cluster = start_single_node(&authority);
    let mut client = tls_client(&cluster);
    assert_eq!(health_codes(&mut client), Vec::<String>::new());
    let expiry = SystemTime::now() + 20 * DAY;
    let cert = authority.issue_until("node-1.test.raft.internal", 2, expiry);
    cert.write(&cluster.directory().join("tls"), "node-1");
    wait_until("the warning", || health_codes(&mut client) == ["certificate_ends"]);
}

#[test]
fn node_does_not_start_with_wrong_certificate() {
    let authority = TestCa::new("CA");
    let mut cluster = tls_cluster(&ClusterSpec::SINGLE_NODE, &authority, "allow");
    let directory = cluster.directory().join("tls");
    let node_2_cert = authority.issue("node-2.test.raft.internal", 2);
    let self_signed_cert = self_signed("node-1.test.raft.internal");
    for (cert, expected) in [
        (
            &node_2_cert,
            "node-1.pem: the certificate names node-2.test.raft.internal, but this is node 1",
        ),
        (&self_signed_cert, "node-1.pem: its certificate comes from none of the CAs in tls/ca.pem"),
    ] {
        cert.write(&directory, "node-1");
        cluster.start_node(1);
        cluster.node(1).expect_exit(78, &[expected]);
        assert!(!cluster.data_directory(1).exists());
    }
}
