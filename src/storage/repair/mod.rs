//! Repairs a damaged log from its intact parts and from what other nodes hold.
//!
//! The repair writes a new segment that replaces the damaged one by a rename. Until then nothing
//! has changed, and afterwards everything is good. So a crash at any moment leaves a directory that
//! is either still damaged or repaired.
//!
//! How a repair knows which entries were lost: the block after a gap names the entry before it, and
//! logs that hold the same entry are the same up to it. So any node that holds this entry has the
//! lost ones. If nothing names the last lost entry, or no node holds it, the whole log is copied
//! from a leader: see [`Anew`].

mod anew;
mod branch;
mod holes;
mod kept;
mod procedure;
mod written;

use std::path::Path;

pub use anew::Anew;
pub use branch::PeerLineage;
use holes::{Remains, SegmentPart};
pub use procedure::{Attempt, HeldLog, Holder};
use raft_model::{Batch, ClusterId, Configuration, Epoch, Index, LogId, Member, Term, TermRun};
use written::Written;

use super::block::BlockHead;
use super::hard_state::{self, RecordFound};
use super::identity;
use super::layout::Layout;
use super::log_map::{BlockPlace, LogMap};
use super::recover::{LogFound, read_log};
use super::segment::{SegmentHead, salt};
use super::snapshot::{self, Newest};
use super::start::{check_owner, check_reach, cluster_of, lock, make_durable};
use super::{Access, Corruption, Disk, DiskFile, OpenOptions, SnapshotSink, StorageError};

/// How many entries a request names at most, after any of which the answer may begin.
const PLACES: usize = 64;

/// A directory with a damaged log, locked for this process.
#[derive(Debug)]
pub struct Repair<D: Disk> {
    disk: D,
    layout: Layout,
    _lock: D::Lock,
    seed: u64,
    record: RecordFound,
    damage: Corruption,
    /// The configurations before the damage.
    configurations: Vec<(Index, Configuration)>,
    /// The repaired log, as far as it is known yet.
    map: LogMap,
    remains: Option<Remains>,
    /// Blocks of the new segment that aren't written yet.
    blocks: Vec<NewBlock>,
    /// The new segment, once entries were fetched for it.
    new: Option<Written<D>>,
    /// The number of entries that came from other nodes.
    fetched: u64,
    sinks: Sinks,
}

/// Makes the sink for a snapshot, to check whether it can be loaded.
struct Sinks(Box<dyn Fn() -> Box<dyn SnapshotSink>>);

impl std::fmt::Debug for Sinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sinks")
    }
}

/// What [`Repair::look`] found in a directory that a start has refused as damaged.
#[derive(Debug)]
pub enum Looked<D: Disk> {
    /// There is no damage, or it has been repaired.
    Whole,
    /// The damage can be repaired.
    Damaged(Box<Repair<D>>),
    /// There is damage that no other node can help with.
    BeyondRepair,
}

/// What a repair still needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lack {
    /// Nothing. Call [`Repair::finish`].
    Nothing,
    /// Entries of another node.
    Entries(Lost),
    /// The whole log of a leader, because the end of this one isn't known, or nothing is left that
    /// it could continue from. See [`Repair::begin_anew`].
    Everything,
}

/// Lost entries. A node that holds `until` and one of `behind` has all entries between them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// Entries that are left and after which the lost ones may begin, the latest first.
    pub behind: Vec<LogId>,
    /// The last lost entry.
    pub until: LogId,
}

/// What a repair has changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repaired {
    /// The file name of the new segment.
    pub segment: String,
    /// The file name under which the damaged segment is kept, if there was one.
    pub kept: Option<String>,
    /// The number of entries that came from other nodes.
    pub fetched: u64,
}

/// A block of the new segment that needs nothing from other nodes.
#[derive(Debug)]
enum NewBlock {
    /// A whole block of the old segment.
    Old(BlockHead),
    /// The entries after this one are removed. The block that replaced them is lost, and nothing of
    /// it is needed.
    Cut(LogId),
}

