//! Read-only inspection and verification of a data directory, which is safe while the node is
//! running.

pub(super) mod snapshots;
pub(super) mod view;

use std::io::ErrorKind::NotFound;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use raft_model::{Boot, EntryHeader, HardState, Index, LogId, Term};

use super::directory::layout::DirectoryLayout;
use super::metadata::hard_state::{self, HardStateRecord, LoadedHardState};
use super::metadata::identity::{self, LoadedIdentity};
use super::metadata::lineage::load_provenance;
use super::{
    AccessMode, Corruption, DirectoryIdentity, Disk, DurableFloor, LogItem, LogView, StorageError,
    TornTail,
};

/// Read-only access to a data directory. The log of a running node is never memory-mapped, and is
/// read up to its last complete block.
#[derive(Debug)]
pub struct Inspector<D: Disk> {
    pub(super) disk: D,
    pub(super) layout: DirectoryLayout,
    is_live: bool,
}

/// The contents of a directory's identity and hard state files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryMetadata {
    /// The node and the cluster that the directory belongs to.
    pub identity: DirectoryIdentity,
    pub hard_state: HardState,
    /// The number of times the node has been started.
    pub boot: Boot,
    /// The log is known to be durable up to this position.
    pub floor: DurableFloor,
    /// Whether the node shut down cleanly.
    pub clean: bool,
    /// Which copies of the hard state are valid, in file order.
    pub hard_state_copies: [bool; 2],
    /// Which copies of the identity are valid, in file order.
    pub identity_copies: [bool; 2],
}

/// An owned entry and its location on disk.
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// Kind, id and time.
    pub header: EntryHeader,
    pub payload: Bytes,
    pub checksum: u32,
    pub encoded_bytes: u32,
    /// The name of the segment file.
    pub segment: String,
    pub offset: u64,
    /// Whether this is the last entry of its block.
    pub ends_block: bool,
}

/// A summary of one segment file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentSummary {
    pub name: String,
    /// The segment's sequence number.
    pub ordinal: u64,
    /// The last entry of the log when the segment was created.
    #[doc(alias = "prev")]
    pub before: LogId,
    /// Whether the segment resets the log, making all earlier segments obsolete.
    pub reset: bool,
    pub file_bytes: u64,
    /// The end of the last intact block.
    pub end: u64,
    /// The number of blocks.
    pub blocks: u64,
    /// The first and last index of its entries, including replaced ones.
    pub entries: Option<(Index, Index)>,
    /// The number of its entries, including replaced ones.
    pub entry_count: u64,
}

/// The overall result of a verification.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Integrity {
    /// All live data is intact.
    Ok,
    /// The log ends in a block that a crash left unfinished. No acknowledged entry is lost.
    Torn,
    /// Durable data is corrupt.
    Corrupt,
}

/// The result of verifying a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifyReport {
    /// The severity of the worst issue.
    pub verdict: Integrity,
    /// The first and last entry of the log.
    pub entries: Option<(Index, Index)>,
    pub segments: Vec<SegmentSummary>,
    /// All issues that were found.
    #[doc(alias = "issues")]
    pub findings: Vec<VerifyIssue>,
}

/// An irregularity found during verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VerifyIssue {
    /// A torn block at the end of the log.
    Torn(TornTail),
    /// Corruption of durable data.
    #[doc(alias = "Corruption")]
    Damage(Corruption),
    /// A harmless irregularity, such as one of two copies being invalid.
    Note(String),
}

impl<D: Disk> Inspector<D> {
    pub fn open(disk: D, path: &Path) -> Result<Inspector<D>, StorageError> {
        let layout = DirectoryLayout::new(path);
        let is_live =
            disk.is_locked(&layout.lock).map_err(StorageError::disk("check the lock of", path))?;
        match disk.open(&layout.identity, AccessMode::Read) {
            Err(error) if error.kind() == NotFound => {
                Err(StorageError::NoDirectory { path: path.to_owned() })
            }
            Err(source) => Err(StorageError::disk("open", &layout.identity)(source)),
            Ok(_) => Ok(Inspector { disk, layout, is_live }),
        }
    }

