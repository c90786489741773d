//! Term, vote, boot counter, floor and provenance: a small file with two copies.
//!
//! A change is written to the first copy and synced, then to the second and synced. So one copy is
//! whole at any time, and nothing is lost if one of them decays later.

use std::time::Duration;

use bytes::BufMut;
use raft_model::{
    Boot, ByteReader, HardState, Incarnation, Index, Member, NodeId, Provenance, Term,
};

use super::disk::if_found;
use super::identity::{Identity, replace_file};
use super::layout::Layout;
use super::page::{MAX_COUNTER, PAGE_BYTES, PageFault, PageKind, counter};
use super::{Access, Disk, DiskFile, StorageError};

pub(super) const PAGE: PageKind = PageKind { magic: "RAFTHARD", format: 1 };

pub(super) const FILE_BYTES: usize = 65_536;

/// The offsets of the two copies. They are so far apart that they share no block of the device.
pub(super) const COPIES: [usize; 2] = [0, 32_768];

/// The flag of a node that was stopped cleanly.
const CLEAN: u16 = 2;

/// Stored in place of a judgement while the node is in doubt, so that release 0.10 gives it no vote either.
const IN_DOUBT: u64 = 1;

/// The highest value of the counters that each start raises. It is far below [`MAX_COUNTER`], so
/// they stay readable after any number of starts.
pub(super) const MAX_RAISED: u64 = MAX_COUNTER / 2;

/// A position in the log. Everything before it is known to be durable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Floor {
    /// The ordinal of the segment; 0 before there is one.
    pub ordinal: u64,
    pub offset: u64,
}

/// What the next start must quarantine, unless the epoch ends first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// The whole directory, since the cluster has gone on without it.
    Superseded,
    /// The log, which has forked from the leader's at this entry.
    Forked(Index),
}

impl Judgement {
    /// No log forks before entry 2, so the numbers above 2 can name that entry.
    fn to_number(self) -> u64 {
        match self {
            Judgement::Superseded => 2,
            Judgement::Forked(first) => first.0.max(2) + 1,
        }
    }

