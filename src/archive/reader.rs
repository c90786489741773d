//! Reads and verifies the archive's log files. The archiver packs small files (*originals*) into
//! *merged* files. These are unpacked here, so callers see only the originals.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::mem;

use bytes::Bytes;
use raft_model::Index;

use super::error::{ArchiveError, FileError, FileErrorKind, FileReadResult};
use super::file_name::{FileName, hour_directory};
use super::log_file::{LogFile, LogFileError, MergedFile};
use super::target::{ArchiveTarget, PARALLEL_REQUESTS};

/// A potentially large file counts as this many small ones, which bounds the memory used for
/// read-ahead.
const LARGE_FILE_WEIGHT: usize = 4;

/// Decrypts archive files with the private keys.
pub trait Decrypt: Sync {
    /// Whether there is any private key.
    fn has_keys(&self) -> bool;

    fn decrypt(&self, name: &FileName, content: Bytes) -> FileReadResult<Bytes>;
}

type DecodedFile = (FileName, Result<LogFile, FileError>);

/// Reads log files in order, with read-ahead.
pub struct LogFileReader<'a> {
    target: &'a ArchiveTarget,
    decryptor: &'a dyn Decrypt,
    unread_names: &'a [FileName],
    prefetched: VecDeque<DecodedFile>,
    /// Files that were merged after the listing, by path. Caches the contents of the last such
    /// merged file.
    merged_cache: BTreeMap<String, Bytes>,
}

impl<'a> LogFileReader<'a> {
    pub fn new(
        target: &'a ArchiveTarget,
        decryptor: &'a dyn Decrypt,
        names: &'a [FileName],
    ) -> LogFileReader<'a> {
        LogFileReader {
            target,
            decryptor,
            unread_names: names,
            prefetched: VecDeque::new(),
            merged_cache: BTreeMap::new(),
        }
    }

    pub const fn unread_file_count(&self) -> usize {
        self.unread_names.len()
    }

    /// Returns the next original file. May skip files that have no entry after `start_index`.
    pub fn next_from(
        &mut self,
        start_index: Index,
    ) -> Result<Option<Result<LogFile, FileError>>, ArchiveError> {
        loop {
            // Where the next prefetched file starts. A file covers the entries in `(after, last]`.
            let prefetched_after = self.prefetched.front().map(|(name, _)| name.after);
            let can_skip = |name: &&FileName| {
                let is_consumed = prefetched_after.is_some()
                    && name.has_entries()
                    && name.last.index == start_index;
                name.last.index < start_index || is_consumed
            };
            let skip_count = self.unread_names.iter().take_while(can_skip).count();
            self.unread_names = &self.unread_names[skip_count..];
            // An unread file may belong between two originals of a merged one.
            let comes_first = |name: &FileName| {
                prefetched_after.is_none_or(|prefetched_after| name.after < prefetched_after)
            };
            if !self.unread_names.first().is_some_and(comes_first) {
                return Ok(self.prefetched.pop_front().map(|(_, original)| original));
            }
            self.read_ahead()?;
        }
    }

    fn read_ahead(&mut self) -> Result<(), ArchiveError> {
        let names = take_read_batch(&mut self.unread_names);
        let read = |name: &FileName| {
            let content = self.target.read(name)?;
            content.map(|content| self.unpack(name, content)).transpose()
        };
        for (name, files) in names.iter().zip(self.target.parallel_map(names, read)?) {
            match files {
                Some(files) => self.prefetched.extend(files),
                None => {
                    let file = self.find_in_merged(name)?;
                    self.prefetched.push_back((*name, file));
                }
            }
        }
        self.prefetched.make_contiguous().sort_by_key(|(name, _)| name.sort_key());
        Ok(())
    }

    fn unpack(&self, name: &FileName, content: Bytes) -> Result<Vec<DecodedFile>, ArchiveError> {
        if !MergedFile::matches_header(&content) {
            return Ok(vec![(*name, self.decode(name, content)?)]);
        }
        let merged = match decode_merged(name, &content)? {
            Ok(merged) => merged,
            Err(error) => return Ok(vec![(*name, Err(error))]),
        };
        let wrap_error = |error: FileError| FileError::new(error.kind, name, error);
        let decode = |(original, content)| {
            Ok((original, self.decode(&original, content)?.map_err(wrap_error)))
        };
        merged.originals.into_iter().map(decode).collect()
    }

    fn decode(&self, name: &FileName, content: Bytes) -> FileReadResult<LogFile> {
        if let Some(error) = FileError::packed(name, &content) {
            return Ok(Err(error));
        }
        let plaintext =
            if name.is_encrypted() { self.decryptor.decrypt(name, content)? } else { Ok(content) };
        match plaintext {
            Ok(plaintext) => decode_plaintext(name, &plaintext),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Looks for a file that was listed but no longer exists. An archiver may have merged it in the
    /// meantime.
    fn find_in_merged(&mut self, name: &FileName) -> FileReadResult<LogFile> {
        let path = name.path();
        if !self.merged_cache.contains_key(&path) {
            let names = self.target.list_files(&hour_directory(name.timestamp.wall))?;
            for candidate in names.iter().filter(|candidate| candidate.may_contain(name)) {
                let content = self.target.read(candidate)?.unwrap_or_default();
                let Ok(MergedFile { originals, .. }) = decode_merged(candidate, &content)? else {
                    continue;
                };
                self.merged_cache =
                    originals.into_iter().map(|(name, content)| (name.path(), content)).collect();
                if self.merged_cache.contains_key(&path) {
                    break;
                }
            }
        }
        match self.merged_cache.get(&path) {
            Some(content) => self.decode(name, content.clone()),
            None => Ok(Err(FileError::deleted(name))),
        }
    }
}

/// Returns the names inside a merged file, or none if it is damaged or inaccessible.
pub(super) fn read_original_names(
    target: &ArchiveTarget,
    name: &FileName,
) -> Result<Vec<FileName>, ArchiveError> {
    let content = match target.read(name) {
        Err(error) if error.is_storage_error(ErrorKind::PermissionDenied) => return Ok(Vec::new()),
        result => result?.unwrap_or_default(),
    };
    let originals = decode_merged(name, &content)?.map(|file| file.originals).unwrap_or_default();
    Ok(originals.into_iter().map(|(name, _)| name).collect())
}

/// Splits off as many leading files as may be read in parallel.
pub(super) fn take_read_batch<'a>(names: &mut &'a [FileName]) -> &'a [FileName] {
    let mut weight = 0;
    let fits = |name: &&FileName| {
        weight += read_weight(name);
        weight <= PARALLEL_REQUESTS
    };
    let count = names.iter().take_while(fits).count();
    let (batch, rest) = mem::take(names).split_at(count);
    *names = rest;
    batch
}

