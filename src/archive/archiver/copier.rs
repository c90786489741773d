//! Copies entries from the leader into archive log files, and writes gap markers for entries that
//! it has to skip.
//!
//! A file's name has a *fingerprint* (part of the checksum) of its last entry, by which a rollback
//! of all nodes is detected later.

use raft_model::{Batch, Index};

use super::environment::{ArchiverEvent, LogHead};
use super::merge::SMALL_FILE_BYTES;
use super::source::LogSource;
use super::{Archiver, dating};
use crate::file_name::{EntryFingerprint, FileTag};
use crate::log_dates::clock_offset;
use crate::{ArchiveError, ArchiveTarget, DualTimestamp, FileKind, FileName, LogFile};

/// Copies entries from one leader to one timeline (see `timeline.rs`).
pub(super) struct LogCopier<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) target: ArchiveTarget,
    pub(super) source: LogSource,
}

impl LogCopier<'_> {
    /// Stores the entries after `last_file`, up to the head of the leader's log. Returns the number
    /// of bytes written.
    pub(super) fn catch_up(&mut self, mut last_file: FileName) -> Result<usize, ArchiveError> {
        let LogHead { last, last_time, timestamp, .. } = self.source.head;
        let mut total_bytes = 0;
        loop {
            let (name, file_bytes) = self.copy_one_file(last_file, last.index, timestamp)?;
            self.archiver.lock_state().record_stored_file(name, file_bytes);
            last_file = name;
            total_bytes += file_bytes;
            if last_file.last == last {
                return Ok(total_bytes);
            }
            // The nodes may have been rolled back during a slow upload.
            self.source.confirm_entry(last, last_time)?;
        }
    }

    /// Stores an empty log file after `last_file`, to record that the cluster was idle. Returns its
    /// size.
    pub(super) fn store_idle_file(
        &self,
        last_file: FileName,
        fingerprint: Option<EntryFingerprint>,
    ) -> Result<usize, ArchiveError> {
        let timestamp = dating::current_date(self.archiver, &self.source);
        dating::record_head_date(self.archiver, &self.source, timestamp, true);
        let (name, file_bytes) = self.store_log_file(last_file, None, timestamp, fingerprint)?;
        self.archiver.lock_state().record_stored_file(name, file_bytes);
        Ok(file_bytes)
    }

    /// Stores a gap marker so that the archive continues at the log head, because it is new or
    /// can't get the earlier entries.
    pub(super) fn skip_to_head(&mut self, last_file: Option<FileName>) -> Result<(), ArchiveError> {
        let LogHead { last, last_time, timestamp, .. } = self.source.head;
        let (fingerprint, offset) = self.source.confirm_entry(last, last_time)?;
        let tag = FileTag::standalone(fingerprint);
        let moment = (last.term, timestamp.log_time());
        let timestamp = dating::timestamp_at(self.archiver, &self.source, moment, offset, None);
        let after = last_file.map_or(Index::ZERO, |last_file| last_file.last.index);
        let gap = self.archiver.file_name(FileKind::Gap, after, last, timestamp, tag);
        self.archiver.store_file(&self.target, &gap, |_| Ok(()))?;
        if let Some(last_file) = last_file {
            let from = last_file.timestamp.wall;
            self.archiver.io.emit_event(ArchiverEvent::Gap {
                first: after.next(),
                last: last.index,
                from,
            });
        }
        let mut state = self.archiver.lock_state();
        state.last_file = Some(gap);
        state.require_backup_from(last.index);
        Ok(())
    }

    /// Stores the file that follows `previous`, with entries up to at most `last`. In a log without
    /// dates, their timestamp is derived from the later `reference_time`. Returns the file's name
    /// and size.
    pub(super) fn copy_one_file(
        &mut self,
        previous: FileName,
        last: Index,
        reference_time: DualTimestamp,
    ) -> Result<(FileName, usize), ArchiveError> {
        let entries =
            dating::truncate_at_new_offset(self.source.fetch_entries(previous.last, last)?);
        let entry = entries.entry(entries.last().index).expect("a batch has its last entry");
        let fingerprint = EntryFingerprint::from_entry(entry);
        let is_latest = entry.id() == self.source.head.last;
        let log_time = if is_latest { reference_time.log_time() } else { entry.time() };
        let LogCopier { archiver, target, source } = &*self;
        let offset = entries.iter().filter_map(clock_offset).last();
        dating::mark_clock_step(archiver, target, source, &previous, &entries)?;
        let moment = (entry.id().term, log_time);
        let timestamp = dating::timestamp_at(archiver, source, moment, offset, Some(previous));
        if is_latest {
            let date = timestamp.at_log_time(source.head.timestamp.log_time());
            dating::record_head_date(archiver, source, date, offset.is_none());
        }
        self.store_log_file(previous, Some(entries), timestamp, Some(fingerprint))
    }

    fn store_log_file(
        &self,
        previous: FileName,
        entries: Option<Batch>,
        timestamp: DualTimestamp,
        fingerprint: Option<EntryFingerprint>,
    ) -> Result<(FileName, usize), ArchiveError> {
        let after = previous.last.index;
        let last = entries.as_ref().map_or(previous.last, Batch::last);
        let is_small = entries.as_ref().map_or(0, Batch::bytes_len) < SMALL_FILE_BYTES;
        // The tag marks whether the file may be merged later. A standalone file never is.
        let tag =
            if is_small { FileTag::small(fingerprint) } else { FileTag::standalone(fingerprint) };
        let name = self.archiver.file_name(FileKind::Log, after, last, timestamp, tag);
        // If the leader's state hash is for an entry in this file, store it for verifying a
        // restore.
        let checkpoint = self.source.head.checkpoint;
        let checkpoint =
            (after.next()..=last.index).contains(&checkpoint.index).then_some(checkpoint);
        let full_backup = self.archiver.state().audit.and_then(|audit| audit.full_backup);
        let content =
            LogFile { name, previous_file: Some(previous), full_backup, checkpoint, entries }
                .encode();
        self.archiver.store_file(&self.target, &name, |write| write(&content))?;
        Ok((name, content.len()))
    }
}
