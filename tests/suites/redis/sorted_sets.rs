//! Tests of the sorted set commands. See `CommandGenerator::expand` for the template syntax.

use std::collections::BTreeSet;

use raft_commands::redis::Reply;
use rand::RngExt;

use crate::differential::{RedisHarness, RespValue, new_store};
use crate::keys::run_command;
use crate::lists::{logged_changes, set_field};

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "a|a|a|b|b|c|string|set"),
    ("to", "a|b|c|c"),
    ("member", "p|q|r|s|pp|\"\""),
    ("score", "0|1|1|2|2|3|-1|1.5|-2.25|inf|-inf|+inf|7365523130159104|nan"),
    ("bound", "0|1|(1|2|(2|(0|-0|1.5|-inf|-inf|+inf|+inf|(inf|(-inf|1e999|(|x|nan"),
    ("name", "-|-|+|+|[p|(p|[q|(r|[s|[|(|p|+p"),
    ("n", "0|0|1|1|2|3|-1|-1|-2|-4|99|-99|x|9223372036854775807|-9223372036854775808"),
    ("flag", "|||||NX|XX|GT|LT|ch|INCR"),
    ("limit", "||LIMIT,$n,$n|LIMIT,1,2|LIMIT,0,-1|LIMIT,1"),
    ("keys", "1,$key|2,$key,$key|2,a,b|2,b,set|3,a,b,$key|3,$key|0,$key|x,$key"),
    ("weights", "||WEIGHTS,2,3|WEIGHTS,0,-1|WEIGHTS,0.5|WEIGHTS,1,x"),
    ("aggregate", "||AGGREGATE,MIN|AGGREGATE,max|AGGREGATE,SUM|AGGREGATE,x|AGGREGATE"),
    ("end", "MIN|MAX|max|LEFT"),
];

const TEMPLATES: &[&str] = &[
    "ZADD $key $score $member $score $member $score $member",
    "ZADD $key $flag $flag $score $member |||$score,$member|1",
    "ZINCRBY $key $score $member",
    "ZREM|ZMSCORE $key $member $member|",
    "ZCARD|EXISTS|TYPE $key",
    "ZSCORE|ZRANK|ZREVRANK $key $member",
    "ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE $key $bound $bound",
    "ZREMRANGEBYRANK $key $n $n",
    "ZRANGE|ZREVRANGE $key $n $n ||REV |WITHSCORES ||$limit",
    "ZRANGE $key $bound $bound BYSCORE |REV $limit |WITHSCORES",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE $key $bound $bound |WITHSCORES $limit",
    "ZRANGESTORE $to $key $n,$n|$bound,$bound,BYSCORE,$limit |REV ||||WITHSCORES",
    "ZADD names 5 $member 5 $member 5 $member",
    "ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX names|names|string $name $name",
    "ZRANGEBYLEX|ZREVRANGEBYLEX names $name $name $limit",
    "ZRANGE names $name $name BYLEX |REV $limit ||||WITHSCORES|BYSCORE",
    "ZUNION|ZINTER|ZDIFF $keys $weights $aggregate |WITHSCORES|WITHSCORES",
    "ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE $to $keys $weights $aggregate",
    "ZINTERCARD $keys |LIMIT,$n|LIMIT|WITHSCORES",
    "ZPOPMIN|ZPOPMAX $key ||$n|$n|1,1",
    "ZMPOP $keys $end |COUNT,$n|COUNT,2|COUNT",
    "ZRANDMEMBER string|absent |$n|1,WITHSCORES|1,x",
    // The last key exists, so none of these commands blocks.
    "BZPOPMIN|BZPOPMAX $key| full 0|0.5|-1|x",
    "BZMPOP 0|1|-1|x 2,$key,full|0,full $end |COUNT,$n",
];

