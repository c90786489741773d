//! Tests of the plan for recovering from a lost majority. The plan's *base* is the survivor whose
//! log the others adopt. In the file formats, `seats` are members and `standing` is a member's
//! role.

use base64::prelude::{BASE64_STANDARD, Engine};
use raft_model::{Lineage, Provenance};
use serde_json::{Value, json};

use super::super::display::describe_consequences;
use super::*;

/// Returns voter records whose incarnations match those of `new_survivor`.
fn voters(ids: &[u16]) -> Value {
    ids.iter().map(|id| member_json(*id, "voter")).collect()
}

fn member_json(id: u16, role: &str) -> Value {
    let incarnation = hex_id(id);
    let address = format!("10.0.0.{id}:3111");
    json!({"id": id, "incarnation": incarnation, "standing": role, "address": address})
}

fn hex_id(id: u16) -> String {
    format!("{id:032x}")
}

/// Returns a survivor whose log has one entry per element of `terms`, starting at index 1.
fn new_survivor(node: u16, terms: &[u64], members: &Value) -> Survivor {
    let mut runs: Vec<Value> = Vec::new();
    for (i, term) in terms.iter().enumerate() {
        if i == 0 || terms[i - 1] != *term {
            runs.push(json!({"term": term, "first": i + 1}));
        }
    }
    let last = json!({"term": terms.last(), "index": terms.len()});
    let survivor = json!({
        "v": 1, "node": node, "incarnation": hex_id(node), "cluster": hex_id(7), "epoch": 1,
        "boot": 3, "term": terms.last(), "voted_for": null,
        "base": {"term": 0, "index": 0}, "terms": runs, "last": last,
        "last_time_nanoseconds": 1000, "snapshots": [], "torn_bytes": 0,
        "configuration_index": 1, "seats": members,
    });
    serde_json::from_value(survivor).unwrap()
}

/// Makes `survivor` know, since `commit_term`, that its entry at `index` is committed.
fn with_commit(survivor: Survivor, index: u64, commit_term: u64) -> Survivor {
    let term_starts = survivor.terms.iter().map(|run| LogId::new(Term(run.term), Index(run.first)));
    let mut provenance = Provenance::default();
    provenance.record_terms(&Lineage::from_log(term_starts, Index(survivor.last.index)));
    provenance.committed = LogId::new(Term(survivor.term_at(index).unwrap()), Index(index));
    provenance.commit_term = Some(Term(commit_term));
    let lineage = BASE64_STANDARD.encode(provenance.lineage(survivor.last.into()).to_bytes());
    Survivor { lineage, term: commit_term, ..survivor }
}

fn plan_error(survivors: &[Survivor], keep: &[u16]) -> CliError {
    build_plan(survivors, keep).unwrap_err()
}

#[test]
fn base_is_survivor_with_most_up_to_date_log() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let longer_log = new_survivor(1, &[0, 1, 1, 1, 1], &five_voters);
    let newer_log = new_survivor(4, &[0, 1, 1, 3], &five_voters);
    for survivors in
        [[longer_log.clone(), newer_log.clone()], [newer_log.clone(), longer_log.clone()]]
    {
        let plan = build_plan(&survivors, &[]).unwrap();
        assert_eq!((plan.base, plan.last), (4, LogPosition { term: 3, index: 4 }));
        assert_eq!((plan.epoch_before, plan.epoch, plan.term), (1, 2, 4));
        let replaced: Vec<_> = plan.survivors.iter().map(RetainedNode::replaced_range).collect();
        assert_eq!(replaced, [Some((4, 5)), None]);
        assert_eq!(plan.survivors[0].entries_behind(&plan), 1);
        let removed_ids: Vec<u16> = plan.given_up.iter().map(|member| member.id).collect();
        assert_eq!(removed_ids, [2, 3, 5]);
        assert_eq!(
            plan,
            build_plan(&[longer_log.clone(), newer_log.clone()], &[]).unwrap(),
            "input order must not matter"
        );
    }
}

