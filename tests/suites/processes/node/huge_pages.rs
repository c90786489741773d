//! Tests that the node and the gate use transparent huge pages only if the huge page size is small.

use std::fs;
use std::process::Command;

use raft_test_cluster::harness::{Cluster, ClusterSpec, binary_path, run};

/// Traces the program `$0`, with the kernel's reported huge page size replaced by the file `size`.
const TRACE_SCRIPT: &str = "mount --bind size /sys/kernel/mm/transparent_hugepage/hpage_pmd_size \
                            && strace -e trace=prctl,madvise \"$0\" --version 2>&1";

#[test]
#[ignore = "needs root and strace"]
fn oversized_huge_pages_are_turned_off_before_the_first_allocation() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    for program in [cluster.node_binary.clone(), binary_path("raft-gate")] {
        for (page_size_mib, is_oversized) in [(2, false), (32, true), (512, true)] {
            fs::write(cluster.directory().join("size"), format!("{}\n", page_size_mib << 20))
                .unwrap();
            let mut command = Command::new("unshare");
            command.args(["--mount", "sh", "-c", TRACE_SCRIPT]).arg(&program);
            let syscalls = run(command.current_dir(cluster.directory())).expect_code(0);
            let (before_arena, _) = syscalls.split_once("MADV_HUGEPAGE").expect(&syscalls);
            assert_eq!(before_arena.contains("PR_SET_THP_DISABLE, 1"), is_oversized, "{syscalls}");
        }
    }
}