/// Normalizes the formatting of numbers. Redis 7.0 prints more digits than later versions, and
/// whether Redis returns -0 or 0 depends on its version and on the size of the set.
fn normalize_scores(reply: RespValue) -> RespValue {
    match reply {
        RespValue::Aggregate(kind, items) => {
            RespValue::Aggregate(kind, items.into_iter().map(normalize_scores).collect())
        }
        RespValue::Scalar(kind, text) => RespValue::Scalar(
            kind,
            text.parse::<f64>().map_or(text, |number| (number + 0.0).to_string()),
        ),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    RedisHarness::start().run_rounds(8, 800, |harness, generator| {
        let template = generator.pick(TEMPLATES);
        if template.starts_with('B') {
            harness.assert_same(&["ZADD", "full", "1", "v", "2", "w"]);
        }
        harness.assert_same(&["SETNX", "string", "text"]);
        harness.assert_same(&["SADD", "set", "p", "r", "t"]);
        harness.assert_same_by(&generator.expand(template, PLACEHOLDERS), normalize_scores);
        harness.assert_same_by(
            &generator.expand("ZRANGE a|b|c|names 0 -1 WITHSCORES", PLACEHOLDERS),
            normalize_scores,
        );
    });
}

#[test]
#[ignore = "needs redis-server"]
fn large_sorted_sets_match_redis() {
    RedisHarness::start().run_rounds(1, 1, |harness, generator| {
        for key in ["a", "b"] {
            let mut args = vec!["ZADD".to_owned(), key.to_owned()];
            args.extend((0..4000).map(|_| generator.0.random_range(-1500..1500).to_string()));
            harness.assert_same(&args);
        }
        let templates = [
            "ZADD a GT|LT|CH $i $j",
            "ZINCRBY a 0.1 $i",
            "ZRANK|ZREVRANK|ZREM a $i",
            "ZCOUNT a $i $j",
            "ZRANGE a $i $j BYSCORE |REV LIMIT 100 5 WITHSCORES",
            "ZREMRANGEBYRANK|ZREMRANGEBYSCORE a $i $i",
            "ZPOPMIN|ZPOPMAX a 3",
        ];
        for _ in 0..600 {
            let [i, j] = [(); 2].map(|()| generator.0.random_range(-1500..1500).to_string());
            let template = generator.pick(&templates);
            harness.assert_same_by(
                &generator.expand(template, &[("i", &i), ("j", &j)]),
                normalize_scores,
            );
        }
        for command in ["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"] {
            harness.assert_same(&[command, "c", "2", "a", "b"]);
            harness.assert_same_by(&["ZRANGE", "c", "0", "-1", "WITHSCORES"], normalize_scores);
        }
    });
}

#[test]
fn each_member_is_stored_by_its_name_and_by_its_score() {
    let mut store = new_store();
    // The two fields are `m` + 3 hash bytes + member, and `s` + score + member. Scores are encoded
    // so that they sort as bytes.
    let (by_member, zero) = (b"m\x93\xb2\xf0p", b"\x80\0\0\0\0\0\0\0");
    let by_score = |score: &[u8]| [b"s", score, b"p"].concat();
    assert_eq!(
        logged_changes(&mut store, "ZADD a -0 p"),
        [set_field(by_member, zero), set_field(&by_score(zero), b"")]
    );
    assert_eq!(logged_changes(&mut store, "ZADD a 0 p"), []);
    let minus_two = b"\x3f\xff\xff\xff\xff\xff\xff\xff";
    let expected_changes = [
        (by_score(zero), None),
        set_field(by_member, minus_two),
        set_field(&by_score(minus_two), b""),
    ];
    assert_eq!(logged_changes(&mut store, "ZADD a -2 p"), expected_changes);
}

#[test]
fn scores_keep_every_bit_and_both_zeros_are_equal() {
    let mut store = new_store();
    run_command(&mut store, "ZADD a 0 p -0 q 0 r 5e-324 s -5e-324 o 0.30000000000000004 t");
    run_command(&mut store, "EXPIRE a 100");
    let names = ["o", "p", "q", "r", "s", "t"].map(Reply::bulk).to_vec();
    assert_eq!(run_command(&mut store, "ZRANGE a 0 -1"), Reply::Array(names));
    assert_eq!(run_command(&mut store, "ZCOUNT a (-5e-324 -0"), Reply::Integer(3));
    assert_eq!(run_command(&mut store, "ZLEXCOUNT a (p [s"), Reply::Integer(3));
    let rank_and_score = vec![Reply::Integer(5), Reply::Double(0.1 + 0.2)];
    assert_eq!(run_command(&mut store, "ZRANK a t WITHSCORE"), Reply::Array(rank_and_score));
    assert_eq!(run_command(&mut store, "ZREVRANK a u WITHSCORE"), Reply::NullArray);
    run_command(&mut store, "ZPOPMIN a 5");
    run_command(&mut store, "ZADD a 9 t");
    assert_eq!(run_command(&mut store, "TTL a"), Reply::Integer(100));
}

#[test]
fn zscan_and_zrandmember_return_members_with_scores() {
    let mut store = new_store();
    let pairs: String = (0..300).map(|number| format!(" {number} {number}")).collect();
    run_command(&mut store, &format!("ZADD a{pairs}"));
    let (mut cursor, mut scanned_members) = ("0".to_owned(), Vec::new());
    while scanned_members.is_empty() || cursor != "0" {
        let Reply::Array(page) = run_command(&mut store, &format!("ZSCAN a {cursor}")) else {
            panic!()
        };
        let [Reply::Bulk(next_cursor), Reply::Array(items)] = &page[..] else { panic!("{page:?}") };
        assert!(items.len() < 100 && items.chunks(2).all(|pair| pair[0] == pair[1]));
        scanned_members.extend(items.iter().step_by(2).map(|member| format!("{member:?}")));
        cursor = String::from_utf8(next_cursor.to_vec()).unwrap();
    }
    assert_eq!((scanned_members.len(), BTreeSet::from_iter(&scanned_members).len()), (300, 300));

    for (count, expected_len, distinct_range) in
        [(50, 50, 50..=50), (999, 300, 300..=300), (-400, 400, 99..=299)]
    {
        let line = format!("ZRANDMEMBER a {count} WITHSCORES");
        let Reply::Pairs(pairs) = run_command(&mut store, &line) else { panic!("{line}") };
        let mut names = BTreeSet::new();
        for (member, score) in &pairs {
            let Reply::Double(score) = score else { panic!("{score:?}") };
            assert_eq!(*member, Reply::bulk(score.to_string()));
            names.insert(score.to_string());
        }
        assert!(pairs.len() == expected_len && distinct_range.contains(&names.len()), "{line}");
    }
    let expected_error = Reply::error("the command takes too many steps; nothing was done");
    assert_eq!(run_command(&mut store, "ZRANDMEMBER a -9999999999"), expected_error);
}
