//! Tests of TLS and token authentication over real sockets. A fake node records the hello of each
//! connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixStream;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft_model::{Index, NodeId, StartNumber, Time};
use raft_ops::config::{TlsConfig, TlsMode};
use raft_state::kv::KeyRange;
use raft_wire::{Authentication, HelloRejection, ReplyBody};
use tempfile::TempDir;

use super::certificates::{CertifiedKeyPem, DAY, TestCa, write_private_file};
use super::fake::{AcceptedStream, FakeNode, Reaction};
use super::support::{
    FakeNodeExt, LONG_TIMEOUT, PUT_RESPONSE, at_ms, endpoint, rejection_reason, reply_to_write,
};
use crate::connection::watch::WatchConnection;
use crate::routing::leader_finder::CONNECT_TIMEOUT;
use crate::rules::{Connection, HandshakeOptions};
use crate::tls::{Credentials, TlsFiles, TlsStream};
use crate::{
    Client, ClientAuth, ClientAuthFiles, ClientError, ClientRequest, ConnectError, Dispatcher,
    Lock, Options, Pipeline, RejectionReason, Watch, WatchCall, survey_with,
};

/// Writes a CA certificate and, optionally, a leaf certificate to a temporary directory.
fn write_tls_files(authority: &TestCa, cert: Option<&CertifiedKeyPem>) -> (TempDir, TlsFiles) {
    let directory = TempDir::new().unwrap();
    let path = directory.path();
    super::certificates::write_private_file(&path.join("ca.pem"), &authority.pem());
    if let Some(cert) = cert {
        cert.write(path, "own");
    }
    let identity = cert.map(|_| (path.join("own.pem"), path.join("own.key")));
    let ca = path.join("ca.pem");
    (directory, TlsFiles { ca, own: identity, revoked: None, revoked_may_be_missing: true })
}

pub(super) fn load_credentials(authority: &TestCa, cert: Option<&CertifiedKeyPem>) -> Credentials {
    Credentials::load(&write_tls_files(authority, cert).1).unwrap()
}

/// Starts a node that requires TLS and acknowledges every write.
fn start_tls_node(credentials: Credentials) -> FakeNode {
    FakeNode::start_with_acceptor(
        0,
        None,
        move |socket| Box::new(TlsStream::new(credentials.accept(), socket)),
        |_| reply_to_write(7, &PUT_RESPONSE),
    )
}

pub(super) fn start_node_signed_by(authority: &TestCa) -> FakeNode {
    start_tls_node(load_credentials(
        authority,
        Some(&authority.issue("node-1.raft.raft.internal", 1)),
    ))
}

/// Makes one attempt to put a key.
fn put_once(options: Options, auth: &ClientAuth) -> Result<(), ClientError> {
    Client::from_setup(Options { patient: false, ..options }.with_auth(auth))
        .put(b"k", b"v")
        .map(drop)
}

/// Returns why authentication between the client and its only node failed.
fn auth_failure_message(options: Options, auth: &ClientAuth) -> String {
    match rejection_reason(put_once(options, auth).unwrap_err()) {
        RejectionReason::Door { code: HelloRejection::AUTHENTICATION, text } => text,
        other => panic!("{other:?}"),
    }
}

#[test]
fn clients_are_send_sync_and_unwind_safe() {
    fn assert_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    assert_auto_traits::<Client>();
    assert_auto_traits::<Pipeline>();
    assert_auto_traits::<Watch>();
    assert_auto_traits::<Lock>();
    assert_auto_traits::<HandshakeOptions>();
}

#[test]
fn client_with_certificate_uses_tls() {
    let authority = TestCa::new("CA");
    let node = start_node_signed_by(&authority);
    let alice = authority.issue("user-alice.raft.raft.internal", 2);
    let auth = ClientAuth::new().tls(load_credentials(&authority, Some(&alice)));
    let mut client = Client::from_setup(node.options(LONG_TIMEOUT).with_auth(&auth));
    // The second value needs many records, which arrive one by one.
    for value in [&b"v"[..], &vec![7; 900_000]] {
        assert_eq!(client.put(b"k", value).unwrap().answer, 1);
    }
    assert_eq!((node.request_count(), node.hellos().len()), (2, 1));
}

