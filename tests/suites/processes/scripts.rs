//! Scripts that hang or crash their interpreter, which is a child process of the node.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use raft_commands::redis::{Batch, Call, CallOutcome, Database, Reply, Script};
use raft_test_cluster::harness::{Cluster, Shape, assert_contains, raw, wait_until};
use raft_wire::{ReplyBody, RequestBody};
use rustix::process::{Pid, Signal, getpid, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// It takes years, in a single call of a function in C.
const BACKTRACKING: &str = "string.find(('a'):rep(1e5), '.-.-.-.-b')";

/// A client of the leader, and the leader's process.
struct Scripts {
    client: raw::Client,
    node: Pid,
}

impl Scripts {
    fn of(cluster: &mut Cluster) -> Scripts {
        let leader = cluster.wait_for_leader();
        cluster.client().put_until_done("a", "100");
        let client = raw::Client::connect(cluster, leader, &raw::client_hello());
        let mut scripts = Scripts { client, node: cluster.node(leader).pid() };
        wait_until("the cluster has the feature level for scripts", || {
            scripts.send("");
            matches!(scripts.client.reply().body, ReplyBody::Done { .. })
        });
        scripts
    }

    fn send(&mut self, text: &str) {
        self.send_calls(text, &[""]);
    }

    /// Sends a batch that runs a script with each of these arguments.
    fn send_calls(&mut self, text: &str, arguments: &[&'static str]) {
        let scripts = vec![Script { digest: "x".into(), text: text.to_owned().into() }];
        let words = |argument| ["EVALSHA", "x", "0", argument].map(Bytes::from).to_vec();
        let calls = arguments.iter().map(|it| Call::one(Database::default(), words(it))).collect();
        let batch = Batch { scripts, calls, ..Batch::default() }.encode();
        // The command that `Ask::execute` makes without a session.
        self.client.send(RequestBody::Write([&[12, 0], &batch[..]].concat().into()));
    }

    fn reply(&mut self) -> Reply {
        self.replies().remove(0)
    }

    fn replies(&mut self) -> Vec<Reply> {
        let body = self.client.reply().body;
        let ReplyBody::Done { answer, .. } = &body else { panic!("{body:?}") };
        let reply = |outcome| match outcome {
            CallOutcome::Reply(reply) => reply,
            CallOutcome::Wait(wait) => panic!("{wait:?}"),
        };
        CallOutcome::decode_all(answer).expect("it is an answer").into_iter().map(reply).collect()
    }

    /// A script works, and sees the key as it was at first. Returns the interpreter.
    fn check(&mut self) -> Pid {
        self.send("return redis.call('get', 'a')");
        assert_eq!(self.reply(), Reply::bulk("100"));
        interpreter_of(self.node)
    }

    /// Starts a script that changes the key and never ends. Returns the interpreter once it computes.
    fn hang(&mut self) -> Pid {
        let child = self.check();
        let ticks = || state(child)?.get(11)?.parse::<u64>().ok();
        let before = ticks();
        self.send(&format!("redis.call('del', 'a') {BACKTRACKING}"));
        wait_until("the script computes", || {
            ticks().is_none_or(|now| Some(now) > before.map(|it| it + 2))
        });
        child
    }

    fn assert_failed(&mut self, part: &str) -> String {
        let reply = self.reply();
        let Reply::Error(text) = &reply else { panic!("{reply:?}") };
        assert_contains(text, &[part, "nothing was done"]);
        self.check();
        text.to_string()
    }
}

pub(crate) fn interpreter_of(node: Pid) -> Pid {
    let threads = fs::read_dir(format!("/proc/{node}/task")).expect("the node runs");
    let of_thread = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("children"));
    let children: String = threads.flatten().flat_map(of_thread).collect();
    let only = children.trim().parse().ok().and_then(Pid::from_raw);
    only.unwrap_or_else(|| panic!("the node's children are {children:?}"))
}

fn about(process: Pid, file: &str) -> String {
    fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default()
}

fn files(process: Pid) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(format!("/proc/{process}/fd")).expect("it runs");
    files.flatten().flat_map(|file| fs::read_link(file.path())).collect()
}

/// The fields of a process after its name; `None` once it has ended.
fn state(process: Pid) -> Option<Vec<String>> {
    let stat = about(process, "stat");
    let fields = stat.rsplit_once(") ")?.1;
    (!fields.starts_with('Z')).then(|| fields.split(' ').map(str::to_owned).collect())
}

#[test]
fn no_script_ends_a_node_or_causes_an_election() {
    let hasty = Shape { cluster: "[Client]\nMaxScriptTime = 200ms", ..Shape::STEADY };
    let mut cluster = Cluster::start(&hasty);
    let mut scripts = Scripts::of(&mut cluster);
    let term = cluster.wait_for_leading().term;
    let cases = [
        (BACKTRACKING, "ended after 200ms"),
        ("while true do end", "ended after"),
        ("string.find(('a'):rep(1e6), ('a?'):rep(1e6))", "interpreter has failed (signal"),
    ];
    for (code, expected) in cases {
        scripts.send(&format!("redis.call('del', 'a') {code}"));
        scripts.assert_failed(expected);
    }
    // On a busy machine, the time may be up before the memory is.
    wait_until("a script to run out of memory", || {
        scripts
            .send("redis.call('del', 'a') local s = ('x'):rep(4e6) while true do s = s .. s end");
        scripts.assert_failed("").contains("not enough memory")
    });
    // On a busy machine, the node may have ended it first.
    let _ = kill_process(scripts.hang(), Signal::KILL);
    scripts.assert_failed("");
    kill_process(scripts.check(), Signal::STOP).unwrap();
    scripts.send("return 1");
    scripts.assert_failed("ended after 2s");
    // One that is killed between two scripts costs none.
    let idle = scripts.check();
    kill_process(idle, Signal::KILL).unwrap();
    wait_until("the interpreter has ended", || state(idle).is_none());
    assert_ne!(scripts.check(), idle);
    assert_eq!(cluster.wait_for_leading().term, term);
}

