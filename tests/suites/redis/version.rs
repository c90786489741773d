//! Clients choose their commands by the version that the gate announces.

use raft_commands::redis::table::{VERSION, VERSION_NUMBER, find};

use crate::twin::{Resp, Twin};

/// The categories of the commands for the types that the cluster has.
const TYPES: [&str; 7] = ["string", "bitmap", "hash", "list", "set", "sortedset", "stream"];

/// The commands for these types that are newer than the Redis 7.0 of the tests, by the version that has added them.
const ADDED: [([u8; 2], &str); 5] = [
    ([7, 2], ""),
    ([7, 4], "hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl"),
    ([8, 0], "hgetdel hgetex hsetex"),
    ([8, 2], "xackdel xdelex"),
    ([8, 4], "delex digest msetex"),
];

#[test]
#[ignore = "needs redis-server"]
fn the_announced_version_has_no_command_for_our_types_that_we_lack() {
    let [_, major, minor, patch] = VERSION_NUMBER.to_be_bytes();
    assert_eq!(VERSION, format!("{major}.{minor}.{patch}"));
    assert!(ADDED.iter().any(|(version, _)| *version == [major, minor]), "list its commands");
    let added_by = |is_wanted: fn(&[u8; 2], &[u8; 2]) -> bool| -> Vec<String> {
        let lists = ADDED.iter().filter(|(version, _)| is_wanted(version, &[major, minor]));
        lists.flat_map(|(_, names)| names.split_whitespace()).map(str::to_owned).collect()
    };
    let mut promised = added_by(PartialOrd::le);
    // The installed Redis may be a later one.
    let later = added_by(PartialOrd::gt);
    let mut twin = Twin::start();
    for category in TYPES {
        let Resp::List(_, names) = twin.theirs(&["ACL", "CAT", category]) else {
            panic!("Redis has no category {category}");
        };
        for name in names {
            let Resp::Leaf(_, name) = name else { panic!("{name:?} is no name") };
            let command = name.split('|').next().unwrap().to_owned();
            promised.extend((!later.contains(&command)).then_some(command));
        }
    }
    assert!(promised.len() > 100, "{promised:?}");
    promised.retain(|name| find(name.as_bytes()).is_none());
    assert_eq!(promised, [""; 0]);
}
