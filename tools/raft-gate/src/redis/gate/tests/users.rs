//! Tests of logins and per-user permissions.

use raft_state::kv::{
    AccessRight, Action, Operation, PermissionChange, Role, TokenHash, Transaction,
};
use raft_wire::{PERMISSION_DENIED, UNKNOWN_USER};

use super::differential::RedisServer;
use super::*;

const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";
const NOPERM: &str =
    "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";

impl Harness {
    /// A harness with three users: the admin `ann`, and `bot` and `cat`, who may each read and
    /// write the keys that start with their name. Each user's token is the name followed by
    /// `-token`.
    pub(super) fn with_users() -> Harness {
        let mut harness = Harness::new();
        for name in ["ann", "bot", "cat"] {
            let mut role = if name == "ann" { Role::admin() } else { Role::default() };
            role.permit(name.as_bytes(), AccessRight::Read)
                .permit(name.as_bytes(), AccessRight::Write);
            harness.change_permissions(&PermissionChange::SetRole { name, role });
            harness.change_permissions(&PermissionChange::SetUser { name, roles: [name].into() });
            harness.change_permissions(&PermissionChange::AddToken {
                user: name,
                token: token_hash(name),
            });
        }
        harness.change_permissions(&PermissionChange::Enable { by: "ann" });
        harness
    }

    fn change_permissions(&mut self, change: &PermissionChange<'_>) {
        let mut command = Vec::new();
        change.encode(&mut command);
        let (_, response) = self.node.apply(EntryKind::PERMISSIONS, &command);
        assert_eq!(PermissionChange::decode_response(&response).unwrap(), Ok(()));
    }

    pub(super) fn connect_as(&mut self, name: &str) -> ClientId {
        let client = self.connect();
        assert_eq!(self.call(client, &["AUTH", name, &format!("{name}-token")]), "+OK\r\n");
        client
    }

    /// Checks, as a node does, whether the user may send `work`. Individual calls are checked by
    /// the executor.
    pub(super) fn authorize(&self, work: &WorkItem) -> Result<(), ClientError> {
        let permissions = self.node.machine.permissions();
        if !permissions.is_enabled() || matches!(work, WorkItem::Logins(_)) {
            return Ok(());
        }
        let Some(roles) = permissions.user_roles(&self.gate.clients.users()[work.user()].name)
        else {
            return Err(denied_error(UNKNOWN_USER));
        };
        let WorkItem::Batch(batch @ Batch { kind: BatchKind::Direct, .. }) = work else {
            return Ok(());
        };
        let accesses = accessed_keys(&batch.transaction.transaction().unwrap());
        let is_permitted = |(right, key): &(AccessRight, Vec<u8>)| {
            roles.iter().any(|role| role.permits_key(*right, key))
        };
        if accesses.iter().all(is_permitted) {
            Ok(())
        } else {
            Err(denied_error(PERMISSION_DENIED))
        }
    }
}

fn token_hash(name: &str) -> TokenHash {
    TokenHash::from_token(format!("{name}-token").as_bytes())
}

/// The keys that a transaction accesses, each with the permission that the access needs.
fn accessed_keys(transaction: &Transaction<'_>) -> Vec<(AccessRight, Vec<u8>)> {
    let conditions = transaction.conditions();
    let mut keys: Vec<_> =
        conditions.map(|condition| (AccessRight::Read, condition.key.to_vec())).collect();
    for action in transaction.actions(true).chain(transaction.actions(false)) {
        match action {
            Action::Nested(nested) => keys.extend(accessed_keys(&nested)),
            Action::Replace { key, .. } => keys.push((AccessRight::Write, key.to_vec())),
            Action::Change(operation) | Action::Attempt(operation) => {
                if let Operation::Increment { key, .. } = operation {
                    keys.push((AccessRight::Read, key.to_vec()));
                }
                keys.push((AccessRight::Write, operation.key().to_vec()));
            }
            other => panic!("the gate doesn't use {other:?}"),
        }
    }
    keys
}

