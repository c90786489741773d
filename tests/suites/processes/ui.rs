//! Tests `raft-ctl ui` in a real browser. The steps are in `tools/raft-ctl/tests/ui`.

use std::path::Path;

use raft_test_cluster::harness::{assert_contains, binary_path, isolated_command, repo_path, run};

#[test]
#[ignore = "needs Chromium and Playwright"]
fn web_ui_works_in_chromium() {
    let ctl = binary_path("raft-ctl");
    let mut node = isolated_command(Path::new("node"));
    node.current_dir(repo_path(""));
    node.args(["--test-reporter=tap", "tools/raft-ctl/tests/ui/page.test.js"]);
    let report = run(node.env("PROGRAMS", ctl.parent().expect("the path should have a parent")))
        .expect_code(0);
    assert_contains(&report, &["# pass 7\n", "# fail 0\n"]);
}