impl<D: Disk> Repair<D> {
    /// Locks the directory at `path`, which a start has refused as damaged, and looks for what can
    /// be repaired. Changes nothing.
    ///
    /// The hard state holds what the node has promised. If it is lost, or older than the log, no
    /// other node can replace it.
    pub fn look(
        disk: D,
        path: &Path,
        options: &OpenOptions,
        sinks: impl Fn() -> Box<dyn SnapshotSink> + 'static,
    ) -> Result<Looked<D>, StorageError> {
        let layout = Layout::new(path);
        // Without an identity, this may not be the directory of a node at all.
        if identity::read(&disk, &layout, Access::Read)?.is_none() {
            return Ok(Looked::BeyondRepair);
        }
        let lock = lock(&disk, &layout)?;
        make_durable(&disk, &layout)?;
        let Some(found) = identity::read(&disk, &layout, Access::ReadDevice)? else {
            return Ok(Looked::BeyondRepair);
        };
        let record = hard_state::read(&disk, &layout, Access::ReadDevice)?;
        check_owner(&layout, &found.identity, &record.record.identity)?;
        let is_own = found.identity.node == options.node;
        let cluster = record.record.identity.cluster;
        if !is_own || cluster.is_none() || found.identity.cluster != cluster {
            return Ok(Looked::BeyondRepair);
        }
        let log = read_log(&disk, &layout, Access::ReadDevice, &record.record)?;
        let (damage, remains) = match (log.damage.clone(), &log.hole) {
            (Some(damage), Some(hole)) => {
                let looked = holes::look(&disk, &layout, &record.record, &log.map, hole)?;
                let Ok(remains) = looked else { return Ok(Looked::BeyondRepair) };
                (damage, remains)
            }
            (Some(_), None) => return Ok(Looked::BeyondRepair),
            (None, _) => match state_is_lost(&disk, &layout, &log, &sinks)? {
                Some(damage) => (damage, None),
                None => return Ok(Looked::Whole),
            },
        };
        Ok(Looked::Damaged(Box::new(Repair {
            disk,
            layout,
            _lock: lock,
            seed: options.seed,
            record,
            damage,
            configurations: log.configurations,
            map: log.map,
            remains,
            blocks: Vec::new(),
            new: None,
            fetched: 0,
            sinks: Sinks(Box::new(sinks)),
        })))
    }

    #[must_use]
    pub fn damage(&self) -> &Corruption {
        &self.damage
    }

    /// The node that the directory belongs to.
    #[must_use]
    pub fn member(&self) -> Member {
        let identity = self.record.record.identity;
        Member { id: identity.node, incarnation: identity.incarnation }
    }

    #[must_use]
    pub fn cluster(&self) -> (ClusterId, Epoch) {
        self.record.record.identity.cluster.expect("only a node in a cluster is repaired")
    }

    /// The node's term. All its promises are from this term or earlier ones.
    #[must_use]
    pub fn term(&self) -> Term {
        self.record.record.hard_state.term
    }

    /// The latest configuration before the damage.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configurations.last().map(|(_, configuration)| configuration)
    }

    /// What the repair needs next.
    #[must_use]
    pub fn lack(&mut self) -> Lack {
        let Some(remains) = &mut self.remains else { return Lack::Everything };
        while let Some(part) = remains.parts.front() {
            match part {
                SegmentPart::Block(place) => {
                    if place.head.offset >= remains.known_until && !self.map.add_block(place) {
                        return Lack::Everything;
                    }
                    self.blocks.push(NewBlock::Old(place.head));
                }
                SegmentPart::Until(id) if self.map.last() == *id => {}
                SegmentPart::Until(id) if self.map.holds(*id) => {
                    let id = *id;
                    self.blocks.push(NewBlock::Cut(id));
                    assert!(self.map.add_block(&block_of(id, id, Vec::new())), "it holds {id}");
                }
                SegmentPart::Until(id) => {
                    return Lack::Entries(Lost { behind: places(&self.map, *id), until: *id });
                }
            }
            remains.parts.pop_front();
        }
        match remains.end_is_lost {
            true => Lack::Everything,
            false => Lack::Nothing,
        }
    }

    /// Writes the next missing entries, which follow the entry `before`.
    ///
    /// # Errors
    ///
    /// The inner one if these aren't the missing entries. Then nothing has changed.
    pub fn fill(
        &mut self,
        before: LogId,
        batch: &Batch,
    ) -> Result<Result<(), String>, StorageError> {
        let runs = match self.check(before, batch) {
            Ok(runs) => runs,
            Err(why) => return Ok(Err(why)),
        };
        let block = block_of(before, batch.last(), runs);
        assert!(self.map.add_block(&block), "it holds {before}");
        let count = u32::try_from(batch.len()).expect("a batch has less than 4 GiB");
        self.write()?.push(before, count, &batch.bytes())?;
        self.fetched += u64::from(count);
        Ok(Ok(()))
    }

    /// Checks that these are missing entries after `before`. Returns their terms.
    fn check(&mut self, before: LogId, batch: &Batch) -> Result<Vec<TermRun>, String> {
        let Lack::Entries(lost) = self.lack() else {
            return Err("no entries are missing".to_owned());
        };
        if !self.map.holds(before) {
            return Err(format!("the log doesn't hold {before}"));
        }
        let mut last = before;
        let mut runs: Vec<TermRun> = Vec::new();
        for id in batch.iter().map(|entry| entry.id()) {
            if id.index != last.index + 1 || id.term < last.term {
                return Err(format!("entry {id} can't follow {last}"));
            }
            if runs.last().is_none_or(|run| run.term != id.term) {
                runs.push(TermRun { term: id.term, first: id.index });
            }
            last = id;
        }
        let until = lost.until;
        if last != until && (last.index >= until.index || last.term > until.term) {
            return Err(format!("they end with {last}, but the missing ones with {until}"));
        }
        Ok(runs)
    }

    /// Writes the known blocks, so that fetched entries can be written after them instead of
    /// waiting in memory.
    fn write(&mut self) -> Result<&mut Written<D>, StorageError> {
        let Repair { disk, layout, record, seed, remains, blocks, new, .. } = self;
        let remains = remains.as_ref().expect("otherwise everything is missing");
        let new = match new {
            Some(new) => new,
            None => {
                let ordinal = remains.head.ordinal;
                let salt = salt(*seed, record.record.boot.0, ordinal);
                new.insert(Written::create(disk, layout, SegmentHead { salt, ..remains.head })?)
            }
        };
        let old = remains.name.as_ref().map(|name| layout.log.join(name));
        for block in blocks.drain(..) {
            match block {
                NewBlock::Old(block) => {
                    let path = old.as_ref().expect("the old segment has these blocks");
                    new.push(block.before, block.count, &read_entries(disk, path, &block)?)?;
                }
                NewBlock::Cut(id) => new.push(id, 0, &[])?,
            }
        }
        Ok(new)
    }

    /// Durably replaces the damaged segment, of which a copy is kept.
    ///
    /// # Panics
    ///
    /// If anything is missing.
    pub fn finish(mut self) -> Result<Repaired, StorageError> {
        assert_eq!(self.lack(), Lack::Nothing, "a repair is finished when nothing is missing");
        self.write()?;
        let Repair { disk, layout, record, map, remains, new, fetched, .. } = self;
        let remains = remains.expect("otherwise everything is missing");
        let mut new = new.expect("it was just written");
        let (head, floor) = (remains.head, record.record.floor);
        let floor = if floor.ordinal == head.ordinal { floor.offset } else { 0 };
        new.fill_up(map.last(), floor)?;
        let finished = new.finish(map.last())?;
        let kept = remains.name.as_ref().map(|name| kept::keep(&disk, &layout, name));
        let kept = kept.transpose()?;
        finished.publish(&layout)?;
        Ok(Repaired { segment: head.file_name(), kept, fetched })
    }
}

