//! Merges small log files, since a restore needs one round trip per file.
//!
//! The input files (*originals*) are deleted only after the merged file was read back, and a merged
//! file is never merged again. So neither a crash nor a second archiver can lose an entry: at
//! worst, two files have it.
//!
//! The target has one directory of log files per hour. A file's name states that it covers the
//! entries in `(after, last]`.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_model::log_target;

use super::Archiver;
use crate::catalog::MAX_CLOCK_SKEW;
use crate::file_name::{FileTag, hour_directory};
use crate::log_file::MergedFile;
use crate::reader::{is_corrupt, take_read_batch};
use crate::target::ListedFile;
use crate::{ArchiveError, ArchiveTarget, FileKind, FileName};

/// A file with more entry bytes isn't worth downloading and uploading again.
pub(super) const SMALL_FILE_BYTES: usize = 256 << 10;

/// A file name from version 0.9 only reveals the entry count. A file with more entries is probably
/// large.
const SMALL_FILE_ENTRIES: u64 = 1024;

/// The maximum total size of the originals in a merged file.
const MAX_MERGED_BYTES: usize = 8 << 20;

/// How many times the directory is listed while the files for one merge accumulate.
const LISTINGS_PER_MERGE: u32 = 5;

/// The delay while merging is disabled or not permitted.
const IDLE_DELAY: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct LogMerger {
    /// The full paths of the past hours' directories that are completely merged.
    finished_hours: BTreeSet<String>,
    /// The paths of the files that are skipped because they turned out to be large.
    unmergeable_paths: BTreeSet<String>,
}

impl LogMerger {
    /// Runs one merge pass. Returns the delay until the next call.
    pub(super) fn merge_next(&mut self, archiver: &Archiver) -> Result<Duration, ArchiveError> {
        if archiver.config.files_per_merge < 2 {
            return Ok(IDLE_DELAY);
        }
        match self.merge_current_and_backlog(archiver) {
            Err(error) if error.is_storage_error(ErrorKind::PermissionDenied) => {
                log::warn!(target: log_target::ARCHIVE,
                    "{error}; so files aren't merged, and a restore is slower. If that is \
                     intended, pass --merge 0"
                );
                Ok(IDLE_DELAY)
            }
            result => result,
        }
    }

    /// Merges the files of the current hour, and of the newest unfinished past hour.
    fn merge_current_and_backlog(&mut self, archiver: &Archiver) -> Result<Duration, ArchiveError> {
        let config = &archiver.config;
        let (target, state) = archiver.current_timeline();
        // Before the first audit, the expected sizes of the files are unknown.
        let Some((last_file, _)) = state.last_file.zip(state.audit) else {
            return Ok(config.shipping_interval);
        };
        let current_hour = hour_directory(last_file.timestamp.wall);
        self.merge_hour(archiver, &target, &current_hour, &last_file)?;

        let hours = target.list_hour_directories()?;
        let existing_hours: BTreeSet<String> =
            hours.iter().map(|hour| target.full_path(hour)).collect();
        self.finished_hours.retain(|hour| existing_hours.contains(hour));
        // If a clock is set back, an hour becomes current again, and later hours are past.
        self.finished_hours.remove(&target.full_path(&current_hour));
        let is_pending = |hour: &&String| {
            **hour != current_hour && !self.finished_hours.contains(&target.full_path(hour))
        };
        let Some(past_hour) = hours.iter().rfind(is_pending) else {
            let delay =
                config.shipping_interval * config.files_per_merge as u32 / LISTINGS_PER_MERGE;
            return Ok(delay.min(IDLE_DELAY));
        };
        self.merge_hour(archiver, &target, past_hour, &last_file)?;
        self.finished_hours.insert(target.full_path(past_hour));
        self.unmergeable_paths.retain(|path| !path.starts_with(past_hour));
        Ok(Duration::ZERO)
    }

