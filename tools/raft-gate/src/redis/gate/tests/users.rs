//! Clients that log in as users of the cluster.

use raft_state::kv::{Action, Operation, PermissionChange, Right, Role, TokenHash, Transaction};
use raft_wire::{NOT_A_USER, PERMISSION_DENIED};

use super::redis::Redis;
use super::*;

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";
const NOPERM: &str =
    "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";

impl Store {
    /// A store with the users ann, who is an admin, and bot and cat, who may each read and write the keys
    /// that begin with their names. The token of each is the name and `-token`.
    pub(super) fn with_users() -> Store {
        let mut store = Store::new();
        for name in ["ann", "bot", "cat"] {
            let mut role = if name == "ann" { Role::admin() } else { Role::default() };
            role.permit(name.as_bytes(), Right::Read).permit(name.as_bytes(), Right::Write);
            store.change(&PermissionChange::SetRole { name, role });
            store.change(&PermissionChange::SetUser { name, roles: [name].into() });
            store.change(&PermissionChange::AddToken { user: name, token: token(name) });
        }
        store.change(&PermissionChange::Enable { by: "ann" });
        store
    }

    fn change(&mut self, change: &PermissionChange<'_>) {
        let mut command = Vec::new();
        change.encode(&mut command);
        let (_, answer) = self.local.apply(EntryKind::PERMISSIONS, &command);
        assert_eq!(PermissionChange::decode_answer(&answer).unwrap(), Ok(()));
    }

    pub(super) fn logged_in(&mut self, name: &str) -> ClientId {
        let client = self.connect();
        assert_eq!(self.call(client, &["AUTH", name, &format!("{name}-token")]), "+OK\r\n");
        client
    }

    /// Decides as nodes do whether the user may send this. The executor judges each call.
    pub(super) fn permit(&self, work: &Work) -> Result<(), Failure> {
        let permissions = self.local.machine.permissions();
        if !permissions.is_enabled() || matches!(work, Work::Logins(_)) {
            return Ok(());
        }
        let Some(roles) = permissions.roles_of(&self.gate.users[work.user()].name) else {
            return Err(denied(NOT_A_USER));
        };
        let Work::Batch(batch @ Batch { kind: Kind::Direct, .. }) = work else { return Ok(()) };
        let wanted = keys_of(&batch.transaction.transaction().unwrap());
        let may = |(right, key): &(Right, Vec<u8>)| {
            roles.iter().any(|role| role.permits_key(*right, key))
        };
        if wanted.iter().all(may) { Ok(()) } else { Err(denied(PERMISSION_DENIED)) }
    }
}

fn token(name: &str) -> TokenHash {
    TokenHash::of(format!("{name}-token").as_bytes())
}

/// The keys that a transaction uses, and what for.
fn keys_of(transaction: &Transaction<'_>) -> Vec<(Right, Vec<u8>)> {
    let conditions = transaction.conditions();
    let mut keys: Vec<_> = conditions.map(|it| (Right::Read, it.key.to_vec())).collect();
    for action in transaction.actions(true).chain(transaction.actions(false)) {
        match action {
            Action::Nested(nested) => keys.extend(keys_of(&nested)),
            Action::Replace { key, .. } => keys.push((Right::Write, key.to_vec())),
            Action::Change(operation) | Action::Attempt(operation) => {
                if let Operation::Increment { key, .. } = operation {
                    keys.push((Right::Read, key.to_vec()));
                }
                keys.push((Right::Write, operation.key().to_vec()));
            }
            other => panic!("the gate doesn't use {other:?}"),
        }
    }
    keys
}

