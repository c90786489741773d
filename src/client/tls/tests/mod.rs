mod following;
mod loading;
mod refusals;
mod sessions;
mod validity;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;

use raft_model::NodeId;
use raft_test_support::certificates;
use tempfile::TempDir;

use self::certificates::{Authority, Issued, write};
use super::*;

const ONE: &str = "node-1.raft.raft.internal";
const TWO: &str = "node-2.raft.raft.internal";

/// The credentials of a side that trusts `authority` and identifies itself with `issued`.
fn credentials(authority: &Authority, issued: Option<&Issued>) -> Credentials {
    let directory = TempDir::new().unwrap();
    Credentials::load(&files(directory.path(), authority, issued)).unwrap()
}

/// The credentials of nodes 1 and 2, whose certificates have these serial numbers, too.
fn two_nodes(authority: &Authority) -> [Credentials; 2] {
    [(ONE, 1), (TWO, 2)].map(|(name, id)| credentials(authority, Some(&authority.issue(name, id))))
}

fn files(directory: &Path, authority: &Authority, issued: Option<&Issued>) -> Files {
    write(&directory.join("ca.pem"), &authority.pem());
    if let Some(issued) = issued {
        issued.write(directory, "own");
    }
    Files {
        ca: directory.join("ca.pem"),
        own: issued.map(|_| (directory.join("own.pem"), directory.join("own.key"))),
        revoked: Some(directory.join("revoked.pem")),
        revoked_may_be_missing: true,
    }
}

fn expected(node: u16) -> Expected {
    Expected::new(Some("raft"), NodeId::new(node)).unwrap()
}

/// One direction of a connection. Each read and write moves at most `most` bytes.
struct Pipe {
    bytes: VecDeque<u8>,
    most: usize,
    is_closed: bool,
    /// Whether the next write would block.
    is_full: bool,
}

impl Pipe {
    fn new(most: usize) -> Pipe {
        Pipe { bytes: VecDeque::new(), most, is_closed: false, is_full: false }
    }

    /// A pipe that ends after these bytes.
    fn closed(most: usize, bytes: &[u8]) -> Pipe {
        Pipe { bytes: bytes.to_vec().into(), is_closed: true, ..Pipe::new(most) }
    }
}

impl Read for Pipe {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if self.bytes.is_empty() && !self.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        let most = room.len().min(self.most);
        self.bytes.read(&mut room[..most])
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_full = !self.is_full;
        if !self.is_full {
            return Err(ErrorKind::WouldBlock.into());
        }
        let count = bytes.len().min(self.most);
        self.bytes.write(&bytes[..count])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One side of a connection: it sends `to_send`, and keeps what it reads.
struct Side {
    session: Session,
    to_send: Vec<u8>,
    read: Vec<u8>,
    has_ended: bool,
}

impl Side {
    fn new(session: Session, to_send: &[u8]) -> Side {
        Side { session, to_send: to_send.to_vec(), read: Vec::new(), has_ended: false }
    }

    /// Reads and writes once, as far as the pipes allow it.
    fn step(&mut self, incoming: &mut Pipe, outgoing: &mut Pipe) -> io::Result<()> {
        let mut room = [0; 1000];
        let result = loop {
            match self.session.read(incoming, &mut room) {
                Ok(0) => {
                    self.has_ended = true;
                    break Ok(());
                }
                Ok(count) => self.read.extend(&room[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        if result.is_err() {
            while !self.session.flush(outgoing)? {}
            return result;
        }
        let sent = self.session.write(outgoing, &[IoSlice::new(&self.to_send)])?;
        self.to_send.drain(..sent);
        Ok(())
    }
}

/// Runs both sides until neither has anything to do, or one fails. Returns the errors of the caller
/// and of the called side.
fn run(caller: &mut Side, called: &mut Side, most: usize) -> [Option<Failure>; 2] {
    let (mut there, mut back) = (Pipe::new(most), Pipe::new(most));
    let mut errors = [None, None];
    let failure =
        |error: &io::Error| Failure::of(error).cloned().unwrap_or_else(|| panic!("{error:?}"));
    loop {
        if errors[0].is_none() {
            errors[0] = caller.step(&mut back, &mut there).err().as_ref().map(failure);
        }
        if errors[1].is_none() {
            errors[1] = called.step(&mut there, &mut back).err().as_ref().map(failure);
        }
        let sides = [(&*caller, &errors[0]), (&*called, &errors[1])];
        let is_done = sides.into_iter().all(|(side, error)| {
            error.is_some() || side.to_send.is_empty() && !side.session.wants_write()
        });
        let is_refused = errors.iter().any(Option::is_some);
        let is_empty =
            |pipe: &Pipe, reader: &Option<Failure>| pipe.bytes.is_empty() || reader.is_some();
        if is_empty(&there, &errors[1]) && is_empty(&back, &errors[0]) && (is_done || is_refused) {
            return errors;
        }
    }
}
