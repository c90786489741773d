//! Users with tokens, at a real node.

use std::fs;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::{Access, Client, Failure};
use raft_state::kv;
use raft_state::kv::{Action, Operation, PermissionChange, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, Shape, assert_contains, raw};
use raft_wire::{Authentication, RefusalCode, ReplyBody, RequestBody, TOKEN};

use crate::gate::{Gate, ask};

/// A client that sends this token.
fn connect(cluster: &Cluster, token: &str) -> raw::Client {
    let authentication = Authentication { method: TOKEN, proof: token.into() };
    let hello = raw::changed_hello(|hello| hello.authentication = authentication);
    raw::Client::connect(cluster, 1, &hello)
}

fn write(client: &mut raw::Client, encode: impl FnOnce(&mut BytesMut)) -> ReplyBody {
    let mut command = BytesMut::new();
    encode(&mut command);
    client.send(RequestBody::Write(command.freeze()));
    client.reply().body
}

fn put(client: &mut raw::Client, key: &str) -> ReplyBody {
    let operation = Operation::Put { key: key.as_bytes(), value: b"v" };
    write(client, |out| kv::Command::Change { session: None, operation }.encode(out))
}

/// Runs `raft-ctl`, which must be denied. Returns what it prints.
#[track_caller]
fn denied(cluster: &Cluster, line: &str) -> String {
    let ran = cluster.try_ctl(line);
    assert_eq!(ran.code, 6, "{line}: {ran:?}");
    ran.all()
}

#[test]
fn once_permissions_are_on_a_client_needs_a_token_and_a_role() {
    let mut cluster = Cluster::start(&Shape::LONE);
    cluster.ctl("role set root --admin");
    cluster.ctl("role set billing --write billing/");
    cluster.ctl("user add ann --role root");
    cluster.ctl("user add bot --role billing");
    let ann = cluster.ctl("user token ann").trim_end().to_owned();
    let bot = cluster.ctl("user token bot").trim_end().to_owned();
    let refused = denied(&cluster, "user enable ann");
    assert!(refused.contains("the client hasn't shown that it is user ann"), "{refused}");
    cluster.ctl("put key by-everybody");

    let enable = PermissionChange::Enable { by: "ann" };
    let enabled = write(&mut connect(&cluster, &ann), |out| enable.encode(out));
    assert!(matches!(enabled, ReplyBody::Done { .. }), "{enabled:?}");

    let refused = denied(&cluster, "put key v --json");
    assert!(refused.contains("\"code\":\"permission_denied\""), "{refused}");
    denied(&cluster, "get key");
    denied(&cluster, "user disable");
    cluster.ctl("status");
    let refused = format!("{:?}", put(&mut connect(&cluster, "guessed"), "billing/1"));
    assert!(refused.contains("no user has this token"), "{refused}");

    let mut bot = connect(&cluster, &bot);
    assert!(matches!(put(&mut bot, "billing/1"), ReplyBody::Done { .. }));
    let refused = put(&mut bot, "key");
    let ReplyBody::Refused { code: RefusalCode::Unsupported, text, .. } = &refused else {
        panic!("{refused:?}");
    };
    assert_eq!(
        text,
        &format!(
            "{}user bot may not write \"key\"; nothing was done",
            raft_wire::PERMISSION_DENIED
        )
    );

    cluster.node(1).kill();
    cluster.start_node_with(1, &["--ignore-permissions"]);
    cluster.node(1).wait_for_output("permissions_ignored");
    cluster.ctl("user disable");
    let output = cluster.node(1).output();
    assert!(!output.contains(&ann), "a token is in the log");
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.ctl("put key v");
}

#[test]
fn every_node_accepts_a_new_token_at_once() {
    let mut cluster =
        Cluster::secured(&Shape { election_timeout: "5s", ..Shape::USUAL }, "require");
    // Followers learn of a change with the next heartbeat.
    cluster.reconfigure("HeartbeatInterval = 50ms", "HeartbeatInterval = 1s");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    fs::write(cluster.directory().join("token"), token).expect("it can be written");
    for id in cluster.ids() {
        cluster.ctl(&format!("--node {id} --token-file token ping"));
    }
}

