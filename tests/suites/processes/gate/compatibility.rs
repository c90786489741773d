//! Compatibility with the gates of the previous release: they work with current nodes and during an
//! upgrade, and the current gate keeps all their commands, routes and metrics.
//!
//! `RAFT.ONCE session seq command` runs a command exactly once.

use std::collections::BTreeSet;
use std::path::Path;

use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, binary_path, json_string_field, make_leader, run,
    wait_until,
};
use redis::{RedisResult, Value};

use super::etcd::EtcdClient;
use super::{Gate, redis_query};
use crate::compatibility::upgrade::assert_same_state;
use crate::compatibility::upgrade::interfaces::{
    LONG_TIMEOUT_ARGS, assert_none_removed, json_keys,
};
use crate::membership::bootstrap::wait_for_feature_level;

/// "app/leased" in base64.
const LEASED_KEY: &str = "YXBwL2xlYXNlZA==";

/// A user who is logged in to both the Redis port and the etcd port of a gate.
struct LoggedInUser {
    redis: redis::Connection,
    etcd: EtcdClient,
    auth_header: String,
}

impl LoggedInUser {
    #[track_caller]
    fn log_in(gate: &Gate, (name, token): &(&str, String)) -> LoggedInUser {
        let (mut redis, mut etcd) = (gate.connect(), EtcdClient::connect(gate));
        assert_eq!(redis_query(&mut redis, &format!("AUTH {name} {token}")), Ok(()));
        let login = format!(r#"{{"name":"{name}","password":"{token}"}}"#);
        let response = etcd.call("auth/authenticate", &login);
        let token = json_string_field(&response, "token").unwrap_or_else(|| panic!("{response}"));
        LoggedInUser { redis, etcd, auth_header: format!("Authorization: {token}\r\n") }
    }

    fn post(&mut self, path: &str, body: &str) -> String {
        self.etcd.send_with_headers(&self.auth_header, path, body);
        self.etcd.read_response()
    }

    /// Increments the session's counter with `RAFT.ONCE` and the sequence number `seq`.
    fn increment_once(&mut self, session: &str, seq: u64) -> RedisResult<u64> {
        redis_query(&mut self.redis, &format!("RAFT.ONCE {session} {seq} INCR app/{session}"))
    }

    fn grant_lease(&mut self) -> String {
        let response = self.post("lease/grant", r#"{"TTL":"3600"}"#);
        json_string_field(&response, "ID").unwrap_or_else(|| panic!("{response}")).to_owned()
    }

    /// Puts the key with `lease`, and returns the response.
    fn put(&mut self, lease: &str) -> String {
        self.post(
            "kv/put",
            &format!(r#"{{"key":"{LEASED_KEY}","value":"YQ==","lease":"{lease}"}}"#),
        )
    }

    fn range(&mut self) -> String {
        self.post("kv/range", &format!(r#"{{"key":"{LEASED_KEY}"}}"#))
    }
}

/// A `RAFT.ONCE` session, and a lease to which the key is attached.
struct SessionAndLease {
    session: &'static str,
    /// The last sequence number used in the session.
    last_seq: u64,
    lease: String,
}

impl SessionAndLease {
    #[track_caller]
    fn open(user: &mut LoggedInUser, session: &'static str) -> SessionAndLease {
        assert_eq!(user.increment_once(session, 1), Ok(1));
        let lease = user.grant_lease();
        let put = user.put(&lease);
        assert!(json_string_field(&put, "revision").is_some(), "{put}");
        SessionAndLease { session, last_seq: 1, lease }
    }

    /// Checks that the session still has its cached replies and the lease still has its key, and
    /// uses both again.
    #[track_caller]
    fn verify_and_use(&mut self, user: &mut LoggedInUser) {
        for seq in [1, self.last_seq, self.last_seq + 1] {
            assert_eq!(user.increment_once(self.session, seq), Ok(seq));
        }
        self.last_seq += 1;
        assert_eq!(
            redis_query(&mut user.redis, &format!("GET app/{}", self.session)),
            Ok(self.last_seq)
        );
        let range = user.range();
        assert_eq!(json_string_field(&range, "lease"), Some(self.lease.as_str()), "{range}");
        let keep_alive = user.post("lease/keepalive", &format!(r#"{{"ID":"{}"}}"#, self.lease));
        assert_eq!(json_string_field(&keep_alive, "TTL"), Some("3600"), "{keep_alive}");
        let put = user.put(&self.lease);
        assert!(json_string_field(&put, "revision").is_some(), "{put}");
        // The gate sends the plain writes of all users through its own sessions.
        assert_eq!(redis_query(&mut user.redis, "INCR app/plain"), Ok(()));
    }

    /// Revokes the lease, and checks that the key is deleted with it.
    #[track_caller]
    fn revoke(self, user: &mut LoggedInUser) {
        let revoked = user.post("lease/revoke", &format!(r#"{{"ID":"{}"}}"#, self.lease));
        let range = user.range();
        assert!(range.contains("revision") && !range.contains(LEASED_KEY), "{revoked}{range}");
    }
}

/// Starts a cluster of the previous release, with TLS and permissions. Also returns the names and
/// tokens of two users who may use the keys under `app/`.
fn start_old_cluster(checkout: &PreviousRelease) -> (Cluster, [(&'static str, String); 2]) {
    // The leader must not change while a request is in progress.
    let mut cluster =
        Cluster::new(&ClusterSpec { election_timeout: "2s", ..ClusterSpec::default() });
    let directory = cluster.directory().join("tls");
    cluster.append_config(&format!("[Tls]\nMode = prefer\nDirectory = {}", directory.display()));
    let ctl = |cluster: &Cluster, args: &str| {
        let mut command = checkout.raft_ctl(cluster);
        run(command.args(args.split(' ')).args(LONG_TIMEOUT_ARGS))
            .expect_code(0)
            .trim_end()
            .to_owned()
    };
    ctl(&cluster, "tls init");
    for id in cluster.ids() {
        cluster.start_node_with_binary(id, &checkout.raft_binary());
    }
    wait_for_feature_level(&cluster, PreviousRelease::FEATURE_LEVEL);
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
    Gate::start_binary(cluster, path, &["--require-login"])
}

/// Restarts a node with the current version.
fn upgrade_node(cluster: &mut Cluster, id: u16) {
    cluster.node(id).shut_down();
    cluster.start_node(id);
    cluster.wait_until_all_respond();
}

#[test]
#[ignore = "needs the git history"]
fn user_sessions_and_leases_survive_upgrade() {
    let checkout = PreviousRelease::built();
    let (mut cluster, [bot, cat]) = start_old_cluster(checkout);
    let old_gate = start_gate(&cluster, &checkout.gate_binary());
    // The connection stays open.
    let mut user = LoggedInUser::log_in(&old_gate, &bot);
    let mut resources = SessionAndLease::open(&mut user, "before");
    let mut verify_with_leader = |cluster: &Cluster, leader| {
        make_leader(cluster, leader);
        resources.verify_and_use(&mut user);
        assert_same_state(cluster);
    };
    for id in [1, 2] {
        upgrade_node(&mut cluster, id);
        verify_with_leader(&cluster, id);
        verify_with_leader(&cluster, 3);
    }
    upgrade_node(&mut cluster, 3);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    verify_with_leader(&cluster, 1);
    // The next leader loads its state from a snapshot at the new feature level.
    upgrade_node(&mut cluster, 2);
    verify_with_leader(&cluster, 2);
    // The gates are upgraded last. The current gate returns replies that were cached for the old
    // one.
    let gate_binaries = [checkout.gate_binary(), binary_path("raft-gate")];
    let gate = start_gate(&cluster, &gate_binaries[1]);
    let mut user = LoggedInUser::log_in(&gate, &bot);
    resources.verify_and_use(&mut user);
    resources.revoke(&mut user);

    // Sessions and leases have an owner, through a gate of either version.
    for (path, [session, other_session]) in gate_binaries.iter().zip([["a", "b"], ["c", "d"]]) {
        let gate = start_gate(&cluster, path);
        let [mut bot, mut cat] = [&bot, &cat].map(|user| LoggedInUser::log_in(&gate, user));
        let mut resources = SessionAndLease::open(&mut bot, session);
        assert_eq!(
            cat.increment_once(session, 2).expect_err("the session should belong to bot").code(),
            Some("NOPERM")
        );
        let rejection = cat.put(&resources.lease);
        assert!(rejection.contains("permission denied"), "{rejection}");
        resources.verify_and_use(&mut bot);
        resources.revoke(&mut bot);
        SessionAndLease::open(&mut cat, other_session).verify_and_use(&mut cat);
    }
    assert_same_state(&cluster);
}

/// Writes through both protocols of a gate, increments `rounds`, and checks that the writes of all
/// rounds are present.
#[track_caller]
fn exercise_gate(gate: &Gate, rounds: &mut u64) {
    *rounds += 1;
    let mut redis = gate.connect();
    let mut push = redis::cmd("EVAL");
    push.arg("return redis.call('RPUSH', KEYS[1], 'job')").arg(1).arg("jobs");
    assert_eq!(push.query(&mut redis), Ok(*rounds));
    assert_eq!(redis_query(&mut redis, &format!("HSET fields {rounds} value")), Ok(1));
    let fields = redis::Commands::hscan::<_, (u64, String)>(&mut redis, "fields");
    assert_eq!(fields.expect("HSCAN should succeed").count() as u64, *rounds);
    let mut etcd = EtcdClient::connect(gate);
    etcd.call("kv/put", &format!(r#"{{"key":"{LEASED_KEY}"}}"#));
    let range = etcd.call("kv/range", &format!(r#"{{"key":"{LEASED_KEY}"}}"#));
    assert_eq!(json_string_field(&range, "version"), Some(&*rounds.to_string()), "{range}");
}

#[test]
#[ignore = "needs the git history"]
fn gates_of_both_versions_serve_collections_and_scripts_throughout_an_upgrade() {
    let checkout = PreviousRelease::built();
    let mut cluster =
        Cluster::new(&ClusterSpec { election_timeout: "2s", ..ClusterSpec::default() });
    for id in cluster.ids() {
        cluster.start_node_with_binary(id, &checkout.raft_binary());
    }
    wait_for_feature_level(&cluster, PreviousRelease::FEATURE_LEVEL);
    let gate_binaries = [checkout.gate_binary(), binary_path("raft-gate")];
    let gates = gate_binaries.map(|path| Gate::start_binary(&cluster, &path, &[]));
    let mut rounds = 0;
    let [_, current_gate] = &gates;
    let mut client = current_gate.connect();
    let settings = ["CLIENT TRACKING ON", "CONFIG SET notify-keyspace-events KEA"];
    for id in cluster.ids() {
        for command in settings {
            assert_eq!(redis_query(&mut client, command), Ok(()));
        }
        gates.iter().for_each(|gate| exercise_gate(gate, &mut rounds));
        upgrade_node(&mut cluster, id);
        make_leader(&cluster, id);
    }
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    for command in settings {
        assert_eq!(redis_query(&mut client, command), Ok(()));
    }
    gates.iter().for_each(|gate| exercise_gate(gate, &mut rounds));
    assert_same_state(&cluster);
}

/// Commands and their replies when they run in this order. Many would get a different reply if they
/// ran twice.
const ONCE_COMMANDS: &[(&str, Value)] = &[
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
fn retried_once_command_gets_first_reply_through_either_gate_version() {
    let checkout = PreviousRelease::built();
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let gate_binaries = [checkout.gate_binary(), binary_path("raft-gate")];
    let [old, current] = gate_binaries.map(|path| Gate::start_binary(&cluster, &path, &[]));
    for (session, gates) in [("forth", [&old, &current]), ("back", [&current, &old])] {
        let mut clients = gates.map(Gate::connect);
        for (seq, (command, reply)) in (1..).zip(ONCE_COMMANDS) {
            let line = format!("RAFT.ONCE {session} {seq} {command}");
            for client in &mut clients {
                assert_eq!(redis_query::<Value>(client, &line).as_ref(), Ok(reply), "{line}");
            }
        }
    }
}

/// Requests for all routes except watches, metrics and logins, ordered so that each
/// succeeds.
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
    ("POST /v3/maintenance/defragment", "{}"),
];

/// Returns the name at the start of each line of a metrics page or an `INFO` reply.
fn line_names(text: &str) -> BTreeSet<&str> {
    let lines = text.lines().filter(|line| line.starts_with(char::is_lowercase));
    lines.filter_map(|line| line.split([' ', ':', '{']).next()).collect()
}

/// Returns the names of the commands that a gate supports, one per line.
fn command_names(client: &mut redis::Connection) -> String {
    let entries: Vec<Vec<Value>> =
        redis_query(client, "COMMAND").expect("the command should succeed");
    let name = |entry: &Vec<Value>| redis::from_redis_value_ref::<String>(&entry[0]);
    entries
        .iter()
        .map(|entry| name(entry).expect("the entry should start with a name") + "\n")
        .collect()
}

#[test]
#[ignore = "needs the git history"]
fn gate_keeps_commands_routes_and_metrics_of_previous_release() {
    let checkout = PreviousRelease::built();
    // Each gate gets its own cluster, since both grant the same lease ids.
    let deployments = [checkout.gate_binary(), binary_path("raft-gate")].map(|path| {
        let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
        let gate = Gate::start_binary(&cluster, &path, &[]);
        wait_until("the gate", || gate.output().contains("cluster_serves"));
        (gate, cluster)
    });
    let gates = deployments.each_ref().map(|(gate, _)| gate);
    let request_both = |route, body| {
        gates.map(|gate| {
            let mut client = EtcdClient::connect(gate);
            client.send_request(route, "", body);
            client.read_response()
        })
    };
    for (route, body) in ROUTES {
        let [old, new] = request_both(route, body);
        assert!(!old.contains("\"error\""), "{route}: {old}");
        assert_none_removed(&format!("{route}: {new}"), &json_keys(&old), &json_keys(&new));
    }
    let [old, new] = gates.map(|gate| {
        let mut watch = EtcdClient::connect(gate);
        watch.send("watch", r#"{"create_request":{"key":"YQ=="}}"#);
        let created = watch.wait_for("\"created\"");
        assert_eq!(redis_query(&mut gate.connect(), "SET a b"), Ok(()));
        created + &watch.wait_for("\"events\"")
    });
    assert_none_removed("a watch", &json_keys(&old), &json_keys(&new));

    for check in ["GET /livez", "GET /readyz"] {
        let [old, new] = request_both(check, "");
        assert_eq!(old, new, "{check}");
    }
    let [old, new] = request_both("GET /metrics", "");
    assert_none_removed("/metrics", &line_names(&old), &line_names(&new));
    for command in ["RAFT.METRICS", "INFO everything"] {
        let [old, new]: [String; 2] = gates.map(|gate| {
            redis_query(&mut gate.connect(), command).expect("the command should succeed")
        });
        assert_none_removed(command, &line_names(&old), &line_names(&new));
    }
    let [old, new] = gates.map(|gate| command_names(&mut gate.connect()));
    assert_none_removed("COMMAND", &line_names(&old), &line_names(&new));
}