#[test]
fn committed_is_the_highest_commit_index_of_any_survivor() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let base = with_commit(new_survivor(1, &[0, 1, 1, 1, 1], &five_voters), 2, 1);
    let other = with_commit(new_survivor(2, &[0, 1, 1, 1], &five_voters), 4, 1);
    assert_eq!(build_plan(std::slice::from_ref(&base), &[]).unwrap().committed, 2);
    let plan = build_plan(&[base, other], &[1]).unwrap();
    assert_eq!(plan.committed, 4);
    let text = describe_consequences(&plan).concat();
    assert!(text.contains("entries 5..5 may or may not"), "{text}");
}

/// Figure 8 of the Raft paper: the leader of term 4 has committed an entry of term 2, and node 1
/// has the entries of a leader that was deposed in between.
#[test]
fn base_has_the_committed_entries_even_if_another_log_ends_in_a_later_term() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let uninformed = new_survivor(2, &[0, 1, 2, 2], &five_voters);
    let snapshots = vec![LogPosition { term: 2, index: 4 }];
    for informed in [with_commit(uninformed.clone(), 4, 4), Survivor { snapshots, ..uninformed }] {
        for stale_terms in [&[0, 1, 3][..], &[0, 1, 3, 3, 3]] {
            let stale = with_commit(new_survivor(1, stale_terms, &five_voters), 2, 3);
            let survivors = [stale, informed.clone()];
            let plan = build_plan(&survivors, &[]).unwrap();
            assert_eq!((plan.base, plan.committed), (2, 4));
            assert_eq!(plan.survivors[0].replaced_range(), Some((3, stale_terms.len() as u64)));
            assert_eq!(RecoveryPlan::parse(&to_json_bytes(&plan)), Some(plan));
            assert_eq!(plan_error(&survivors, &[1]).code(), ErrorCode::NoPlan);
        }
    }
}

#[test]
fn replaced_entries_are_called_uncommitted_only_if_no_majority_was_lost() {
    for (ids, expected) in [
        (&[1, 2, 3, 4][..], "they were never committed"),
        (&[1, 2, 3, 4, 5], "the lost nodes may have committed them"),
    ] {
        let members = voters(ids);
        let survivors = [new_survivor(1, &[0, 2], &members), new_survivor(2, &[0, 3], &members)];
        let text = describe_consequences(&build_plan(&survivors, &[]).unwrap()).concat();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn new_term_exceeds_all_known_terms() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let high_term_node = Survivor { term: 9, ..new_survivor(2, &[0, 1], &five_voters) };
    assert_eq!(
        build_plan(&[new_survivor(1, &[0, 1, 1], &five_voters), high_term_node], &[]).unwrap().term,
        10
    );
}

#[test]
fn data_loss_is_possible_only_if_lost_nodes_were_a_majority() {
    let three_voters = voters(&[1, 2, 3]);
    assert!(build_plan(&[new_survivor(1, &[0, 1], &three_voters)], &[]).unwrap().may_lose);
    let four_voters = voters(&[1, 2, 3, 4]);
    let two_survivors =
        [new_survivor(1, &[0, 1], &four_voters), new_survivor(2, &[0, 1], &four_voters)];
    assert!(
        !build_plan(&two_survivors, &[]).unwrap().may_lose,
        "the 2 lost voters of 4 weren't a quorum"
    );
    // Node 2 knows of a membership change from {1, 2, 3} to {1, 2, 4, 5, 6} that may have been
    // committed.
    let old_voters = [("voter", 1), ("voter", 2), ("outgoing", 3)];
    let new_voters = [("incoming", 4), ("incoming", 5), ("incoming", 6)];
    let joint = old_voters.iter().chain(&new_voters).map(|(role, id)| member_json(*id, role));
    let joint: Value = joint.collect();
    let survivors = [new_survivor(1, &[0, 1], &joint), new_survivor(2, &[0, 1, 1], &joint)];
    assert!(build_plan(&survivors, &[]).unwrap().may_lose);
}

#[test]
fn surviving_majority_needs_no_recovery_but_learners_do_not_count() {
    let three_voters = voters(&[1, 2, 3]);
    let survivors =
        [new_survivor(1, &[0, 1], &three_voters), new_survivor(2, &[0, 1], &three_voters)];
    let error = plan_error(&survivors, &[]);
    assert_eq!(error.code(), ErrorCode::NotLost);
    assert_eq!(plan_error(&survivors, &[1]).code(), ErrorCode::NotLost, "--keep must not matter");
    let with_learners =
        json!([member_json(1, "voter"), member_json(2, "learner"), member_json(3, "learner")]);
    let plan = build_plan(
        &[new_survivor(2, &[0, 1], &with_learners), new_survivor(3, &[0, 1], &with_learners)],
        &[],
    )
    .unwrap();
    assert!(plan.seats.iter().all(|member| member.standing == "voter"));
}

#[test]
fn keep_list_must_include_most_up_to_date_survivor() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let survivors =
        [new_survivor(1, &[0, 1, 1], &five_voters), new_survivor(2, &[0, 1], &five_voters)];
    let plan = build_plan(&survivors, &[1]).unwrap();
    assert_eq!((plan.seats.len(), plan.left_out), (1, vec![2]));
    assert_eq!(plan.given_up.len(), 4);
    let error = plan_error(&survivors, &[2]);
    assert_eq!(error.code(), ErrorCode::NoPlan);
    assert!(error.to_json().contains("node 1 has the most up-to-date log"), "{}", error.to_json());
    assert_eq!(plan_error(&survivors, &[1, 3]).code(), ErrorCode::Usage);
    // If both logs are equal, either node may continue alone.
    let equal_logs =
        [new_survivor(1, &[0, 1], &five_voters), new_survivor(2, &[0, 1], &five_voters)];
    assert_eq!(build_plan(&equal_logs, &[]).unwrap().base, 1);
    assert_eq!(build_plan(&equal_logs, &[2]).unwrap().base, 2);
}

