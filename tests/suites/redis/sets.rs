//! Tests of the set commands. See `CommandGenerator::expand` for the template syntax.

use std::collections::BTreeSet;

use raft_commands::redis::Reply;

use crate::differential::{CommandGenerator, RedisHarness, new_store};
use crate::keys::{bulk_strings, error_text, run_command};

fn compare_random_commands(harness: &mut RedisHarness, generator: &mut CommandGenerator) {
    let placeholders = [("key", "a|a|b|b|c|absent|string"), ("member", "1|2|3|-7|x|y|\"\"")];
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
    let template = generator.pick(&templates);
    harness.assert_same(&generator.expand(template, &placeholders));
    let unordered_template = "SMEMBERS,$key|SINTER,$key,$key|SUNION,$key,$key|SDIFF,$key,$key,$key|\
                     SRANDMEMBER,$key,9999|SPOP,c,9999";
    harness.assert_same_by(&generator.expand(unordered_template, &placeholders), |reply| {
        reply.sorted(1)
    });
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    RedisHarness::start().run_rounds(20, 150, compare_random_commands);
}

#[test]
#[ignore = "needs redis-server"]
fn large_sets_match_redis() {
    RedisHarness::start().run_rounds(2, 1, |harness, generator| {
        for (key, factor) in [("a", 2), ("b", 3)] {
            let members = (0..2000).map(|i| (i * factor).to_string());
            harness.assert_same(
                &["SADD".into(), key.into()].into_iter().chain(members).collect::<Vec<_>>(),
            );
        }
        (0..50).for_each(|_| compare_random_commands(harness, generator));
    });
}

#[test]
fn small_set_is_returned_in_sorted_order() {
    let mut store = new_store();
    run_command(&mut store, "SADD a 10 9 -1 200");
    assert_eq!(bulk_strings(&run_command(&mut store, "SMEMBERS a")), ["-1", "9", "10", "200"]);
    run_command(&mut store, "SADD b x");
    assert_eq!(bulk_strings(&run_command(&mut store, "SUNION a b")), ["-1", "10", "200", "9", "x"]);
}

#[test]
fn srandmember_and_spop_can_return_every_member() {
    let mut store = new_store();
    run_command(&mut store, "SADD a 0 1 2 3 4 5 6 7 8 9");
    let samples = bulk_strings(&run_command(&mut store, "SRANDMEMBER a -500"));
    assert_eq!((samples.len(), BTreeSet::from_iter(samples).len()), (500, 10));
    assert_eq!(
        BTreeSet::from_iter(bulk_strings(&run_command(&mut store, "SRANDMEMBER a 9"))).len(),
        9
    );
    let reply = run_command(&mut store, "SRANDMEMBER a -9223372036854775807");
    assert_eq!(error_text(&reply), "ERR the command takes too many steps; nothing was done");
    let pops = ["SPOP a 4", "SPOP a", "SPOP a 4", "SPOP a"];
    let mut popped = pops.map(|command| bulk_strings(&run_command(&mut store, command))).concat();
    popped.sort();
    assert_eq!(popped.concat(), "0123456789");
    assert_eq!(run_command(&mut store, "EXISTS a"), Reply::Integer(0));
}
