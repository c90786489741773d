//! The archiver beside the programs of a release.

use raft_test_cluster::harness::{
    Cluster, Earlier, Process, Release, Shape, assert_contains, run, wait_until,
};

use super::merging::is_merged;
use super::rollbacks::{assert_both_restore, roll_back};
use super::{Archive, HAS_REPORTED, files_in};
use crate::upgrade::interfaces::{PATIENT, assert_kept, fields};

fn old_archiver(programs: &Earlier, cluster: &Cluster) -> Process {
    let mut command = programs.raft_ctl(cluster);
    command.args(["backup", "follow", "archive"]);
    cluster.launch(command, "the old archiver")
}

#[test]
#[ignore = "needs the git history"]
fn an_old_archive_is_continued_and_merged_beside_old_nodes_and_an_old_archiver() {
    for programs in Earlier::built_since(Release::V0_9) {
        let mut cluster = Cluster::new(&Shape::LONE);
        cluster.start_node_of(1, &programs.raft());
        let archive = Archive::local().quick();
        let mut old = old_archiver(programs, &cluster);
        (0..4).for_each(|key| archive.put(&cluster, &format!("old-{key}")));
        old.kill();
        cluster.node(1).shut_down();
        cluster.start_node_of(1, &programs.raft());

        let mut new = archive.follow(&cluster, "--merge 3");
        new.wait_for_output(HAS_REPORTED);
        wait_until("a merged file", || {
            archive.put(&cluster, "new");
            let files = files_in(&cluster.directory().join("archive"), ".log");
            files.iter().any(|path| is_merged(&path.to_string_lossy()))
        });
        let mut old = old_archiver(programs, &cluster);
        old.wait_for_output("continuing after");
        (0..4).for_each(|key| archive.put(&cluster, &format!("both-{key}")));
        new.kill();
        cluster.ctl("snapshot trigger");
        archive.put(&cluster, "old-again");
        assert_eq!(archive.periods(&cluster).len(), 1, "{}", old.output());
        assert_eq!(archive.keys(&cluster, "").len(), 10);
        archive.assert_all_offers_restore(&cluster);

        let verified =
            run(programs.raft_ctl(&cluster).args(["backup", "verify", "archive", "--json"]));
        if programs.release >= Release::V0_10 {
            verified.expect(0);
            let mut base = programs.raft_ctl(&cluster);
            let before =
                run(base.args(["backup", "base", "archive", "--json"]).args(PATIENT)).expect(0);
            let now = archive.run(&cluster, "base --json").expect(0);
            assert_kept("backup base", &fields(&before), &fields(&now));
        } else {
            // Release 0.9 can't read merged files.
            assert_contains(&verified.expect(2), &["version 2"]);
        }
    }
}

#[test]
#[ignore = "needs the git history"]
fn a_rollback_after_the_last_file_of_an_old_archiver_is_noticed() {
    for programs in Earlier::built_since(Release::V0_9) {
        let mut cluster = Cluster::elected(&Shape::LONE);
        let archive = Archive::local().quick();
        let mut old = old_archiver(programs, &cluster);
        roll_back(&mut cluster, &archive, &mut old, 40);
        old.kill();
        let _new = archive.follow(&cluster, "");
        assert_both_restore(&cluster, &archive, 40);
    }
}
