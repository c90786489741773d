//! What a cluster remembers of its archiver, the process that writes the continuous backup.

use raft_model::{ByteReader, ClusterId, DecodeError, Hash128, PutBytes};

/// The feature level from which the log may contain an [`ArchiverRecord`].
pub const ARCHIVER_FEATURE_LEVEL: u32 = 14;

const HASH_TAG: u8 = 14;

/// Records that a cluster has an archiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiverRecord {
    /// A cluster that is restored from a backup inherits the record, but not the archiver.
    pub cluster: ClusterId,
    /// Whether the leader has found the archive out of date.
    pub is_archive_old: bool,
}

impl ArchiverRecord {
    /// Encodes the payload of an entry that replaces the record. It is empty for `None`.
    #[must_use]
    pub fn encode_entry(record: Option<ArchiverRecord>) -> Vec<u8> {
        let mut payload = Vec::new();
        if let Some(record) = record {
            record.encode(&mut payload);
        }
        payload
    }

    /// Decodes the output of [`ArchiverRecord::encode_entry`].
    pub fn decode_entry(payload: &[u8]) -> Result<Option<ArchiverRecord>, DecodeError> {
        if payload.is_empty() {
            return Ok(None);
        }
        let mut reader = ByteReader::new(payload);
        let record = ArchiverRecord::decode(&mut reader)?;
        reader.finish()?;
        Ok(Some(record))
    }

    pub(super) fn encode(self, out: &mut impl PutBytes) {
        out.put_u128_le(self.cluster.0);
        out.put_bool(self.is_archive_old);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<ArchiverRecord, DecodeError> {
        let cluster = ClusterId(reader.u128("cluster")?);
        Ok(ArchiverRecord { cluster, is_archive_old: reader.bool("archive is old")? })
    }

    /// The record's contribution to the state hash.
    pub(super) fn hash(self) -> u128 {
        Hash128::element(HASH_TAG).bytes(&ArchiverRecord::encode_entry(Some(self))).finish()
    }
}
