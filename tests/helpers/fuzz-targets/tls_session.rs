//! Encrypted connections, before anybody has proved who it is.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::sync::OnceLock;

use raft_client::tls::{Credentials, ExpectedPeer, TlsError, TlsFiles, TlsSession};
use raft_model::NodeId;
use raft_test_support::certificates;
use tempfile::TempDir;

use self::certificates::{TestCa, write_private_file};
use super::assert_printable;

/// What the other side has sent, in pieces of at most `most` bytes.
struct ChunkedReader<'a> {
    bytes: &'a [u8],
    max_chunk_len: usize,
    /// Whether the next read finds nothing for the moment.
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
        let directory = TempDir::new().expect("there is room for files");
        let path = |name: &str| directory.path().join(name);
        let authority = TestCa::new("CA");
        write_private_file(&path("ca.pem"), &authority.pem());
        authority.issue("node-1.raft.raft.internal", 1).write(directory.path(), "own");
        let cert_and_key = Some((path("own.pem"), path("own.key")));
        let files = TlsFiles {
            ca: path("ca.pem"),
            own: cert_and_key,
            revoked: None,
            revoked_may_be_missing: true,
        };
        Credentials::load(&files).expect("the files are good")
    })
}

/// The first byte says which side this is, the second how long the pieces are that arrive, and the
/// rest is what arrives until the other side closes the connection.
pub fn tls_session(input: &[u8]) {
    let [side, chunk_size, bytes @ ..] = input else { return };
    let expected = ExpectedPeer::new(Some("raft"), NodeId::new(2)).expect("the name is good");
    let mut session = match side % 2 {
        0 => credentials().accept(),
        _ => credentials().connect(&expected),
    };
    let mut source =
        ChunkedReader { bytes, max_chunk_len: usize::from(*chunk_size) + 1, is_blocked: false };
    let error = run_until_error(&mut session, &mut source);
    assert_printable(&error.to_string());
    assert_eq!(session.peer(), None, "nobody has shown a certificate");
    assert!(session.read(&mut source, &mut [0; 100]).is_err(), "the failure is final");
}

/// Reads and writes until the session fails, which it must: whoever knows no key gets no data
/// through.
fn run_until_error(session: &mut TlsSession, source: &mut ChunkedReader<'_>) -> TlsError {
    let mut sent = Vec::new();
    loop {
        let error = match session.read(source, &mut [0; 100]) {
            Ok(count) => panic!("{count} bytes came from somebody unknown"),
            Err(error) => error,
        };
        // What is sent in plain text is the handshake's part of this side.
        let _ = session.write(&mut sent, &[IoSlice::new(b"secret")]);
        assert!(!sent.windows(6).any(|window| window == b"secret"), "it was sent in plain text");
        if error.kind() != ErrorKind::WouldBlock {
            return TlsError::from_io(&error).cloned().unwrap_or_else(|| panic!("{error:?}"));
        }
    }
}
