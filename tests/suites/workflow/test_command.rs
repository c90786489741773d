//! Tests of `tools/test` and of the scripts that install the tests' prerequisites.

use std::os::unix::fs::symlink;
use std::{env, fs};

use crate::checkout::{MockCheckout, assert_contains};

const EXIT_PASSED: i32 = 0;
const EXIT_FAILED: i32 = 1;
const EXIT_INCOMPLETE: i32 = 2;
const EXIT_USAGE: i32 = 64;

/// The ignored tests in the mock checkout, with their prerequisites.
const IGNORED_TESTS: [(&str, &str); 5] = [
    ("drains", "jq and idle CPUs"),
    ("mounts", "root"),
    ("parses", "jq"),
    ("takes_long", "jq and --full"),
    ("traces", "jq, strace and kube-apiserver"),
];

/// Returns a checkout whose `bin` directory has a mock of every required program except those in
/// `missing`. The user appears to be root.
fn checkout_without(missing: &[&str]) -> MockCheckout {
    let scripts = [
        "tools/test",
        "tools/setup/test-needs",
        "tools/setup/install-test-tools",
        "tools/setup/conda-install",
    ];
    let checkout = MockCheckout::with_scripts(&scripts);
    let table = fs::read_to_string(checkout.path("tools/setup/test-needs")).unwrap();
    let programs = table.split("| command -v ").skip(1).filter_map(|rest| rest.split(' ').next());
    for name in programs.chain(["cc", "node", "apt-get"]).filter(|name| !missing.contains(name)) {
        write_mock(&checkout, &format!("bin/{name}"), "");
    }
    for name in ["bash", "cat", "cp", "dirname", "grep", "mkdir", "nice", "sed", "sort"] {
        let path = env::var("PATH").unwrap();
        let mut candidates = env::split_paths(&path).map(|dir| dir.join(name));
        let real_program = candidates.find(|file| file.exists()).unwrap();
        symlink(real_program, checkout.path("bin").join(name)).unwrap();
    }
    write_mock(&checkout, "bin/cargo", "echo ${TESTS_AS_ROOT:+sudo} cargo \"$@\"");
    write_mock(&checkout, "bin/id", "echo 0");
    write_mock(&checkout, "bin/sudo", "echo \"$@\" >>sudo.log; SUDO_USER=ann \"$@\"");
    write_mock(&checkout, "bin/unshare", "[ $(id) = 0 ] || [ $SUDO_USER ]");
    write_mock(&checkout, "bin/valkey-server", "echo Valkey server v=9.1.0");
    write_mock(&checkout, "target/python/bin/pip", "");
    write_mock(&checkout, "tools/setup/apt-install", "cp bin/jq bin/$1");
    let tests = IGNORED_TESTS.map(|(name, prerequisites)| {
        format!("#[ignore = \"needs {prerequisites}\"]\nfn {name}() {{}}\n")
    });
    checkout.write("tests/some.rs", &tests.concat());
    checkout.write("src/lib.rs", "");
    checkout
}

fn write_mock(checkout: &MockCheckout, name: &str, script: &str) {
    checkout.write(name, &format!("#!/bin/sh\n{script}\n"));
}

/// Runs a script in `tools` with only the mocks on its `PATH`, and asserts that it exits with
/// `code`.
#[track_caller]
fn run_tool(checkout: &MockCheckout, line: &str, code: i32) -> String {
    checkout.run_expecting(&format!("PATH=bin tools/{line}"), code)
}

#[test]
fn runs_cargo_test_then_simulator_and_ignored_tests() {
    let checkout = checkout_without(&[]);
    let cargo = "cargo test --locked --no-fail-fast";
    let added_stages = format!(
        "{cargo} --workspace --tests -- --ignored mounts parses traces\n{cargo} --package raft-sim\n\
         {cargo} --workspace --tests -- --ignored --test-threads=1 drains\n\n\
         --full would add 1 tests.\nPASSED\n"
    );
    assert_eq!(run_tool(&checkout, "test", EXIT_PASSED), format!("{cargo}\n{added_stages}"));
    assert_eq!(run_tool(&checkout, "test --only-added", EXIT_PASSED), added_stages);
    let full_output = run_tool(&checkout, "test --full", EXIT_PASSED);
    assert_contains(&full_output, "cargo build --locked --release\n");
    assert_contains(&full_output, "mounts parses takes_long traces\n");
    assert_contains(&full_output, "drains\n\nPASSED");
    assert_contains(&run_tool(&checkout, "test --ful", EXIT_USAGE), "usage");
}

#[test]
fn simulator_runs_beside_the_ignored_tests_but_not_beside_those_that_need_idle_cpus() {
    let checkout = checkout_without(&[]);
    checkout.run_expecting("mkfifo pipe", 0);
    // Opening the FIFO blocks until the other side opens it too.
    let cargo = "case $* in
        *raft-sim) cat pipe >simulated ;;
        *traces) echo done >pipe ;;
        *drains) grep done simulated ;;
        esac";
    write_mock(&checkout, "bin/cargo", cargo);
    run_tool(&checkout, "test --only-added", EXIT_PASSED);
}

