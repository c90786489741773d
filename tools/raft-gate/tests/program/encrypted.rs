//! Clients that use TLS, and others that should.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use certificates::Authority;
use raft_client::Client;
use raft_client::tls::{Credentials, Expected, Files, Stream};
use raft_model::NodeId;
use raft_test_support::certificates;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{Gate, PATIENCE, PUT, cluster, post};

/// The client of this project knows only servers by such names.
const NAME: &str = "node-1.test.raft.internal";

/// Gives the gate a certificate of a new CA, `gate.pem`. Returns what a client needs that trusts this CA.
fn certify(authority: &str, serial: u64, directory: &Path) -> Credentials {
    let (authority, ca) = (Authority::new(authority), directory.join("ca.pem"));
    authority.issue(NAME, serial).write(directory, "gate");
    certificates::write(&ca, &authority.pem());
    let files = Files { ca, own: None, revoked: None, revoked_may_be_missing: true };
    Credentials::load(&files).unwrap()
}

fn connect(gate: &mut Gate, credentials: &Credentials) -> Stream<TcpStream> {
    let socket = TcpStream::connect(gate.address()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    // What is written has arrived, even if the gate stands still.
    socket.set_nodelay(true).unwrap();
    let expected = Expected::new(Some("test"), NodeId::new(1)).unwrap();
    Stream::new(credentials.call(&expected), socket)
}

/// Sends a question, and everything that comes back until the gate closes the connection.
fn ask(mut stream: Stream<TcpStream>, question: &[u8]) -> String {
    stream.write_all(question).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8(answer).unwrap()
}

/// A gate for Redis clients that must use TLS, what such a client needs, and where the files are.
fn gate_for_redis() -> (Gate, Credentials, TempDir) {
    let directory = TempDir::new().unwrap();
    let credentials = certify("CA", 1, directory.path());
    let certificate = directory.path().join("gate.pem");
    let gate = Gate::start(&cluster().0, &["--server-cert", certificate.to_str().unwrap()]);
    (gate.serving(), credentials, directory)
}

#[test]
fn redis_clients_use_tls_if_there_is_a_certificate_and_need_no_restart_when_it_changes() {
    let (mut gate, credentials, directory) = gate_for_redis();
    // Longer than a TLS record, and than what a session takes at a time.
    let value = "v".repeat(300_000);
    let question = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n{value}\r\nGET k\r\nQUIT\r\n");
    let answer = ask(connect(&mut gate, &credentials), question.as_bytes());
    assert!(answer == format!("+OK\r\n$300000\r\n{value}\r\n+OK\r\n"), "{:.50}", answer);
    let refused = gate.connect().ask("GET k");
    assert_eq!(refused, "-ERR this gate serves only clients that use TLS");

    let credentials = certify("another", 2, directory.path());
    let answer = ask(connect(&mut gate, &credentials), b"STRLEN k\r\nQUIT\r\n");
    assert_eq!(answer, ":300000\r\n+OK\r\n");
}

#[test]
#[ignore = "needs redis-cli"]
fn sentinel_names_the_host_that_the_client_has_asked_for_in_its_handshake() {
    let (mut gate, _, directory) = gate_for_redis();
    let port = gate.address().port().to_string();
    let mut client = Command::new("redis-cli");
    client.args(["--tls", "--cacert", "ca.pem", "--sni", NAME, "-p", &port]);
    client.args(["sentinel", "get-master-addr-by-name", "any"]);
    let output = client.current_dir(&directory).output().expect("this test needs redis-cli");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{NAME}\n{port}\n"));
}

#[test]
fn a_connection_with_tls_ends_when_its_client_or_an_error_ends_it() {
    let (mut gate, credentials, _directory) = gate_for_redis();
    // More than a session decrypts at a time.
    let pings = "PING\r\n".repeat(2000);
    let mut stream = connect(&mut gate, &credentials);
    stream.write_all(pings.as_bytes()).unwrap();
    let (session, socket) = stream.parts();
    session.close(socket).unwrap();
    assert!(ask(stream, b"") == "+PONG\r\n".repeat(2000));

    let mut stream = connect(&mut gate, &credentials);
    stream.write_all(pings.as_bytes()).unwrap();
    let damaged_record = [&[23, 3, 3, 0, 20][..], &[7; 20]].concat();
    let (_, socket) = stream.parts();
    socket.write_all(&damaged_record).unwrap();
    let mut rest = Vec::new();
    assert!(socket.read_to_end(&mut rest).is_ok(), "the gate has closed it");
}

/// A gate for etcd clients that must use TLS, what such a client needs, and a client of the cluster.
fn gate_for_etcd() -> (Gate, Credentials, Client) {
    let directory = TempDir::new().unwrap();
    let credentials = certify("CA", 1, directory.path());
    let (file, cluster) = cluster();
    let section = format!("[Gate]\nCertificate = {}/gate.pem\n", directory.path().display());
    (Gate::start_for_etcd(&(file + &section)).serving(), credentials, cluster)
}

/// The headers of an etcd client whose connection ends after its request.
const HEADERS: &str = "Host: gate:2379\r\nConnection: close\r\n";

#[test]
fn etcd_clients_use_tls_if_there_is_a_certificate() {
    let (mut gate, credentials, _) = gate_for_etcd();
    let request = post("cluster/member/list", HEADERS, "{}");
    let answer = ask(connect(&mut gate, &credentials), request.as_bytes());
    assert!(answer.contains("\"clientURLs\":[\"https://gate:2379\"]"), "{answer}");
}

/// The end of a TLS connection is a record, which the gate must tell from a further request.
#[test]
fn after_it_stood_still_it_does_not_do_what_clients_with_tls_have_given_up() {
    let (mut gate, credentials, mut cluster) = gate_for_etcd();
    let mut stream = connect(&mut gate, &credentials);
    stream.establish().unwrap();
    gate.freeze();
    stream.write_all(post("kv/put", HEADERS, PUT).as_bytes()).unwrap();
    let (session, socket) = stream.parts();
    session.close(socket).unwrap();
    gate.signal(Signal::CONT);
    // Only the gate's end of the connection tells that it has looked at the request.
    assert_eq!(ask(stream, b""), "");
    assert_eq!(cluster.get_one(b"a").unwrap().answer, None);
}

/// Sends a question with OpenSSL's client, which offers only TLS 1.2. Returns all that comes back.
fn ask_with_tls_1_2(gate: &mut Gate, directory: &Path, options: &[&str], question: &str) -> String {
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
    openssl.stdin.take().unwrap().write_all(question.as_bytes()).unwrap();
    String::from_utf8(openssl.wait_with_output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "needs openssl"]
fn redis_clients_may_use_tls_1_2() {
    let (mut gate, _, directory) = gate_for_redis();
    let answer = ask_with_tls_1_2(&mut gate, directory.path(), &[], "INCR n\r\nQUIT\r\n");
    assert_eq!(answer, ":1\r\n+OK\r\n");
}

#[test]
#[ignore = "needs openssl"]
fn etcd_clients_may_use_tls_1_2_and_their_certificates_are_checked() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let authority = Authority::new("CA");
    certificates::write(&directory.join("ca.pem"), &authority.pem());
    authority.issue(NAME, 1).write(directory, "gate");
    authority.issue("ann", 2).write(directory, "ann");
    Authority::new("CA").issue("ann", 3).write(directory, "forged");
    let path = directory.display();
    let section = format!("[Gate]\nCertificate = {path}/gate.pem\nClientCa = {path}/ca.pem\n");
    let mut gate = Gate::start_for_etcd(&(cluster().0 + &section)).serving();
    let request = format!("GET /version HTTP/1.1\r\n{HEADERS}\r\n");
    for (options, is_served) in [
        (&[][..], true),
        (&["-cert", "ann.pem", "-key", "ann.key"], true),
        (&["-cert", "forged.pem", "-key", "forged.key"], false),
    ] {
        let answer = ask_with_tls_1_2(&mut gate, directory, options, &request);
        assert_eq!(answer.contains("etcdserver"), is_served, "{options:?}: {answer}");
    }
}