/// The commands of a client that must log in, and may then access only the keys of `bot`.
const LOGIN_COMMANDS: &[&str] = &[
    "GET x",
    "PING",
    "FOO x",
    "GET",
    "HELLO 3",
    "HELLO 9",
    "MULTI",
    "EXEC",
    "CLIENT ID",
    "ACL WHOAMI",
    "AUTH wrong",
    "AUTH bot wrong",
    "AUTH bot",
    "AUTH nobody x",
    "AUTH default wrong",
    "AUTH bot cat-token",
    "AUTH a b c",
    "AUTH",
    "HELLO 3 AUTH bot wrong",
    "HELLO 3 AUTH bot",
    "PING",
    "AUTH bot bot-token",
    "ACL WHOAMI",
    "ACL",
    "ACL FOO",
    "ACL WHOAMI x",
    "PING",
    "SET x 1",
    "GET x",
    "SET bot/1 1",
    "GET bot/1",
    "MGET bot/1 x",
    "INCR cat/1",
    "DEL bot/1 x",
    "GETSET x 1",
    "RENAME bot/1 x",
    "WATCH x",
    "EVAL return(redis.call('get',KEYS[1])) 1 x",
    "EVAL return(redis.call('get',KEYS[1])) 1 bot/1",
    "AUTH bot wrong",
    "ACL WHOAMI",
    "MULTI",
    "INCR bot/1",
    "EXEC",
    "AUTH cat cat-token",
    "GET bot/1",
    "ACL WHOAMI",
    "RESET",
    "GET bot/1",
    "ACL WHOAMI",
];

#[test]
#[ignore = "needs redis-server"]
fn auth_and_acl_replies_match_redis() {
    let mut redis = RedisServer::start();
    for rule in [
        "bot on >bot-token ~bot* +@all",
        "cat on >cat-token ~cat* +@all",
        // From now on, new connections must log in.
        "default resetpass >ann-token",
    ] {
        let args: Vec<&str> = ["ACL", "SETUSER"].into_iter().chain(rule.split(' ')).collect();
        assert_eq!(redis.call(&args), "+OK\r\n");
    }
    assert_eq!(redis.call(&["RESET"]), "+RESET\r\n");
    let mut harness = Harness::with_users();
    harness.gate.env.settings_mut().login_policy = LoginPolicy::Always;
    let client = harness.connect();
    for command in LOGIN_COMMANDS {
        redis.assert_same_reply(
            &mut harness,
            client,
            &command.split(' ').collect::<Vec<_>>(),
            "users",
        );
    }
    for hello in [&["HELLO", "3", "AUTH", "default", "ann-token"][..], &["HELLO", "2"]] {
        let reply = harness.call(client, hello);
        assert!(reply.contains("\r\nredis\r\n") && redis.call(hello).len() >= 100, "{reply}");
    }
}

#[test]
fn transaction_has_no_effect_if_gate_is_admin_during_a_part_of_it() {
    let (mut harness, client) = Harness::with_client();
    for is_admin_at_exec in [false, true] {
        assert_eq!(harness.send(client, b"MULTI\r\nSET a 1\r\n"), "+OK\r\n+QUEUED\r\n");
        harness.gate.set_admin(true);
        assert!(harness.call(client, &["SET", "b", "1"]).starts_with("-NOAUTH "));
        harness.gate.set_admin(is_admin_at_exec);
        assert!(harness.call(client, &["EXEC"]).starts_with("-EXECABORT "));
        harness.gate.set_admin(false);
        assert_eq!(harness.call(client, &["EXISTS", "a", "b"]), ":0\r\n");
    }
}

