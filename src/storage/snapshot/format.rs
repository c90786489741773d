//! The snapshot file format: a header, fixed-size chunks, and a footer.

use std::ops::Range;

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, Bytes};
use raft_model::{
    Batch, BootstrapEntry, ByteReader, ClusterId, Configuration, Epoch, Index, LogId, LogTime,
    MAX_CHUNK_BYTES, Term, crc32,
};

use crate::disk::page::{
    PAGE_BODY_OFFSET, PAGE_BYTES, PageError, PageKind, checksum, read_counter,
};

pub(crate) const PAGE_KIND: PageKind = PageKind { magic: "RAFTSNAP", format: 1 };

/// The maximum header size. It is enough for any configuration and for additions in newer formats.
const MAX_HEADER_BYTES: usize = 65_536;

/// The length of a chunk in the file. Only the last one may be shorter. A snapshot transfer sends
/// one chunk at a time, so each can be verified by itself.
pub(crate) const CHUNK_BYTES: usize = MAX_CHUNK_BYTES;

/// The length and the checksum before the payload of each chunk.
pub(crate) const CHUNK_HEADER_BYTES: usize = 8;

pub(crate) const CHUNK_PAYLOAD_BYTES: usize = CHUNK_BYTES - CHUNK_HEADER_BYTES;

pub(crate) const FOOTER_BYTES: usize = 64;

const FOOTER_MAGIC: &[u8; 8] = b"RAFTFOOT";

/// The header of a snapshot file. It is the same on every node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    pub cluster: ClusterId,
    /// The cluster's generation, which increases when an operator abandons a lost quorum.
    pub epoch: Epoch,
    /// The last entry whose effects the snapshot contains.
    pub last: LogId,
    /// The log time of that entry.
    pub time: LogTime,
    /// The configuration as of that entry, and the index of the entry that holds it, which is at
    /// most that of `last`.
    pub configuration: (Index, Configuration),
    /// The bootstrap entry. The log may have been compacted past it, but an initial member that
    /// starts late still needs it.
    #[doc(alias = "bootstrap")]
    pub founding: BootstrapEntry,
}

impl SnapshotHeader {
    /// Reads the header from the first bytes of a file. `None` if it is corrupt or incomplete.
    #[must_use]
    pub fn from_prefix(bytes: &[u8]) -> Option<SnapshotHeader> {
        SnapshotHeader::decode(bytes.get(..header_length(bytes)?)?).ok()
    }

    /// Returns whether the snapshot belongs to the given cluster and was taken in the given epoch
    /// or an earlier one. An epoch inherits the state of its predecessors.
    pub(crate) fn belongs_to(&self, cluster: Option<(ClusterId, Epoch)>) -> bool {
        cluster.is_some_and(|(cluster, epoch)| cluster == self.cluster && self.epoch <= epoch)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        // The header length, which is filled in below, and a reserved field.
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
        let length = (PAGE_BODY_OFFSET + body.len()).next_multiple_of(PAGE_BYTES);
        LittleEndian::write_u32(&mut body[..4], length as u32);
        // The header has no flags.
        PAGE_KIND.encode(0, &body)
    }

    pub(crate) fn decode(header: &[u8]) -> Result<SnapshotHeader, PageError> {
        let (_, body) = PAGE_KIND.decode(header)?;
        let mut reader = ByteReader::new(body);
        let length = reader.u32("header length")?;
        if length as usize != header.len() {
            return Err(reader.invalid("header length", 4, u64::from(length)).into());
        }
        reader.take("reserved", 4)?;
        let cluster = ClusterId(reader.u128("cluster id")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let index = Index(read_counter(&mut reader, "last index")?);
        let term = Term(read_counter(&mut reader, "last term")?);
        let time = LogTime(reader.u64("log time")?);
        let config_index = Index(read_counter(&mut reader, "index of the configuration")?);
        if config_index > index {
            return Err(reader.invalid("index of the configuration", 8, config_index.0).into());
        }
        let configuration = Configuration::decode(&mut reader)?;
        let bootstrap = read_bootstrap(&mut reader)?;
        if bootstrap.bootstrap().cluster != cluster {
            let found = bootstrap.bootstrap().cluster.0 as u64;
            return Err(reader.invalid("cluster id of the bootstrap entry", 0, found).into());
        }
        let last = LogId { term, index };
        let configuration = (config_index, configuration);
        Ok(SnapshotHeader { cluster, epoch, last, time, configuration, founding: bootstrap })
    }
}

fn read_bootstrap(reader: &mut ByteReader<'_>) -> Result<BootstrapEntry, PageError> {
    const FIELD: &str = "bootstrap entry";
    // An entry starts with its own length.
    let length = reader.u32(FIELD)?;
    let rest = reader.take(FIELD, (length as usize).saturating_sub(4))?;
    let bytes = Bytes::from([&length.to_le_bytes(), rest].concat());
    let entry = Batch::parse(bytes).and_then(BootstrapEntry::new);
    entry.map_err(|_| reader.invalid(FIELD, rest.len() + 4, u64::from(length)).into())
}

/// Reads the header length from the first page. Returns `None` if it isn't a valid header length.
pub(crate) fn header_length(first_page: &[u8]) -> Option<usize> {
    let length =
        LittleEndian::read_u32(first_page.get(PAGE_BODY_OFFSET..PAGE_BODY_OFFSET + 4)?) as usize;
    let is_in_range = (PAGE_BYTES..=MAX_HEADER_BYTES).contains(&length);
    (is_in_range && length.is_multiple_of(PAGE_BYTES)).then_some(length)
}

/// A part of the file with its own checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SnapshotSection {
    Header,
    /// The chunk with this zero-based number.
    Chunk(u64),
    Footer,
}

