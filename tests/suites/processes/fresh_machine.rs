//! `tools/run`, what follows it in the README, and the tutorial.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use raft_test_cluster::harness::{
    Process, Ran, assert_contains, deadline, in_project, program, run, tool, wait_until,
};
use rustix::process::{Signal, kill_process_group};
use tempfile::TempDir;

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");

/// A clone with the scripts and raft.ini. Its folder `bin` has mock programs.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Checkout {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let checkout = Checkout(directory.expect("a directory can be made"));
        for folder in ["bin", "target", "tools"] {
            fs::create_dir(checkout.path(folder)).expect("a directory can be made");
        }
        for file in ["tools/run", "raft.ini"] {
            let original = in_project(file);
            symlink(original, checkout.path(file)).expect("a link can be made");
        }
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write_script(&self, name: &str, text: &str) {
        // Nobody may have the file open for writing when it runs, so this process never opens it.
        let mut write = Command::new("sh");
        write.args(["-c", "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\""]).arg(self.path(name));
        assert!(write.arg(text).status().expect("sh starts").success());
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(name), executable).expect("it was written");
    }
}

/// A clone on a machine of its own, on which the README's ports are free: a network namespace.
struct FreshHost {
    /// Keeps the namespace.
    network: Process,
    checkout: Checkout,
}

impl FreshHost {
    fn new() -> FreshHost {
        let (gate, checkout) = (tool("raft-gate"), Checkout::new());
        // The programs under test stand in for a release build.
        let built = gate.parent().expect("it is in a folder").display();
        let build = format!("[ \"$1\" = build ] && ln -sfn '{built}' target/release");
        checkout.write_script("bin/cargo", &build);
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", "ip link set lo up && echo up && exec sleep infinity"]);
        let mut network = Process::start(unshare, "unshare", checkout.path("network.log"));
        network.wait_for_output("up\n");
        FreshHost { network, checkout }
    }

    /// Types commands in the clone. As at a terminal, they have a process group of their own.
    fn terminal(&self, name: &str, commands: &str) -> Process {
        let mut shell = program(Path::new("nsenter"));
        shell.args(["--net", "--target", &self.network.pid().to_string()]);
        shell.args(["setsid", "env", "--default-signal", "bash", "-ec", commands]);
        let path = env::var("PATH").expect("there is one");
        shell.env("PATH", format!("{}:{path}", self.checkout.path("bin").display()));
        shell.current_dir(self.checkout.path(""));
        Process::start(shell, name, self.checkout.path(&format!("{name}.log")))
    }

    /// What the commands print. All must succeed.
    #[track_caller]
    fn output(&self, commands: &str) -> String {
        let mut terminal = self.terminal("other", commands);
        assert_eq!(terminal.wait(), 0, "{commands}");
        terminal.output()
    }

    /// Types the README's first command. Also returns the commands that it says to type next.
    fn run(&self) -> (Process, String) {
        let mut run = self.terminal("run", &format!("exec {}", blocks(README)[0]));
        run.wait_for_output("  redis-cli -p ");
        let output = run.output();
        let next: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        (run, next.join("\n"))
    }

    fn listeners(&self) -> String {
        self.output("ss -Hltn")
    }
}

/// The blocks of commands in this part of a page.
fn blocks(text: &str) -> Vec<&str> {
    text.split("```").filter_map(|part| part.strip_prefix("sh\n")).collect()
}

#[track_caller]
fn press_ctrl_c(terminal: &mut Process) {
    kill_process_group(terminal.pid(), Signal::INT).expect("it takes signals");
    assert_eq!(terminal.wait(), 0);
}

#[test]
#[ignore = "needs root and redis-cli"]
fn the_readme_and_the_tutorial_work_on_one_machine() {
    let host = FreshHost::new();
    let (mut run, next) = host.run();
    let printed = host.output(&format!("cd /\n{next}"));
    assert_eq!(printed.lines().filter(|line| *line == "hello").count(), 2, "{printed}");

    let ["tools/run\n", usage, "cargo test\n", redis] = blocks(README)[..] else {
        panic!("the README has other commands now: {:?}", blocks(README))
    };
    // Five debug builds beside other tests can't take the full load.
    let usage = usage.replace("bench put", "bench put --clients 2 --depth 2");
    let printed = host.output(&(usage + redis));
    assert_eq!(printed.lines().filter(|line| *line == "hello").count(), 2, "{printed}");
    assert_contains(&printed, &[r#"put   "greeting" = "hello""#, "put  5 nodes", "  throughput "]);

    let (tutorial, _) = TUTORIAL.split_once("## Three hosts").expect("it has this heading");
    let ["tools/run\n", first, kill, stop] = blocks(tutorial)[..] else {
        panic!("the tutorial has other commands now: {:?}", blocks(tutorial))
    };
    // A reader looks at the result before typing the next command.
    let restarted = "until raft-ctl wait --applied 1 > /dev/null; do :; done\n";
    let printed = host.output(&[first, kill, restarted, stop].concat());
    assert_eq!(printed.lines().filter(|line| *line == "hello").count(), 1, "{printed}");
    run.wait_for_output("4 nodes are up");
    press_ctrl_c(&mut run);
    assert_eq!(host.listeners(), "");

    let (mut run, _) = host.run();
    assert_eq!(host.output("redis-cli -p 6390 get greeting"), "hello\n");
    run.kill();
    wait_until("the nodes and the gate to end", || host.listeners().is_empty());
}

#[test]
#[ignore = "needs root, python3, redis-cli and etcdctl"]
fn the_tutorial_works_on_three_hosts() {
    let gate = tool("raft-gate");
    let mut script = program(Path::new("python3"));
    script.arg(in_project("tests/suites/processes/tutorial.py"));
    let ran = run(script.arg(gate.parent().expect("it is in a folder")));
    assert_eq!(ran.code, 0, "{}", ran.all());
}

#[test]
#[ignore = "needs root, redis-server and redis-cli"]
fn a_gate_whose_port_is_in_use_gets_another_and_nodes_are_not_started_twice() {
    let host = FreshHost::new();
    let mut redis = host.terminal("redis", "exec redis-server --port 6390 --save ''");
    redis.wait_for_output("Ready to accept connections");
    let (mut run, next) = host.run();
    assert!(host.output(&next).ends_with("\nhello\n"), "{next}");

    let mut second = host.terminal("second", "exec tools/run");
    assert_eq!(second.wait(), 75);
    let output = second.output();
    assert!(output.contains("the nodes run already") && !output.contains("is ready"), "{output}");
    assert!(host.output(&next).ends_with("\nhello\n"), "{next}");
    press_ctrl_c(&mut run);
}

#[test]
fn a_test_that_waits_for_ever_fails_by_name_and_leaves_no_process() {
    /// Set in the process that hangs.
    const CHILD: &str = "RAFT_TEST_HANGS";
    if env::var_os(CHILD).is_some() {
        let sleep = Command::new("sleep").arg("infinity").spawn();
        deadline::start_with(Duration::from_millis(1));
        let _ = sleep.expect("it starts").wait();
        // The deadline kills the processes first.
        loop {
            std::thread::park();
        }
    }
    let name = std::thread::current().name().expect("a test has one").to_owned();
    let mut test = program(&env::current_exe().expect("it is running"));
    // The pipes close only when `sleep` has ended, too.
    let Ran { code, errors, .. } = run(test.args(["--exact", &name]).env(CHILD, "1"));
    assert_eq!(code, 101, "{errors}");
    assert!(errors.contains(&format!("test {name} FAILED: it still runs")), "{errors}");
}
