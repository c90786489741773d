//! The commands for hashes.

use std::collections::BTreeSet;

use raft_commands::redis::{Batch, Call, Database, Reply, Request, Version, execute};
use raft_model::{LogId, Term};
use raft_state::kv::{Effect, Executed, MapKind};

use crate::keys::{say, scan_all, texts};
use crate::twin::{Twin, local};

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let parts = [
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
    Twin::start().rounds(20, 120, |twin, dice| {
        twin.same(&["SET", "string", "x"]);
        let template = dice.one(&templates);
        twin.same(&dice.fill(template, &parts));
        twin.alike(&dice.fill("HGETALL $key", &parts), |reply| reply.sorted(2));
        let whole = dice.fill("HKEYS,$key|HVALS,$key|HRANDFIELD,$key,99", &parts);
        twin.alike(&whole, |reply| reply.sorted(1));
        let width = if twin.version == Version::Two { 2 } else { 1 };
        let pairs = dice.fill("HRANDFIELD $key 0|99 WITHVALUES", &parts);
        twin.alike(&pairs, |reply| reply.sorted(width));
    });
}

#[test]
fn few_fields_are_answered_in_order() {
    let mut store = local();
    say(&mut store, "HSET a b 2 d 4 a 1 c 3 10 0");
    assert_eq!(texts(&say(&mut store, "HVALS a")), ["0", "1", "2", "3", "4"]);
    let page = say(&mut store, "HSCAN a 0 COUNT 1 NOVALUES MATCH ?");
    assert_eq!(texts(&page), ["0", "a", "b", "c", "d"]);
    assert_eq!(texts(&say(&mut store, "HSCAN a 0 MATCH c")), ["0", "c", "3"]);
    say(&mut store, "ZADD z 1 b 2 a");
    assert_eq!(texts(&say(&mut store, "ZSCAN z 0 NOSCORES")), ["0", "a", "b"]);
}

#[test]
fn a_scan_finds_each_field_that_stays_once() {
    let mut store = local();
    let pairs: Vec<_> = (0..3000).map(|number| format!("old{number} v")).collect();
    assert_eq!(say(&mut store, &format!("HSET a {}", pairs.join(" "))), Reply::Integer(3000));
    let (mut found, pages) =
        scan_all(&mut store, "HSCAN a CURSOR COUNT 50 NOVALUES", |store, page| {
            say(store, &format!("HSET a new{page} v"));
            say(store, &format!("HDEL a new{}", page / 2));
        });
    found.retain(|name| name.starts_with("old"));
    assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (3000, 3000));
    assert!((60..=62).contains(&pages), "{pages}");
}

#[test]
fn the_stored_form_of_hashes_and_sets_stays() {
    let store = local();
    let call = |words: &[&'static str]| {
        Call::one(Database::default(), words.iter().map(|word| (*word).into()).collect())
    };
    let calls = vec![call(&["HSET", "h", "name", "value"]), call(&["SADD", "s", "name"])];
    let request =
        Request { session: None, sent: None, batch: &Batch { calls, ..Batch::default() } };
    let at = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let done = execute(&mut store.machine.view(), at, &request, &store.environment, None);
    let effects = Executed::decode(&done.command).unwrap().effects().map(|(_, effect)| effect);
    let field = b"\xeb\xda\x08name";
    let expected = [
        Effect::SetField { kind: MapKind::Hash, field, value: b"value" },
        Effect::SetField { kind: MapKind::Set, field, value: b"" },
    ];
    assert_eq!(effects.collect::<Vec<_>>(), expected);
}

#[test]
fn a_small_hash_takes_little_memory() {
    let mut store = local();
    say(&mut store, "HSET user:1 name Ada city London year 1815");
    let bytes = say(&mut store, "MEMORY USAGE user:1 SAMPLES 0");
    assert!(matches!(bytes, Reply::Integer(130..=260)), "{bytes:?}");
}