    fn merge_hour(
        &mut self,
        archiver: &Archiver,
        target: &ArchiveTarget,
        hour: &str,
        last_file: &FileName,
    ) -> Result<(), ArchiveError> {
        let mut names = archiver.intact_names(&archiver.list_files(target, hour)?);
        // The newest file stays, since its name has the fingerprint (partial checksum) of the last
        // entry, which the next start needs.
        names.retain(|name| name.end_position() < last_file.end_position());
        names.retain(|name| !self.unmergeable_paths.contains(&name.path()));
        let group_size = archiver.config.files_per_merge;
        let runs = split_into_runs(&names);
        let mut groups: Vec<&[FileName]> =
            runs.iter().flat_map(|run| run.chunks(group_size)).collect();
        // In the current hour, an incomplete last group waits for more files.
        let may_grow = hour == hour_directory(last_file.timestamp.wall);
        groups.pop_if(|group| may_grow && group.len() < group_size);
        groups.retain(|group| group.len() > 1);
        groups.into_iter().try_for_each(|group| self.merge_group(archiver, target, group))
    }

    /// Merges a group into one file, or into several if the group is too large or has an
    /// unmergeable file.
    fn merge_group(
        &mut self,
        archiver: &Archiver,
        target: &ArchiveTarget,
        mut unread_names: &[FileName],
    ) -> Result<(), ArchiveError> {
        let mut originals: Vec<(FileName, Bytes)> = Vec::new();
        let mut merged_bytes = 0;
        while !unread_names.is_empty() {
            let names = take_read_batch(&mut unread_names);
            for (name, content) in
                names.iter().zip(target.parallel_map(names, |name| target.read(name))?)
            {
                // Another archiver has already merged this file.
                let Some(content) = content else { return Ok(()) };
                if !check_intact(archiver, name, &content) {
                    continue;
                }
                if content.len() > MAX_MERGED_BYTES / 2 {
                    self.unmergeable_paths.insert(name.path());
                    continue;
                }
                let is_contiguous =
                    originals.iter().any(|(earlier, _)| earlier.last.index >= name.after);
                if !is_contiguous || merged_bytes + content.len() > MAX_MERGED_BYTES {
                    replace_with_merged(archiver, target, mem::take(&mut originals))?;
                    merged_bytes = 0;
                }
                merged_bytes += content.len();
                originals.push((*name, content));
            }
        }
        replace_with_merged(archiver, target, originals)
    }
}

/// Splits a directory's small files into contiguous runs with the same encryption keys.
fn split_into_runs(names: &[FileName]) -> Vec<Vec<FileName>> {
    let after_clock_step = files_after_clock_steps(names);
    // Merged files don't end a run, so a failed merge is repeated under the same name.
    let originals = names.iter().filter(|name| !name.tag.is_merged());
    let mut runs = Vec::new();
    let mut run: Vec<FileName> = Vec::new();
    for name in originals {
        let is_candidate = is_small(name) && !after_clock_step.contains(&name);
        let precedes = |earlier: &FileName| {
            earlier.key_set == name.key_set && earlier.last.index >= name.after
        };
        if !is_candidate || !run.iter().rev().any(precedes) {
            runs.push(mem::take(&mut run));
        }
        run.extend(is_candidate.then_some(name));
    }
    runs.push(run);
    runs.retain(|run| !run.is_empty());
    runs
}

/// Returns the files whose timestamp has jumped from their predecessor's. Readers need them to detect
/// where a clock was stepped.
fn files_after_clock_steps(names: &[FileName]) -> Vec<&FileName> {
    let has_jumped = |(earlier, later): &(&FileName, &FileName)| {
        let step_back = earlier.timestamp.wall.since(later.timestamp.wall);
        let elapsed = later.timestamp.log_time_since(earlier.timestamp);
        let step_forward =
            later.timestamp.wall.since(earlier.timestamp.wall).saturating_sub(elapsed);
        earlier.last.index <= later.after && step_back.max(step_forward) > MAX_CLOCK_SKEW
    };
    let pairs = names.iter().zip(names.iter().skip(1));
    pairs.filter(has_jumped).map(|(_, later)| later).collect()
}

