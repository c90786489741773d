//! Runs the tests of `tools/compare`, which mock the host and the measured systems.

use std::process::Command;

#[test]
#[ignore = "needs python3"]
fn disturbed_rounds_are_repeated() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/test_compare.py");
    let output = Command::new("python3").args(["-B", script]).output().expect("needs python3");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
