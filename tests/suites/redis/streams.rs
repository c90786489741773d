//! The commands for streams.

use std::time::Duration;

use raft_commands::redis::{CallOutcome, Local, Reply, Wait};
use raft_state::kv::MapKind;

use crate::twin::{Resp, Twin, local};

const PARTS: &[(&str, &str)] = &[
    ("key", "s|s|s|s|s|t|t|absent"),
    ("group", "g|g|g|g|gg|\"\""),
    ("consumer", "c|cc|\"\""),
    ("plain", "0|1|2|3|4|5|6|7|8|9|10|12|15|20|30|3-1|5-1|5-2|7-1"),
    ("odd", "x|\"\"|-|+|(|(-|1-|-1|1-2-3|+2|03|1-*-*|18446744073709551616|5-18446744073709551615"),
    ("max", "18446744073709551615-18446744073709551615"),
    ("id", "$plain|$plain|$plain|$plain|$plain|$plain|$plain|$plain|$plain|$odd"),
    ("ids", "$id $id| $plain|"),
    ("start", "-|-|-|-|$id|$id|(3|(5-1|$max|(18446744073709551615-18446744073709551615"),
    ("end", "+|+|+|+|$id|$id|(7|(5-1|(0-0"),
    ("number", "0|1|1|2|2|3|5|100|-1|x"),
    ("count", "||COUNT,$number"),
    ("junk", "|||||||||||||||junk|COUNT"),
    ("trim", "MAXLEN,$number|MAXLEN,=,8|MINID,$id|MINID,=,2|MAXLEN,~,4|MAXLEN,~|LIMIT,$number"),
    ("read", "|||ENTRIESREAD,$number|ENTRIESREAD,-2"),
    ("idle", "0|0|0|-1|1000000|x"),
    ("option", "|||FORCE|JUSTID|IDLE,5000000|IDLE,-5|TIME,1000|TIME,x|RETRYCOUNT,$number"),
];

/// What Redis 7.0 and 7.2 answer alike, as long as consumers exist before they are used.
const COMMON: &[&str] = &[
    "XADD s|t|string |NOMKSTREAM |||||$trim $id|5-*|0-* a,1|a,1,b,\"\"|a,1|a",
    "XADD s|t $plain f v",
    "XLEN $key|string",
    "XRANGE $key|string $start $end $count $junk",
    "XREVRANGE $key $end $start $count $junk",
    "XDEL $key $ids",
    "XTRIM $key $trim |||$trim $junk",
    "XREAD $count ||||||NOACK|GROUP,g,c|BLOCK,-1|BLOCK,x STREAMS s,$plain|s,-|s,$|s,>|s,$max|s,t,$plain,$plain|string,0",
    "XGROUP CREATE $key|string $group $id|0|0|$ |MKSTREAM $read $junk",
    "XGROUP SETID $key $group $id|0|$ $read $junk",
    "XGROUP CREATECONSUMER|DELCONSUMER $key $group $consumer $junk",
    "XGROUP DESTROY|destroy|nothing|HELP|SETID $key $group",
    "XREADGROUP GROUP $group $consumer $count ||NOACK STREAMS $key >|>|>|0|$id|$|$max",
    "XREADGROUP GROUP g $consumer $count STREAMS s s|t|string > >|0|x",
    "XREADGROUP COUNT 1 NOACK STREAMS s >",
    "XACK $key|string $group $ids",
    "XPENDING $key|string $group",
    "XPENDING $key $group ||IDLE,$idle $start $end $number |$consumer $junk",
    "XCLAIM $key $group $consumer $idle $ids $option $option |||LASTID,$id $junk",
    "XAUTOCLAIM $key $group $consumer $idle $start $count |JUSTID $junk",
];

/// What has changed between them.
const RECENT: &[&str] = &[
    "XSETID $key $id |ENTRIESADDED,$number |MAXDELETEDID,$id $junk",
    "XREAD|XREADGROUP,GROUP,g,c STREAMS s t 0",
    "XINFO STREAM $key|string |FULL|FULL,$count $junk",
    "XINFO GROUPS|groups|GROUPS|nothing $key $junk",
    "XINFO CONSUMERS $key $group",
];

