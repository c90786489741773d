//! The encoding of writes and replies. docs/specs/wire-protocol.md specifies raft's native protocol.

use std::io::{Read, Write};
use std::net::TcpStream;

use raft_peers::{Key, REJECTED, Result};

const HELLO_MAGIC: &[u8] = b"\xf7RAFT\r\nH";
const HELLO_BYTES: usize = 146;
const ROLE_OFFSET: usize = 132;
const ROLE_CLIENT: u8 = 2;
const PROTOCOL_VERSIONS: [u32; 2] = [1, 1];
const FEATURE_LEVELS: [u32; 2] = [0, 1];

/// The total length and the checksum.
const SEAL_BYTES: usize = 8;
const KIND_REQUEST: u8 = 0x20;
const KIND_REPLY: u8 = 0x21;
const DEFAULT_TIMEOUT: [u8; 4] = [0; 4];
const OPERATION_WRITE: u8 = 1;
const OUTCOME_DONE: u8 = 1;

/// The start of a put without a session.
const STORE_PREFIX: &[u8] = b"\x01\0";
/// The start of a command without a session for the custom state machine "map".
const MAP_PREFIX: &[u8] = b"\x30\x03map\0";

#[derive(Clone, Copy, PartialEq)]
pub enum Protocol {
    /// For the servers of this package.
    Plain,
    /// Native, for the key-value store.
    Store,
    /// Native, for hash_map_machine.rs.
    Map,
}

pub struct Reply {
    pub length: usize,
    /// `None` if the protocol replies in request order.
    pub id: Option<u64>,
}

impl Protocol {
    pub fn parse(name: &str) -> Result<Self> {
        match name {
            "plain" => Ok(Self::Plain),
            "store" => Ok(Self::Store),
            "map" => Ok(Self::Map),
            _ => Err(format!("unknown protocol {name}").into()),
        }
    }

    /// Skips the node's answer, since a node that rejects the hello also closes the connection.
    pub fn handshake(self, socket: &mut TcpStream) -> Result<()> {
        if self == Self::Plain {
            return Ok(());
        }
        let mut hello = [HELLO_MAGIC, &[0; SEAL_BYTES]].concat();
        hello
            .extend(PROTOCOL_VERSIONS.into_iter().chain(FEATURE_LEVELS).flat_map(u32::to_le_bytes));
        hello.resize(HELLO_BYTES, 0);
        hello[ROLE_OFFSET] = ROLE_CLIENT;
        seal(&mut hello, HELLO_MAGIC.len());
        socket.write_all(&hello)?;

        let mut header = [0; HELLO_MAGIC.len() + size_of::<u32>()];
        socket.read_exact(&mut header)?;
        let length = u32::from_le_bytes(header[HELLO_MAGIC.len()..].try_into()?);
        let remaining = u64::from(length).saturating_sub(header.len() as u64);
        std::io::copy(&mut socket.take(remaining), &mut std::io::sink())?;
        Ok(())
    }

    pub fn encode_write(self, id: u64, key: &Key, value: &[u8], output: &mut Vec<u8>) {
        if self == Self::Plain {
            output.extend_from_slice(&((key.len() + value.len()) as u32).to_le_bytes());
            output.extend_from_slice(key);
            output.extend_from_slice(value);
            return;
        }
        let start = output.len();
        output.extend_from_slice(&[0; SEAL_BYTES]);
        output.extend_from_slice(&[KIND_REQUEST, 0]);
        output.extend_from_slice(&id.to_le_bytes());
        output.extend_from_slice(&DEFAULT_TIMEOUT);
        output.push(OPERATION_WRITE);
        if self == Self::Store {
            output.extend_from_slice(STORE_PREFIX);
            output.extend_from_slice(&(key.len() as u32).to_le_bytes());
            output.extend_from_slice(key);
            output.extend_from_slice(&(value.len() as u32).to_le_bytes());
        } else {
            output.extend_from_slice(MAP_PREFIX);
            output.extend_from_slice(key);
        }
        output.extend_from_slice(value);
        seal(&mut output[start..], 0);
    }

    /// Decodes the first reply if it is complete. A failed write is an error.
    pub fn decode_reply(self, input: &[u8]) -> Result<Option<Reply>> {
        if self == Self::Plain {
            return match input.first_chunk().copied().map(u64::from_le_bytes) {
                None => Ok(None),
                Some(REJECTED) => Err("a write was rejected".into()),
                Some(_) => Ok(Some(Reply { length: size_of::<u64>(), id: None })),
            };
        }
        let Some(length) = input.first_chunk() else { return Ok(None) };
        let Some(frame) = input.get(..u32::from_le_bytes(*length) as usize) else {
            return Ok(None);
        };
        if let Some([KIND_REPLY, 0, body @ ..]) = frame.get(SEAL_BYTES..)
            && let Some((id, [OUTCOME_DONE, ..])) = body.split_first_chunk()
        {
            return Ok(Some(Reply { length: frame.len(), id: Some(u64::from_le_bytes(*id)) }));
        }
        Err(format!("a write failed: {}", frame.escape_ascii()).into())
    }
}

/// Fills in the total length at `offset`, and after it the checksum of all other bytes.
fn seal(message: &mut [u8], offset: usize) {
    let length = message.len() as u32;
    let (head, body) = message.split_at_mut(offset + SEAL_BYTES);
    let (head, checksum) = head.split_at_mut(offset + size_of::<u32>());
    head[offset..].copy_from_slice(&length.to_le_bytes());
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(body);
    checksum.copy_from_slice(&hasher.finalize().to_le_bytes());
}
