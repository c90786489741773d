//! Tests of users, tokens and permissions against real nodes, directly and through the gate.

use std::fs;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::{Client, ClientAuth, ClientError};
use raft_state::kv;
use raft_state::kv::{Action, Operation, PermissionChange, TokenHash, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, raw};
use raft_test_support::certificates::write_private_file;
use raft_wire::{AUTH_TOKEN, Authentication, RejectionCode, ReplyBody, RequestBody};

use crate::gate::{Gate, redis_query};

/// Connects a client that authenticates with `token`.
fn connect(cluster: &Cluster, token: &str) -> raw::Client {
    let authentication = Authentication { method: AUTH_TOKEN, proof: token.into() };
    let hello = raw::client_hello_with(|hello| hello.authentication = authentication);
    raw::Client::connect(cluster, 1, &hello)
}

fn write(client: &mut raw::Client, encode: impl FnOnce(&mut BytesMut)) -> ReplyBody {
    let mut command = BytesMut::new();
    encode(&mut command);
    client.send(RequestBody::Write(command.freeze()));
    client.read_reply().body
}

fn put(client: &mut raw::Client, key: &str) -> ReplyBody {
    let operation = Operation::Put { key: key.as_bytes(), value: b"v" };
    write(client, |out| kv::Command::Change { session: None, operation }.encode(out))
}

/// Runs a `raft-ctl` command that must be denied, and returns its output.
#[track_caller]
fn assert_denied(cluster: &Cluster, line: &str) -> String {
    let output = cluster.try_ctl(line);
    assert_eq!(output.code, 6, "{line}: {output:?}");
    output.combined()
}