    /// Whether a process is using the directory. Entries after the durable end may then still be
    /// lost.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.is_live
    }

    /// Reads the identity and hard state files.
    pub fn metadata(&self) -> Result<DirectoryMetadata, StorageError> {
        let identity = self.identity()?;
        let loaded = hard_state::read(&self.disk, &self.layout, self.access_mode())?;
        let record = loaded.record;
        Ok(DirectoryMetadata {
            identity: identity.identity,
            hard_state: record.hard_state,
            boot: record.boot,
            floor: record.floor,
            clean: record.clean_shutdown,
            hard_state_copies: loaded.valid_copies,
            identity_copies: identity.valid_copies,
        })
    }

    /// The entries that the directory records as committed: the one at the node's stored commit
    /// index, and the last one of each snapshot. Unreadable files contribute nothing.
    #[must_use]
    pub fn known_commits(&self) -> Vec<LogId> {
        let stored = self
            .hard_state_record()
            .map(|record| load_provenance(&self.disk, &self.layout, &record).committed);
        let snapshots = self.snapshots().into_iter().flatten();
        let intact = snapshots.filter(|snapshot| snapshot.metadata.is_ok());
        intact.map(|snapshot| snapshot.last).chain(stored).collect()
    }

    /// Verifies everything except the snapshots. Corruption is reported as an issue, not as an
    /// error.
    pub fn verify(&self) -> Result<VerifyReport, StorageError> {
        let issues = self.verify_metadata()?;
        Ok(VerifyReport::new(&self.view()?, issues))
    }

    /// Verifies the identity and the hard state.
    pub fn verify_metadata(&self) -> Result<Vec<VerifyIssue>, StorageError> {
        let mut issues = Vec::new();
        match self.identity() {
            Ok(loaded) => report_invalid_copies(&mut issues, "identity", loaded.valid_copies),
            Err(StorageError::Corrupt(corruption)) => issues.push(VerifyIssue::Damage(*corruption)),
            Err(error) => return Err(error),
        }
        match hard_state::read(&self.disk, &self.layout, self.access_mode()) {
            Ok(loaded) => report_invalid_copies(&mut issues, "hard state", loaded.valid_copies),
            Err(StorageError::Corrupt(corruption)) => issues.push(VerifyIssue::Damage(*corruption)),
            Err(error) => return Err(error),
        }
        Ok(issues)
    }

    /// Calls `visit` for the entries in `first..=last`, in order, until it returns `false`.
    /// Corruption is returned as an error after the entries before it have been visited.
    pub fn for_each_entry(
        &self,
        first: Index,
        last: Index,
        visit: &mut dyn FnMut(StoredEntry) -> bool,
    ) -> Result<(), StorageError> {
        let view = self.view()?;
        let corruption = view.corruptions().first();
        let last_intact =
            corruption.map_or(last, |corruption| corruption.last_intact_index().min(last));
        let mut wants_more = true;
        let mut was_compacted = false;
        view.read(first..=last_intact, &mut |item| {
            let LogItem::Entry(located) = item else {
                was_compacted = matches!(item, LogItem::Compacted { .. });
                return ControlFlow::Break(());
            };
            wants_more = visit(StoredEntry {
                header: located.entry.header(),
                payload: Bytes::copy_from_slice(located.entry.payload()),
                checksum: located.entry.checksum(),
                encoded_bytes: located.entry.bytes().len() as u32,
                segment: located.segment.to_owned(),
                offset: located.offset,
                ends_block: located.ends_block,
            });
            if wants_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        match corruption {
            _ if was_compacted => {
                Err(StorageError::disk("read", &self.layout.log)(NotFound.into()))
            }
            Some(corruption) if wants_more && last_intact < last => Err(corruption.clone().into()),
            _ => Ok(()),
        }
    }

    pub(super) fn access_mode(&self) -> AccessMode {
        if self.is_live { AccessMode::Read } else { AccessMode::ReadDirect }
    }

    fn identity(&self) -> Result<LoadedIdentity, StorageError> {
        let loaded = identity::read(&self.disk, &self.layout, self.access_mode())?;
        loaded.ok_or_else(|| StorageError::NoDirectory { path: self.layout.root.clone() })
    }

    pub(super) fn hard_state_record(&self) -> Result<HardStateRecord, StorageError> {
        Ok(match hard_state::read(&self.disk, &self.layout, self.access_mode()) {
            Ok(LoadedHardState { record, .. }) => record,
            // Without the hard state, terms and the durable floor can't be checked, but the log is
            // still readable.
            Err(StorageError::Corrupt(_)) => {
                let mut record = HardStateRecord::new(self.identity()?.identity);
                record.hard_state.term = Term(u64::MAX);
                record
            }
            Err(error) => return Err(error),
        })
    }
}

impl VerifyReport {
    /// Builds the report for a log. `issues` holds the issues already found in other files.
    #[must_use]
    pub fn new<D: Disk>(view: &LogView<D>, mut issues: Vec<VerifyIssue>) -> VerifyReport {
        issues.extend(view.issues());
        let verdict = issues.iter().map(VerifyIssue::integrity).max().unwrap_or(Integrity::Ok);
        let segments = view.segments().cloned().collect();
        VerifyReport { verdict, entries: view.range(), segments, findings: issues }
    }
}

impl VerifyIssue {
    pub(super) fn integrity(&self) -> Integrity {
        match self {
            VerifyIssue::Torn(_) => Integrity::Torn,
            VerifyIssue::Damage(_) => Integrity::Corrupt,
            VerifyIssue::Note(_) => Integrity::Ok,
        }
    }
}

fn report_invalid_copies(issues: &mut Vec<VerifyIssue>, component: &str, valid_copies: [bool; 2]) {
    for (copy, is_valid) in valid_copies.iter().enumerate() {
        if !is_valid {
            let text = format!("copy {} of the {component} is bad; the other is used", copy + 1);
            issues.push(VerifyIssue::Note(text));
        }
    }
}
