//! `raft-ctl ui` in a real browser. The steps are in `tools/raft-ctl/tests/ui`.

use std::path::Path;

use raft_test_cluster::harness::{assert_contains, in_project, program, run, tool};

#[test]
#[ignore = "needs Chromium and Playwright"]
fn the_page_works_in_chromium() {
    let ctl = tool("raft-ctl");
    let mut node = program(Path::new("node"));
    node.current_dir(in_project(""));
    node.args(["--test-reporter=tap", "tools/raft-ctl/tests/ui/page.test.js"]);
    let report = run(node.env("PROGRAMS", ctl.parent().expect("it is in a folder"))).expect(0);
    assert_contains(&report, &["# pass 7\n", "# fail 0\n"]);
}
