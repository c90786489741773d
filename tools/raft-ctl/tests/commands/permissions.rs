//! `user` and `role`: what they change, print and refuse.

use crate::support::{FakeCluster, Mood};

#[test]
fn users_get_roles_and_tokens() {
    let cluster = FakeCluster::start(Mood::Good);
    assert_eq!(
        cluster.out("role set billing --read config/ --write billing/"),
        "done; the role permits: read \"config/\", write \"billing/\"\n"
    );
    cluster.out("role set root --admin");
    cluster.run(&["role", "set", "reader", "--read", ""]).exits(0);
    assert_eq!(
        cluster.out("role ls"),
        "ROLE     PERMITS\n\
         billing  read \"config/\", write \"billing/\"\n\
         reader   read all keys\n\
         root     admin\n"
    );
    cluster.out("user add ann --role billing,reader");
    cluster.out("user add bot");
    let token = cluster.out("user token ann");
    assert_eq!(token.trim_end().len(), 64, "{token}");
    let listed = cluster.out("user ls");
    let ann = listed.lines().find(|line| line.starts_with("ann ")).unwrap();
    let id = ann.split_whitespace().last().unwrap().to_owned();
    assert_eq!(id.len(), 8, "{listed}");
    assert!(!listed.contains(token.trim_end()), "the token isn't kept");
    assert!(listed.contains("billing, reader") && listed.contains("permissions are off"));
    cluster.run(&["user", "token", "ann", "--rm", &id]).exits(0);
    assert_eq!(
        cluster.out("user ls --json"),
        "{\"enabled\":false,\"ignored_by\":[],\"users\":[{\"roles\":[\"billing\",\"reader\"],\"tokens\":[],\"user\":\
         \"ann\"},{\"roles\":[],\"tokens\":[],\"user\":\"bot\"}],\"v\":1}\n"
    );
    cluster.out("user rm ann");
    cluster.out("role rm billing");
}

#[test]
fn whoami_tells_who_is_no_user() {
    let cluster = FakeCluster::start(Mood::Good);
    assert!(cluster.out("user whoami").contains("you aren't a user"));
    let told = cluster.out("user whoami --json");
    assert_eq!(told, "{\"enabled\":false,\"user\":null,\"v\":1}\n");
}

#[test]
fn a_refused_change_says_why_and_changes_nothing() {
    let cluster = FakeCluster::start(Mood::Good);
    cluster.run(&["role", "set", "reader", "--read", ""]).exits(0);
    cluster.out("user add ann --role reader");
    for (line, said) in [
        ("user add ann --role none", "there is no such role"),
        ("user rm ben", "there is no such user"),
        ("user token ann --rm 12345678", "user ann has no token 12345678"),
        ("role rm reader", "users have this role"),
        ("user enable ann", "the user has no role with `admin`"),
        ("user add Ann", "lower-case"),
    ] {
        cluster.ctl(line).exits(2).says(said);
    }
}

#[test]
fn a_role_has_as_many_prefixes_as_the_cluster_accepts() {
    let cluster = FakeCluster::start(Mood::Good);
    let prefixes: Vec<String> = (0..33).map(|number| format!("--read=p{number}")).collect();
    let set =
        |last, count| cluster.ctl(&format!("role set many {last} {}", prefixes[..count].join(" ")));
    set("--write=p0", 32).exits(0);
    set("--write=other", 32).exits(2).says("at most 32 prefixes");
    set("--write=p0", 33).exits(2).says("at most 32 prefixes");
}

#[test]
fn after_an_unknown_outcome_the_users_and_roles_are_to_be_looked_at() {
    let cluster = FakeCluster::start(Mood::Cutting);
    let text = cluster.run(&["role", "set", "reader", "--read", ""]).exits(5).err;
    assert!(text.contains("`raft-ctl role ls` show what there is"), "{text}");
    assert!(!text.contains("--client-id"), "{text}");
}
