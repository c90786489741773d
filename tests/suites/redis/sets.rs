//! The commands for sets.

use std::collections::BTreeSet;

use raft_commands::redis::Reply;

use crate::keys::{error, say, texts};
use crate::twin::{Dice, Twin, local};

fn step(twin: &mut Twin, dice: &mut Dice) {
    let parts = [("key", "a|a|b|b|c|absent|string"), ("member", "1|2|3|-7|x|y|\"\"")];
    let templates = [
        "SET string x",
        "SADD a|b|c|string $member $member $member",
        "SREM|SMISMEMBER $key $member |$member",
        "SISMEMBER $key $member",
        "SCARD|TYPE $key",
        "SMOVE $key a|b|string $member",
        "SINTERSTORE|SUNIONSTORE|SDIFFSTORE c|c|string $key $key |$key",
        "SINTERCARD 1|2|2|2|3|0|x $key $key ||LIMIT,0|LIMIT,1|LIMIT,-1|LIMIT,x|LIMIT",
        "SPOP|SRANDMEMBER absent |1|-1|x|1,1",
        "SPOP|SRANDMEMBER $key 0|x|1,1",
        "SSCAN absent,0,x|$key,x",
    ];
    let template = dice.one(&templates);
    twin.same(&dice.fill(template, &parts));
    let unordered = "SMEMBERS,$key|SINTER,$key,$key|SUNION,$key,$key|SDIFF,$key,$key,$key|\
                     SRANDMEMBER,$key,9999|SPOP,c,9999";
    twin.alike(&dice.fill(unordered, &parts), |reply| reply.sorted(1));
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    Twin::start().rounds(20, 150, step);
}

#[test]
#[ignore = "needs redis-server"]
fn large_sets_get_the_replies_of_redis() {
    Twin::start().rounds(2, 1, |twin, dice| {
        for (key, factor) in [("a", 2), ("b", 3)] {
            let members = (0..2000).map(|number| (number * factor).to_string());
            twin.same(&["SADD".into(), key.into()].into_iter().chain(members).collect::<Vec<_>>());
        }
        (0..50).for_each(|_| step(twin, dice));
    });
}

#[test]
fn few_members_are_answered_in_order() {
    let mut store = local();
    say(&mut store, "SADD a 10 9 -1 200");
    assert_eq!(texts(&say(&mut store, "SMEMBERS a")), ["-1", "9", "10", "200"]);
    say(&mut store, "SADD b x");
    assert_eq!(texts(&say(&mut store, "SUNION a b")), ["-1", "10", "200", "9", "x"]);
}

#[test]
fn random_choices_reach_every_member() {
    let mut store = local();
    say(&mut store, "SADD a 0 1 2 3 4 5 6 7 8 9");
    let repeated = texts(&say(&mut store, "SRANDMEMBER a -500"));
    assert_eq!((repeated.len(), BTreeSet::from_iter(repeated).len()), (500, 10));
    assert_eq!(BTreeSet::from_iter(texts(&say(&mut store, "SRANDMEMBER a 9"))).len(), 9);
    let too_many = say(&mut store, "SRANDMEMBER a -9223372036854775807");
    assert_eq!(error(&too_many), "ERR the command takes too many steps; nothing was done");
    let pops = ["SPOP a 4", "SPOP a", "SPOP a 4", "SPOP a"];
    let mut popped = pops.map(|command| texts(&say(&mut store, command))).concat();
    popped.sort();
    assert_eq!(popped.concat(), "0123456789");
    assert_eq!(say(&mut store, "EXISTS a"), Reply::Integer(0));
}