#[test]
fn only_expected_node_of_expected_cluster_is_accepted() {
    let (authority, other_ca) = (TestCa::new("CA"), TestCa::new("other CA"));
    let alice = authority.issue("user-alice.raft.raft.internal", 2);
    let auth = ClientAuth::new().tls(load_credentials(&authority, Some(&alice)));
    let expired_at = SystemTime::now() - 3 * DAY;
    for (cert, expected_text) in [
        (other_ca.issue("node-1.raft.raft.internal", 1), "none of the CAs"),
        (authority.issue("node-1.prod.raft.internal", 1), "node-1.prod.raft.internal"),
        (authority.issue("node-2.raft.raft.internal", 1), "node-2.raft.raft.internal"),
        (authority.issue("user-bob.raft.raft.internal", 1), "user-bob.raft.raft.internal"),
        (authority.issue_until("node-1.raft.raft.internal", 1, expired_at), "expired 3 days ago"),
    ] {
        let signer = if expected_text == "none of the CAs" { &other_ca } else { &authority };
        let node = start_tls_node(load_credentials(signer, Some(&cert)));
        let mut options = node.options(LONG_TIMEOUT);
        options.endpoints[0].node = NodeId::new(1);
        let text = auth_failure_message(options, &auth);
        assert!(text.contains(expected_text), "{expected_text}: {text}");
        assert_eq!(node.hellos(), []);
    }
}

#[test]
fn plaintext_node_is_distinguished_from_unreachable_node() {
    let authority = TestCa::new("CA");
    let auth = ClientAuth::new().tls(load_credentials(&authority, None));
    let plaintext_node = FakeNode::start(|_| reply_to_write(7, &PUT_RESPONSE));
    let error = put_once(plaintext_node.options(LONG_TIMEOUT), &auth).unwrap_err();
    let text = error.attempts()[0].result.to_string();
    assert!(text.contains("doesn't respond with TLS"), "{text}");
    assert_eq!(rejection_reason(error), RejectionReason::CannotConnect);
    assert_eq!(plaintext_node.request_count(), 0);
}

/// A longer timeout would only keep a watch at the next silent host for longer.
#[test]
fn watch_waits_longer_after_a_slow_handshake_but_not_after_a_silent_host() {
    let auth = ClientAuth::new().tls(load_credentials(&TestCa::new("CA"), None));
    let node = endpoint(1);
    let setup = Options::new(vec![node.clone()]).with_auth(&auth);
    let call = WatchCall::new(setup.options.clone(), KeyRange::all(), None);
    let mut link = WatchConnection::<io::Empty>::new(&setup, call, 1);
    link.begin(Time::ZERO);
    let route = link.start_connecting(&node);
    link.finish_connecting(Time::ZERO, &node, &route, Err(ConnectError::timed_out()));
    assert_eq!(link.finder.next_connect_timeout(), CONNECT_TIMEOUT);

    let address = IpAddr::from([192, 0, 2, 1]);
    let mut connection =
        Connection::with_recipient(&link.handshake, route.recipient, io::empty(), address).unwrap();
    assert!(link.time_out_opening(Time::ZERO, &mut connection).is_err());
    assert!(link.finder.next_connect_timeout() > CONNECT_TIMEOUT);
}

/// Returns a client's setup and socket, and a node that never gets beyond its TLS handshake.
fn stalling_node(timeout: Duration) -> (crate::ClientSetup, UnixStream, TlsStream<UnixStream>) {
    let authority = TestCa::new("CA");
    let auth = ClientAuth::new().tls(load_credentials(&authority, None));
    let certificate = authority.issue("node-1.raft.raft.internal", 1);
    let session = load_credentials(&authority, Some(&certificate)).accept();
    let (socket, node_socket) = UnixStream::pair().unwrap();
    [&socket, &node_socket].iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
    let options = Options { timeout, ..Options::new(vec![endpoint(1)]) };
    (options.with_auth(&auth), socket, TlsStream::new(session, node_socket))
}

/// A call's timeout, and when it gives up on a node that has stalled after its TLS handshake.
const GRACE_CASES_MS: [(u64, u64); 2] = [(9000, 3000), (1500, 1500)];

