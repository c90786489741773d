//! Tests with Lua scripts that hang or crash their interpreter. The node's executor thread drives
//! the interpreter and runs its Redis commands.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use raft_commands::redis::{Batch, Call, CallOutcome, Database, Reply, Script};
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, raw, wait_until};
use raft_wire::{ReplyBody, RequestBody};
use rustix::process::{Pid, Signal, getpid, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// A pattern match that backtracks for years inside a single call of a C function.
const BACKTRACKING_SCRIPT: &str = "string.find(('a'):rep(1e5), '.-.-.-.-b')";

/// A client that runs scripts on the leader, and the leader's process id.
struct ScriptClient {
    client: raw::Client,
    node_pid: Pid,
}

impl ScriptClient {
    fn connect(cluster: &mut Cluster) -> ScriptClient {
        let leader = cluster.wait_for_leader();
        cluster.client().put_until_acked("a", "100");
        let client = raw::Client::connect(cluster, leader, &raw::client_hello());
        let mut scripts = ScriptClient { client, node_pid: cluster.node(leader).pid() };
        wait_until("the feature level for scripts", || {
            scripts.send("");
            matches!(scripts.client.read_reply().body, ReplyBody::Done { .. })
        });
        scripts
    }

    fn send(&mut self, text: &str) {
        self.send_calls(text, &[""]);
    }

    /// Sends a batch that runs a script with each of these arguments.
    fn send_calls(&mut self, text: &str, arguments: &[&'static str]) {
        let scripts = vec![Script { digest: "x".into(), text: text.to_owned().into() }];
        let call_args = |argument| ["EVALSHA", "x", "0", argument].map(Bytes::from).to_vec();
        let calls =
            arguments.iter().map(|arg| Call::single(Database::default(), call_args(arg))).collect();
        let batch = Batch { scripts, calls, ..Batch::default() }.encode();
        // The command that `ClientRequest::execute` makes without a session.
        self.client.send(RequestBody::Write([&[12, 0], &batch[..]].concat().into()));
    }

    fn read_reply(&mut self) -> Reply {
        self.read_replies().remove(0)
    }

    fn read_replies(&mut self) -> Vec<Reply> {
        let body = self.client.read_reply().body;
        let ReplyBody::Done { answer: response, .. } = &body else { panic!("{body:?}") };
        let reply = |outcome| match outcome {
            CallOutcome::Reply(reply) => reply,
            other => panic!("{other:?}"),
        };
        CallOutcome::decode_all(response)
            .expect("the response should decode")
            .into_iter()
            .map(reply)
            .collect()
    }

    /// Checks that a script runs and that the key `a` is unchanged. Returns the interpreter's
    /// process id.
    fn assert_healthy(&mut self) -> Pid {
        self.send("return redis.call('get', 'a')");
        assert_eq!(self.read_reply(), Reply::bulk("100"));
        interpreter_pid(self.node_pid)
    }

    /// Starts a script that deletes the key and never returns. Returns the interpreter's process id
    /// once it is using CPU time.
    fn start_endless_script(&mut self) -> Pid {
        let interpreter = self.assert_healthy();
        // Field 11 is `utime`.
        let cpu_ticks = || stat_fields(interpreter)?.get(11)?.parse::<u64>().ok();
        let before = cpu_ticks();
        self.send(&format!("redis.call('del', 'a') {BACKTRACKING_SCRIPT}"));
        wait_until("the script to use CPU time", || {
            cpu_ticks().is_none_or(|now| Some(now) > before.map(|start| start + 2))
        });
        interpreter
    }

    /// Checks that the pending script failed with `expected` and had no effect. Returns the error
    /// message.
    fn assert_failed(&mut self, expected: &str) -> String {
        let reply = self.read_reply();
        let Reply::Error(text) = &reply else { panic!("{reply:?}") };
        assert_contains(text, &[expected, "nothing was done"]);
        self.assert_healthy();
        text.to_string()
    }
}

pub(crate) fn interpreter_pid(node_pid: Pid) -> Pid {
    let threads =
        fs::read_dir(format!("/proc/{node_pid}/task")).expect("failed to read the directory");
    let read_children = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("children"));
    let children: String = threads.flatten().flat_map(read_children).collect();
    let only_child = children.trim().parse().ok().and_then(Pid::from_raw);
    only_child.unwrap_or_else(|| panic!("the node's children are {children:?}"))
}

fn read_proc_file(pid: Pid, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

fn open_files(pid: Pid) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process should be running");
    files.flatten().flat_map(|file| fs::read_link(file.path())).collect()
}

/// Returns the fields of `/proc/PID/stat` after the name, or `None` once the process has exited.
fn stat_fields(pid: Pid) -> Option<Vec<String>> {
    let stat = read_proc_file(pid, "stat");
    let fields = stat.rsplit_once(") ")?.1;
    (!fields.starts_with('Z')).then(|| fields.split(' ').map(str::to_owned).collect())
}

#[test]
fn no_script_crashes_node_or_causes_election() {
    let spec = ClusterSpec {
        extra_settings: "[Client]\nMaxScriptTime = 200ms",
        ..ClusterSpec::STABLE_LEADER
    };
    let mut cluster = Cluster::start(&spec);
    let mut scripts = ScriptClient::connect(&mut cluster);
    let term = cluster.wait_for_leader_status().term;
    let cases = [
        (BACKTRACKING_SCRIPT, "aborted after 200ms"),
        ("while true do end", "aborted after"),
        ("string.find(('a'):rep(1e6), ('a?'):rep(1e6))", "interpreter has failed (signal"),
        ("local s = ('x'):rep(4e6) while true do s = s .. s end", "not enough memory"),
    ];
    for (code, expected) in cases {
        // On a busy host, a time limit may end the script before it meets the expected fate.
        wait_until(expected, || {
            scripts.send(&format!("redis.call('del', 'a') {code}"));
            let error = scripts.assert_failed("");
            assert!(error.contains(expected) || error.contains("aborted after"), "{error}");
            error.contains(expected)
        });
    }
    // On a busy host, the node may have killed the interpreter first.
    let _ = kill_process(scripts.start_endless_script(), Signal::KILL);
    scripts.assert_failed("");
    kill_process(scripts.assert_healthy(), Signal::STOP).unwrap();
    scripts.send("return 1");
    scripts.assert_failed("aborted after 2s");
    // Killing an idle interpreter doesn't fail the next script.
    let idle_pid = scripts.assert_healthy();
    kill_process(idle_pid, Signal::KILL).unwrap();
    wait_until("the interpreter to exit", || stat_fields(idle_pid).is_none());
    assert_ne!(scripts.assert_healthy(), idle_pid);
    assert_eq!(cluster.wait_for_leader_status().term, term);
}

#[test]
fn interpreter_crash_fails_only_one_script_of_batch() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let mut scripts = ScriptClient::connect(&mut cluster);
    let text = "if ARGV[1] == 'crash' then string.find(('a'):rep(1e6), ('a?'):rep(1e6)) end
        return redis.call('incr', 'n')";
    let (mut remaining, mut replies) = (&["", "", "", "crash", ""][..], Vec::new());
    while !remaining.is_empty() {
        scripts.send_calls(text, remaining);
        let batch_replies = scripts.read_replies();
        remaining = &remaining[batch_replies.len()..];
        replies.extend(batch_replies);
    }
    assert_contains(&format!("{:?}", replies.remove(3)), &["nothing was done"]);
    assert_eq!(replies, [1, 2, 3, 4].map(Reply::Integer));
}

