//! Users with tokens, at a real node.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raft_node::client::{Access, Client, Failure};
use raft_node::kv::{Action, Operation, PermissionChange, TransactionBuilder};
use raft_node::wire::{
    Authentication, FrameReader, Incoming, Purpose, RefusalCode, ReplyBody, Request, RequestBody,
    TOKEN, Verdict,
};
use raft_node::{kv, wire};

use crate::bench::{Cluster, PATIENCE, Shape, raft_ctl, raw};
use crate::gate::Gate;

/// A client that sends a token.
struct User {
    stream: TcpStream,
    reader: FrameReader,
}

impl User {
    /// Connects with this token. A refusal is an error with its text.
    fn connect(cluster: &Cluster, token: &str) -> Result<User, String> {
        let mut stream = raw::connect(cluster, 1);
        stream.set_read_timeout(Some(PATIENCE)).expect("it can be set");
        let authentication = Authentication { method: TOKEN, proof: token.into() };
        let hello = raw::changed_hello(|hello| hello.authentication = authentication);
        std::io::Write::write_all(&mut stream, &hello).expect("the node takes it");
        let mut reader = FrameReader::calling(Purpose::Client);
        let answer = loop {
            match reader.answer().expect("it is an answer") {
                Some(answer) => break answer,
                None => drop(reader.fill(&mut stream, 1).expect("the node answers")),
            }
        };
        match answer.verdict {
            Verdict::Refused { text, .. } => Err(text),
            Verdict::Accepted { .. } => Ok(User { stream, reader }),
        }
    }

    fn ask(&mut self, body: RequestBody) -> ReplyBody {
        let mut frame = BytesMut::new();
        Request { id: 1, timeout_ms: 0, body }.encode(&mut frame);
        std::io::Write::write_all(&mut self.stream, frame.chunk()).expect("the node takes it");
        loop {
            match self.reader.frame().expect("nodes send good frames") {
                Some(frame) => match frame.decode().expect("nodes send good frames") {
                    Incoming::Reply(reply) => return reply.body,
                    other => panic!("not a reply: {other:?}"),
                },
                None => drop(self.reader.fill(&mut self.stream, 1).expect("the node answers")),
            }
        }
    }

    fn put(&mut self, key: &str) -> ReplyBody {
        let operation = Operation::Put { key: key.as_bytes(), value: b"v" };
        let mut command = BytesMut::new();
        kv::Command::Change { session: None, operation }.encode(&mut command);
        self.ask(RequestBody::Write(command.freeze()))
    }
}

