//! The reader of a log for tools. Unlike a start, it goes on after damage, and the node may be running.
//!
//! A later block can replace earlier entries, so reading takes two passes. The first verifies all
//! segments (`segments`, `blocks`, `salvage`), and notes where the entries are (`runs`) and how they are
//! dated (`dates`). The second (`entries`) streams those that a caller wants.

mod blocks;
mod clock_offsets;
mod entries;
mod runs;
mod salvage;
mod segments;

use std::io::ErrorKind::{NotFound, UnexpectedEof};
use std::path::Path;
use std::sync::Arc;

use raft_model::{EntryHeader, Index, LogId};

pub use self::clock_offsets::ClockOffsets;
pub use self::entries::{LocatedEntry, LogItem};
use self::runs::RunIndex;
use super::hard_state::HardStateRecord;
use super::layout::DirectoryLayout;
use super::listing::{LogListing, SegmentFile, read_header};
use super::segment::SegmentHeader;
use super::{
    AccessMode, Corruption, DirectoryIdentity, Disk, Inspector, SegmentSummary, StorageError,
    TornTail, VerifyIssue,
};

/// How often a log is read while its node keeps removing the files.
const MAX_ATTEMPTS: usize = 100;

/// How often the log of a running node is read if the damage is in another place each time.
const MAX_CORRUPT_READS: usize = 4;

/// A log as it was at one moment.
#[derive(Debug)]
pub struct LogView<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    access: AccessMode,
    /// The hard state; `None` for a single segment.
    hard_state_record: Option<HardStateRecord>,
    segments: Vec<ViewSegment<D>>,
    runs: RunIndex,
    clock_offsets: ClockOffsets,
    /// Whether damage precedes the next block, so that this may build on unknown entries.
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
    /// An open file can still be read when the node has removed it.
    pinned_file: Option<Arc<D::File>>,
}

impl<D: Disk> Inspector<D> {
    /// Reads and verifies the log. Damage is a part of the result, not an error.
    pub fn view(&self) -> Result<LogView<D>, StorageError> {
        let mut view = retry_on_race(|| self.view_once())?;
        // The files of a running node can seem damaged while it changes them, but not twice alike.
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
        let mut view = LogView::empty(self.disk.clone(), self.layout.clone(), self.access_mode());
        // The hard state is read first: what it says about the log held when it was written.
        view.hard_state_record = Some(self.hard_state_record()?);
        let mut listing = LogListing::read(&self.disk, &self.layout, self.access_mode())?;
        let obsolete = listing.take_obsolete();
        view.add_file_notes(&listing.unknown_files, "isn't a file of the log");
        view.add_file_notes(&obsolete, "is void: a later segment begins the log anew");
        view.add_segments(&listing.segments, self.is_live())?;
        view.check_last_segment(listing.segments.last());
        if view.base() != LogId::ORIGIN {
            let note = format!("the log begins after {}: a snapshot holds the rest", view.base());
            view.notes.push(note);
        }
        view.add_file_notes(
            &listing.corrupt_backups,
            "is the copy of a damaged segment; it doesn't count",
        );
        if self.is_live() {
            // It is a write in progress.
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
        view.notes.push(
            "only the whole directory can show that nothing is missing at the end".to_owned(),
        );
        Ok(view)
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

    /// Takes in what the node has written since. Returns the first entry that is new, or was replaced.
    /// The entries before it can't be read afterwards.
    pub fn advance(&mut self, inspector: &Inspector<D>) -> Result<Index, StorageError> {
        self.runs.clear();
        let known_corruptions = self.corruptions.len();
        self.hard_state_record = Some(inspector.hard_state_record()?);
        match self.add_new_blocks() {
            Ok(true) if self.corruptions.len() == known_corruptions => {
                Ok(self.runs.last_unchanged.next())
            }
            Err(error) if !is_race_with_node(&error) => Err(error),
            // The node has replaced files, or seems to have damaged ones. A whole read settles that.
            _ => {
                let last_unchanged = self.runs.last_unchanged;
                *self = Inspector::open(self.disk.clone(), &self.layout.root)?.view()?;
                Ok(last_unchanged.min(self.runs.last).next())
            }
        }
    }

    /// The entry after which the log begins.
    #[must_use]
    pub const fn base(&self) -> LogId {
        self.runs.base
    }

    /// The first and the last index, with those of damaged entries.
    #[must_use]
    pub fn range(&self) -> Option<(Index, Index)> {
        let first = self.base().index.next();
        (first <= self.runs.last).then_some((first, self.runs.last))
    }

    /// When an entry was made, in nanoseconds since 1970; `None` if the log doesn't say.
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

    /// All damage, in the order of the files.
    #[must_use]
    pub fn corruptions(&self) -> &[Corruption] {
        &self.corruptions
    }

    /// Whether lost blocks of a later leader may have replaced entries that the view still has.
    #[must_use]
    pub const fn may_have_stale_entries(&self) -> bool {
        self.may_have_stale_entries
    }

    /// The unfinished block that a crash has left at the end.
    #[must_use]
    pub const fn torn_tail(&self) -> Option<&TornTail> {
        self.torn_tail.as_ref()
    }

    /// Everything that isn't as it should be.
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

    fn open_file(&self, name: &str, access: AccessMode) -> Result<Arc<D::File>, StorageError> {
        let path = self.layout.log.join(name);
        self.disk.open(&path, access).map(Arc::new).map_err(StorageError::disk("open", &path))
    }
}

/// Whether a read may have failed because of the node. It removes segments, and shortens the last one
/// when it starts, which may be after the directory was opened.
fn is_race_with_node(error: &StorageError) -> bool {
    matches!(error, StorageError::Disk { source, .. } if [NotFound, UnexpectedEof].contains(&source.kind()))
}

fn retry_on_race<T>(read: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    for _ in 1..MAX_ATTEMPTS {
        match read() {
            Err(error) if is_race_with_node(&error) => {}
            result => return result,
        }
    }
    read()
}