#[test]
fn token_alone_identifies_user() {
    let mut harness = Harness::with_users();
    let client = harness.connect();
    for args in [&["AUTH", "bot-token"][..], &["AUTH", "default", "cat-token"]] {
        assert_eq!(harness.call(client, args), "+OK\r\n");
        let list = harness.call(client, &["CLIENT", "LIST"]);
        let name = &args.last().unwrap()[..3];
        assert!(list.contains(&format!(" user={name} ")) && !list.contains("token"), "{list}");
    }
    assert_eq!(harness.call(client, &["RESET"]), "+RESET\r\n");
    assert!(harness.call(client, &["CLIENT", "INFO"]).contains(" user=default "));
    let too_long = "t".repeat(2000);
    for wrong_token in ["", "bot", &too_long] {
        assert_eq!(harness.call(client, &["AUTH", "default", wrong_token]), WRONGPASS);
    }
    assert!(
        harness.call(client, &["RAFT.METRICS"]).contains("\nraft_gate_refused_logins_total 3\n")
    );
}

#[test]
fn any_default_password_is_accepted_when_permissions_are_disabled() {
    let mut harness = Harness::with_users();
    harness.change_permissions(&PermissionChange::Disable);
    let client = harness.connect();
    assert_eq!(harness.call(client, &["AUTH", "default", "anything"]), "+OK\r\n");
    assert_eq!(harness.call(client, &["ACL", "WHOAMI"]), "$7\r\ndefault\r\n");
    assert_eq!(harness.call(client, &["AUTH", "bot", "anything"]), WRONGPASS);
    assert_eq!(harness.call(client, &["AUTH", "bot", "bot-token"]), "+OK\r\n");
    assert_eq!(harness.call(client, &["SET", "any", "1"]), "+OK\r\n");
    harness.gate.env.settings_mut().login_policy = LoginPolicy::Always;
    assert_eq!(harness.call(client, &["AUTH", "default", "anything"]), WRONGPASS);
}

/// Commands that cover every path to the cluster. `@` is replaced with a key that belongs to one
/// user.
const COMMAND_TEMPLATES: &[&str] = &[
    "SET @ 1",
    "GET @",
    "INCR @",
    "STRLEN @",
    "APPEND @ x",
    "GETDEL @",
    "MSET @ 1 @/2 2",
    "EVAL return(redis.call('incr',KEYS[1])) 1 @",
    "EXISTS @",
    "KEYS @*",
    "DEL @",
];

#[test]
fn commands_of_different_users_never_mix() {
    let mut harness = Harness::with_users();
    let (bot, cat, anonymous) =
        (harness.connect_as("bot"), harness.connect_as("cat"), harness.connect());
    for template in COMMAND_TEMPLATES {
        for owner in ["bot", "cat"] {
            let command = template.replace('@', owner);
            // The three commands are queued at the same time.
            for client in [bot, cat, anonymous] {
                harness.feed(client, &encode_pipeline(&command));
            }
            let (permitted, forbidden) = if owner == "bot" { (bot, cat) } else { (cat, bot) };
            let permitted = harness.run_and_read(permitted);
            assert!(!permitted.starts_with('-'), "{command}: {permitted}");
            assert_eq!(
                [harness.read_replies(forbidden), harness.read_replies(anonymous)],
                [NOPERM, NOAUTH],
                "{command}"
            );
        }
    }
}

#[test]
fn transaction_with_forbidden_key_has_no_effect() {
    let mut harness = Harness::with_users();
    let bot = harness.connect_as("bot");
    for forbidden in [["SET", "cat", "1"], ["GETSET", "cat", "1"]] {
        harness.call(bot, &["MULTI"]);
        harness.call(bot, &["SET", "bot", "1"]);
        harness.call(bot, &forbidden);
        assert_eq!(harness.call(bot, &["EXEC"]), NOPERM);
        assert_eq!(harness.call(bot, &["GET", "bot"]), "$-1\r\n");
    }
}

