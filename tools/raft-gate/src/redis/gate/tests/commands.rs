//! Commands and their replies, as clients see them.

use raft_state::kv::{Action, Comparand, Condition, Operation, Sign};

use super::*;

#[test]
fn a_key_is_absent_from_the_very_moment_at_which_it_expires() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k v PX 1000", "+OK"), ("PTTL k", ":1000")]);
    store.pass(Duration::from_millis(999));
    check(&mut store, client, &[("GET k", "$1 v"), ("PTTL k", ":1"), ("SET k w NX", "$-1")]);
    store.pass(Duration::from_millis(1));
    check(&mut store, client, &[("GET k", "$-1"), ("TTL k", ":-2"), ("SET k w NX", "+OK")]);
}

/// Redis has this command since version 8.4, which the tests don't install.
#[test]
fn a_key_is_deleted_only_under_a_complete_condition() {
    let (mut store, client) = Store::with_client();
    let count = "-ERR wrong number of arguments for 'delex' command";
    let condition = "-ERR Invalid condition. Use IFEQ or IFNE";
    check(&mut store, client, &[("SET k v", "+OK"), ("DELEX k IFEQ", count)]);
    check(&mut store, client, &[("DELEX k IFEQ v v", count), ("DELEX k FOO 1", condition)]);
    check(&mut store, client, &[("DELEX k IFNE v", ":0"), ("DELEX k IFEQ v", ":1")]);
}

#[test]
fn a_name_that_no_key_can_have_is_absent() {
    for name in [String::new(), "k".repeat(4097)] {
        let (mut store, client) = Store::with_client();
        for (commands, expected) in [
            ("SET k v; DEL @ k; EXPIRE @ 1; SET @ v XX; GET @", "+OK :1 :0 $-1 $-1"),
            ("SET k v; RAFT.ONCE s 1 DEL k @; RAFT.ONCE s 1 DEL k @", "+OK :1 :1"),
            ("WATCH @; MULTI; EXISTS @; EXEC", "+OK +OK +QUEUED *1 :0"),
            ("INCR @", "-ERR a key has 1 to 4096 bytes, with those that its database adds"),
        ] {
            check(&mut store, client, &[(&commands.replace('@', &name), expected)]);
        }
    }
}

#[test]
fn pipelined_commands_take_effect_in_their_order() {
    let (mut store, client) = Store::with_client();
    let all = [requests("INCR n; GET n").repeat(1000), requests("PING")].concat();
    let both = |number: u32| format!(":{number}\r\n${}\r\n{number}\r\n", number.to_string().len());
    assert_eq!(store.send(client, &all), (1..=1000).map(both).collect::<String>() + "+PONG\r\n");
}

#[test]
fn the_commands_of_many_clients_share_an_entry() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..64).map(|_| store.connect()).collect();
    for client in &clients {
        store.give(*client, &encode(&["INCR", "n"]));
    }
    assert!(store.step());
    assert!(!store.step());
    let number = |client: &ClientId| store.output(*client)[1..].trim_end().parse().unwrap();
    let mut replies: Vec<u64> = clients.iter().map(number).collect();
    replies.sort_unstable();
    assert!(replies.into_iter().eq(1..=64));
}

#[test]
fn databases_are_apart_and_scans_see_only_their_own_keys() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k zero", "+OK"), ("SELECT 3", "+OK"), ("GET k", "$-1")]);
    check(&mut store, client, &[("MSET k three l three", "+OK"), ("KEYS *", "*2 $1 k $1 l")]);
    check(&mut store, client, &[("SELECT 0", "+OK"), ("KEYS *", "*1 $1 k"), ("DBSIZE", ":1")]);
    check(&mut store, client, &[("SELECT 16", "-ERR DB index is out of range")]);
    check(&mut store, client, &[("SELECT 3", "+OK"), ("FLUSHDB", "+OK"), ("DBSIZE", ":0")]);
    check(&mut store, client, &[("SELECT 0", "+OK"), ("GET k", "$4 zero")]);
}

