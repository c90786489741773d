//! `user` and `role`: what they change, print and refuse.

use crate::support::{FakeCluster, Mood};

fn run(cluster: &FakeCluster, arguments: &[&str], code: i32) -> String {
    let ran = cluster.run(arguments);
    assert_eq!(ran.code, code, "{arguments:?}: {ran:?}");
    if code == 0 { ran.out } else { ran.err }
}

#[test]
fn users_get_roles_and_tokens() {
    let cluster = FakeCluster::start(Mood::Good);
    assert_eq!(
        run(&cluster, &["role", "set", "billing", "--read", "config/", "--write", "billing/"], 0),
        "done; the role permits: read \"config/\", write \"billing/\"\n"
    );
    run(&cluster, &["role", "set", "root", "--admin"], 0);
    run(&cluster, &["role", "set", "reader", "--read", ""], 0);
    assert_eq!(
        run(&cluster, &["role", "ls"], 0),
        "ROLE     PERMITS\n\
         billing  read \"config/\", write \"billing/\"\n\
         reader   read all keys\n\
         root     admin\n"
    );
    run(&cluster, &["user", "add", "ann", "--role", "billing,reader"], 0);
    run(&cluster, &["user", "add", "bot"], 0);
    let token = run(&cluster, &["user", "token", "ann"], 0);
    assert_eq!(token.trim_end().len(), 64, "{token}");
    let listed = run(&cluster, &["user", "ls"], 0);
    let ann = listed.lines().find(|line| line.starts_with("ann ")).unwrap();
    let id = ann.split_whitespace().last().unwrap().to_owned();
    assert_eq!(id.len(), 8, "{listed}");
    assert!(!listed.contains(token.trim_end()), "the token isn't kept");
    assert!(listed.contains("billing, reader") && listed.contains("permissions are off"));
    run(&cluster, &["user", "token", "ann", "--rm", &id], 0);
    assert_eq!(
        run(&cluster, &["user", "ls", "--json"], 0),
        "{\"enabled\":false,\"ignored_by\":[],\"users\":[{\"roles\":[\"billing\",\"reader\"],\"tokens\":[],\"user\":\
         \"ann\"},{\"roles\":[],\"tokens\":[],\"user\":\"bot\"}],\"v\":1}\n"
    );
    run(&cluster, &["user", "rm", "ann"], 0);
    run(&cluster, &["role", "rm", "billing"], 0);
}

#[test]
fn whoami_tells_who_is_no_user() {
    let cluster = FakeCluster::start(Mood::Good);
    assert!(run(&cluster, &["user", "whoami"], 0).contains("you aren't a user"));
    let told = run(&cluster, &["user", "whoami", "--json"], 0);
    assert_eq!(told, "{\"enabled\":false,\"user\":null,\"v\":1}\n");
}

#[test]
fn a_refused_change_says_why_and_changes_nothing() {
    let cluster = FakeCluster::start(Mood::Good);
    run(&cluster, &["role", "set", "reader", "--read", ""], 0);
    run(&cluster, &["user", "add", "ann", "--role", "reader"], 0);
    for (arguments, said) in [
        (&["user", "add", "ann", "--role", "none"][..], "there is no such role"),
        (&["user", "rm", "ben"], "there is no such user"),
        (&["user", "token", "ann", "--rm", "12345678"], "user ann has no token 12345678"),
        (&["role", "rm", "reader"], "users have this role"),
        (&["user", "enable", "ann"], "the user has no role with `admin`"),
        (&["user", "add", "Ann"], "lower-case"),
    ] {
        let text = run(&cluster, arguments, 2);
        assert!(text.contains(said), "{arguments:?}: {text}");
    }
}

#[test]
fn a_role_has_as_many_prefixes_as_the_cluster_accepts() {
    let cluster = FakeCluster::start(Mood::Good);
    let prefixes: Vec<String> = (0..33).map(|number| format!("--read=p{number}")).collect();
    let set = |last: &str, count: usize, code| {
        let given = prefixes[..count].iter().map(String::as_str);
        let arguments: Vec<&str> = ["role", "set", "many", last].into_iter().chain(given).collect();
        run(&cluster, &arguments, code)
    };
    set("--write=p0", 32, 0);
    assert!(set("--write=other", 32, 2).contains("at most 32 prefixes"));
    assert!(set("--write=p0", 33, 2).contains("at most 32 prefixes"));
}

#[test]
fn after_an_unknown_outcome_the_users_and_roles_are_to_be_looked_at() {
    let cluster = FakeCluster::start(Mood::Cutting);
    let text = run(&cluster, &["role", "set", "reader", "--read", ""], 5);
    assert!(text.contains("`raft-ctl role ls` show what there is"), "{text}");
    assert!(!text.contains("--client-id"), "{text}");
}
