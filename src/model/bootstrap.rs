//! The bootstrap entry: the first entry of a cluster's log, which defines the cluster's identity,
//! initial members and settings.

use std::sync::Arc;

use super::{
    Batch, BatchBuilder, BatchError, ByteReader, ClusterId, Configuration, DecodeError,
    ENTRY_HEADER_BYTES, EntryHeader, EntryKind, Epoch, Hash128, Index, LogId, LogTime, NodeId,
    PutBytes, SnapshotId, Term,
};

/// The payload of the first entry in a log. All initial members store the same bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bootstrap {
    /// The cluster id, chosen at random by the bootstrap node.
    pub cluster: ClusterId,
    /// The cluster's generation; see [`Epoch`].
    pub epoch: Epoch,
    /// The bootstrap node, which created this entry. If two nodes have each bootstrapped a cluster
    /// and neither log has grown since, the entry with the lower node id wins.
    #[doc(alias = "bootstrap_node")]
    pub founder: NodeId,
    /// The cluster's name, from raft.ini.
    pub name: String,
    /// The initial members.
    pub configuration: Configuration,
    /// The state machine's initial settings, in its own encoding.
    pub settings: Vec<u8>,
    /// The snapshot of another cluster from which this one starts, if it was restored from one. The
    /// log continues after the snapshot's last entry.
    pub restored: Option<SnapshotId>,
}

/// The maximum size of the encoded settings, in bytes.
const MAX_SETTINGS_BYTES: u32 = 4096;

impl Bootstrap {
    /// Appends the encoding to `out`: cluster id (16 bytes), epoch (8), bootstrap node (2), name
    /// (1 + length), configuration, settings (4 + length). For a restored cluster, the snapshot id
    /// follows.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u128_le(self.cluster.0);
        out.put_u64_le(self.epoch.0);
        out.put_u16_le(self.founder.number());
        out.put_short_bytes(self.name.as_bytes());
        self.configuration.encode(out);
        out.put_long_bytes(&self.settings);
        if let Some(restored) = &self.restored {
            restored.encode(out);
        }
    }

    /// Decodes the output of [`Bootstrap::encode`]. Trailing bytes are an error.
    pub fn decode(payload: &[u8]) -> Result<Bootstrap, DecodeError> {
        let mut reader = ByteReader::new(payload);
        let cluster = ClusterId(reader.u128("cluster id")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let raw_id = reader.u16("founder")?;
        let founder = NodeId::new(raw_id).ok_or_else(|| reader.invalid("founder", 2, 0))?;
        let name = reader.short_text("cluster name", u8::MAX)?.to_owned();
        let configuration = Configuration::decode(&mut reader)?;
        let settings = reader.long_bytes("settings", MAX_SETTINGS_BYTES)?.to_vec();
        let is_restored = reader.remaining() > 0;
        let restored = is_restored.then(|| SnapshotId::decode(&mut reader)).transpose()?;
        reader.finish()?;
        Ok(Bootstrap { cluster, epoch, founder, name, configuration, settings, restored })
    }
}

/// The first entry of a cluster's log. Every node keeps an identical copy forever, in its log or in
/// the snapshots that cover it, so a node that missed it can fetch it from any peer.
///
/// Clones share the entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapEntry {
    inner: Arc<BootstrapEntryInner>,
}

#[derive(PartialEq, Eq, Debug)]
struct BootstrapEntryInner {
    batch: Batch,
    bootstrap: Bootstrap,
}

/// Identifies a cluster's *history*: the log that starts with one particular bootstrap entry. This
/// distinguishes two clusters even if raft.ini gives them the same name and id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryId {
    /// The hash of the bootstrap entry, which includes the incarnations of the initial members.
    pub hash: u128,
    /// When the cluster was bootstrapped, according to the bootstrap node's clock.
    pub created_at: LogTime,
    /// The backup from which the cluster was restored, if any.
    pub restored: Option<SnapshotId>,
}

impl BootstrapEntry {
    /// The id of every bootstrap entry. Its term is zero because it precedes the first election.
    pub const ID: LogId = LogId::new(Term::ZERO, Index(1));

