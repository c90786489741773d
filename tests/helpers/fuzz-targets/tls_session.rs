//! Encrypted connections, before anybody has proved who it is.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::sync::OnceLock;

use raft_client::tls::{Credentials, Expected, Failure, Files, Session};
use raft_model::NodeId;
use raft_test_support::certificates;
use tempfile::TempDir;

use self::certificates::{Authority, write};
use super::assert_printable;

/// What the other side has sent, in pieces of at most `most` bytes.
struct Pieces<'a> {
    bytes: &'a [u8],
    most: usize,
    /// Whether the next read finds nothing for the moment.
    is_blocked: bool,
}

impl Read for Pieces<'_> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.is_blocked = !self.is_blocked;
        if self.is_blocked && !self.bytes.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let most = room.len().min(self.most);
        self.bytes.read(&mut room[..most])
    }
}

fn credentials() -> &'static Credentials {
    static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
    CREDENTIALS.get_or_init(|| {
        let directory = TempDir::new().expect("there is room for files");
        let path = |name: &str| directory.path().join(name);
        let authority = Authority::new("CA");
        write(&path("ca.pem"), &authority.pem());
        authority.issue("node-1.raft.raft.internal", 1).write(directory.path(), "own");
        let own = Some((path("own.pem"), path("own.key")));
        let files = Files { ca: path("ca.pem"), own, revoked: None, revoked_may_be_missing: true };
        Credentials::load(&files).expect("the files are good")
    })
}

/// The first byte says which side this is, the second how long the pieces are that arrive, and the
/// rest is what arrives until the other side closes the connection.
pub fn tls_session(input: &[u8]) {
    let [side, most, bytes @ ..] = input else { return };
    let expected = Expected::new(Some("raft"), NodeId::new(2)).expect("the name is good");
    let mut session = match side % 2 {
        0 => credentials().accept(),
        _ => credentials().call(&expected),
    };
    let mut source = Pieces { bytes, most: usize::from(*most) + 1, is_blocked: false };
    let failure = fails(&mut session, &mut source);
    assert_printable(&failure.to_string());
    assert_eq!(session.peer(), None, "nobody has shown a certificate");
    assert!(session.read(&mut source, &mut [0; 100]).is_err(), "the failure is final");
}

/// Reads and writes until the session fails, which it must: whoever knows no key gets no data
/// through.
fn fails(session: &mut Session, source: &mut Pieces<'_>) -> Failure {
    let mut sent = Vec::new();
    loop {
        let error = match session.read(source, &mut [0; 100]) {
            Ok(count) => panic!("{count} bytes came from somebody unknown"),
            Err(error) => error,
        };
        // What is sent in plain text is the handshake's part of this side.
        let _ = session.write(&mut sent, &[IoSlice::new(b"secret")]);
        assert!(!sent.windows(6).any(|part| part == b"secret"), "it was sent in plain text");
        if error.kind() != ErrorKind::WouldBlock {
            return Failure::of(&error).cloned().unwrap_or_else(|| panic!("{error:?}"));
        }
    }
}
