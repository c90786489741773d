//! A log entry and its encoding, which is the same on the wire and on disk.

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, BytesMut};

use super::{ByteReader, DecodeError, Index, LogId, LogTime, Term, crc32};

/// The maximum size of an encoded entry, including its header: 8 MiB.
///
/// This is a constant of the protocol, so every node can store and forward what another node
/// accepted. Client requests have a lower limit, which is checked when they arrive.
pub const MAX_ENTRY_BYTES: usize = 8 << 20;

/// The encoded length of everything before the payload.
pub const ENTRY_HEADER_BYTES: usize = 36;

/// The encoding version that this program writes. It is also the newest that it reads.
pub const ENTRY_FORMAT: u8 = 1;

/// Offset of the first byte that the checksum covers, after the length and the checksum itself.
const CHECKSUMMED_START: usize = 8;

/// The type of an entry, as stored in its header.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EntryKind(pub u8);

impl EntryKind {
    /// The empty first entry of a leader's term. Committing it also commits the entries of earlier
    /// terms (paper, section 8).
    pub const NOOP: EntryKind = EntryKind(0);
    /// The first entry of a cluster: a [`Bootstrap`](super::Bootstrap).
    pub const BOOTSTRAP: EntryKind = EntryKind(1);
    /// A [`Configuration`](super::Configuration). It takes effect as soon as it is stored.
    pub const CONFIGURATION: EntryKind = EntryKind(2);
    /// A client's command for the state machine.
    pub const COMMAND: EntryKind = EntryKind(3);
    /// A change of the replicated settings.
    pub const SETTINGS: EntryKind = EntryKind(4);
    /// A checkpoint: every replica reports the hash of its state after this entry.
    pub const CHECKPOINT: EntryKind = EntryKind(5);
    /// Raises the cluster's feature level; see docs/guide/how-to/upgrade.md.
    pub const FEATURE_LEVEL: EntryKind = EntryKind(6);
    /// A client's update to users and roles.
    pub const PERMISSIONS: EntryKind = EntryKind(7);
    /// A client's command, together with the user who sent it.
    pub const USER_COMMAND: EntryKind = EntryKind(8);
    /// A [`ClockOffset`](super::ClockOffset), which gives the surrounding entries a wall-clock
    /// time.
    pub const CLOCK: EntryKind = EntryKind(9);
    /// Records whether the cluster has a continuous backup.
    pub const ARCHIVER: EntryKind = EntryKind(10);

    /// The name that `raft-ctl log` shows. `None` for a kind that a newer version added.
    #[must_use]
    pub const fn name(self) -> Option<&'static str> {
        Some(match self {
            EntryKind::NOOP => "noop",
            EntryKind::BOOTSTRAP => "founding",
            EntryKind::CONFIGURATION => "configuration",
            EntryKind::COMMAND => "command",
            EntryKind::SETTINGS => "settings",
            EntryKind::CHECKPOINT => "point",
            EntryKind::FEATURE_LEVEL => "feature_level",
            EntryKind::PERMISSIONS => "permissions",
            EntryKind::USER_COMMAND => "user_command",
            EntryKind::CLOCK => "clock",
            EntryKind::ARCHIVER => "archiver",
            EntryKind(_) => return None,
        })
    }
}

/// The fields of an entry before its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    /// The type of the entry.
    pub kind: EntryKind,
    /// The entry's term and index.
    pub id: LogId,
    /// The log time at which the leader created the entry.
    pub time: LogTime,
}

impl EntryHeader {
    /// Appends the canonical encoding of the entry with this header and `payload` to `out`.
    ///
    /// | offset | bytes | field |
    /// |---|---|---|
    /// | 0 | 4 | length of the whole entry |
    /// | 4 | 4 | CRC-32 of all that follows |
    /// | 8 | 1 | format, 1 |
    /// | 9 | 1 | flags, 0 |
    /// | 10 | 1 | kind |
    /// | 11 | 1 | 0 |
    /// | 12 | 8 | index |
    /// | 20 | 8 | term |
    /// | 28 | 8 | log time |
    /// | 36 | | payload |
    ///
    /// # Panics
    ///
    /// If the entry would be longer than [`MAX_ENTRY_BYTES`]. The length of the payload was checked
    /// when it arrived.
    pub fn encode(&self, payload: &[u8], out: &mut BytesMut) {
        let start = out.len();
        self.encode_without_checksum(payload, out);
        write_checksum(&mut out[start..]);
    }

