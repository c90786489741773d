//! A log reader for tools. Unlike startup recovery, it continues past corruption and works while
//! the node is running.
//!
//! The log consists of segment files, which hold *blocks* of entries. A later block can overwrite
//! earlier entries, so reading takes two passes. The first verifies all segments (`segments`,
//! `blocks`, `salvage`), and records the entries' locations (`runs`) and wall-clock times
//! ([`ClockOffsets`]). The second (`entries`) streams the requested entries.

mod blocks;
mod entries;
mod runs;
mod salvage;
mod segments;

use std::io::ErrorKind::{NotFound, UnexpectedEof};
use std::path::Path;
use std::sync::Arc;

pub use raft_model::ClockOffsets;
use raft_model::{EntryHeader, Index, LogId};

pub use self::entries::{LocatedEntry, LogItem};
use self::runs::RunIndex;
use crate::directory::layout::DirectoryLayout;
use crate::log::listing::{LogListing, SegmentFile, read_header};
use crate::log::segment::SegmentHeader;
use crate::metadata::hard_state::HardStateRecord;
use crate::metadata::lineage::durable_commit;
use crate::startup::log_recovery::{SURPLUS_NOTE, read_log};
use crate::{
    AccessMode, Corruption, DirectoryIdentity, Disk, DiskFile, Inspector, SegmentSummary,
    StorageError, TornTail, VerifyIssue,
};

/// The maximum number of attempts to read a log while the node keeps removing its files.
const MAX_READ_ATTEMPTS: usize = 100;

/// The maximum number of reads of a running node's log if each finds corruption in a different
/// place.
const MAX_CORRUPT_READS: usize = 4;

const PARTIAL_COPY_NOTE: &str =
    "only the whole directory can show that nothing is missing at the end";

/// A read-only, point-in-time view of a log.
#[derive(Debug)]
pub struct LogView<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    access: AccessMode,
    /// The hard state; `None` for segments outside a data directory.
    hard_state_record: Option<HardStateRecord>,
    segments: Vec<ViewSegment<D>>,
    runs: RunIndex,
    clock_offsets: ClockOffsets,
    /// Whether corruption precedes the next block, which may therefore build on unknown entries.
    follows_corruption: bool,
    may_have_stale_entries: bool,
    /// Whether the view is being [advanced](LogView::advance).
    is_tailing: bool,
    notes: Vec<String>,
    torn_tail: Option<TornTail>,
    corruptions: Vec<Corruption>,
}

#[derive(Debug)]
struct ViewSegment<D: Disk> {
    summary: SegmentSummary,
    header: SegmentHeader,
    /// Keeps the file readable even if the node removes it.
    pinned_file: Option<Arc<D::File>>,
}

impl<D: Disk> Inspector<D> {
    /// Reads and verifies the log. Corruption is a part of the result, not an error.
    pub fn view(&self) -> Result<LogView<D>, StorageError> {
        let mut view = retry_on_race(|| self.view_once())?;
        // Files can appear corrupt while a running node modifies them, but not in the same way
        // twice.
        for _ in 1..MAX_CORRUPT_READS {
            if !self.is_live() || view.corruptions.is_empty() {
                break;
            }
            let previous = view.corruptions;
            view = retry_on_race(|| self.view_once())?;
            if view.corruptions == previous {
                break;
            }
        }
        Ok(view)
    }

    fn view_once(&self) -> Result<LogView<D>, StorageError> {
        let view = self.view_without(&[])?;
        if view.corruptions.is_empty() {
            return Ok(view);
        }
        // Startup recovery decides whether a gap is harmless.
        let log =
            read_log(&self.disk, &self.layout, self.access_mode(), &self.hard_state_record()?)?;
        if log.surplus_segments.is_empty() {
            Ok(view)
        } else {
            self.view_without(&log.surplus_segments)
        }
    }

    fn view_without(&self, surplus: &[String]) -> Result<LogView<D>, StorageError> {
        let mut view = LogView::empty(self.disk.clone(), self.layout.clone(), self.access_mode());
        // Read the hard state first, so that the log is at least as recent as what the hard state
        // records about it.
        let record = self.hard_state_record()?;
        let committed = durable_commit(&self.disk, &self.layout, &record);
        view.hard_state_record = Some(record);
        view.add_log_directory(surplus, self.is_live())?;
        view.check_commit(committed);
        if self.is_live() {
            // On a running node, an incomplete block is just a write in progress.
            view.torn_tail = None;
        }
        Ok(view)
    }
}