#[test]
fn enabled_permissions_require_token_and_role() {
    let mut cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    cluster.ctl("role set root --admin");
    cluster.ctl("role set billing --write billing/");
    cluster.ctl("user add ann --role root");
    cluster.ctl("user add bot --role billing");
    let ann_token = cluster.ctl("user token ann").trim_end().to_owned();
    let bot_token = cluster.ctl("user token bot").trim_end().to_owned();
    let rejection = assert_denied(&cluster, "user enable ann");
    assert!(rejection.contains("the client hasn't shown that it is user ann"), "{rejection}");
    cluster.ctl("put key by-everybody");

    let enable = PermissionChange::Enable { by: "ann" };
    let reply = write(&mut connect(&cluster, &ann_token), |out| enable.encode(out));
    assert!(matches!(reply, ReplyBody::Done { .. }), "{reply:?}");

    let rejection = assert_denied(&cluster, "put key v --json");
    assert!(rejection.contains("\"code\":\"permission_denied\""), "{rejection}");
    assert_denied(&cluster, "get key");
    assert_denied(&cluster, "user disable");
    cluster.ctl("status");
    let rejection = format!("{:?}", put(&mut connect(&cluster, "guessed"), "billing/1"));
    assert!(rejection.contains("no user has this token"), "{rejection}");

    let mut bot = connect(&cluster, &bot_token);
    assert!(matches!(put(&mut bot, "billing/1"), ReplyBody::Done { .. }));
    let rejection = put(&mut bot, "key");
    let ReplyBody::Refused { code: RejectionCode::Unsupported, text, .. } = &rejection else {
        panic!("{rejection:?}");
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
    assert!(!output.contains(&ann_token), "a token is in the log");
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.ctl("put key v");
}

#[test]
fn every_node_accepts_new_token_immediately() {
    let mut cluster = Cluster::with_tls(
        &ClusterSpec { election_timeout: "5s", ..ClusterSpec::DEFAULT },
        "require",
    );
    // Followers learn of a change with the next heartbeat.
    cluster.replace_in_config("HeartbeatInterval = 50ms", "HeartbeatInterval = 1s");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token = cluster.ctl("user token ann");
    write_private_file(&cluster.directory().join("token"), &token);
    for id in cluster.ids() {
        cluster.ctl(&format!("--node {id} --token-file token ping"));
    }
}

#[test]
fn tls_client_is_identified_by_certificate_or_token() {
    let mut cluster = Cluster::with_tls(&ClusterSpec::SINGLE_NODE, "require");
    cluster.ctl("tls issue user-bob");
    cluster.start_all();
    cluster.ctl("role set root --admin");
    cluster.ctl("role set billing --write billing/");
    let whoami = cluster.try_ctl("user whoami");
    assert!(
        whoami.code == 0 && whoami.combined().contains("your certificate names admin"),
        "{whoami:?}"
    );
    cluster.ctl("user add admin --role root");
    // raft-ctl has the certificate of the user admin.
    cluster.ctl("user enable admin");
    cluster.ctl("put key v");

    let rejection = assert_denied(&cluster, "--cert tls/user-bob.pem put billing/1 v");
    assert_contains(&rejection, &["a client that isn't a user"]);
    cluster.ctl("user add bob --role billing");
    let token = cluster.ctl("user token bob");
    write_private_file(&cluster.directory().join("token"), &token);
    for credentials in ["--cert tls/user-bob.pem", "--token-file token"] {
        cluster.ctl(&format!("{credentials} put billing/1 v"));
        assert_contains(
            &assert_denied(&cluster, &format!("{credentials} put key v")),
            &["user bob may not write"],
        );
    }
}

/// Enables permissions and creates a user for each of `names`, who may read and write the keys
/// under `NAME/`. Returns their tokens.
fn enable_permissions<const N: usize>(cluster: &Cluster, names: [&str; N]) -> [String; N] {
    let ctl = |line: String| cluster.ctl(&line).trim_end().to_owned();
    let add_user = |name: &str, role_flags: &str| {
        ctl(format!("role set {name} {role_flags}"));
        ctl(format!("user add {name} --role {name}"));
        ctl(format!("user token {name}"))
    };
    let tokens = names.map(|name| add_user(name, &format!("--read {name}/ --write {name}/")));
    let file = cluster.directory().join("token");
    write_private_file(&file, &add_user("root", "--admin"));
    cluster.ctl("user enable root --token-file token");
    tokens
}

#[test]
fn gate_user_cannot_use_session_of_another_user() {
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let tokens = enable_permissions(&cluster, ["billing", "guest"]);
    let gate = Gate::start(&cluster);
    let [mut billing, mut guest] = tokens.map(|token| {
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(token).exec(&mut connection).expect("the login should succeed");
        move |command: &str| {
            let reply = redis_query::<i64>(&mut connection, command);
            reply.map_err(|error| error.code().unwrap_or_default().to_owned())
        }
    });
    // `RAFT.ONCE session seq command` runs the command exactly once.
    assert_eq!(billing("RAFT.ONCE payments 1 INCRBY billing/sum 100"), Ok(100));
    assert_eq!(guest("RAFT.ONCE payments 1 INCRBY guest/x 0"), Err("NOPERM".to_owned()));
    assert_eq!(guest("RAFT.ONCE payments 2 INCRBY guest/x 0"), Err("NOPERM".to_owned()));
    assert_eq!(billing("RAFT.ONCE payments 2 INCRBY billing/sum -30"), Ok(70));
    assert_eq!(billing("GET billing/sum"), Ok(70));
    assert_eq!(guest("EXISTS guest/x"), Ok(0));

    // Use more users than the gate has connections, so that its sessions are reused across users.
    let root_token = fs::read_to_string(cluster.directory().join("token")).unwrap();
    let mut root = connect(&cluster, &root_token);
    for number in 0..30 {
        // The name is also the token.
        let name = &format!("user-{number}");
        for change in [
            PermissionChange::SetUser { name, roles: ["guest"].into() },
            PermissionChange::AddToken {
                user: name,
                token: TokenHash::from_token(name.as_bytes()),
            },
        ] {
            write(&mut root, |out| change.encode(out));
        }
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(name).exec(&mut connection).expect("the login should succeed");
        assert_eq!(redis::cmd("INCR").arg("guest/n").query(&mut connection), Ok(number + 1));
    }
}

#[test]
fn user_cannot_use_renew_or_revoke_lease_of_another_user() {
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let [mut billing, mut guest] =
        enable_permissions(&cluster, ["billing", "guest"]).map(|token| {
            let auth =
                ClientAuth::new().token(token.as_bytes()).expect("the token should be valid");
            Client::from_setup(cluster.retrying_options().with_auth(&auth))
        });
    billing.create_session(b"lease", Duration::from_secs(600)).expect("failed to open the session");
    let mut put = TransactionBuilder::default();
    put.then_do(&Action::PutWithSession { key: b"guest/x", value: b"", session: b"lease" });
    for (action, error) in [
        (
            "attach a key",
            guest.transact(&put.transaction().expect("the transaction should be valid")).err(),
        ),
        ("renew", guest.renew_session(b"lease").err()),
        ("replace", guest.open_session(b"lease").err()),
        ("revoke", guest.end_session(b"lease").err()),
    ] {
        assert!(
            error.as_ref().is_some_and(ClientError::is_permission_denied),
            "{action}: {error:?}"
        );
    }
    assert!(billing.renew_session(b"lease").expect("the owner should be able to renew").is_some());
    let log = cluster.ctl("log dump data/1 --json");
    let is_session_open = |line: &&str| line.contains(r#""type":"session_open""#);
    assert!(
        log.lines()
            .find(is_session_open)
            .is_some_and(|entry| entry.contains(r#""user":"billing""#)),
        "{log}"
    );
}