/// The damage to the snapshots, if the log is whole but no snapshot reaches its beginning.
fn state_is_lost<D: Disk>(
    disk: &D,
    layout: &Layout,
    log: &LogFound,
    mut sinks: &dyn Fn() -> Box<dyn SnapshotSink>,
) -> Result<Option<Corruption>, StorageError> {
    let snapshots = snapshot::find(disk, layout, Access::ReadDevice)?;
    let cluster = cluster_of(log);
    let newest = Newest::begin(disk, layout, &snapshots, &mut sinks)?;
    let chosen = snapshot::choose(disk, layout, &snapshots, newest, cluster, &log.map, &mut sinks);
    let judged = chosen.and_then(|chosen| check_reach(layout, &chosen, log));
    match judged {
        Ok(()) => Ok(None),
        Err(StorageError::Corrupt(damage)) => Ok(Some(*damage)),
        Err(error) => Err(error),
    }
}

/// Reads the entries of a whole block.
fn read_entries<D: Disk>(
    disk: &D,
    path: &Path,
    block: &BlockHead,
) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(path, Access::Read).map_err(StorageError::disk("open", path))?;
    let mut entries = vec![0; block.length as usize];
    file.read_at(block.entries_at(), &mut entries).map_err(StorageError::disk("read", path))?;
    Ok(entries)
}

/// A block for the map, which only needs its ids here.
fn block_of(before: LogId, last: LogId, runs: Vec<TermRun>) -> BlockPlace {
    let head = BlockHead { offset: 0, before, count: 0, length: 0, watermark: 0 };
    BlockPlace { head, last, runs, extents: Vec::new() }
}

/// The entries of the log after which those up to `until` may continue, the latest first: the last
/// one, or the one just before `until`, and the last entries of the earlier terms.
fn places(map: &LogMap, until: LogId) -> Vec<LogId> {
    let latest = map.last().index.min(until.index.previous());
    let ends = map.runs().iter().rev().map(|run| run.first.previous());
    let ends = ends.filter(|index| *index < latest);
    let indexes = std::iter::once(latest).chain(ends).take(PLACES).chain([map.base().index]);
    let mut places: Vec<LogId> = indexes.filter_map(|index| map.id_at(index)).collect();
    places.dedup();
    places
}
