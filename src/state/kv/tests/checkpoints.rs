//! The state hash, and which members are found to differ.

use raft_model::{Configuration, Incarnation, Member, MemberInfo, MemberRole, NodeId};

use super::*;

#[test]
fn the_hash_of_a_known_state_is_this_number() {
    let hash = |fed: &Fed| format!("{:032x}", fed.machine.state_hash());
    assert_eq!(hash(&Fed::default()), "9adfb06f94a810282642d6efb827e4e2");
    assert_eq!(hash(&Fed::example()), "85231b843d74862312cb12421ba98405");
}

#[test]
fn the_hash_tells_the_state_not_the_way_to_it() {
    let mut straight = Fed::default();
    straight.put(b"a", b"other");
    straight.put(b"b", b"");
    straight.put(b"c", b"");
    straight.change(Operation::Delete { key: b"b" }, &Answer::Deleted { existed: true });
    straight.change(Operation::Delete { key: b"c" }, &Answer::Deleted { existed: true });
    straight.put(b"a", b"one");
    let mut winding = Fed::default();
    winding.put(b"a", b"");
    for _ in 0..4 {
        winding.change(Operation::Delete { key: b"b" }, &Answer::Deleted { existed: false });
    }
    winding.put(b"a", b"one");
    assert_eq!(straight.machine.state_hash(), winding.machine.state_hash());
    winding.put(b"a", b"one");
    straight.entry(EntryKind::NOOP, b"").unwrap();
    assert_ne!(straight.machine.state_hash(), winding.machine.state_hash(), "a version differs");
}

#[test]
fn everything_that_is_state_is_in_the_hash() {
    let id = session("s", 5);
    let part = |number, lowest| SessionPart { id, number, lowest };
    let operation = Operation::Delete { key: b"none" };
    let mut fed = Fed::at(10 * SECOND);
    let mut hashes = vec![fed.machine.state_hash()];
    let changes: [&dyn Fn(&mut Fed); 8] = [
        &|fed| drop(fed.command(&Command::OpenSession { id, timeout: None })),
        &|fed| drop(fed.command(&Command::OpenSession { id, timeout: None })),
        &|fed| drop(fed.command(&Command::Change { session: Some(part(2, 1)), operation })),
        &|fed| drop(fed.command(&Command::Change { session: Some(part(2, 2)), operation })),
        &|fed| drop(fed.command(&Command::CloseSession(id))),
        &|fed| fed.set(Settings { max_sessions: 7, ..Settings::default() }),
        &|fed| _ = fed.raise(1),
        &|fed| {
            fed.time += 3600 * SECOND;
            fed.entry(EntryKind::NOOP, b"").unwrap();
        },
    ];
    for change in changes {
        change(&mut fed);
        hashes.push(fed.machine.state_hash());
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 9);
}

/// A node that doesn't support the level names the version that does. If that version also had the
/// level before, the message would name the version of the node itself.
#[test]
fn the_newest_feature_level_has_a_version_of_its_own() {
    const PAGE: &str = include_str!("../../../../docs/compatibility.md");
    let before = crate::machine::checkpoint::version_of_level(FEATURE_LEVEL - 1);
    assert_ne!(before, FEATURE_LEVEL_SINCE);

    // Until that version is released, the page calls it "next".
    let row = format!("| {FEATURE_LEVEL} | ");
    let release = PAGE.lines().find_map(|line| line.strip_prefix(&row)?.split(' ').next());
    let newest = FEATURE_LEVEL_SINCE.strip_suffix(".0").unwrap();
    let is_released = PAGE.contains(&format!("| {newest} (commit "));
    assert_eq!(release, Some(if is_released { newest } else { "next" }));
}

#[test]
fn a_checkpoint_reports_the_hash_and_says_whether_a_snapshot_is_due() {
    let mut fed = Fed::default();
    fed.put(b"k", b"v");
    for snapshot in [false, true] {
        let payload = written(|out| Checkpoint { snapshot }.encode(out));
        let (applied, answer) = fed.entry(EntryKind::CHECKPOINT, &payload).unwrap();
        let report =
            CheckpointReport { index: fed.machine.applied().index, hash: fed.machine.state_hash() };
        assert_eq!(applied, Applied::Point { report, snapshot });
        assert!(answer.is_empty());
    }
}

fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
}

fn configuration(roles: &[MemberRole]) -> Configuration {
    let members = (1..).zip(roles).map(|(id, &standing)| MemberInfo {
        id: member(id).id,
        incarnation: Some(member(id).incarnation),
        standing,
        address: String::new(),
    });
    Configuration::new(members.collect())
}

/// What the members, numbered from 1, report at index 10, and the verdict on each.
fn verdicts(roles: &[MemberRole], reports: &[Option<u128>]) -> Vec<CheckpointVerdict> {
    let mut keeper = CheckpointKeeper::default();
    for (id, report) in (1..).zip(reports) {
        if let Some(hash) = *report {
            keeper.hear(member(id), CheckpointReport { index: Index(10), hash });
        }
    }
    let configuration = configuration(roles);
    (1..=roles.len() as u16)
        .map(|id| keeper.verdict(member(id), Index(10), &configuration))
        .collect()
}

#[test]
fn who_differs_from_a_majority_is_told_so() {
    use CheckpointVerdict::{Agrees, Disputed, Undecided};
    use MemberRole::{Incoming, Learner, Outgoing, Voter};
    let differs = CheckpointVerdict::Differs { majority: 7 };
    let three = [Voter; 3];
    assert_eq!(verdicts(&three, &[Some(7), None, None]), [Undecided; 3]);
    assert_eq!(verdicts(&three, &[Some(7), Some(7), None]), [Agrees, Agrees, Undecided]);
    assert_eq!(verdicts(&three, &[Some(7), Some(8), None]), [Disputed, Disputed, Undecided]);
    assert_eq!(verdicts(&three, &[Some(7), Some(8), Some(7)]), [Agrees, differs, Agrees]);
    assert_eq!(verdicts(&three, &[Some(7), Some(8), Some(9)]), [Disputed; 3]);
    let reports = [Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&[Voter; 4], &reports), [Disputed; 4], "half is no majority");
    let learner = [Voter, Voter, Learner, Learner];
    let reports = [Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&learner, &reports), [Agrees, Agrees, differs, differs]);
    let joint = [Outgoing, Outgoing, Voter, Incoming, Incoming];
    let reports = [Some(7), Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&joint, &reports), [Disputed; 5], "no majority of the incoming set");
    let reports = [Some(8), Some(7), Some(7), Some(7), None];
    assert_eq!(verdicts(&joint, &reports), [differs, Agrees, Agrees, Agrees, Undecided]);
}

#[test]
fn the_keeper_holds_the_last_64_checkpoints_of_each_member() {
    let mut keeper = CheckpointKeeper::default();
    for index in 1..=100 {
        let report = CheckpointReport { index: Index(index), hash: u128::from(index) };
        keeper.hear(member(1), report);
    }
    assert_eq!(keeper.report(member(1), Index(36)), None);
    assert_eq!(keeper.report(member(1), Index(37)), Some(37));
    keeper.hear(member(1), CheckpointReport { index: Index(50), hash: 0 });
    assert_eq!(keeper.report(member(1), Index(50)), Some(50), "an old report changes nothing");
    keeper.forget(member(1));
    assert_eq!(keeper.report(member(1), Index(100)), None);
}
