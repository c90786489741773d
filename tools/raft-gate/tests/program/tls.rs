//! Tests of TLS between clients and the gate.

use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use certificates::TestCa;
use raft_client::Client;
use raft_client::tls::{Credentials, ExpectedPeer, FIRST_BYTE, TlsFiles, TlsStream};
use raft_model::NodeId;
use raft_test_support::certificates;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{GateProcess, PUT_BODY, WAIT_TIMEOUT, post_request, start_cluster, wait_for};

/// This project's TLS client accepts only server names of this form.
const SERVER_NAME: &str = "node-1.test.raft.internal";

/// Writes `gate.pem`, a certificate issued by a new CA. Returns the credentials of a client that
/// trusts this CA.
fn issue_gate_certificate(ca_name: &str, serial: u64, directory: &Path) -> Credentials {
    let (authority, ca) = (TestCa::new(ca_name), directory.join("ca.pem"));
    authority.issue(SERVER_NAME, serial).write(directory, "gate");
    certificates::write_private_file(&ca, &authority.pem());
    let files = TlsFiles { ca, own: None, revoked: None, revoked_may_be_missing: true };
    Credentials::load(&files).unwrap()
}

fn connect(gate: &mut GateProcess, credentials: &Credentials) -> TlsStream<TcpStream> {
    let socket = TcpStream::connect(gate.address()).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    // Written data must arrive immediately, even while the gate is frozen.
    socket.set_nodelay(true).unwrap();
    let expected = ExpectedPeer::new(Some("test"), NodeId::new(1)).unwrap();
    TlsStream::new(credentials.connect(&expected), socket)
}

/// Sends a request, and returns everything received until the gate closes the connection.
fn round_trip(mut stream: TlsStream<TcpStream>, request: &[u8]) -> String {
    stream.write_all(request).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8(response).unwrap()
}

/// Starts a gate that requires TLS from Redis clients. Also returns client credentials and the
/// certificate directory.
fn start_redis_gate() -> (GateProcess, Credentials, TempDir) {
    let directory = TempDir::new().unwrap();
    let credentials = issue_gate_certificate("CA", 1, directory.path());
    let certificate = directory.path().join("gate.pem");
    let gate =
        GateProcess::start(&start_cluster().0, &["--server-cert", certificate.to_str().unwrap()]);
    (gate.wait_until_serving(), credentials, directory)
}

#[test]
fn redis_port_requires_tls_and_reloads_certificate() {
    let (mut gate, credentials, directory) = start_redis_gate();
    // Larger than a TLS record, and larger than what a TLS session accepts at a time.
    let value = "v".repeat(300_000);
    let request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n{value}\r\nGET k\r\nQUIT\r\n");
    let response = round_trip(connect(&mut gate, &credentials), request.as_bytes());
    assert!(response == format!("+OK\r\n$300000\r\n{value}\r\n+OK\r\n"), "{:.50}", response);
    let error = gate.connect().call("GET k");
    assert_eq!(error, "-ERR this gate serves only clients that use TLS");

    let credentials = issue_gate_certificate("another", 2, directory.path());
    let response = round_trip(connect(&mut gate, &credentials), b"STRLEN k\r\nQUIT\r\n");
    assert_eq!(response, ":300000\r\n+OK\r\n");
}

#[test]
#[ignore = "needs redis-cli"]
fn sentinel_reports_sni_host_name() {
    let (mut gate, _, directory) = start_redis_gate();
    let port = gate.address().port().to_string();
    let mut client = Command::new("redis-cli");
    client.args(["--tls", "--cacert", "ca.pem", "--sni", SERVER_NAME, "-p", &port]);
    client.args(["sentinel", "get-master-addr-by-name", "any"]);
    let output = client.current_dir(&directory).output().expect("this test needs redis-cli");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{SERVER_NAME}\n{port}\n"));
}