#[test]
fn inconsistent_survivors_are_rejected() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let node1 = new_survivor(1, &[0, 1, 1], &five_voters);
    let node2 = new_survivor(2, &[0, 1], &five_voters);
    assert_eq!(plan_error(&[node1.clone(), node1.clone()], &[]).code(), ErrorCode::Usage);
    let other_cluster = Survivor { cluster: hex_id(8), ..node2.clone() };
    assert_eq!(plan_error(&[node1.clone(), other_cluster], &[]).code(), ErrorCode::NoPlan);
    let later_epoch = Survivor { epoch: 2, ..node2.clone() };
    let error = plan_error(&[node1.clone(), later_epoch], &[]);
    assert!(error.to_json().contains("recovery-<epoch>.json"), "{}", error.to_json());
    let conflicting_snapshot =
        Survivor { snapshots: vec![LogPosition { term: 0, index: 2 }], ..node2 };
    let error = plan_error(&[node1, conflicting_snapshot], &[]);
    assert!(error.to_json().contains("contradicts"), "{}", error.to_json());
}

#[test]
fn followers_must_not_form_quorum_without_base() {
    let new_voters = voters(&[1, 2, 3, 4, 5, 6, 7]);
    let node1 = new_survivor(1, &[0, 1, 1], &new_voters);
    // Nodes 2 and 3 know only the configuration {2, 3, 9}.
    let old_voters = voters(&[2, 3, 9]);
    let node2 = new_survivor(2, &[0, 1], &old_voters);
    let node3 = new_survivor(3, &[0, 1], &old_voters);
    let error = plan_error(&[node1.clone(), node2.clone(), node3.clone()], &[]);
    assert_eq!(error.code(), ErrorCode::NoPlan);
    assert!(error.to_json().contains("leave node 2 out"), "{}", error.to_json());
    build_plan(&[node1.clone(), node2.clone()], &[]).unwrap();
    build_plan(&[node1, node2, node3], &[1, 2]).unwrap();
}

