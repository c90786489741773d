//! Tests of the `user` and `role` commands: their effects, output and errors.

use crate::support::{FakeCluster, NodeBehavior};

#[test]
fn users_get_roles_and_tokens() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert_eq!(
        cluster.run_ok("role set billing --read config/ --write billing/"),
        "done; the role permits: read \"config/\", write \"billing/\"\n"
    );
    cluster.run_ok("role set root --admin");
    cluster.run_line("role set reader --read-all").expect_code(0);
    assert_eq!(
        cluster.run_ok("role ls"),
        "ROLE     PERMITS\n\
         billing  read \"config/\", write \"billing/\"\n\
         reader   read all keys\n\
         root     admin\n"
    );
    cluster.run_ok("user add ann --role billing,reader");
    cluster.run_ok("user add bot");
    let token = cluster.run_ok("user token ann");
    assert_eq!(token.trim_end().len(), 64, "{token}");
    let listing = cluster.run_ok("user ls");
    let ann_row = listing.lines().find(|line| line.starts_with("ann ")).unwrap();
    let token_id = ann_row.split_whitespace().last().unwrap().to_owned();
    assert_eq!(token_id.len(), 8, "{listing}");
    assert!(!listing.contains(token.trim_end()), "the token itself must not be listed");
    assert!(listing.contains("billing, reader") && listing.contains("permissions are off"));
    cluster.run(&["user", "token", "ann", "--rm", &token_id]).expect_code(0);
    assert_eq!(
        cluster.run_ok("user ls --json"),
        "{\"enabled\":false,\"ignored_by\":[],\"users\":[{\"roles\":[\"billing\",\"reader\"],\"tokens\":[],\"user\":\
         \"ann\"},{\"roles\":[],\"tokens\":[],\"user\":\"bot\"}],\"v\":1}\n"
    );
    cluster.run_ok("user rm ann");
    cluster.run_ok("role rm billing");
}

#[test]
fn whoami_reports_anonymous_client() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    assert!(cluster.run_ok("user whoami").contains("you aren't a user"));
    let json = cluster.run_ok("user whoami --json");
    assert_eq!(json, "{\"enabled\":false,\"user\":null,\"v\":1}\n");
}

#[test]
fn rejected_change_reports_reason() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_line("role set reader --read-all").expect_code(0);
    cluster.run_ok("user add ann --role reader");
    for (line, expected) in [
        ("user add ann --role none", "there is no such role"),
        ("user rm ben", "there is no such user"),
        ("user token ann --rm 12345678", "user ann has no token 12345678"),
        ("role rm reader", "users have this role"),
        ("user enable ann", "the user has no role with `admin`"),
        ("user add Ann", "lower-case"),
    ] {
        cluster.run_line(line).expect_code(2).expect_stderr(expected);
    }
}

#[test]
fn role_prefix_limit_is_enforced() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let prefixes: Vec<String> = (0..33).map(|number| format!("--read=p{number}")).collect();
    let set_role = |write_option, count| {
        cluster.run_line(&format!("role set many {write_option} {}", prefixes[..count].join(" ")))
    };
    set_role("--write=p0", 32).expect_code(0);
    set_role("--write=other", 32).expect_code(2).expect_stderr("at most 32 prefixes");
    set_role("--write=p0", 33).expect_code(2).expect_stderr("at most 32 prefixes");
}

#[test]
fn unknown_outcome_hints_at_listing_users_and_roles() {
    let cluster = FakeCluster::start(NodeBehavior::DisconnectOnWrite);
    let stderr = cluster.run_line("role set reader --read-all").expect_code(5).stderr;
    assert!(stderr.contains("`raft-ctl role ls` show the current users and roles"), "{stderr}");
    assert!(!stderr.contains("--client-id"), "{stderr}");
}

#[test]
fn empty_prefix_grants_nothing() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    for (args, new_form) in [
        (&["--read", ""][..], "--read-all"),
        (&["--read", "a/", "--write="], "--write-all"),
        (&["--read-all", "--write", "", "--escaped"], "--write-all"),
    ] {
        cluster
            .run(&[&["role", "set", "app"], args].concat())
            .expect_code(2)
            .expect_stderr(new_form);
    }
    assert_eq!(cluster.request_count(), 0);
    let output = cluster.run_ok("role set app --read-all --write-all");
    assert_eq!(output, "done; the role permits: read all keys, write all keys\n");
}

#[test]
fn only_replace_takes_rights_or_roles_away() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    let listings = || ["role ls", "user ls"].map(|line| cluster.run_ok(line));
    let loses = |line: &str, lost: &str| {
        let before = listings();
        for options in ["", " --dry-run", " --json"] {
            let output = cluster.run_line(&format!("{line}{options}")).expect_code(2);
            output.expect_stderr(&format!("would lose: {lost}\n")).expect_stderr("--replace");
        }
        assert_eq!(listings(), before, "{line}");
        assert_eq!(cluster.run_line(&format!("{line} --replace")).expect_code(0).stderr, "");
        assert_ne!(listings(), before, "{line}");
    };
    cluster.run_ok("role set app --read a/ --write a/ --monitor");
    loses("role set app --backup", "monitor, read \"a/\", write \"a/\"");
    cluster.run_ok("role set app --backup --read a/b");
    // These prefixes cover the old ones.
    cluster.run_ok("role set app --backup --read a/");
    cluster.run_ok("role set app --backup --read-all");
    loses("role set app --backup --read a/b", "read all keys");
    cluster.run_ok("role set app --admin");
    loses("role set app --monitor", "admin");

    cluster.run_ok("role set other --backup");
    cluster.run_ok("user add ann --role app");
    cluster.run_ok("user add ann --role app,other");
    loses("user add ann --role other", "app");
    loses("user add ann", "other");
}
