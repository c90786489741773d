//! Tests of the list commands. See `CommandGenerator::expand` for the template syntax.
//!
//! A list is stored as an ordered map. Each field is a *position*: a byte string that sorts between
//! the positions of the element's neighbours.

use std::time::Duration;

use raft_commands::redis::{
    Batch, BatchRequest, Call, CallOutcome, Database, LocalExecutor, Reply, WaitCondition, execute,
};
use raft_model::{EntryKind, LogId};
use raft_state::kv::{Effect, ExecutedCommand, MapKind};
use rand::RngExt;

use crate::differential::{RedisHarness, RespValue, new_store};
use crate::keys::run_command;

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "a|a|a|b|b|c|string"),
    ("element", "x|x|y|z|1|\"\""),
    ("n", "0|0|1|1|2|3|5|-1|-1|-2|-4|99|-99|x|9223372036854775807|-9223372036854775807"),
    ("end", "LEFT|left|RIGHT|RIGHT|up"),
    ("keys", "1,$key|2,$key,$key|2,$key,$key|3,$key|0,$key|x,$key"),
    ("option", "||RANK,$n|COUNT,$n|MAXLEN,$n|RANK,$n|COUNT"),
];

const TEMPLATES: &[&str] = &[
    "LPUSH|RPUSH $key $element $element $element| $element|",
    "LPUSH|RPUSH|LPUSHX|RPUSHX $key $element $element|",
    "LPOP|RPOP $key ||$n|$n|1,1",
    "LLEN|EXISTS|TYPE $key",
    "LINDEX $key $n",
    // Redis 7.2 truncates this index to 32 bits.
    "LSET $key 0|1|3|-1|-4|99|x $element",
    "LREM $key $n $element",
    "LRANGE|LRANGE|LTRIM $key $n $n",
    "LINSERT $key BEFORE|after|AFTER|at $element $element",
    "LPOS $key $element $option $option $option",
    "LMOVE $key $key $end $end",
    "RPOPLPUSH $key $key",
    "LMPOP $keys $end |COUNT,$n|COUNT,2|COUNT|COUNT,1,COUNT,1",
    // The last key exists, so none of these commands blocks.
    "BLPOP|BRPOP $key| $key full 0|0.5|-1|x",
    "BLMPOP 0|1|-1|x 2,$key,full|0,full $end |COUNT,$n",
    "BLMOVE full|string $key $end $end 0|1|-1|x",
    "BRPOPLPUSH full|string $key 0|1|-1|x",
];

/// A field with its new value, or the first field of a removed range with `None`.
pub(crate) type FieldChange = (Vec<u8>, Option<Vec<u8>>);

/// Runs a command, and returns the field changes in its log entry.
pub(crate) fn logged_changes(store: &mut LocalExecutor, line: &str) -> Vec<FieldChange> {
    let args = line.split(' ').map(|arg| arg.to_owned().into()).collect();
    let calls = vec![Call::single(Database::default(), args)];
    let batch = Batch { wall_clock_ms: store.wall_clock_ms, calls, ..Batch::default() };
    let request = BatchRequest { session: None, user: None, batch: &batch };
    let applied = store.machine.applied();
    let position = (LogId::new(applied.term, applied.index.next()), store.log_time);
    let execution = execute(&mut store.machine.view(), position, &request, &store.env, None);
    store.apply(EntryKind::COMMAND, &execution.command);
    let effects =
        ExecutedCommand::decode(&execution.command).expect("malformed log entry").effects();
    let to_change = |(_, effect)| match effect {
        Effect::SetField { field, value, .. } => (field.to_vec(), Some(value.to_vec())),
        Effect::RemoveFields { first, .. } => (first.to_vec(), None),
        other => panic!("{line} has the effect {other:?}"),
    };
    effects.map(to_change).collect()
}

pub(crate) fn set_field(field: &[u8], value: &[u8]) -> FieldChange {
    (field.to_vec(), Some(value.to_vec()))
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    RedisHarness::start().run_rounds(8, 500, |harness, generator| {
        let template = generator.pick(TEMPLATES);
        if template.starts_with('B') {
            harness.assert_same(&["RPUSH", "full", "v", "w"]);
        }
        harness.assert_same(&["SETNX", "string", "text"]);
        harness.assert_same(&generator.expand(template, PLACEHOLDERS));
        harness.assert_same(&generator.expand("LRANGE a|b|c|full 0 -1", PLACEHOLDERS));
    });
}

