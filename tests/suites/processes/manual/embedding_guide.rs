//! Tests the manual's pages about the library: follows the state machine tutorial from an empty
//! crate to three nodes, and checks that the pages show only Rust code that other tests run.

use std::fs;
use std::path::Path;

use raft_test_cluster::harness::{Cluster, ClusterSpec, isolated_command, repo_path, run};

const EMBEDDING_GUIDE: &str = include_str!("../../../../docs/guide/tutorials/embedding.md");

/// Runs before the page's commands. It gives the crate this project's dependency versions, which
/// are available offline, and a target directory that outlives the test. The nodes are killed when
/// the shell exits.
const SHELL_PRELUDE: &str = r#"
cargo() {
  "$CARGO" --offline "$@"
  if [ "$1" = new ]; then
    cp "$REPOSITORY/Cargo.lock" "$2"
    ln -s "$CARGO_TARGET_DIR" "$2/target"
  fi
}
trap 'kill -9 $(jobs -p) || true; wait; tail node-*.log >&2' EXIT
"#;

const PAGES_WITH_RUST: [&str; 4] = [
    "README.md",
    "docs/guide/how-to/rust-client.md",
    "docs/guide/reference/custom-state-machines.md",
    "docs/guide/tutorials/embedding.md",
];

/// Examples that this suite runs, and files with doctests.
const TESTED_SOURCES: [&str; 15] = [
    "examples/keys.rs",
    "examples/ledger/machine.rs",
    "examples/ledger/main.rs",
    "src/api/embedded/leadership.rs",
    "src/api/embedded/local_reads.rs",
    "src/api/embedded/test_cluster.rs",
    "src/client/asynchronous/key_guard.rs",
    "src/client/asynchronous/lock.rs",
    "src/client/asynchronous/mod.rs",
    "src/client/asynchronous/one_write.rs",
    "src/client/asynchronous/watch.rs",
    "src/client/blocking/mod.rs",
    "src/client/blocking/keys.rs",
    "src/client/blocking/lock.rs",
    "src/lib.rs",
];

/// Removes indentation, doc comment markers and the hidden lines of doctests.
fn normalize_code(code: &str) -> String {
    let lines = code.lines().map(|line| {
        line.trim_start().trim_start_matches("///").trim_start_matches("//!").trim_start()
    });
    lines.filter(|line| !line.starts_with("# ")).collect::<Vec<_>>().join("\n")
}

#[test]
fn rust_blocks_are_excerpts_of_tested_code() {
    let read = |path| fs::read_to_string(repo_path(path)).unwrap();
    let sources = TESTED_SOURCES.map(|path| normalize_code(&read(path)));
    for path in PAGES_WITH_RUST {
        let page = read(path);
        assert!(page.contains("```rust\n"), "{path} has no Rust code");
        for block in page.split("```").filter_map(|part| part.strip_prefix("rust\n")) {
            let excerpt = normalize_code(block);
            let is_tested = sources.iter().any(|source| source.contains(&excerpt));
            assert!(is_tested, "{path}: no tested source contains this code:\n{block}");
        }
    }
}

/// Returns the tutorial as a shell script, and its expected output. A block that is neither
/// commands nor output is appended to the file that the text before it names last.
fn tutorial_script() -> (String, String) {
    let (mut script, mut output) = (String::new(), String::new());
    let mut parts = EMBEDDING_GUIDE.split("```");
    while let (Some(text), Some(block)) = (parts.next(), parts.next()) {
        match block.split_once('\n').expect("a code block should have several lines") {
            ("sh", commands) => script.push_str(commands),
            ("text", lines) => output.push_str(lines),
            (_, content) => {
                let file = text.rsplit('`').nth(1).expect("the text should name a file");
                script.push_str(&format!("cat >> {file} <<'END'\n{content}END\n"));
            }
        }
    }
    (script, output)
}

/// This test compiles the node again, so only `tools/test` runs it.
#[test]
#[ignore = "needs cc"]
fn embedding_guide_builds_three_node_cluster_from_empty_crate() {
    let (commands, expected_output) = tutorial_script();
    // Each test has its own IP address, on which the page's ports are free.
    let (host, _) = Cluster::new(&ClusterSpec::SINGLE_NODE).address(1);
    assert!(commands.contains("Host = 127.0.0.1"));
    let commands = commands.replace("127.0.0.1", &host.to_string());
    // If the library's path changed with each run, cargo would compile all its crates again.
    assert!(commands.contains(" --path ../raft "));
    let commands = commands.replace(" --path ../raft ", " --path \"$REPOSITORY\" ");
    // Within this project, `cargo new` would add the crate to the workspace.
    let directory = tempfile::tempdir().unwrap();

    let mut shell = isolated_command(Path::new("bash"));
    shell.args(["-ec", &format!("{SHELL_PRELUDE}{commands}")]).current_dir(&directory);
    shell.env("CARGO", env!("CARGO")).env("REPOSITORY", repo_path(""));
    shell.env("CARGO_TARGET_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).join("empty-crate"));
    shell.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
    assert_eq!(run(&mut shell).expect_code(0), expected_output);
}
