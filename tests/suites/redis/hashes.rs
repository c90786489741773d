//! Tests of the hash commands. See `CommandGenerator::expand` for the template syntax.

use std::collections::BTreeSet;

use raft_commands::redis::{Batch, BatchRequest, Call, Database, Reply, RespVersion, execute};
use raft_model::{LogId, Term};
use raft_state::kv::{Effect, ExecutedCommand, MapKind};

use crate::differential::{RedisHarness, new_store};
use crate::keys::{bulk_strings, run_command, scan_all};

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let placeholders = [
        ("key", "a|a|b|string"),
        ("field", "f|g|h|1|17|\"\""),
        ("value", "v|\"\"|5|-2|1.5|9223372036854775807"),
    ];
    let templates = [
        "HSET|HMSET $key $field $value ||$field|$field,$value",
        "HSETNX $key $field $value",
        "HGET|HEXISTS|HSTRLEN $key $field",
        "HMGET|HDEL $key $field |$field",
        "HLEN|EXISTS|TYPE $key",
        "HINCRBY $key $field $value",
        "HINCRBYFLOAT $key float|float|h,x,x 1|-0.25|x|1e2",
        "HRANDFIELD absent|string |1|-1|x|1,WITHVALUES|1,x|1,WITHVALUES,x",
        "HSCAN $key x|0,MATCH,none",
        "HSCAN absent|string 0 |x|COUNT,0",
    ];
    RedisHarness::start().run_rounds(20, 120, |harness, generator| {
        harness.assert_same(&["SET", "string", "x"]);
        let template = generator.pick(&templates);
        harness.assert_same(&generator.expand(template, &placeholders));
        harness.assert_same_by(&generator.expand("HGETALL $key", &placeholders), |reply| {
            reply.sorted(2)
        });
        let full_read = generator.expand("HKEYS,$key|HVALS,$key|HRANDFIELD,$key,99", &placeholders);
        harness.assert_same_by(&full_read, |reply| reply.sorted(1));
        // RESP2 returns a flat list of fields and values, and RESP3 a list of pairs.
        let width = if harness.resp_version == RespVersion::Resp2 { 2 } else { 1 };
        let pair_read = generator.expand("HRANDFIELD $key 0|99 WITHVALUES", &placeholders);
        harness.assert_same_by(&pair_read, |reply| reply.sorted(width));
    });
}

#[test]
fn small_hash_is_returned_in_sorted_order() {
    let mut store = new_store();
    run_command(&mut store, "HSET a b 2 d 4 a 1 c 3 10 0");
    assert_eq!(bulk_strings(&run_command(&mut store, "HVALS a")), ["0", "1", "2", "3", "4"]);
    let page = run_command(&mut store, "HSCAN a 0 COUNT 1 NOVALUES MATCH ?");
    assert_eq!(bulk_strings(&page), ["0", "a", "b", "c", "d"]);
    assert_eq!(bulk_strings(&run_command(&mut store, "HSCAN a 0 MATCH c")), ["0", "c", "3"]);
    run_command(&mut store, "ZADD z 1 b 2 a");
    assert_eq!(bulk_strings(&run_command(&mut store, "ZSCAN z 0 NOSCORES")), ["0", "a", "b"]);
}

#[test]
fn hscan_returns_each_stable_field_once() {
    let mut store = new_store();
    let pairs: Vec<_> = (0..3000).map(|i| format!("old{i} v")).collect();
    assert_eq!(
        run_command(&mut store, &format!("HSET a {}", pairs.join(" "))),
        Reply::Integer(3000)
    );
    let (mut fields, page_count) =
        scan_all(&mut store, "HSCAN a CURSOR COUNT 50 NOVALUES", |store, page| {
            run_command(store, &format!("HSET a new{page} v"));
            run_command(store, &format!("HDEL a new{}", page / 2));
        });
    fields.retain(|name| name.starts_with("old"));
    assert_eq!((fields.len(), BTreeSet::from_iter(&fields).len()), (3000, 3000));
    assert!((60..=62).contains(&page_count), "{page_count}");
}

#[test]
fn hash_and_set_storage_format_is_stable() {
    let store = new_store();
    let call = |args: &[&'static str]| {
        Call::single(Database::default(), args.iter().map(|arg| (*arg).into()).collect())
    };
    let calls = vec![call(&["HSET", "h", "name", "value"]), call(&["SADD", "s", "name"])];
    let request =
        BatchRequest { session: None, user: None, batch: &Batch { calls, ..Batch::default() } };
    let position = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let execution = execute(&mut store.machine.view(), position, &request, &store.env, None);
    let effects =
        ExecutedCommand::decode(&execution.command).unwrap().effects().map(|(_, effect)| effect);
    // A stored field is 3 bytes of the name's hash, followed by the name.
    let field = b"\xeb\xda\x08name";
    let expected = [
        Effect::SetField { kind: MapKind::Hash, field, value: b"value" },
        Effect::SetField { kind: MapKind::Set, field, value: b"" },
    ];
    assert_eq!(effects.collect::<Vec<_>>(), expected);
}

#[test]
fn small_hash_takes_little_memory() {
    let mut store = new_store();
    run_command(&mut store, "HSET user:1 name Ada city London year 1815");
    let bytes = run_command(&mut store, "MEMORY USAGE user:1 SAMPLES 0");
    assert!(matches!(bytes, Reply::Integer(130..=260)), "{bytes:?}");
}
