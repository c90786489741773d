//! Reads a data directory without changing it, even while its node runs.

use std::io::ErrorKind::{NotFound, UnexpectedEof};
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;

use crate::model::{Boot, EntryHeader, HardState, Index, LogId, Term};

use super::hard_state::{self, Record, RecordFound};
use super::identity::{self, IdentityFound};
use super::layout::Layout;
use super::reader::EntryReader;
use super::recover::{LogFound, SegmentRead, read_log};
use super::{Access, Corruption, Disk, Floor, Identity, StorageError, TornTail};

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

/// How often the log of a running node is read if it seems damaged. The node may have written
/// meanwhile.
const LIVE_READS: usize = 4;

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

    /// Reads and verifies everything. Damage is a finding, not an error.
    pub fn verify(&self) -> Result<Verification, StorageError> {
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
        let log = self.log()?;
        for name in &log.unknown {
            findings.push(Finding::Note(format!("log/{name} isn't a file of the log")));
        }
        for name in &log.void {
            let text = format!("log/{name} is void: a later segment begins the log anew");
            findings.push(Finding::Note(text));
        }
        if log.map.base() != LogId::ORIGIN {
            let text =
                format!("the log begins after {}: a snapshot holds the rest", log.map.base());
            findings.push(Finding::Note(text));
        }
        if !self.live {
            // In the log of a running node, an unfinished block is a write in progress.
            findings.extend(log.torn.clone().map(Finding::Torn));
        }
        for name in &log.kept {
            let text = format!("log/{name} is the copy of a damaged segment; it doesn't count");
            findings.push(Finding::Note(text));
        }
        let damage = self.all_damage(&log, &self.record()?)?;
        findings.extend(damage.into_iter().map(Finding::Damage));
        let verdict = findings.iter().map(Finding::verdict).max().unwrap_or(Integrity::Ok);
        let segments = log.segments.iter().map(summary).collect();
        Ok(Verification { verdict, entries: range_of(&log), segments, findings })
    }

    /// The first and last index of the log, up to the first damage.
    pub fn range(&self) -> Result<Option<(Index, Index)>, StorageError> {
        Ok(range_of(&self.log()?))
    }

    /// Calls `each` for the entries from `first` to `last`, in order, until it returns `false`.
    /// Damage is reported as an error after the entries before it.
    pub fn entries(
        &self,
        first: Index,
        last: Index,
        each: &mut dyn FnMut(StoredEntry) -> bool,
    ) -> Result<(), StorageError> {
        let log = self.log()?;
        let mut next = first.max(log.map.base().index + 1);
        let mut reader = EntryReader::new();
        while next <= last
            && let Some(extent) = log.map.extents_from(next, last, 1).first()
        {
            let head =
                log.map.head(extent.ordinal).expect("an extent lies in a segment of the map");
            let segment = head.file_name();
            let flow =
                reader.read(&self.disk, &self.layout, &head, extent, &mut |entry, place| {
                    let index = entry.id().index;
                    if index < next {
                        return ControlFlow::Continue(());
                    }
                    let wanted = index <= last
                        && each(StoredEntry {
                            header: entry.header(),
                            payload: Bytes::copy_from_slice(entry.payload()),
                            checksum: entry.checksum(),
                            encoded_bytes: entry.bytes().len() as u32,
                            segment: segment.clone(),
                            offset: place.offset,
                            ends_block: place.ends_block,
                        });
                    if wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
            if flow.is_break() {
                return Ok(());
            }
            next = extent.last + 1;
        }
        match log.damage {
            Some(damage) if next <= last => Err(damage.into()),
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

    /// Reads the log. If the node runs, damage only counts if it is found twice in the same place.
    pub(super) fn log(&self) -> Result<LogFound, StorageError> {
        let mut seen = None;
        for _ in 1..LIVE_READS {
            match self.read_log() {
                Ok(log) if !self.live || log.damage.is_none() || log.damage == seen => {
                    return Ok(log);
                }
                Ok(log) => seen = log.damage,
                // A node removes segments, and shortens the last one when it starts. It may have
                // started since the directory was opened.
                Err(StorageError::Disk { source, .. })
                    if [NotFound, UnexpectedEof].contains(&source.kind()) => {}
                Err(error) => return Err(error),
            }
        }
        self.read_log()
    }

    fn read_log(&self) -> Result<LogFound, StorageError> {
        // The hard state is read first: what it says about the log held when it was written.
        let record = self.record()?;
        read_log(&self.disk, &self.layout, self.access(), &record)
    }

    fn record(&self) -> Result<Record, StorageError> {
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

fn range_of(log: &LogFound) -> Option<(Index, Index)> {
    let (base, last) = (log.map.base().index, log.map.last().index);
    (last > base).then(|| (base + 1, last))
}

fn summary(read: &SegmentRead) -> SegmentSummary {
    SegmentSummary {
        name: read.name.clone(),
        ordinal: read.head.ordinal,
        before: read.head.before,
        reset: read.head.reset,
        file_bytes: read.file_bytes,
        end: read.end,
        blocks: read.blocks,
        entries: read.entries,
        entry_count: read.entry_count,
    }
}
