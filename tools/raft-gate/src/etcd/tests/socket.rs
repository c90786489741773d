//! The end of connections.

use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use raft_node::model::NodeId;
use raft_node::tls::{Credentials, Expected, Files, ServerCertificate, Stream};
use tempfile::TempDir;

use super::super::socket::Socket;

#[expect(dead_code, reason = "the tests of the node need more of it")]
#[path = "../../../../../tests/certificates/mod.rs"]
mod certificates;

/// A watch looks for the end of its connection, and may send nothing for hours.
#[test]
fn a_connection_is_open_although_its_time_is_over() {
    crate::deadline::start();
    let directory = TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name);
    let authority = certificates::Authority::new("CA");
    authority.issue("node-1.test.raft.internal", 1).write(directory.path(), "gate");
    certificates::write(&path("ca.pem"), &authority.pem());
    let certificate = ServerCertificate::load(path("gate.pem"), path("gate.key")).unwrap();
    let files =
        Files { ca: path("ca.pem"), own: None, revoked: None, revoked_may_be_missing: true };
    let credentials = Credentials::load(&files).unwrap();
    let expected = Expected::new(Some("test"), NodeId::new(1)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    for session in [None, Some(certificate.accept())] {
        let is_encrypted = session.is_some();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut client = Stream::new(credentials.call(&expected), socket);
        let mut gate = Socket::new(listener.accept().unwrap().0, session).unwrap();
        gate.allow(Duration::from_secs(60));
        if let Socket::Encrypted(stream) = &mut gate {
            let connecting = thread::spawn(move || client.establish().map(|()| client));
            stream.establish().unwrap();
            client = connecting.join().unwrap().unwrap();
        }
        gate.allow(Duration::ZERO);
        assert!(!gate.is_closed(), "{is_encrypted}");
        assert!(gate.read(&mut [0]).is_err(), "reads have a time limit");
        client.socket().shutdown(Shutdown::Write).unwrap();
        assert!(gate.is_closed(), "{is_encrypted}");
    }
}
