//! A log on disk: a data directory, a copy of its `log` directory, or a single segment. Reads skip
//! corrupt entries, so every subcommand finishes with this module's integrity check.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use raft_ctl_args::GlobalArgs;
use raft_model::Index;
use raft_storage::{Corruption, Inspector, LogItem, LogView, RealDisk, StorageError, VerifyIssue};

use super::commit::CommitTracker;
use super::source::{Discontinuity, SourceItem, describe_known_commit};
use crate::codes::ErrorCode;
use crate::commands::entries::{EntryDate, NodeEntry};
use crate::error::CliError;
use crate::node_directory::data_directory;
use crate::output::{self, DIM, Output, styled};

/// The maximum number of corrupt locations that an error lists.
const MAX_LISTED_CORRUPTIONS: usize = 10;

/// How long to wait for a running node to record its last entries as committed, which usually takes
/// a tenth of this.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct LogFiles {
    pub(super) path: PathBuf,
    /// `None` for segments outside a data directory.
    pub(super) directory: Option<Inspector<RealDisk>>,
    pub(super) view: LogView<RealDisk>,
    /// Problems with the directory's identity and hard state.
    pub(super) meta_issues: Vec<VerifyIssue>,
    commit: CommitTracker,
}

impl LogFiles {
    pub(super) fn open(path: Option<&Path>, global: &GlobalArgs) -> Result<LogFiles, CliError> {
        LogFiles::from_path(data_directory(path, global)?)
    }

    pub(super) fn from_path(path: PathBuf) -> Result<LogFiles, CliError> {
        if !path.is_file() {
            return LogFiles::from_directory(path);
        }
        if path.extension().is_some_and(|extension| extension == "snap") {
            return Err(CliError::usage(format!("{} isn't a log segment", path.display()))
                .hint("`raft-ctl snapshot show` and `snapshot verify` read snapshots"));
        }
        let view = LogView::open_segment(RealDisk, &path)?;
        Ok(LogFiles::from_view(path, view))
    }

    fn from_directory(path: PathBuf) -> Result<LogFiles, CliError> {
        let directory = match Inspector::open(RealDisk, &path) {
            Err(error @ StorageError::NoDirectory { .. }) => {
                if let Some(parent) = enclosing_data_directory(&path) {
                    return LogFiles::from_directory(parent);
                }
                let view = LogView::open_segments(RealDisk, &path)?.ok_or(error)?;
                return Ok(LogFiles::from_view(path, view));
            }
            result => result?,
        };
        let meta_issues = directory.verify_metadata()?;
        let view = directory.view()?;
        let mut source =
            LogFiles { directory: Some(directory), meta_issues, ..LogFiles::from_view(path, view) };
        source.commit.record_entries([source.view.base()]);
        source.update_commit(source.is_live());
        Ok(source)
    }

    fn from_view(path: PathBuf, view: LogView<RealDisk>) -> LogFiles {
        LogFiles {
            path,
            directory: None,
            view,
            meta_issues: Vec::new(),
            commit: CommitTracker::default(),
        }
    }

    /// Reads the directory's commit index. With `should_wait`, a running node gets a moment to
    /// record the commit of the view's last entries.
    fn update_commit(&mut self, should_wait: bool) {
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

    pub(super) fn describe_commit(&self) -> String {
        match self.commit_index() {
            None => "these files don't show which entries are committed".to_owned(),
            Some(commit) => describe_known_commit(commit, self.last_index()),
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

    pub(super) fn read<E: From<CliError>>(
        &self,
        range: RangeInclusive<Index>,
        visit: &mut dyn FnMut(SourceItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.view
            .read(range, &mut |item| {
                result = match item {
                    LogItem::Entry(located) => {
                        let entry = located.entry;
                        let date =
                            EntryDate::new(entry.header(), self.view.unix_nanos(entry.header()));
                        let is_committed = entry.id().index <= self.commit.index;
                        let location = Some(located);
                        visit(SourceItem::Entry(NodeEntry { entry, date, is_committed, location }))
                    }
                    LogItem::Corrupt { first, last } => visit(SourceItem::Corrupt { first, last }),
                    LogItem::Compacted { first, last } => {
                        visit(SourceItem::Compacted { first, last })
                    }
                };
                if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .map_err(CliError::from)?;
        result
    }

    /// Takes in the entries that the node has written since.
    pub(super) fn advance(&mut self) -> Result<Option<Discontinuity>, CliError> {
        let Some(directory) = &self.directory else { return Ok(None) };
        let last_seen = self.last_index();
        let first_new = self.view.advance(directory)?;
        if first_new <= last_seen.max(self.view.base().index) {
            *self = LogFiles::from_path(self.path.clone())?;
            return Ok(Some(Discontinuity::replacing(first_new, last_seen)));
        }
        self.update_commit(self.last_index() > last_seen);
        Ok(None)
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
        let path = output::shell_quote_path(&self.path);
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

    /// Warns that the log of a running node may have grown.
    pub(super) fn warn_if_live(&self, out: &mut Output) -> Result<(), CliError> {
        if !self.is_live() || out.is_json() {
            return Ok(());
        }
        let text = "note: the node is running, so its log may have grown since";
        out.print_wrapped(&styled(DIM, text), 2)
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
