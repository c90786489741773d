//! Tests of command aliases, environment variables and shell completion.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::support::{FakeCluster, NodeBehavior, raft_ctl, raft_ctl_command};

/// The environment variables of all options, with sample values.
const ENV_VARS: &[(&str, &str)] = &[
    ("RAFT_CONFIG", ""),
    ("RAFT_NODE", "1"),
    ("RAFT_OUTPUT", "text"),
    ("RAFT_OUTPUT", "json"),
    ("RAFT_JSON", "0"),
    ("RAFT_JSON", "1"),
    ("RAFT_TIMEOUT", "5s"),
    ("RAFT_CONSISTENCY", "linearizable"),
    ("RAFT_CLIENT_ID", "job"),
    ("RAFT_SEQ", "2"),
    ("RAFT_YES", "1"),
    ("RAFT_DRY_RUN", "0"),
];

/// Runs `raft-ctl`, and returns its exit code and standard output.
fn run_with_env(cluster: &FakeCluster, env_vars: &[(&str, &str)], args: &[&str]) -> (i32, String) {
    let mut command = raft_ctl_command(args);
    command.env("RAFT_ENDPOINTS", cluster.endpoint());
    command.envs(env_vars.iter().copied());
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn env_vars_never_conflict_with_arguments() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put k v");
    for env_var in ENV_VARS {
        let run = |args: &[&str]| run_with_env(&cluster, &[*env_var], args);
        assert_eq!(run(&["get", "k", "--raw"]), (0, "v".to_owned()), "{env_var:?}");
        assert_eq!(run(&["get", "k", "-o", "text"]), (0, "v\n".to_owned()), "{env_var:?}");
        for json_args in [&["--json", "get", "k"][..], &["get", "k", "--json"]] {
            let (code, stdout) = run(json_args);
            assert!(code == 0 && stdout.starts_with("{\"v\":1"), "{env_var:?}: {stdout}");
        }
        let sequenced_put = ["put", "n", "v", "--client-id", "a", "--seq", "1"];
        assert_eq!(run(&sequenced_put).0, 0, "{env_var:?}");
    }
}

#[test]
fn env_vars_supply_missing_options() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let client_id_only = [("RAFT_CLIENT_ID", "job")];
    for _ in 0..2 {
        // The request takes effect once, and each retry gets the same response.
        let (code, stdout) = run_with_env(&cluster, &client_id_only, &["incr", "n", "--seq", "1"]);
        assert_eq!((code, stdout.as_str()), (0, "1\n"));
    }
    // A script that has lost its sequence number must not write without one.
    let missing_seq = [("RAFT_CLIENT_ID", "job"), ("RAFT_SEQ", "")];
    assert_eq!(run_with_env(&cluster, &missing_seq, &["incr", "n"]).0, 2);
    assert_eq!(run_with_env(&cluster, &client_id_only, &["get", "n"]), (0, "1\n".to_owned()));
    let (code, stdout) = run_with_env(&cluster, &[("RAFT_JSON", "1")], &["get", "n"]);
    assert!(code == 0 && stdout.starts_with("{\"v\":1"), "{stdout}");
    let (code, stdout) = run_with_env(&cluster, &[("RAFT_TIMEOUT", "5")], &["get", "n", "--json"]);
    assert_eq!(code, 2);
    assert!(stdout.contains("this comes from the environment: see RAFT_TIMEOUT"), "{stdout}");
    for lone_option in [["--client-id", "a"], ["--seq", "1"]] {
        let (code, stdout) =
            run_with_env(&cluster, &[], &["get", "n", lone_option[0], lone_option[1], "--json"]);
        assert_eq!(code, 2, "{lone_option:?}");
        assert!(stdout.contains("--client-id and --seq must be given together"), "{stdout}");
    }
}

#[test]
fn aliases_resolve_to_their_commands() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("set k v");
    for name in ["ls", "list"] {
        assert_eq!(cluster.run(&[name]).stdout, cluster.run_line("scan").stdout);
    }
    for (alias, canonical) in [
        (&["help"][..], &["--help"][..]),
        (&["help", "members", "add"], &["members", "add", "--help"]),
        (&["members", "help", "add"], &["members", "add", "--help"]),
        (&["snapshot", "list", "--help"], &["snapshot", "ls", "--help"]),
        (&["members", "list", "--help"], &["members", "ls", "--help"]),
        (&["session", "list", "--help"], &["session", "ls", "--help"]),
        (&["log", "list", "--help"], &["log", "ls", "--help"]),
    ] {
        let (alias, canonical) = (raft_ctl(alias, b""), raft_ctl(canonical, b""));
        assert_eq!((alias.code, alias.stdout), (0, canonical.stdout));
    }
    assert_eq!(cluster.run_line("get help").code, 1, "`help` is a key here, not a subcommand");
}

