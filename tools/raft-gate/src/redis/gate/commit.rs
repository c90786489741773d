//! What programs have done and the cluster hasn't carried out yet.
//!
//! Programs of several clients that are committed together run one after the other, each on what those
//! before it have left. So many clients can use the same key at once.

use bytes::Bytes;
use raft_node::kv::{Action, TransactionBuilder};
use raft_node::model::Malformed;

use super::clients::ClientId;
use crate::redis::command::{PendingWrite, ReadSet, Record, WriteSet};

/// What some programs have done one after the other.
#[derive(Clone, Debug, Default)]
pub(super) struct Commit {
    /// The number of the changes to which it belongs.
    pub(super) number: u64,
    /// The keys as they were read. If one of them has changed since, nothing is done.
    pub(super) read_set: ReadSet,
    pub(super) write_set: WriteSet,
    pub(super) clients: Vec<ClientId>,
    /// The step that carries out all of it.
    pub(super) transaction: TransactionBuilder,
}

impl Commit {
    /// Adds the keys that the next program has read. Those that are there already stay as they are: if they
    /// have changed since, all programs run again.
    pub(super) fn learn(&mut self, read_set: &ReadSet) {
        for (key, record) in read_set {
            self.read_set.entry(key.clone()).or_insert_with(|| record.clone());
        }
    }

    /// The keys that were read or changed.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.read_set.keys().chain(self.write_set.keys())
    }

    /// Whether it has read or changed this key.
    pub(super) fn uses(&self, key: &Bytes) -> bool {
        self.read_set.contains_key(key) || self.write_set.contains_key(key)
    }

    /// How much room it needs in an entry.
    pub(super) fn size(&self) -> usize {
        // Conditions and steps each have a limit of their own.
        self.read_set.len().max(self.write_set.len())
    }

    /// About how many bytes it needs there.
    pub(super) fn bytes(&self) -> usize {
        self.write_set.iter().map(|(key, write)| key.len() + write.value_bytes()).sum()
    }

    /// The length of the longest value that is written.
    pub(super) fn longest_value(&self) -> usize {
        self.write_set.values().map(PendingWrite::value_bytes).max().unwrap_or(0)
    }

    /// Adds this client's program. `write_set` includes the writes of the programs before it.
    pub(super) fn add(&mut self, client: ClientId, write_set: WriteSet) {
        self.clients.push(client);
        self.write_set = write_set;
    }

    /// Builds the compare-and-swap transaction.
    pub(super) fn complete(&mut self) -> Result<(), Malformed> {
        let mut nested = TransactionBuilder::default();
        for (key, record) in &self.read_set {
            nested.require(&Record::unchanged(key, record.as_ref()));
        }
        for (key, write) in &self.write_set {
            nested.then_do(&write.action(key));
        }
        self.transaction = TransactionBuilder::default();
        // Nested, so that a failed comparison spares the other changes in the same entry.
        self.transaction.then_do(&Action::Nested(nested.transaction()?));
        Ok(())
    }
}