    const fn from_number(number: u64) -> Option<Judgement> {
        match number {
            0 | IN_DOUBT => None,
            2 => Some(Judgement::Superseded),
            _ => Some(Judgement::Forked(Index(number - 1))),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// Rises by one with each change.
    pub(super) sequence: u64,
    /// The node and the cluster that the file belongs to.
    pub(super) identity: Identity,
    pub(super) boot: Boot,
    pub(super) hard_state: HardState,
    pub(super) floor: Floor,
    pub(super) clean: bool,
    pub(super) judgement: Option<Judgement>,
    pub(super) provenance: Provenance,
}

impl Record {
    /// The hard state of a new directory.
    pub(super) fn fresh(identity: Identity) -> Record {
        Record {
            sequence: 1,
            identity,
            boot: Boot(0),
            hard_state: HardState::default(),
            floor: Floor::default(),
            clean: true,
            judgement: None,
            provenance: Provenance::default(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.identity.put(&mut body);
        body.put_u64_le(self.sequence);
        body.put_u64_le(self.boot.0);
        body.put_u64_le(self.hard_state.term.0);
        let vote = self.hard_state.vote;
        body.put_u128_le(vote.map_or(0, |vote| vote.incarnation.0));
        body.put_u16_le(vote.map_or(0, |vote| vote.id.number()));
        body.put_u32_le(milliseconds(self.hard_state.pledge));
        body.put_slice(&[0; 2]);
        body.put_u64_le(self.floor.ordinal);
        body.put_u64_le(self.floor.offset);
        let doubt = self.provenance.doubt.map_or(0, |_| IN_DOUBT);
        body.put_u64_le(self.judgement.map_or(doubt, Judgement::to_number));
        self.provenance.encode(&mut body);
        let clean = if self.clean { CLEAN } else { 0 };
        PAGE.seal(self.identity.flags() | clean, &body)
    }

    pub(super) fn decode(page: &[u8]) -> Result<Record, PageFault> {
        let (flags, body) = PAGE.open(page)?;
        let mut reader = ByteReader::new(body);
        let identity = Identity::take(flags, &mut reader)?;
        let sequence = reader.u64_up_to("sequence", MAX_RAISED)?;
        let boot = Boot(reader.u64_up_to("boot", MAX_RAISED)?);
        let term = Term(counter(&mut reader, "term")?);
        let incarnation = Incarnation(reader.u128("vote's incarnation")?);
        let vote = NodeId::new(reader.u16("vote's node")?).map(|id| Member { id, incarnation });
        let pledge = Duration::from_millis(u64::from(reader.u32("pledge")?));
        reader.take("reserved", 2)?;
        let ordinal = counter(&mut reader, "floor's ordinal")?;
        let floor = Floor { ordinal, offset: reader.u64("floor's offset")? };
        let hard_state = HardState { term, vote, pledge };
        let number = reader.u64("judgement")?;
        let judgement = Judgement::from_number(number);
        let provenance = Provenance::decode(&mut reader, number == IN_DOUBT)?;
        let clean = flags & CLEAN != 0;
        Ok(Record { sequence, identity, boot, hard_state, floor, clean, judgement, provenance })
    }
}

fn milliseconds(duration: Duration) -> u32 {
    // Rounded up, so that a restarted node never keeps a lease grant for less than it promised.
    u32::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

#[derive(Clone, Debug)]
pub(super) struct RecordFound {
    /// The copy with the higher sequence.
    pub(super) record: Record,
    /// Which copies are good.
    pub(super) copies: [bool; 2],
    /// The copy that is bad or out of date, if there is one.
    pub(super) outdated: Option<usize>,
}

/// Reads both copies and chooses the newer one.
pub(super) fn read<D: Disk>(
    disk: &D,
    layout: &Layout,
    access: Access,
) -> Result<RecordFound, StorageError> {
    let path = &layout.hard_state;
    let file = if_found(disk.open(path, access)).map_err(StorageError::disk("open", path))?;
    let file = file.ok_or_else(|| damaged(layout, 0, "it is missing".to_owned()))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    if length < FILE_BYTES as u64 {
        return Err(damaged(layout, length, "it is too short".to_owned()));
    }
    let mut copies = COPIES.map(|_| Err(PageFault::Empty));
    for (copy, offset) in copies.iter_mut().zip(COPIES) {
        let mut page = vec![0; PAGE_BYTES];
        file.read_at(offset as u64, &mut page).map_err(StorageError::disk("read", path))?;
        *copy = Record::decode(&page);
        if let Err(PageFault::Newer { found, supported }) = *copy {
            let (path, what) = (path.clone(), "the hard state");
            return Err(StorageError::Newer { path, what, found, supported });
        }
    }
    choose(layout, copies)
}

fn choose(
    layout: &Layout,
    copies: [Result<Record, PageFault>; 2],
) -> Result<RecordFound, StorageError> {
    let good = copies.each_ref().map(Result::is_ok);
    let (record, outdated) = match copies {
        [Ok(first), Ok(second)] if first == second => (first, None),
        [Ok(first), Ok(second)] if first.sequence == second.sequence => {
            let what = "its two copies have the same sequence but differ".to_owned();
            return Err(damaged(layout, COPIES[1] as u64, what));
        }
        [Ok(first), Ok(second)] if first.sequence < second.sequence => (second, Some(0)),
        [Ok(first), _] => (first, Some(1)),
        [_, Ok(second)] => (second, Some(0)),
        [Err(fault), Err(_)] => {
            let what = format!("both copies are bad ({fault}): term and vote are lost");
            return Err(damaged(layout, 0, what));
        }
    };
    Ok(RecordFound { record, copies: good, outdated })
}

fn damaged(layout: &Layout, offset: u64, what: String) -> StorageError {
    layout.damage(&layout.hard_state, offset, what).into()
}

/// Creates the file with two equal copies, durably.
pub(super) fn create<D: Disk>(
    disk: &D,
    layout: &Layout,
    record: &Record,
) -> Result<(), StorageError> {
    let mut contents = vec![0; FILE_BYTES];
    for copy in COPIES {
        contents[copy..copy + PAGE_BYTES].copy_from_slice(&record.encode());
    }
    replace_file(disk, &layout.root, &layout.hard_state, &contents)
}

/// The open file and its current contents.
#[derive(Debug)]
pub(super) struct HardStateFile<D: Disk> {
    file: D::File,
    layout: Layout,
    record: Record,
}

impl<D: Disk> HardStateFile<D> {
    /// Opens the file for writing. An outdated copy is updated before anything else is written:
    /// otherwise the next change could tear the only good one.
    pub(super) fn open(
        disk: &D,
        layout: &Layout,
        found: &RecordFound,
    ) -> Result<HardStateFile<D>, StorageError> {
        let path = &layout.hard_state;
        let file = disk.open(path, Access::Write).map_err(StorageError::disk("open", path))?;
        let opened = HardStateFile { file, layout: layout.clone(), record: found.record.clone() };
        if let Some(copy) = found.outdated {
            opened.write(copy)?;
        }
        Ok(opened)
    }

    /// The current contents, which are durable.
    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    /// Makes a change durable in both copies.
    pub(super) fn save(&mut self, change: impl FnOnce(&mut Record)) -> Result<(), StorageError> {
        let cluster_and_epoch = self.record.identity.cluster;
        change(&mut self.record);
        if self.record.identity.cluster != cluster_and_epoch {
            self.record.judgement = None;
            self.record.provenance = Provenance::default();
        }
        self.record.sequence += 1;
        self.write(0)?;
        self.write(1)
    }

    fn write(&self, copy: usize) -> Result<(), StorageError> {
        let path = &self.layout.hard_state;
        let page = self.record.encode();
        self.file
            .write_at(COPIES[copy] as u64, &page)
            .map_err(StorageError::disk("write", path))?;
        self.file.sync().map_err(StorageError::disk("sync", path))
    }
}
