//! Node and gate use transparent huge pages only if they are small.

use std::fs;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, Shape, run, tool};

/// Traces the program `$0` on a kernel whose huge pages seem to have the size in the file `size`.
const TRACE: &str = "mount --bind size /sys/kernel/mm/transparent_hugepage/hpage_pmd_size && \
                     strace -e trace=prctl,madvise \"$0\" --version 2>&1";

#[test]
#[ignore = "needs root and strace"]
fn oversized_huge_pages_are_turned_off_before_the_first_allocation() {
    let cluster = Cluster::new(&Shape::LONE);
    for program in [cluster.program.clone(), tool("raft-gate")] {
        for (mebibytes, is_oversized) in [(2, false), (32, true), (512, true)] {
            fs::write(cluster.directory().join("size"), format!("{}\n", mebibytes << 20)).unwrap();
            let mut command = Command::new("unshare");
            command.args(["--mount", "sh", "-c", TRACE]).arg(&program);
            let calls = run(command.current_dir(cluster.directory())).expect(0);
            let (before_arena, _) = calls.split_once("MADV_HUGEPAGE").expect(&calls);
            assert_eq!(before_arena.contains("PR_SET_THP_DISABLE, 1"), is_oversized, "{calls}");
        }
    }
}
