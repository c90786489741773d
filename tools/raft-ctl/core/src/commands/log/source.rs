//! The log that a `log` subcommand reads: a data directory, a copy of its `log` directory, or a
//! single segment. Reads skip corrupt entries, so every subcommand finishes with this module's
//! integrity check.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_args::{GlobalArgs, RestorePoint, warn_if_out_of_range};
use raft_model::{EntryHeader, EntryRef, Index};
use raft_storage::{Corruption, Inspector, LogItem, LogView, RealDisk, StorageError, VerifyIssue};
use serde::Serialize;
use serde_json::{Map, Value};

use super::commit::CommitTracker;
use crate::archive::WallTime;
use crate::codes::ErrorCode;
use crate::commands::entries::{EntryDate, EntryFilter};
use crate::context::data_directory;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, DIM, Output, WARNING_STYLE, styled};

/// The maximum number of corrupt locations that an error lists.
const MAX_LISTED_CORRUPTIONS: usize = 10;

/// How long to wait for a running node to record its last entries as committed, which usually takes
/// a tenth of this.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct LogSource {
    pub(super) path: PathBuf,
    /// `None` for segments outside a data directory.
    pub(super) directory: Option<Inspector<RealDisk>>,
    pub(super) view: LogView<RealDisk>,
    /// Problems with the directory's identity and hard state.
    pub(super) meta_issues: Vec<VerifyIssue>,
    commit: CommitTracker,
}

impl LogSource {
    pub(super) fn open(path: Option<&Path>, global: &GlobalArgs) -> Result<LogSource, CliError> {
        LogSource::from_path(data_directory(path, global)?)
    }

    pub(super) fn from_path(path: PathBuf) -> Result<LogSource, CliError> {
        if !path.is_file() {
            return LogSource::from_directory(path);
        }
        if path.extension().is_some_and(|extension| extension == "snap") {
            return Err(CliError::usage(format!("{} isn't a log segment", path.display()))
                .hint("`raft-ctl snapshot show` and `snapshot verify` read snapshots"));
        }
        let view = LogView::open_segment(RealDisk, &path)?;
        Ok(LogSource::from_view(path, view))
    }

    fn from_directory(path: PathBuf) -> Result<LogSource, CliError> {
        let directory = match Inspector::open(RealDisk, &path) {
            Err(error @ StorageError::NoDirectory { .. }) => {
                if let Some(parent) = enclosing_data_directory(&path) {
                    return LogSource::from_directory(parent);
                }
                let view = LogView::open_segments(RealDisk, &path)?.ok_or(error)?;
                return Ok(LogSource::from_view(path, view));
            }
            result => result?,
        };
        let meta_issues = directory.verify_metadata()?;
        let view = directory.view()?;
        let mut source = LogSource {
            directory: Some(directory),
            meta_issues,
            ..LogSource::from_view(path, view)
        };
        source.commit.record_entries([source.view.base()]);
        source.update_commit(source.is_live());
        Ok(source)
    }

    fn from_view(path: PathBuf, view: LogView<RealDisk>) -> LogSource {
        LogSource {
            path,
            directory: None,
            view,
            meta_issues: Vec::new(),
            commit: CommitTracker::default(),
        }
    }

    /// Reads the directory's commit index. With `should_wait`, a running node gets a moment to
    /// record the commit of the view's last entries.
    pub(super) fn update_commit(&mut self, should_wait: bool) {
        // Lost blocks may have replaced entries before the commit index.
        let directory = self.directory.as_ref().filter(|_| !self.view.may_have_stale_entries());
        let Some(directory) = directory else { return };
        self.commit.record_entries(self.view.run_ends());
        let deadline = Instant::now() + COMMIT_WAIT;
        while self.commit.index < self.last_index() {
            self.commit.record_commits(&directory.known_commits());
            if !should_wait || self.commit.index >= self.last_index() || Instant::now() >= deadline
            {
                break;
            }
            thread::sleep(COMMIT_POLL_INTERVAL);
        }
    }

    /// Returns the highest index that is known to be committed.
    pub(super) fn commit_index(&self) -> Option<u64> {
        Some(self.commit.index.0).filter(|index| *index > 0)
    }

    pub(super) fn is_committed(&self, entry: EntryRef<'_>) -> bool {
        entry.id().index <= self.commit.index
    }

    pub(super) fn describe_commit(&self) -> String {
        match self.commit_index() {
            None => "these files don't show which entries are committed".to_owned(),
            Some(index) if index < self.last_index().0 => {
                format!("committed up to entry {index}; later entries may be uncommitted")
            }
            Some(index) => format!("committed up to entry {index}, the last one"),
        }
    }

    /// Whether a running node is using the directory.
    pub(super) fn is_live(&self) -> bool {
        self.directory.as_ref().is_some_and(Inspector::is_live)
    }

    /// Returns the index of the last entry, or the base index if the log is empty.
    pub(super) fn last_index(&self) -> Index {
        self.view.range().map_or(self.view.base().index, |(_, last)| last)
    }

