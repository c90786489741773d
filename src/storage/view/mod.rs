//! The reader of a log for tools. Unlike a start, it goes on after damage, and the node may be running.
//!
//! A later block can replace earlier entries, so reading takes two passes. The first verifies all
//! segments (`segments`, `blocks`, `salvage`), and notes where the entries are (`runs`) and how they are
//! dated (`dates`). The second (`entries`) streams those that a caller wants.

mod blocks;
mod dates;
mod entries;
mod runs;
mod salvage;
mod segments;

use std::io::ErrorKind::{NotFound, UnexpectedEof};
use std::path::Path;
use std::sync::Arc;

use raft_model::{EntryHeader, Index, LogId};

pub use self::dates::Dates;
pub use self::entries::{LogItem, PlacedEntry};
use self::runs::Runs;
use super::hard_state::Record;
use super::layout::Layout;
use super::listing::{Listing, SegmentFile, read_head};
use super::segment::SegmentHead;
use super::{
    Access, Corruption, Disk, Finding, Identity, Inspection, SegmentSummary, StorageError, TornTail,
};

/// How often a log is read while its node keeps removing the files.
const MAX_ATTEMPTS: usize = 100;

/// How often the log of a running node is read if the damage is in another place each time.
const MAX_DAMAGED_READS: usize = 4;

/// A log as it was at one moment.
#[derive(Debug)]
pub struct LogView<D: Disk> {
    disk: D,
    layout: Layout,
    access: Access,
    /// The hard state; `None` for a single segment.
    record: Option<Record>,
    segments: Vec<Segment<D>>,
    runs: Runs,
    dates: Dates,
    /// Whether damage precedes the next block, so that this may build on unknown entries.
    follows_damage: bool,
    may_have_stale_entries: bool,
    /// Whether the view is being [advanced](LogView::advance).
    is_following: bool,
    notes: Vec<String>,
    torn: Option<TornTail>,
    damage: Vec<Corruption>,
}

#[derive(Debug)]
struct Segment<D: Disk> {
    summary: SegmentSummary,
    head: SegmentHead,
    /// An open file can still be read when the node has removed it.
    pinned: Option<Arc<D::File>>,
}

impl<D: Disk> Inspection<D> {
    /// Reads and verifies the log. Damage is a part of the result, not an error.
    pub fn view(&self) -> Result<LogView<D>, StorageError> {
        let mut view = retry_if_overtaken(|| self.view_once())?;
        // The files of a running node can seem damaged while it changes them, but not twice alike.
        for _ in 1..MAX_DAMAGED_READS {
            if !self.is_live() || view.damage.is_empty() {
                break;
            }
            let earlier = view.damage;
            view = retry_if_overtaken(|| self.view_once())?;
            if view.damage == earlier {
                break;
            }
        }
        Ok(view)
    }

    fn view_once(&self) -> Result<LogView<D>, StorageError> {
        let mut view = LogView::empty(self.disk.clone(), self.layout.clone(), self.access());
        // The hard state is read first: what it says about the log held when it was written.
        view.record = Some(self.record()?);
        let mut listing = Listing::read(&self.disk, &self.layout, self.access())?;
        let void = listing.take_void();
        view.note_files(&listing.unknown, "isn't a file of the log");
        view.note_files(&void, "is void: a later segment begins the log anew");
        view.add_segments(&listing.segments, self.is_live())?;
        view.check_last_segment(listing.segments.last());
        if view.base() != LogId::ORIGIN {
            let note = format!("the log begins after {}: a snapshot holds the rest", view.base());
            view.notes.push(note);
        }
        view.note_files(&listing.kept, "is the copy of a damaged segment; it doesn't count");
        if self.is_live() {
            // It is a write in progress.
            view.torn = None;
        }
        Ok(view)
    }
}

