//! The encoding of the log files in an archive. A file contains either entries, or other log files
//! that were merged into it. Its name says that it covers the entries in `(after, last]`.

use bytes::{BufMut, Bytes};
use raft_model::{Batch, ByteReader, DecodeError, EntryRef, Index, MAX_ENTRY_BYTES, PutBytes};
use raft_state::machine::checkpoint::CheckpointReport;

use super::file_name::{EntryFingerprint, FileName};

const MAGIC: &[u8; 8] = b"RAFTARCH";

/// The archive format versions. Each file uses the lowest version that can represent it.
const VERSION_ENTRIES: u16 = 1;
const VERSION_MERGED: u16 = 2;

/// No more entries are added to a file once its entries reach this size.
pub(super) const TARGET_FILE_BYTES: usize = 4 << 20;

/// An upper bound on the file size, even if the last entries have the maximum size.
pub(super) const MAX_FILE_BYTES: usize = TARGET_FILE_BYTES + 2 * MAX_ENTRY_BYTES;

/// The size of a file without its paths and entries: magic, version, the lengths of three paths, the
/// checkpoint and the checksum.
pub(super) const MIN_OVERHEAD_BYTES: usize = MAGIC.len() + 2 + 3 + 24 + 4;

#[derive(Debug)]
pub struct LogFile {
    /// The file's own name, stored to detect a renamed file.
    pub name: FileName,
    /// The previous file and the newest full backup, as the writer knew them. They allow a missing
    /// file to be reported by name.
    pub previous_file: Option<FileName>,
    pub full_backup: Option<FileName>,
    /// The state hash that the leader recorded at one of this file's entries.
    pub checkpoint: Option<CheckpointReport>,
    /// `None` if the cluster was idle.
    pub entries: Option<Batch>,
}

/// A container of log files in their stored form, so that encrypted files can be merged without the
/// private key.
#[derive(Debug)]
pub(super) struct MergedFile {
    pub(super) name: FileName,
    pub(super) originals: Vec<(FileName, Bytes)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LogFileError {
    #[error(
        "it has version {0} of the archive's format, and this program reads up to {VERSION_MERGED}"
    )]
    UnsupportedVersion(u16),
    #[error("{0}")]
    Corrupt(&'static str),
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

impl LogFile {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = encode_header(VERSION_ENTRIES);
        for name in [Some(self.name), self.previous_file, self.full_backup] {
            let path = name.as_ref().map(FileName::path).unwrap_or_default();
            out.put_short_bytes(path.as_bytes());
        }
        out.put_u64_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.index.0));
        out.put_u128_le(self.checkpoint.map_or(0, |checkpoint| checkpoint.hash));
        if let Some(entries) = &self.entries {
            out.put_slice(&entries.bytes());
        }
        append_checksum(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<LogFile, LogFileError> {
        let mut reader = open_body(bytes, VERSION_ENTRIES)?;
        let name = read_required_name(&mut reader)?;
        let previous_file = read_name(&mut reader)?;
        let full_backup = read_name(&mut reader)?;
        let index = Index(reader.u64("index of the checkpoint")?);
        let hash = reader.u128("state hash")?;
        let checkpoint = (index > Index::ZERO).then_some(CheckpointReport { index, hash });
        let entries = read_entries(&name, bytes.slice_ref(reader.rest()))?;
        Ok(LogFile { name, previous_file, full_backup, checkpoint, entries })
    }

    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.entries.iter().flat_map(Batch::iter)
    }

    /// Returns the fingerprint (part of the checksum) of the entry that precedes this file, from
    /// the tag in the previous file's name.
    pub(super) fn previous_fingerprint(&self) -> Option<EntryFingerprint> {
        // A random tag from version 0.9 may look like a fingerprint. If that version wrote this
        // file, its own tag is random too, and doesn't match its last entry.
        let is_genuine =
            self.name.tag.fingerprint()? == self.fingerprint_at(self.name.last.index)?;
        self.previous_file?.tag.fingerprint().filter(|_| is_genuine)
    }

    pub(super) fn fingerprint_at(&self, index: Index) -> Option<EntryFingerprint> {
        self.entries.as_ref()?.entry(index).map(EntryFingerprint::from_entry)
    }
}