#[test]
fn request_waits_once_more_for_a_node_that_has_done_its_part_of_the_handshake() {
    for (timeout_ms, end_ms) in GRACE_CASES_MS {
        let timeout = Duration::from_millis(timeout_ms);
        let (setup, socket, mut node) = stalling_node(timeout);
        let mut dispatcher = Dispatcher::new(setup.options.clone(), setup.handshake_options(), 0);
        dispatcher.submit(ClientRequest::ping(), (), Time::ZERO, timeout);
        assert_eq!(dispatcher.send(Time::ZERO).unwrap().deadline, at_ms(1000));
        dispatcher.on_dialed(Ok((socket, Ipv4Addr::LOCALHOST.into())));
        while node.complete_handshake().is_err() {
            dispatcher.send(Time::ZERO);
            dispatcher.read();
        }
        for (now_ms, is_connecting) in [(1000, true), (end_ms - 1, true), (end_ms, false)] {
            dispatcher.handle_timeout(at_ms(now_ms));
            assert_eq!(dispatcher.is_connecting(), is_connecting, "at {now_ms} ms");
        }
    }
}

#[test]
fn watch_waits_once_more_for_a_node_that_has_done_its_part_of_the_handshake() {
    for (timeout_ms, end_ms) in GRACE_CASES_MS {
        let (setup, socket, mut node) = stalling_node(Duration::from_millis(timeout_ms));
        let call = WatchCall::new(setup.options.clone(), KeyRange::all(), None);
        let mut link = WatchConnection::new(&setup, call, 1);
        link.begin(Time::ZERO);
        let address = Ipv4Addr::LOCALHOST.into();
        let mut connection = Connection::new(&link.handshake, None, socket, address).unwrap();
        while node.complete_handshake().is_err() {
            connection.write().unwrap();
            connection.read(1 << 16).unwrap();
        }
        assert_eq!(link.time_out_opening(at_ms(1000), &mut connection).unwrap(), at_ms(end_ms));
        assert!(link.time_out_opening(at_ms(end_ms), &mut connection).is_err());
    }
}

#[test]
fn watch_connects_to_a_node_that_is_slow_after_its_tls_handshake() {
    let authority = TestCa::new("CA");
    let certificate = authority.issue("node-1.raft.raft.internal", 1);
    let credentials = load_credentials(&authority, Some(&certificate));
    let handshake_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&handshake_count);
    let accept = move |socket| -> Box<dyn AcceptedStream> {
        let mut stream = TlsStream::new(credentials.accept(), socket);
        if stream.complete_handshake().is_ok() {
            counter.fetch_add(1, Ordering::Relaxed);
            thread::sleep(CONNECT_TIMEOUT); // is the work of a slow machine
        }
        Box::new(stream)
    };
    let node = FakeNode::start_with_acceptor(0, None, accept, |_| {
        Reaction::Reply(ReplyBody::Events { through: Index(5), events: Bytes::new() })
    });
    let auth = ClientAuth::new().tls(load_credentials(&authority, None));
    let setup = node.options(LONG_TIMEOUT).with_auth(&auth);
    Watch::open_with(setup, KeyRange::all(), Some(Index(6))).unwrap();
    assert_eq!(handshake_count.load(Ordering::Relaxed), 1);
}

#[test]
fn client_learns_why_its_certificate_is_rejected() {
    let (authority, other_ca) = (TestCa::new("CA"), TestCa::new("other CA"));
    let mallory = other_ca.issue("user-mallory.raft.raft.internal", 2);
    // The client trusts both CAs, and the node only one.
    let (directory, files) = write_tls_files(&authority, Some(&mallory));
    let ca_bundle = authority.pem() + &other_ca.pem();
    super::certificates::write_private_file(&directory.path().join("ca.pem"), &ca_bundle);
    let auth = ClientAuth::new().tls(Credentials::load(&files).unwrap());
    let text = auth_failure_message(start_node_signed_by(&authority).options(LONG_TIMEOUT), &auth);
    assert!(text.contains("rejected this side's certificate"), "{text}");
}