#[test]
fn tls_connection_closes_on_close_notify_or_corrupt_record() {
    let (mut gate, credentials, _directory) = start_redis_gate();
    // More than a session decrypts at a time.
    let pings = "PING\r\n".repeat(2000);
    let mut stream = connect(&mut gate, &credentials);
    stream.write_all(pings.as_bytes()).unwrap();
    let (session, socket) = stream.parts_mut();
    session.close(socket).unwrap();
    assert!(round_trip(stream, b"") == "+PONG\r\n".repeat(2000));

    let mut stream = connect(&mut gate, &credentials);
    stream.write_all(pings.as_bytes()).unwrap();
    // An application data record (type 23, version 3.3) with 20 bytes of garbage.
    let corrupt_record = [&[23, 3, 3, 0, 20][..], &[7; 20]].concat();
    let (_, socket) = stream.parts_mut();
    socket.write_all(&corrupt_record).unwrap();
    let mut rest = Vec::new();
    assert!(socket.read_to_end(&mut rest).is_ok(), "the gate must close the connection");
}

/// Starts a gate that requires TLS from etcd clients. Also returns client credentials and a cluster
/// client.
fn start_etcd_gate() -> (GateProcess, Credentials, Client) {
    let directory = TempDir::new().unwrap();
    let credentials = issue_gate_certificate("CA", 1, directory.path());
    let (config, cluster) = start_cluster();
    let section = format!("[Gate]\nCertificate = {}/gate.pem\n", directory.path().display());
    (GateProcess::start_for_etcd(&(config + &section)).wait_until_serving(), credentials, cluster)
}

/// The headers of an etcd client that closes its connection after one request.
const ONE_SHOT_HEADERS: &str = "Host: gate:2379\r\nConnection: close\r\n";

#[test]
fn etcd_clients_use_tls_if_there_is_a_certificate() {
    let (mut gate, credentials, _) = start_etcd_gate();
    let request = post_request("cluster/member/list", ONE_SHOT_HEADERS, "{}");
    let response = round_trip(connect(&mut gate, &credentials), request.as_bytes());
    assert!(response.contains("\"clientURLs\":[\"https://gate:2379\"]"), "{response}");
}

/// A TLS connection is closed with a record, which the gate must distinguish from another request.
#[test]
fn resumed_gate_skips_requests_abandoned_by_tls_clients() {
    let (mut gate, credentials, mut cluster) = start_etcd_gate();
    let mut stream = connect(&mut gate, &credentials);
    stream.complete_handshake().unwrap();
    gate.freeze();
    stream.write_all(post_request("kv/put", ONE_SHOT_HEADERS, PUT_BODY).as_bytes()).unwrap();
    let (session, socket) = stream.parts_mut();
    session.close(socket).unwrap();
    gate.signal(Signal::CONT);
    // The only sign that the gate has seen the request is that it closes the connection.
    assert_eq!(round_trip(stream, b""), "");
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
}

fn assert_abandoned_handshake_is_skipped(gate: &mut GateProcess, credentials: &Credentials) {
    // A hello may span several packets.
    for early_bytes in [0, 100] {
        abandon_handshake(gate, credentials, early_bytes);
    }
}

