//! Tests `raft-ctl ui` in a real browser. The steps are in `tools/raft-ctl/tests/ui`.

use std::path::Path;

use raft_test_cluster::harness::{assert_contains, binary_path, isolated_command, repo_path, run};

#[test]
#[ignore = "needs Chromium and Playwright"]
fn web_ui_works_in_chromium() {
    let ctl_binary = binary_path("raft-ctl");
    let mut nodejs = isolated_command(Path::new("node"));
    nodejs.current_dir(repo_path(""));
    nodejs.args(["--test-reporter=tap", "tools/raft-ctl/tests/ui/page.test.js"]);
    let report =
        run(nodejs.env("PROGRAMS", ctl_binary.parent().expect("the path should have a parent")))
            .expect_code(0);
    assert_contains(&report, &["# pass ", "# fail 0\n", "# skipped 0\n", "# todo 0\n"]);
    assert!(!report.contains("# pass 0\n"), "{report}");
}
