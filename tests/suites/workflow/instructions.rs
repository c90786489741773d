//! Tests of `tools/checks/instructions.py`, which compares instruction counts with the last
//! release, and of the check in `tools/packaging/release` that requires it to pass.

use crate::checkout::{MockCheckout, assert_contains};

const COMPARE_SCRIPT: &str = "tools/checks/instructions.py";
const RELEASE_SCRIPT: &str = "tools/packaging/release";

/// The exit code of the mock package build. It shows that the release script passed its checks.
const EXIT_BUILD_STARTED: i32 = 42;

/// A mock `cargo` that "builds" `raft` by copying the file `cost`, and prints the manifest.
const MOCK_CARGO: &str = r#"#!/bin/sh
mkdir -p target/release
cp cost target/release/raft
cat Cargo.toml >&2
"#;

/// Mock instruction counts. Only `HSET` depends on the build, and one round of the current commit
/// is an outlier.
const MOCK_COUNTS: &str = r#"
def find_emulator(): pass
def cost(load, build): return int((build / "raft").read_text()) if load == "hset" else 500
def count(load, new, old): return {"programs": [9999, cost(load, new)], "baseline": [cost(load, old)]}
"#;

const RELEASE_PROFILE: &str =
    "[profile.release]\nopt-level = 2\n[profile.release.package]\nlog.opt-level = 3\n";

/// Returns a checkout in whose head commit `HSET` takes `cost` instructions. The commit follows two
/// releases, of which the later one takes 1,000.
fn checkout_with_cost(cost: &str) -> MockCheckout {
    let scripts = [COMPARE_SCRIPT, RELEASE_SCRIPT, "tools/compare/processes.py", ".gitignore"];
    let checkout = MockCheckout::with_scripts(&scripts);
    checkout.write("bin/cargo", MOCK_CARGO);
    checkout.write("tools/checks/instruction_counts.py", MOCK_COUNTS);
    checkout.write("tools/checks/soak", "#!/bin/sh\n");
    checkout.write(
        "tools/packaging/build-for-packages",
        &format!("#!/bin/sh\nexit {EXIT_BUILD_STARTED}"),
    );
    checkout.run_expecting("git init --quiet", 0);
    let releases = ["2000", "1000"].map(|released_cost| {
        checkout.write("cost", released_cost);
        checkout.write("Cargo.toml", "[profile.release]\ndebug = true\n[released]\n");
        checkout.commit();
        checkout.run_expecting("git rev-parse HEAD", 0).trim().to_owned()
    });
    checkout.write("tests/helpers/cluster/harness/releases.rs", &format!("{releases:?}"));
    checkout.write("Cargo.toml", &format!("[package]\n{RELEASE_PROFILE}[profile.dist]\n"));
    checkout.write("cost", cost);
    checkout.commit();
    checkout
}

#[track_caller]
fn assert_release_blocked(checkout: &MockCheckout) {
    assert_contains(&checkout.run_expecting(RELEASE_SCRIPT, 1), "instructions.py hasn't passed");
}

#[test]
#[ignore = "needs python3 and git"]
fn release_requires_comparison_of_its_commit() {
    let checkout = checkout_with_cost("1020");
    assert_release_blocked(&checkout);
    let output = checkout.run_expecting(COMPARE_SCRIPT, 0);
    assert_contains(&output, "| hset | 1,020 | 1,000 |");
    assert_contains(&output, &format!("[released]\n{RELEASE_PROFILE}"));
    assert!(!output.contains("debug = true"), "{output}");
    checkout.run_expecting(RELEASE_SCRIPT, EXIT_BUILD_STARTED);

    checkout.write("edit.rs", "");
    assert_release_blocked(&checkout);
    checkout.commit();
    assert_release_blocked(&checkout);
}

#[test]
#[ignore = "needs python3 and git"]
fn regression_in_one_workload_blocks_release() {
    let checkout = checkout_with_cost("1050");
    assert_contains(&checkout.run_expecting(COMPARE_SCRIPT, 1), "a regression in hset\n");
    assert_release_blocked(&checkout);
    checkout.run_expecting(&format!("{RELEASE_SCRIPT} --no-soak"), EXIT_BUILD_STARTED);
}

#[test]
#[ignore = "needs python3 and git"]
fn comparison_of_fewer_workloads_or_other_builds_is_not_recorded() {
    let checkout = checkout_with_cost("1000");
    for option in ["--only=put", "--programs=target/release", "--baseline=target/release"] {
        checkout.run_expecting(&format!("{COMPARE_SCRIPT} {option}"), 0);
    }
    checkout.write("cost", "900");
    checkout.run_expecting(COMPARE_SCRIPT, 0);
    checkout.write("cost", "1000");
    assert_release_blocked(&checkout);
}
