//! `tools/test`, and the scripts that install what it needs.

use std::os::unix::fs::symlink;
use std::{env, fs};

use crate::checkout::{Checkout, assert_contains};

const PASSED: i32 = 0;
const FAILED: i32 = 1;
const INCOMPLETE: i32 = 2;
const USAGE: i32 = 64;

/// The tests in the checkout, and what they need.
const TESTS: [(&str, &str); 4] = [
    ("mounts", "root"),
    ("parses", "jq"),
    ("takes_long", "jq and --full"),
    ("traces", "jq, strace and kube-apiserver"),
];

/// A checkout whose folder `bin` has a mock of each program, except these. The user is root.
fn checkout_without(missing: &[&str]) -> Checkout {
    let scripts = [
        "tools/test",
        "tools/setup/test-needs",
        "tools/setup/install-test-tools",
        "tools/setup/conda-install",
    ];
    let checkout = Checkout::with_scripts(&scripts);
    let table = fs::read_to_string(checkout.path("tools/setup/test-needs")).unwrap();
    let programs = table.split("| command -v ").skip(1).filter_map(|rest| rest.split(' ').next());
    for name in programs.chain(["cc", "node", "apt-get"]).filter(|name| !missing.contains(name)) {
        mock(&checkout, &format!("bin/{name}"), "");
    }
    for name in ["bash", "cp", "dirname", "grep", "mkdir", "sed", "sort"] {
        let path = env::var("PATH").unwrap();
        let mut candidates = env::split_paths(&path).map(|folder| folder.join(name));
        let real = candidates.find(|file| file.exists()).unwrap();
        symlink(real, checkout.path("bin").join(name)).unwrap();
    }
    mock(&checkout, "bin/cargo", "echo ${FULL_TESTS:+full} ${TESTS_AS_ROOT:+sudo} cargo \"$@\"");
    mock(&checkout, "bin/id", "echo 0");
    mock(&checkout, "bin/sudo", "echo \"$@\" >>sudo.log; SUDO_USER=ann \"$@\"");
    mock(&checkout, "bin/unshare", "[ $(id) = 0 ] || [ $SUDO_USER ]");
    mock(&checkout, "bin/valkey-server", "echo Valkey server v=9.1.0");
    mock(&checkout, "target/python/bin/pip", "");
    mock(&checkout, "tools/setup/apt-install", "cp bin/jq bin/$1");
    let tests =
        TESTS.map(|(name, needs)| format!("#[ignore = \"needs {needs}\"]\nfn {name}() {{}}\n"));
    checkout.write("tests/some.rs", &tests.concat());
    checkout.write("src/lib.rs", "");
    checkout
}

fn mock(checkout: &Checkout, name: &str, script: &str) {
    checkout.write(name, &format!("#!/bin/sh\n{script}\n"));
}

/// Runs a script of `tools`, which finds only the mocks.
#[track_caller]
fn run(checkout: &Checkout, line: &str, code: i32) -> String {
    checkout.expect(&format!("PATH=bin tools/{line}"), code)
}

#[test]
fn it_adds_the_simulator_and_the_ignored_tests_to_cargo_test() {
    let checkout = checkout_without(&[]);
    let cargo = "cargo test --locked --no-fail-fast";
    let added = format!(
        "{cargo} --package raft-sim\n{cargo} --workspace --tests -- --ignored mounts parses traces\n\n\
         --full would add 1 tests.\nPASSED\n"
    );
    assert_eq!(run(&checkout, "test", PASSED), format!("{cargo}\n{added}"));
    assert_eq!(run(&checkout, "test --only-added", PASSED), added);
    let full = run(&checkout, "test --full", PASSED);
    assert_contains(&full, "full cargo test");
    assert_contains(&full, "mounts parses takes_long traces\n\nPASSED");
    assert_contains(&run(&checkout, "test --ful", USAGE), "usage");
}

#[test]
fn it_runs_what_it_can_lists_the_rest_and_installs_nothing() {
    let checkout = checkout_without(&["strace"]);
    mock(&checkout, "bin/id", "echo 1000");
    let output = run(&checkout, "test", INCOMPLETE);
    assert_contains(&output, "--ignored parses\n");
    assert_contains(&output, "NOT RUN:\n  mounts: needs root\n  traces: needs strace\n");
    assert_contains(&output, "  strace: apt strace\nINCOMPLETE");
    assert!(!checkout.path("bin/strace").exists() && !checkout.path("sudo.log").exists());
}

