//! Reads a data directory without changing it, even while its node runs.

use std::io::ErrorKind::NotFound;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use raft_model::{Boot, EntryHeader, HardState, Index, LogId, Term};

use super::hard_state::{self, Record, RecordFound};
use super::identity::{self, IdentityFound};
use super::layout::Layout;
use super::{Access, Corruption, Disk, Floor, Identity, LogItem, LogView, StorageError, TornTail};

/// A data directory that is only read. If its node runs, the log is never mapped, and is read up to
/// its last whole block.
#[derive(Debug)]
pub struct Inspection<D: Disk> {
    pub(super) disk: D,
    pub(super) layout: Layout,
    live: bool,
}

/// Everything that a directory says apart from its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Meta {
    /// The node and the cluster that it belongs to.
    pub identity: Identity,
    pub hard_state: HardState,
    /// How often the node was started.
    pub boot: Boot,
    /// The log is known to be durable up to this position.
    pub floor: Floor,
    pub clean: bool,
    /// Which copies of the hard state are good, in the order of the file.
    pub hard_state_copies: [bool; 2],
    /// Which copies of the identity are good, in the order of the file.
    pub identity_copies: [bool; 2],
}

/// An entry and its place on disk.
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// Kind, id and time.
    pub header: EntryHeader,
    pub payload: Bytes,
    pub checksum: u32,
    pub encoded_bytes: u32,
    pub segment: String,
    pub offset: u64,
    pub ends_block: bool,
}

/// What one segment file contains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentSummary {
    pub name: String,
    pub ordinal: u64,
    /// The last entry of the log when the segment was made.
    pub before: LogId,
    /// Whether the segment voids all earlier ones.
    pub reset: bool,
    pub file_bytes: u64,
    /// The end of the last whole block.
    pub end: u64,
    pub blocks: u64,
    /// The first and last index of its entries, including replaced ones.
    pub entries: Option<(Index, Index)>,
    /// The number of its entries, including replaced ones.
    pub entry_count: u64,
}

/// The overall result of a verification.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Integrity {
    /// Everything that counts is as it was written.
    Ok,
    /// The log ends in a block that a crash left unfinished. No acknowledged entry is lost.
    Torn,
    /// Durable data is damaged.
    Corrupt,
}

/// The result of verifying a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verification {
    /// The worst of the findings.
    pub verdict: Integrity,
    /// The first and last entry of the log.
    pub entries: Option<(Index, Index)>,
    pub segments: Vec<SegmentSummary>,
    /// Everything that isn't as it should be.
    pub findings: Vec<Finding>,
}

/// One thing that isn't as it should be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// An unfinished block at the end of the log.
    Torn(TornTail),
    /// Damage to durable data.
    Damage(Corruption),
    /// Something harmless, such as one bad copy of two.
    Note(String),
}

impl<D: Disk> Inspection<D> {
    pub fn open(disk: D, path: &Path) -> Result<Inspection<D>, StorageError> {
        let layout = Layout::new(path);
        let live =
            disk.is_locked(&layout.lock).map_err(StorageError::disk("check the lock of", path))?;
        match disk.open(&layout.identity, Access::Read) {
            Err(error) if error.kind() == NotFound => {
                Err(StorageError::NoDirectory { path: path.to_owned() })
            }
            Err(source) => Err(StorageError::disk("open", &layout.identity)(source)),
            Ok(_) => Ok(Inspection { disk, layout, live }),
        }
    }

