//! Tests of commands and their replies, as Redis clients see them. Expected replies are RESP with
//! spaces for line ends.
//!
//! `RAFT.ONCE session seq command` executes a command exactly once.

use super::*;

#[test]
fn key_is_absent_exactly_at_expiry() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("SET k v PX 1000", "+OK"), ("PTTL k", ":1000")]);
    harness.advance_clock(Duration::from_millis(999));
    check_replies(
        &mut harness,
        client,
        &[("GET k", "$1 v"), ("PTTL k", ":1"), ("SET k w NX", "$-1")],
    );
    harness.advance_clock(Duration::from_millis(1));
    check_replies(
        &mut harness,
        client,
        &[("GET k", "$-1"), ("TTL k", ":-2"), ("SET k w NX", "+OK")],
    );
}

/// `DELEX` was added in Redis 8.4, which the tests don't install.
#[test]
fn delex_requires_valid_condition() {
    let (mut harness, client) = Harness::with_client();
    let arity_error = "-ERR wrong number of arguments for 'delex' command";
    let condition_error = "-ERR Invalid condition. Use IFEQ or IFNE";
    check_replies(&mut harness, client, &[("SET k v", "+OK"), ("DELEX k IFEQ", arity_error)]);
    check_replies(
        &mut harness,
        client,
        &[("DELEX k IFEQ v v", arity_error), ("DELEX k FOO 1", condition_error)],
    );
    check_replies(&mut harness, client, &[("DELEX k IFNE v", ":0"), ("DELEX k IFEQ v", ":1")]);
}

#[test]
fn invalid_key_is_treated_as_absent() {
    for name in [String::new(), "k".repeat(4097)] {
        let (mut harness, client) = Harness::with_client();
        for (commands, expected) in [
            ("SET k v; DEL @ k; EXPIRE @ 1; SET @ v XX; GET @", "+OK :1 :0 $-1 $-1"),
            ("SET k v; RAFT.ONCE s 1 DEL k @; RAFT.ONCE s 1 DEL k @", "+OK :1 :1"),
            ("WATCH @; MULTI; EXISTS @; EXEC", "+OK +OK +QUEUED *1 :0"),
            ("INCR @", "-ERR a key has 1 to 4096 bytes, including its database prefix"),
        ] {
            check_replies(&mut harness, client, &[(&commands.replace('@', &name), expected)]);
        }
    }
}

#[test]
fn pipelined_commands_execute_in_order() {
    let (mut harness, client) = Harness::with_client();
    let pipeline =
        [encode_pipeline("INCR n; GET n").repeat(1000), encode_pipeline("PING")].concat();
    let reply_pair =
        |number: u32| format!(":{number}\r\n${}\r\n{number}\r\n", number.to_string().len());
    assert_eq!(
        harness.send(client, &pipeline),
        (1..=1000).map(reply_pair).collect::<String>() + "+PONG\r\n"
    );
}

#[test]
fn commands_from_many_clients_share_log_entry() {
    let mut harness = Harness::new();
    let clients: Vec<ClientId> = (0..64).map(|_| harness.connect()).collect();
    for client in &clients {
        harness.feed(*client, &encode_request(&["INCR", "n"]));
    }
    assert!(harness.step());
    assert!(!harness.step());
    let read_integer =
        |client: &ClientId| harness.take_output(*client)[1..].trim_end().parse().unwrap();
    let mut replies: Vec<u64> = clients.iter().map(read_integer).collect();
    replies.sort_unstable();
    assert!(replies.into_iter().eq(1..=64));
}

#[test]
fn databases_are_isolated() {
    let (mut harness, client) = Harness::with_client();
    check_replies(
        &mut harness,
        client,
        &[("SET k zero", "+OK"), ("SELECT 3", "+OK"), ("GET k", "$-1")],
    );
    check_replies(
        &mut harness,
        client,
        &[("MSET k three l three", "+OK"), ("KEYS *", "*2 $1 k $1 l")],
    );
    check_replies(
        &mut harness,
        client,
        &[("SELECT 0", "+OK"), ("KEYS *", "*1 $1 k"), ("DBSIZE", ":1")],
    );
    check_replies(&mut harness, client, &[("SELECT 16", "-ERR DB index is out of range")]);
    check_replies(
        &mut harness,
        client,
        &[("SELECT 3", "+OK"), ("FLUSHDB", "+OK"), ("DBSIZE", ":0")],
    );
    check_replies(&mut harness, client, &[("SELECT 0", "+OK"), ("GET k", "$4 zero")]);
}

