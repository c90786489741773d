//! Keys that are given as they are printed.

use crate::support::{FakeCluster, Mood};

#[test]
fn a_printed_key_is_understood_with_the_option_and_stays_literal_without_it() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.run(&["txn", r#"put "\xff1/a\u{0}" binary"#]).exits(0);
    let literal = cluster.run(&["put", r"\xff1/a", r"\xff"]);
    assert_eq!(literal.err, "note: \\xff1/a is taken literally; --escaped reads its escapes\n");

    assert_eq!(cluster.out(r"scan --escaped \xff1/"), "\"\\xff1/a\\u{0}\" = \"binary\"\n");
    assert_eq!(cluster.out(r"get --escaped --raw \xff1/a\u{0}"), "binary");
    assert_eq!(cluster.out(r"get --escaped --raw \\xff1/a"), r"\xff");
    let script = br"get --raw '\xff1/a\u{0}'";
    assert_eq!(cluster.run_with_input(&["shell", "--escaped"], script).out, "binary");

    let wrong = cluster.ctl(r"del --escaped a\q");
    assert!(wrong.code == 2 && wrong.err.contains("begins no escape"), "{}", wrong.err);
}
