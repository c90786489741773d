//! Tests of the state hash, and of detecting divergent members at checkpoints.

use raft_model::{Configuration, Incarnation, Member, MemberInfo, MemberRole, NodeId};

use super::*;

#[test]
fn state_hash_matches_golden_values() {
    let hash = |replica: &TestReplica| format!("{:032x}", replica.machine.state_hash());
    assert_eq!(hash(&TestReplica::default()), "9adfb06f94a810282642d6efb827e4e2");
    assert_eq!(hash(&TestReplica::example()), "85231b843d74862312cb12421ba98405");
}

#[test]
fn state_hash_is_independent_of_history() {
    let mut first = TestReplica::default();
    first.put(b"a", b"other");
    first.put(b"b", b"");
    first.put(b"c", b"");
    first.assert_response(Operation::Delete { key: b"b" }, &Response::Deleted { existed: true });
    first.assert_response(Operation::Delete { key: b"c" }, &Response::Deleted { existed: true });
    first.put(b"a", b"one");
    let mut second = TestReplica::default();
    second.put(b"a", b"");
    for _ in 0..4 {
        second.assert_response(
            Operation::Delete { key: b"b" },
            &Response::Deleted { existed: false },
        );
    }
    second.put(b"a", b"one");
    assert_eq!(first.machine.state_hash(), second.machine.state_hash());
    second.put(b"a", b"one");
    first.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_ne!(first.machine.state_hash(), second.machine.state_hash(), "a version differs");
}

#[test]
fn state_hash_covers_sessions_settings_and_feature_level() {
    let id = session("s", 5);
    let header = |seq, lowest_seq| SessionHeader { id, number: seq, lowest: lowest_seq };
    let operation = Operation::Delete { key: b"none" };
    let mut replica = TestReplica::at_time(10 * SECOND);
    let mut hashes = vec![replica.machine.state_hash()];
    let changes: [&dyn Fn(&mut TestReplica); 8] = [
        &|replica| drop(replica.apply_command(&Command::OpenSession { id, timeout: None })),
        &|replica| drop(replica.apply_command(&Command::OpenSession { id, timeout: None })),
        &|replica| {
            drop(replica.apply_command(&Command::Change { session: Some(header(2, 1)), operation }))
        },
        &|replica| {
            drop(replica.apply_command(&Command::Change { session: Some(header(2, 2)), operation }))
        },
        &|replica| drop(replica.apply_command(&Command::CloseSession(id))),
        &|replica| replica.apply_settings(Settings { max_sessions: 7, ..Settings::default() }),
        &|replica| _ = replica.raise_feature_level(1),
        &|replica| {
            replica.time += 3600 * SECOND;
            replica.apply_entry(EntryKind::NOOP, b"").unwrap();
        },
    ];
    for change in changes {
        change(&mut replica);
        hashes.push(replica.machine.state_hash());
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 9);
}

#[test]
fn manual_names_the_release_of_the_newest_feature_level() {
    const COMPATIBILITY_DOC: &str = include_str!("../../../../docs/guide/how-to/upgrade.md");
    let release = FEATURE_LEVEL_SINCE.strip_suffix(".0").unwrap();
    let row = format!("| {FEATURE_LEVEL} | {release} ");
    assert!(COMPATIBILITY_DOC.contains(&row), "the table of feature levels lacks {row:?}");
}

#[test]
fn checkpoint_reports_hash_and_snapshot_flag() {
    let mut replica = TestReplica::default();
    replica.put(b"k", b"v");
    for snapshot in [false, true] {
        let payload = encode_to_vec(|out| Checkpoint { snapshot }.encode(out));
        let (apply_result, response) =
            replica.apply_entry(EntryKind::CHECKPOINT, &payload).unwrap();
        let report = CheckpointReport {
            index: replica.machine.applied().index,
            hash: replica.machine.state_hash(),
        };
        assert_eq!(apply_result, ApplyResult::Point { report, snapshot });
        assert!(response.is_empty());
    }
}

fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
}

fn configuration(roles: &[MemberRole]) -> Configuration {
    let members = (1..).zip(roles).map(|(id, &role)| MemberInfo {
        id: member(id).id,
        incarnation: Some(member(id).incarnation),
        standing: role,
        address: String::new(),
    });
    Configuration::new(members.collect())
}

/// Returns the verdict on each member, numbered from 1, given the hashes that they report at
/// index 10.
fn verdicts(roles: &[MemberRole], reported_hashes: &[Option<u128>]) -> Vec<CheckpointVerdict> {
    let mut detector = DivergenceDetector::default();
    for (id, report) in (1..).zip(reported_hashes) {
        if let Some(hash) = *report {
            detector.record_report(member(id), CheckpointReport { index: Index(10), hash });
        }
    }
    let configuration = configuration(roles);
    (1..=roles.len() as u16)
        .map(|id| detector.verdict(member(id), Index(10), &configuration))
        .collect()
}

#[test]
fn member_that_differs_from_majority_is_detected() {
    use CheckpointVerdict::{Agrees, Disputed, Undecided};
    use MemberRole::{Incoming, Learner, Outgoing, Voter};
    let differs = CheckpointVerdict::Differs { majority: 7 };
    let three_voters = [Voter; 3];
    assert_eq!(verdicts(&three_voters, &[Some(7), None, None]), [Undecided; 3]);
    assert_eq!(verdicts(&three_voters, &[Some(7), Some(7), None]), [Agrees, Agrees, Undecided]);
    assert_eq!(verdicts(&three_voters, &[Some(7), Some(8), None]), [Disputed, Disputed, Undecided]);
    assert_eq!(verdicts(&three_voters, &[Some(7), Some(8), Some(7)]), [Agrees, differs, Agrees]);
    assert_eq!(verdicts(&three_voters, &[Some(7), Some(8), Some(9)]), [Disputed; 3]);
    let reports = [Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&[Voter; 4], &reports), [Disputed; 4], "half isn't a majority");
    let with_learners = [Voter, Voter, Learner, Learner];
    let reports = [Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&with_learners, &reports), [Agrees, Agrees, differs, differs]);
    let joint = [Outgoing, Outgoing, Voter, Incoming, Incoming];
    let reports = [Some(7), Some(7), Some(7), Some(8), Some(8)];
    assert_eq!(verdicts(&joint, &reports), [Disputed; 5], "no majority of the incoming set");
    let reports = [Some(8), Some(7), Some(7), Some(7), None];
    assert_eq!(verdicts(&joint, &reports), [differs, Agrees, Agrees, Agrees, Undecided]);
}

#[test]
fn detector_retains_last_64_reports_per_member() {
    let mut detector = DivergenceDetector::default();
    for index in 1..=100 {
        let report = CheckpointReport { index: Index(index), hash: u128::from(index) };
        detector.record_report(member(1), report);
    }
    assert_eq!(detector.reported_hash(member(1), Index(36)), None);
    assert_eq!(detector.reported_hash(member(1), Index(37)), Some(37));
    detector.record_report(member(1), CheckpointReport { index: Index(50), hash: 0 });
    assert_eq!(
        detector.reported_hash(member(1), Index(50)),
        Some(50),
        "an old report changes nothing"
    );
    detector.remove_member(member(1));
    assert_eq!(detector.reported_hash(member(1), Index(100)), None);
}