#[test]
fn with_tls_a_client_is_the_user_of_its_certificate_or_of_its_token() {
    let mut cluster = Cluster::secured(&Shape::LONE, "require");
    cluster.ctl("tls issue user-bob");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("role set billing --write billing/");
    let nobody = cluster.try_ctl("user whoami");
    assert!(
        nobody.code == 0 && nobody.all().contains("your certificate names admin"),
        "{nobody:?}"
    );
    cluster.ctl("user add admin --role root");
    // raft-ctl has the certificate of the user admin.
    cluster.ctl("user enable admin");
    cluster.ctl("put key v");

    let refused = denied(&cluster, "--cert tls/user-bob.pem put billing/1 v");
    assert_contains(&refused, &["a client that isn't a user"]);
    cluster.ctl("user add bob --role billing");
    let token = cluster.ctl("user token bob");
    fs::write(cluster.directory().join("token"), token).expect("a file can be written");
    for by in ["--cert tls/user-bob.pem", "--token-file token"] {
        cluster.ctl(&format!("{by} put billing/1 v"));
        assert_contains(&denied(&cluster, &format!("{by} put key v")), &["user bob may not write"]);
    }
}

/// Turns permissions on at a node. Returns the tokens of these users, each of whom may read and write
/// the keys that begin with its name and a slash.
fn enable<const N: usize>(cluster: &Cluster, names: [&str; N]) -> [String; N] {
    let ctl = |line: String| cluster.ctl(&line).trim_end().to_owned();
    let user = |name: &str, rights: &str| {
        ctl(format!("role set {name} {rights}"));
        ctl(format!("user add {name} --role {name}"));
        ctl(format!("user token {name}"))
    };
    let tokens = names.map(|name| user(name, &format!("--read {name}/ --write {name}/")));
    let file = cluster.directory().join("token");
    fs::write(&file, user("root", "--admin")).expect("a file can be written");
    cluster.ctl("user enable root --token-file token");
    tokens
}

#[test]
fn no_user_gets_the_answers_or_takes_the_numbers_of_another_through_the_gate() {
    let cluster = Cluster::start(&Shape::LONE);
    let tokens = enable(&cluster, ["billing", "guest"]);
    let gate = Gate::start(&cluster);
    let [mut billing, mut guest] = tokens.map(|token| {
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(token).exec(&mut connection).expect("it is a token");
        move |words: &str| {
            let reply = ask::<i64>(&mut connection, words);
            reply.map_err(|error| error.code().unwrap_or_default().to_owned())
        }
    });
    assert_eq!(billing("RAFT.ONCE payments 1 INCRBY billing/sum 100"), Ok(100));
    assert_eq!(guest("RAFT.ONCE payments 1 INCRBY guest/x 0"), Err("NOPERM".to_owned()));
    assert_eq!(guest("RAFT.ONCE payments 2 INCRBY guest/x 0"), Err("NOPERM".to_owned()));
    assert_eq!(billing("RAFT.ONCE payments 2 INCRBY billing/sum -30"), Ok(70));
    assert_eq!(billing("GET billing/sum"), Ok(70));
    assert_eq!(guest("EXISTS guest/x"), Ok(0));

    // More users than the gate has connections, so that its own sessions pass between users.
    for number in 0..30 {
        cluster.ctl(&format!("user add user-{number} --role guest --token-file token"));
        let token = cluster.ctl(&format!("user token user-{number} --token-file token"));
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(token.trim_end()).exec(&mut connection).expect("it is a token");
        assert_eq!(redis::cmd("INCR").arg("guest/n").query(&mut connection), Ok(number + 1));
    }
}

#[test]
fn no_user_blocks_keeps_or_ends_the_lease_of_another() {
    let cluster = Cluster::start(&Shape::LONE);
    let [mut billing, mut guest] = enable(&cluster, ["billing", "guest"]).map(|token| {
        let access = Access::new().token(token.as_bytes()).expect("it is a token");
        Client::with(cluster.patient().with(&access))
    });
    billing.create_session(b"lease", Duration::from_secs(600)).expect("the cluster serves");
    let mut put = TransactionBuilder::default();
    put.then_do(&Action::PutWithSession { key: b"guest/x", value: b"", session: b"lease" });
    for (what, failure) in [
        ("a key", guest.transact(&put.transaction().expect("it is short")).err()),
        ("a renewal", guest.renew_session(b"lease").err()),
        ("a replacement", guest.open_session(b"lease").err()),
        ("an end", guest.end_session(b"lease").err()),
    ] {
        assert!(failure.as_ref().is_some_and(Failure::is_permission_denied), "{what}: {failure:?}");
    }
    assert!(billing.renew_session(b"lease").expect("it is its own").is_some());
    let log = cluster.ctl("log dump data/1 --json");
    let is_opening = |line: &&str| line.contains(r#""type":"session_open""#);
    assert!(
        log.lines().find(is_opening).is_some_and(|it| it.contains(r#""user":"billing""#)),
        "{log}"
    );
}