#[test]
fn a_script_that_crashes_its_interpreter_fails_no_other_of_its_batch() {
    let mut cluster = Cluster::start(&Shape::LONE);
    let mut scripts = Scripts::of(&mut cluster);
    let text = "if ARGV[1] == 'crash' then string.find(('a'):rep(1e6), ('a?'):rep(1e6)) end
        return redis.call('incr', 'n')";
    let (mut left, mut replies) = (&["", "", "", "crash", ""][..], Vec::new());
    while !left.is_empty() {
        scripts.send_calls(text, left);
        let more = scripts.replies();
        left = &left[more.len()..];
        replies.extend(more);
    }
    assert_contains(&format!("{:?}", replies.remove(3)), &["nothing was done"]);
    assert_eq!(replies, [1, 2, 3, 4].map(Reply::Integer));
}

#[test]
fn the_interpreter_is_confined_and_ignores_the_signals_that_stop_a_node() {
    let mut cluster = Cluster::start(&Shape::LONE);
    let mut scripts = Scripts::of(&mut cluster);
    let child = scripts.check();
    assert_eq!(about(child, "comm"), "raft-lua\n");
    let limits = about(child, "limits").split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains(
        &limits,
        &["data size 536870912 536870912", "core file size 0 0", "open files 0 0"],
    );
    let none = "\t0000000000000000";
    let [permitted, effective] = ["CapPrm", "CapEff"].map(|set| format!("{set}:{none}"));
    assert_contains(
        &about(child, "status"),
        &[&permitted, &effective, "NoNewPrivs:\t1", "Seccomp:\t2"],
    );
    // The node passes on what it has inherited itself, but nothing that it has opened.
    let shared = &(&files(child) & &files(scripts.node)) - &files(getpid());
    let shared: Vec<_> = shared.iter().filter(|path| !path.ends_with("null")).collect();
    let is_pipe = |path: &&PathBuf| path.to_string_lossy().starts_with("pipe:");
    assert!(shared.len() == 2 && shared.iter().all(is_pipe), "{shared:?}");
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        kill_process(child, signal).unwrap();
        assert_eq!(scripts.check(), child);
    }
    // The kernel's limit leaves room for all of Lua's memory, again and again.
    for _ in 0..20 {
        scripts.send("local s = ('x'):rep(1e6) s = s..s..s..s..s s = s..s..s return #(s .. 'x')");
        let reply = scripts.reply();
        assert!(
            reply == Reply::Integer(15_000_001) || format!("{reply:?}").contains("ended after"),
            "{reply:?}"
        );
    }
    // An interpreter that has grown so large isn't kept, since its memory would be missing for data.
    assert_ne!(scripts.check(), child);
}

#[test]
fn after_a_script_the_executor_has_the_processors_of_the_process() {
    let mut cluster = Cluster::start(&Shape::LONE);
    let mut scripts = Scripts::of(&mut cluster);
    let threads = fs::read_dir(format!("/proc/{}/task", scripts.node)).unwrap();
    let ids = threads.flatten().filter_map(|thread| thread.file_name().to_str()?.parse().ok());
    let is_executor = |thread: &Pid| about(*thread, "comm") == "raft-executor\n";
    let executor = ids.filter_map(Pid::from_raw).find(is_executor).unwrap();
    let mut one = CpuSet::new();
    one.set(sched_getcpu());
    for processors in [one, sched_getaffinity(None).unwrap()] {
        sched_setaffinity(Some(scripts.node), &processors).unwrap();
        scripts.check();
        assert_eq!(sched_getaffinity(Some(executor)).unwrap(), processors);
    }
}

#[test]
fn with_a_second_processor_commands_need_no_context_switch() {
    const COMMANDS: i64 = 2000;
    let mut cluster = Cluster::start(&Shape::LONE);
    let mut scripts = Scripts::of(&mut cluster);
    let child = scripts.check();
    let switches = || -> i64 {
        let status = about(child, "status");
        let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:\t"));
        counts.map(|(_, count)| count.parse::<i64>().unwrap()).sum()
    };
    let has_second_processor = std::thread::available_parallelism().unwrap().get() > 1;
    let text = format!(
        "for i = 1, {COMMANDS} do redis.call('incr', 'n') end return 0 + redis.call('getdel', 'n')"
    );
    wait_until("the node to try a second processor", || {
        let before = switches();
        scripts.send(&text);
        assert_eq!(scripts.reply(), Reply::Integer(COMMANDS));
        // On the processor of the executor, each command needs one.
        let has_spun = switches() - before < COMMANDS;
        has_spun == has_second_processor
    });
}

#[test]
fn no_interpreter_outlives_its_node() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut cluster = Cluster::start(&Shape::LONE);
        let child = Scripts::of(&mut cluster).hang();
        cluster.node(1).signal(signal);
        wait_until("the interpreter has ended", || state(child).is_none());
    }
}
