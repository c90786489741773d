//! The gate of a release: it works with present nodes and during an upgrade, and the present gate has
//! all that it had.

use std::collections::BTreeSet;
use std::path::Path;

use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, Earlier, Release, Shape, assert_contains, field, lead, run, tool, wait_until,
};
use redis::{RedisResult, Value};

use super::etcd::Client;
use super::{Gate, ask};
use crate::collections::{self, ALL_TYPES, export, import};
use crate::forming::wait_for_level;
use crate::upgrade::assert_same_state;
use crate::upgrade::interfaces::{PATIENT, assert_kept, fields};

/// "app/leased" in base64.
const KEY: &str = "YXBwL2xlYXNlZA==";

/// A user who has logged in to both sides of a gate.
struct User {
    redis: redis::Connection,
    etcd: Client,
    authorization: String,
}

impl User {
    #[track_caller]
    fn log_in(gate: &Gate, (name, token): &(&str, String)) -> User {
        let (mut redis, mut etcd) = (gate.connect(), Client::connect(gate));
        assert_eq!(ask(&mut redis, &format!("AUTH {name} {token}")), Ok(()));
        let login = format!(r#"{{"name":"{name}","password":"{token}"}}"#);
        let answer = etcd.ask("auth/authenticate", &login);
        let token = field(&answer, "token").unwrap_or_else(|| panic!("{answer}"));
        User { redis, etcd, authorization: format!("Authorization: {token}\r\n") }
    }

    fn post(&mut self, path: &str, body: &str) -> String {
        self.etcd.send_with(&self.authorization, path, body);
        self.etcd.answer()
    }

    /// Increments the counter of a session as its request `number`.
    fn once(&mut self, session: &str, number: u64) -> RedisResult<u64> {
        ask(&mut self.redis, &format!("RAFT.ONCE {session} {number} INCR app/{session}"))
    }

    fn grant(&mut self) -> String {
        let granted = self.post("lease/grant", r#"{"TTL":"3600"}"#);
        field(&granted, "ID").unwrap_or_else(|| panic!("{granted}")).to_owned()
    }

    /// Puts the key with this lease, and returns the answer.
    fn put(&mut self, lease: &str) -> String {
        self.post("kv/put", &format!(r#"{{"key":"{KEY}","value":"YQ==","lease":"{lease}"}}"#))
    }

    fn range(&mut self) -> String {
        self.post("kv/range", &format!(r#"{{"key":"{KEY}"}}"#))
    }
}

/// A session of `RAFT.ONCE`, and a lease that has the key.
struct Held {
    session: &'static str,
    /// The last number that was used in the session.
    number: u64,
    lease: String,
}

impl Held {
    #[track_caller]
    fn open(user: &mut User, session: &'static str) -> Held {
        assert_eq!(user.once(session, 1), Ok(1));
        let lease = user.grant();
        let put = user.put(&lease);
        assert!(field(&put, "revision").is_some(), "{put}");
        Held { session, number: 1, lease }
    }

    /// Checks that the session has its answers and the lease its key, and uses both.
    #[track_caller]
    fn go_on(&mut self, user: &mut User) {
        for number in [1, self.number, self.number + 1] {
            assert_eq!(user.once(self.session, number), Ok(number));
        }
        self.number += 1;
        assert_eq!(ask(&mut user.redis, &format!("GET app/{}", self.session)), Ok(self.number));
        let found = user.range();
        assert_eq!(field(&found, "lease"), Some(self.lease.as_str()), "{found}");
        let kept = user.post("lease/keepalive", &format!(r#"{{"ID":"{}"}}"#, self.lease));
        assert_eq!(field(&kept, "TTL"), Some("3600"), "{kept}");
        let put = user.put(&self.lease);
        assert!(field(&put, "revision").is_some(), "{put}");
        // The gate numbers such changes of all users in sessions of its own.
        assert_eq!(ask(&mut user.redis, "INCR app/plain"), Ok(()));
    }

    /// Checks that the key ends with the lease.
    #[track_caller]
    fn revoke(self, user: &mut User) {
        let revoked = user.post("lease/revoke", &format!(r#"{{"ID":"{}"}}"#, self.lease));
        let found = user.range();
        assert!(found.contains("revision") && !found.contains(KEY), "{revoked}{found}");
    }
}

/// A cluster of a release, with TLS and permissions. Returns the names and tokens of two users who may
/// use the keys that begin with `app/`.
fn start(programs: &Earlier) -> (Cluster, [(&'static str, String); 2]) {
    // The same leader must stay while a request is tried.
    let mut cluster = Cluster::new(&Shape { election_timeout: "2s", ..Shape::default() });
    let directory = cluster.directory().join("tls");
    cluster.configure(&format!("[Tls]\nMode = prefer\nDirectory = {}", directory.display()));
    let ctl = |cluster: &Cluster, words: &str| {
        let mut command = programs.raft_ctl(cluster);
        run(command.args(words.split(' ')).args(PATIENT)).expect(0).trim_end().to_owned()
    };
    ctl(&cluster, "tls init");
    for id in cluster.ids() {
        cluster.start_node_of(id, &programs.raft());
    }
    wait_for_level(&cluster, programs.release.feature_level());
    ctl(&cluster, "role set root --admin");
    ctl(&cluster, "role set app --read app/ --write app/");
    ctl(&cluster, "user add admin --role root");
    let users = ["bot", "cat"].map(|name| {
        ctl(&cluster, &format!("user add {name} --role app"));
        (name, ctl(&cluster, &format!("user token {name}")))
    });
    ctl(&cluster, "user enable admin");
    (cluster, users)
}

fn start_gate(cluster: &Cluster, path: &Path) -> Gate {
    Gate::start_of(cluster, path, &["--require-login"])
}

/// Restarts a node with the present version.
fn restart(cluster: &mut Cluster, id: u16) {
    cluster.node(id).shut_down();
    cluster.start_node(id);
    cluster.wait_until_all_answer();
}

#[test]
#[ignore = "needs the git history and --full"]
fn sessions_and_leases_of_users_go_on_through_an_upgrade() {
    let programs = Earlier::built(Release::V0_4);
    let (mut cluster, [bot, cat]) = start(programs);
    let old_gate = start_gate(&cluster, &programs.raft_gate());
    // Two users share the session and the lease, which level 5 allows. Their connections stay open.
    let mut users = [&bot, &cat].map(|user| User::log_in(&old_gate, user));
    let mut held = Held::open(&mut users[0], "before");
    let mut go_on = |cluster: &Cluster, leader| {
        lead(cluster, leader);
        users.iter_mut().for_each(|user| held.go_on(user));
        assert_same_state(cluster);
    };
    for id in [1, 2] {
        restart(&mut cluster, id);
        go_on(&cluster, id);
        go_on(&cluster, 3);
    }
    restart(&mut cluster, 3);
    wait_for_level(&cluster, FEATURE_LEVEL);
    go_on(&cluster, 1);
    // This leader has its state from a snapshot of the new level.
    restart(&mut cluster, 2);
    go_on(&cluster, 2);
    // The gates are replaced last. The present one repeats answers that were stored for the old one.
    let paths = [programs.raft_gate(), tool("raft-gate")];
    let gate = start_gate(&cluster, &paths[1]);
    let mut users = [&bot, &cat].map(|user| User::log_in(&gate, user));
    users.iter_mut().for_each(|user| held.go_on(user));
    held.revoke(&mut users[0]);

    // What is opened now has an owner, through a gate of either version that starts now.
    for (path, [session, other]) in paths.iter().zip([["a", "b"], ["c", "d"]]) {
        let gate = start_gate(&cluster, path);
        let [mut bot, mut cat] = [&bot, &cat].map(|user| User::log_in(&gate, user));
        let mut held = Held::open(&mut bot, session);
        assert_eq!(cat.once(session, 2).expect_err("it is bot's").code(), Some("NOPERM"));
        let refused = cat.put(&held.lease);
        assert!(refused.contains("permission denied"), "{refused}");
        held.go_on(&mut bot);
        held.revoke(&mut bot);
        Held::open(&mut cat, other).go_on(&mut cat);
    }
    assert_same_state(&cluster);
}

/// Writes through both sides of a gate, and checks that nothing is missing after this many `rounds`.
#[track_caller]
fn use_gate(gate: &Gate, rounds: &mut u64) {
    *rounds += 1;
    let mut redis = gate.connect();
    let mut push = redis::cmd("EVAL");
    push.arg("return redis.call('RPUSH', KEYS[1], 'job')").arg(1).arg("jobs");
    assert_eq!(push.query(&mut redis), Ok(*rounds));
    assert_eq!(ask(&mut redis, &format!("HSET fields {rounds} value")), Ok(1));
    let fields = redis::Commands::hscan::<_, (u64, String)>(&mut redis, "fields");
    assert_eq!(fields.expect("it is a hash").count() as u64, *rounds);
    let mut etcd = Client::connect(gate);
    etcd.ask("kv/put", &format!(r#"{{"key":"{KEY}"}}"#));
    let found = etcd.ask("kv/range", &format!(r#"{{"key":"{KEY}"}}"#));
    assert_eq!(field(&found, "version"), Some(&*rounds.to_string()), "{found}");
}

#[test]
#[ignore = "needs the git history"]
fn gates_of_both_versions_serve_collections_and_scripts_throughout_an_upgrade() {
    for programs in Earlier::built_since(Release::V0_8) {
        let mut cluster = Cluster::new(&Shape { election_timeout: "2s", ..Shape::default() });
        for id in cluster.ids() {
            cluster.start_node_of(id, &programs.raft());
        }
        wait_for_level(&cluster, programs.release.feature_level());
        let paths = [programs.raft_gate(), tool("raft-gate")];
        let gates = paths.map(|path| Gate::start_of(&cluster, &path, &[]));
        let mut rounds = 0;
        let [_, present_gate] = &gates;
        let mut client = present_gate.connect();
        let newer_commands = ["CLIENT TRACKING ON", "CONFIG SET notify-keyspace-events KEA"];
        for id in cluster.ids() {
            for command in newer_commands {
                let reply = ask::<()>(&mut client, command);
                if programs.release >= Release::V0_9 {
                    assert_eq!(reply, Ok(()));
                } else {
                    assert_contains(&reply.unwrap_err().to_string(), &["must be upgraded"]);
                }
            }
            gates.iter().for_each(|gate| use_gate(gate, &mut rounds));
            restart(&mut cluster, id);
            lead(&cluster, id);
        }
        wait_for_level(&cluster, FEATURE_LEVEL);
        for command in newer_commands {
            assert_eq!(ask(&mut client, command), Ok(()));
        }
        gates.iter().for_each(|gate| use_gate(gate, &mut rounds));
        assert_same_state(&cluster);
    }
}

/// Commands in an order in which they have these replies. Many would have another one if they ran twice.
const NUMBERED: &[(&str, Value)] = &[
    ("SET a 1 NX EX 900", Value::Okay),
    ("SETNX b 1", Value::Int(1)),
    ("SETNX b 2", Value::Int(0)),
    ("SETEX c 900 1", Value::Okay),
    ("MSET d 1 e 1", Value::Okay),
    ("MSETNX f 1 g 1", Value::Int(1)),
    ("INCRBY a 9", Value::Int(10)),
    ("DECR a", Value::Int(9)),
    ("DECRBY a 4", Value::Int(5)),
    ("EXPIRE b 900", Value::Int(1)),
    ("PEXPIREAT b 1", Value::Int(1)),
    ("DELEX c", Value::Int(1)),
    ("DELEX d IFEQ 1", Value::Int(1)),
    ("UNLINK e f", Value::Int(2)),
    ("DEL a g", Value::Int(2)),
];

#[test]
#[ignore = "needs the git history"]
fn a_numbered_command_gets_its_first_reply_through_a_gate_of_either_version() {
    for programs in Earlier::built_since(Release::V0_8) {
        let cluster = Cluster::elected(&Shape::LONE);
        let paths = [programs.raft_gate(), tool("raft-gate")];
        let [old, present] = paths.map(|path| Gate::start_of(&cluster, &path, &[]));
        for (session, gates) in [("forth", [&old, &present]), ("back", [&present, &old])] {
            let mut clients = gates.map(Gate::connect);
            for (number, (command, reply)) in (1..).zip(NUMBERED) {
                let line = format!("RAFT.ONCE {session} {number} {command}");
                for client in &mut clients {
                    assert_eq!(ask::<Value>(client, &line).as_ref(), Ok(reply), "{line}");
                }
            }
        }
    }
}

#[test]
#[ignore = "needs the git history and --full"]
fn an_old_gate_reads_a_collection_as_an_empty_value() {
    let programs = Earlier::built(Release::V0_4);
    let cluster = collections::start();
    import(&cluster, ALL_TYPES).expect(0);
    let gate = Gate::start_of(&cluster, &programs.raft_gate(), &[]);
    let mut client = gate.connect();
    for key in ["hash", "list", "set", "zset", "stream"] {
        assert_eq!(ask(&mut client, &format!("GET {key}")), Ok(Some(String::new())));
        assert!(ask::<i64>(&mut client, &format!("INCR {key}")).is_err());
    }
    assert_eq!(ask(&mut client, "GET string"), Ok("text".to_owned()));
    assert_eq!(export(&cluster), ALL_TYPES);
}

/// Requests to all routes of version 0.4 but those of watches, metrics and logins, in an order in which
/// each succeeds.
const ROUTES: &[(&str, &str)] = &[
    ("GET /version", ""),
    ("GET /health", ""),
    ("POST /v3/cluster/member/list", "{}"),
    ("POST /v3/maintenance/status", "{}"),
    ("POST /v3/lease/grant", r#"{"ID":"7","TTL":"600"}"#),
    ("POST /v3/kv/put", r#"{"key":"YQ==","value":"YQ==","lease":"7"}"#),
    ("POST /v3/kv/put", r#"{"key":"YQ==","value":"Yg==","lease":"7","prev_kv":true}"#),
    ("POST /v3/kv/range", r#"{"key":"YQ=="}"#),
    ("POST /v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#),
    ("POST /v3/lease/keepalive", r#"{"ID":"7"}"#),
    ("POST /v3/lease/timetolive", r#"{"ID":"7","keys":true}"#),
    ("POST /v3/kv/lease/timetolive", r#"{"ID":"7"}"#),
    ("POST /v3/kv/deleterange", r#"{"key":"YQ==","prev_kv":true}"#),
    ("POST /v3/lease/revoke", r#"{"ID":"7"}"#),
    ("POST /v3/lease/grant", r#"{"ID":"8","TTL":"600"}"#),
    ("POST /v3/kv/lease/revoke", r#"{"ID":"8"}"#),
];

/// The routes that version 0.8 has added, in the same way.
const ROUTES_OF_0_8: &[(&str, &str)] = &[
    ("POST /v3/maintenance/alarm", "{}"),
    ("POST /v3/kv/compaction", r#"{"revision":"3"}"#),
    ("POST /v3/lease/grant", r#"{"ID":"9","TTL":"600"}"#),
    ("POST /v3/lease/leases", "{}"),
    ("POST /v3/kv/lease/leases", "{}"),
    ("POST /v3/lock/lock", r#"{"name":"YQ==","lease":"9"}"#),
    ("POST /v3/lock/unlock", r#"{"key":"YS85"}"#),
    ("POST /v3/election/campaign", r#"{"name":"Yg==","lease":"9","value":"YQ=="}"#),
    ("POST /v3/election/leader", r#"{"name":"Yg=="}"#),
    ("POST /v3/election/resign", r#"{"leader":{"name":"Yg==","key":"Yi85","lease":"9"}}"#),
];

/// Those of version 0.9 that answer with one message.
const ROUTES_OF_0_9: &[(&str, &str)] = &[("POST /v3/maintenance/defragment", "{}")];

/// The names at the beginning of lines of metrics or of `INFO`.
fn names(text: &str) -> BTreeSet<&str> {
    let lines = text.lines().filter(|line| line.starts_with(char::is_lowercase));
    lines.filter_map(|line| line.split([' ', ':', '{']).next()).collect()
}

/// The names of the commands that a gate knows, as lines.
fn commands(client: &mut redis::Connection) -> String {
    let all: Vec<Vec<Value>> = ask(client, "COMMAND").expect("it lists its commands");
    let name = |entry: &Vec<Value>| redis::from_redis_value_ref::<String>(&entry[0]);
    all.iter().map(|entry| name(entry).expect("it begins with a name") + "\n").collect()
}

#[test]
#[ignore = "needs the git history"]
fn the_gate_keeps_its_commands_routes_and_metrics() {
    for programs in Earlier::built_since(Release::V0_4) {
        // Each has a cluster of its own, since both grant the same leases.
        let both = [programs.raft_gate(), tool("raft-gate")].map(|path| {
            let cluster = Cluster::start(&Shape::LONE);
            let gate = Gate::start_of(&cluster, &path, &[]);
            wait_until("the gate", || gate.output().contains("cluster_serves"));
            (gate, cluster)
        });
        let gates = both.each_ref().map(|(gate, _)| gate);
        let answers = |route, body| {
            gates.map(|gate| {
                let mut client = Client::connect(gate);
                client.request(route, "", body);
                client.answer()
            })
        };
        let added = [
            (Release::V0_4, ROUTES),
            (Release::V0_8, ROUTES_OF_0_8),
            (Release::V0_9, ROUTES_OF_0_9),
        ];
        let known = added.iter().filter(|(since, _)| *since <= programs.release);
        for (route, body) in known.flat_map(|(_, routes)| *routes) {
            let [before, now] = answers(route, body);
            assert!(!before.contains("\"error\""), "{route}: {before}");
            assert_kept(&format!("{route}: {now}"), &fields(&before), &fields(&now));
        }
        let [before, now] = gates.map(|gate| {
            let mut watch = Client::connect(gate);
            watch.send("watch", r#"{"create_request":{"key":"YQ=="}}"#);
            let created = watch.wait_for("\"created\"");
            assert_eq!(ask(&mut gate.connect(), "SET a b"), Ok(()));
            created + &watch.wait_for("\"events\"")
        });
        assert_kept("a watch", &fields(&before), &fields(&now));

        if programs.release >= Release::V0_9 {
            for check in ["GET /livez", "GET /readyz"] {
                let [before, now] = answers(check, "");
                assert_eq!(before, now, "{check}");
            }
        }
        let [before, now] = answers("GET /metrics", "");
        assert_kept("/metrics", &names(&before), &names(&now));
        for command in ["RAFT.METRICS", "INFO everything"] {
            let [before, now]: [String; 2] =
                gates.map(|gate| ask(&mut gate.connect(), command).expect("it is a command"));
            assert_kept(command, &names(&before), &names(&now));
        }
        let [before, now] = gates.map(|gate| commands(&mut gate.connect()));
        assert_kept("COMMAND", &names(&before), &names(&now));
    }
}