#[test]
fn interpreter_is_sandboxed_and_ignores_shutdown_signals() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let mut scripts = ScriptClient::connect(&mut cluster);
    let interpreter = scripts.assert_healthy();
    assert_eq!(read_proc_file(interpreter, "comm"), "raft-lua\n");
    let limits =
        read_proc_file(interpreter, "limits").split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains(
        &limits,
        &["data size 536870912 536870912", "core file size 0 0", "open files 0 0"],
    );
    let no_caps = "\t0000000000000000";
    let [permitted, effective] = ["CapPrm", "CapEff"].map(|set| format!("{set}:{no_caps}"));
    assert_contains(
        &read_proc_file(interpreter, "status"),
        &[&permitted, &effective, "NoNewPrivs:\t1", "Seccomp:\t2"],
    );
    // The interpreter gets the file descriptors that the node inherited, but no file that the node
    // opened.
    let shared_files =
        &(&open_files(interpreter) & &open_files(scripts.node_pid)) - &open_files(getpid());
    let shared_files: Vec<_> = shared_files.iter().filter(|path| !path.ends_with("null")).collect();
    let is_pipe = |path: &&PathBuf| path.to_string_lossy().starts_with("pipe:");
    assert!(shared_files.len() == 2 && shared_files.iter().all(is_pipe), "{shared_files:?}");
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2] {
        kill_process(interpreter, signal).unwrap();
        assert_eq!(scripts.assert_healthy(), interpreter);
    }
    // The kernel's limit lets Lua use all of its memory repeatedly.
    for _ in 0..20 {
        scripts.send("local s = ('x'):rep(1e6) s = s..s..s..s..s s = s..s..s return #(s .. 'x')");
        let reply = scripts.read_reply();
        assert!(
            reply == Reply::Integer(15_000_001) || format!("{reply:?}").contains("aborted after"),
            "{reply:?}"
        );
    }
    // An interpreter that has grown this large is replaced, to free its memory for data.
    assert_ne!(scripts.assert_healthy(), interpreter);
}

