//! Keeps a copy of the log and the snapshots in `set-aside/`, before they are replaced with those
//! of a leader that may lack some committed entries. See docs/internals/rollback-protocol.md.
//!
//! Unlike a quarantine, this leaves the data in place, so the node keeps running and keeps its
//! vote. Only the newest segment ever changes, so the other files become hard links if possible.

use std::path::Path;

use raft_model::{DoubtReason, LogId};

use super::{
    UNVERIFIED_PREFIX, check_limit, copy_file, is_complete, list_if_exists, sync_if_exists,
};
use crate::directory::layout::{DirectoryLayout, SNAPSHOT_SUFFIX, parse_segment_name};
use crate::metadata::hard_state::{self, HardStateRecord};
use crate::metadata::{empty_hash, lineage};
use crate::startup::remove_temp_files_in;
use crate::{Disk, StorageError};

/// Durably copies the data directory, whose last committed entry is `committed`. Continues an
/// interrupted copy. The log must not be written meanwhile, but it may be compacted.
pub(crate) fn copy_log<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
    committed: LogId,
) -> Result<(), StorageError> {
    let name = format!("{UNVERIFIED_PREFIX}{}-term-{}", committed.index, committed.term);
    let target = DirectoryLayout::new(&layout.quarantine.join(name));
    if is_complete(disk, &target)? {
        // The previous process may have crashed before its last sync.
        return sync_if_exists(disk, &target.root);
    }
    check_limit(disk, layout, &target)?;
    // The log goes first: if compaction has shortened it, a snapshot has the earlier entries.
    mirror(disk, &layout.log, &target.log, |name| parse_segment_name(name).is_some())?;
    mirror(disk, &layout.snapshots, &target.snapshots, |name| name.ends_with(SNAPSHOT_SUFFIX))?;
    mirror(disk, &layout.root, &target.root, |name| {
        layout.root.join(name) == layout.identity || name == empty_hash::FILE_NAME
    })?;
    let mut record = record.clone();
    record.provenance = lineage::load_provenance(disk, layout, &record);
    // The copy will be stale, so a node that is started on it must be in doubt.
    record.provenance.doubt = Some(DoubtReason::Regressed);
    hard_state::create(disk, &target, &record)
}

/// Makes the selected files of directory `to` those of `from`. Starts over if one of them is
/// deleted meanwhile.
fn mirror<D: Disk>(
    disk: &D,
    from: &Path,
    to: &Path,
    is_selected: impl Fn(&str) -> bool,
) -> Result<(), StorageError> {
    disk.create_directory(to).map_err(StorageError::disk_or_no_space("create", to, 0))?;
    let list = |directory| {
        let mut names = list_if_exists(disk, directory)?;
        names.retain(|name| is_selected(name));
        Ok::<_, StorageError>(names)
    };
    loop {
        let names = list(from)?;
        match mirror_files(disk, (from, &names), (to, &list(to)?)) {
            Err(_) if list(from)? != names => {}
            Err(error) => {
                // A partial copy would take the last free space.
                let _ = remove_temp_files_in(disk, to);
                return Err(error);
            }
            Ok(()) => return sync_if_exists(disk, to),
        }
    }
}

/// `names` and `existing` are the sorted files of the two directories.
fn mirror_files<D: Disk>(
    disk: &D,
    (from, names): (&Path, &[String]),
    (to, existing): (&Path, &[String]),
) -> Result<(), StorageError> {
    let is_newest_segment = |name: &String, names: &[String]| {
        Some(name) == names.last() && parse_segment_name(name).is_some()
    };
    let is_current = |name| names.contains(name) && !is_newest_segment(name, existing);
    for path in existing.iter().filter(|name| !is_current(name)).map(|name| to.join(name)) {
        disk.remove(&path).map_err(StorageError::disk("remove", &path))?;
    }
    for name in names.iter().filter(|name| !(existing.contains(name) && is_current(name))) {
        let (original, copy) = (from.join(name), to.join(name));
        if is_newest_segment(name, names) || disk.hard_link(&original, &copy).is_err() {
            copy_file(disk, &original, &copy)?;
        }
    }
    Ok(())
}
