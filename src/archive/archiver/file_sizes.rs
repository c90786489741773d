//! Detects damaged files by the sizes in a listing, which needs no download and no private key.
//!
//! The archiver remembers the size of each file that it stores. Names have no room for it, so it
//! passes the sizes on to other archivers, and to its next start, in one file of the archive. That
//! file is only a cache: without it, the archiver takes the first plausible size that it sees.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::mem;

use bytes::BufMut;
use raft_model::{ByteReader, ENTRY_HEADER_BYTES, Hash128, Time, log_target};

use super::Archiver;
use crate::log_file::{MIN_OVERHEAD_BYTES, append_checksum};
use crate::reader::{is_corrupt, take_read_batch};
use crate::target::ListedFile;
use crate::{ArchiveError, ArchiveTarget, FileKind, FileName};

/// Less than age adds to any file: a header with one recipient, a nonce and a tag.
const MIN_ENCRYPTION_BYTES: u64 = 190;

/// The expected size of a file whose content is known to be corrupt. No listing satisfies it.
const CORRUPT: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct FileSizes {
    /// The expected sizes and when they were recorded, by the hash of the file's path.
    expected: BTreeMap<u64, (u64, Time)>,
    has_unsaved_changes: bool,
}

impl FileSizes {
    pub(super) fn record(&mut self, name: &FileName, bytes: u64, now: Time) {
        self.expected.insert(path_hash(name), (bytes, now));
        self.has_unsaved_changes = true;
    }

    fn record_if_unknown(&mut self, name: &FileName, bytes: u64, now: Time) {
        if !self.is_known(name) {
            self.record(name, bytes, now);
        }
    }

    pub(super) fn record_corrupt(&mut self, name: &FileName, now: Time) {
        self.record(name, CORRUPT, now);
    }

    /// Returns what is wrong with a file. A larger size is no damage: another archiver may have
    /// stored the same name, and encryption varies in length.
    pub(super) fn find_damage(&self, file: &ListedFile) -> Option<String> {
        let Some(bytes) = file.bytes else {
            return file.name.kind.has_content().then(|| "this user may not read it".to_owned());
        };
        match self.expected.get(&path_hash(&file.name)) {
            _ if bytes < min_bytes(&file.name) => Some(format!("it is truncated to {bytes} bytes")),
            Some((CORRUPT, _)) => Some("it is corrupt".to_owned()),
            Some((expected, _)) if bytes < *expected => {
                Some(format!("it is truncated to {bytes} of {expected} bytes"))
            }
            _ => None,
        }
    }

    /// Forgets the files that were recorded before a listing started, and aren't in it.
    pub(super) fn retain_listed(&mut self, files: &[ListedFile], started_at: Time) {
        let listed: BTreeSet<u64> = files.iter().map(|file| path_hash(&file.name)).collect();
        self.expected.retain(|hash, (_, at)| *at >= started_at || listed.contains(hash));
    }

    fn is_known(&self, name: &FileName) -> bool {
        !name.kind.has_content() || self.expected.contains_key(&path_hash(name))
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (hash, (bytes, _)) in &self.expected {
            out.put_u64_le(*hash);
            out.put_u64_le(*bytes);
        }
        append_checksum(out)
    }

    /// Adds the unknown files from the output of `encode`, unless that is corrupt.
    fn merge_encoded(&mut self, encoded: &[u8], now: Time) {
        let Some((content, checksum)) = encoded.split_last_chunk() else { return };
        if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
            return;
        }
        let mut reader = ByteReader::new(content);
        while let (Ok(hash), Ok(bytes)) = (reader.u64("path hash"), reader.u64("size")) {
            self.expected.entry(hash).or_insert((bytes, now));
        }
    }
}

/// Determines the expected sizes of the files that other processes have stored.
pub(super) fn learn(archiver: &Archiver, target: &ArchiveTarget, files: &[ListedFile]) {
    let unknown_names = || {
        let sizes = archiver.lock_sizes();
        Vec::from_iter(files.iter().map(|file| file.name).filter(|name| !sizes.is_known(name)))
    };
    if unknown_names().is_empty() {
        return;
    }
    match target.read_sizes() {
        Ok(saved) => archiver.lock_sizes().merge_encoded(&saved, archiver.io.now()),
        Err(error) => warn_about_cache(&error),
    }
    // An archiver that was stopped hasn't saved the sizes of its last files, so read those.
    let mut names = unknown_names();
    names.retain(|name| {
        name.kind == FileKind::Log && (name.tag.is_merged() || !name.is_encrypted())
    });
    names.sort_by_key(|name| std::cmp::Reverse(name.sort_key()));
    let result = target.parallel_map(take_read_batch(&mut &names[..]), |name| {
        if target.read(name)?.is_some_and(|content| is_corrupt(name, &content)) {
            archiver.lock_sizes().record_corrupt(name, archiver.io.now());
        }
        Ok(())
    });
    if let Err(error) = result {
        warn_about_cache(&error);
    }
    let mut sizes = archiver.lock_sizes();
    for (name, bytes) in files.iter().filter_map(|file| Some((&file.name, file.bytes?))) {
        sizes.record_if_unknown(name, bytes, archiver.io.now());
    }
}

/// Writes the sizes to the archive, if they have changed.
pub(super) fn save(archiver: &Archiver) {
    if !mem::take(&mut archiver.lock_sizes().has_unsaved_changes) {
        return;
    }
    let content = archiver.lock_sizes().encode();
    if let Err(error) = archiver.archive.write_sizes(&content) {
        archiver.lock_sizes().has_unsaved_changes = true;
        warn_about_cache(&error);
    }
}

/// A policy may forbid reading or overwriting on purpose, so that isn't worth a warning.
fn warn_about_cache(error: &ArchiveError) {
    if !error.is_storage_error(ErrorKind::PermissionDenied) {
        log::warn!(target: log_target::ARCHIVE, "{error}; so a truncated file may go unnoticed");
    }
}

fn path_hash(name: &FileName) -> u64 {
    Hash128::new().bytes(name.path().as_bytes()).finish() as u64
}

/// Returns a lower bound for the size of an intact file.
fn min_bytes(name: &FileName) -> u64 {
    let plaintext_bytes = match name.kind {
        FileKind::Log => (name.last.index.0 - name.after.0)
            .saturating_mul(ENTRY_HEADER_BYTES as u64)
            .saturating_add((MIN_OVERHEAD_BYTES + name.path().len()) as u64),
        FileKind::FullBackup => 1,
        FileKind::Gap | FileKind::Horizon | FileKind::Overdue | FileKind::Replaced => return 0,
    };
    plaintext_bytes.saturating_add(if name.is_encrypted() { MIN_ENCRYPTION_BYTES } else { 0 })
}
