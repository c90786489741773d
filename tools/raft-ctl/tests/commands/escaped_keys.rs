//! Tests of `--escaped`, which accepts keys in the escaped form in which they are printed.

use crate::support::{FakeCluster, NodeBehavior};

#[test]
fn keys_are_unescaped_only_with_escaped_option() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run(&["txn", r#"put "\xff1/a\u{0}" binary"#]).expect_code(0);
    let literal = cluster.run(&["put", r"\xff1/a", r"\xff"]);
    assert_eq!(literal.stderr, "note: \\xff1/a is taken literally; --escaped reads its escapes\n");

    assert_eq!(cluster.run_ok(r"scan --escaped \xff1/"), "\"\\xff1/a\\u{0}\" = \"binary\"\n");
    assert_eq!(cluster.run_ok(r"get --escaped --raw \xff1/a\u{0}"), "binary");
    assert_eq!(cluster.run_ok(r"get --escaped --raw \\xff1/a"), r"\xff");
    let script = br"get --raw '\xff1/a\u{0}'";
    assert_eq!(cluster.run_with_input(&["shell", "--escaped"], script).stdout, "binary");

    let invalid = cluster.run_line(r"del --escaped a\q");
    assert!(
        invalid.code == 2 && invalid.stderr.contains("valid escape sequence"),
        "{}",
        invalid.stderr
    );
}
