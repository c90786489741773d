//! Tests of the commands for keys of any type and for whole databases, and helpers that the other
//! modules share. See `CommandGenerator::expand` for the template syntax.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{Batch, Call, CallOutcome, LocalExecutor, NOT_PERMITTED, Reply};
use raft_state::kv::{AccessRight, Role};

use crate::differential::{RedisHarness, RespValue, new_store};

/// Runs a command whose arguments are separated by spaces.
pub(crate) fn run_command(store: &mut LocalExecutor, command: &str) -> Reply {
    store.call(&command.split(' ').collect::<Vec<_>>())
}

pub(crate) fn error_text(reply: &Reply) -> &str {
    if let Reply::Error(text) = reply { text } else { panic!("expected an error, got {reply:?}") }
}

/// Flattens a reply into its bulk strings.
pub(crate) fn bulk_strings(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Reply::Array(items) | Reply::Set(items) => items.iter().flat_map(bulk_strings).collect(),
        other => panic!("{other:?} has no strings"),
    }
}

/// Runs a scan to completion, calling `after_page` after each page. `CURSOR` in `command` stands
/// for the cursor. Returns the names found and the number of pages.
pub(crate) fn scan_all(
    store: &mut LocalExecutor,
    command: &str,
    after_page: impl Fn(&mut LocalExecutor, usize),
) -> (Vec<String>, usize) {
    let (mut cursor, mut names, mut page_count) = ("0".to_owned(), Vec::new(), 0);
    while page_count == 0 || cursor != "0" {
        let mut page = bulk_strings(&run_command(store, &command.replace("CURSOR", &cursor)));
        cursor = page.remove(0);
        names.extend(page);
        page_count += 1;
        after_page(store, page_count);
    }
    (names, page_count)
}

fn run_transaction(store: &mut LocalExecutor, commands: &[&str]) -> Vec<Reply> {
    let to_args = |text: &&str| text.split(' ').map(|arg| Bytes::from(arg.to_owned())).collect();
    let commands = commands.iter().map(to_args).collect();
    let calls = vec![Call { is_transaction: true, commands, ..Call::default() }];
    let (_, response) = store
        .execute(None, &Batch { wall_clock_ms: store.wall_clock_ms, calls, ..Batch::default() });
    match CallOutcome::decode_all(&response).expect("malformed response").remove(0) {
        CallOutcome::Reply(Reply::Array(replies)) => replies,
        other => panic!("expected an array, got {other:?}"),
    }
}

fn insert_keys(store: &mut LocalExecutor, count: usize) {
    let pairs: Vec<_> = (0..count).map(|i| format!("key:{i:04} 1")).collect();
    assert_eq!(run_command(store, &format!("MSET {}", pairs.join(" "))), Reply::OK);
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let placeholders = [("key", "a|b|c|ab"), ("only", "||NX|XX|GT|LT|x")];
    let templates = [
        "SET|SADD|RPUSH $key 1|2",
        "HSET|ZADD $key 1 2",
        "DEL|UNLINK|EXISTS|TOUCH $key $key",
        "TYPE|PERSIST|GET|SCARD|LLEN|HLEN $key",
        "EXPIRE|PEXPIRE $key 5000000|5000000|0|-1|x|9223372036854775807 |NX|XX|x",
        "EXPIREAT $key 4000000000|4000000001|4000000002|1 $only $only",
        "RENAME|RENAMENX $key $key",
        "COPY $key $key |REPLACE|x ||DB,0|DB,1|DB,16|DB,x|DB",
        "MOVE $key 0|1|16|x",
        "DBSIZE|PING|PING,x|PING,x,x|ECHO,x|UNWATCH|SELECT,16|SELECT,0",
        "FLUSHDB|FLUSHALL |x|x|x|ASYNC|SYNC,SYNC",
        "SCAN x|0,COUNT,0|0,COUNT,x|0,MATCH|0,x,y",
        "MEMORY USAGE|USAGE,absent|USAGE,a,SAMPLES,-1|USAGE,a,x|x",
    ];
    let mask_ttl = |reply| match reply {
        RespValue::Scalar(':', number) if !number.starts_with('-') => {
            RespValue::Scalar(':', "+".into())
        }
        other => other,
    };
    RedisHarness::start().run_rounds(20, 150, |harness, generator| {
        let template = generator.pick(&templates);
        harness.assert_same(&generator.expand(template, &placeholders));
        harness.assert_same_by(
            &generator.expand("TTL|PTTL|EXPIRETIME|PEXPIRETIME $key", &placeholders),
            mask_ttl,
        );
        harness
            .assert_same_by(&generator.expand("KEYS *|a*|?|[ab]|ab|*b", &placeholders), |reply| {
                reply.sorted(1)
            });
    });
}