impl MergedFile {
    pub(super) fn matches_header(bytes: &[u8]) -> bool {
        bytes.starts_with(&encode_header(VERSION_MERGED))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = encode_header(VERSION_MERGED);
        out.put_short_bytes(self.name.path().as_bytes());
        for (name, content) in &self.originals {
            out.put_short_bytes(name.path().as_bytes());
            out.put_long_bytes(content);
        }
        append_checksum(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<MergedFile, LogFileError> {
        let mut reader = open_body(bytes, VERSION_MERGED)?;
        let name = read_required_name(&mut reader)?;
        let mut originals = Vec::new();
        while reader.remaining() > 0 {
            let original = read_required_name(&mut reader)?;
            let content = reader.long_bytes("merged file", MAX_FILE_BYTES as u32)?;
            originals.push((original, bytes.slice_ref(content)));
        }
        Ok(MergedFile { name, originals })
    }
}

fn encode_header(version: u16) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.put_u16_le(version);
    out
}

pub(super) fn append_checksum(mut out: Vec<u8>) -> Vec<u8> {
    let checksum = crc32fast::hash(&out);
    out.put_u32_le(checksum);
    out
}

/// Verifies the header and the checksum, and returns a reader for the bytes between them.
fn open_body(bytes: &[u8], expected_version: u16) -> Result<ByteReader<'_>, LogFileError> {
    let (content, checksum) =
        bytes.split_last_chunk().ok_or(LogFileError::Corrupt("it is truncated"))?;
    if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
        return Err(LogFileError::Corrupt("its checksum is wrong"));
    }
    let body = content.strip_prefix(MAGIC).ok_or(LogFileError::Corrupt("it isn't a log file"))?;
    let mut reader = ByteReader::new(body);
    match reader.u16("version")? {
        version if version == expected_version => Ok(reader),
        version if version > VERSION_MERGED => Err(LogFileError::UnsupportedVersion(version)),
        _ => Err(LogFileError::Corrupt("it has the wrong version")),
    }
}

fn read_required_name(reader: &mut ByteReader<'_>) -> Result<FileName, LogFileError> {
    read_name(reader)?.ok_or(LogFileError::Corrupt("it lacks its name"))
}

fn read_name(reader: &mut ByteReader<'_>) -> Result<Option<FileName>, DecodeError> {
    reader.short_text("name", u8::MAX).map(FileName::parse)
}

fn read_entries(name: &FileName, bytes: Bytes) -> Result<Option<Batch>, LogFileError> {
    if bytes.is_empty() && name.after == name.last.index {
        return Ok(None);
    }
    let matches_name =
        |batch: &Batch| batch.first().index == name.after.next() && batch.last() == name.last;
    match Batch::parse(bytes) {
        Ok(batch) if matches_name(&batch) => Ok(Some(batch)),
        _ => Err(LogFileError::Corrupt("its entries don't match its name")),
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, LogTime};

    use super::*;
    use crate::FileKind;

    fn example_file() -> Vec<u8> {
        let name = FileName::example(FileKind::Log, 4, 5, 1000);
        let mut entries = BatchBuilder::default();
        entries
            .push(EntryHeader { kind: EntryKind::COMMAND, id: name.last, time: LogTime(1) }, b"x");
        let full_backup = Some(FileName::example(FileKind::FullBackup, 3, 3, 900));
        let checkpoint = Some(CheckpointReport { index: Index(5), hash: 77 });
        LogFile { name, previous_file: None, full_backup, checkpoint, entries: entries.take() }
            .encode()
    }

    fn with_new_checksum(mut bytes: Vec<u8>) -> Bytes {
        let (content, checksum) = bytes.split_last_chunk_mut().unwrap();
        *checksum = crc32fast::hash(content).to_le_bytes();
        bytes.into()
    }

    #[test]
    fn log_file_round_trips_and_detects_corruption() {
        let bytes = example_file();
        assert_eq!(LogFile::decode(&bytes.clone().into()).unwrap().encode(), bytes);
        for offset in 0..bytes.len() {
            assert!(
                LogFile::decode(&bytes[..offset].to_vec().into()).is_err(),
                "truncated at {offset}"
            );
            for bit in 0..8 {
                let mut corrupted = bytes.clone();
                corrupted[offset] ^= 1 << bit;
                let error = LogFile::decode(&corrupted.clone().into()).unwrap_err();
                assert!(matches!(error, LogFileError::Corrupt(_)), "{offset}: {error}");
                // Replay relies on this, even for a corrupt file with a valid checksum.
                if let Ok(file) = LogFile::decode(&with_new_checksum(corrupted)) {
                    assert_eq!(file.entries.unwrap().first().index, file.name.after.next());
                }
            }
        }
    }

    #[test]
    fn merged_file_round_trips_and_detects_corruption() {
        let originals =
            vec![(FileName::example(FileKind::Log, 4, 5, 1000), Bytes::from(example_file())); 2];
        let merged = MergedFile { name: FileName::example(FileKind::Log, 4, 5, 2000), originals };
        let bytes = merged.encode();
        assert_eq!(MergedFile::decode(&bytes.clone().into()).unwrap().originals, merged.originals);
        for offset in 0..bytes.len() {
            assert!(
                MergedFile::decode(&bytes[..offset].to_vec().into()).is_err(),
                "truncated at {offset}"
            );
            let mut corrupted = bytes.clone();
            corrupted[offset] ^= 1 << (offset % 8);
            assert!(MergedFile::decode(&corrupted.clone().into()).is_err(), "changed at {offset}");
            let corrupted = with_new_checksum(corrupted);
            if let Ok(file) = MergedFile::decode(&corrupted) {
                assert_eq!(file.encode(), corrupted);
            }
        }
    }

    #[test]
    fn newer_version_is_not_reported_as_corruption() {
        let mut bytes = example_file();
        bytes[MAGIC.len()] += 2;
        assert!(matches!(
            LogFile::decode(&with_new_checksum(bytes)),
            Err(LogFileError::UnsupportedVersion(3))
        ));
    }
}
