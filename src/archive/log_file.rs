//! The content of a log file: either entries, or other log files that were merged.

use bytes::{BufMut, Bytes};
use raft_model::{Batch, ByteReader, EntryRef, Index, MAX_ENTRY_BYTES, Malformed, PutBytes};
use raft_state::machine::checkpoint::CheckpointReport;

use super::name::{Fingerprint, Name};

const MAGIC: &[u8; 8] = b"RAFTARCH";

/// The versions of the archive's format. Each file has the lowest that can express it.
const OF_ENTRIES: u16 = 1;
const OF_MERGED_FILES: u16 = 2;

/// A file takes no further entries once it has so many bytes of them.
pub(super) const FULL_BYTES: usize = 4 << 20;

/// No file is longer, even if its last entries are the largest possible.
pub(super) const MAX_BYTES: usize = FULL_BYTES + 2 * MAX_ENTRY_BYTES;

#[derive(Debug)]
pub struct LogFile {
    /// Its own name, which gives away a file that was renamed.
    pub name: Name,
    /// The file before it and the newest base, as its writer knew them. So a missing file can be named.
    pub previous: Option<Name>,
    pub base: Option<Name>,
    /// The state hash that the leader has recorded at one of its entries.
    pub checkpoint: Option<CheckpointReport>,
    /// `None` if the cluster was idle.
    pub entries: Option<Batch>,
}

/// Log files as they were stored, so that encrypted ones can be merged without their key.
#[derive(Debug)]
pub(super) struct Merged {
    pub(super) name: Name,
    pub(super) originals: Vec<(Name, Bytes)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error(
        "it has version {0} of the archive's format, and this program reads up to {OF_MERGED_FILES}"
    )]
    Newer(u16),
    #[error("{0}")]
    Damaged(&'static str),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl LogFile {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = header(OF_ENTRIES);
        for name in [Some(self.name), self.previous, self.base] {
            let path = name.as_ref().map(Name::path).unwrap_or_default();
            out.put_short_bytes(path.as_bytes());
        }
        out.put_u64_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.index.0));
        out.put_u128_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.hash));
        if let Some(entries) = &self.entries {
            out.put_slice(&entries.bytes());
        }
        with_checksum(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<LogFile, DecodeError> {
        let mut reader = fields(bytes, OF_ENTRIES)?;
        let name = read_own_name(&mut reader)?;
        let previous = read_name(&mut reader)?;
        let base = read_name(&mut reader)?;
        let index = Index(reader.u64("index of the checkpoint")?);
        let hash = reader.u128("state hash")?;
        let checkpoint = (index > Index::ZERO).then_some(CheckpointReport { index, hash });
        let entries = read_entries(&name, bytes.slice_ref(reader.rest()))?;
        Ok(LogFile { name, previous, base, checkpoint, entries })
    }

    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.entries.iter().flat_map(Batch::iter)
    }

    /// That of the entry before its first one.
    pub(super) fn fingerprint_before(&self) -> Option<Fingerprint> {
        // A random tag of version 0.9 may look as if it had one, but then this file's own is wrong.
        let is_genuine =
            self.name.tag.fingerprint()? == self.fingerprint_of(self.name.last.index)?;
        self.previous?.tag.fingerprint().filter(|_| is_genuine)
    }

    pub(super) fn fingerprint_of(&self, index: Index) -> Option<Fingerprint> {
        self.entries.as_ref()?.entry(index).map(Fingerprint::of)
    }
}

impl Merged {
    pub(super) fn is_kind_of(bytes: &[u8]) -> bool {
        bytes.starts_with(&header(OF_MERGED_FILES))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = header(OF_MERGED_FILES);
        out.put_short_bytes(self.name.path().as_bytes());
        for (name, content) in &self.originals {
            out.put_short_bytes(name.path().as_bytes());
            out.put_long_bytes(content);
        }
        with_checksum(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Merged, DecodeError> {
        let mut reader = fields(bytes, OF_MERGED_FILES)?;
        let name = read_own_name(&mut reader)?;
        let mut originals = Vec::new();
        while reader.left() > 0 {
            let original = read_own_name(&mut reader)?;
            let content = reader.long_bytes("merged file", MAX_BYTES as u32)?;
            originals.push((original, bytes.slice_ref(content)));
        }
        Ok(Merged { name, originals })
    }
}

fn header(version: u16) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.put_u16_le(version);
    out
}

fn with_checksum(mut out: Vec<u8>) -> Vec<u8> {
    let checksum = crc32fast::hash(&out);
    out.put_u32_le(checksum);
    out
}

/// Checks header and checksum, and returns what is between them.
fn fields(bytes: &[u8], expected_version: u16) -> Result<ByteReader<'_>, DecodeError> {
    let (content, checksum) =
        bytes.split_last_chunk().ok_or(DecodeError::Damaged("it is cut off"))?;
    if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
        return Err(DecodeError::Damaged("its checksum is wrong"));
    }
    let fields = content.strip_prefix(MAGIC).ok_or(DecodeError::Damaged("it is no log file"))?;
    let mut reader = ByteReader::new(fields);
    match reader.u16("version")? {
        version if version == expected_version => Ok(reader),
        version if version > OF_MERGED_FILES => Err(DecodeError::Newer(version)),
        _ => Err(DecodeError::Damaged("it has the wrong version")),
    }
}

fn read_own_name(reader: &mut ByteReader<'_>) -> Result<Name, DecodeError> {
    read_name(reader)?.ok_or(DecodeError::Damaged("it lacks its name"))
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
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, LogTime};

    use super::*;
    use crate::Kind;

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
    fn a_merged_file_has_its_originals_unchanged_and_any_damage_is_noticed() {
        let originals = vec![(Name::example(Kind::Log, 4, 5, 1000), Bytes::from(example())); 2];
        let merged = Merged { name: Name::example(Kind::Log, 4, 5, 2000), originals };
        let bytes = merged.encode();
        assert_eq!(Merged::decode(&bytes.clone().into()).unwrap().originals, merged.originals);
        for at in 0..bytes.len() {
            assert!(Merged::decode(&bytes[..at].to_vec().into()).is_err(), "cut at {at}");
            let mut changed = bytes.clone();
            changed[at] ^= 1 << (at % 8);
            assert!(Merged::decode(&changed.clone().into()).is_err(), "changed at {at}");
            let changed = with_new_checksum(changed);
            if let Ok(file) = Merged::decode(&changed) {
                assert_eq!(file.encode(), changed);
            }
        }
    }

    #[test]
    fn a_later_version_is_not_taken_for_damage() {
        let mut bytes = example();
        bytes[MAGIC.len()] += 2;
        assert!(matches!(LogFile::decode(&with_new_checksum(bytes)), Err(DecodeError::Newer(3))));
    }
}
