//! How `raft` treats its command line.

use raft_test_cluster::harness::{Cluster, Ran, Shape, assert_contains, raft, run};

/// Runs `raft` in the directory of a cluster.
fn run_in(cluster: &Cluster, line: &str) -> Ran {
    run(raft().current_dir(cluster.directory()).args(line.split(' ')))
}

#[test]
fn a_wrong_command_line_exits_with_2() {
    for flags in [&["--all", "-n", "1"][..], &["--no-such-flag"], &[], &["-n"]] {
        let ran = run(raft().args(flags));
        assert!(ran.code == 2 && ran.errors.contains("--help"), "{flags:?}: {ran:?}");
    }
}

#[test]
fn the_runtime_flag_of_the_python_project_gets_advice() {
    for flags in ["-n 1 -r ThreadedRuntime", "-r AsyncRuntime", "--runtime=AsyncRuntime -n 1"] {
        let ran = run(raft().args(flags.split(' ')));
        assert_contains(&ran.errors, &["only one runtime, so leave the flag out"]);
        ran.expect(2);
    }
    assert!(!run(raft().arg("-x")).errors.contains("runtime"));
}

#[test]
fn the_help_explains_every_flag_of_its_usage_line() {
    let help = run(raft().arg("--help")).expect(0);
    let (usage, options) = help.split_once("Options:").unwrap();
    let flags = usage.split(['<', '|', '>', ' ']).filter(|word| word.starts_with("--"));
    let flags: Vec<&str> = flags.collect();
    assert!(flags.contains(&"--node"), "{usage}");
    assert_contains(options, &flags);
}

#[test]
fn the_effective_configuration_is_printed_and_reads_back_the_same() {
    let cluster = Cluster::new(&Shape::default());
    let printed =
        run_in(&cluster, "-c raft.ini --check-config --set Cluster.PreVote=False").expect(0);
    let values = |text: &str| -> Vec<String> {
        text.lines().filter(|line| !line.starts_with(';')).map(str::to_owned).collect()
    };
    assert!(printed.contains("PreVote = False"), "{printed}");
    cluster.write_config(&printed);
    assert_eq!(values(&printed), values(&run_in(&cluster, "-c raft.ini --check-config").out));
}

#[test]
fn the_environment_stands_above_the_file_and_below_the_flag() {
    let cluster = Cluster::new(&Shape::default());
    let mut command = raft();
    command.arg("-c").arg(cluster.config_path()).arg("--check-config");
    command.env("RAFT_CLUSTER_ELECTIONTIMEOUT", "3s").env("RAFT_CLUSTER_NAME", "from outside");
    command.args(["--set", "Cluster.Name=from the flag"]);
    assert_contains(&run(&mut command).out, &["ElectionTimeout = 3s", "Name = from the flag"]);
}

#[test]
fn all_mistakes_of_a_file_are_reported_in_one_run_and_nothing_is_started() {
    let cluster = Cluster::new(&Shape::default());
    let wrong = "[Cluster]\nHeartBeatIntervall = 5\n[Nodes]\nNode1 = A\nNode4 = D\n\
                 [Node.A]\nHost = 127.0.0.1\nPort = 99999\n";
    cluster.write_config(wrong);
    for flags in ["--check-config", "-n 1", "--all"] {
        let Ran { code, errors, .. } = run_in(&cluster, &format!("-c raft.ini {flags}"));
        assert_eq!(code, 78, "{flags}");
        assert!(errors.contains("raft.ini:8:8: error: Port = 99999"), "{errors}");
        assert!(errors.contains("did you mean \"HeartbeatInterval\"?"), "{errors}");
        assert!(errors.contains("Node4 = D, but there is no section [Node.D]"), "{errors}");
        assert!(errors.ends_with("3 errors; nothing was started\n"), "{errors}");
    }
    assert!(!cluster.directory().join("data").exists());
}

#[test]
fn a_node_that_the_file_does_not_have_is_refused_with_those_that_it_has() {
    let cluster = Cluster::new(&Shape::default());
    let ran = run_in(&cluster, "-c raft.ini -n Z");
    assert_eq!(ran.code, 78);
    assert_contains(&ran.errors, &["there is no node \"Z\"; the nodes are 1 (A), 2 (B), 3 (C)"]);
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    let ran = run(raft().args(["-c", "/no/such/raft.ini", "--all"]));
    assert_eq!(ran.code, 78);
    assert_contains(&ran.errors, &["/no/such/raft.ini: error: can't be read: No such file"]);
}

#[test]
fn the_troubleshooting_page_lists_the_exit_codes_that_there_are() {
    let help = run(raft().arg("--help")).out;
    let (_, codes) = help.split_once("Exit codes:\n").expect("help lists them");
    let codes: Vec<(&str, &str)> =
        codes.lines().filter_map(|line| line.trim().split_once("  ")).collect();
    assert!(codes.len() >= 10, "{codes:?}");
    let page = include_str!("../../../docs/troubleshooting.md");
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
fn a_room_of_the_log_can_have_a_level_of_its_own() {
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.start_node_with(1, &["--log", "off,wire=debug"]);
    cluster.wait_for_leader();
    cluster.node(1).wait_for_output("client_gone");
    let output = cluster.node(1).output();
    assert!(!output.contains("won the vote"), "{output}");
}

#[test]
fn the_manual_page_and_the_completions_are_made_from_the_help() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    run(raft().arg("--pages").arg(directory.path())).expect(0);
    let read = |name| std::fs::read_to_string(directory.path().join(name)).expect("it was written");
    assert!(read("raft.1").contains("\n  134  a bug\n"));
    for name in ["raft.bash", "raft.fish", "_raft"] {
        assert!(read(name).contains("check-config"), "{name}");
    }
}
