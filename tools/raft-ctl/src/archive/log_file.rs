//! The content of a log file.

use bytes::{BufMut, Bytes};
use raft_node::kv::CheckpointReport;
use raft_node::model::{Batch, ByteReader, Index, MAX_ENTRY_BYTES, Malformed, PutBytes};

use super::name::Name;

const MAGIC: &[u8; 8] = b"RAFTARCH";

/// The version of the archive's format.
const VERSION: u16 = 1;

/// A file takes no further entries once it has so many bytes of them.
pub(crate) const FULL_BYTES: usize = 4 << 20;

/// No file is longer, even if its last entries are the largest possible.
pub(super) const MAX_BYTES: usize = FULL_BYTES + 2 * MAX_ENTRY_BYTES;

#[derive(Debug)]
pub(crate) struct LogFile {
    /// Its own name, which gives away a file that was renamed.
    pub(crate) name: Name,
    /// The file before it and the newest base, as its writer knew them. So a missing file can be named.
    pub(crate) previous: Option<Name>,
    pub(crate) base: Option<Name>,
    /// The state hash that the leader has recorded at one of its entries.
    pub(crate) checkpoint: Option<CheckpointReport>,
    /// `None` if the cluster was idle.
    pub(crate) entries: Option<Batch>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("it has version {0} of the archive's format, and this program reads up to {VERSION}")]
    Newer(u16),
    #[error("{0}")]
    Damaged(&'static str),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl LogFile {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u16_le(VERSION);
        for name in [Some(self.name), self.previous, self.base] {
            let path = name.as_ref().map(Name::path).unwrap_or_default();
            out.put_short_bytes(path.as_bytes());
        }
        out.put_u64_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.index.0));
        out.put_u128_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.hash));
        if let Some(entries) = &self.entries {
            out.put_slice(&entries.bytes());
        }
        let checksum = crc32fast::hash(&out);
        out.put_u32_le(checksum);
        out
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<LogFile, DecodeError> {
        let (content, checksum) =
            bytes.split_last_chunk().ok_or(DecodeError::Damaged("it is cut off"))?;
        if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
            return Err(DecodeError::Damaged("its checksum is wrong"));
        }
        let fields =
            content.strip_prefix(MAGIC).ok_or(DecodeError::Damaged("it is no log file"))?;
        let mut reader = ByteReader::new(fields);
        let version = reader.u16("version")?;
        if version > VERSION {
            return Err(DecodeError::Newer(version));
        }
        let name = read_name(&mut reader)?.ok_or(DecodeError::Damaged("it lacks its name"))?;
        let previous = read_name(&mut reader)?;
        let base = read_name(&mut reader)?;
        let index = Index(reader.u64("index of the checkpoint")?);
        let hash = reader.u128("state hash")?;
        let checkpoint = (index > Index::ZERO).then_some(CheckpointReport { index, hash });
        let entries = read_entries(&name, bytes.slice_ref(reader.rest()))?;
        Ok(LogFile { name, previous, base, checkpoint, entries })
    }
}

fn read_name(reader: &mut ByteReader<'_>) -> Result<Option<Name>, Malformed> {
    reader.short_text("name", u8::MAX).map(Name::parse)
}

fn read_entries(name: &Name, bytes: Bytes) -> Result<Option<Batch>, DecodeError> {
    if bytes.is_empty() && name.after == name.last.index {
        return Ok(None);
    }
    let is_named =
        |batch: &Batch| batch.first().index == name.after.next() && batch.last() == name.last;
    match Batch::parse(bytes) {
        Ok(batch) if is_named(&batch) => Ok(Some(batch)),
        _ => Err(DecodeError::Damaged("its entries aren't those in its name")),
    }
}

#[cfg(test)]
mod tests {
    use raft_node::model::{BatchBuilder, EntryHeader, EntryKind, LogTime};

    use super::*;
    use crate::archive::Kind;

    fn example() -> Vec<u8> {
        let name = Name::example(Kind::Log, 4, 5, 1000);
        let mut entries = BatchBuilder::default();
        entries
            .push(EntryHeader { kind: EntryKind::COMMAND, id: name.last, time: LogTime(1) }, b"x");
        let base = Some(Name::example(Kind::Base, 3, 3, 900));
        let checkpoint = Some(CheckpointReport { index: Index(5), hash: 77 });
        LogFile { name, previous: None, base, checkpoint, entries: entries.take() }.encode()
    }

    fn with_new_checksum(mut bytes: Vec<u8>) -> Bytes {
        let (content, checksum) = bytes.split_last_chunk_mut().unwrap();
        *checksum = crc32fast::hash(content).to_le_bytes();
        bytes.into()
    }

    #[test]
    fn a_file_is_read_as_it_was_written_and_any_damage_is_noticed() {
        let bytes = example();
        assert_eq!(LogFile::decode(&bytes.clone().into()).unwrap().encode(), bytes);
        for at in 0..bytes.len() {
            assert!(LogFile::decode(&bytes[..at].to_vec().into()).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                let error = LogFile::decode(&changed.clone().into()).unwrap_err();
                assert!(matches!(error, DecodeError::Damaged(_)), "{at}: {error}");
                // A replay relies on this, whatever the checksum says.
                if let Ok(file) = LogFile::decode(&with_new_checksum(changed)) {
                    assert_eq!(file.entries.unwrap().first().index, file.name.after.next());
                }
            }
        }
    }

    #[test]
    fn a_later_version_is_not_taken_for_damage() {
        let mut bytes = example();
        bytes[MAGIC.len()] += 1;
        assert!(matches!(LogFile::decode(&with_new_checksum(bytes)), Err(DecodeError::Newer(2))));
    }
}
