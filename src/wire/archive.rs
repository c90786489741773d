//! Status messages about the continuous backup, exchanged between a node and an archiver.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, Index, PutBytes};

/// An archiver's progress, and the health of its archive.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ArchiverStatus {
    /// A random id that the archiver picks at each start, or 0 if unknown.
    pub archiver: u32,
    /// The last archived entry. The archiver still needs all later entries.
    pub last: Index,
    /// The time since the archive last contained all committed entries. `None` if the archive can't
    /// be restored up to that point.
    pub age: Option<Duration>,
    /// The time since a listing of the backup target last showed all files that such a restore
    /// needs.
    pub audit_age: Duration,
    /// Whether no full backup connects to the newest entries without a gap.
    pub is_broken: bool,
    /// Whether the next full backup is overdue.
    pub is_base_overdue: bool,
}

/// A node's view of the continuous backup.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveState {
    /// Whether the node needs no further setting to notice a missing archiver after a restart: its
    /// raft.ini sets `MaxArchiveAge`, or the feature level lets the cluster remember the archiver.
    pub is_configured: bool,
    /// The time since the archive last contained all committed entries. `None` if no archiver has
    /// reported to the node.
    pub age: Option<Duration>,
}

impl ArchiverStatus {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        out.put_u32_le(self.archiver);
        out.put_u64_le(self.last.0);
        put_age(self.age, out);
        put_duration(self.audit_age, out);
        out.put_bool(self.is_broken);
        out.put_bool(self.is_base_overdue);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<ArchiverStatus, DecodeError> {
        Ok(ArchiverStatus {
            archiver: reader.u32("archiver")?,
            last: Index(reader.u64("last archived entry")?),
            age: read_age(reader)?,
            audit_age: Duration::from_nanos(reader.u64("audit age")?),
            is_broken: reader.bool("broken")?,
            is_base_overdue: reader.bool("full backup overdue")?,
        })
    }
}

impl ArchiveState {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_bool(self.is_configured);
        put_age(self.age, &mut out);
        out
    }

    /// Decodes the state, ignoring trailing fields that a later version may add.
    pub fn decode(bytes: &[u8]) -> Result<ArchiveState, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        Ok(ArchiveState { is_configured: reader.bool("configured")?, age: read_age(&mut reader)? })
    }
}

pub(super) fn put_age(age: Option<Duration>, out: &mut impl PutBytes) {
    out.put_bool(age.is_some());
    put_duration(age.unwrap_or_default(), out);
}

fn put_duration(duration: Duration, out: &mut impl PutBytes) {
    out.put_u64_le(duration.as_nanos().try_into().unwrap_or(u64::MAX));
}

pub(super) fn read_age(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, DecodeError> {
    let is_known = reader.bool("has age")?;
    let age = Duration::from_nanos(reader.u64("age")?);
    Ok(is_known.then_some(age))
}
