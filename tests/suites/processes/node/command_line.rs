//! Tests of the command line of `raft`. It exits with 2 on a usage error, and with 78 on a
//! configuration error.

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, ProcessOutput, assert_contains, raft_command, run,
};

/// Runs `raft` in the directory of a cluster.
fn run_raft(cluster: &Cluster, line: &str) -> ProcessOutput {
    run(raft_command().current_dir(cluster.directory()).args(line.split(' ')))
}

#[test]
fn invalid_command_line_exits_with_2() {
    for flags in [&["--all", "-n", "1"][..], &["--no-such-flag"], &[], &["-n"]] {
        let output = run(raft_command().args(flags));
        assert!(output.code == 2 && output.stderr.contains("--help"), "{flags:?}: {output:?}");
    }
}

/// `--runtime` is a flag of the Python project from which this project is derived.
#[test]
fn python_projects_runtime_flag_is_rejected_with_hint() {
    for flags in ["-n 1 -r ThreadedRuntime", "-r AsyncRuntime", "--runtime=AsyncRuntime -n 1"] {
        let output = run(raft_command().args(flags.split(' ')));
        assert_contains(&output.stderr, &["only one runtime, so leave the flag out"]);
        output.expect_code(2);
    }
    assert!(!run(raft_command().arg("-x")).stderr.contains("runtime"));
}

#[test]
fn help_explains_every_flag_in_usage_line() {
    let help = run(raft_command().arg("--help")).expect_code(0);
    let (usage, options) = help.split_once("Options:").unwrap();
    let flags = usage.split(['<', '|', '>', ' ']).filter(|word| word.starts_with("--"));
    let flags: Vec<&str> = flags.collect();
    assert!(flags.contains(&"--node"), "{usage}");
    assert_contains(options, &flags);
}

#[test]
fn printed_effective_configuration_round_trips() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let printed_config =
        run_raft(&cluster, "-c raft.ini --check-config --set Cluster.PreVote=False").expect_code(0);
    let non_comment_lines = |text: &str| -> Vec<String> {
        text.lines().filter(|line| !line.starts_with(';')).map(str::to_owned).collect()
    };
    assert!(printed_config.contains("PreVote = False"), "{printed_config}");
    cluster.write_config(&printed_config);
    assert_eq!(
        non_comment_lines(&printed_config),
        non_comment_lines(&run_raft(&cluster, "-c raft.ini --check-config").stdout)
    );
}

#[test]
fn environment_overrides_file_and_flag_overrides_environment() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let mut command = raft_command();
    command.arg("-c").arg(cluster.config_path()).arg("--check-config");
    command.env("RAFT_CLUSTER_ELECTIONTIMEOUT", "3s").env("RAFT_CLUSTER_NAME", "from outside");
    command.args(["--set", "Cluster.Name=from the flag"]);
    assert_contains(&run(&mut command).stdout, &["ElectionTimeout = 3s", "Name = from the flag"]);
}

#[test]
fn all_config_errors_are_reported_at_once_and_nothing_starts() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let invalid_config = "[Cluster]\nHeartBeatIntervall = 5\n[Nodes]\nNode1 = A\nNode4 = D\n\
                 [Node.A]\nHost = 127.0.0.1\nPort = 99999\n";
    cluster.write_config(invalid_config);
    for flags in ["--check-config", "-n 1", "--all"] {
        let ProcessOutput { code, stderr, .. } =
            run_raft(&cluster, &format!("-c raft.ini {flags}"));
        assert_eq!(code, 78, "{flags}");
        assert!(stderr.contains("raft.ini:8:8: error: Port = 99999"), "{stderr}");
        assert!(stderr.contains("did you mean \"HeartbeatInterval\"?"), "{stderr}");
        assert!(stderr.contains("Node4 = D, but there is no section [Node.D]"), "{stderr}");
        assert!(stderr.ends_with("3 errors; nothing was started\n"), "{stderr}");
    }
    assert!(!cluster.directory().join("data").exists());
}

#[test]
fn unknown_node_error_lists_configured_nodes() {
    let cluster = Cluster::new(&ClusterSpec::default());
    let output = run_raft(&cluster, "-c raft.ini -n Z");
    assert_eq!(output.code, 78);
    assert_contains(&output.stderr, &["there is no node \"Z\"; the nodes are 1 (A), 2 (B), 3 (C)"]);
}

#[test]
fn unreadable_config_error_includes_path() {
    let output = run(raft_command().args(["-c", "/no/such/raft.ini", "--all"]));
    assert_eq!(output.code, 78);
    assert_contains(&output.stderr, &["/no/such/raft.ini: error: can't be read: No such file"]);
}

#[test]
fn troubleshooting_page_lists_all_exit_codes() {
    let help = run(raft_command().arg("--help")).stdout;
    let (_, codes) = help.split_once("Exit codes:\n").expect("the help should list the exit codes");
    let codes: Vec<(&str, &str)> =
        codes.lines().filter_map(|line| line.trim().split_once("  ")).collect();
    assert!(codes.len() >= 10, "{codes:?}");
    let page = include_str!("../../../../docs/guide/how-to/troubleshooting.md");
    let (_, rest) = page.split_once("## Exit codes").expect("the page has the section");
    let (table, _) = rest.split_once("\n## ").expect("another section follows");
    let rows: Vec<(&str, &str)> = table
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split_once(" | "))
        .filter(|(code, _)| code.parse::<u8>().is_ok())
        .filter_map(|(code, rest)| Some((code, rest.split_once(" |")?.0)))
        .collect();
    assert_eq!(rows, codes);
}

#[test]
fn log_level_can_be_set_per_module() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with(1, &["--log", "off,wire=debug"]);
    cluster.wait_for_leader();
    cluster.node(1).wait_for_output("client_gone");
    let output = cluster.node(1).output();
    assert!(!output.contains("elected leader"), "{output}");
}

#[test]
fn man_page_and_completions_are_generated_from_help() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    run(raft_command().arg("--pages").arg(directory.path())).expect_code(0);
    let read = |name| {
        std::fs::read_to_string(directory.path().join(name)).expect("failed to read the file")
    };
    assert!(read("raft.1").contains("\n  134  a bug\n"));
    for name in ["raft.bash", "raft.fish", "_raft"] {
        assert!(read(name).contains("check-config"), "{name}");
    }
}