#[test]
fn denied_command_does_not_affect_its_batch() {
    let mut harness = Harness::with_users();
    let clients: Vec<ClientId> = (0..50).map(|_| harness.connect_as("bot")).collect();
    let commands =
        ["INCR bot/n", "INCR cat/n", "INCR bot/n", "GET bot/n", "GET cat/n", "INCR bot/n"];
    for (index, client) in clients.iter().enumerate() {
        for command in commands {
            harness.feed(*client, &encode_pipeline(command));
            // Some clients first wait for the replies to their earlier commands.
            if index % 7 == 0 && command.starts_with("GET") {
                harness.step();
            }
        }
    }
    while harness.step() {}
    for client in &clients {
        let replies = harness.take_output(*client);
        // One number per reply; -1 stands for an error.
        let mut numbers = Vec::new();
        let mut lines = replies.lines();
        while let Some(line) = lines.next() {
            match line.strip_prefix(':') {
                Some(number) => numbers.push(number.parse::<i64>().unwrap()),
                None if line.starts_with('$') => {
                    numbers.push(lines.next().unwrap().parse().unwrap())
                }
                None => numbers.push(-1),
            }
        }
        let [first, -1, second, read, -1, third] = numbers[..] else { panic!("{replies}") };
        assert!(first < second && second <= read && read < third, "{replies}");
    }
    let total = harness.call(clients[0], &["GET", "bot/n"]);
    assert_eq!(total, "$3\r\n150\r\n", "each permitted increment must take effect once");
}