#[test]
#[ignore = "needs redis-server"]
fn sort_matches_redis() {
    // Redis leaves the order unspecified for textually equal weights, and for sets with
    // `BY nosort`.
    let placeholders = [
        ("key", "list|list|zset|set|absent|w1"),
        ("element", "1|2|3|10|-4|2.5|1|2|3|10|x"),
        ("order", "|ALPHA|BY,w*|BY,h*->f|BY,none*"),
        ("get", "||GET,#|GET,w*|GET,h*->f|GET,h*->|GET,w"),
        ("limit", "||LIMIT,1,2|LIMIT,-1,-1|LIMIT,2,0|LIMIT,50,1|LIMIT,x,1|LIMIT,1"),
    ];
    let templates = [
        "RPUSH,list|SADD,set|ZADD,zset,1|ZADD,zset,0 $element",
        "SET w1|w2|w3|w10 5|-1|0.5|\"\"",
        "HSET h1|h2|h3 f 7|8|9",
        "SORT|SORT_RO $key $order |ASC|DESC $get $get $limit ||STORE,out",
        "SORT list|zset BY nosort |DESC $get $limit ||STORE,out",
        "LRANGE out 0 -1",
    ];
    RedisHarness::start().run_rounds(40, 80, |harness, generator| {
        let template = generator.pick(&templates);
        harness.assert_same(&generator.expand(template, &placeholders));
    });
}

#[test]
fn keys_of_any_type_expire_and_keep_ttl_across_rename_and_copy() {
    let mut store = new_store();
    for command in ["HSET a f v", "PEXPIRE a 5000", "RENAME a b", "COPY b c", "SET d 1 PX 5000"] {
        run_command(&mut store, command);
    }
    store.advance_time(Duration::from_millis(1400));
    assert_eq!(run_command(&mut store, "PTTL c"), Reply::Integer(3600));
    assert_eq!(run_command(&mut store, "TTL b"), Reply::Integer(4));
    assert_eq!(
        run_command(&mut store, "PEXPIRETIME d"),
        Reply::Integer(store.wall_clock_ms + 3600)
    );
    assert_eq!(run_command(&mut store, "DBSIZE"), Reply::Integer(3));
    assert_eq!(run_command(&mut store, "HGET c f"), Reply::bulk("v"));
    store.advance_time(Duration::from_millis(3600));
    assert_eq!(run_command(&mut store, "DBSIZE"), Reply::Integer(0));
    assert_eq!(run_command(&mut store, "RANDOMKEY"), Reply::Null);
}

#[test]
fn scan_lists_each_key_once_and_in_order() {
    let mut store = new_store();
    insert_keys(&mut store, 250);
    run_transaction(&mut store, &["SADD set 1", "SELECT 1", "SET key:other 1"]);
    // A cursor is `1`, followed by three decimal digits per byte of the next key (`key:0001`).
    assert_eq!(
        bulk_strings(&run_command(&mut store, "SCAN 0 COUNT 1"))[0],
        "1107101121058048048048049"
    );
    let all_keys: Vec<_> = (0..250).map(|i| format!("key:{i:04}")).collect();
    let remove_first = |store: &mut LocalExecutor, _| drop(run_command(store, "DEL key:0000"));
    assert_eq!(scan_all(&mut store, "SCAN CURSOR MATCH key:*", remove_first), (all_keys, 25));
    assert_eq!(scan_all(&mut store, "SCAN CURSOR TYPE SET", |_, _| ()).0, ["set"]);
    assert_eq!(scan_all(&mut store, "SCAN CURSOR MATCH key:01?7", |_, _| ()).1, 10);
    assert_eq!(bulk_strings(&run_command(&mut store, "SCAN 1255")), ["0"]);
    assert_eq!(bulk_strings(&store.call(&[&b"KEYS"[..], b"\xff*"])), [""; 0]);
    for command in ["SCAN 1256", "SCAN 110", "SCAN 2"] {
        assert_eq!(error_text(&run_command(&mut store, command)), "ERR invalid cursor");
    }
}

