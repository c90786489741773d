//! The commands for lists.

use std::time::Duration;

use raft_commands::redis::{
    Batch, Call, CallOutcome, Database, Local, Reply, Request, Wait, execute,
};
use raft_model::{EntryKind, LogId};
use raft_state::kv::{Effect, Executed, MapKind};
use rand::RngExt;

use crate::twin::{Resp, Twin, local};

const PARTS: &[(&str, &str)] = &[
    ("key", "a|a|a|b|b|c|string"),
    ("it", "x|x|y|z|1|\"\""),
    ("n", "0|0|1|1|2|3|5|-1|-1|-2|-4|99|-99|x|9223372036854775807|-9223372036854775807"),
    ("end", "LEFT|left|RIGHT|RIGHT|up"),
    ("keys", "1,$key|2,$key,$key|2,$key,$key|3,$key|0,$key|x,$key"),
    ("option", "||RANK,$n|COUNT,$n|MAXLEN,$n|RANK,$n|COUNT"),
];

const COMMANDS: &[&str] = &[
    "LPUSH|RPUSH $key $it $it $it| $it|",
    "LPUSH|RPUSH|LPUSHX|RPUSHX $key $it $it|",
    "LPOP|RPOP $key ||$n|$n|1,1",
    "LLEN|EXISTS|TYPE $key",
    "LINDEX $key $n",
    // Redis 7.2 cuts this index to 32 bits.
    "LSET $key 0|1|3|-1|-4|99|x $it",
    "LREM $key $n $it",
    "LRANGE|LRANGE|LTRIM $key $n $n",
    "LINSERT $key BEFORE|after|AFTER|at $it $it",
    "LPOS $key $it $option $option $option",
    "LMOVE $key $key $end $end",
    "RPOPLPUSH $key $key",
    "LMPOP $keys $end |COUNT,$n|COUNT,2|COUNT|COUNT,1,COUNT,1",
    // The last key exists, so none of these waits.
    "BLPOP|BRPOP $key| $key full 0|0.5|-1|x",
    "BLMPOP 0|1|-1|x 2,$key,full|0,full $end |COUNT,$n",
    "BLMOVE full|string $key $end $end 0|1|-1|x",
    "BRPOPLPUSH full|string $key 0|1|-1|x",
];

pub(crate) fn call(local: &mut Local, line: &str) -> Reply {
    local.call(&line.split(' ').collect::<Vec<_>>())
}

/// A field that is set to a value, or the first of a range that is removed.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// Runs a command, and returns the changes that its entry has.
pub(crate) fn changes(local: &mut Local, line: &str) -> Vec<Change> {
    let words = line.split(' ').map(|word| word.to_owned().into()).collect();
    let calls = vec![Call::one(Database::default(), words)];
    let batch = Batch { wall: local.wall, calls, ..Batch::default() };
    let request = Request { session: None, sent: None, batch: &batch };
    let applied = local.machine.applied();
    let at = (LogId::new(applied.term, applied.index.next()), local.log_time);
    let done = execute(&mut local.machine.view(), at, &request, &local.environment, None);
    local.apply(EntryKind::COMMAND, &done.command);
    let effects = Executed::decode(&done.command).expect("it was just encoded").effects();
    let change = |(_, effect)| match effect {
        Effect::SetField { field, value, .. } => (field.to_vec(), Some(value.to_vec())),
        Effect::RemoveFields { first, .. } => (first.to_vec(), None),
        other => panic!("{line} has the effect {other:?}"),
    };
    effects.map(change).collect()
}

pub(crate) fn set(field: &[u8], value: &[u8]) -> Change {
    (field.to_vec(), Some(value.to_vec()))
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    Twin::start().rounds(8, 500, |twin, dice| {
        let template = dice.one(COMMANDS);
        if template.starts_with('B') {
            twin.same(&["RPUSH", "full", "v", "w"]);
        }
        twin.same(&["SETNX", "string", "text"]);
        twin.same(&dice.fill(template, PARTS));
        twin.same(&dice.fill("LRANGE a|b|c|full 0 -1", PARTS));
    });
}

