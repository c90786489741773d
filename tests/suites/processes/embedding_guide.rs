//! Runs the commands of docs/guide/tutorials/embedding.md that lead from an empty crate to a three-node cluster.

use std::os::unix::fs::symlink;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, ClusterSpec, isolated_command, repo_path, run};

const EMBEDDING_GUIDE: &str = include_str!("../../../docs/guide/tutorials/embedding.md");

/// Runs before the page's commands. It gives the crate this project's dependency versions, which
/// are available offline, and a target directory that outlives the test. The nodes are killed when
/// the shell exits.
const SHELL_PRELUDE: &str = r#"
cargo() {
  "$CARGO" --offline "$@"
  if [ "$1" = new ]; then
    cp raft/Cargo.lock "$2"
    ln -s "$CARGO_TARGET_DIR" "$2/target"
  fi
}
trap 'kill -9 $(jobs -p) || true; wait; tail node-*.log >&2' EXIT
"#;

/// This test compiles the node and SQLite again, so only `tools/test` runs it.
#[test]
#[ignore = "needs cc"]
fn embedding_guide_builds_three_node_cluster_from_empty_crate() {
    let commands = EMBEDDING_GUIDE.split("```").find_map(|part| part.strip_prefix("sh\n")).unwrap();
    // Each test has its own IP address, on which the page's ports are free.
    let (host, _) = Cluster::new(&ClusterSpec::SINGLE_NODE).address(1);
    assert!(commands.contains("Host = 127.0.0.1"));
    let commands = commands.replace("127.0.0.1", &host.to_string());
    // Within this project, `cargo new` would add the crate to the workspace.
    let directory = tempfile::tempdir().unwrap();
    symlink(repo_path(""), directory.path().join("raft")).unwrap();

    let mut shell = isolated_command(Path::new("bash"));
    shell.args(["-ec", &format!("{SHELL_PRELUDE}{commands}")]).current_dir(&directory);
    shell.env("CARGO", env!("CARGO"));
    shell.env("CARGO_TARGET_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).join("empty-crate"));
    shell.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
    assert_eq!(run(&mut shell).expect_code(0), "[]\n[]\n[[\"ann\"]]\n");
}