#[test]
#[ignore = "needs redis-server"]
fn long_lists_match_redis() {
    RedisHarness::start().run_rounds(1, 1, |harness, generator| {
        for push in ["LPUSH", "RPUSH"] {
            let mut args = vec![push.to_owned(), "a".to_owned()];
            args.extend((0..1500).map(|number| (number % 700).to_string()));
            harness.assert_same(&args);
        }
        let templates = [
            "LINSERT a BEFORE|AFTER $i $j",
            "LINSERT a BEFORE|AFTER 7 $j|7",
            "LREM a 0|1|-2 $i",
            "LSET a $i $j",
            "LPOS a $i RANK 1|-2 COUNT 0",
            "LPOP|RPOP a 9",
            "LTRIM a 3 -4",
            "LMOVE a a LEFT|RIGHT LEFT|RIGHT",
        ];
        for _ in 0..400 {
            let [i, j] = [(); 2].map(|()| generator.0.random_range(0..700).to_string());
            let template = generator.pick(&templates);
            harness.assert_same(&generator.expand(template, &[("i", &i), ("j", &j)]));
        }
        harness.assert_same(&["LRANGE", "a", "0", "-1"]);
        assert!(
            matches!(harness.call_store(&["LRANGE", "a", "0", "-1"]), RespValue::Aggregate(_, items) if items.len() > 1000)
        );
    });
}

#[test]
fn list_update_does_not_move_other_elements() {
    let mut store = new_store();
    let expected_changes =
        [set_field(b"\x80", b"c"), set_field(b"\x81\x01", b"e"), set_field(b"\x81\x02", b"f")];
    assert_eq!(logged_changes(&mut store, "RPUSH a c e f"), expected_changes);
    assert_eq!(logged_changes(&mut store, "LPUSH a b"), [set_field(b"\x7f", b"b")]);
    assert_eq!(logged_changes(&mut store, "LINSERT a AFTER c e"), [set_field(b"\x80\x80", b"e")]);
    assert_eq!(logged_changes(&mut store, "LSET a 1 C"), [set_field(b"\x80", b"C")]);
    assert_eq!(logged_changes(&mut store, "LREM a 0 e"), [(b"\x80\x80".to_vec(), None)]);
    for line in ["LSET a 1 C", "LTRIM a 0 -1", "LMOVE a a LEFT LEFT", "LPOP a 0", "LREM a 0 e"] {
        assert_eq!(logged_changes(&mut store, line), []);
    }
}

#[test]
fn repeated_insertion_at_same_spot_keeps_positions_short() {
    let (mut store, mut changes) = (new_store(), Vec::new());
    run_command(&mut store, "RPUSH a 0 1");
    run_command(&mut store, "EXPIRE a 100");
    for number in 2..3000 {
        let side = if number % 2 == 0 { "BEFORE" } else { "AFTER" };
        changes.extend(logged_changes(
            &mut store,
            &format!("LINSERT a {side} {} {number}", number - 1),
        ));
        if number == 33 {
            // Shrink the list, so that the next renumbering covers all of it.
            run_command(&mut store, "LTRIM a 16 17");
        }
    }
    let expected = (32..3000).step_by(2).chain((33..3000).step_by(2).rev());
    let expected = expected.map(|number: i32| Reply::bulk(number.to_string())).collect();
    assert_eq!(run_command(&mut store, "LRANGE a 0 -1"), Reply::Array(expected));
    let max_position_len = changes.iter().map(|(position, _)| position.len()).max().unwrap();
    assert!(
        max_position_len <= 40 && changes.len() < 20 * 3000,
        "{max_position_len} bytes, {} changes",
        changes.len()
    );
    assert_eq!(run_command(&mut store, "TTL a"), Reply::Integer(100));
}

#[test]
fn lmove_onto_same_list_preserves_ttl() {
    let mut store = new_store();
    run_command(&mut store, "RPUSH a x");
    run_command(&mut store, "EXPIRE a 100");
    assert_eq!(run_command(&mut store, "LMOVE a a LEFT RIGHT"), Reply::bulk("x"));
    assert_eq!(run_command(&mut store, "TTL a"), Reply::Integer(100));
    store.advance_time(Duration::from_secs(100));
    assert_eq!(run_command(&mut store, "RPUSH a y"), Reply::Integer(1));
    assert_eq!(run_command(&mut store, "TTL a"), Reply::Integer(-1));
}

#[test]
fn blocking_pops_wait_on_their_source_keys() {
    let cases: [(&str, MapKind, &[&'static str], Option<u64>); 8] = [
        ("BLPOP a b 0", MapKind::List, &["a", "b"], None),
        ("BRPOP a 0.25", MapKind::List, &["a"], Some(250)),
        ("BLMPOP 2 2 a b LEFT COUNT 3", MapKind::List, &["a", "b"], Some(2000)),
        ("BLMOVE a b LEFT RIGHT 1", MapKind::List, &["a"], Some(1000)),
        ("BRPOPLPUSH a b 0", MapKind::List, &["a"], None),
        ("BZPOPMIN a b 1", MapKind::SortedSet, &["a", "b"], Some(1000)),
        ("BZPOPMAX a 0", MapKind::SortedSet, &["a"], None),
        ("BZMPOP 0.001 1 a MAX", MapKind::SortedSet, &["a"], Some(1)),
    ];
    for (line, kind, keys, timeout_ms) in cases {
        let keys = keys.iter().map(|key| (*key).into()).collect();
        let timeout = timeout_ms.map(Duration::from_millis);
        let wait = WaitCondition { kind, keys, timeout, retry_command: Vec::new() };
        assert_eq!(
            new_store().run_command(&line.split(' ').collect::<Vec<_>>()),
            CallOutcome::Wait(wait)
        );
    }
}
