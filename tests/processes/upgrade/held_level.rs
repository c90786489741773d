//! `MaxFeatureLevel`. `gate/unattended.rs` goes back to a release with it.

use raft_node::kv::FEATURE_LEVEL;
use rustix::process::Signal;

use super::{assert_refused, newer};
use crate::bench::{Cluster, Shape, assert_contains, lead};
use crate::forming::wait_for_level;

#[test]
fn one_follower_holds_the_level_until_its_file_is_reloaded() {
    let mut cluster = Cluster::elected(&Shape { cluster: "MaxFeatureLevel = 1", ..Shape::STEADY });
    wait_for_level(&cluster, 1);
    cluster.reconfigure("MaxFeatureLevel = 1", "MaxFeatureLevel = 7");
    for id in [1, 2] {
        cluster.node(id).shut_down();
        cluster.start_node_with(id, &["--set", "Cluster.MaxFeatureLevel=99"]);
        cluster.wait_until_all_have_caught_up();
    }
    lead(&cluster, 1);
    assert_refused(&cluster);
    assert_contains(&newer(&cluster).all(), &["MaxFeatureLevel"]);

    cluster.node(3).signal(Signal::HUP);
    wait_for_level(&cluster, 7);
    cluster.reconfigure("MaxFeatureLevel = 7", "");
    cluster.node(3).signal(Signal::HUP);
    wait_for_level(&cluster, FEATURE_LEVEL);

    // A value that comes too late does no harm.
    cluster.node(3).shut_down();
    cluster.start_node_with(3, &["--set", "Cluster.MaxFeatureLevel=1"]);
    lead(&cluster, 3);
    newer(&cluster).expect(1);
    wait_for_level(&cluster, FEATURE_LEVEL);
}
