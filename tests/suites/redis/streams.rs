//! Tests of the stream commands. See `CommandGenerator::expand` for the template syntax.

use std::time::Duration;

use raft_commands::redis::{CallOutcome, LocalExecutor, Reply, WaitCondition};
use raft_state::kv::MapKind;

use crate::differential::{RedisHarness, RespValue, new_store};

const PLACEHOLDERS: &[(&str, &str)] = &[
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

/// Commands that behave the same in Redis 7.0 and 7.2, as long as consumers exist before they are
/// used.
const COMMON_TEMPLATES: &[&str] = &[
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

/// Commands whose replies changed between Redis 7.0 and 7.2.
const REDIS_7_2_TEMPLATES: &[&str] = &[
    "XSETID $key $id |ENTRIESADDED,$number |MAXDELETEDID,$id $junk",
    "XREAD|XREADGROUP,GROUP,g,c STREAMS s t 0",
    "XINFO STREAM $key|string |FULL|FULL,$count $junk",
    "XINFO GROUPS|groups|GROUPS|nothing $key $junk",
    "XINFO CONSUMERS $key $group",
];

/// Masks the parts of a reply that depend on the clock or on Redis's memory layout.
fn mask_volatile_fields(reply: RespValue) -> RespValue {
    let is_masked = |name: &RespValue| matches!(name, RespValue::Scalar('$', name) if name.starts_with("radix-tree") || name.ends_with("idle"));
    match reply {
        // An integer of this length is a Unix time in milliseconds.
        RespValue::Scalar(':', digits) if digits.len() > 12 => {
            RespValue::Scalar(':', "date".to_owned())
        }
        RespValue::Aggregate(kind, mut items) => {
            for i in 1..items.len() {
                let is_inactive_time = items[i - 1]
                    == RespValue::Scalar('$', "inactive".to_owned())
                    && items[i] != RespValue::Scalar(':', "-1".to_owned());
                if is_inactive_time || is_masked(&items[i - 1]) {
                    items[i] = RespValue::Scalar(':', "masked".to_owned());
                }
            }
            // Round the idle time of a pending entry down to units of 1,000 s.
            if let [
                RespValue::Scalar('$', _),
                RespValue::Scalar('$', _),
                RespValue::Scalar(':', time),
                _,
            ] = &mut items[..]
                && time.len() <= 12
            {
                *time = time.parse().map_or(0, |time: u64| time / 1_000_000).to_string();
            }
            RespValue::Aggregate(kind, items.into_iter().map(mask_volatile_fields).collect())
        }
        other => other,
    }
}

fn split_args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Formats a reply on one line.
fn format_reply(reply: &Reply) -> String {
    let list = |items: Vec<String>| format!("[{}]", items.join(" "));
    match reply {
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Status(text) | Reply::Error(text) => text.to_string(),
        Reply::Integer(number) => number.to_string(),
        Reply::Array(items) => list(items.iter().map(format_reply).collect()),
        Reply::Map(pairs) | Reply::Groups(pairs) => list(
            pairs
                .iter()
                .map(|(name, value)| format_reply(name) + ":" + &format_reply(value))
                .collect(),
        ),
        other => format!("{other:?}"),
    }
}

fn run_and_format(store: &mut LocalExecutor, line: &str) -> String {
    format_reply(&store.call(&split_args(line)))
}

fn expect_blocked(store: &mut LocalExecutor, line: &str) -> WaitCondition {
    match store.run_command(&split_args(line)) {
        CallOutcome::Wait(wait) => wait,
        other => panic!("{line} got {other:?}"),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let mut harness = RedisHarness::start();
    let is_redis_7_0 =
        format!("{:?}", harness.call_redis(&["INFO", "server"])).contains("redis_version:7.0.");
    let templates =
        [COMMON_TEMPLATES, if is_redis_7_0 { &[] } else { REDIS_7_2_TEMPLATES }].concat();
    harness.run_rounds(40, 400, |harness, generator| {
        if harness.call_redis(&["EXISTS", "string"]) == RespValue::Scalar(':', "0".to_owned()) {
            harness.assert_same(&["SET", "string", "text"]);
            harness.assert_same(&split_args("XGROUP CREATE s g 0 MKSTREAM"));
            (1..generator.pick(&[1, 5, 9]))
                .for_each(|id| harness.assert_same(&split_args(&format!("XADD s {id} f v"))));
        }
        let template = generator.pick(&templates);
        let command = generator.expand(template, PLACEHOLDERS);
        // Redis 7.0 and 7.2 differ in when they create a consumer implicitly, so create it first.
        // The tuple has the arguments that may be keys, and the group and consumer names.
        let consumer_args = match &command[0][..] {
            "XCLAIM" | "XAUTOCLAIM" => Some((&command[1..2], &command[2..4])),
            "XREADGROUP" => Some((&command[4..], &command[2..4])),
            _ => None,
        };
        if let Some((keys, group_and_consumer)) = consumer_args.filter(|_| is_redis_7_0) {
            for key in keys.iter().filter(|key| ["s", "t", "absent"].contains(&key.as_str())) {
                harness.assert_same(&[
                    "XGROUP",
                    "CREATECONSUMER",
                    key,
                    &group_and_consumer[0],
                    &group_and_consumer[1],
                ]);
            }
        }
        harness.assert_same_by(&command, mask_volatile_fields);
        if !is_redis_7_0 {
            harness.assert_same(&["XINFO", "GROUPS", "s"]);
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
    RedisHarness::start().run_rounds(2, 1, |harness, generator| {
        (1..=2550).for_each(|id| {
            harness.assert_same(&split_args(&format!("XADD s MAXLEN ~ 2400 {id} f {id}")))
        });
        harness.assert_same(&split_args("XGROUP CREATE s g 0"));
        // Before Redis 7.2, an empty claim doesn't create its consumer, so the creation event would
        // come later.
        harness.assert_same(&split_args("XGROUP CREATECONSUMER s g c"));
        harness.assert_same(&split_args("XGROUP CREATECONSUMER s g d"));
        for _ in 0..80 {
            let template = generator.pick(&templates);
            harness.assert_same_by(&generator.expand(template, &[]), mask_volatile_fields);
        }
        for line in ["XGROUP DELCONSUMER s g c", "XPENDING s g", "XTRIM s MAXLEN ~ 0", "XLEN s"] {
            harness.assert_same(&split_args(line));
        }
    });
}

#[test]
fn ids_follow_the_clock_and_never_decrease() {
    let mut store = new_store();
    for (wall_clock_ms, expected_id) in
        [(0, "0-1"), (50, "50-0"), (50, "50-1"), (20, "50-2"), (51, "51-0")]
    {
        store.wall_clock_ms = wall_clock_ms;
        assert_eq!(run_and_format(&mut store, "XADD s MAXLEN 0 * f v"), expected_id);
    }
    run_and_format(&mut store, &format!("XSETID s 60-{}", u64::MAX));
    assert!(run_and_format(&mut store, "XADD s 60-* f v").contains("equal or smaller"));
    assert_eq!(run_and_format(&mut store, "XADD s * f v"), "61-0");
    run_and_format(&mut store, &format!("XSETID s {0}-{0} ENTRIESADDED {1}", u64::MAX, i64::MAX));
    assert!(run_and_format(&mut store, "XADD s * f v").contains("exhausted the last possible ID"));
}

#[test]
fn blocked_reader_waits_for_entries_after_last_seen_id() {
    let mut store = new_store();
    run_and_format(&mut store, "XADD s 5 f old");
    assert_eq!(run_and_format(&mut store, "XREAD STREAMS s absent + +"), "[s:[[5-0 [f old]]]]");
    let wait = expect_blocked(&mut store, "XREAD BLOCK 1500 STREAMS s t $ $");
    assert_eq!((wait.kind, wait.timeout), (MapKind::Stream, Some(Duration::from_millis(1500))));
    assert_eq!(wait.keys, ["s", "t"]);
    run_and_format(&mut store, "SET t text");
    assert!(
        matches!(store.run_command(&wait.retry_command), CallOutcome::Wait(next_wait) if next_wait.retry_command.is_empty())
    );
    run_and_format(&mut store, "XADD s 6 f new");
    assert_eq!(format_reply(&store.call(&wait.retry_command)), "[s:[[6-0 [f new]]]]");
    assert_eq!(expect_blocked(&mut store, "XREAD BLOCK 0 STREAMS s 6").timeout, None);
}

#[test]
fn spurious_wakeup_of_consumer_changes_nothing() {
    let mut store = new_store();
    let state_hash = |store: &LocalExecutor| store.machine.state_hash();
    let line = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    run_and_format(&mut store, "XGROUP CREATE s g $ MKSTREAM");
    let (retry_command, hash_before) =
        (expect_blocked(&mut store, line).retry_command, state_hash(&store));
    store.advance_time(Duration::from_secs(9));
    expect_blocked(&mut store, line);
    store.advance_time(Duration::from_secs(60));
    assert!(matches!(store.run_command(&retry_command), CallOutcome::Wait(_)));
    assert_eq!(state_hash(&store), hash_before);
    let consumers = |store: &mut LocalExecutor| run_and_format(store, "XINFO CONSUMERS s g");
    assert_eq!(consumers(&mut store), "[[name:c pending:0 idle:69000 inactive:-1]]");
    expect_blocked(&mut store, line);
    assert_eq!(consumers(&mut store), "[[name:c pending:0 idle:0 inactive:-1]]");

    run_and_format(&mut store, "XADD s 1 f v");
    assert_eq!(format_reply(&store.call(&retry_command)), "[s:[[1-0 [f v]]]]");
    run_and_format(&mut store, "XGROUP DESTROY s g");
    assert!(
        format_reply(&store.call(&retry_command))
            .starts_with("NOGROUP No such key 's' or consumer group 'g'")
    );
}

#[test]
fn entry_is_claimed_once_idle_long_enough() {
    let mut store = new_store();
    for line in ["XGROUP CREATE s g 0 MKSTREAM", "XADD s 1 f v", "XREADGROUP GROUP g c STREAMS s >"]
    {
        run_and_format(&mut store, line);
    }
    store.advance_time(Duration::from_millis(999));
    assert_eq!(run_and_format(&mut store, "XCLAIM s g d 1000 1"), "[]");
    store.advance_time(Duration::from_millis(1));
    assert_eq!(run_and_format(&mut store, "XPENDING s g IDLE 1000 - + 9"), "[[1-0 c 1000 1]]");
    assert_eq!(run_and_format(&mut store, "XAUTOCLAIM s g d 1000 -"), "[0-0 [[1-0 [f v]]] []]");
    store.advance_time(Duration::from_millis(7));
    assert_eq!(
        run_and_format(&mut store, "XINFO CONSUMERS s g"),
        "[[name:c pending:0 idle:1007 inactive:1007] [name:d pending:1 idle:7 inactive:7]]"
    );
    // Simulate a gate whose wall clock is behind.
    store.wall_clock_ms -= 500;
    assert_eq!(run_and_format(&mut store, "XPENDING s g - + 9"), "[[1-0 d 0 2]]");
}

#[test]
fn backlog_is_delivered_and_trimmed_in_batches() {
    let mut store = new_store();
    (0..10_250).for_each(|_| drop(run_and_format(&mut store, "XADD s * f v")));
    run_and_format(&mut store, "XGROUP CREATE s g 0");
    for (entries_read, lag) in [(10_000, 250), (10_250, 0)] {
        store.call(&split_args("XREADGROUP GROUP g c STREAMS s >"));
        let groups = run_and_format(&mut store, "XINFO GROUPS s");
        assert!(groups.contains(&format!(" pending:{entries_read} ")), "{groups}");
        assert!(groups.ends_with(&format!(" entries-read:{entries_read} lag:{lag}]]")), "{groups}");
    }
    for trimmed_count in ["10000", "200", "0"] {
        assert_eq!(run_and_format(&mut store, "XTRIM s MAXLEN ~ 1"), trimmed_count);
    }
}

#[test]
fn oversized_entry_is_rejected_and_creates_no_stream() {
    let mut store = new_store();
    store.env.max_value_bytes = 100;
    let reply = run_and_format(&mut store, &format!("XADD s * a {0} b {0}", "v".repeat(50)));
    assert_eq!(reply, "ERR the value has 106 bytes; MaxValueSize allows 100");
    assert_eq!(run_and_format(&mut store, "XINFO STREAM s"), "ERR no such key");
}

#[test]
fn help_lists_the_subcommands() {
    let mut store = new_store();
    assert!(run_and_format(&mut store, "XGROUP HELP").contains(" DESTROY <key> <group> "));
    assert!(run_and_format(&mut store, "xinfo help").contains(" GROUPS <key> "));
}