#[test]
fn denied_script_does_not_affect_its_pipeline() {
    let mut harness = Harness::with_users();
    let client = harness.connect_as("bot");
    let script = |key| encode_request(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", key]);
    let undeclared_key_script =
        encode_request(&["EVAL", "return redis.call('SET', 'cat/2', 1)", "0"]);
    let plain_set = encode_request(&["SET", "bot/2", "x"]);
    let transaction = encode_pipeline("MULTI; GET bot/2; EXEC");
    let commands = [
        script("bot/1"),
        script("cat/1"),
        plain_set,
        undeclared_key_script,
        transaction,
        script("bot/1"),
    ];
    let replies = harness.send(client, &commands.concat());
    let transaction_replies = "+OK\r\n+QUEUED\r\n*1\r\n$1\r\nx\r\n";
    assert_eq!(replies, format!(":1\r\n{NOPERM}+OK\r\n{NOPERM}{transaction_replies}:2\r\n"));
}

#[test]
fn denied_transaction_does_not_affect_its_pipeline() {
    let mut harness = Harness::with_users();
    let client = harness.connect_as("bot");
    let transaction = |key| format!("MULTI; INCR {key}; EXEC");
    let (permitted, forbidden) = (transaction("bot/1"), transaction("cat/1"));
    let replies = harness.send(
        client,
        &encode_pipeline(&format!("{permitted}; {forbidden}; PING; INCR bot/1; {permitted}")),
    );
    let queued = "+OK\r\n+QUEUED\r\n";
    let expected = [
        format!("{queued}*1\r\n:1\r\n{queued}{NOPERM}"),
        format!("+PONG\r\n:2\r\n{queued}*1\r\n:3\r\n"),
    ];
    assert_eq!(replies, expected.concat());
}

#[test]
fn denied_script_does_not_affect_scripts_on_same_key() {
    let mut harness = Harness::with_users();
    let clients: Vec<ClientId> = (0..4).map(|_| harness.connect_as("bot")).collect();
    let script = "redis.call('INCR', KEYS[1]) redis.call('SET', ARGV[1], 1) return 'done'";
    for (client, target_key) in clients.iter().zip(["bot/1", "cat/1", "bot/2", "bot/3"]) {
        harness.feed(*client, &encode_request(&["EVAL", script, "1", "bot/n", target_key]));
    }
    while harness.step() {}
    let replies = clients.iter().map(|client| harness.take_output(*client));
    let (success, denied) = ("$4\r\ndone\r\n", NOPERM);
    assert_eq!(replies.collect::<Vec<_>>(), [success, denied, success, success]);
    assert_eq!(harness.call(clients[0], &["GET", "bot/n"]), "$1\r\n3\r\n");
}

#[test]
fn disconnect_does_not_affect_other_clients_in_resent_batch() {
    let mut harness = Harness::with_users();
    let clients: Vec<ClientId> = (0..4).map(|_| harness.connect_as("bot")).collect();
    for (client, key) in clients.iter().zip(["cat", "bot/1", "bot/2", "bot/3"]) {
        harness.feed(*client, &encode_request(&["INCR", key]));
    }
    // The batch is rejected, and its commands are queued to be resent.
    assert!(harness.step());
    harness.gate.disconnect(clients[0].slot);
    harness.gate.disconnect(clients[1].slot);
    while harness.step() {}
    for client in &clients[2..] {
        assert_eq!(harness.take_output(*client), ":1\r\n");
    }
}

#[test]
fn client_with_revoked_token_must_log_in_again() {
    let mut harness = Harness::with_users();
    let (sequential, pipelining) = (harness.connect_as("bot"), harness.connect_as("bot"));
    assert_eq!(
        harness.send(pipelining, &encode_pipeline("SET bot 1; GET bot")),
        "+OK\r\n$1\r\n1\r\n"
    );
    harness.change_permissions(&PermissionChange::RemoveUser { name: "bot" });
    assert_eq!(harness.call(sequential, &["GET", "bot"]), NOAUTH);
    // redis-py would retry a whole pipeline after `NOAUTH`.
    assert_eq!(harness.call(pipelining, &["GET", "bot"]), NOAUTH.replace("NOAUTH", "NOPERM"));
    assert_eq!(harness.call(sequential, &["AUTH", "bot", "bot-token"]), WRONGPASS);
    assert_eq!(harness.call(sequential, &["AUTH", "cat", "cat-token"]), "+OK\r\n");
    assert_eq!(harness.call(sequential, &["GET", "cat"]), "$-1\r\n");
}

#[test]
fn logins_are_batched_with_one_request_in_flight() {
    let mut harness = Harness::with_users();
    let mut clients: Vec<ClientId> = (0..2000).map(|_| harness.connect()).collect();
    for client in &clients {
        harness.feed(*client, &encode_pipeline("AUTH bot-token; GET bot"));
    }
    let first_batch = harness.next_work().unwrap();
    assert!(matches!(first_batch, WorkItem::Logins(_)) && harness.next_work().is_none());
    harness.gate.disconnect(clients.remove(0).slot);
    harness.complete(first_batch);
    let mut request_count = 1;
    while harness.step() {
        request_count += 1;
    }
    assert!(request_count < 10, "{request_count}");
    for client in &clients {
        assert_eq!(harness.take_output(*client), "+OK\r\n$-1\r\n");
    }
}

#[test]
fn login_fails_without_cluster_and_can_be_retried() {
    let mut harness = Harness::with_users();
    let clients = [harness.connect(), harness.connect()];
    harness.feed(clients[0], &encode_request(&["AUTH", "bot-token"]));
    let in_flight = harness.next_work().unwrap();
    harness.feed(clients[1], &encode_request(&["AUTH", "bot-token"]));
    harness.advance_time(Duration::from_secs(3));
    harness.gate.handle_response(
        in_flight,
        Err(rejected_error(RejectionReason::NoLeader)),
        harness.now,
    );
    for client in clients {
        let reply = harness.take_output(client);
        assert!(reply.starts_with("-LOADING "), "{reply:?}");
        assert_eq!(harness.call(client, &["AUTH", "bot-token"]), "+OK\r\n");
    }
}

#[test]
fn denied_client_is_temporarily_excluded_from_direct_batches() {
    let mut harness = Harness::with_users();
    let (first, second) = (harness.connect_as("bot"), harness.connect_as("bot"));
    let first_batch_len = |harness: &mut Harness| {
        harness.feed(first, &encode_request(&["SET", "bot/1", "1"]));
        harness.feed(second, &encode_request(&["SET", "bot/2", "1"]));
        let Some(WorkItem::Batch(batch)) = harness.next_work() else { panic!("expected a batch") };
        let count = batch.items.len();
        harness.complete(WorkItem::Batch(batch));
        while harness.step() {}
        for client in [first, second] {
            harness.gate.clients[client.slot].output.clear();
        }
        count
    };
    assert_eq!(first_batch_len(&mut harness), 2);
    assert_eq!(harness.call(first, &["SET", "x", "1"]), NOPERM);
    assert_eq!(first_batch_len(&mut harness), 1);
    harness.advance_time(Duration::from_secs(10));
    assert_eq!(first_batch_len(&mut harness), 2);
}

#[test]
fn client_kill_is_limited_to_same_user() {
    let mut harness = Harness::with_users();
    let [bot, second, third] = [(); 3].map(|()| harness.connect_as("bot"));
    let (cat, anonymous) = (harness.connect_as("cat"), harness.connect());
    harness.gate.clients[third.slot].address = "third".to_owned();
    let kill_by_id = |client: ClientId| format!("CLIENT KILL ID {}", client.serial);
    check_replies(
        &mut harness,
        anonymous,
        &[(&kill_by_id(bot), ":0"), ("CLIENT KILL third", "-ERR No such client")],
    );
    check_replies(
        &mut harness,
        bot,
        &[(&kill_by_id(cat), ":0"), (&kill_by_id(bot), ":0"), (&kill_by_id(second), ":1")],
    );
    check_replies(
        &mut harness,
        bot,
        &[("CLIENT KILL USER cat", ":0"), ("CLIENT KILL third", "+OK")],
    );
    let killed = [bot, second, third, cat, anonymous]
        .map(|client_id| harness.gate.clients[client_id.slot].is_killed);
    assert_eq!(killed, [false, true, true, false, false]);
    check_replies(&mut harness, bot, &[("CLIENT KILL TYPE normal SKIPME no", ":1")]);
    assert!(harness.gate.clients[bot.slot].is_closing);
}

#[test]
fn only_admin_can_flush_scripts_and_manage_other_users_connections() {
    const FLUSH_DENIED: &str =
        "-NOPERM this user has no permissions to run the 'script|flush' command";
    let mut harness = Harness::with_users();
    let [ann, bot, cat] = ["ann", "bot", "cat"].map(|name| harness.connect_as(name));
    let listed_users =
        |reply: String| ["ann", "bot", "cat"].map(|user| reply.contains(&format!("user={user}")));
    assert_eq!(listed_users(harness.call(ann, &["CLIENT", "LIST"])), [true; 3]);
    assert_eq!(listed_users(harness.call(bot, &["CLIENT", "LIST"])), [false, true, false]);
    assert_eq!(
        listed_users(harness.call(bot, &["CLIENT", "LIST", "ID", &ann.serial.to_string()])),
        [false; 3]
    );
    check_replies(&mut harness, bot, &[("MULTI", "+OK"), ("CLIENT LIST", "+QUEUED")]);
    assert_eq!(listed_users(harness.call(bot, &["EXEC"])), [false, true, false]);

    let load_reply = harness.call(bot, &["SCRIPT", "LOAD", "return 7"]);
    let evalsha = format!("EVALSHA {} 0", load_reply.lines().nth(1).unwrap());
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    let flush = ("SCRIPT FLUSH", FLUSH_DENIED);
    check_replies(
        &mut harness,
        bot,
        &[flush, ("MULTI", "+OK"), flush, ("EXEC", aborted), (&evalsha, ":7")],
    );
    check_replies(&mut harness, ann, &[("SCRIPT FLUSH", "+OK"), ("CLIENT KILL USER cat", ":1")]);
    assert!(harness.call(bot, &Vec::from_iter(evalsha.split(' '))).starts_with("-NOSCRIPT"));
    assert!(harness.gate.clients[cat.slot].is_killed);

    harness.change_permissions(&PermissionChange::SetUser { name: "bot", roles: ["ann"].into() });
    harness.change_permissions(&PermissionChange::SetUser { name: "ann", roles: ["bot"].into() });
    check_replies(&mut harness, ann, &[flush, ("CLIENT KILL USER bot", ":0")]);
    check_replies(&mut harness, bot, &[("SCRIPT FLUSH", "+OK")]);
}
