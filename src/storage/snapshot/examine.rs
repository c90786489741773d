//! Finds everything that is wrong with the file of a snapshot, for an operator.

use std::path::Path;

use raft_model::Hash128;

use super::format::{Foot, Part, Shape, read_chunk};
use super::read::{SnapshotFile, read, read_head, snapshot_length};
use super::{PayloadError, SnapshotFault};
use crate::{Access, Disk, StorageError};

impl<D: Disk> SnapshotFile<D> {
    /// Reads the whole file at `path`, also after damaged parts, and returns all faults in the
    /// order of their offsets. A bad head is the only fault that is reported, because without it
    /// the other parts can't be located. The payload goes to `each`, up to the first fault.
    ///
    /// # Errors
    ///
    /// If the file can't be read or has a newer format.
    pub fn examine(
        disk: &D,
        path: &Path,
        each: &mut dyn FnMut(&[u8]) -> Result<(), PayloadError>,
    ) -> Result<Vec<SnapshotFault>, StorageError> {
        let file = disk.open(path, Access::Read).map_err(StorageError::disk("open", path))?;
        let bytes = snapshot_length(&file, path)?;
        let head_bytes = match read_head(&file, path, bytes)? {
            Ok((_, head_bytes)) => head_bytes,
            Err(fault) => return Ok(vec![fault]),
        };
        let Some(shape) = Shape::new(head_bytes, bytes) else {
            let what = format!("the file is cut off: no snapshot has {bytes} bytes");
            return Ok(vec![SnapshotFault::Damaged { offset: bytes, what }]);
        };
        let (mut faults, mut hash) = (Vec::new(), Hash128::new());
        let (mut at, mut here) = (0, Vec::new());
        while at < bytes {
            let (part, place) = shape.part_at(at);
            here.resize((place.end - place.start) as usize, 0);
            let found = read(&file, path, at, &mut here)?.and_then(|()| {
                judge(part, at, &here, &shape, |payload| {
                    if faults.is_empty() { each(payload) } else { Ok(()) }
                })
            });
            match found {
                // If a part is bad, the hash over everything is certainly wrong, and says nothing
                // new.
                Ok(Some(foot)) if faults.is_empty() && foot.hash != hash.clone().finish() => {
                    let what = "the hash of the file isn't the one in the foot".to_owned();
                    faults.push(SnapshotFault::Damaged { offset: 0, what });
                }
                Ok(_) => hash = hash.bytes(&here),
                Err(fault) => faults.push(fault),
            }
            at = place.end;
        }
        Ok(faults)
    }
}

/// Checks the part at `offset`. Returns the foot, if this is the foot.
fn judge(
    part: Part,
    offset: u64,
    bytes: &[u8],
    shape: &Shape,
    mut each: impl FnMut(&[u8]) -> Result<(), PayloadError>,
) -> Result<Option<Foot>, SnapshotFault> {
    let damaged = |what| SnapshotFault::Damaged { offset, what };
    match part {
        // The head was checked before, because it says where the other parts are.
        Part::Head => Ok(None),
        Part::Chunk(number) => {
            each(read_chunk(number, bytes).map_err(damaged)?)?;
            Ok(None)
        }
        Part::Foot => Foot::decode(bytes, shape).map(Some).map_err(damaged),
    }
}