#[test]
fn survivor_behind_compacted_log_needs_snapshot() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let compacted = Survivor {
        base: LogPosition { term: 1, index: 4 },
        terms: vec![survivor::TermRunRecord { term: 1, first: 5 }],
        snapshots: [5, 4].map(|index| LogPosition { term: 1, index }).into(),
        ..new_survivor(1, &[0, 1, 1, 1, 1, 1], &five_voters)
    };
    let plan =
        build_plan(&[compacted.clone(), new_survivor(2, &[0, 1, 1], &five_voters)], &[]).unwrap();
    assert_eq!((plan.committed, plan.survivors[1].common), (5, None));
    let plan = build_plan(&[compacted, new_survivor(2, &[0, 1, 1, 1], &five_voters)], &[]).unwrap();
    assert_eq!(plan.survivors[1].common, Some(4));
}

#[test]
fn last_common_index_matches_linear_scan() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    // Generate logs that share a prefix of varying length, and then continue in various terms.
    let mut logs = Vec::new();
    for prefix_len in 1..6 {
        for (term, suffix_len) in [(2, 0), (2, 3), (3, 1), (3, 4), (5, 2)] {
            let terms: Vec<u64> = [0, 1, 1, 1, 2, 2][..prefix_len].to_vec();
            logs.push([terms, vec![term; suffix_len]].concat());
        }
    }
    for left in &logs {
        for right in &logs {
            let is_monotonic = |log: &[u64]| log.windows(2).all(|pair| pair[0] <= pair[1]);
            let common_len = left.iter().zip(right).take_while(|(a, b)| a == b).count();
            let reconverges = left.iter().zip(right).skip(common_len).any(|(a, b)| a == b);
            if reconverges || !is_monotonic(left) || !is_monotonic(right) {
                continue;
            }
            let actual = new_survivor(1, left, &five_voters).last_common_index(&new_survivor(
                2,
                right,
                &five_voters,
            ));
            assert_eq!(actual, Some(common_len as u64), "{left:?} {right:?}");
        }
    }
}

#[test]
fn plan_round_trips_and_any_change_alters_hash() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let plan = build_plan(
        &[new_survivor(1, &[0, 1, 1], &five_voters), new_survivor(2, &[0, 1], &five_voters)],
        &[],
    )
    .unwrap();
    let bytes = to_json_bytes(&plan);
    assert_eq!(RecoveryPlan::parse(&bytes), Some(plan.clone()));
    for offset in 0..bytes.len() - 1 {
        let mut mutated = bytes.clone();
        mutated[offset] ^= 1;
        if let Some(parsed) = RecoveryPlan::parse(&mutated) {
            assert!(parsed.hash() != plan.hash(), "byte {offset}");
        }
        assert_eq!(RecoveryPlan::parse(&bytes[..offset]), None);
    }
}

#[test]
fn plan_with_invalid_field_is_rejected() {
    let five_voters = voters(&[1, 2, 3, 4, 5]);
    let plan = build_plan(
        &[new_survivor(1, &[0, 1, 1], &five_voters), new_survivor(2, &[0, 1], &five_voters)],
        &[],
    )
    .unwrap();
    let valid_json = serde_json::to_value(&plan).unwrap();
    let invalid_fields = [
        ("term", json!(u64::MAX)),
        ("term", json!(1)),
        ("epoch", json!(1)),
        ("base", json!(3)),
        ("cluster", json!("none")),
        ("seats", json!([member_json(1, "voter"), member_json(1, "voter")])),
        ("seats", json!([member_json(1, "king")])),
        ("last", json!({"term": 1, "index": 4})),
        ("v", json!(2)),
    ];
    for (key, value) in invalid_fields {
        let mut mutated = valid_json.clone();
        mutated[key] = value;
        assert_eq!(RecoveryPlan::parse(&serde_json::to_vec(&mutated).unwrap()), None, "{key}");
    }
}