    /// Like [`EntryHeader::encode`], but leaves the checksum to [`write_checksum`].
    #[inline(always)]
    pub(super) fn encode_without_checksum(&self, payload: &[u8], out: &mut BytesMut) {
        let length = ENTRY_HEADER_BYTES + payload.len();
        assert!(length <= MAX_ENTRY_BYTES, "an entry of {length} bytes is too long");
        // Writing into a fixed-size array avoids a capacity check for each field.
        let mut header = [0; ENTRY_HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u32_le(length as u32);
        fields.put_u32_le(0);
        fields.put_slice(&[ENTRY_FORMAT, 0, self.kind.0, 0]);
        fields.put_u64_le(self.id.index.0);
        fields.put_u64_le(self.id.term.0);
        fields.put_u64_le(self.time.0);
        out.reserve(length);
        out.put_slice(&header);
        out.put_slice(payload);
    }
}

/// Writes the checksum into an encoded entry.
pub(super) fn write_checksum(entry: &mut [u8]) {
    let crc = crc32([&entry[CHECKSUMMED_START..]]);
    entry[4..CHECKSUMMED_START].copy_from_slice(&crc.to_le_bytes());
}

/// An error from decoding an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The bytes don't have the layout of an entry.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The checksum doesn't match: the bytes have changed since they were written.
    #[error("checksum {found:08x} found, {computed:08x} computed")]
    Checksum {
        /// The checksum stored in the entry.
        found: u32,
        /// The checksum computed from the bytes.
        computed: u32,
    },
    /// The checksum matches, but a field has a value that no version writes.
    #[error("{0}, although the checksum matches")]
    Impossible(DecodeError),
    /// A newer version wrote the entry.
    #[error("entry format {0} is newer than this program supports ({ENTRY_FORMAT}): upgrade raft")]
    Format(u8),
}

/// An encoded entry whose checksum was verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryRef<'a> {
    header: EntryHeader,
    bytes: &'a [u8],
}