#[test]
fn thousands_of_keys_are_deleted_counted_and_scanned_in_steps() {
    let (mut store, client) = Store::with_client();
    let names: Vec<String> = (0..1000).map(|number| format!("key:{number:04}")).collect();
    for some in names.chunks(100) {
        let pairs = some.iter().flat_map(|name| [name.as_str(), "v"]);
        let words: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
        assert_eq!(store.call(client, &words), "+OK\r\n");
    }
    let mut seen = 0;
    let mut cursor = "0".to_owned();
    loop {
        let reply = store.call(client, &["SCAN", &cursor, "MATCH", "key:0*", "COUNT", "64"]);
        let lines: Vec<&str> = reply.split("\r\n").collect();
        seen += lines.iter().filter(|line| line.starts_with("key:")).count();
        cursor = lines[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, 1000);
    let all = with_many(&["DEL", "none"], &names);
    assert_eq!(store.call(client, &all), ":1000\r\n");
    assert_eq!(store.call(client, &["DBSIZE"]), ":0\r\n");
}

#[test]
fn clients_are_listed_with_what_they_say_of_themselves() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    check(&mut store, one, &[("CLIENT SETNAME worker", "+OK"), ("SELECT 3", "+OK")]);
    check(&mut store, one, &[("CLIENT SETINFO LIB-NAME redis-py", "+OK"), ("MULTI", "+OK")]);
    let line = "id=1 addr=test laddr= name=worker flags=x db=3 sub=0 psub=0 ssub=0 multi=0 watch=0 \
                cmd=multi user=default redir=-1 resp=2 lib-name=redis-py lib-ver=\n";
    for words in [&["CLIENT", "LIST"][..], &["CLIENT", "LIST", "TYPE", "normal"]] {
        let list = store.call(other, words);
        assert!(
            list.contains(line) && list.contains("\nid=2 addr=test laddr= name= flags=N "),
            "{list}"
        );
    }
    let list = store.call(other, &["CLIENT", "LIST", "ID", "1", "7"]);
    assert_eq!(list, format!("${}\r\n{line}\r\n", line.len()));
    check(&mut store, other, &[("CLIENT LIST TYPE replica", "$0")]);
}

#[test]
fn clients_hear_what_is_wrong_with_their_library_and_where_help_is() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("CLIENT SETINFO foo bar", "-ERR Unrecognized option 'foo'")]);
    let refused = "-ERR lib-name cannot contain spaces, newlines or special characters.\r\n";
    assert_eq!(store.call(client, &["CLIENT", "SETINFO", "lib-name", "a b"]), refused);
    for command in ["ACL", "CLIENT", "COMMAND", "SCRIPT"] {
        let reply = store.call(client, &[command, "FOO"]);
        assert_eq!(reply, format!("-ERR unknown subcommand 'FOO'. Try {command} HELP.\r\n"));
        let lines = store.call(client, &[command, "help"]);
        let title = format!("+{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        assert!(lines.contains(&title), "{lines}");
        assert!(lines.ends_with("+HELP\r\n+    Print this help.\r\n"), "{lines}");
    }
    let lines = store.call(client, &["SCRIPT", "HELP"]);
    assert!(
        lines.starts_with("*9\r\n") && lines.contains("\r\n+FLUSH [ASYNC|SYNC]\r\n"),
        "{lines}"
    );
}

#[test]
fn commands_say_what_they_take_and_do() {
    let (mut store, client) = Store::with_client();
    let docs = store.call(client, &["COMMAND", "DOCS", "Incr", "nonsense"]);
    assert!(docs.starts_with("*2\r\n$4\r\nincr\r\n*6\r\n"), "{docs}");
    assert!(docs.contains("$7\r\nsummary\r\n$19\r\nAdds 1 to a number.\r\n"), "{docs}");
    let all = store.call(client, &["COMMAND", "DOCS"]);
    let count = store.call(client, &["COMMAND", "COUNT"]);
    let count: usize = count.trim().trim_start_matches(':').parse().unwrap();
    assert!(all.starts_with(&format!("*{}\r\n", 2 * count)), "{count}");
}

