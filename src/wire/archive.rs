//! What an archiver and a node tell each other about the continuous backup.

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, Index, PutBytes};

/// All that archivers and nodes of version 0.9 know of an [`ArchiverStatus`].
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LegacyArchiveReport {
    /// How long ago the archive had all committed entries.
    pub age: Duration,
    /// The archiver still wants the entries after this one.
    pub last: Index,
}

/// How far an archiver has got, and whether its archive is whole.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ArchiverStatus {
    /// Random for each start, and 0 if unknown.
    pub archiver: u32,
    /// It still wants the entries after this one.
    pub last: Index,
    /// How long ago the archive had all committed entries; `None` unless it can be restored up to there.
    pub age: Option<Duration>,
    /// How long ago the target listed all files that this restore needs.
    pub audit_age: Duration,
    /// The newest entries follow no base without a break.
    pub is_broken: bool,
    pub is_base_overdue: bool,
}

/// What a node knows of the continuous backup.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveState {
    /// Whether its raft.ini has `MaxArchiveAge`.
    pub is_configured: bool,
    /// How long ago the archive had all committed entries; `None` if no archiver has told the node.
    pub age: Option<Duration>,
}

impl From<LegacyArchiveReport> for ArchiverStatus {
    fn from(LegacyArchiveReport { age, last }: LegacyArchiveReport) -> ArchiverStatus {
        ArchiverStatus { last, age: Some(age), audit_age: age, ..ArchiverStatus::default() }
    }
}

impl ArchiverStatus {
    /// A node of version 0.9 can be alarmed only by silence.
    #[must_use]
    pub fn to_legacy_report(&self) -> Option<LegacyArchiveReport> {
        self.age.map(|age| LegacyArchiveReport { age, last: self.last })
    }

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
            audit_age: Duration::from_nanos(reader.u64("age of the audit")?),
            is_broken: reader.bool("broken")?,
            is_base_overdue: reader.bool("base overdue")?,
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

    /// Ignores what a later version may append.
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
    let is_known = reader.bool("age at all")?;
    let age = Duration::from_nanos(reader.u64("age")?);
    Ok(is_known.then_some(age))
}