/// What a client sends that must log in, and then may only use the keys of bot.
const COMMANDS: &[&str] = &[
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
fn replies_about_users_are_those_of_redis() {
    let mut redis = Redis::start();
    for rule in [
        "bot on >bot-token ~bot* +@all",
        "cat on >cat-token ~cat* +@all",
        // From now on, new connections must log in.
        "default resetpass >ann-token",
    ] {
        let words: Vec<&str> = ["ACL", "SETUSER"].into_iter().chain(rule.split(' ')).collect();
        assert_eq!(redis.call(&words), "+OK\r\n");
    }
    assert_eq!(redis.call(&["RESET"]), "+RESET\r\n");
    let mut store = Store::with_users();
    store.gate.settings.requires_login = true;
    let client = store.connect();
    for command in COMMANDS {
        redis.compare(&mut store, client, &command.split(' ').collect::<Vec<_>>(), "users");
    }
    for hello in [&["HELLO", "3", "AUTH", "default", "ann-token"][..], &["HELLO", "2"]] {
        let found = store.call(client, hello);
        assert!(found.contains("\r\nredis\r\n") && redis.call(hello).len() >= 100, "{found}");
    }
}

#[test]
fn a_token_alone_tells_the_user() {
    let mut store = Store::with_users();
    let client = store.connect();
    for words in [&["AUTH", "bot-token"][..], &["AUTH", "default", "cat-token"]] {
        assert_eq!(store.call(client, words), "+OK\r\n");
        let told = store.call(client, &["CLIENT", "LIST"]);
        let name = &words.last().unwrap()[..3];
        assert!(told.contains(&format!(" user={name} ")) && !told.contains("token"), "{told}");
    }
    assert_eq!(store.call(client, &["RESET"]), "+RESET\r\n");
    assert!(store.call(client, &["CLIENT", "INFO"]).contains(" user=default "));
    let too_long = "t".repeat(2000);
    for wrong in ["", "bot", &too_long] {
        assert_eq!(store.call(client, &["AUTH", "default", wrong]), WRONG);
    }
    assert!(store.call(client, &["RAFT.METRICS"]).contains("\nraft_gate_refused_logins_total 3\n"));
}

#[test]
fn without_permissions_a_client_that_has_only_a_password_is_served_as_before() {
    let mut store = Store::with_users();
    store.change(&PermissionChange::Disable);
    let client = store.connect();
    assert_eq!(store.call(client, &["AUTH", "default", "anything"]), "+OK\r\n");
    assert_eq!(store.call(client, &["ACL", "WHOAMI"]), "$7\r\ndefault\r\n");
    assert_eq!(store.call(client, &["AUTH", "bot", "anything"]), WRONG);
    assert_eq!(store.call(client, &["AUTH", "bot", "bot-token"]), "+OK\r\n");
    assert_eq!(store.call(client, &["SET", "any", "1"]), "+OK\r\n");
    store.gate.settings.requires_login = true;
    assert_eq!(store.call(client, &["AUTH", "default", "anything"]), WRONG);
}

/// What two users may do with the keys of one of them, in all ways in which commands go to the cluster.
const WAYS: &[&str] = &[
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
fn the_commands_of_different_users_never_mix() {
    let mut store = Store::with_users();
    let (bot, cat, nobody) = (store.logged_in("bot"), store.logged_in("cat"), store.connect());
    for way in WAYS {
        for owner in ["bot", "cat"] {
            let command = way.replace('@', owner);
            // All wait at the same time.
            for client in [bot, cat, nobody] {
                store.give(client, &requests(&command));
            }
            let (own, other) = if owner == "bot" { (bot, cat) } else { (cat, bot) };
            let own = store.replies(own);
            assert!(!own.starts_with('-'), "{command}: {own}");
            assert_eq!([store.read(other), store.read(nobody)], [NOPERM, NOAUTH], "{command}");
        }
    }
}

#[test]
fn a_transaction_that_uses_a_key_of_others_does_nothing() {
    let mut store = Store::with_users();
    let bot = store.logged_in("bot");
    for forbidden in [["SET", "cat", "1"], ["GETSET", "cat", "1"]] {
        store.call(bot, &["MULTI"]);
        store.call(bot, &["SET", "bot", "1"]);
        store.call(bot, &forbidden);
        assert_eq!(store.call(bot, &["EXEC"]), NOPERM);
        assert_eq!(store.call(bot, &["GET", "bot"]), "$-1\r\n");
    }
}

#[test]
fn a_forbidden_command_leaves_those_alone_that_go_with_it() {
    let mut store = Store::with_users();
    let clients: Vec<ClientId> = (0..50).map(|_| store.logged_in("bot")).collect();
    let commands =
        ["INCR bot/n", "INCR cat/n", "INCR bot/n", "GET bot/n", "GET cat/n", "INCR bot/n"];
    for (at, client) in clients.iter().enumerate() {
        for command in commands {
            store.give(*client, &requests(command));
            // Some wait for the replies to what they have sent first.
            if at % 7 == 0 && command.starts_with("GET") {
                store.step();
            }
        }
    }
    while store.step() {}
    for client in &clients {
        let replies = store.output(*client);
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
    let total = store.call(clients[0], &["GET", "bot/n"]);
    assert_eq!(total, "$3\r\n150\r\n", "each of them took effect once");
}

#[test]
fn a_forbidden_script_leaves_those_alone_that_were_sent_with_it() {
    let mut store = Store::with_users();
    let client = store.logged_in("bot");
    let script = |key| encode(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", key]);
    let blind = encode(&["EVAL", "return redis.call('SET', 'cat/2', 1)", "0"]);
    let single = encode(&["SET", "bot/2", "x"]);
    let transaction = requests("MULTI; GET bot/2; EXEC");
    let commands = [script("bot/1"), script("cat/1"), single, blind, transaction, script("bot/1")];
    let replies = store.send(client, &commands.concat());
    let read = "+OK\r\n+QUEUED\r\n*1\r\n$1\r\nx\r\n";
    assert_eq!(replies, format!(":1\r\n{NOPERM}+OK\r\n{NOPERM}{read}:2\r\n"));
}

#[test]
fn a_forbidden_transaction_leaves_those_alone_that_were_sent_with_it() {
    let mut store = Store::with_users();
    let client = store.logged_in("bot");
    let transaction = |key| format!("MULTI; INCR {key}; EXEC");
    let (own, other) = (transaction("bot/1"), transaction("cat/1"));
    let replies =
        store.send(client, &requests(&format!("{own}; {other}; PING; INCR bot/1; {own}")));
    let queued = "+OK\r\n+QUEUED\r\n";
    let expected = [
        format!("{queued}*1\r\n:1\r\n{queued}{NOPERM}"),
        format!("+PONG\r\n:2\r\n{queued}*1\r\n:3\r\n"),
    ];
    assert_eq!(replies, expected.concat());
}

#[test]
fn a_forbidden_script_leaves_those_alone_that_use_the_same_key() {
    let mut store = Store::with_users();
    let clients: Vec<ClientId> = (0..4).map(|_| store.logged_in("bot")).collect();
    let script = "redis.call('INCR', KEYS[1]) redis.call('SET', ARGV[1], 1) return 'done'";
    for (client, other) in clients.iter().zip(["bot/1", "cat/1", "bot/2", "bot/3"]) {
        store.give(*client, &encode(&["EVAL", script, "1", "bot/n", other]));
    }
    while store.step() {}
    let replies = clients.iter().map(|client| store.output(*client));
    let (done, denied) = ("$4\r\ndone\r\n", NOPERM);
    assert_eq!(replies.collect::<Vec<_>>(), [done, denied, done, done]);
    assert_eq!(store.call(clients[0], &["GET", "bot/n"]), "$1\r\n3\r\n");
}

#[test]
fn a_client_that_goes_takes_nothing_from_those_whose_commands_went_with_its_own() {
    let mut store = Store::with_users();
    let clients: Vec<ClientId> = (0..4).map(|_| store.logged_in("bot")).collect();
    for (client, key) in clients.iter().zip(["cat", "bot/1", "bot/2", "bot/3"]) {
        store.give(*client, &encode(&["INCR", key]));
    }
    // They were refused, and go again in two parts.
    assert!(store.step());
    store.gate.disconnect(clients[0].place);
    store.gate.disconnect(clients[1].place);
    while store.step() {}
    for client in &clients[2..] {
        assert_eq!(store.output(*client), ":1\r\n");
    }
}

#[test]
fn who_has_a_token_that_was_removed_must_log_in_again() {
    let mut store = Store::with_users();
    let (patient, pipelining) = (store.logged_in("bot"), store.logged_in("bot"));
    assert_eq!(store.send(pipelining, &requests("SET bot 1; GET bot")), "+OK\r\n$1\r\n1\r\n");
    store.change(&PermissionChange::RemoveUser { name: "bot" });
    assert_eq!(store.call(patient, &["GET", "bot"]), NOAUTH);
    // redis-py would repeat a whole pipeline after the other code.
    assert_eq!(store.call(pipelining, &["GET", "bot"]), NOAUTH.replace("NOAUTH", "NOPERM"));
    assert_eq!(store.call(patient, &["AUTH", "bot", "bot-token"]), WRONG);
    assert_eq!(store.call(patient, &["AUTH", "cat", "cat-token"]), "+OK\r\n");
    assert_eq!(store.call(patient, &["GET", "cat"]), "$-1\r\n");
}

#[test]
fn many_logins_are_one_question_at_a_time() {
    let mut store = Store::with_users();
    let mut clients: Vec<ClientId> = (0..2000).map(|_| store.connect()).collect();
    for client in &clients {
        store.give(*client, &requests("AUTH bot-token; GET bot"));
    }
    let first = store.next_work().unwrap();
    assert!(matches!(first, Work::Logins(_)) && store.next_work().is_none());
    store.gate.disconnect(clients.remove(0).place);
    store.complete(first);
    let mut questions = 1;
    while store.step() {
        questions += 1;
    }
    assert!(questions < 10, "{questions}");
    for client in &clients {
        assert_eq!(store.output(*client), "+OK\r\n$-1\r\n");
    }
}

#[test]
fn a_login_fails_if_the_cluster_does_not_answer_and_can_be_repeated() {
    let mut store = Store::with_users();
    let clients = [store.connect(), store.connect()];
    store.give(clients[0], &encode(&["AUTH", "bot-token"]));
    let sent = store.next_work().unwrap();
    store.give(clients[1], &encode(&["AUTH", "bot-token"]));
    store.wait(Duration::from_secs(3));
    store.gate.answered(sent, Err(refused(Reason::NoLeader)), store.now);
    for client in clients {
        let reply = store.output(client);
        assert!(reply.starts_with("-LOADING "), "{reply:?}");
        assert_eq!(store.call(client, &["AUTH", "bot-token"]), "+OK\r\n");
    }
}

#[test]
fn nobody_shares_an_entry_with_a_client_that_was_denied() {
    let mut store = Store::with_users();
    let (one, other) = (store.logged_in("bot"), store.logged_in("bot"));
    let together = |store: &mut Store| {
        store.give(one, &encode(&["SET", "bot/1", "1"]));
        store.give(other, &encode(&["SET", "bot/2", "1"]));
        let Some(Work::Batch(batch)) = store.next_work() else { panic!("there are changes") };
        let count = batch.slots.len();
        store.complete(Work::Batch(batch));
        while store.step() {}
        for client in [one, other] {
            store.gate.clients[client.place].output.clear();
        }
        count
    };
    assert_eq!(together(&mut store), 2);
    assert_eq!(store.call(one, &["SET", "x", "1"]), NOPERM);
    assert_eq!(together(&mut store), 1);
    store.wait(Duration::from_secs(10));
    assert_eq!(together(&mut store), 2);
}

#[test]
fn a_client_ends_only_connections_of_its_own_user() {
    let mut store = Store::with_users();
    let [bot, second, third] = [(); 3].map(|()| store.logged_in("bot"));
    let (cat, nobody) = (store.logged_in("cat"), store.connect());
    store.gate.clients[third.place].address = "third".to_owned();
    let by_id = |client: ClientId| format!("CLIENT KILL ID {}", client.number);
    check(&mut store, nobody, &[(&by_id(bot), ":0"), ("CLIENT KILL third", "-ERR No such client")]);
    check(&mut store, bot, &[(&by_id(cat), ":0"), (&by_id(bot), ":0"), (&by_id(second), ":1")]);
    check(&mut store, bot, &[("CLIENT KILL USER cat", ":0"), ("CLIENT KILL third", "+OK")]);
    let killed = [bot, second, third, cat, nobody].map(|it| store.gate.clients[it.place].is_killed);
    assert_eq!(killed, [false, true, true, false, false]);
    check(&mut store, bot, &[("CLIENT KILL TYPE normal SKIPME no", ":1")]);
    assert!(store.gate.clients[bot.place].is_ending);
}

#[test]
fn only_an_admin_flushes_scripts_and_sees_and_ends_the_connections_of_others() {
    const NO_FLUSH: &str = "-NOPERM this user has no permissions to run the 'script|flush' command";
    let mut store = Store::with_users();
    let [ann, bot, cat] = ["ann", "bot", "cat"].map(|name| store.logged_in(name));
    let listed =
        |reply: String| ["ann", "bot", "cat"].map(|it| reply.contains(&format!("user={it}")));
    assert_eq!(listed(store.call(ann, &["CLIENT", "LIST"])), [true; 3]);
    assert_eq!(listed(store.call(bot, &["CLIENT", "LIST"])), [false, true, false]);
    assert_eq!(
        listed(store.call(bot, &["CLIENT", "LIST", "ID", &ann.number.to_string()])),
        [false; 3]
    );
    check(&mut store, bot, &[("MULTI", "+OK"), ("CLIENT LIST", "+QUEUED")]);
    assert_eq!(listed(store.call(bot, &["EXEC"])), [false, true, false]);

    let loaded = store.call(bot, &["SCRIPT", "LOAD", "return 7"]);
    let run = format!("EVALSHA {} 0", loaded.lines().nth(1).unwrap());
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    let flush = ("SCRIPT FLUSH", NO_FLUSH);
    check(&mut store, bot, &[flush, ("MULTI", "+OK"), flush, ("EXEC", aborted), (&run, ":7")]);
    check(&mut store, ann, &[("SCRIPT FLUSH", "+OK"), ("CLIENT KILL USER cat", ":1")]);
    assert!(store.call(bot, &Vec::from_iter(run.split(' '))).starts_with("-NOSCRIPT"));
    assert!(store.gate.clients[cat.place].is_killed);

    store.change(&PermissionChange::SetUser { name: "bot", roles: ["ann"].into() });
    store.change(&PermissionChange::SetUser { name: "ann", roles: ["bot"].into() });
    check(&mut store, ann, &[flush, ("CLIENT KILL USER bot", ":0")]);
    check(&mut store, bot, &[("SCRIPT FLUSH", "+OK")]);
}