/// The positions of the sections in a snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotLayout {
    header_bytes: u64,
    file_bytes: u64,
}

impl SnapshotLayout {
    /// Returns `None` if no valid snapshot has this combination of header and file length.
    pub(crate) fn new(header_bytes: u64, file_bytes: u64) -> Option<SnapshotLayout> {
        let body_bytes = file_bytes.checked_sub(header_bytes + FOOTER_BYTES as u64)?;
        let remainder = body_bytes % CHUNK_BYTES as u64;
        (remainder == 0 || remainder > CHUNK_HEADER_BYTES as u64)
            .then_some(SnapshotLayout { header_bytes, file_bytes })
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Where the first chunk starts.
    pub(crate) fn header_bytes(&self) -> u64 {
        self.header_bytes
    }

    pub(crate) fn footer_offset(&self) -> u64 {
        self.file_bytes - FOOTER_BYTES as u64
    }

    pub(crate) fn chunk_count(&self) -> u64 {
        (self.footer_offset() - self.header_bytes).div_ceil(CHUNK_BYTES as u64)
    }

    pub(crate) fn payload_bytes(&self) -> u64 {
        self.footer_offset() - self.header_bytes - self.chunk_count() * CHUNK_HEADER_BYTES as u64
    }

    /// Returns the section that contains `offset`, and its byte range. The offset must be within
    /// the file.
    pub(crate) fn section_at(&self, offset: u64) -> (SnapshotSection, Range<u64>) {
        if offset < self.header_bytes {
            return (SnapshotSection::Header, 0..self.header_bytes);
        }
        if offset >= self.footer_offset() {
            return (SnapshotSection::Footer, self.footer_offset()..self.file_bytes);
        }
        let number = (offset - self.header_bytes) / CHUNK_BYTES as u64;
        let start = self.header_bytes + number * CHUNK_BYTES as u64;
        (
            SnapshotSection::Chunk(number),
            start..(start + CHUNK_BYTES as u64).min(self.footer_offset()),
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotFooter {
    pub(crate) chunk_count: u64,
    pub(crate) payload_bytes: u64,
    /// The hash of everything before the footer.
    pub(crate) hash: u128,
}

impl SnapshotFooter {
    /// Encodes the footer. By offset: magic (0), checksum (8), chunk count (16), payload length
    /// (24) and hash (32). All other bytes are zero.
    pub(crate) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut footer = [0; FOOTER_BYTES];
        footer[..8].copy_from_slice(FOOTER_MAGIC);
        LittleEndian::write_u64(&mut footer[16..24], self.chunk_count);
        LittleEndian::write_u64(&mut footer[24..32], self.payload_bytes);
        LittleEndian::write_u128(&mut footer[32..48], self.hash);
        let checksum = checksum(&footer, 8);
        LittleEndian::write_u32(&mut footer[8..12], checksum);
        footer
    }

    /// Decodes the footer and checks it against the file's layout.
    pub(crate) fn decode(footer: &[u8], layout: &SnapshotLayout) -> Result<SnapshotFooter, String> {
        if footer.len() != FOOTER_BYTES || &footer[..8] != FOOTER_MAGIC {
            return Err("the footer is missing: the file is truncated or damaged".to_owned());
        }
        let (found, computed) = (LittleEndian::read_u32(&footer[8..12]), checksum(footer, 8));
        if found != computed {
            return Err(format!(
                "the footer is invalid: checksum {found:08x}, {computed:08x} computed"
            ));
        }
        let footer = SnapshotFooter {
            chunk_count: LittleEndian::read_u64(&footer[16..24]),
            payload_bytes: LittleEndian::read_u64(&footer[24..32]),
            hash: LittleEndian::read_u128(&footer[32..48]),
        };
        if (footer.chunk_count, footer.payload_bytes)
            != (layout.chunk_count(), layout.payload_bytes())
        {
            return Err(format!(
                "the footer records {} chunks with {} bytes, but the file has {} with {}",
                footer.chunk_count,
                footer.payload_bytes,
                layout.chunk_count(),
                layout.payload_bytes()
            ));
        }
        Ok(footer)
    }
}

/// Appends the chunk with this number.
pub(crate) fn encode_chunk(out: &mut Vec<u8>, number: u64, payload: &[u8]) {
    out.put_u32_le(payload.len() as u32);
    out.put_u32_le(chunk_checksum(number, payload));
    out.put_slice(payload);
}

/// Verifies that `chunk` is exactly the chunk with the given number, and returns its payload.
pub(crate) fn decode_chunk(number: u64, chunk: &[u8]) -> Result<&[u8], String> {
    let (header, payload) = chunk.split_at(CHUNK_HEADER_BYTES);
    let length = LittleEndian::read_u32(&header[..4]);
    if length as usize != payload.len() {
        return Err(format!("chunk {number} declares {length} bytes but has {}", payload.len()));
    }
    let (found, computed) = (LittleEndian::read_u32(&header[4..]), chunk_checksum(number, payload));
    if found != computed {
        return Err(format!("chunk {number}: checksum {found:08x} found, {computed:08x} computed"));
    }
    Ok(payload)
}

/// The checksum covers the chunk number, so a misplaced chunk fails verification.
fn chunk_checksum(number: u64, payload: &[u8]) -> u32 {
    crc32([&number.to_le_bytes(), &(payload.len() as u32).to_le_bytes(), payload])
}
