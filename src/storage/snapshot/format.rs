//! The file of a snapshot: a head, chunks of equal length, and a foot.

use std::ops::Range;

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, Bytes};
use raft_model::{
    Batch, BootstrapEntry, ByteReader, ClusterId, Configuration, Epoch, Index, LogId, LogTime,
    MAX_CHUNK_BYTES, Term,
};

use crate::page::{PAGE_BODY, PAGE_BYTES, PageFault, PageKind, checksum, counter};

pub(crate) const PAGE: PageKind = PageKind { magic: "RAFTSNAP", format: 1 };

/// The longest head that is read. It has space for any configuration, and for additions of newer
/// formats.
const MAX_HEAD_BYTES: usize = 65_536;

/// The length of a chunk in the file. Only the last one may be shorter. A snapshot transfer sends
/// one chunk at a time, so each can be verified by itself.
pub(crate) const CHUNK_BYTES: usize = MAX_CHUNK_BYTES;

/// The length and the checksum before the payload of each chunk.
pub(crate) const CHUNK_HEAD_BYTES: usize = 8;

pub(crate) const CHUNK_PAYLOAD: usize = CHUNK_BYTES - CHUNK_HEAD_BYTES;

pub(crate) const FOOT_BYTES: usize = 64;

const FOOT_MAGIC: &[u8; 8] = b"RAFTFOOT";

/// The fields of a snapshot's head. They are the same on every node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHead {
    pub cluster: ClusterId,
    pub epoch: Epoch,
    /// The last entry whose effects the snapshot contains.
    pub last: LogId,
    /// The log time of that entry.
    pub time: LogTime,
    /// The configuration as of that entry, and the index of the entry that holds it, which is at
    /// most that of `last`.
    pub configuration: (Index, Configuration),
    /// The bootstrap entry. The log may have dropped it, but an initial member that comes late
    /// needs it. The `raft-ctl` of version 0.1 uses the field by this name.
    pub founding: BootstrapEntry,
}

impl SnapshotHead {
    /// Reads the head from the first bytes of a file. `None` if it is damaged or incomplete.
    #[must_use]
    pub fn at_start_of(bytes: &[u8]) -> Option<SnapshotHead> {
        SnapshotHead::decode(bytes.get(..head_length(bytes)?)?).ok()
    }

    /// Whether the snapshot belongs to this cluster and was taken in this epoch or an earlier one.
    /// An epoch begins with the state that the previous ones have left.
    pub(crate) fn is_of(&self, cluster: Option<(ClusterId, Epoch)>) -> bool {
        cluster.is_some_and(|(cluster, epoch)| cluster == self.cluster && self.epoch <= epoch)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u32_le(0);
        body.put_u32_le(0);
        body.put_u128_le(self.cluster.0);
        body.put_u64_le(self.epoch.0);
        body.put_u64_le(self.last.index.0);
        body.put_u64_le(self.last.term.0);
        body.put_u64_le(self.time.0);
        body.put_u64_le(self.configuration.0.0);
        self.configuration.1.encode(&mut body);
        body.put_slice(&self.founding.batch().bytes());
        let length = (PAGE_BODY + body.len()).next_multiple_of(PAGE_BYTES);
        LittleEndian::write_u32(&mut body[..4], length as u32);
        PAGE.seal(0, &body)
    }

    pub(crate) fn decode(head: &[u8]) -> Result<SnapshotHead, PageFault> {
        let (_, body) = PAGE.open(head)?;
        let mut reader = ByteReader::new(body);
        let length = reader.u32("length of the head")?;
        if length as usize != head.len() {
            return Err(reader.invalid("length of the head", 4, u64::from(length)).into());
        }
        reader.take("reserved", 4)?;
        let cluster = ClusterId(reader.u128("cluster id")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let index = Index(counter(&mut reader, "last index")?);
        let term = Term(counter(&mut reader, "last term")?);
        let time = LogTime(reader.u64("log time")?);
        let since = Index(counter(&mut reader, "index of the configuration")?);
        if since > index {
            return Err(reader.invalid("index of the configuration", 8, since.0).into());
        }
        let configuration = Configuration::decode(&mut reader)?;
        let bootstrap = read_bootstrap(&mut reader)?;
        if bootstrap.bootstrap().cluster != cluster {
            let found = bootstrap.bootstrap().cluster.0 as u64;
            return Err(reader.invalid("cluster id of the bootstrap entry", 0, found).into());
        }
        let last = LogId { term, index };
        let configuration = (since, configuration);
        Ok(SnapshotHead { cluster, epoch, last, time, configuration, founding: bootstrap })
    }
}

fn read_bootstrap(reader: &mut ByteReader<'_>) -> Result<BootstrapEntry, PageFault> {
    const FIELD: &str = "bootstrap entry";
    // An entry begins with its own length.
    let length = reader.u32(FIELD)?;
    let rest = reader.take(FIELD, (length as usize).saturating_sub(4))?;
    let bytes = Bytes::from([&length.to_le_bytes(), rest].concat());
    let entry = Batch::parse(bytes).and_then(BootstrapEntry::new);
    entry.map_err(|_| reader.invalid(FIELD, rest.len() + 4, u64::from(length)).into())
}

/// The length of the head that begins with this page; `None` if this isn't the page of a head.
pub(crate) fn head_length(first_page: &[u8]) -> Option<usize> {
    let length = LittleEndian::read_u32(first_page.get(PAGE_BODY..PAGE_BODY + 4)?) as usize;
    let is_one = (PAGE_BYTES..=MAX_HEAD_BYTES).contains(&length);
    (is_one && length.is_multiple_of(PAGE_BYTES)).then_some(length)
}

/// A part of the file with its own checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    Head,
    /// The chunk with this number, from 0.
    Chunk(u64),
    Foot,
}