#[test]
fn databases_are_isolated() {
    let mut store = new_store();
    let commands = ["SET a 0", "SELECT 1", "SET b 1", "SELECT 10", "MSET c 1 d 1", "MOVE d 2"];
    run_transaction(&mut store, &commands);
    let replies =
        run_transaction(&mut store, &["SELECT 1", "KEYS *", "RANDOMKEY", "FLUSHDB", "DBSIZE"]);
    assert_eq!([bulk_strings(&replies[1]), bulk_strings(&replies[2])], [["b"], ["b"]]);
    assert_eq!(replies[4], Reply::Integer(0));
    run_command(&mut store, "EXPIRE a 10");
    let Reply::Array(stats) = run_command(&mut store, "RAFT.KEYSPACE") else { panic!() };
    // The number of keys with a TTL, followed by the key count of each database.
    let counts = [1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0];
    assert_eq!(stats[1..=counts.len()], counts.map(Reply::Integer));
}

#[test]
fn flush_is_paginated() {
    let mut store = new_store();
    insert_keys(&mut store, 5000);
    run_command(&mut store, "MOVE key:0000 3");
    let replies = run_transaction(&mut store, &["RAFT.FLUSH all 0"]);
    assert_eq!(error_text(&replies[0]), "ERR unknown command 'raft.flush'");
    assert_eq!(scan_all(&mut store, "RAFT.FLUSH db CURSOR", |_, _| ()).1, 2);
    assert_eq!(store.machine.key_count(), 1);
    assert_eq!(run_command(&mut store, "RAFT.FLUSH all 0"), Reply::bulk("0"));
    assert_eq!(store.machine.key_count(), 0);
}

#[test]
fn fencing_token_is_index_of_entry_that_wrote_key() {
    let mut store = new_store();
    let replies = run_transaction(&mut store, &["SET a me", "RAFT.TOKEN a me", "RAFT.TOKEN a you"]);
    let token = Reply::Integer(store.machine.applied().index.0.cast_signed());
    assert_eq!(replies[1..], [token.clone(), Reply::Null]);
    run_command(&mut store, "EXPIRE a 10");
    assert_eq!(run_command(&mut store, "RAFT.TOKEN a"), token);
}

#[test]
fn command_needs_read_permission_only_for_keys_it_depends_on() {
    let mut store = new_store();
    run_transaction(&mut store, &["SET secret 1", "RPUSH r/list secret"]);
    let mut role = Role::default();
    role.permit(b"w/", AccessRight::Write).permit(b"r/", AccessRight::Read);
    store.env.roles = Some(vec![Arc::new(role)]);
    let allowed_commands = "SET w/a 1 EX 9;MSET w/a 1;SETEX w/a 9 1;EXPIRE w/a 5;DEL w/a;DELEX w/a;\
                   KEYS r/*;SCAN 0 MATCH r/l*;SORT_RO r/list ALPHA;RAFT.KEYSPACE";
    for command in allowed_commands.split(';') {
        assert!(!matches!(run_command(&mut store, command), Reply::Error(_)), "{command}");
    }
    let denied_commands = "SET w/a 1 NX;SET w/a 1 GET;INCR w/a;EXPIRE w/a 5 NX;SADD w/s \
                           1;RAFT.TOKEN w/a;EXPIRE r/a 5;DEL r/a;KEYS *;KEYS r*;SCAN \
                           0;DBSIZE;RANDOMKEY;FLUSHALL;RAFT.FLUSH db 0;COPY secret w/a \
                           REPLACE;SORT_RO r/list ALPHA GET *";
    for command in denied_commands.split(';') {
        assert_eq!(
            run_command(&mut store, command),
            Reply::Error(NOT_PERMITTED.into()),
            "{command}"
        );
    }
}