impl<D: Disk> LogView<D> {
    /// Reads and verifies one segment, which may be anywhere and have any name.
    pub fn of_segment(disk: D, path: &Path) -> Result<LogView<D>, StorageError> {
        let directory = path.parent().unwrap_or(path);
        let layout = Layout { log: directory.to_owned(), ..Layout::new(directory) };
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let head = read_head(&disk, path, Access::Read)?;
        let ordinal = head.map_or(0, |head| head.ordinal);
        let mut view = LogView::empty(disk, layout, Access::Read);
        view.add_segments(&[SegmentFile { name, ordinal, first: Index::ZERO, head }], false)?;
        view.notes.push(
            "only the whole directory can show that nothing is missing at the end".to_owned(),
        );
        Ok(view)
    }

    fn empty(disk: D, layout: Layout, access: Access) -> LogView<D> {
        LogView {
            disk,
            layout,
            access,
            record: None,
            segments: Vec::new(),
            runs: Runs::default(),
            dates: Dates::default(),
            follows_damage: false,
            may_have_stale_entries: false,
            is_following: false,
            notes: Vec::new(),
            torn: None,
            damage: Vec::new(),
        }
    }

    /// Takes in what the node has written since. Returns the first entry that is new, or was replaced.
    /// The entries before it can't be read afterwards.
    pub fn advance(&mut self, directory: &Inspection<D>) -> Result<Index, StorageError> {
        self.runs.forget();
        let known_damage = self.damage.len();
        self.record = Some(directory.record()?);
        match self.add_new_blocks() {
            Ok(true) if self.damage.len() == known_damage => Ok(self.runs.unchanged_to.next()),
            Err(error) if !is_overtaken(&error) => Err(error),
            // The node has replaced files, or seems to have damaged ones. A whole read settles that.
            _ => {
                let unchanged_to = self.runs.unchanged_to;
                *self = Inspection::open(self.disk.clone(), &self.layout.root)?.view()?;
                Ok(unchanged_to.min(self.runs.last).next())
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
    pub fn date_nanos(&self, entry: EntryHeader) -> Option<u64> {
        self.dates.date_nanos(entry)
    }

    /// The node and the cluster that have written the log.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        let identities = self.segments.iter().map(|segment| segment.head.identity);
        identities.rev().find(|identity| identity.cluster.is_some())
    }

    pub fn segments(&self) -> impl Iterator<Item = &SegmentSummary> {
        self.segments.iter().map(|segment| &segment.summary)
    }

    /// All damage, in the order of the files.
    #[must_use]
    pub fn damage(&self) -> &[Corruption] {
        &self.damage
    }

    /// Whether lost blocks of a later leader may have replaced entries that the view still has.
    #[must_use]
    pub const fn may_have_stale_entries(&self) -> bool {
        self.may_have_stale_entries
    }

    /// The unfinished block that a crash has left at the end.
    #[must_use]
    pub const fn torn(&self) -> Option<&TornTail> {
        self.torn.as_ref()
    }

    /// Everything that isn't as it should be.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        let notes = self.notes.iter().cloned().map(Finding::Note);
        let damage = self.damage.iter().cloned().map(Finding::Damage);
        notes.chain(self.torn.clone().map(Finding::Torn)).chain(damage)
    }

    fn note_files(&mut self, names: &[String], what: &str) {
        self.notes.extend(names.iter().map(|name| format!("log/{name} {what}")));
    }

    fn open(&self, segment: &Segment<D>, access: Access) -> Result<Arc<D::File>, StorageError> {
        match &segment.pinned {
            Some(file) => Ok(Arc::clone(file)),
            None => self.open_named(&segment.summary.name, access),
        }
    }

    fn open_named(&self, name: &str, access: Access) -> Result<Arc<D::File>, StorageError> {
        let path = self.layout.log.join(name);
        self.disk.open(&path, access).map(Arc::new).map_err(StorageError::disk("open", &path))
    }
}

/// Whether a read may have failed because of the node. It removes segments, and shortens the last one
/// when it starts, which may be after the directory was opened.
fn is_overtaken(error: &StorageError) -> bool {
    matches!(error, StorageError::Disk { source, .. } if [NotFound, UnexpectedEof].contains(&source.kind()))
}

fn retry_if_overtaken<T>(read: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    for _ in 1..MAX_ATTEMPTS {
        match read() {
            Err(error) if is_overtaken(&error) => {}
            result => return result,
        }
    }
    read()
}
