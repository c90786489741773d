//! Runs `tools/run` and the commands of the README and the tutorial, as a new user would on a fresh
//! host.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use raft_test_cluster::harness::{
    Process, ProcessOutput, assert_contains, binary_path, deadline, isolated_command, repo_path,
    run, wait_until,
};
use rustix::process::{Signal, kill_process_group};
use tempfile::TempDir;

const README: &str = include_str!("../../../../README.md");
const TUTORIAL: &str = include_str!("../../../../docs/guide/tutorials/tutorial.md");
const ELECTION_TUTORIAL: &str = include_str!("../../../../docs/guide/tutorials/election.md");

/// A minimal checkout with the scripts and raft.ini. Its `bin` directory holds mock programs.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Checkout {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let checkout = Checkout(directory.expect("failed to create a temporary directory"));
        for subdir in ["bin", "target", "tools"] {
            fs::create_dir(checkout.path(subdir)).expect("failed to create the directory");
        }
        for file in ["tools/run", "raft.ini"] {
            let original = repo_path(file);
            symlink(original, checkout.path(file)).expect("failed to create the symlink");
        }
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write_script(&self, name: &str, text: &str) {
        // A file can't be executed while it is open for writing, so this process never opens it.
        let mut write = Command::new("sh");
        write.args(["-c", "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\""]).arg(self.path(name));
        assert!(write.arg(text).status().expect("failed to run sh").success());
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(name), executable)
            .expect("failed to make the script executable");
    }
}

/// A checkout with its own network namespace, in which the README's ports are free.
struct FreshHost {
    /// The process that keeps the namespace alive.
    namespace_holder: Process,
    checkout: Checkout,
}

impl FreshHost {
    fn new() -> FreshHost {
        let (gate_binary, checkout) = (binary_path("raft-gate"), Checkout::new());
        // The programs under test stand in for a release build.
        let bin_dir = gate_binary.parent().expect("the path should have a parent").display();
        let build = format!("[ \"$1\" = build ] && ln -sfn '{bin_dir}' target/release");
        checkout.write_script("bin/cargo", &build);
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", "ip link set lo up && echo up && exec sleep infinity"]);
        let mut namespace_holder = Process::start(unshare, "unshare", checkout.path("network.log"));
        namespace_holder.wait_for_output("up\n");
        FreshHost { namespace_holder, checkout }
    }

    /// Runs `commands` in the checkout. As in a terminal, they get their own process group.
    fn spawn_shell(&self, name: &str, commands: &str) -> Process {
        let mut shell = isolated_command(Path::new("nsenter"));
        shell.args(["--net", "--target", &self.namespace_holder.pid().to_string()]);
        shell.args(["setsid", "env", "--default-signal", "bash", "-ec", commands]);
        let path = env::var("PATH").expect("PATH should be set");
        shell.env("PATH", format!("{}:{path}", self.checkout.path("bin").display()));
        shell.current_dir(self.checkout.path(""));
        Process::start(shell, name, self.checkout.path(&format!("{name}.log")))
    }

    /// Runs `commands`, which must all succeed, and returns their output.
    #[track_caller]
    fn run_commands(&self, commands: &str) -> String {
        let mut terminal = self.spawn_shell("other", commands);
        assert_eq!(terminal.wait(), 0, "{commands}");
        terminal.output()
    }

    /// Runs the README's first command. Also returns the commands that it suggests running next.
    fn start_cluster(&self) -> (Process, String) {
        let mut cluster = self.spawn_shell("run", &format!("exec {}", shell_blocks(README)[0]));
        cluster.wait_for_output("  redis-cli -p ");
        let output = cluster.output();
        let next_commands: Vec<&str> =
            output.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        (cluster, next_commands.join("\n"))
    }

    fn listening_sockets(&self) -> String {
        self.run_commands("ss -Hltn")
    }
}

/// Returns the `sh` code blocks of a Markdown text.
fn shell_blocks(text: &str) -> Vec<&str> {
    text.split("```").filter_map(|part| part.strip_prefix("sh\n")).collect()
}

#[track_caller]
fn press_ctrl_c(terminal: &mut Process) {
    kill_process_group(terminal.pid(), Signal::INT).expect("failed to send the signal");
    assert_eq!(terminal.wait(), 0);
}

