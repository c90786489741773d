//! The state machine. Its snapshots are empty, and only allow openraft to purge the log.

use std::io;

use futures_util::{Stream, StreamExt};
use openraft::impls::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use raft_peers::Store;

use crate::TypeConfig;

pub struct StateMachine {
    store: Store,
    applied: Option<LogIdOf<TypeConfig>>,
    members: StoredMembershipOf<TypeConfig>,
}

impl StateMachine {
    pub fn new(store: Store) -> Self {
        Self { store, applied: None, members: Default::default() }
    }
}

pub struct EmptySnapshotBuilder(SnapshotMetaOf<TypeConfig>);

impl RaftSnapshotBuilder<TypeConfig> for EmptySnapshotBuilder {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        let Self(meta) = self;
        Ok(SnapshotOf::<TypeConfig, ()> { meta: meta.clone(), snapshot: () })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = EmptySnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(put) => self.store.apply(&put.0),
                EntryPayload::Membership(members) => {
                    self.members = StoredMembershipOf::<TypeConfig>::new(self.applied, members)
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> EmptySnapshotBuilder {
        EmptySnapshotBuilder(SnapshotMetaOf::<TypeConfig> {
            last_log_id: self.applied,
            last_membership: self.members.clone(),
        })
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<TypeConfig>, _: ()) -> io::Result<()> {
        panic!("a follower needs a snapshot, which this server doesn't implement")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        Ok(None)
    }
}