/// Lets the gate read the first `early_bytes` of a hello. The rest arrives together with EOF.
fn abandon_handshake(gate: &mut GateProcess, credentials: &Credentials, early_bytes: usize) {
    let mut stream = connect(gate, credentials);
    let (session, socket) = stream.parts_mut();
    let mut hello = Vec::new();
    session.flush(&mut hello).unwrap();
    socket.write_all(&hello[..early_bytes]).unwrap();
    // The gate serves connections in order, so it has read these bytes by the end of a later
    // handshake.
    connect(gate, credentials).complete_handshake().unwrap();
    gate.freeze();
    socket.write_all(&hello[early_bytes..]).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    gate.signal(Signal::CONT);
    let mut response = Vec::new();
    if let Err(error) = socket.read_to_end(&mut response) {
        // The kernel resets a connection that is closed with unread data.
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    assert!(!response.starts_with(&[FIRST_BYTE]), "the gate sent a handshake record");
}

#[test]
fn redis_port_skips_the_handshake_of_a_client_that_has_left() {
    let (mut gate, credentials, _directory) = start_redis_gate();
    assert_abandoned_handshake_is_skipped(&mut gate, &credentials);
}

#[test]
fn etcd_port_skips_the_handshake_of_a_client_that_has_left() {
    let (mut gate, credentials, _) = start_etcd_gate();
    assert_abandoned_handshake_is_skipped(&mut gate, &credentials);
}

#[test]
fn redis_port_replies_to_clients_that_half_close_before_the_handshake_ends() {
    let (mut gate, credentials, _directory) = start_redis_gate();
    let mut stream = connect(&mut gate, &credentials);
    let (session, socket) = stream.parts_mut();
    session.flush(socket).unwrap();
    socket.set_nonblocking(true).unwrap();
    wait_for("the gate's handshake messages", || {
        assert_eq!(session.read(socket, &mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        session.is_established().then_some(())
    });
    socket.set_nonblocking(false).unwrap();

    // The client's last handshake message, its command and EOF all arrive together.
    gate.freeze();
    assert_eq!(session.write(socket, &[IoSlice::new(b"PING\r\n")]).unwrap(), 6);
    socket.shutdown(Shutdown::Write).unwrap();
    let mut plain_socket = TcpStream::connect(gate.address()).unwrap();
    plain_socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    plain_socket.write_all(b"PING\r\n").unwrap();
    plain_socket.shutdown(Shutdown::Write).unwrap();
    gate.signal(Signal::CONT);

    assert_eq!(round_trip(stream, b""), "+PONG\r\n");
    let error = std::io::read_to_string(plain_socket).unwrap();
    assert_eq!(error, "-ERR this gate serves only clients that use TLS\r\n");
}

/// Sends a request with the OpenSSL client, restricted to TLS 1.2. Returns everything received.
fn round_trip_tls_1_2(
    gate: &mut GateProcess,
    directory: &Path,
    options: &[&str],
    request: &str,
) -> String {
    let mut openssl = Command::new("openssl")
        .args(["s_client", "-tls1_2", "-quiet", "-verify_return_error", "-CAfile", "ca.pem"])
        .args(["-connect", &gate.address().to_string()])
        .args(options)
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    openssl.stdin.take().unwrap().write_all(request.as_bytes()).unwrap();
    String::from_utf8(openssl.wait_with_output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "needs openssl"]
fn redis_clients_may_use_tls_1_2() {
    let (mut gate, _, directory) = start_redis_gate();
    let response = round_trip_tls_1_2(&mut gate, directory.path(), &[], "INCR n\r\nQUIT\r\n");
    assert_eq!(response, ":1\r\n+OK\r\n");
}

#[test]
#[ignore = "needs openssl"]
fn etcd_clients_may_use_tls_1_2_and_their_certificates_are_checked() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let authority = TestCa::new("CA");
    certificates::write_private_file(&directory.join("ca.pem"), &authority.pem());
    authority.issue(SERVER_NAME, 1).write(directory, "gate");
    authority.issue("ann", 2).write(directory, "ann");
    TestCa::new("CA").issue("ann", 3).write(directory, "forged");
    let path = directory.display();
    let section = format!("[Gate]\nCertificate = {path}/gate.pem\nClientCa = {path}/ca.pem\n");
    let mut gate =
        GateProcess::start_for_etcd(&(start_cluster().0 + &section)).wait_until_serving();
    let request = format!("GET /version HTTP/1.1\r\n{ONE_SHOT_HEADERS}\r\n");
    for (options, is_served) in [
        (&[][..], true),
        (&["-cert", "ann.pem", "-key", "ann.key"], true),
        (&["-cert", "forged.pem", "-key", "forged.key"], false),
    ] {
        let response = round_trip_tls_1_2(&mut gate, directory, options, &request);
        assert_eq!(response.contains("etcdserver"), is_served, "{options:?}: {response}");
    }
}