#[test]
#[ignore = "needs root and redis-cli"]
fn readme_and_tutorial_work_on_one_host() {
    let host = FreshHost::new();
    let (mut cluster, next_commands) = host.start_cluster();
    let output = host.run_commands(&format!("cd /\n{next_commands}"));
    assert_eq!(output.lines().filter(|line| *line == "hello").count(), 2, "{output}");

    // tutorial.py runs the section with three hosts.
    let sections = README.split("\n## ").filter(|text| !text.starts_with("Run it on three hosts"));
    let blocks: Vec<&str> = sections.flat_map(shell_blocks).collect();
    let ["tools/run\n", "cargo test --no-fail-fast\n", usage_blocks @ ..] = &blocks[..] else {
        panic!("the README's commands have changed: {blocks:?}")
    };
    // Five debug builds that run alongside other tests can't handle the full load.
    let usage = usage_blocks.concat().replace("bench put", "bench put --clients 2 --depth 2");
    let output = host.run_commands(&usage);
    assert_eq!(output.lines().filter(|line| *line == "hello").count(), 2, "{output}");
    assert_contains(&output, &[r#"put   "greeting" = "hello""#, "put  5 nodes", "  throughput "]);
    assert_eq!(host.run_commands("redis-cli -p 6390 dbsize"), "1\n");

    let (tutorial, _) =
        TUTORIAL.split_once("## Three hosts").expect("the tutorial should have the heading");
    let ["tools/run\n", first_block, kill_block, stop_block] = shell_blocks(tutorial)[..] else {
        panic!("the tutorial's commands have changed: {:?}", shell_blocks(tutorial))
    };
    // A reader looks at the result before typing the next command.
    let wait_for_restart = "until raft-ctl wait --applied 1 > /dev/null; do :; done\n";
    let output =
        host.run_commands(&[first_block, kill_block, wait_for_restart, stop_block].concat());
    assert_eq!(output.lines().filter(|line| *line == "hello").count(), 1, "{output}");
    cluster.wait_for_output("4 nodes are up");
    press_ctrl_c(&mut cluster);
    assert_eq!(host.listening_sockets(), "");

    let (mut cluster, _) = host.start_cluster();
    assert_eq!(host.run_commands("redis-cli -p 6390 get greeting"), "hello\n");
    host.run_commands(&shell_blocks(ELECTION_TUTORIAL).concat());
    let picture = fs::read_to_string(host.checkout.path("election.svg")).unwrap();
    assert_contains(&picture, &["node 5", "leads term"]);
    cluster.kill();
    wait_until("the nodes and the gate to exit", || host.listening_sockets().is_empty());
}

#[test]
#[ignore = "needs root, python3, redis-cli and etcdctl"]
fn tutorial_works_on_three_hosts() {
    let gate_binary = binary_path("raft-gate");
    let mut script = isolated_command(Path::new("python3"));
    script.arg(repo_path("tests/suites/processes/manual/tutorial.py"));
    let output = run(script.arg(gate_binary.parent().expect("the path should have a parent")));
    assert_eq!(output.code, 0, "{}", output.combined());
}

#[test]
#[ignore = "needs root, redis-server and redis-cli"]
fn run_script_avoids_gate_port_in_use_and_does_not_start_nodes_twice() {
    let host = FreshHost::new();
    let mut redis = host.spawn_shell("redis", "exec redis-server --port 6390 --save ''");
    redis.wait_for_output("Ready to accept connections");
    let (mut cluster, next_commands) = host.start_cluster();
    assert!(host.run_commands(&next_commands).ends_with("\nhello\n"), "{next_commands}");

    let mut second_run = host.spawn_shell("second", "exec tools/run");
    assert_eq!(second_run.wait(), 75);
    let output = second_run.output();
    assert!(output.contains("the nodes run already") && !output.contains("is ready"), "{output}");
    assert!(host.run_commands(&next_commands).ends_with("\nhello\n"), "{next_commands}");
    press_ctrl_c(&mut cluster);
}

#[test]
fn hung_test_fails_with_its_name_and_leaks_no_process() {
    /// Set in the process that hangs.
    const CHILD_ENV_VAR: &str = "RAFT_TEST_HANGS";
    if env::var_os(CHILD_ENV_VAR).is_some() {
        let sleep = Command::new("sleep").arg("infinity").spawn();
        deadline::start_with_timeout(Duration::from_millis(1));
        let _ = sleep.expect("failed to start the process").wait();
        // The deadline kills the processes first.
        loop {
            std::thread::park();
        }
    }
    let name = std::thread::current().name().expect("a test thread should have a name").to_owned();
    let mut test = isolated_command(&env::current_exe().expect("failed to locate the test binary"));
    // The pipes close only after `sleep` has exited too.
    let ProcessOutput { code, stderr, .. } =
        run(test.args(["--exact", &name]).env(CHILD_ENV_VAR, "1"));
    // 101 is the exit code of a failed test binary.
    assert_eq!(code, 101, "{stderr}");
    assert!(stderr.contains(&format!("test {name} FAILED: it still runs")), "{stderr}");
}