impl<D: Disk> LogView<D> {
    /// Reads and verifies one segment, which may be anywhere and have any name.
    pub fn open_segment(disk: D, path: &Path) -> Result<LogView<D>, StorageError> {
        let directory = path.parent().unwrap_or(path);
        let layout =
            DirectoryLayout { log: directory.to_owned(), ..DirectoryLayout::new(directory) };
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let header = read_header(&disk, path, AccessMode::Read)?;
        let ordinal = header.map_or(0, |header| header.ordinal);
        let mut view = LogView::empty(disk, layout, AccessMode::Read);
        view.add_segments(
            &[SegmentFile { name, ordinal, first_index: Index::ZERO, header }],
            false,
        )?;
        view.notes.push(PARTIAL_COPY_NOTE.to_owned());
        Ok(view)
    }

    /// Reads and verifies a copy of the `log` directory. Returns `None` if `path` has no segments.
    pub fn open_segments(disk: D, path: &Path) -> Result<Option<LogView<D>>, StorageError> {
        let layout = DirectoryLayout { log: path.to_owned(), ..DirectoryLayout::new(path) };
        let mut view = LogView::empty(disk, layout, AccessMode::Read);
        view.add_log_directory(&[], false)?;
        view.notes.push(PARTIAL_COPY_NOTE.to_owned());
        Ok((!view.segments.is_empty() || !view.corruptions.is_empty()).then_some(view))
    }

    /// Reads all segments but the `surplus` ones.
    fn add_log_directory(&mut self, surplus: &[String], is_live: bool) -> Result<(), StorageError> {
        let mut listing = LogListing::read(&self.disk, &self.layout, self.access)?;
        let obsolete = listing.take_obsolete();
        self.add_file_notes(&listing.unknown_files, "isn't a file of the log");
        self.add_file_notes(&obsolete, "is obsolete: a later segment resets the log");
        self.add_file_notes(surplus, SURPLUS_NOTE);
        listing.segments.retain(|segment| !surplus.contains(&segment.name));
        self.add_segments(&listing.segments, is_live)?;
        self.check_last_segment(listing.segments.last());
        if self.base() != LogId::ORIGIN {
            let note = format!("the log begins after {}: a snapshot holds the rest", self.base());
            self.notes.push(note);
        }
        self.add_file_notes(
            &listing.corrupt_backups,
            "is the copy of a damaged segment, and isn't part of the log",
        );
        Ok(())
    }

    /// Reports the loss of entries that were `committed` and synced, which may look like a torn write.
    fn check_commit(&mut self, committed: LogId) {
        let Some(ViewSegment { summary, .. }) = self.segments.last() else { return };
        let last = self.run_ends().last().unwrap_or(self.base());
        if committed > last && self.corruptions.is_empty() {
            let (name, offset) = (summary.name.clone(), summary.end);
            let reason =
                format!("the log ends at entry {last}, but it had the committed entry {committed}");
            let last_lost = Some(committed.index).filter(|index| *index > last.index);
            self.torn_tail = None;
            self.add_corruption(&name, offset, reason, Some((last.index.next(), last_lost)));
        }
    }

    fn empty(disk: D, layout: DirectoryLayout, access: AccessMode) -> LogView<D> {
        LogView {
            disk,
            layout,
            access,
            hard_state_record: None,
            segments: Vec::new(),
            runs: RunIndex::default(),
            clock_offsets: ClockOffsets::default(),
            follows_corruption: false,
            may_have_stale_entries: false,
            is_tailing: false,
            notes: Vec::new(),
            torn_tail: None,
            corruptions: Vec::new(),
        }
    }

    /// Extends the view with the node's new writes. Returns the index of the first new or
    /// overwritten entry. Earlier entries can no longer be read afterwards.
    pub fn advance(&mut self, inspector: &Inspector<D>) -> Result<Index, StorageError> {
        self.runs.clear();
        let corruption_count = self.corruptions.len();
        self.hard_state_record = Some(inspector.hard_state_record()?);
        match self.add_new_blocks() {
            Ok(true) if self.corruptions.len() == corruption_count => {
                Ok(self.runs.last_unchanged.next())
            }
            Err(error) if !is_race_with_node(&error) => Err(error),
            // The node has replaced files, or some appear corrupt. Reread the entire log to find
            // out.
            _ => {
                let last_unchanged = self.runs.last_unchanged;
                *self = Inspector::open(self.disk.clone(), &self.layout.root)?.view()?;
                Ok(last_unchanged.min(self.runs.last).next())
            }
        }
    }

