//! Shared helpers for the TLS tests: credentials, and an in-memory connection between two sessions.

mod loading;
mod rejections;
mod reloading;
mod sessions;
mod validity;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;

use raft_model::NodeId;
use raft_test_support::certificates;
use tempfile::TempDir;

use self::certificates::{CertifiedKeyPem, TestCa, write_private_file};
use super::*;

const NODE1_NAME: &str = "node-1.raft.raft.internal";
const NODE2_NAME: &str = "node-2.raft.raft.internal";

/// Loads credentials that trust `authority` and present `cert`.
fn load_credentials(authority: &TestCa, cert: Option<&CertifiedKeyPem>) -> Credentials {
    let directory = TempDir::new().unwrap();
    Credentials::load(&write_tls_files(directory.path(), authority, cert)).unwrap()
}

/// The credentials of nodes 1 and 2. Each certificate's serial number is its node id.
fn two_node_credentials(authority: &TestCa) -> [Credentials; 2] {
    [(NODE1_NAME, 1), (NODE2_NAME, 2)]
        .map(|(name, id)| load_credentials(authority, Some(&authority.issue(name, id))))
}

fn write_tls_files(
    directory: &Path,
    authority: &TestCa,
    cert: Option<&CertifiedKeyPem>,
) -> TlsFiles {
    write_private_file(&directory.join("ca.pem"), &authority.pem());
    if let Some(cert) = cert {
        cert.write(directory, "own");
    }
    TlsFiles {
        ca: directory.join("ca.pem"),
        own: cert.map(|_| (directory.join("own.pem"), directory.join("own.key"))),
        revoked: Some(directory.join("revoked.pem")),
        revoked_may_be_missing: true,
    }
}

fn expected_node(node: u16) -> ExpectedPeer {
    ExpectedPeer::new(Some("raft"), NodeId::new(node)).unwrap()
}

/// One direction of a connection. Each read and write moves at most `max_chunk` bytes.
struct Pipe {
    bytes: VecDeque<u8>,
    max_chunk: usize,
    is_closed: bool,
    /// Whether the next write would block. Every second write does.
    is_full: bool,
}

impl Pipe {
    fn new(max_chunk: usize) -> Pipe {
        Pipe { bytes: VecDeque::new(), max_chunk, is_closed: false, is_full: false }
    }

    /// Creates a pipe that yields `bytes` and then EOF.
    fn closed(max_chunk: usize, bytes: &[u8]) -> Pipe {
        Pipe { bytes: bytes.to_vec().into(), is_closed: true, ..Pipe::new(max_chunk) }
    }
}

impl Read for Pipe {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.bytes.is_empty() && !self.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = buf.len().min(self.max_chunk);
        self.bytes.read(&mut buf[..len])
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_full = !self.is_full;
        if !self.is_full {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = bytes.len().min(self.max_chunk);
        self.bytes.write(&bytes[..len])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One end of a connection. It sends `to_send` and stores what it receives.
struct TestPeer {
    session: TlsSession,
    to_send: Vec<u8>,
    received: Vec<u8>,
    is_eof: bool,
}

impl TestPeer {
    fn new(session: TlsSession, to_send: &[u8]) -> TestPeer {
        TestPeer { session, to_send: to_send.to_vec(), received: Vec::new(), is_eof: false }
    }

    /// Reads and writes once, as far as the pipes allow it.
    fn step(&mut self, incoming: &mut Pipe, outgoing: &mut Pipe) -> io::Result<()> {
        let mut buf = [0; 1000];
        let result = loop {
            match self.session.read(incoming, &mut buf) {
                Ok(0) => {
                    self.is_eof = true;
                    break Ok(());
                }
                Ok(len) => self.received.extend(&buf[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        if result.is_err() {
            while !self.session.flush(outgoing)? {}
            return result;
        }
        let sent_bytes = self.session.write(outgoing, &[IoSlice::new(&self.to_send)])?;
        self.to_send.drain(..sent_bytes);
        Ok(())
    }
}

/// Runs both peers until they are idle or one fails. Returns the errors of the client and the
/// server.
fn run_connection(
    client: &mut TestPeer,
    server: &mut TestPeer,
    max_chunk: usize,
) -> [Option<TlsError>; 2] {
    let (mut to_server, mut to_client) = (Pipe::new(max_chunk), Pipe::new(max_chunk));
    let mut errors = [None, None];
    let to_tls_error = |error: &io::Error| {
        TlsError::from_io(error).cloned().unwrap_or_else(|| panic!("{error:?}"))
    };
    loop {
        if errors[0].is_none() {
            errors[0] =
                client.step(&mut to_client, &mut to_server).err().as_ref().map(to_tls_error);
        }
        if errors[1].is_none() {
            errors[1] =
                server.step(&mut to_server, &mut to_client).err().as_ref().map(to_tls_error);
        }
        let peers = [(&*client, &errors[0]), (&*server, &errors[1])];
        let is_done = peers.into_iter().all(|(peer, error)| {
            error.is_some() || peer.to_send.is_empty() && !peer.session.wants_write()
        });
        let has_failed = errors.iter().any(Option::is_some);
        let is_drained = |pipe: &Pipe, reader_error: &Option<TlsError>| {
            pipe.bytes.is_empty() || reader_error.is_some()
        };
        if is_drained(&to_server, &errors[1])
            && is_drained(&to_client, &errors[0])
            && (is_done || has_failed)
        {
            return errors;
        }
    }
}
