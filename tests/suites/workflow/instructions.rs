//! `tools/compare/instructions.py`, and how `tools/packaging/release` asks for it.

use crate::checkout::{Checkout, assert_contains};

const COMPARE: &str = "tools/compare/instructions.py";
const RELEASE: &str = "tools/packaging/release";

/// The exit code of the mock that builds the packages' programs.
const BUILDS: i32 = 42;

/// Its "program" is the file `cost` of the sources. It prints the profile that is imposed on it.
const CARGO: &str = r#"#!/bin/sh
mkdir -p target/release
cp cost target/release/raft
for word; do case $word in *.toml) cat "$word" >&2 ;; esac; done
"#;

/// Only `HSET` depends on the build. One round of the checkout is disturbed.
const COUNTS: &str = r#"
def find_emulator(): pass
def cost(load, build): return int((build / "raft").read_text()) if load == "hset" else 500
def count(load, new, old): return {"programs": [9999, cost(load, new)], "baseline": [cost(load, old)]}
"#;

const PROFILE: &str =
    "[profile.release]\nopt-level = 2\n[profile.release.package]\nlog.opt-level = 3\n";

/// A commit with this cost, after two releases. The last one costs 1,000.
fn checkout(cost: &str) -> Checkout {
    let modules = ["tools/compare/pairs.py", "tools/compare/systems.py"];
    let checkout =
        Checkout::with_scripts(&[&modules[..], &[COMPARE, RELEASE, ".gitignore"]].concat());
    checkout.write("bin/cargo", CARGO);
    checkout.write("tools/compare/instruction_counts.py", COUNTS);
    checkout.write("tools/checks/soak", "#!/bin/sh\n");
    checkout.write("tools/packaging/build-for-packages", &format!("#!/bin/sh\nexit {BUILDS}"));
    checkout.expect("git init --quiet", 0);
    let releases = ["2000", "1000"].map(|released_cost| {
        checkout.write("cost", released_cost);
        checkout.commit();
        checkout.expect("git rev-parse HEAD", 0).trim().to_owned()
    });
    checkout.write("tests/helpers/cluster/harness/earlier.rs", &format!("{releases:?}"));
    checkout.write("Cargo.toml", &format!("[package]\n{PROFILE}[profile.dist]\n"));
    checkout.write("cost", cost);
    checkout.commit();
    checkout
}

#[track_caller]
fn assert_refused(checkout: &Checkout) {
    assert_contains(&checkout.expect(RELEASE, 1), "instructions.py hasn't passed");
}

#[test]
#[ignore = "needs python3 and git"]
fn a_release_is_built_only_after_a_comparison_of_its_commit() {
    let checkout = checkout("1020");
    assert_refused(&checkout);
    let printed = checkout.expect(COMPARE, 0);
    assert_contains(&printed, "| hset | 1,020 | 1,000 |");
    assert_contains(&printed, PROFILE);
    checkout.expect(RELEASE, BUILDS);

    checkout.write("edit.rs", "");
    assert_refused(&checkout);
    checkout.commit();
    assert_refused(&checkout);
}

#[test]
#[ignore = "needs python3 and git"]
fn a_regression_in_one_load_prevents_a_release() {
    let checkout = checkout("1050");
    assert_contains(&checkout.expect(COMPARE, 1), "a regression in hset\n");
    assert_refused(&checkout);
    checkout.expect(&format!("{RELEASE} --no-soak"), BUILDS);
}

#[test]
#[ignore = "needs python3 and git"]
fn a_comparison_of_fewer_loads_or_other_builds_is_not_recorded() {
    let checkout = checkout("1000");
    for option in ["--only=put", "--programs=target/release", "--baseline=target/release"] {
        checkout.expect(&format!("{COMPARE} {option}"), 0);
    }
    checkout.write("cost", "900");
    checkout.expect(COMPARE, 0);
    checkout.write("cost", "1000");
    assert_refused(&checkout);
}