#[test]
fn missing_prerequisites_are_listed_but_not_installed() {
    let checkout = checkout_without(&["strace"]);
    write_mock(&checkout, "bin/id", "echo 1000");
    let output = run_tool(&checkout, "test", EXIT_INCOMPLETE);
    assert_contains(&output, "--ignored parses\n");
    assert_contains(&output, "NOT RUN:\n  mounts: needs root\n  traces: needs strace\n");
    assert_contains(&output, "  strace: apt strace\nINCOMPLETE");
    assert!(!checkout.path("bin/strace").exists() && !checkout.path("sudo.log").exists());
}

#[test]
fn any_failing_stage_fails_the_run_and_skipped_tests_are_still_listed() {
    let checkout = checkout_without(&["strace"]);
    write_mock(&checkout, "bin/id", "echo 1000");
    for stage_pattern in ["*fail-fast", "*raft-sim", "*parses", "*drains", "*mounts"] {
        write_mock(&checkout, "bin/cargo", &format!("case $* in {stage_pattern}) exit 101; esac"));
        assert_contains(&run_tool(&checkout, "test --sudo", EXIT_FAILED), "traces: needs strace");
    }
}

#[test]
fn sudo_is_used_only_for_installation_and_root_tests() {
    let checkout = checkout_without(&["strace"]);
    write_mock(&checkout, "bin/id", "echo 1000");
    let output = run_tool(&checkout, "test --install --sudo", EXIT_PASSED);
    assert_contains(&output, "--tests -- --ignored parses traces\n");
    let root_command = output.lines().find(|line| line.ends_with("-- --ignored mounts")).unwrap();
    assert_contains(root_command, "sudo");
    let log = fs::read_to_string(checkout.path("sudo.log")).unwrap();
    assert_contains(&log, "tools/setup/apt-install strace\n");
}

#[test]
fn kube_apiserver_is_installed_once_and_without_conda_the_other_tests_run() {
    let checkout = checkout_without(&["kube-apiserver"]);
    let output = run_tool(&checkout, "test --install", EXIT_INCOMPLETE);
    assert_contains(&output, "micromamba, conda or mamba is needed");
    assert_contains(&output, "--ignored mounts parses\n");

    write_mock(&checkout, "bin/conda", "exit 1");
    let output = run_tool(&checkout, "setup/install-test-tools", EXIT_FAILED);
    assert_contains(&output, "still missing, from conda: kubernetes-server");

    write_mock(
        &checkout,
        "bin/micromamba",
        "mkdir -p \"$5/bin\" && cp bin/jq \"$5/bin/kube-apiserver\"",
    );
    run_tool(&checkout, "test --install", EXIT_PASSED);
    write_mock(&checkout, "bin/micromamba", "exit 1");
    assert_eq!(run_tool(&checkout, "setup/install-test-tools", EXIT_PASSED), "");
}

#[test]
fn failed_installation_leaves_no_new_service_started_or_enabled() {
    let checkout = MockCheckout::with_scripts(&["tools/setup/apt-install"]);
    let wants_dir = "etc/systemd/system/multi-user.target.wants";
    checkout.run_expecting(&format!("mkdir -p {wants_dir} etc/rc2.d usr/sbin"), 0);
    checkout.run_expecting(&format!("ln -s unit {wants_dir}/ssh.service"), 0);
    // The mock enables a service and then fails. Exit code 101 of Debian's `policy-rc.d` forbids
    // starting services.
    let apt_get_script = format!(
        "[ $1 = install ] || exit 0
         usr/sbin/policy-rc.d; echo policy $?
         ln -s unit {wants_dir}/etcd.service
         ln -s unit etc/systemd/system/etcd2.service
         ln -s script etc/rc2.d/S01etcd
         exit 100"
    );
    write_mock(&checkout, "bin/apt-get", &apt_get_script);
    assert_eq!(
        checkout.run_expecting("DPKG_ROOT=. tools/setup/apt-install etcd-server", 100),
        "policy 101\n"
    );
    let remaining_files = checkout.run_expecting("find etc/rc2.d etc/systemd usr ! -type d", 0);
    assert_eq!(remaining_files, format!("etc/rc2.d/K01etcd\n{wants_dir}/ssh.service\n"));
}

#[test]
fn runner_uses_sudo_only_on_request() {
    let checkout = MockCheckout::with_scripts(&[".cargo/runner"]);
    write_mock(&checkout, "bin/sudo", "echo sudo; shift; exec \"$@\"");
    assert_eq!(checkout.run_expecting(".cargo/runner echo test", 0), "test\n");
    assert_eq!(
        checkout.run_expecting("TESTS_AS_ROOT=1 .cargo/runner echo test", 0),
        "sudo\ntest\n"
    );
}
