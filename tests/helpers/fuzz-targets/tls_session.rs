//! Fuzzes a TLS session with input from an unauthenticated peer.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::sync::OnceLock;

use raft_client::tls::{Credentials, ExpectedPeer, TlsError, TlsFiles, TlsSession};
use raft_model::NodeId;
use raft_test_support::certificates;
use tempfile::TempDir;

use self::certificates::{TestCa, write_private_file};
use super::assert_printable;

/// Yields the peer's bytes in chunks of at most `max_chunk_len` bytes.
struct ChunkedReader<'a> {
    bytes: &'a [u8],
    max_chunk_len: usize,
    /// Toggled on each read, so that every other read returns `WouldBlock`.
    is_blocked: bool,
}

impl Read for ChunkedReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.is_blocked = !self.is_blocked;
        if self.is_blocked && !self.bytes.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = buf.len().min(self.max_chunk_len);
        self.bytes.read(&mut buf[..len])
    }
}

fn credentials() -> &'static Credentials {
    static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
    CREDENTIALS.get_or_init(|| {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let path = |name: &str| directory.path().join(name);
        let ca = TestCa::new("CA");
        write_private_file(&path("ca.pem"), &ca.pem());
        ca.issue("node-1.raft.raft.internal", 1).write(directory.path(), "own");
        let cert_and_key = Some((path("own.pem"), path("own.key")));
        let files = TlsFiles {
            ca: path("ca.pem"),
            own: cert_and_key,
            revoked: None,
            revoked_may_be_missing: true,
        };
        Credentials::load(&files).expect("the generated TLS files are valid")
    })
}

/// Feeds bytes to a TLS handshake, which must fail.
///
/// Input layout: server or client side (1 byte), the chunk size (1 byte), and the bytes that the
/// peer sends before it closes the connection.
pub fn tls_session(input: &[u8]) {
    let [side, chunk_size, bytes @ ..] = input else { return };
    let expected =
        ExpectedPeer::new(Some("raft"), NodeId::new(2)).expect("the cluster name is valid");
    let mut session = match side % 2 {
        0 => credentials().accept(),
        _ => credentials().connect(&expected),
    };
    let mut source =
        ChunkedReader { bytes, max_chunk_len: usize::from(*chunk_size) + 1, is_blocked: false };
    let error = run_until_error(&mut session, &mut source);
    assert_printable(&error.to_string());
    assert_eq!(session.peer(), None, "the peer must not be authenticated");
    assert!(session.read(&mut source, &mut [0; 100]).is_err(), "the error must be permanent");
}

/// Reads and writes until the session fails. It must fail, since a peer without a key can't deliver
/// any data.
fn run_until_error(session: &mut TlsSession, source: &mut ChunkedReader<'_>) -> TlsError {
    let mut sent_bytes = Vec::new();
    loop {
        let error = match session.read(source, &mut [0; 100]) {
            Ok(count) => panic!("read {count} bytes from an unauthenticated peer"),
            Err(error) => error,
        };
        // Only handshake messages may be sent in plaintext.
        let _ = session.write(&mut sent_bytes, &[IoSlice::new(b"secret")]);
        assert!(
            !sent_bytes.windows(6).any(|window| window == b"secret"),
            "application data was sent in plaintext"
        );
        if error.kind() != ErrorKind::WouldBlock {
            return TlsError::from_io(&error).cloned().unwrap_or_else(|| panic!("{error:?}"));
        }
    }
}