#[test]
#[ignore = "needs redis-server"]
fn long_lists_stay_as_those_of_redis() {
    Twin::start().rounds(1, 1, |twin, dice| {
        for push in ["LPUSH", "RPUSH"] {
            let mut words = vec![push.to_owned(), "a".to_owned()];
            words.extend((0..1500).map(|number| (number % 700).to_string()));
            twin.same(&words);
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
            let [i, j] = [(); 2].map(|()| dice.0.random_range(0..700).to_string());
            let template = dice.one(&templates);
            twin.same(&dice.fill(template, &[("i", &i), ("j", &j)]));
        }
        twin.same(&["LRANGE", "a", "0", "-1"]);
        assert!(
            matches!(twin.ours(&["LRANGE", "a", "0", "-1"]), Resp::List(_, it) if it.len() > 1000)
        );
    });
}

#[test]
fn elements_are_stored_by_position_and_others_stay_where_they_are() {
    let mut local = local();
    let pushed = [set(b"\x80", b"c"), set(b"\x81\x01", b"e"), set(b"\x81\x02", b"f")];
    assert_eq!(changes(&mut local, "RPUSH a c e f"), pushed);
    assert_eq!(changes(&mut local, "LPUSH a b"), [set(b"\x7f", b"b")]);
    assert_eq!(changes(&mut local, "LINSERT a AFTER c e"), [set(b"\x80\x80", b"e")]);
    assert_eq!(changes(&mut local, "LSET a 1 C"), [set(b"\x80", b"C")]);
    assert_eq!(changes(&mut local, "LREM a 0 e"), [(b"\x80\x80".to_vec(), None)]);
    for line in ["LSET a 1 C", "LTRIM a 0 -1", "LMOVE a a LEFT LEFT", "LPOP a 0", "LREM a 0 e"] {
        assert_eq!(changes(&mut local, line), []);
    }
}

#[test]
fn insertions_between_the_latest_two_keep_positions_short() {
    let (mut local, mut all) = (local(), Vec::new());
    call(&mut local, "RPUSH a 0 1");
    call(&mut local, "EXPIRE a 100");
    for number in 2..3000 {
        let side = if number % 2 == 0 { "BEFORE" } else { "AFTER" };
        all.extend(changes(&mut local, &format!("LINSERT a {side} {} {number}", number - 1)));
        if number == 33 {
            // The next renumbering takes in the whole list.
            call(&mut local, "LTRIM a 16 17");
        }
    }
    let expected = (32..3000).step_by(2).chain((33..3000).step_by(2).rev());
    let expected = expected.map(|number: i32| Reply::bulk(number.to_string())).collect();
    assert_eq!(call(&mut local, "LRANGE a 0 -1"), Reply::Array(expected));
    let longest = all.iter().map(|(position, _)| position.len()).max().unwrap();
    assert!(longest <= 40 && all.len() < 20 * 3000, "{longest} bytes, {} changes", all.len());
    assert_eq!(call(&mut local, "TTL a"), Reply::Integer(100));
}

#[test]
fn a_list_that_is_moved_onto_itself_keeps_its_time_to_live() {
    let mut local = local();
    call(&mut local, "RPUSH a x");
    call(&mut local, "EXPIRE a 100");
    assert_eq!(call(&mut local, "LMOVE a a LEFT RIGHT"), Reply::bulk("x"));
    assert_eq!(call(&mut local, "TTL a"), Reply::Integer(100));
    local.pass(Duration::from_secs(100));
    assert_eq!(call(&mut local, "RPUSH a y"), Reply::Integer(1));
    assert_eq!(call(&mut local, "TTL a"), Reply::Integer(-1));
}

#[test]
fn pops_wait_for_their_sources() {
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
    for (line, kind, keys, milliseconds) in cases {
        let keys = keys.iter().map(|key| (*key).into()).collect();
        let timeout = milliseconds.map(Duration::from_millis);
        let wait = Wait { kind, keys, timeout, retry: Vec::new() };
        assert_eq!(local().outcome(&line.split(' ').collect::<Vec<_>>()), CallOutcome::Wait(wait));
    }
}
