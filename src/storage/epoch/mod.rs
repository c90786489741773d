//! Starts a new epoch (cluster generation) in a surviving node's directory, after a permanent loss
//! of quorum.
//!
//! A segment whose header carries the new epoch is appended to the log. On the node that the other
//! survivors will follow, this segment contains the epoch's first entry. Renaming the segment to
//! its final name switches the directory to the new epoch atomically. Before the rename, only the
//! term may have increased. After it, startup recovery completes any remaining steps, as it does
//! for a bootstrap.

pub(super) mod summary;

use std::io::ErrorKind;
use std::path::Path;

use raft_model::{Batch, Boot, ClusterId, EntryKind, Epoch, HardState, LogId, Member, Term};

use super::directory::layout::DirectoryLayout;
use super::log::block::BLOCK_HEADER_BYTES;
use super::log::open_segment::OpenSegment;
use super::log::segment::{FIRST_BLOCK_OFFSET, SegmentHeader, SegmentSpec};
use super::metadata::hard_state::{self, DurableFloor, HardStateFile, LoadedHardState};
use super::metadata::identity::{self, DirectoryIdentity, LoadedIdentity, replace_file};
use super::startup::log_recovery::{ScannedLog, read_log};
use super::startup::{check_owner, lock_directory, log_cluster, sync_all_files};
use super::threads::shared::{SharedStorage, SharedStorageParts};
use super::{AccessMode, Disk, DiskFile, StorageError, SyncMode};

/// The part of a recovery plan that applies to one data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochPlan {
    /// The node id and incarnation that the directory must have.
    pub member: Member,
    /// The cluster that the directory must belong to.
    pub cluster: ClusterId,
    /// The current epoch.
    pub from: Epoch,
    /// The new epoch. Must be greater than `from`.
    pub to: Epoch,
    /// The last entry of the log when the plan was made. It must still be the last one.
    pub last: LogId,
    /// The term of the epoch's first entry, above all terms that the survivors have seen.
    pub term: Term,
    /// The epoch's first entry: a configuration that directly follows `last`. Set only for the node
    /// that the other survivors will follow.
    pub first: Option<Batch>,
    /// The serialized plan, which is saved in the directory as `recovery-<epoch>.json`.
    pub record: Vec<u8>,
    /// Random bits for the salt of the new segment.
    pub seed: u64,
}

/// Whether the epoch was started by this call or by an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EpochStart {
    /// The directory was in the old epoch until now.
    Now,
    /// The directory was already in the new epoch.
    Before,
}

/// See [`super::StorageDirectory::check_epoch`].
pub(super) fn check<D: Disk>(
    disk: D,
    path: &Path,
    plan: &EpochPlan,
) -> Result<EpochStart, StorageError> {
    LockedDirectory::open(disk, path)?.check_plan(plan)
}

/// See [`super::StorageDirectory::start_epoch`].
pub(super) fn start<D: Disk>(
    disk: D,
    path: &Path,
    plan: &EpochPlan,
) -> Result<EpochStart, StorageError> {
    assert_valid_plan(plan);
    let directory = LockedDirectory::open(disk, path)?;
    let outcome = directory.check_plan(plan)?;
    match outcome {
        EpochStart::Now => directory.start(plan)?,
        EpochStart::Before => directory.finish_interrupted_start()?,
    }
    Ok(outcome)
}

fn assert_valid_plan(plan: &EpochPlan) {
    assert!(plan.to > plan.from, "epoch {} doesn't follow {}", plan.to, plan.from);
    let Some(first_batch) = &plan.first else { return };
    let entry = first_batch.iter().next().expect("a batch has an entry");
    let id = LogId::new(plan.term, plan.last.index + 1);
    let is_well_formed = first_batch.len() == 1 && entry.kind() == EntryKind::CONFIGURATION;
    assert!(is_well_formed && entry.id() == id, "{first_batch:?} isn't a configuration at {id}");
    assert!(plan.term > plan.last.term, "term {} isn't above {}", plan.term, plan.last);
}

/// A directory that is locked for this process, and its contents.
#[derive(Debug)]
struct LockedDirectory<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    lock: D::Lock,
    identity: LoadedIdentity,
    hard_state: LoadedHardState,
    log: ScannedLog,
}

impl<D: Disk> LockedDirectory<D> {
    fn open(disk: D, path: &Path) -> Result<LockedDirectory<D>, StorageError> {
        let layout = DirectoryLayout::new(path);
        let missing = || StorageError::NoDirectory { path: path.to_owned() };
        // Check before locking, which would create a file even if this isn't a data directory.
        identity::read(&disk, &layout, AccessMode::Read)?.ok_or_else(missing)?;
        let lock = lock_directory(&disk, &layout)?;
        sync_all_files(&disk, &layout)?;
        let identity =
            identity::read(&disk, &layout, AccessMode::ReadDirect)?.ok_or_else(missing)?;
        let hard_state = hard_state::read(&disk, &layout, AccessMode::ReadDirect)?;
        check_owner(&layout, &identity.identity, &hard_state.record.identity)?;
        let log = read_log(&disk, &layout, AccessMode::ReadDirect, &hard_state.record)?;
        match log.corruption {
            Some(corruption) => Err(corruption.into()),
            None => Ok(LockedDirectory { disk, layout, lock, identity, hard_state, log }),
        }
    }

