// The only member of a cluster, for programs that run a driver without its shell: the test that
// counts allocations, and the benchmark of snapshots.

use std::time::Duration;

use raft_node::kv::Settings;
use raft_node::model::{
    Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, LogTime, Member,
    MemberInfo, MemberRole, NodeId,
};
use raft_node::node::driver::SnapshotRules;

/// The address that it announces.
pub(crate) const ADDRESS: &str = "127.0.0.1:3111";

/// Snapshots are only taken on request.
pub(crate) const ON_REQUEST: SnapshotRules = SnapshotRules {
    min_log_bytes: u64::MAX,
    log_ratio: 1,
    max_age: Duration::MAX,
    max_lag_bytes: 0,
};

/// The number and incarnation of the node.
pub(crate) fn member() -> Member {
    let id = NodeId::new(1).expect("nodes are counted from 1");
    Member { id, incarnation: Incarnation(7) }
}

/// The first entry of its log.
pub(crate) fn bootstrap() -> BootstrapEntry {
    let info = MemberInfo {
        id: member().id,
        incarnation: Some(member().incarnation),
        standing: MemberRole::Voter,
        address: ADDRESS.to_owned(),
    };
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        epoch: Epoch(1),
        founder: member().id,
        name: "raft".to_owned(),
        configuration: Configuration::new(vec![info]),
        settings: Settings::default().encode(),
        restored: None,
    };
    BootstrapEntry::make(bootstrap, LogTime(1))
}