#[test]
fn many_keys_can_be_scanned_and_deleted() {
    let (mut harness, client) = Harness::with_client();
    let keys: Vec<String> = (0..1000).map(|number| format!("key:{number:04}")).collect();
    for chunk in keys.chunks(100) {
        let pairs = chunk.iter().flat_map(|key| [key.as_str(), "v"]);
        let args: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
        assert_eq!(harness.call(client, &args), "+OK\r\n");
    }
    let mut scanned_count = 0;
    let mut cursor = "0".to_owned();
    loop {
        let reply = harness.call(client, &["SCAN", &cursor, "MATCH", "key:0*", "COUNT", "64"]);
        let lines: Vec<&str> = reply.split("\r\n").collect();
        scanned_count += lines.iter().filter(|line| line.starts_with("key:")).count();
        cursor = lines[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(scanned_count, 1000);
    let delete_all = concat_args(&["DEL", "none"], &keys);
    assert_eq!(harness.call(client, &delete_all), ":1000\r\n");
    assert_eq!(harness.call(client, &["DBSIZE"]), ":0\r\n");
}

#[test]
fn client_list_shows_connection_metadata() {
    let mut harness = Harness::new();
    let (worker, observer) = (harness.connect(), harness.connect());
    check_replies(&mut harness, worker, &[("CLIENT SETNAME worker", "+OK"), ("SELECT 3", "+OK")]);
    check_replies(
        &mut harness,
        worker,
        &[("CLIENT SETINFO LIB-NAME redis-py", "+OK"), ("MULTI", "+OK")],
    );
    let line = "id=1 addr=test laddr= name=worker flags=x db=3 sub=0 psub=0 ssub=0 multi=0 watch=0 \
                cmd=multi user=default redir=-1 resp=2 lib-name=redis-py lib-ver=\n";
    for args in [&["CLIENT", "LIST"][..], &["CLIENT", "LIST", "TYPE", "normal"]] {
        let list = harness.call(observer, args);
        assert!(
            list.contains(line) && list.contains("\nid=2 addr=test laddr= name= flags=N "),
            "{list}"
        );
    }
    let list = harness.call(observer, &["CLIENT", "LIST", "ID", "1", "7"]);
    assert_eq!(list, format!("${}\r\n{line}\r\n", line.len()));
    check_replies(&mut harness, observer, &[("CLIENT LIST TYPE replica", "$0")]);
}

#[test]
fn invalid_subcommand_usage_is_reported_and_help_is_available() {
    let (mut harness, client) = Harness::with_client();
    check_replies(
        &mut harness,
        client,
        &[("CLIENT SETINFO foo bar", "-ERR Unrecognized option 'foo'")],
    );
    let error = "-ERR lib-name cannot contain spaces, newlines or special characters.\r\n";
    assert_eq!(harness.call(client, &["CLIENT", "SETINFO", "lib-name", "a b"]), error);
    for command in ["ACL", "CLIENT", "COMMAND", "SCRIPT"] {
        let reply = harness.call(client, &[command, "FOO"]);
        assert_eq!(reply, format!("-ERR unknown subcommand 'FOO'. Try {command} HELP.\r\n"));
        let lines = harness.call(client, &[command, "help"]);
        let title = format!("+{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        assert!(lines.contains(&title), "{lines}");
        assert!(lines.ends_with("+HELP\r\n+    Print this help.\r\n"), "{lines}");
    }
    let lines = harness.call(client, &["SCRIPT", "HELP"]);
    assert!(
        lines.starts_with("*9\r\n") && lines.contains("\r\n+FLUSH [ASYNC|SYNC]\r\n"),
        "{lines}"
    );
}

#[test]
fn command_docs_describes_all_commands() {
    let (mut harness, client) = Harness::with_client();
    let docs = harness.call(client, &["COMMAND", "DOCS", "Incr", "nonsense"]);
    assert!(docs.starts_with("*2\r\n$4\r\nincr\r\n*6\r\n"), "{docs}");
    assert!(docs.contains("$7\r\nsummary\r\n$27\r\nIncrements an integer by 1.\r\n"), "{docs}");
    let all_docs = harness.call(client, &["COMMAND", "DOCS"]);
    let count = harness.call(client, &["COMMAND", "COUNT"]);
    let count: usize = count.trim().trim_start_matches(':').parse().unwrap();
    assert!(all_docs.starts_with(&format!("*{}\r\n", 2 * count)), "{count}");
}

#[test]
fn config_get_reports_constant_parameters() {
    let (mut harness, client) = Harness::with_client();
    let save = harness.call(client, &["CONFIG", "GET", "save"]);
    assert_eq!(save, "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
    let matches = harness.call(client, &["config", "get", "APPEND*", "data*"]);
    assert!(matches.starts_with("*6\r\n") && matches.contains("\r\nalways\r\n"), "{matches}");
    check_replies(
        &mut harness,
        client,
        &[("CONFIG GET *-policy", "*2 $16 maxmemory-policy $10 noeviction")],
    );
    assert_eq!(harness.call(client, &["CONFIG", "GET", "dir"]), "*0\r\n");
    let error = harness.call(client, &["CONFIG", "SET", "save", "60 1"]);
    assert!(error.ends_with("'save') - can't set immutable config\r\n"), "{error}");
}

#[test]
fn info_has_fields_that_clients_check_on_connect() {
    let (mut harness, client) = Harness::with_client();
    let info = harness.call(client, &["INFO"]);
    // ioredis waits for `loading:0`; the redis-py tests need the other lines.
    for line in
        ["redis_version:7.2.4", "arch_bits:64", "loading:0", "role:master", "cluster_enabled:0"]
    {
        assert!(info.lines().any(|actual| actual == line), "{line} isn't in {info}");
    }
}

#[test]
fn cluster_memory_stats_survive_leader_loss() {
    let (mut harness, client) = Harness::with_client();
    harness.node.env.max_memory = Some(2 << 30);
    check_replies(
        &mut harness,
        client,
        &[("CONFIG GET maxmemory", "*2 $9 maxmemory $10 2147483648")],
    );
    harness.node.env.used_memory = 3 << 19;
    let with_leader = harness.call(client, &["INFO", "memory"]);
    harness.feed(client, &encode_pipeline("INFO memory"));
    harness.advance_time(harness.gate.timeout() / 4);
    for info in [with_leader, harness.read_replies(client)] {
        assert!(info.contains("\nused_memory:1572864\r\nused_memory_human:1.50M\r\n"), "{info}");
        assert!(info.contains("\nmaxmemory:2147483648\r\nmaxmemory_human:2.00G\r\n"), "{info}");
        assert!(info.contains("\nmaxmemory_policy:noeviction\r\n"), "{info}");
    }
}

#[test]
fn scan_cursor_survives_key_deletion_and_restart_of_gate_or_node() {
    let restart_gate = |harness: &mut Harness| harness.gate = Harness::new().gate;
    let restart_node = |harness: &mut Harness| harness.node.env = Default::default();
    for restart in [restart_gate, restart_node] {
        let (mut harness, client) = Harness::with_client();
        let page =
            harness.send(client, &encode_pipeline("MSET a 1 b 2 c 3; SCAN 0 COUNT 1; DEL b"));
        let cursor = page.lines().nth(3).unwrap();
        assert_eq!(cursor.len(), 14, "{page}");
        restart(&mut harness);
        let client = harness.connect();
        check_replies(&mut harness, client, &[(&format!("SCAN {cursor}"), "*2 $1 0 *1 $1 c")]);
    }
}

#[test]
fn fencing_token_is_log_index_of_lock_write() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("SET other x", "+OK"), ("SET lock a NX", "+OK")]);
    check_replies(
        &mut harness,
        client,
        &[("RAFT.TOKEN lock a", ":3"), ("RAFT.TOKEN lock b", "$-1")],
    );
}

#[test]
fn once_rejects_seq_reused_for_different_command() {
    let (mut harness, client) = Harness::with_client();
    // Each case has a command, its reply, and different commands that reuse its sequence number.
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
    for (index, (command, reply, other_commands)) in cases.iter().enumerate() {
        let once = |command: &str| format!("RAFT.ONCE s {} {command}", index + 1);
        check_replies(&mut harness, client, &[(&once(command), reply), (&once(command), reply)]);
        let error = format!(
            "-ERR number {} of this session belongs to another command; nothing was done",
            index + 1
        );
        for other in other_commands {
            check_replies(&mut harness, client, &[(&once(other), &error)]);
        }
    }
    let error = harness.call(client, &["RAFT.ONCE", "s", "99", "INFO"]);
    assert!(error.starts_with("-ERR RAFT.ONCE takes "), "{error}");
}

#[test]
fn once_deduplicates_executed_commands() {
    let (mut harness, client) = Harness::with_client();
    check_replies(&mut harness, client, &[("RPUSH list a b c d", ":4")]);
    for _ in 0..2 {
        let cases = [
            ("RAFT.ONCE s 1 LPOP list", "$1 a"),
            ("RAFT.ONCE s 2 EVAL return(redis.call('lpop','list')) 0", "$1 b"),
            ("MULTI; LPOP list; INCR n; RAFT.ONCE s 3 EXEC", "+OK +QUEUED +QUEUED *2 $1 c :1"),
            ("RAFT.ONCE s 4 BLPOP none 0", "*-1"),
            ("RAFT.ONCE s 5 EXEC", "-ERR EXEC without MULTI"),
            ("LLEN list", ":1"),
        ];
        check_replies(&mut harness, client, &cases);
    }
}

#[test]
fn each_command_uses_cheapest_batch_kind() {
    let keys = |count: usize| (0..count).map(|number| format!(" k{number}")).collect::<String>();
    let direct =
        "SET k v; SET k v NX EX 5; INCR n; INCRBY n 2; EXPIRE n 5; PEXPIREAT k 5; DEL k; UNLINK k";
    let executed = "SETNX k v; SETEX k 5 v; MSET a 1; MSETNX a 1; DECRBY n 2";
    let (mut harness, client) = Harness::with_client();
    for (commands, kind) in [
        (direct, BatchKind::Direct),
        (executed, BatchKind::Executed),
        (&format!("DEL{}", keys(128)), BatchKind::Direct),
        (&format!("DEL{}", keys(129)), BatchKind::Executed),
        (&format!("RAFT.ONCE s 3 MSET{}", keys(256)), BatchKind::Direct),
        (&format!("RAFT.ONCE s 4 MSET{}", keys(258)), BatchKind::Executed),
        ("SET k v GET", BatchKind::Executed),
        ("SET k v IFEQ w", BatchKind::Executed),
        ("EXPIRE k 5 NX", BatchKind::Executed),
        ("MULTI; INCR n; EXEC", BatchKind::Executed),
        ("GET k; MGET a b; PING; XREAD STREAMS s 0; MULTI; LLEN l; EXEC", BatchKind::Read),
        ("EVAL_RO return(1) 0", BatchKind::Read),
        ("RAFT.ONCE s 1 SET k v", BatchKind::Direct),
        ("RAFT.ONCE s 2 DELEX k IFNE w", BatchKind::Executed),
    ] {
        harness.feed(client, &encode_pipeline(commands));
        assert_eq!(harness.run_batches(), [kind], "{commands}");
        let replies = harness.read_replies(client);
        assert!(!replies.contains("-ERR"), "{commands}: {replies}");
    }
}

#[test]
fn long_mixed_pipeline_takes_two_round_trips() {
    let (mut harness, client) = Harness::with_client();
    for (commands, kinds) in [
        ("SET k v; GET k; LPUSH l v", &[BatchKind::Direct, BatchKind::Executed][..]),
        ("GET k; INCR n", &[BatchKind::Read, BatchKind::Executed]),
        ("LPUSH l v; GET k; SET k v", &[BatchKind::Executed]),
    ] {
        harness.serve_once(client, &encode_pipeline(commands).repeat(200));
        assert_eq!(harness.run_batches(), kinds, "{commands}");
    }
}

#[test]
fn write_batch_lingers_only_behind_same_kind() {
    let mut harness = Harness::new();
    for command in ["INCR n", "LPUSH l v"] {
        let client = harness.connect();
        harness.feed(client, &encode_pipeline(command));
    }
    // One direct batch is in flight, and no executed batch.
    let mut poll_write = || {
        harness
            .gate
            .poll_write(UserId::GATE, |batch| Some((batch.kind == BatchKind::Direct).into()))
    };
    assert!(matches!(poll_write(), Some(WorkItem::Batch(Batch { kind: BatchKind::Executed, .. }))));
    assert!(poll_write().is_none());
}

#[test]
fn write_does_not_wait_for_slow_commit() {
    let (mut harness, client) = Harness::with_client();
    harness.feed(client, &encode_pipeline("INCR n"));
    let linger = harness.gate.next_deadline().unwrap().since(harness.now.time);
    assert!(linger < Duration::from_millis(5));
    harness.advance_time(linger);
    // The closure returns the number of batches in flight. After the linger time, the limit is 8.
    assert!(harness.gate.poll_write(UserId::GATE, |_| Some(8)).is_none());
    assert!(harness.gate.next_deadline() > Some(harness.now.time), "the event loop would spin");
    assert!(harness.gate.poll_write(UserId::GATE, |_| Some(7)).is_some());
}

#[test]
fn direct_commands_handle_collection_keys() {
    let (mut harness, client) = Harness::with_client();
    let wrong_type = format!("-{}", raft_commands::redis::WRONG_TYPE);
    check_replies(
        &mut harness,
        client,
        &[("RPUSH k v", ":1"), ("INCR k", &wrong_type), ("SETNX k v", ":0")],
    );
    check_replies(
        &mut harness,
        client,
        &[("RAFT.ONCE s 1 INCR k", &wrong_type), ("SET k v IFEQ v", &wrong_type)],
    );
    check_replies(
        &mut harness,
        client,
        &[("EXPIRE k 5", ":1"), ("SET k v KEEPTTL", "+OK"), ("TTL k", ":5")],
    );
}

#[test]
fn clients_cannot_send_internal_commands() {
    let (mut harness, client) = Harness::with_client();
    let list = harness.call(client, &["COMMAND", "LIST"]);
    let names: Vec<&str> = list.lines().skip(2).step_by(2).collect();
    assert_eq!(names.len(), std::collections::BTreeSet::from_iter(&names).len(), "{list}");
    assert!(names.contains(&"zadd") && names.contains(&"multi"), "{list}");
    for command in ["raft.flush all 0", "raft.keyspace", "raft.compile x", "raft.watch k"] {
        assert!(!names.iter().any(|name| command.split(' ').next() == Some(name)), "{command}");
        let replies =
            harness.send(client, &encode_pipeline(&format!("{command}; RAFT.ONCE s 1 {command}")));
        assert!(replies.starts_with("-ERR unknown command") && replies.contains("\n-ERR RAFT."));
        let script = format!("return redis.call('{}')", command.replace(' ', "','"));
        let reply = harness.call(client, &["EVAL", &script, "0"]);
        assert!(reply.contains("not allowed from script"), "{reply}");
    }
    check_replies(
        &mut harness,
        client,
        &[("COMMAND GETKEYS ZUNIONSTORE a 2 b c", "*3 $1 a $1 b $1 c")],
    );
}

#[test]
fn info_includes_keyspace_only_if_cluster_responds_in_time() {
    let (mut harness, client) = Harness::with_client();
    harness.send(client, &encode_pipeline("SET a 1 EX 5; SET b 1; SELECT 3; RPUSH c 1"));
    let lines =
        "# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=0\r\ndb3:keys=1,expires=0,avg_ttl=0\r\n";
    assert!(harness.call(client, &["INFO"]).contains(lines));
    harness.feed(client, &encode_pipeline("INFO persistence"));
    assert!(harness.read_replies(client).contains("\r\nloading:0\r\n"));
    harness.feed(client, &encode_pipeline("INFO"));
    harness.advance_time(harness.gate.timeout() / 4);
    let info = harness.read_replies(client);
    assert!(info.contains("\r\nloading:0\r\n") && !info.contains("Keyspace"), "{info}");
    check_replies(&mut harness, client, &[("LLEN c", ":1")]);
}

#[test]
fn scan_accepts_cursor_from_transaction() {
    let (mut harness, client) = Harness::with_client();
    let page = harness.send(client, &encode_pipeline("MSET a 1 b 2; MULTI; SCAN 0 COUNT 1; EXEC"));
    let cursor = page.lines().nth(6).unwrap();
    assert_eq!(cursor.len(), 14, "{page}");
    check_replies(&mut harness, client, &[(&format!("SCAN {cursor}"), "*2 $1 0 *1 $1 b")]);
}

#[test]
fn disabled_flush_is_rejected_in_every_context() {
    let (mut harness, client) = Harness::with_client();
    check_replies(
        &mut harness,
        client,
        &[("SET k v; MULTI; FLUSHDB; EXEC", "+OK +OK +QUEUED *1 +OK")],
    );
    check_replies(&mut harness, client, &[("SETNX k v", ":1")]);
    harness.gate.env.settings_mut().allows_flush = false;
    for commands in ["FLUSHALL", "MULTI; FLUSHDB; EXEC", "RAFT.ONCE s 1 FLUSHDB"] {
        let replies = harness.send(client, &encode_pipeline(commands));
        assert!(replies.contains("deletes all keys and is off"), "{replies}");
    }
    check_replies(&mut harness, client, &[("DBSIZE", ":1")]);
}

#[test]
fn once_value_comparison_leaves_collection_unchanged() {
    let (mut harness, client) = Harness::with_client();
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let cases = [
        ("RPUSH q a", ":1"),
        ("RAFT.ONCE s 1 DELEX q IFNE x", wrong_type),
        ("RAFT.ONCE s 2 SET q v IFNE x", wrong_type),
        ("LLEN q", ":1"),
    ];
    check_replies(&mut harness, client, &cases);
}
