//! Code shared by the two servers and the load generator.
//!
//! The servers show the best case for their libraries: they sync before they acknowledge, but have
//! no snapshots, state hash, restarts or reads. They listen on loopback and trust their input.
//!
//! They speak the *plain protocol*, whose numbers are little-endian. A request is a frame: a `u32`
//! length, a 16-byte key and the value. A reply is a `u64`: a log index, or [`REJECTED`].

mod connection;

use std::collections::BTreeMap;
use std::env;
use std::net::SocketAddr;

use bytes::Bytes;
use rustc_hash::FxHashMap;

pub use connection::Connection;

pub type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;
pub type Key = [u8; 16];

pub const NODE_IDS: [u64; 3] = [1, 2, 3];
pub const REJECTED: u64 = u64::MAX;
pub const HEADER_BYTES: usize = size_of::<u32>();

/// The command line of a server.
#[derive(Clone)]
pub struct ServerArgs {
    pub id: u64,
    pub directory: String,
    pub client_address: SocketAddr,
    peer_addresses: [SocketAddr; 3],
}

impl ServerArgs {
    pub fn parse() -> Result<Self> {
        let args: Vec<String> = env::args().skip(1).collect();
        let [id, directory, client_port, first, second, third] = &args[..] else {
            return Err("expected: ID DIRECTORY CLIENT_PORT PEER_PORT PEER_PORT PEER_PORT".into());
        };
        Ok(Self {
            id: id.parse().ok().filter(|id| NODE_IDS.contains(id)).ok_or("ID must be 1, 2 or 3")?,
            directory: directory.clone(),
            client_address: loopback(client_port)?,
            peer_addresses: [loopback(first)?, loopback(second)?, loopback(third)?],
        })
    }

    pub fn peer_address(&self, id: u64) -> SocketAddr {
        self.peer_addresses[id as usize - 1]
    }

    pub fn other_ids(&self) -> impl Iterator<Item = u64> {
        NODE_IDS.into_iter().filter(|id| *id != self.id)
    }
}

pub fn loopback(port: &str) -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], port.parse()?)))
}

/// Marsaglia: Xorshift RNGs, 2003.
#[inline]
pub fn xorshift(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

/// Fills `digits` with the last decimal digits of `number`.
#[inline]
pub fn put_digits(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Reads an environment variable that is 0 or 1.
pub fn env_flag(name: &str, default: bool) -> bool {
    env::var(name).map_or(default, |value| value == "1")
}

/// Returns the length of the first frame, including its header, if the frame is complete.
#[inline]
fn frame_length(bytes: &[u8]) -> Option<usize> {
    let length = HEADER_BYTES + u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    (length <= bytes.len()).then_some(length)
}

/// Returns the total length and the number of the complete frames.
#[inline]
pub fn measure_frames(bytes: &[u8]) -> (usize, usize) {
    let (mut total, mut count) = (0, 0);
    while let Some(length) = frame_length(&bytes[total..]) {
        total += length;
        count += 1;
    }
    (total, count)
}

/// Yields each complete frame with its header, without copying.
#[inline]
pub fn split_frames(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || frame_length(&bytes).map(|length| bytes.split_to(length)))
}

pub enum Store {
    Hashed(FxHashMap<Key, Vec<u8>>),
    Ordered(BTreeMap<Key, Vec<u8>>),
}

impl Store {
    /// Returns a hash map, or a B-tree if `ORDERED=1`.
    pub fn from_env() -> Self {
        if env_flag("ORDERED", false) {
            Self::Ordered(BTreeMap::new())
        } else {
            Self::Hashed(FxHashMap::default())
        }
    }

    /// Applies the requests of one entry.
    #[inline]
    pub fn apply(&mut self, mut requests: &[u8]) {
        while let Some(length) = frame_length(requests) {
            if let Some((key, value)) = requests[HEADER_BYTES..length].split_first_chunk() {
                let stored = match self {
                    Self::Hashed(map) => map.entry(*key).or_default(),
                    Self::Ordered(tree) => tree.entry(*key).or_default(),
                };
                stored.clear();
                stored.extend_from_slice(value);
            }
            requests = &requests[length..];
        }
    }
}
