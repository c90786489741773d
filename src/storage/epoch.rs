//! Begins a new epoch of the cluster in the directory of a survivor, after a majority was lost for
//! good.
//!
//! The log gets another segment, whose head names the new epoch. In the directory that the other
//! survivors follow, the segment contains the first entry of the epoch. The directory changes to
//! the new epoch in one step, when that segment gets its final name. Before this step, only the
//! term may have risen. After it, a start finishes the rest, as it does for a bootstrap.

use std::io::ErrorKind;
use std::path::Path;

use raft_model::{Batch, Boot, ClusterId, EntryKind, Epoch, HardState, LogId, Member, Term};

use super::block::BLOCK_HEAD_BYTES;
use super::hard_state::{self, Floor, HardStateFile, RecordFound};
use super::identity::{self, Identity, IdentityFound, replace_file};
use super::layout::Layout;
use super::open_segment::OpenSegment;
use super::recover::{LogFound, read_log};
use super::segment::{FIRST_BLOCK, NewSegment, SegmentHead};
use super::shared::{Shared, SharedParts};
use super::start::{check_owner, cluster_of, lock, make_durable};
use super::{Access, Disk, DiskFile, StorageError, SyncMode};

/// What is to be done in one directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewEpoch {
    /// The node and the incarnation that the directory must belong to.
    pub member: Member,
    /// The cluster that it must belong to.
    pub cluster: ClusterId,
    /// The epoch that ends.
    pub from: Epoch,
    /// The epoch that begins. It must be a later one.
    pub to: Epoch,
    /// The last entry of the log when the plan was made. It must still be the last one.
    pub last: LogId,
    /// The term of the epoch's first entry, above all terms that the survivors have seen.
    pub term: Term,
    /// The epoch's first entry: a configuration that directly follows `last`. Only for the
    /// directory that the others follow.
    pub first: Option<Batch>,
    /// The plan. It is kept in the directory as `recovery-<epoch>.json`.
    pub record: Vec<u8>,
    /// Random bits for the salt of the new segment.
    pub seed: u64,
}

/// Whether the epoch was begun by this call or by an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EpochBegun {
    /// The directory was in the old epoch until now.
    Now,
    /// The directory was already in the new epoch.
    Before,
}

/// See [`super::Directory::check_epoch`].
pub(super) fn check<D: Disk>(
    disk: D,
    path: &Path,
    order: &NewEpoch,
) -> Result<EpochBegun, StorageError> {
    Held::take(disk, path)?.judge(order)
}

/// See [`super::Directory::begin_epoch`].
pub(super) fn begin<D: Disk>(
    disk: D,
    path: &Path,
    order: &NewEpoch,
) -> Result<EpochBegun, StorageError> {
    check_order(order);
    let held = Held::take(disk, path)?;
    let begun = held.judge(order)?;
    match begun {
        EpochBegun::Now => held.begin(order)?,
        EpochBegun::Before => held.finish()?,
    }
    Ok(begun)
}

fn check_order(order: &NewEpoch) {
    assert!(order.to > order.from, "epoch {} doesn't follow {}", order.to, order.from);
    let Some(first) = &order.first else { return };
    let entry = first.iter().next().expect("a batch has an entry");
    let id = LogId::new(order.term, order.last.index + 1);
    let well_formed = first.len() == 1 && entry.kind() == EntryKind::CONFIGURATION;
    assert!(well_formed && entry.id() == id, "{first:?} isn't a configuration at {id}");
    assert!(order.term > order.last.term, "term {} isn't above {}", order.term, order.last);
}

/// A directory that is locked for this process, and its contents.
#[derive(Debug)]
struct Held<D: Disk> {
    disk: D,
    layout: Layout,
    lock: D::Lock,
    identity: IdentityFound,
    record: RecordFound,
    log: LogFound,
}

impl<D: Disk> Held<D> {
    fn take(disk: D, path: &Path) -> Result<Held<D>, StorageError> {
        let layout = Layout::new(path);
        let missing = || StorageError::NoDirectory { path: path.to_owned() };
        // Checked before the lock, which would create a file in a directory that isn't a node's.
        identity::read(&disk, &layout, Access::Read)?.ok_or_else(missing)?;
        let lock = lock(&disk, &layout)?;
        make_durable(&disk, &layout)?;
        let identity = identity::read(&disk, &layout, Access::ReadDevice)?.ok_or_else(missing)?;
        let record = hard_state::read(&disk, &layout, Access::ReadDevice)?;
        check_owner(&layout, &identity.identity, &record.record.identity)?;
        let log = read_log(&disk, &layout, Access::ReadDevice, &record.record)?;
        match log.damage {
            Some(damage) => Err(damage.into()),
            None => Ok(Held { disk, layout, lock, identity, record, log }),
        }
    }