#[test]
fn the_settings_that_clients_look_for_are_told() {
    let (mut store, client) = Store::with_client();
    let save = store.call(client, &["CONFIG", "GET", "save"]);
    assert_eq!(save, "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
    let several = store.call(client, &["config", "get", "APPEND*", "data*"]);
    assert!(several.starts_with("*6\r\n") && several.contains("\r\nalways\r\n"), "{several}");
    check(&mut store, client, &[("CONFIG GET *-policy", "*2 $16 maxmemory-policy $10 noeviction")]);
    assert_eq!(store.call(client, &["CONFIG", "GET", "dir"]), "*0\r\n");
    let refused = store.call(client, &["CONFIG", "SET", "save", "60 1"]);
    assert!(refused.ends_with("'save') - can't set immutable config\r\n"), "{refused}");
}

#[test]
fn info_has_what_clients_look_for_when_they_connect() {
    let (mut store, client) = Store::with_client();
    let info = store.call(client, &["INFO"]);
    // ioredis waits until nothing is being loaded; the tests of redis-py need the others.
    for line in
        ["redis_version:7.2.4", "arch_bits:64", "loading:0", "role:master", "cluster_enabled:0"]
    {
        assert!(info.lines().any(|found| found == line), "{line} isn't in {info}");
    }
}

#[test]
fn the_memory_is_that_of_the_cluster_and_outlasts_its_leader() {
    let (mut store, client) = Store::with_client();
    store.local.environment.max_memory = Some(2 << 30);
    check(&mut store, client, &[("CONFIG GET maxmemory", "*2 $9 maxmemory $10 2147483648")]);
    store.local.environment.used_memory = 3 << 19;
    let with_leader = store.call(client, &["INFO", "memory"]);
    store.give(client, &requests("INFO memory"));
    store.wait(store.gate.timeout() / 4);
    for info in [with_leader, store.read(client)] {
        assert!(info.contains("\nused_memory:1572864\r\nused_memory_human:1.50M\r\n"), "{info}");
        assert!(info.contains("\nmaxmemory:2147483648\r\nmaxmemory_human:2.00G\r\n"), "{info}");
        assert!(info.contains("\nmaxmemory_policy:noeviction\r\n"), "{info}");
    }
}

#[test]
fn a_cursor_outlasts_its_key_if_the_gate_or_the_node_remembers_it() {
    let restart_gate = |store: &mut Store| store.gate = Store::new().gate;
    let restart_node = |store: &mut Store| store.local.environment = Default::default();
    for restart in [restart_gate, restart_node] {
        let (mut store, client) = Store::with_client();
        let page = store.send(client, &requests("MSET a 1 b 2 c 3; SCAN 0 COUNT 1; DEL b"));
        let cursor = page.lines().nth(3).unwrap();
        assert_eq!(cursor.len(), 14, "{page}");
        restart(&mut store);
        let client = store.connect();
        check(&mut store, client, &[(&format!("SCAN {cursor}"), "*2 $1 0 *1 $1 c")]);
    }
}

#[test]
fn a_fencing_token_belongs_to_the_entry_that_has_set_the_lock() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET other x", "+OK"), ("SET lock a NX", "+OK")]);
    check(&mut store, client, &[("RAFT.TOKEN lock a", ":3"), ("RAFT.TOKEN lock b", "$-1")]);
}

#[test]
fn a_number_that_belongs_to_another_command_is_refused() {
    let (mut store, client) = Store::with_client();
    // Commands, their replies, and others that come with the same number.
    let cases = [
        ("SET k v", "+OK", ["INCR k", "DEL k", "MSET k v l w"]),
        ("SET k v NX", "$-1", ["SET k v", "INCR k", "DEL k"]),
        ("SET k v PXAT 1", "+OK", ["SET k v", "INCR k", "PEXPIRE k 5"]),
        ("INCR n", ":1", ["SET n 1", "DEL n", "EXPIRE n 5"]),
        ("DEL n", ":1", ["SET n 1", "DEL n k", "PEXPIRE n 5"]),
        ("PEXPIRE k 5", ":0", ["DEL k", "SET k v EX 5", "INCR k"]),
        ("EXPIREAT k 5", ":0", ["INCR k", "SET k v", "DELEX k IFEQ v"]),
        ("MSETNX a 1 b 2", ":1", ["MSET a 1 b 2", "DELEX a IFEQ 1", "INCR a"]),
        ("DELEX a IFEQ 1", ":1", ["DEL a", "SET a 1 NX", "EXPIRE a 5"]),
        ("RPUSH list x", ":1", ["SET a b", "DEL a", "INCR a"]),
        ("SET other x", "+OK", ["RPUSH list x", "GETSET a b", "GET a"]),
        ("SET text x", "+OK", ["INCR text", "SETNX text x", "EXPIREAT text 5"]),
        (
            "INCR text",
            "-ERR value is not an integer or out of range",
            ["SET a b", "DEL a", "DELEX a"],
        ),
    ];
    for (number, (command, reply, others)) in cases.iter().enumerate() {
        let once = |command: &str| format!("RAFT.ONCE s {} {command}", number + 1);
        check(&mut store, client, &[(&once(command), reply), (&once(command), reply)]);
        let refused = format!(
            "-ERR number {} of this session belongs to another command; nothing was done",
            number + 1
        );
        for other in others {
            check(&mut store, client, &[(&once(other), &refused)]);
        }
    }
    let refused = store.call(client, &["RAFT.ONCE", "s", "99", "INFO"]);
    assert!(refused.starts_with("-ERR RAFT.ONCE takes "), "{refused}");
}

