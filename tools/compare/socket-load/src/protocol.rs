//! The protocol-independent request type, and the trait that each wire protocol implements.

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

    /// Returns the key as text, which is also a valid ZooKeeper path.
    pub fn key_name(self) -> [u8; KEY_BYTES] {
        let mut name = [b'/'; KEY_BYTES];
        let mut rest = self.key;
        for digit in name[1..].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        name
    }

    /// Returns the key's value. It starts with the key, so that a reply for the wrong key is
    /// detected.
    pub fn value(self) -> [u8; VALUE_BYTES] {
        let mut value = [b'v'; VALUE_BYTES];
        value[..KEY_BYTES].copy_from_slice(&self.key_name());
        value
    }
}

pub trait Protocol {
    /// Prepares a new connection while it is still in blocking mode.
    fn handshake(&self, _stream: &mut TcpStream) -> Result<()> {
        Ok(())
    }

    fn encode(&self, request: Request, out: &mut Vec<u8>) -> Result<()>;

    /// Consumes the replies to `request` from `input`, and returns whether they are correct.
    /// Returns `None` if they are incomplete.
    fn check_reply(&self, request: Request, input: &mut &[u8]) -> Option<bool>;
}