#[test]
fn a_failure_of_any_part_is_that_of_the_command_and_hides_no_missing_test() {
    let checkout = checkout_without(&["strace"]);
    mock(&checkout, "bin/id", "echo 1000");
    for part in ["*fail-fast", "*raft-sim", "*parses", "*mounts"] {
        mock(&checkout, "bin/cargo", &format!("case $* in {part}) exit 101; esac"));
        assert_contains(&run(&checkout, "test --sudo", FAILED), "traces: needs strace");
    }
}

#[test]
fn a_user_who_asks_installs_through_sudo_and_runs_only_the_tests_that_need_root_through_it() {
    let checkout = checkout_without(&["strace"]);
    mock(&checkout, "bin/id", "echo 1000");
    let output = run(&checkout, "test --install --sudo", PASSED);
    assert_contains(&output, "--tests -- --ignored parses traces\n");
    let of_root = output.lines().find(|line| line.ends_with("-- --ignored mounts")).unwrap();
    assert_contains(of_root, "sudo");
    let log = fs::read_to_string(checkout.path("sudo.log")).unwrap();
    assert_contains(&log, "tools/setup/apt-install strace\n");
}

#[test]
fn kube_apiserver_is_installed_once_and_without_conda_the_other_tests_run() {
    let checkout = checkout_without(&["kube-apiserver"]);
    let output = run(&checkout, "test --install", INCOMPLETE);
    assert_contains(&output, "micromamba, conda or mamba is needed");
    assert_contains(&output, "--ignored mounts parses\n");

    mock(&checkout, "bin/conda", "exit 1");
    let output = run(&checkout, "setup/install-test-tools", FAILED);
    assert_contains(&output, "still missing, from conda: kubernetes-server");

    mock(&checkout, "bin/micromamba", "mkdir -p \"$5/bin\" && cp bin/jq \"$5/bin/kube-apiserver\"");
    run(&checkout, "test --install", PASSED);
    mock(&checkout, "bin/micromamba", "exit 1");
    assert_eq!(run(&checkout, "setup/install-test-tools", PASSED), "");
}

#[test]
fn no_new_service_starts_or_stays_enabled_even_if_the_installation_fails() {
    let checkout = Checkout::with_scripts(&["tools/setup/apt-install"]);
    let wants = "etc/systemd/system/multi-user.target.wants";
    checkout.expect(&format!("mkdir -p {wants} etc/rc2.d usr/sbin"), 0);
    checkout.expect(&format!("ln -s unit {wants}/ssh.service"), 0);
    let install = format!(
        "[ $1 = install ] || exit 0
         usr/sbin/policy-rc.d; echo policy $?
         ln -s unit {wants}/etcd.service
         ln -s unit etc/systemd/system/etcd2.service
         ln -s script etc/rc2.d/S01etcd
         exit 100"
    );
    mock(&checkout, "bin/apt-get", &install);
    assert_eq!(
        checkout.expect("DPKG_ROOT=. tools/setup/apt-install etcd-server", 100),
        "policy 101\n"
    );
    let left = checkout.expect("find etc/rc2.d etc/systemd usr ! -type d", 0);
    assert_eq!(left, format!("etc/rc2.d/K01etcd\n{wants}/ssh.service\n"));
}

#[test]
fn the_number_of_test_threads_follows_the_machine() {
    let checkout = Checkout::with_scripts(&[".cargo/runner"]);
    let command = ".cargo/runner printenv RUST_TEST_THREADS";
    for (cpus, threads) in [(1, "3\n"), (4, "12\n"), (64, "16\n")] {
        mock(&checkout, "bin/nproc", &format!("echo {cpus}"));
        assert_eq!(checkout.expect(command, 0), threads);
    }
    assert_eq!(checkout.expect(&format!("RUST_TEST_THREADS=1 {command}"), 0), "1\n");
}

#[test]
fn the_runner_uses_sudo_only_on_request() {
    let checkout = Checkout::with_scripts(&[".cargo/runner"]);
    mock(&checkout, "bin/sudo", "echo sudo; shift; exec \"$@\"");
    assert_eq!(checkout.expect(".cargo/runner echo test", 0), "test\n");
    assert_eq!(checkout.expect("TESTS_AS_ROOT=1 .cargo/runner echo test", 0), "sudo\ntest\n");
}
