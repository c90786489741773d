//! Tests of `import` with files that it can read only in part, or not at all.

use crate::support::{FakeCluster, NodeBehavior, ProcessOutput};

/// Imports a dump that consists of these parts. Its checksum is zero, and so isn't verified.
fn import_dump(cluster: &FakeCluster, options: &[&str], parts: &[&[u8]]) -> ProcessOutput {
    let dump = [&parts.concat()[..], b"\xff", &[0; 8]].concat();
    cluster.run_with_input(&[&["import", "-"], options].concat(), &dump)
}

#[test]
fn key_metadata_of_modules_is_unsupported_and_can_be_skipped() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let parts: [&[u8]; 4] = [
        b"REDIS0013",
        // Two classes: one with a number, and one with a string.
        b"\xf3\x02abcd\x02\x07\0efgh\x05\x02xy\0",
        b"\0\x06tagged\x01v",
        b"\0\x05plain\x01w",
    ];
    import_dump(&cluster, &["--dry-run"], &parts)
        .expect_stderr("metadata of the key \"tagged\"")
        .expect_stderr("1 item of")
        .expect_stderr("--skip-unsupported imports the rest");
    import_dump(&cluster, &["--dry-run", "--skip-unsupported"], &parts)
        .expect_code(0)
        .expect_stdout("2 keys");
}

#[test]
fn unknown_opcode_is_blamed_on_the_format_and_not_on_a_key() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let cases: [(&[u8], &str); 4] = [
        (b"REDIS0015\xfa\x09redis-ver\x068.10.0\xf2", "format 15, written by Redis \"8.10.0\""),
        (b"VALKEY081\xfa\x0avalkey-ver\x0210\xf1", "format 81, written by Valkey \"10\""),
        (b"REDIS0099\xc8", "opcode 200"),
        (b"VALKEY080\xf3", "slots were being migrated"),
    ];
    for (start, expected) in cases {
        let output = import_dump(&cluster, &["--skip-unsupported"], &[start, b"\x01k\x01v"]);
        assert!(output.code != 0 && !output.stderr.contains("delete"), "{output:?}");
        output.expect_stderr(expected);
    }
    import_dump(&cluster, &[], &[b"REDIS0014\x1c\x01k\x01v"])
        .expect_stderr("the key \"k\" has a type that the cluster lacks (28)")
        .expect_stderr("format 14");
}

#[test]
fn text_of_another_format_is_named_once_with_the_formats_that_import_takes() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for (text, format) in [
        ("key,value\nuser:1,ann\nuser:2,bob\n", "CSV"),
        ("\u{feff}\"a\";\"1\"\r\n\"b\";\"2\"\r\n", "CSV"),
        ("a\t1\nb\t2\n", "CSV"),
        ("SET a 1,2\nHSET h f v\n", "Redis commands"),
        ("\nset a 1\nset b 2\n", "Redis commands"),
        ("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n", "Redis commands"),
    ] {
        for option in ["--clients=1", "--dry-run", "--skip-unsupported"] {
            let output = cluster.run_with_input(&["import", "-", option], text.as_bytes());
            assert_ne!(output.code, 0, "{output:?}");
            assert_eq!(output.stderr.matches("seems to be").count(), 1, "{output:?}");
            assert!(!output.stderr.contains("expected an object"), "{output:?}");
            output.expect_stderr(format).expect_stderr("JSON lines").expect_stderr("dump.rdb");
        }
    }
    // A stray first line doesn't hide the keys after it, nor a later mistake.
    let text = b"Warning: one, two\n{\"key\":\"a\",\"value\":\"1\"}\nb,2\n";
    cluster.run_with_input(&["import", "-"], text).expect_stderr("line 3: expected an object");
    assert_eq!(cluster.run_ok("get a --raw"), "1");
}