    pub(super) fn entry_date(&self, header: EntryHeader) -> EntryDate {
        match self.view.unix_nanos(header) {
            Some(unix_nanos) => EntryDate::WallClock(WallTime::from_nanos(unix_nanos)),
            None => EntryDate::LogTime(WallTime::from_nanos(header.time.0)),
        }
    }

    pub(super) fn read(
        &self,
        range: RangeInclusive<Index>,
        mut visit: impl FnMut(LogItem<'_>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut first_error = None;
        self.view.read(range, &mut |item| match visit(item) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                first_error = Some(error);
                ControlFlow::Break(())
            }
        })?;
        first_error.map_or(Ok(()), Err)
    }

    /// Fails if anything is corrupt.
    pub(super) fn check_integrity(&self) -> Result<(), CliError> {
        self.check_integrity_up_to(Index(u64::MAX))
    }

    /// Like `check_integrity`, but only warns about corruption after index `last`.
    pub(super) fn check_integrity_up_to(&self, last: Index) -> Result<(), CliError> {
        if let Some(torn_tail) = self.view.torn_tail() {
            let location = format!("{}: offset {:#x}", torn_tail.segment, torn_tail.offset);
            log::warn!(
                "{location}: the last block is incomplete, as after a crash, and is left out"
            );
        }
        let meta_corruptions = self.meta_issues.iter().filter_map(|issue| match issue {
            VerifyIssue::Damage(corruption) => Some(corruption),
            VerifyIssue::Torn(_) | VerifyIssue::Note(_) => None,
        });
        let corruptions: Vec<&Corruption> =
            meta_corruptions.chain(self.view.corruptions()).collect();
        if corruptions.is_empty() {
            return Ok(());
        }
        let path = output::shell_quote(self.path.as_os_str().as_encoded_bytes());
        let error =
            CliError::new(ErrorCode::Corrupt, format!("{} is damaged", self.path.display()))
                .details(
                    corruptions
                        .iter()
                        .copied()
                        .take(MAX_LISTED_CORRUPTIONS)
                        .map(describe_corruption),
                )
                .hint(format!(
                    "only intact entries were read; `raft-ctl log verify {path}` says what to do"
                ));
        if self.view.may_have_stale_entries() {
            return Err(error.detail(
                "a later leader's blocks may be lost, so the entries before them may never have been committed",
            ));
        }
        if corruptions.iter().all(|corruption| corruption.last_intact_index() >= last) {
            log::warn!("{}", error.summary());
            return Ok(());
        }
        Err(error)
    }

    /// Prints where a compacted log starts, so that an empty result isn't mistaken for "it never
    /// happened".
    pub(super) fn print_compaction_note(&self, filter: &EntryFilter) {
        let base = self.view.base().index;
        let is_search =
            !filter.filters_only_by_index() || filter.indexes != EntryFilter::ALL.indexes;
        if is_search && base > Index::ZERO && *filter.indexes.start() <= base {
            output::print_note(&format!(
                "note: this log begins with entry {}; only an archive has earlier ones",
                base.next()
            ));
        }
    }

    /// Warns about indexes that the log hasn't reached, or that may have been meant as timestamps.
    pub(super) fn warn_if_out_of_range(&self, points: [Option<RestorePoint>; 2]) {
        warn_if_out_of_range(points, self.view.base().index, self.last_index());
    }

    /// Warns that the log of a running node may have grown.
    pub(super) fn warn_if_live(&self, out: &mut Output) -> Result<(), CliError> {
        if !self.is_live() || out.is_json() {
            return Ok(());
        }
        let text = "a node uses this directory, so its log may have grown since";
        out.print_wrapped(&format!("{} {}", styled(WARNING_STYLE, "live"), styled(DIM, text)), 2)
    }
}

/// Returns the data directory whose `log` directory is `path`.
fn enclosing_data_directory(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok().filter(|path| path.ends_with("log"))?;
    path.parent().filter(|parent| Inspector::open(RealDisk, parent).is_ok()).map(Path::to_owned)
}

fn describe_corruption(corruption: &Corruption) -> String {
    let entries = match corruption.entries {
        Some((first, Some(last))) if first == last => format!(", at entry {first}"),
        Some((first, Some(last))) => format!(", among entries {first}..{last}"),
        Some((first, None)) => format!(", from entry {first} on"),
        None => String::new(),
    };
    format!(
        "{}: offset {:#x}{entries}: {}",
        corruption.file.display(),
        corruption.offset,
        corruption.what
    )
}

/// Prints a command's JSON result. If `outcome` is an error, the error's fields are merged into the
/// same object.
pub(super) fn print_json_result(
    object: &impl Serialize,
    outcome: Result<Exit, CliError>,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let error = match outcome {
        Ok(exit) => return out.print_json(object).map(|()| exit),
        Err(error) => error,
    };
    let mut fields: Map<String, Value> =
        serde_json::from_str(&error.to_json()).expect("an error serializes to a JSON object");
    if let Ok(Value::Object(result_fields)) = serde_json::to_value(object) {
        fields.extend(result_fields);
    }
    out.print_json(&fields)?;
    let as_json = false;
    error.report(as_json);
    Ok(error.exit_code())
}