/// The completions that bash proposes for the last of these words.
fn bash_completions(words: &[&str]) -> Vec<String> {
    let script = raft_ctl(&["completions", "bash"], b"").stdout;
    let mut bash = Command::new("bash")
        .args(["--norc", "-s", "--"])
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // bash calls the function that `complete` names with the program, the word, and the word before
    // it.
    let invocation = "COMP_WORDS=(\"$@\"); COMP_CWORD=$(($# - 1))
        function=$(complete -p raft-ctl | sed 's/.*-F \\([^ ]*\\).*/\\1/')
        $function \"$1\" \"${COMP_WORDS[COMP_CWORD]}\" \"${COMP_WORDS[COMP_CWORD - 1]}\"
        printf '%s\\n' \"${COMPREPLY[@]}\"\n";
    bash.stdin.take().unwrap().write_all(format!("{script}\n{invocation}").as_bytes()).unwrap();
    let output = bash.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_and_options_at_every_depth() {
    assert_eq!(bash_completions(&["raft-ctl", "transf"]), ["transfer-leader"]);
    assert_eq!(bash_completions(&["raft-ctl", "put", "--tt"]), ["--ttl"]);
    assert_eq!(bash_completions(&["raft-ctl", "transfer-leader", "--time"]), ["--timeout"]);
    assert_eq!(bash_completions(&["raft-ctl", "members", "pro"]), ["promote"]);
    assert_eq!(bash_completions(&["raft-ctl", "members", "add", "--lea"]), ["--learner-only"]);
    assert_eq!(bash_completions(&["raft-ctl", "get", "--output", "j"]), ["json"]);
}

#[test]
fn ignored_option_warns_once_unless_it_is_a_default() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let warning = |name| format!("warning: `{name}` ignores --yes: it asks for no confirmation\n");
    assert_eq!(cluster.run_line("put k v -y").expect_code(0).stderr, warning("put"));
    cluster.run_line("-y get missing").expect_code(1).expect_stderr(&warning("get"));
    // The shell passes its own options on as environment variables.
    let output = cluster.run_with_input(&["-y", "shell"], b"get k\nget k -y\nping -y\n");
    assert_eq!(output.expect_code(0).stderr, warning("get") + &warning("ping"));
    raft_ctl(&["log", "tail", "-n", "20", "/nowhere"], b"").expect_stderr("use --lines");
}

#[test]
fn command_help_is_short_and_has_an_example() {
    let help =
        raft_ctl(&["get", "--help"], b"").expect_stdout("\n  raft-ctl get greeting\n").stdout;
    assert!(help.lines().count() <= 40, "{help}");
    raft_ctl(&[], b"").expect_code(2).expect_stderr("\nRequests:\n");
}

#[test]
fn etcdctl_and_redis_commands_work_or_get_a_tip() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_eq!(cluster.run_ok("version"), cluster.run_ok("--version"));
    cluster.run_line("log version").expect_code(2).expect_stderr("subcommand 'version'");
    assert_eq!(cluster.run_ok("member list"), cluster.run_ok("members ls"));
    let script = b"SET GET Value\n-n GET GET GET\nMEMBER LIST\nQUIT\nnonsense\n";
    cluster.run_with_input(&["SHELL"], script).expect_code(0).expect_stdout("\nValue\n");
    for (line, tip) in [
        ("snapshot restore backup.snap", "--restore FILE"),
        ("KEYS *", "scan PREFIX"),
        ("SET k v EX 10", "--ttl 30s"),
        ("get k --prefix --keys-only", "scan PREFIX"),
        ("watch --prefix k", "watch PREFIX"),
        ("endpoint health", "raft-ctl health"),
    ] {
        cluster
            .run_line(&format!("{line} --json"))
            .expect_code(2)
            .expect_stderr(tip)
            .expect_stdout(tip);
    }
}

#[test]
fn prefix_option_reads_and_deletes_only_matching_keys() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let keys = (0..300).map(|number| format!("a/{number}")).chain(["a", "a0"].map(String::from));
    let lines: Vec<_> = keys.map(|key| format!(r#"{{"key":"{key}","value":"v"}}"#)).collect();
    cluster.run_with_input(&["import", "-"], lines.join("\n").as_bytes()).expect_code(0);
    assert_eq!(cluster.run_ok("get --prefix a/"), cluster.run_ok("scan a/"));
    cluster.run(&["del", "--prefix", ""]).expect_code(2);
    for line in ["del --prefix a b", "del --prefix a --client-id c --seq 1", "get --prefix a --raw"]
    {
        cluster.run_line(line).expect_code(2);
    }
    assert_eq!(cluster.run_ok("del --prefix a/ --dry-run"), "would delete 300 keys\n");
    assert_eq!(cluster.run_ok("del a/ --prefix"), "deleted 300 keys\n");
    cluster.run_line("del --prefix a --json").expect_stdout("\"keys\":2");
}
