//! Checks the Redis version that the gate announces, since clients use it to decide which commands
//! to send.

use raft_commands::redis::table::{REDIS_VERSION, REDIS_VERSION_NUMBER, find_command};

use crate::differential::{RedisHarness, RespValue};

/// The ACL categories of the data types that the store supports.
const TYPE_CATEGORIES: [&str; 7] =
    ["string", "bitmap", "hash", "list", "set", "sortedset", "stream"];

/// The commands for these types that were added after Redis 7.0 (the tests' reference server),
/// grouped by `[major, minor]` version.
const COMMANDS_BY_VERSION: [([u8; 2], &str); 5] = [
    ([7, 2], ""),
    ([7, 4], "hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl"),
    ([8, 0], "hgetdel hgetex hsetex"),
    ([8, 2], "xackdel xdelex"),
    ([8, 4], "delex digest msetex"),
];

#[test]
#[ignore = "needs redis-server"]
fn all_data_type_commands_of_announced_version_are_implemented() {
    let [_, major, minor, patch] = REDIS_VERSION_NUMBER.to_be_bytes();
    assert_eq!(REDIS_VERSION, format!("{major}.{minor}.{patch}"));
    assert!(
        COMMANDS_BY_VERSION.iter().any(|(version, _)| *version == [major, minor]),
        "add the announced version to COMMANDS_BY_VERSION"
    );
    let commands_where = |compare: fn(&[u8; 2], &[u8; 2]) -> bool| -> Vec<String> {
        let lists =
            COMMANDS_BY_VERSION.iter().filter(|(version, _)| compare(version, &[major, minor]));
        lists.flat_map(|(_, names)| names.split_whitespace()).map(str::to_owned).collect()
    };
    let mut required_commands = commands_where(PartialOrd::le);
    // The installed Redis may be newer than the announced version.
    let newer_commands = commands_where(PartialOrd::gt);
    let mut harness = RedisHarness::start();
    for category in TYPE_CATEGORIES {
        let RespValue::Aggregate(_, names) = harness.call_redis(&["ACL", "CAT", category]) else {
            panic!("Redis has no category {category}");
        };
        for name in names {
            let RespValue::Scalar(_, name) = name else {
                panic!("expected a command name, got {name:?}")
            };
            let command = name.split('|').next().unwrap().to_owned();
            required_commands.extend((!newer_commands.contains(&command)).then_some(command));
        }
    }
    assert!(required_commands.len() > 100, "{required_commands:?}");
    required_commands.retain(|name| find_command(name.as_bytes()).is_none());
    assert_eq!(required_commands, [""; 0]);
}