/// The places of the parts in a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shape {
    head_bytes: u64,
    bytes: u64,
}

impl Shape {
    /// The shape of a file of `bytes` with such a head; `None` if no valid file has this length.
    pub(crate) fn new(head_bytes: u64, bytes: u64) -> Option<Shape> {
        let chunks = bytes.checked_sub(head_bytes + FOOT_BYTES as u64)?;
        let rest = chunks % CHUNK_BYTES as u64;
        (rest == 0 || rest > CHUNK_HEAD_BYTES as u64).then_some(Shape { head_bytes, bytes })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Where the first chunk begins.
    pub(crate) fn head_bytes(&self) -> u64 {
        self.head_bytes
    }

    pub(crate) fn foot_at(&self) -> u64 {
        self.bytes - FOOT_BYTES as u64
    }

    pub(crate) fn chunks(&self) -> u64 {
        (self.foot_at() - self.head_bytes).div_ceil(CHUNK_BYTES as u64)
    }

    pub(crate) fn payload_bytes(&self) -> u64 {
        self.foot_at() - self.head_bytes - self.chunks() * CHUNK_HEAD_BYTES as u64
    }

    /// The part that contains the byte at `offset`, and its place. The offset must be in the file.
    pub(crate) fn part_at(&self, offset: u64) -> (Part, Range<u64>) {
        if offset < self.head_bytes {
            return (Part::Head, 0..self.head_bytes);
        }
        if offset >= self.foot_at() {
            return (Part::Foot, self.foot_at()..self.bytes);
        }
        let number = (offset - self.head_bytes) / CHUNK_BYTES as u64;
        let start = self.head_bytes + number * CHUNK_BYTES as u64;
        (Part::Chunk(number), start..(start + CHUNK_BYTES as u64).min(self.foot_at()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Foot {
    pub(crate) chunks: u64,
    pub(crate) payload_bytes: u64,
    /// The hash of everything before the foot.
    pub(crate) hash: u128,
}

impl Foot {
    pub(crate) fn encode(&self) -> [u8; FOOT_BYTES] {
        let mut foot = [0; FOOT_BYTES];
        foot[..8].copy_from_slice(FOOT_MAGIC);
        LittleEndian::write_u64(&mut foot[16..24], self.chunks);
        LittleEndian::write_u64(&mut foot[24..32], self.payload_bytes);
        LittleEndian::write_u128(&mut foot[32..48], self.hash);
        let checksum = checksum(&foot, 8);
        LittleEndian::write_u32(&mut foot[8..12], checksum);
        foot
    }

    /// Reads the foot of a file with this shape, or says what is wrong with it.
    pub(crate) fn decode(foot: &[u8], shape: &Shape) -> Result<Foot, String> {
        if foot.len() != FOOT_BYTES || &foot[..8] != FOOT_MAGIC {
            return Err("the foot is missing: the file is cut off, or damaged".to_owned());
        }
        let (found, computed) = (LittleEndian::read_u32(&foot[8..12]), checksum(foot, 8));
        if found != computed {
            return Err(format!("the foot is bad: checksum {found:08x}, {computed:08x} computed"));
        }
        let foot = Foot {
            chunks: LittleEndian::read_u64(&foot[16..24]),
            payload_bytes: LittleEndian::read_u64(&foot[24..32]),
            hash: LittleEndian::read_u128(&foot[32..48]),
        };
        if (foot.chunks, foot.payload_bytes) != (shape.chunks(), shape.payload_bytes()) {
            return Err(format!(
                "the foot counts {} chunks with {} bytes, but the file has {} with {}",
                foot.chunks,
                foot.payload_bytes,
                shape.chunks(),
                shape.payload_bytes()
            ));
        }
        Ok(foot)
    }
}

/// Appends the chunk with this number.
pub(crate) fn put_chunk(out: &mut Vec<u8>, number: u64, payload: &[u8]) {
    out.put_u32_le(payload.len() as u32);
    out.put_u32_le(chunk_checksum(number, payload));
    out.put_slice(payload);
}

/// Reads the chunk with this number, which takes all of `chunk`. Returns its payload, or what is
/// wrong with it.
pub(crate) fn read_chunk(number: u64, chunk: &[u8]) -> Result<&[u8], String> {
    let (head, payload) = chunk.split_at(CHUNK_HEAD_BYTES);
    let length = LittleEndian::read_u32(&head[..4]);
    if length as usize != payload.len() {
        return Err(format!("chunk {number} says {length} bytes but has {}", payload.len()));
    }
    let (found, computed) = (LittleEndian::read_u32(&head[4..]), chunk_checksum(number, payload));
    if found != computed {
        return Err(format!("chunk {number}: checksum {found:08x} found, {computed:08x} computed"));
    }
    Ok(payload)
}

/// The checksum includes the chunk's number, so a chunk in the wrong place is a bad one.
fn chunk_checksum(number: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(&(payload.len() as u32).to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}