/// Runs `raft-ctl` without a token. Returns what it prints.
#[track_caller]
fn ctl(cluster: &Cluster, arguments: &[&str], code: i32) -> String {
    let output = raft_ctl(cluster).args(arguments).output().expect("raft-ctl starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    text
}

#[test]
fn once_permissions_are_on_a_client_needs_a_token_and_a_role() {
    let mut cluster = Cluster::start(&Shape { nodes: 1, ..Shape::default() });
    ctl(&cluster, &["role", "set", "root", "--admin"], 0);
    ctl(&cluster, &["role", "set", "billing", "--write", "billing/"], 0);
    ctl(&cluster, &["user", "add", "ann", "--role", "root"], 0);
    ctl(&cluster, &["user", "add", "bot", "--role", "billing"], 0);
    let ann = ctl(&cluster, &["user", "token", "ann"], 0).trim_end().to_owned();
    let bot = ctl(&cluster, &["user", "token", "bot"], 0).trim_end().to_owned();
    let refused = ctl(&cluster, &["user", "enable", "ann"], 6);
    assert!(refused.contains("the client hasn't shown that it is user ann"), "{refused}");
    ctl(&cluster, &["put", "key", "everybody may do this"], 0);

    let mut command = BytesMut::new();
    PermissionChange::Enable { by: "ann" }.encode(&mut command);
    let mut admin = User::connect(&cluster, &ann).expect("it is a token");
    let enabled = admin.ask(RequestBody::Write(command.freeze()));
    assert!(matches!(enabled, ReplyBody::Done { .. }), "{enabled:?}");

    let refused = ctl(&cluster, &["put", "key", "v", "--json"], 6);
    assert!(refused.contains("\"code\":\"permission_denied\""), "{refused}");
    ctl(&cluster, &["get", "key"], 6);
    ctl(&cluster, &["user", "disable"], 6);
    ctl(&cluster, &["status"], 0);
    let mut unknown = User::connect(&cluster, "guessed").expect("each request is decided");
    let refused = format!("{:?}", unknown.put("billing/1"));
    assert!(refused.contains("no user has this token"), "{refused}");

    let mut bot = User::connect(&cluster, &bot).expect("it is a token");
    assert!(matches!(bot.put("billing/1"), ReplyBody::Done { .. }));
    let refused = bot.put("key");
    let ReplyBody::Refused { code: RefusalCode::Unsupported, text, .. } = &refused else {
        panic!("{refused:?}");
    };
    assert_eq!(
        text,
        &format!("{}user bot may not write \"key\"; nothing was done", wire::PERMISSION_DENIED)
    );

    cluster.node(1).kill();
    cluster.start_node_with(1, &["--ignore-permissions"]);
    cluster.node(1).wait_for_output("permissions_ignored");
    ctl(&cluster, &["user", "disable", "--timeout", "60s"], 0);
    let output = cluster.node(1).output();
    assert!(!output.contains(&ann), "a token is in the log");
    cluster.node(1).kill();
    cluster.start_node(1);
    ctl(&cluster, &["put", "key", "v", "--timeout", "60s"], 0);
}

#[test]
fn every_node_accepts_a_new_token_at_once() {
    let mut cluster = Cluster::new(&Shape { election_timeout: "5s", ..Shape::default() });
    let text = fs::read_to_string(cluster.config_path()).expect("the file is there");
    // Followers learn of a change with the next heartbeat.
    let text = text.replace("HeartbeatInterval = 50ms", "HeartbeatInterval = 1s");
    cluster.write_config(&text);
    let directory = cluster.directory().join("tls");
    cluster.configure(&format!("[Tls]\nMode = require\nDirectory = {}", directory.display()));
    ctl(&cluster, &["tls", "init"], 0);
    cluster.start_all();
    ctl(&cluster, &["role", "set", "root", "--admin", "--timeout", "60s"], 0);
    ctl(&cluster, &["user", "add", "ann", "--role", "root"], 0);
    let file = directory.join("token").display().to_string();
    fs::write(&file, ctl(&cluster, &["user", "token", "ann"], 0)).expect("it can be written");
    for id in cluster.ids() {
        ctl(&cluster, &["--node", &id.to_string(), "--token-file", &file, "ping"], 0);
    }
}

#[test]
fn with_tls_a_client_is_the_user_of_its_certificate_or_of_its_token() {
    let mut cluster = Cluster::new(&Shape { nodes: 1, ..Shape::default() });
    let directory = cluster.directory().join("tls");
    cluster.configure(&format!("[Tls]\nMode = require\nDirectory = {}", directory.display()));
    ctl(&cluster, &["tls", "init"], 0);
    ctl(&cluster, &["tls", "issue", "user-bob"], 0);
    cluster.start_all();
    let patience = ["--timeout", "60s"];
    ctl(&cluster, &[&["role", "set", "root", "--admin"], &patience[..]].concat(), 0);
    ctl(&cluster, &["role", "set", "billing", "--write", "billing/"], 0);
    let nobody = ctl(&cluster, &["user", "whoami"], 0);
    assert!(nobody.contains("your certificate names admin"), "{nobody}");
    ctl(&cluster, &["user", "add", "admin", "--role", "root"], 0);
    // raft-ctl has the certificate of the user admin.
    ctl(&cluster, &["user", "enable", "admin"], 0);
    ctl(&cluster, &["put", "key", "v"], 0);

    let file = |name: &str| directory.join(name).display().to_string();
    let (certificate, token) = (file("user-bob.pem"), file("token"));
    let by_certificate = ["--cert", &certificate];
    let put = |by: &[&str], key, code| ctl(&cluster, &[by, &["put", key, "v"]].concat(), code);
    assert!(put(&by_certificate, "billing/1", 6).contains("a client that isn't a user"));
    ctl(&cluster, &["user", "add", "bob", "--role", "billing"], 0);
    let printed = ctl(&cluster, &["user", "token", "bob"], 0);
    fs::write(&token, printed).expect("a file can be written");
    for by in [&by_certificate[..], &["--token-file", &token]] {
        put(by, "billing/1", 0);
        assert!(put(by, "key", 6).contains("user bob may not write"), "{by:?}");
    }
}

/// Turns permissions on at a node. Returns the tokens of these users, each of whom may read and write
/// the keys that begin with its name and a slash.
fn enable<const N: usize>(cluster: &Cluster, names: [&str; N]) -> [String; N] {
    let run = |words: String| {
        let words: Vec<&str> = words.split(' ').chain(["--timeout", "60s"]).collect();
        ctl(cluster, &words, 0).trim_end().to_owned()
    };
    let user = |name: &str, rights: &str| {
        run(format!("role set {name} {rights}"));
        run(format!("user add {name} --role {name}"));
        run(format!("user token {name}"))
    };
    let tokens = names.map(|name| user(name, &format!("--read {name}/ --write {name}/")));
    let file = cluster.directory().join("token");
    fs::write(&file, user("root", "--admin")).expect("a file can be written");
    run(format!("user enable root --token-file {}", file.display()));
    tokens
}

#[test]
fn no_user_gets_the_answers_or_takes_the_numbers_of_another_through_the_gate() {
    let cluster = Cluster::start(&Shape { nodes: 1, ..Shape::default() });
    let tokens = enable(&cluster, ["billing", "guest"]);
    let gate = Gate::start(&cluster);
    let [mut billing, mut guest] = tokens.map(|token| {
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(token).exec(&mut connection).expect("it is a token");
        move |words: &str| {
            let words: Vec<&str> = words.split(' ').collect();
            let reply = redis::cmd(words[0]).arg(&words[1..]).query::<i64>(&mut connection);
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
    let file = cluster.directory().join("token").display().to_string();
    let admin = ["--token-file", &file];
    for number in 0..30 {
        let name = format!("user-{number}");
        ctl(&cluster, &[&["user", "add", &name, "--role", "guest"], &admin[..]].concat(), 0);
        let token = ctl(&cluster, &[&["user", "token", &name], &admin[..]].concat(), 0);
        let mut connection = gate.connect();
        redis::cmd("AUTH").arg(token.trim_end()).exec(&mut connection).expect("it is a token");
        assert_eq!(redis::cmd("INCR").arg("guest/n").query(&mut connection), Ok(number + 1));
    }
}

#[test]
fn no_user_blocks_keeps_or_ends_the_lease_of_another() {
    let cluster = Cluster::start(&Shape { nodes: 1, ..Shape::default() });
    let [mut billing, mut guest] = enable(&cluster, ["billing", "guest"]).map(|token| {
        let access = Access::new().token(token.as_bytes()).expect("it is a token");
        Client::with(cluster.options([1]).with(&access))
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
    let log = ctl(
        &cluster,
        &["log", "dump", &cluster.data_directory(1).display().to_string(), "--json"],
        0,
    );
    let is_opening = |line: &&str| line.contains(r#""type":"session_open""#);
    assert!(
        log.lines().find(is_opening).is_some_and(|it| it.contains(r#""user":"billing""#)),
        "{log}"
    );
}