    /// Checks that this is the right directory, and whether it is already in the new epoch.
    fn check_plan(&self, plan: &EpochPlan) -> Result<EpochStart, StorageError> {
        let path = &self.layout.root;
        let mismatch = |reason| Err(StorageError::Changed { path: path.clone(), reason });
        let identity = &self.identity.identity;
        let (id, incarnation) = (plan.member.id, plan.member.incarnation);
        if (identity.node, identity.incarnation) != (id, incarnation) {
            let actual_node = identity.node;
            return mismatch(format!(
                "it is the directory of node {actual_node}, and the plan is for node {id} with \
                 another incarnation"
            ));
        }
        let (from, to) = (Some((plan.cluster, plan.from)), Some((plan.cluster, plan.to)));
        let current = log_cluster(&self.log);
        if current == to {
            return if self.was_started_by(plan)? {
                Ok(EpochStart::Before)
            } else {
                mismatch(format!("epoch {} was started here by another plan", plan.to))
            };
        }
        // The log, the identity file and the hard state file must all be in the old epoch.
        if [current, identity.cluster, self.hard_state.record.identity.cluster] != [from; 3] {
            return mismatch(format!(
                "it isn't in epoch {} of cluster {}",
                plan.from, plan.cluster
            ));
        }
        let last = self.log.map.last();
        if last != plan.last {
            return mismatch(format!(
                "its log ends with entry {last}, and ended with {} when the plan was made: the \
                 node has run since",
                plan.last
            ));
        }
        Ok(EpochStart::Now)
    }

    /// Returns whether the plan saved in the directory for the new epoch is the given one.
    fn was_started_by(&self, plan: &EpochPlan) -> Result<bool, StorageError> {
        let path = self.layout.recovery_plan(plan.to);
        match read_file(&self.disk, &path) {
            Ok(stored) => Ok(stored == plan.record),
            Err(StorageError::Disk { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Moves the directory from the old epoch to the new one. It raises the term, publishes the new
    /// segment, and then updates the hard state and identity files.
    fn start(self, plan: &EpochPlan) -> Result<(), StorageError> {
        self.back_up_files(plan)?;
        let LockedDirectory { disk, layout, lock, hard_state: loaded, log, .. } = self;
        let mut hard_state_file = HardStateFile::open(&disk, &layout, &loaded)?;
        if hard_state_file.record().hard_state.term < plan.term {
            // No node has used this term yet, so no vote has been cast in it.
            hard_state_file.update(|record| {
                record.hard_state = HardState { term: plan.term, vote: None, ..record.hard_state };
            })?;
        }
        let prev_header = log.segments.last().expect("a log in a cluster has a segment").header;
        let parts = SharedStorageParts {
            disk,
            layout,
            lock,
            segment_bytes: 2 * FIRST_BLOCK_OFFSET,
            min_free_bytes: 0,
            sync: SyncMode::Always,
            maps_all_appends: false,
            seed: plan.seed,
        };
        let shared = SharedStorage::new(parts, log.map);
        let segment = publish_segment(&shared, &prev_header, plan, loaded.record.boot)?;
        let (identity, ordinal, offset) =
            (segment.header.identity, segment.header.ordinal, segment.end());
        // The floor is the position up to which the log is known to be durable.
        let floor = DurableFloor { ordinal, offset };
        hard_state_file.update(|record| (record.identity, record.floor) = (identity, floor))?;
        identity::write(&shared.disk, &shared.layout, &identity)
    }

    /// Completes the epoch change in a directory whose log is already in the new epoch.
    fn finish_interrupted_start(self) -> Result<(), StorageError> {
        let last_segment = self.log.segments.last().expect("a log in a cluster has a segment");
        let (identity, ordinal, end) =
            (last_segment.header.identity, last_segment.header.ordinal, last_segment.end);
        let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.hard_state)?;
        if hard_state.record().identity != identity {
            let floor = DurableFloor { ordinal, offset: end };
            hard_state.update(|record| (record.identity, record.floor) = (identity, floor))?;
        }
        if self.identity.identity != identity || self.identity.valid_copies != [true, true] {
            identity::write(&self.disk, &self.layout, &identity)?;
        }
        Ok(())
    }

    /// Backs up the files that will be modified, and saves the plan.
    fn back_up_files(&self, plan: &EpochPlan) -> Result<(), StorageError> {
        let disk = &self.disk;
        for path in [&self.layout.identity, &self.layout.hard_state] {
            // Overwrite any existing backup, because the node may have voted since that attempt. An
            // attempt that was just interrupted has only raised the term.
            let copy = DirectoryLayout::epoch_backup_path(path, plan.from);
            replace_file(disk, &copy, &read_file(disk, path)?)?;
        }
        replace_file(disk, &self.layout.recovery_plan(plan.to), &plan.record)
    }
}

/// Publishes the first segment of the new epoch, after the segment with `prev_header`.
fn publish_segment<D: Disk>(
    shared: &SharedStorage<D>,
    prev_header: &SegmentHeader,
    plan: &EpochPlan,
    boot: Boot,
) -> Result<OpenSegment<D>, StorageError> {
    let entry_bytes = plan.first.as_ref().map_or(0, Batch::bytes_len);
    let bytes = shared.segment_bytes_for((BLOCK_HEADER_BYTES + entry_bytes) as u64);
    let spare = shared.create_spare(bytes)?;
    let spec = SegmentSpec {
        identity: DirectoryIdentity {
            cluster: Some((plan.cluster, plan.to)),
            ..prev_header.identity
        },
        ordinal: prev_header.ordinal + 1,
        prev: shared.log_map().last(),
        reset: false,
        boot,
    };
    OpenSegment::create(shared, spare, spec, plan.first.as_ref())
}

fn read_file<D: Disk>(disk: &D, path: &Path) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(path, AccessMode::Read).map_err(StorageError::disk("open", path))?;
    let length = file.length().map_err(StorageError::disk("read the length of", path))?;
    let mut bytes = vec![0; usize::try_from(length).expect("the file length fits in usize")];
    file.read_at(0, &mut bytes).map_err(StorageError::disk("read", path))?;
    Ok(bytes)
}
