//! Tests of accidents that involve copied data directories, restored volumes and reused names.
//!
//! Each test causes an accident, follows the advice that the node or `raft-ctl` prints, and checks
//! which writes survive. An *image* is a copy of a node's data directory. See
//! docs/internals/rollback-protocol.md for the protocol under test.

mod clones;
mod forks;
mod other_clusters;
mod rejoining;
mod restore_drills;
mod rollbacks;
mod startup_wait;

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::{Member, MemberRole};
use raft_test_cluster::harness::{
    CONVERGING, Cluster, REJOINING, copy_directory, wait_for, wait_for_recovery, wait_until,
};

use crate::membership::auto_join::wait_for_role;
use crate::membership::members::wait_for_identity;

/// The number of keys that one call of `write_keys` writes.
const KEY_COUNT: usize = 100;

fn write_keys(cluster: &Cluster, prefix: &str) {
    let mut client = cluster.client();
    (0..KEY_COUNT).for_each(|i| client.put_until_acked(&format!("{prefix}-{i}"), "value"));
}

fn count_keys(cluster: &Cluster, prefix: &str) -> usize {
    cluster.client().scan().keys().filter(|key| key.starts_with(prefix)).count()
}

/// Copies the directory of a running node, as a snapshot of its virtual disk would.
pub(crate) fn take_image(cluster: &mut Cluster, id: u16) -> PathBuf {
    cluster.wait_for_convergence();
    let image = cluster.directory().join(format!("image-{id}"));
    cluster.node(id).freeze();
    copy_directory(&cluster.data_directory(id), &image);
    cluster.node(id).signal(rustix::process::Signal::CONT);
    image
}

/// Kills node `id` and replaces its data directory with a copy of `image`.
pub(crate) fn restore_image(cluster: &mut Cluster, id: u16, image: &Path) {
    cluster.node(id).kill();
    fs::remove_dir_all(cluster.data_directory(id)).expect("failed to remove the data directory");
    copy_directory(image, &cluster.data_directory(id));
}

/// Waits until the output of `raft-ctl health` contains all of `texts`, and returns that output.
#[track_caller]
pub(crate) fn wait_for_health(cluster: &Cluster, texts: &[&str]) -> String {
    wait_for(&format!("health to report {texts:?}"), || {
        let health = cluster.try_ctl("health --json").stdout;
        texts.iter().all(|text| health.contains(text)).then_some(health)
    })
}

/// Waits until a new incarnation has replaced `old_member` as a voter and the cluster is healthy.
#[track_caller]
fn wait_for_new_incarnation(cluster: &Cluster, old_member: Member) {
    let id = old_member.id.number();
    wait_until("a new incarnation", || wait_for_identity(cluster, id) != old_member);
    wait_for_role(cluster, id, MemberRole::Voter);
    wait_for_recovery(cluster, &[CONVERGING, REJOINING].concat());
}

/// Returns the quarantine directory of node `id`, which must have exactly one.
#[track_caller]
fn quarantine_dir(cluster: &Cluster, id: u16) -> PathBuf {
    let dirs = fs::read_dir(cluster.data_directory(id).join("set-aside"))
        .expect("the node should have quarantined data");
    let dirs: Vec<PathBuf> =
        dirs.map(|dir| dir.expect("failed to list set-aside/").path()).collect();
    let [dir] = dirs.try_into().expect("expected exactly one quarantine directory");
    dir
}

/// Recovers the cluster from the data directories of the nodes `ids`, as described in
/// docs/guide/how-to/recovery.md.
pub(crate) fn recover_from(cluster: &mut Cluster, ids: &[u16]) {
    for node_id in cluster.ids() {
        if cluster.is_running(node_id) {
            cluster.node(node_id).kill();
        }
    }
    let directories = Vec::from_iter(ids.iter().map(|id| format!("data/{id}"))).join(" ");
    let plan = cluster.ctl(&format!("recover plan {directories} --save plan.json"));
    let plan_hash = plan
        .split_whitespace()
        .skip_while(|word| *word != "--plan")
        .nth(1)
        .expect("the plan should include its hash");
    cluster.ctl(&format!("recover apply --plan {plan_hash} --from plan.json {directories} --yes"));
    ids.iter().for_each(|id| cluster.start_node(*id));
}