#[test]
fn every_command_of_the_nodes_can_be_repeated_with_its_number() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("RPUSH list a b c d", ":4")]);
    for _ in 0..2 {
        let cases = [
            ("RAFT.ONCE s 1 LPOP list", "$1 a"),
            ("RAFT.ONCE s 2 EVAL return(redis.call('lpop','list')) 0", "$1 b"),
            ("MULTI; LPOP list; INCR n; RAFT.ONCE s 3 EXEC", "+OK +QUEUED +QUEUED *2 $1 c :1"),
            ("RAFT.ONCE s 4 BLPOP none 0", "*-1"),
            ("RAFT.ONCE s 5 EXEC", "-ERR EXEC without MULTI"),
            ("LLEN list", ":1"),
        ];
        check(&mut store, client, &cases);
    }
}

#[test]
fn each_command_goes_in_the_cheapest_kind_of_batch() {
    let keys = |count: usize| (0..count).map(|number| format!(" k{number}")).collect::<String>();
    let direct =
        "SET k v; SET k v NX EX 5; INCR n; INCRBY n 2; EXPIRE n 5; PEXPIREAT k 5; DEL k; UNLINK k";
    let others = "SETNX k v; SETEX k 5 v; MSET a 1; MSETNX a 1; DECRBY n 2";
    let (mut store, client) = Store::with_client();
    for (commands, kind) in [
        (direct, Kind::Direct),
        (others, Kind::Executed),
        (&format!("DEL{}", keys(128)), Kind::Direct),
        (&format!("DEL{}", keys(129)), Kind::Executed),
        (&format!("RAFT.ONCE s 3 MSET{}", keys(256)), Kind::Direct),
        (&format!("RAFT.ONCE s 4 MSET{}", keys(258)), Kind::Executed),
        ("SET k v GET", Kind::Executed),
        ("SET k v IFEQ w", Kind::Executed),
        ("EXPIRE k 5 NX", Kind::Executed),
        ("MULTI; INCR n; EXEC", Kind::Executed),
        ("GET k; MGET a b; PING; XREAD STREAMS s 0; MULTI; LLEN l; EXEC", Kind::Read),
        ("EVAL_RO return(1) 0", Kind::Read),
        ("RAFT.ONCE s 1 SET k v", Kind::Direct),
        ("RAFT.ONCE s 2 DELEX k IFNE w", Kind::Executed),
    ] {
        store.give(client, &requests(commands));
        assert_eq!(store.kinds(), [kind], "{commands}");
        let replies = store.read(client);
        assert!(!replies.contains("-ERR"), "{commands}: {replies}");
    }
}

#[test]
fn a_pipeline_that_mixes_kinds_takes_two_round_trips() {
    let (mut store, client) = Store::with_client();
    for (commands, kinds) in [
        ("SET k v; GET k; LPUSH l v", &[Kind::Direct, Kind::Executed][..]),
        ("GET k; INCR n", &[Kind::Read, Kind::Executed]),
        ("LPUSH l v; GET k; SET k v", &[Kind::Executed]),
    ] {
        store.give(client, &requests(commands).repeat(20));
        assert_eq!(store.kinds(), kinds, "{commands}");
    }
}

#[test]
fn changes_wait_for_company_only_behind_those_of_their_kind() {
    let mut store = Store::new();
    for command in ["INCR n", "LPUSH l v"] {
        let client = store.connect();
        store.give(client, &requests(command));
    }
    let mut next = || store.gate.next_change(UserId::GATE, |kind| (kind == Kind::Direct).into());
    assert!(matches!(next(), Some(Work::Batch(Batch { kind: Kind::Executed, .. }))));
    assert!(next().is_none());
}

#[test]
fn a_change_does_not_wait_for_the_end_of_a_slow_commit() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("INCR n"));
    let linger = store.gate.deadline().unwrap().since(store.now.time);
    assert!(linger < Duration::from_millis(5));
    store.wait(linger);
    assert!(store.gate.next_change(UserId::GATE, |_| 8).is_none());
    assert!(store.gate.deadline() > Some(store.now.time), "the event loop would spin");
    assert!(store.gate.next_change(UserId::GATE, |_| 7).is_some());
}

#[test]
fn direct_commands_know_collections() {
    let (mut store, client) = Store::with_client();
    let wrong = format!("-{}", raft_commands::redis::WRONG_TYPE);
    check(&mut store, client, &[("RPUSH k v", ":1"), ("INCR k", &wrong), ("SETNX k v", ":0")]);
    check(&mut store, client, &[("RAFT.ONCE s 1 INCR k", &wrong), ("SET k v IFEQ v", &wrong)]);
    check(&mut store, client, &[("EXPIRE k 5", ":1"), ("SET k v KEEPTTL", "+OK"), ("TTL k", ":5")]);
}