    /// Whether a process is using the directory. Entries after the durable end may then still be
    /// lost.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.live
    }

    /// Reads identity, hard state and floor.
    pub fn meta(&self) -> Result<Meta, StorageError> {
        let identity = self.identity()?;
        let found = hard_state::read(&self.disk, &self.layout, self.access())?;
        let record = found.record;
        Ok(Meta {
            identity: identity.identity,
            hard_state: record.hard_state,
            boot: record.boot,
            floor: record.floor,
            clean: record.clean,
            hard_state_copies: found.copies,
            identity_copies: identity.copies,
        })
    }

    /// Reads and verifies everything but the snapshots. Damage is a finding, not an error.
    pub fn verify(&self) -> Result<Verification, StorageError> {
        let findings = self.verify_meta()?;
        Ok(Verification::new(&self.view()?, findings))
    }

    /// Verifies the identity and the hard state.
    pub fn verify_meta(&self) -> Result<Vec<Finding>, StorageError> {
        let mut findings = Vec::new();
        match self.identity() {
            Ok(found) => note_copies(&mut findings, "identity", found.copies),
            Err(StorageError::Corrupt(damage)) => findings.push(Finding::Damage(*damage)),
            Err(error) => return Err(error),
        }
        match hard_state::read(&self.disk, &self.layout, self.access()) {
            Ok(found) => note_copies(&mut findings, "hard state", found.copies),
            Err(StorageError::Corrupt(damage)) => findings.push(Finding::Damage(*damage)),
            Err(error) => return Err(error),
        }
        Ok(findings)
    }

    /// The first and the last index of the log, up to the first damage.
    pub fn range(&self) -> Result<Option<(Index, Index)>, StorageError> {
        let view = self.view()?;
        let Some((first, last)) = view.range() else { return Ok(None) };
        let last = view.damage().first().map_or(last, |damage| damage.intact_to().min(last));
        Ok((first <= last).then_some((first, last)))
    }

    /// Calls `each` for the entries from `first` to `last`, in order, until it returns `false`.
    /// Damage is reported as an error after the entries before it.
    pub fn entries(
        &self,
        first: Index,
        last: Index,
        each: &mut dyn FnMut(StoredEntry) -> bool,
    ) -> Result<(), StorageError> {
        let view = self.view()?;
        let damage = view.damage().first();
        let intact_to = damage.map_or(last, |damage| damage.intact_to().min(last));
        let mut wants_more = true;
        let mut is_overtaken = false;
        view.read(first..=intact_to, &mut |item| {
            let LogItem::Entry(placed) = item else {
                is_overtaken = matches!(item, LogItem::Compacted { .. });
                return ControlFlow::Break(());
            };
            wants_more = each(StoredEntry {
                header: placed.entry.header(),
                payload: Bytes::copy_from_slice(placed.entry.payload()),
                checksum: placed.entry.checksum(),
                encoded_bytes: placed.entry.bytes().len() as u32,
                segment: placed.segment.to_owned(),
                offset: placed.offset,
                ends_block: placed.ends_block,
            });
            if wants_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        match damage {
            _ if is_overtaken => Err(StorageError::disk("read", &self.layout.log)(NotFound.into())),
            Some(damage) if wants_more && intact_to < last => Err(damage.clone().into()),
            _ => Ok(()),
        }
    }

    pub(super) fn access(&self) -> Access {
        if self.live { Access::Read } else { Access::ReadDevice }
    }

    fn identity(&self) -> Result<IdentityFound, StorageError> {
        let found = identity::read(&self.disk, &self.layout, self.access())?;
        found.ok_or_else(|| StorageError::NoDirectory { path: self.layout.root.clone() })
    }

    pub(super) fn record(&self) -> Result<Record, StorageError> {
        Ok(match hard_state::read(&self.disk, &self.layout, self.access()) {
            Ok(RecordFound { record, .. }) => record,
            // Without it, the terms and the floor can't be checked, but the log can be read.
            Err(StorageError::Corrupt(_)) => {
                let mut record = Record::fresh(self.identity()?.identity);
                record.hard_state.term = Term(u64::MAX);
                record
            }
            Err(error) => return Err(error),
        })
    }
}

impl Verification {
    /// The result for a log, with these findings about other files.
    #[must_use]
    pub fn new<D: Disk>(view: &LogView<D>, mut findings: Vec<Finding>) -> Verification {
        findings.extend(view.findings());
        let verdict = findings.iter().map(Finding::verdict).max().unwrap_or(Integrity::Ok);
        let segments = view.segments().cloned().collect();
        Verification { verdict, entries: view.range(), segments, findings }
    }
}

impl Finding {
    pub(super) fn verdict(&self) -> Integrity {
        match self {
            Finding::Torn(_) => Integrity::Torn,
            Finding::Damage(_) => Integrity::Corrupt,
            Finding::Note(_) => Integrity::Ok,
        }
    }
}

fn note_copies(findings: &mut Vec<Finding>, name: &str, copies: [bool; 2]) {
    for (copy, good) in copies.iter().enumerate() {
        if !good {
            let text = format!("copy {} of the {name} is bad; the other is used", copy + 1);
            findings.push(Finding::Note(text));
        }
    }
}