impl<'a> EntryRef<'a> {
    /// Reads the entry at the start of `bytes` and verifies its checksum. Trailing bytes are
    /// ignored, and [`EntryRef::bytes`] excludes them.
    #[inline]
    pub fn read(bytes: &'a [u8]) -> Result<EntryRef<'a>, EntryError> {
        let entry = EntryRef::read_unchecked(bytes)?;
        let found = entry.checksum();
        let computed = crc32([&entry.bytes[CHECKSUMMED_START..]]);
        if found != computed {
            return Err(EntryError::Checksum { found, computed });
        }
        // The offsets are those in the table at `EntryHeader::encode`.
        let format_version = entry.bytes[8];
        if format_version > ENTRY_FORMAT {
            return Err(EntryError::Format(format_version));
        }
        for (field, offset, expected) in
            [("format", 8, ENTRY_FORMAT), ("flags", 9, 0), ("reserved", 11, 0)]
        {
            let found = u64::from(entry.bytes[offset]);
            if found != u64::from(expected) {
                return Err(EntryError::Impossible(DecodeError::Invalid { field, offset, found }));
            }
        }
        Ok(entry)
    }

    /// Returns the length and index of the entry at the start of `bytes`, if it looks like one. The
    /// entry is not verified.
    pub fn peek(bytes: &[u8]) -> Option<(usize, Index)> {
        let mut reader = ByteReader::new(bytes);
        let length = reader.u32("length").ok()? as usize;
        reader.take("checksum, format, flags and kind", 8).ok()?;
        let index = Index(reader.u64("index").ok()?);
        (ENTRY_HEADER_BYTES..=MAX_ENTRY_BYTES).contains(&length).then_some((length, index))
    }

    /// Reads the entry at the start of `bytes`, without verifying its checksum.
    #[inline(always)]
    fn read_unchecked(bytes: &'a [u8]) -> Result<EntryRef<'a>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let length = reader.u32("length")?;
        if (length as usize) < ENTRY_HEADER_BYTES {
            return Err(reader.invalid("length", 4, u64::from(length)));
        }
        if length as usize > MAX_ENTRY_BYTES {
            let (found, bound) = (u64::from(length), MAX_ENTRY_BYTES as u64);
            return Err(DecodeError::TooLarge { field: "length", offset: 0, found, bound });
        }
        ByteReader::new(bytes).take("entry", length as usize).map(EntryRef::from_encoding)
    }

    /// Wraps exactly one entry. The offsets are those in the table at [`EntryHeader::encode`].
    #[inline(always)]
    pub(super) fn from_encoding(bytes: &'a [u8]) -> EntryRef<'a> {
        let header = &bytes[..ENTRY_HEADER_BYTES];
        let u64_at = |offset: usize| LittleEndian::read_u64(&header[offset..]);
        let id = LogId { index: Index(u64_at(12)), term: Term(u64_at(20)) };
        let header = EntryHeader { kind: EntryKind(header[10]), id, time: LogTime(u64_at(28)) };
        EntryRef { header, bytes }
    }

    /// Kind, id and log time of the entry.
    #[must_use]
    pub const fn header(&self) -> EntryHeader {
        self.header
    }

    /// The entry's term and index.
    #[must_use]
    pub const fn id(&self) -> LogId {
        self.header.id
    }

    /// The type of the entry.
    #[must_use]
    pub const fn kind(&self) -> EntryKind {
        self.header.kind
    }

    /// The log time at which the leader created the entry.
    #[must_use]
    pub const fn time(&self) -> LogTime {
        self.header.time
    }

    /// The bytes after the header.
    #[inline]
    #[must_use]
    pub fn payload(&self) -> &'a [u8] {
        &self.bytes[ENTRY_HEADER_BYTES..]
    }

    /// The whole encoding, header included.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The checksum stored in the entry.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        u32::from_le_bytes([self.bytes[4], self.bytes[5], self.bytes[6], self.bytes[7]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded_entry() -> BytesMut {
        let id = LogId::new(Term(7), Index(812));
        let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(99) };
        let mut out = BytesMut::new();
        header.encode(b"payload", &mut out);
        out
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let golden = [
            43, 0, 0, 0, 0x00, 0x2f, 0x46, 0x68, 1, 0, 3, 0, 0x2c, 3, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0,
            0, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, b'p', b'a', b'y', b'l', b'o', b'a', b'd',
        ];
        assert_eq!(encoded_entry()[..], golden[..]);
    }

    #[test]
    fn entry_round_trips() {
        let mut bytes = encoded_entry();
        bytes.put_slice(b"what follows it");
        let entry = EntryRef::read(&bytes).unwrap();
        assert_eq!(entry.id(), LogId::new(Term(7), Index(812)));
        assert_eq!(entry.kind(), EntryKind::COMMAND);
        assert_eq!(entry.time(), LogTime(99));
        assert_eq!(entry.payload(), b"payload");
        assert_eq!(entry.bytes().len(), 43);
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let bytes = encoded_entry();
        for bit in 0..bytes.len() * 8 {
            let mut corrupted = bytes.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(EntryRef::read(&corrupted).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(EntryRef::read(&bytes[..length]).is_err(), "truncated to {length} bytes");
        }
    }

    #[test]
    fn newer_format_yields_format_error() {
        let mut bytes = encoded_entry();
        // Raise the format version at offset 8, then recompute the checksum.
        bytes[8] = 2;
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(EntryRef::read(&bytes), Err(EntryError::Format(2)));
    }

    #[test]
    fn invalid_header_value_is_not_reported_as_newer_format() {
        for (offset, value, field) in [(8, 0, "format"), (9, 1, "flags"), (11, 1, "reserved")] {
            let mut bytes = encoded_entry();
            bytes[offset] = value;
            let crc = crc32fast::hash(&bytes[8..]);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
            let error = DecodeError::Invalid { field, offset, found: u64::from(value) };
            assert_eq!(EntryRef::read(&bytes), Err(EntryError::Impossible(error)));
        }
    }
}