    /// The entry after which the log starts.
    #[must_use]
    pub const fn base(&self) -> LogId {
        self.runs.base
    }

    /// The first and last index, including corrupt entries.
    #[must_use]
    pub fn range(&self) -> Option<(Index, Index)> {
        let first = self.base().index.next();
        (first <= self.runs.last).then_some((first, self.runs.last))
    }

    /// The last readable entry of each term in each segment, in log order.
    pub fn run_ends(&self) -> impl Iterator<Item = LogId> {
        self.runs.runs_from(Index::ZERO).iter().map(|run| LogId::new(run.term, run.last))
    }

    /// The wall-clock time at which an entry was created, in nanoseconds since the Unix epoch, if
    /// the log records it.
    #[must_use]
    pub fn unix_nanos(&self, entry: EntryHeader) -> Option<u64> {
        self.clock_offsets.unix_nanos(entry)
    }

    /// The node and the cluster that have written the log.
    #[must_use]
    pub fn identity(&self) -> Option<DirectoryIdentity> {
        let identities = self.segments.iter().map(|segment| segment.header.identity);
        identities.rev().find(|identity| identity.cluster.is_some())
    }

    pub fn segments(&self) -> impl Iterator<Item = &SegmentSummary> {
        self.segments.iter().map(|segment| &segment.summary)
    }

    /// All corruption that was found, in file order.
    #[must_use]
    pub fn corruptions(&self) -> &[Corruption] {
        &self.corruptions
    }

    /// Whether lost blocks of a later leader may have replaced entries that the view still has.
    #[must_use]
    pub const fn may_have_stale_entries(&self) -> bool {
        self.may_have_stale_entries
    }

    /// The torn block that a crash has left at the end.
    #[must_use]
    pub const fn torn_tail(&self) -> Option<&TornTail> {
        self.torn_tail.as_ref()
    }

    /// All issues that were found in the log.
    pub fn issues(&self) -> impl Iterator<Item = VerifyIssue> {
        let notes = self.notes.iter().cloned().map(VerifyIssue::Note);
        let corruptions = self.corruptions.iter().cloned().map(VerifyIssue::Damage);
        notes.chain(self.torn_tail.clone().map(VerifyIssue::Torn)).chain(corruptions)
    }

    fn add_file_notes(&mut self, names: &[String], description: &str) {
        self.notes.extend(names.iter().map(|name| format!("log/{name} {description}")));
    }

    fn segment_file(
        &self,
        segment: &ViewSegment<D>,
        access: AccessMode,
    ) -> Result<Arc<D::File>, StorageError> {
        match &segment.pinned_file {
            Some(file) => Ok(Arc::clone(file)),
            None => self.open_file(&segment.summary.name, access),
        }
    }

    /// Opens a segment, whose contents then stay as they are even if the node compacts it.
    fn open_file(&self, name: &str, access: AccessMode) -> Result<Arc<D::File>, StorageError> {
        let path = self.layout.log.join(name);
        let file = self.disk.open(&path, access).map_err(StorageError::disk("open", &path))?;
        file.prevent_reuse();
        // A node renames a segment before it looks for readers, so it has yet to do so if the name
        // still exists.
        self.disk.open(&path, AccessMode::Read).map_err(StorageError::disk("open", &path))?;
        Ok(Arc::new(file))
    }
}

/// Returns whether a read may have failed because it raced with the node. The node removes
/// segments, and trims the last one at startup, which may happen after the directory was opened.
fn is_race_with_node(error: &StorageError) -> bool {
    matches!(error, StorageError::Disk { source, .. } if [NotFound, UnexpectedEof].contains(&source.kind()))
}

fn retry_on_race<T>(read: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    for _ in 1..MAX_READ_ATTEMPTS {
        match read() {
            Err(error) if is_race_with_node(&error) => {}
            result => return result,
        }
    }
    read()
}
