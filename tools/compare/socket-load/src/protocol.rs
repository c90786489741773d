//! Requests, and what the clients need of a protocol.

use std::net::TcpStream;

use crate::Result;

const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Create,
    Put,
    Get,
    /// ZooKeeper's `sync` and `getData`, in one pipeline.
    SyncGet,
    Push,
    SetField,
    Script,
}

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub operation: Operation,
    pub key: u64,
}

impl Request {
    pub fn is_read(self) -> bool {
        matches!(self.operation, Operation::Get | Operation::SyncGet)
    }

    /// The key as text, which is also a path of ZooKeeper.
    pub fn key_name(self) -> [u8; KEY_BYTES] {
        let mut name = [b'/'; KEY_BYTES];
        let mut rest = self.key;
        for digit in name[1..].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        name
    }

    /// The value begins with its key, so that a read of another key is noticed.
    pub fn value(self) -> [u8; VALUE_BYTES] {
        let mut value = [b'v'; VALUE_BYTES];
        value[..KEY_BYTES].copy_from_slice(&self.key_name());
        value
    }
}

pub trait Protocol {
    /// Prepares a new connection, which still blocks.
    fn handshake(&self, _stream: &mut TcpStream) -> Result<()> {
        Ok(())
    }

    fn encode(&self, request: Request, out: &mut Vec<u8>) -> Result<()>;

    /// Takes the replies to a request from `input`, and tells whether they are right. `None` if
    /// they are incomplete.
    fn check_reply(&self, request: Request, input: &mut &[u8]) -> Option<bool>;
}