pub(super) const fn read_weight(name: &FileName) -> usize {
    if name.tag.is_small() { 1 } else { LARGE_FILE_WEIGHT }
}

/// Whether a log file is corrupt, as far as that shows without the private key.
pub(super) fn is_corrupt(name: &FileName, content: &Bytes) -> bool {
    if MergedFile::matches_header(content) {
        return matches!(decode_merged(name, content), Ok(Err(_)));
    }
    !name.is_encrypted() && matches!(decode_plaintext(name, content), Ok(Err(_)))
}

fn decode_plaintext(name: &FileName, content: &Bytes) -> FileReadResult<LogFile> {
    verify_decoded(name, LogFile::decode(content), |file| file.name)
}

fn decode_merged(name: &FileName, content: &Bytes) -> FileReadResult<MergedFile> {
    verify_decoded(name, MergedFile::decode(content), |file| file.name)
}

/// Verifies that a file is intact, and that its stored name matches `name`.
fn verify_decoded<T>(
    name: &FileName,
    decoded: Result<T, LogFileError>,
    stored_name: fn(&T) -> FileName,
) -> FileReadResult<T> {
    Ok(match decoded {
        Ok(file) if stored_name(&file) == *name => Ok(file),
        Ok(file) if stored_name(&file).cluster_hash != name.cluster_hash => {
            Err(FileError::foreign_cluster(name))
        }
        Ok(file) => {
            let message = format!("it has the content of {}", stored_name(&file).path());
            Err(FileError::new(FileErrorKind::Swapped, name, message))
        }
        Err(unsupported @ LogFileError::UnsupportedVersion(_)) => {
            return Err(ArchiveError::UnsupportedVersion(format!(
                "{}: {unsupported}",
                name.path()
            )));
        }
        Err(error) => Err(FileError::new(FileErrorKind::Corrupt, name, error)),
    })
}