#[test]
fn executor_has_process_cpu_affinity_after_script() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let mut scripts = ScriptClient::connect(&mut cluster);
    let threads = fs::read_dir(format!("/proc/{}/task", scripts.node_pid)).unwrap();
    let ids = threads.flatten().filter_map(|thread| thread.file_name().to_str()?.parse().ok());
    let is_executor = |thread: &Pid| read_proc_file(*thread, "comm") == "raft-executor\n";
    let executor = ids.filter_map(Pid::from_raw).find(is_executor).unwrap();
    let mut single_cpu = CpuSet::new();
    single_cpu.set(sched_getcpu());
    for cpus in [single_cpu, sched_getaffinity(None).unwrap()] {
        sched_setaffinity(Some(scripts.node_pid), &cpus).unwrap();
        scripts.assert_healthy();
        assert_eq!(sched_getaffinity(Some(executor)).unwrap(), cpus);
    }
}

#[test]
fn script_commands_need_no_context_switch_with_second_cpu() {
    const COMMAND_COUNT: i64 = 2000;
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let mut scripts = ScriptClient::connect(&mut cluster);
    let interpreter = scripts.assert_healthy();
    let context_switches = || -> i64 {
        let status = read_proc_file(interpreter, "status");
        let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:\t"));
        counts.map(|(_, count)| count.parse::<i64>().unwrap()).sum()
    };
    let has_second_cpu = std::thread::available_parallelism().unwrap().get() > 1;
    let text = format!(
        "for i = 1, {COMMAND_COUNT} do redis.call('incr', 'n') end return 0 + \
         redis.call('getdel', 'n')"
    );
    wait_until("the node to try a second CPU", || {
        let before = context_switches();
        scripts.send(&text);
        assert_eq!(scripts.read_reply(), Reply::Integer(COMMAND_COUNT));
        // If the interpreter shares the executor's CPU, each command needs a context switch.
        let avoided_switches = context_switches() - before < COMMAND_COUNT;
        avoided_switches == has_second_cpu
    });
}

#[test]
fn no_interpreter_outlives_its_node() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
        let interpreter = ScriptClient::connect(&mut cluster).start_endless_script();
        cluster.node(1).signal(signal);
        wait_until("the interpreter to exit", || stat_fields(interpreter).is_none());
    }
}