fn is_small(name: &FileName) -> bool {
    let has_few_entries = name.last.index.0 - name.after.0 <= SMALL_FILE_ENTRIES;
    name.kind == FileKind::Log
        && (name.tag.is_small() || name.tag.is_unclassified() && has_few_entries)
}

/// Whether the file is intact. A damaged file keeps its own name, so that the audit replaces it.
fn check_intact(archiver: &Archiver, name: &FileName, content: &Bytes) -> bool {
    if is_corrupt(name, content) {
        log::warn!(target: log_target::ARCHIVE, "{}: it is corrupt", name.path());
        archiver.lock_sizes().record_corrupt(name, archiver.io.now());
    }
    let file = ListedFile { name: *name, bytes: Some(content.len() as u64) };
    archiver.lock_sizes().find_damage(&file).is_none()
}

/// Replaces `originals` with one merged file.
fn replace_with_merged(
    archiver: &Archiver,
    target: &ArchiveTarget,
    originals: Vec<(FileName, Bytes)>,
) -> Result<(), ArchiveError> {
    let names: Vec<FileName> = originals.iter().map(|(name, _)| *name).collect();
    let [first, _, ..] = names[..] else { return Ok(()) };
    let last = names.iter().max_by_key(|name| name.end_position()).unwrap_or(&first);
    let paths: String = names.iter().map(FileName::path).collect();
    let name = FileName { after: first.after, tag: FileTag::merged(paths.as_bytes()), ..*last };
    let content = MergedFile { name, originals }.encode();
    archiver.store_file(target, &name, |write| write(&content))?;
    if target.read(&name)?.is_none_or(|stored| stored != content) {
        return Err(ArchiveError::Transient(
            "the target doesn't return a merged file as it was written",
        ));
    }
    target.delete(&names).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeySetId;

    /// A log file with the entries in `(after, last]`, stored at the time `second`.
    fn log_file(after: u64, last: u64, second: u64) -> FileName {
        FileName::example(FileKind::Log, after, last, second * 1000)
    }

    fn run_lengths(names: &[FileName]) -> Vec<usize> {
        split_into_runs(names).iter().map(Vec::len).collect()
    }

    #[test]
    fn run_includes_overlapping_and_empty_files() {
        assert_eq!(
            run_lengths(&[
                log_file(0, 5, 2),
                log_file(1, 2, 1),
                log_file(5, 5, 3),
                log_file(5, 6, 4)
            ]),
            [4]
        );
    }

    #[test]
    fn run_ends_at_hole_gap_key_change_or_clock_step() {
        let runs_around = |middle: &[FileName], second| {
            let after = [log_file(3, 4, second), log_file(4, 5, second + 1)];
            run_lengths(&[&[log_file(0, 1, 50), log_file(1, 2, 51)], middle, &after].concat())
        };
        assert_eq!(runs_around(&[log_file(2, 3, 52)], 53), [5]);
        assert_eq!(runs_around(&[], 53), [2, 2]);
        assert_eq!(
            runs_around(&[FileName { kind: FileKind::Gap, ..log_file(2, 3, 52) }], 53),
            [2, 2]
        );
        assert_eq!(
            runs_around(&[FileName { key_set: Some(KeySetId(1)), ..log_file(2, 3, 52) }], 53),
            [2, 1, 2]
        );
        assert_eq!(runs_around(&[log_file(2, 3, 10)], 11), [2, 2]);
        let mut set_forward = log_file(2, 3, 172);
        set_forward.timestamp.log_ms = 52_000;
        assert_eq!(runs_around(&[set_forward], 173), [2, 2]);
    }
}
