//! The commands with which docs/embedding.md gets from an empty crate to three nodes.

use std::os::unix::fs::symlink;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, ClusterSpec, isolated_command, repo_path, run};

const PAGE: &str = include_str!("../../../docs/embedding.md");

/// Runs before the page's commands. The crate gets the versions of this project's dependencies, which are there
/// offline, and a target directory that outlives the test. The nodes end with the shell.
const PRELUDE: &str = r#"
cargo() {
  "$CARGO" --offline "$@"
  if [ "$1" = new ]; then
    cp raft/Cargo.lock "$2"
    ln -s "$CARGO_TARGET_DIR" "$2/target"
  fi
}
trap 'kill -9 $(jobs -p) || true; wait; tail node-*.log >&2' EXIT
"#;

/// It compiles the node and SQLite once more, so `tools/test` runs it instead of `cargo test`.
#[test]
#[ignore = "needs cc"]
fn embedding_guide_builds_three_node_cluster_from_empty_crate() {
    let commands = PAGE.split("```").find_map(|part| part.strip_prefix("sh\n")).unwrap();
    // The page's ports are free at a test's own address.
    let (host, _) = Cluster::new(&ClusterSpec::SINGLE_NODE).address(1);
    assert!(commands.contains("Host = 127.0.0.1"));
    let commands = commands.replace("127.0.0.1", &host.to_string());
    // Within this project, `cargo new` would add the crate to the workspace.
    let directory = tempfile::tempdir().unwrap();
    symlink(repo_path(""), directory.path().join("raft")).unwrap();

    let mut shell = isolated_command(Path::new("bash"));
    shell.args(["-ec", &format!("{PRELUDE}{commands}")]).current_dir(&directory);
    shell.env("CARGO", env!("CARGO"));
    shell.env("CARGO_TARGET_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).join("empty-crate"));
    shell.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
    assert_eq!(run(&mut shell).expect_code(0), "[]\n[]\n[[\"ann\"]]\n");
}