    /// Builds the entry from its payload and log time.
    #[must_use]
    pub fn make(bootstrap: Bootstrap, time: LogTime) -> BootstrapEntry {
        let mut payload = Vec::new();
        bootstrap.encode(&mut payload);
        let mut builder = BatchBuilder::default();
        let header = EntryHeader { kind: EntryKind::BOOTSTRAP, id: BootstrapEntry::ID, time };
        builder.push(header, &payload);
        let batch = builder.take().expect("an entry was pushed");
        BootstrapEntry { inner: Arc::new(BootstrapEntryInner { batch, bootstrap }) }
    }

    /// Decodes the only entry of `batch`.
    ///
    /// # Errors
    ///
    /// If `batch` holds anything but one entry of kind bootstrap with the id
    /// [`BootstrapEntry::ID`], or if that entry can't be read.
    pub fn new(batch: Batch) -> Result<BootstrapEntry, BatchError> {
        let (first, last) = (batch.first(), batch.last());
        if first != BootstrapEntry::ID || last != BootstrapEntry::ID {
            let found = if first == BootstrapEntry::ID { last } else { first };
            return Err(BatchError::Sequence { offset: 0, previous: LogId::ORIGIN, found });
        }
        let entry = batch.entry(BootstrapEntry::ID.index).expect("its only entry has this index");
        let to_batch_error =
            |error: DecodeError| BatchError::Entry { offset: 0, error: error.into() };
        if entry.kind() != EntryKind::BOOTSTRAP {
            let found = u64::from(entry.kind().0);
            return Err(to_batch_error(DecodeError::Invalid { field: "kind", offset: 10, found }));
        }
        let bootstrap = Bootstrap::decode(entry.payload())
            .map_err(|error| to_batch_error(error.shifted(ENTRY_HEADER_BYTES)))?;
        Ok(BootstrapEntry { inner: Arc::new(BootstrapEntryInner { batch, bootstrap }) })
    }

    /// The encoded entry, alone in its batch.
    #[must_use]
    pub fn batch(&self) -> &Batch {
        &self.inner.batch
    }

    /// The decoded payload.
    #[must_use]
    pub fn bootstrap(&self) -> &Bootstrap {
        &self.inner.bootstrap
    }

    /// The id of the history that starts with this entry.
    #[must_use]
    pub fn history_id(&self) -> HistoryId {
        let hash = Hash128::new().bytes(&self.batch().bytes()).finish();
        HistoryId { hash, created_at: self.time(), restored: self.bootstrap().restored }
    }

    /// The log time at which the entry was created.
    #[must_use]
    pub fn time(&self) -> LogTime {
        self.inner.batch.iter().next().map_or(LogTime(0), |entry| entry.time())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, MemberInfo, MemberRole};

    #[test]
    fn bootstrap_round_trips_and_rejects_truncation() {
        let restored =
            SnapshotId { last: LogId::new(Term(7), Index(812)), bytes: 4160, hash: u128::MAX };
        for restored in [None, Some(restored)] {
            assert_round_trip(&sample_bootstrap(restored));
        }
    }

    fn sample_bootstrap(restored: Option<SnapshotId>) -> Bootstrap {
        let member = MemberInfo {
            id: NodeId::new(1).unwrap(),
            incarnation: Some(Incarnation(5)),
            standing: MemberRole::Voter,
            address: "127.0.0.1:3111".to_owned(),
        };
        Bootstrap {
            cluster: ClusterId(77),
            epoch: Epoch(0),
            founder: NodeId::new(1).unwrap(),
            name: "raft".to_owned(),
            configuration: Configuration::new(vec![member]),
            settings: vec![1, 2, 3],
            restored,
        }
    }

    fn assert_round_trip(bootstrap: &Bootstrap) {
        let mut bytes = Vec::new();
        bootstrap.encode(&mut bytes);
        assert_eq!(&Bootstrap::decode(&bytes).unwrap(), bootstrap);
        // Cutting off exactly the optional 40-byte snapshot id leaves a valid encoding.
        let len_without_snapshot = bootstrap.restored.map_or(usize::MAX, |_| bytes.len() - 40);
        for length in (0..bytes.len()).filter(|length| *length != len_without_snapshot) {
            assert!(Bootstrap::decode(&bytes[..length]).is_err());
        }
        assert!(Bootstrap::decode(&[&bytes[..], &[0]].concat()).is_err());
        let entry = BootstrapEntry::make(bootstrap.clone(), LogTime(9));
        assert_eq!(BootstrapEntry::new(entry.batch().clone()).as_ref(), Ok(&entry));
        assert_eq!((entry.bootstrap(), entry.time()), (bootstrap, LogTime(9)));
    }
}