    /// Checks that this is the right directory, and whether it is already in the new epoch.
    fn judge(&self, order: &NewEpoch) -> Result<EpochBegun, StorageError> {
        let path = &self.layout.root;
        let changed = |what| Err(StorageError::Changed { path: path.clone(), what });
        let identity = &self.identity.identity;
        let (id, life) = (order.member.id, order.member.incarnation);
        if (identity.node, identity.incarnation) != (id, life) {
            let found = identity.node;
            return changed(format!(
                "it is the directory of node {found}, and the plan is for node {id} with another \
                 incarnation"
            ));
        }
        let (from, to) = (Some((order.cluster, order.from)), Some((order.cluster, order.to)));
        let of_log = cluster_of(&self.log);
        if of_log == to {
            return match self.was_begun_by(order)? {
                true => Ok(EpochBegun::Before),
                false => changed(format!("epoch {} was begun here by another plan", order.to)),
            };
        }
        if [of_log, identity.cluster, self.record.record.identity.cluster] != [from; 3] {
            return changed(format!(
                "it isn't in epoch {} of cluster {}",
                order.from, order.cluster
            ));
        }
        let last = self.log.map.last();
        if last != order.last {
            return changed(format!(
                "its log ends with entry {last}, and ended with {} when the plan was made: the \
                 node has run since",
                order.last
            ));
        }
        Ok(EpochBegun::Now)
    }

    /// Whether the epoch was begun by this plan, of which the directory keeps a copy.
    fn was_begun_by(&self, order: &NewEpoch) -> Result<bool, StorageError> {
        let record = self.layout.recovery(order.to);
        match contents(&self.disk, &record) {
            Ok(kept) => Ok(kept == order.record),
            Err(StorageError::Disk { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn begin(self, order: &NewEpoch) -> Result<(), StorageError> {
        self.keep_copies(order)?;
        let Held { disk, layout, lock, record, log, .. } = self;
        let mut hard_state = HardStateFile::open(&disk, &layout, &record)?;
        if hard_state.record().hard_state.term < order.term {
            // Nobody has used this term yet, so no vote was given in it.
            hard_state.save(|record| {
                record.hard_state = HardState { term: order.term, vote: None, ..record.hard_state };
            })?;
        }
        let old = log.segments.last().expect("a log in a cluster has a segment").head;
        let parts = SharedParts {
            disk,
            layout,
            lock,
            segment_bytes: 2 * FIRST_BLOCK,
            min_free_bytes: 0,
            sync: SyncMode::Always,
            seed: order.seed,
        };
        let shared = Shared::new(parts, log.map);
        let open = publish(&shared, &old, order, record.record.boot)?;
        let (identity, ordinal, offset) = (open.head.identity, open.head.ordinal, open.end());
        let floor = Floor { ordinal, offset };
        hard_state.save(|record| (record.identity, record.floor) = (identity, floor))?;
        identity::write(&shared.disk, &shared.layout, &identity)
    }

    /// Finishes the change of a directory whose log is already in the new epoch.
    fn finish(self) -> Result<(), StorageError> {
        let last = self.log.segments.last().expect("the log is in a cluster");
        let (identity, ordinal, end) = (last.head.identity, last.head.ordinal, last.end);
        let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.record)?;
        if hard_state.record().identity != identity {
            let floor = Floor { ordinal, offset: end };
            hard_state.save(|record| (record.identity, record.floor) = (identity, floor))?;
        }
        if self.identity.identity != identity || self.identity.copies != [true, true] {
            identity::write(&self.disk, &self.layout, &identity)?;
        }
        Ok(())
    }

    /// Keeps copies of the files that will change, and the plan that explains the change.
    fn keep_copies(&self, order: &NewEpoch) -> Result<(), StorageError> {
        let (disk, root) = (&self.disk, &self.layout.root);
        for path in [&self.layout.identity, &self.layout.hard_state] {
            // An existing copy may be out of date: the node may have voted since that attempt. An
            // attempt that was just interrupted has only raised the term.
            let copy = Layout::kept_of_epoch(path, order.from);
            replace_file(disk, root, &copy, &contents(disk, path)?)?;
        }
        replace_file(disk, root, &self.layout.recovery(order.to), &order.record)
    }
}

/// Publishes the segment of the new epoch. It follows the segment with the head `old`.
fn publish<D: Disk>(
    shared: &Shared<D>,
    old: &SegmentHead,
    order: &NewEpoch,
    boot: Boot,
) -> Result<OpenSegment<D>, StorageError> {
    let entry_bytes = order.first.as_ref().map_or(0, Batch::bytes_len);
    let bytes = shared.segment_bytes_for((BLOCK_HEAD_BYTES + entry_bytes) as u64);
    let spare = shared.make_spare(bytes)?;
    let new = NewSegment {
        identity: Identity { cluster: Some((order.cluster, order.to)), ..old.identity },
        ordinal: old.ordinal + 1,
        before: shared.map().last(),
        reset: false,
        boot,
    };
    OpenSegment::begin(shared, spare, new, order.first.as_ref())
}

fn contents<D: Disk>(disk: &D, path: &Path) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(path, Access::Read).map_err(StorageError::disk("open", path))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    let mut bytes = vec![0; usize::try_from(length).expect("it is a small file")];
    file.read_at(0, &mut bytes).map_err(StorageError::disk("read", path))?;
    Ok(bytes)
}