/// Takes out what depends on the clock or on Redis' memory.
fn level(reply: Resp) -> Resp {
    let is_masked = |name: &Resp| matches!(name, Resp::Leaf('$', name) if name.starts_with("radix-tree") || name.ends_with("idle"));
    match reply {
        Resp::Leaf(':', digits) if digits.len() > 12 => Resp::Leaf(':', "date".to_owned()),
        Resp::List(kind, mut items) => {
            for at in 1..items.len() {
                let is_time = items[at - 1] == Resp::Leaf('$', "inactive".to_owned())
                    && items[at] != Resp::Leaf(':', "-1".to_owned());
                if is_time || is_masked(&items[at - 1]) {
                    items[at] = Resp::Leaf(':', "masked".to_owned());
                }
            }
            // A pending entry, with its idle time to the nearest 1,000 s.
            if let [Resp::Leaf('$', _), Resp::Leaf('$', _), Resp::Leaf(':', time), _] =
                &mut items[..]
                && time.len() <= 12
            {
                *time = time.parse().map_or(0, |time: u64| time / 1_000_000).to_string();
            }
            Resp::List(kind, items.into_iter().map(level).collect())
        }
        other => other,
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A reply on one line.
fn show(reply: &Reply) -> String {
    let list = |items: Vec<String>| format!("[{}]", items.join(" "));
    match reply {
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Status(text) | Reply::Error(text) => text.to_string(),
        Reply::Integer(number) => number.to_string(),
        Reply::Array(items) => list(items.iter().map(show).collect()),
        Reply::Map(pairs) | Reply::Groups(pairs) => {
            list(pairs.iter().map(|(name, value)| show(name) + ":" + &show(value)).collect())
        }
        other => format!("{other:?}"),
    }
}

fn call(store: &mut Local, line: &str) -> String {
    show(&store.call(&words(line)))
}

fn waits(store: &mut Local, line: &str) -> Wait {
    match store.outcome(&words(line)) {
        CallOutcome::Wait(wait) => wait,
        CallOutcome::Reply(reply) => panic!("{line} got {reply:?}"),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let mut twin = Twin::start();
    let is_old = format!("{:?}", twin.theirs(&["INFO", "server"])).contains("redis_version:7.0.");
    let templates = [COMMON, if is_old { &[] } else { RECENT }].concat();
    twin.rounds(40, 400, |twin, dice| {
        if twin.theirs(&["EXISTS", "string"]) == Resp::Leaf(':', "0".to_owned()) {
            twin.same(&["SET", "string", "text"]);
            twin.same(&words("XGROUP CREATE s g 0 MKSTREAM"));
            (1..dice.one(&[1, 5, 9])).for_each(|id| twin.same(&words(&format!("XADD s {id} f v"))));
        }
        let template = dice.one(&templates);
        let command = dice.fill(template, PARTS);
        let member = match &command[0][..] {
            "XCLAIM" | "XAUTOCLAIM" => Some((&command[1..2], &command[2..4])),
            "XREADGROUP" => Some((&command[4..], &command[2..4])),
            _ => None,
        };
        if let Some((keys, member)) = member.filter(|_| is_old) {
            for key in keys.iter().filter(|key| ["s", "t", "absent"].contains(&key.as_str())) {
                twin.same(&["XGROUP", "CREATECONSUMER", key, &member[0], &member[1]]);
            }
        }
        twin.alike(&command, level);
        if !is_old {
            twin.same(&["XINFO", "GROUPS", "s"]);
        }
    });
}

#[test]
#[ignore = "needs redis-server"]
fn long_streams_are_trimmed_and_claimed_as_in_redis() {
    let templates = [
        "XTRIM s MAXLEN ~ 2450|1999|1234|1000 |LIMIT,0|LIMIT,99|LIMIT,250",
        "XTRIM s MINID ~ 100|101|777|1500 |LIMIT,100",
        "XRANGE s -|1400|2222 +|2300 |COUNT,300",
        "XREVRANGE s +|2300 -|1400 COUNT 1|300",
        "XREADGROUP GROUP g c|d COUNT 7|400 STREAMS s >|>|0|1500",
        "XAUTOCLAIM s g c|d 0|1000000 -|1200 |COUNT,3|COUNT,500 |JUSTID",
        "XPENDING s g |-,+,200|1000,+,50,c",
        "XLEN s",
    ];
    Twin::start().rounds(2, 1, |twin, dice| {
        (1..=2550).for_each(|id| twin.same(&words(&format!("XADD s MAXLEN ~ 2400 {id} f {id}"))));
        twin.same(&words("XGROUP CREATE s g 0"));
        // Before Redis 7.2, a claim of nothing doesn't create its consumer, so that event would come later.
        twin.same(&words("XGROUP CREATECONSUMER s g c"));
        twin.same(&words("XGROUP CREATECONSUMER s g d"));
        for _ in 0..80 {
            let template = dice.one(&templates);
            twin.alike(&dice.fill(template, &[]), level);
        }
        for line in ["XGROUP DELCONSUMER s g c", "XPENDING s g", "XTRIM s MAXLEN ~ 0", "XLEN s"] {
            twin.same(&words(line));
        }
    });
}

#[test]
fn ids_follow_the_clock_and_never_go_back() {
    let mut store = local();
    for (wall, id) in [(0, "0-1"), (50, "50-0"), (50, "50-1"), (20, "50-2"), (51, "51-0")] {
        store.wall = wall;
        assert_eq!(call(&mut store, "XADD s MAXLEN 0 * f v"), id);
    }
    call(&mut store, &format!("XSETID s 60-{}", u64::MAX));
    assert!(call(&mut store, "XADD s 60-* f v").contains("equal or smaller"));
    assert_eq!(call(&mut store, "XADD s * f v"), "61-0");
    call(&mut store, &format!("XSETID s {0}-{0} ENTRIESADDED {1}", u64::MAX, i64::MAX));
    assert!(call(&mut store, "XADD s * f v").contains("exhausted the last possible ID"));
}

#[test]
fn a_reader_waits_for_what_follows_the_last_id_that_it_saw() {
    let mut store = local();
    call(&mut store, "XADD s 5 f old");
    assert_eq!(call(&mut store, "XREAD STREAMS s absent + +"), "[s:[[5-0 [f old]]]]");
    let wait = waits(&mut store, "XREAD BLOCK 1500 STREAMS s t $ $");
    assert_eq!((wait.kind, wait.timeout), (MapKind::Stream, Some(Duration::from_millis(1500))));
    assert_eq!(wait.keys, ["s", "t"]);
    call(&mut store, "SET t text");
    assert!(matches!(store.outcome(&wait.retry), CallOutcome::Wait(it) if it.retry.is_empty()));
    call(&mut store, "XADD s 6 f new");
    assert_eq!(show(&store.call(&wait.retry)), "[s:[[6-0 [f new]]]]");
    assert_eq!(waits(&mut store, "XREAD BLOCK 0 STREAMS s 6").timeout, None);
}

#[test]
fn a_consumer_that_is_woken_spuriously_changes_nothing() {
    let mut store = local();
    let written = |store: &Local| store.machine.state_hash();
    let line = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    call(&mut store, "XGROUP CREATE s g $ MKSTREAM");
    let (retry, before) = (waits(&mut store, line).retry, written(&store));
    store.pass(Duration::from_secs(9));
    waits(&mut store, line);
    store.pass(Duration::from_secs(60));
    assert!(matches!(store.outcome(&retry), CallOutcome::Wait(_)));
    assert_eq!(written(&store), before);
    let consumers = |store: &mut Local| call(store, "XINFO CONSUMERS s g");
    assert_eq!(consumers(&mut store), "[[name:c pending:0 idle:69000 inactive:-1]]");
    waits(&mut store, line);
    assert_eq!(consumers(&mut store), "[[name:c pending:0 idle:0 inactive:-1]]");

    call(&mut store, "XADD s 1 f v");
    assert_eq!(show(&store.call(&retry)), "[s:[[1-0 [f v]]]]");
    call(&mut store, "XGROUP DESTROY s g");
    assert!(show(&store.call(&retry)).starts_with("NOGROUP No such key 's' or consumer group 'g'"));
}

#[test]
fn an_entry_is_claimed_once_it_has_been_idle_long_enough() {
    let mut store = local();
    for line in ["XGROUP CREATE s g 0 MKSTREAM", "XADD s 1 f v", "XREADGROUP GROUP g c STREAMS s >"]
    {
        call(&mut store, line);
    }
    store.pass(Duration::from_millis(999));
    assert_eq!(call(&mut store, "XCLAIM s g d 1000 1"), "[]");
    store.pass(Duration::from_millis(1));
    assert_eq!(call(&mut store, "XPENDING s g IDLE 1000 - + 9"), "[[1-0 c 1000 1]]");
    assert_eq!(call(&mut store, "XAUTOCLAIM s g d 1000 -"), "[0-0 [[1-0 [f v]]] []]");
    store.pass(Duration::from_millis(7));
    assert_eq!(
        call(&mut store, "XINFO CONSUMERS s g"),
        "[[name:c pending:0 idle:1007 inactive:1007] [name:d pending:1 idle:7 inactive:7]]"
    );
    // A gate whose clock is behind.
    store.wall -= 500;
    assert_eq!(call(&mut store, "XPENDING s g - + 9"), "[[1-0 d 0 2]]");
}

#[test]
fn a_backlog_is_delivered_and_trimmed_in_parts() {
    let mut store = local();
    (0..10_250).for_each(|_| drop(call(&mut store, "XADD s * f v")));
    call(&mut store, "XGROUP CREATE s g 0");
    for (read, lag) in [(10_000, 250), (10_250, 0)] {
        store.call(&words("XREADGROUP GROUP g c STREAMS s >"));
        let groups = call(&mut store, "XINFO GROUPS s");
        assert!(groups.contains(&format!(" pending:{read} ")), "{groups}");
        assert!(groups.ends_with(&format!(" entries-read:{read} lag:{lag}]]")), "{groups}");
    }
    for trimmed in ["10000", "200", "0"] {
        assert_eq!(call(&mut store, "XTRIM s MAXLEN ~ 1"), trimmed);
    }
}

#[test]
fn an_entry_that_is_too_long_is_refused_and_creates_nothing() {
    let mut store = local();
    store.environment.max_value_bytes = 100;
    let reply = call(&mut store, &format!("XADD s * a {0} b {0}", "v".repeat(50)));
    assert_eq!(reply, "ERR the value has 106 bytes; MaxValueSize allows 100");
    assert_eq!(call(&mut store, "XINFO STREAM s"), "ERR no such key");
}

#[test]
fn help_lists_the_subcommands() {
    let mut store = local();
    assert!(call(&mut store, "XGROUP HELP").contains(" DESTROY <key> <group> "));
    assert!(call(&mut store, "xinfo help").contains(" GROUPS <key> "));
}