#[test]
fn token_is_sent_only_over_tls_or_loopback() {
    let auth = ClientAuth::new().token(b"secret").unwrap();
    // Method 1 is token authentication.
    let expected_auth = Authentication { method: 1, proof: b"secret".to_vec() };
    let local_node = FakeNode::start(|_| reply_to_write(7, &PUT_RESPONSE));
    put_once(local_node.options(LONG_TIMEOUT), &auth).unwrap();
    assert_eq!(local_node.hellos()[0].authentication, expected_auth);

    let handshake = HandshakeOptions::new(None, StartNumber(1)).with_auth(&auth);
    let open = |address: IpAddr| Connection::new(&handshake, None, io::empty(), address);
    assert!(open("127.8.0.1".parse().unwrap()).is_ok());
    assert!(open("::ffff:127.0.0.1".parse().unwrap()).is_ok());
    let error = open("10.0.0.1".parse().unwrap()).unwrap_err().to_string();
    assert!(error.contains("connect with TLS"), "{error}");

    let authority = TestCa::new("CA");
    let node = start_node_signed_by(&authority);
    let auth = auth.tls(load_credentials(&authority, None));
    put_once(node.options(LONG_TIMEOUT), &auth).unwrap();
    assert_eq!(node.hellos()[0].authentication, expected_auth);
    assert!(!format!("{auth:?}").contains("secret"));
}

#[test]
fn new_connections_use_reloaded_certificates() {
    let (old_ca, new_ca) = (TestCa::new("CA"), TestCa::new("next CA"));
    let (directory, files) = write_tls_files(&old_ca, None);
    let auth = ClientAuth::new().tls_files(files).unwrap();
    let can_connect =
        |authority| put_once(start_node_signed_by(authority).options(LONG_TIMEOUT), &auth).is_ok();
    assert_eq!([can_connect(&old_ca), can_connect(&new_ca)], [true, false]);
    let write_ca_file = |text: &str| {
        super::certificates::write_private_file(&directory.path().join("ca.pem"), text)
    };
    write_ca_file(&(old_ca.pem() + &new_ca.pem()));
    assert_eq!([can_connect(&old_ca), can_connect(&new_ca)], [true, true]);
    write_ca_file("damaged");
    assert_eq!([can_connect(&old_ca), can_connect(&new_ca)], [true, true]);
    write_ca_file(&new_ca.pem());
    assert_eq!([can_connect(&old_ca), can_connect(&new_ca)], [false, true]);
}

#[test]
fn survey_uses_client_credentials() {
    let authority = TestCa::new("CA");
    let auth = ClientAuth::new().tls(load_credentials(&authority, None));
    let node = start_node_signed_by(&authority);
    // The reply isn't a status, but the request reached the node.
    let results = survey_with(&node.options(LONG_TIMEOUT), &auth);
    assert_eq!((results.len(), node.request_count()), (1, 1));
}

#[test]
fn tls_mode_comes_from_config_unless_overridden() {
    let authority = TestCa::new("CA");
    let (directory, _) = write_tls_files(&authority, None);
    let path = directory.path();
    authority.issue("user-alice.raft.raft.internal", 2).write(path, "client");
    let node = start_node_signed_by(&authority);
    let can_connect = |files: &ClientAuthFiles, mode| {
        let mut settings = TlsConfig::default();
        (settings.mode, settings.directory) = (mode, path.to_owned());
        put_once(node.options(LONG_TIMEOUT), &files.load(Some(&settings)).unwrap()).is_ok()
    };
    let no_files = ClientAuthFiles::default();
    assert!(!can_connect(&no_files, TlsMode::Allow));
    assert!(can_connect(&no_files, TlsMode::Prefer) && can_connect(&no_files, TlsMode::Require));
    let with_ca = ClientAuthFiles { ca: Some(path.join("ca.pem")), ..ClientAuthFiles::default() };
    assert!(can_connect(&with_ca, TlsMode::Off));

    let token_path = path.join("token");
    write_private_file(&token_path, "\u{feff}secret\r\n");
    let with_token =
        ClientAuthFiles { token: Some(token_path.clone()), ..ClientAuthFiles::default() };
    assert!(can_connect(&with_token, TlsMode::Require));
    assert_eq!(node.hellos().last().unwrap().authentication.proof, b"secret");

    let load_error = |files: ClientAuthFiles| files.load(None).unwrap_err().to_string();
    let without_ca =
        ClientAuthFiles { certificate: Some(path.join("client.pem")), ..Default::default() };
    assert!(load_error(without_ca).contains("name the certificates of the CA"));
    std::fs::write(&token_path, "\n").unwrap();
    assert!(load_error(with_token).contains("this one has 0"));
    let missing_ca = ClientAuthFiles { ca: Some(path.join("missing.pem")), ..Default::default() };
    assert!(load_error(missing_ca).contains("missing.pem"));
}