#[test]
fn clients_can_not_send_what_only_a_gate_may() {
    let (mut store, client) = Store::with_client();
    let list = store.call(client, &["COMMAND", "LIST"]);
    let names: Vec<&str> = list.lines().skip(2).step_by(2).collect();
    assert_eq!(names.len(), std::collections::BTreeSet::from_iter(&names).len(), "{list}");
    assert!(names.contains(&"zadd") && names.contains(&"multi"), "{list}");
    for command in ["raft.flush all 0", "raft.keyspace", "raft.compile x", "raft.watch k"] {
        assert!(!names.iter().any(|name| command.split(' ').next() == Some(name)), "{command}");
        let replies = store.send(client, &requests(&format!("{command}; RAFT.ONCE s 1 {command}")));
        assert!(replies.starts_with("-ERR unknown command") && replies.contains("\n-ERR RAFT."));
        let script = format!("return redis.call('{}')", command.replace(' ', "','"));
        let reply = store.call(client, &["EVAL", &script, "0"]);
        assert!(reply.contains("not allowed from script"), "{reply}");
    }
    check(&mut store, client, &[("COMMAND GETKEYS ZUNIONSTORE a 2 b c", "*3 $1 a $1 b $1 c")]);
}

#[test]
fn info_counts_the_keys_if_the_cluster_answers_soon() {
    let (mut store, client) = Store::with_client();
    store.send(client, &requests("SET a 1 EX 5; SET b 1; SELECT 3; RPUSH c 1"));
    let lines =
        "# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=0\r\ndb3:keys=1,expires=0,avg_ttl=0\r\n";
    assert!(store.call(client, &["INFO"]).contains(lines));
    store.give(client, &requests("INFO persistence"));
    assert!(store.read(client).contains("\r\nloading:0\r\n"));
    store.give(client, &requests("INFO"));
    store.wait(store.gate.timeout() / 4);
    let info = store.read(client);
    assert!(info.contains("\r\nloading:0\r\n") && !info.contains("Keyspace"), "{info}");
    check(&mut store, client, &[("LLEN c", ":1")]);
}

#[test]
fn a_scan_continues_with_the_cursor_of_a_transaction() {
    let (mut store, client) = Store::with_client();
    let page = store.send(client, &requests("MSET a 1 b 2; MULTI; SCAN 0 COUNT 1; EXEC"));
    let cursor = page.lines().nth(6).unwrap();
    assert_eq!(cursor.len(), 14, "{page}");
    check(&mut store, client, &[(&format!("SCAN {cursor}"), "*2 $1 0 *1 $1 b")]);
}

#[test]
fn flushing_is_off_wherever_it_is_asked_for() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k v; MULTI; FLUSHDB; EXEC", "+OK +OK +QUEUED *1 +OK")]);
    check(&mut store, client, &[("SETNX k v", ":1")]);
    store.gate.settings.allows_flush = false;
    for commands in ["FLUSHALL", "MULTI; FLUSHDB; EXEC", "RAFT.ONCE s 1 FLUSHDB"] {
        let replies = store.send(client, &requests(commands));
        assert!(replies.contains("deletes all keys and is off"), "{replies}");
    }
    check(&mut store, client, &[("DBSIZE", ":1")]);
}

#[test]
fn a_numbered_command_that_compares_a_value_leaves_a_collection_alone() {
    let (mut store, client) = Store::with_client();
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let cases = [
        ("RPUSH q a", ":1"),
        ("RAFT.ONCE s 1 DELEX q IFNE x", wrong),
        ("RAFT.ONCE s 2 SET q v IFNE x", wrong),
        ("LLEN q", ":1"),
    ];
    check(&mut store, client, &cases);
}

#[test]
fn a_numbered_comparison_gets_the_answer_that_an_earlier_gate_has_left() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k v", "+OK")]);
    let mut nested = TransactionBuilder::default();
    nested.require(&Condition { key: b"k", sign: Sign::Equal, operand: Comparand::Value(b"v") });
    nested.then_do(&Action::Change(Operation::Delete { key: b"k" }));
    let mut transaction = TransactionBuilder::default();
    transaction.then_do(&Action::Nested(nested.transaction().unwrap()));
    let first = store.transact(&transaction);
    store.once.insert(("s".into(), 1), first);
    check(&mut store, client, &[("RAFT.ONCE s 1 DELEX k IFEQ v", ":1"), ("GET k", "$-1")]);
}
