//! Tests which node bootstraps, which node waits to be added, and which of two competing bootstrap
//! entries yields.

mod interleavings;

use raft_model::Index;

use super::*;

fn id(node_id: u16) -> NodeId {
    NodeId::new(node_id).unwrap()
}

fn member(node_id: u16) -> Member {
    Member { id: id(node_id), incarnation: Incarnation(100 + u128::from(node_id)) }
}

fn plan(node_count: u16, quorum_suffices: bool) -> BootstrapPlan {
    let initial_member = |node_id| InitialMember {
        id: id(node_id),
        address: format!("host{node_id}:3111"),
        is_voter: true,
    };
    BootstrapPlan {
        cluster_name: "raft".to_owned(),
        cluster_id: None,
        initial_members: (1..=node_count).map(initial_member).collect(),
        quorum_suffices,
        quorum_needs_form_flag: true,
        join_only: false,
        hold: None,
        settings: vec![7],
        restore_snapshot: None,
    }
}

fn bootstrapper(local_id: u16, node_count: u16, quorum_suffices: bool) -> Bootstrapper {
    Bootstrapper::new(member(local_id), plan(node_count, quorum_suffices), Time::ZERO)
}

/// Tries to bootstrap `millis` after startup, with 77 as the random cluster id.
fn try_bootstrap_at(bootstrapper: &Bootstrapper, millis: u64) -> Option<Bootstrap> {
    let now = Time::ZERO + Duration::from_millis(millis);
    bootstrapper.try_bootstrap(now, LogTime(5), 77).map(|offer| offer.bootstrap().clone())
}

#[test]
fn lowest_voter_bootstraps_when_all_nodes_are_up() {
    let mut bootstrapper = bootstrapper(1, 3, false);
    bootstrapper.on_connected(member(2), false, Time::ZERO);
    assert!(try_bootstrap_at(&bootstrapper, 60_000).is_none(), "node 3 is down");
    bootstrapper.on_connected(member(3), false, Time::ZERO);
    let bootstrap = try_bootstrap_at(&bootstrapper, 0).expect("all nodes are up");
    assert_eq!((bootstrap.cluster, bootstrap.founder), (ClusterId(77), id(1)));
    let members = bootstrap.configuration.members();
    assert!(members.iter().all(|info| info.identity() == Some(member(info.id.number()))));
}

#[test]
fn higher_voter_does_not_bootstrap() {
    let mut bootstrapper = bootstrapper(2, 3, false);
    bootstrapper.on_connected(member(1), false, Time::ZERO);
    bootstrapper.on_connected(member(3), false, Time::ZERO);
    assert!(try_bootstrap_at(&bootstrapper, 60_000).is_none());
}

#[test]
fn no_node_bootstraps_while_a_member_of_a_cluster_is_connected() {
    for quorum_suffices in [false, true] {
        let mut bootstrapper = bootstrapper(1, 3, quorum_suffices);
        bootstrapper.on_connected(member(2), true, Time::ZERO);
        bootstrapper.on_connected(member(3), false, Time::ZERO);
        assert!(try_bootstrap_at(&bootstrapper, 60_000).is_none());
    }
}

#[test]
fn quorum_bootstrap_leaves_vacancies_for_absent_nodes() {
    let mut bootstrapper = bootstrapper(2, 3, true);
    assert!(try_bootstrap_at(&bootstrapper, 60_000).is_none(), "one of three is not a quorum");
    bootstrapper.on_connected(member(3), false, Time::ZERO);
    assert!(try_bootstrap_at(&bootstrapper, 999).is_none(), "more nodes may still connect");
    assert_eq!(bootstrapper.deadline(), Some(Time::ZERO + SETTLE_DELAY));
    let bootstrap = try_bootstrap_at(&bootstrapper, 1000).expect("a quorum is up");
    let identities: Vec<_> =
        bootstrap.configuration.members().iter().map(MemberInfo::identity).collect();
    assert_eq!(identities, [None, Some(member(2)), Some(member(3))]);
}

#[test]
fn single_node_bootstraps_immediately() {
    assert!(try_bootstrap_at(&bootstrapper(1, 1, false), 0).is_some());
}

#[test]
fn missing_nodes_are_reported_with_reasons() {
    let mut bootstrapper = bootstrapper(1, 3, false);
    bootstrapper.on_connected(member(2), false, Time::ZERO);
    bootstrapper.on_unavailable(id(2), "connection refused".to_owned(), Time::ZERO);
    let missing: Vec<_> =
        bootstrapper.missing_nodes().into_iter().map(|node| (node.id, node.why)).collect();
    let expected =
        [(id(2), "connection refused".to_owned()), (id(3), "not reached yet".to_owned())];
    assert_eq!(missing, expected);
}

#[test]
fn both_nodes_of_a_quorum_report_which_needs_the_form_flag() {
    let (mut lower, mut higher) = (bootstrapper(1, 3, false), bootstrapper(2, 3, true));
    lower.on_connected(member(2), false, Time::ZERO);
    higher.on_connected(member(1), false, Time::ZERO);
    for waiting_node in [lower, higher] {
        let missing = waiting_node.missing_nodes();
        assert!(missing.iter().any(|node| node.id == id(1) && node.why.contains("--form")));
    }
}

#[test]
fn form_flag_is_not_suggested_with_a_fixed_cluster_id() {
    let plan = BootstrapPlan { cluster_id: Some(ClusterId(4)), ..plan(3, false) };
    let mut founder = Bootstrapper::new(member(1), plan, Time::ZERO);
    founder.on_connected(member(2), false, Time::ZERO);
    let awaited: Vec<_> = founder.missing_nodes().iter().map(|node| node.id).collect();
    assert_eq!(awaited, [id(3)]);
}

#[test]
fn offer_is_accepted_if_it_matches_the_config() {
    let mut founder = bootstrapper(1, 3, true);
    founder.on_connected(member(2), false, Time::ZERO);
    let offer = try_bootstrap_at(&founder, 1000).unwrap();
    assert_eq!(bootstrapper(2, 3, false).check_offer(&offer), Ok(()));
    assert_eq!(bootstrapper(3, 3, false).check_offer(&offer), Ok(()), "the node has a vacancy");
    let added = Bootstrapper::new(member(4), plan(4, false), Time::ZERO);
    assert_eq!(added.check_offer(&offer), Ok(()), "a member added after the bootstrap");
    let renamed = BootstrapPlan { cluster_name: "other".to_owned(), ..plan(3, false) };
    let renamed = Bootstrapper::new(member(2), renamed, Time::ZERO);
    assert!(renamed.check_offer(&offer).unwrap_err().contains("other"));
    let pinned = BootstrapPlan { cluster_id: Some(ClusterId(4)), ..plan(3, false) };
    let pinned = Bootstrapper::new(member(2), pinned, Time::ZERO);
    assert!(pinned.check_offer(&offer).unwrap_err().contains("ClusterId"));
}

#[test]
fn cluster_switch_requires_initial_member_or_decided_cluster() {
    let offer = three_voter_bootstrap(1, 50);
    let wiped = Member { incarnation: Incarnation(9), ..member(2) };
    let check_switch = |local_member, node_count, is_decided| {
        check_cluster_switch(local_member, &plan(node_count, false), &offer, is_decided)
    };
    assert_eq!(check_switch(member(2), 3, false), Ok(()));
    assert!(check_switch(wiped, 3, false).unwrap_err().contains("different data directory"));
    assert!(check_switch(member(4), 4, false).unwrap_err().contains("isn't a member"));
    assert_eq!(check_switch(wiped, 3, true), Ok(()));
    assert_eq!(check_switch(member(4), 4, true), Ok(()));
    let other_plan = BootstrapPlan { cluster_name: "other".to_owned(), ..plan(3, false) };
    assert!(check_cluster_switch(wiped, &other_plan, &offer, true).unwrap_err().contains("other"));
}

#[test]
fn joining_node_never_bootstraps_and_reports_rejections() {
    for quorum_suffices in [false, true] {
        let plan = BootstrapPlan { join_only: true, ..plan(3, quorum_suffices) };
        let mut joining = Bootstrapper::new(member(1), plan, Time::ZERO);
        joining.on_connected(member(2), false, Time::ZERO);
        joining.on_unavailable(id(3), "node 1 is no member".to_owned(), Time::ZERO);
        assert!(try_bootstrap_at(&joining, 60_000).is_none());
        joining.on_connected(member(3), false, Time::ZERO);
        assert!(try_bootstrap_at(&joining, 60_000).is_none(), "even if all nodes are up and empty");
        assert_eq!(joining.deadline(), None);
        joining.on_unavailable(id(3), "node 1 is no member".to_owned(), Time::ZERO);
        let missing = joining.missing_nodes();
        assert_eq!((missing.len(), missing[0].id), (1, id(3)));
    }
}

#[test]
fn node_on_hold_bootstraps_only_on_request_and_with_all_nodes() {
    let on_hold = |node_count| {
        let plan = BootstrapPlan { hold: Some("mount it".to_owned()), ..plan(node_count, true) };
        Bootstrapper::new(member(1), plan, Time::ZERO)
    };
    let mut alone = on_hold(1);
    assert!(try_bootstrap_at(&alone, 60_000).is_none());
    assert_eq!((alone.deadline(), alone.missing_nodes()[0].why.as_str()), (None, "mount it"));
    alone.release_hold();
    assert!(try_bootstrap_at(&alone, 60_000).is_some());

    let mut founder = on_hold(3);
    founder.release_hold();
    founder.on_connected(member(2), false, Time::ZERO);
    assert!(try_bootstrap_at(&founder, 60_000).is_none(), "even with --form");
    founder.on_connected(member(3), false, Time::ZERO);
    assert!(try_bootstrap_at(&founder, 60_000).is_some());
}

#[test]
fn rejection_reason_survives_inbound_reconnects() {
    let mut joining = Bootstrapper::new(
        member(3),
        BootstrapPlan { join_only: true, ..plan(3, false) },
        Time::ZERO,
    );
    let reason = |node: &Bootstrapper| node.missing_nodes().first().map(|node| node.why.clone());
    joining.on_connected(member(2), false, Time::ZERO);
    joining.on_unavailable(id(1), "the other node refuses this one".to_owned(), Time::ZERO);
    assert!(!joining.has_lost_data());
    joining.on_rejected(id(1), HelloRejection::WIPED, "run `members replace`");
    assert!(joining.has_lost_data());
    assert_eq!(reason(&joining).unwrap(), "run `members replace`");
    joining.on_connected(member(1), true, Time::ZERO);
    assert_eq!(reason(&joining).unwrap(), "run `members replace`");
    joining.on_unavailable(
        id(1),
        "the other side has closed the connection".to_owned(),
        Time::ZERO,
    );
    assert_eq!(reason(&joining).unwrap(), "run `members replace`");
    joining.on_connected(member(1), true, Time::ZERO);
    joining.on_offer(id(1));
    joining.on_unavailable(id(1), "another ClusterId".to_owned(), Time::ZERO);
    assert_eq!(reason(&joining).unwrap(), "another ClusterId");
    joining.on_rejected(id(1), HelloRejection::WIPED, "run `members replace`");
    joining.on_unavailable(id(1), "connection refused".to_owned(), Time::ZERO);
    assert_eq!(reason(&joining).unwrap(), "connection refused");
    assert!(!joining.has_lost_data());
}

#[test]
fn all_nodes_hint_at_founder_started_with_join() {
    let join_plan = BootstrapPlan { join_only: true, ..plan(3, false) };
    let mut founder = Bootstrapper::new(member(1), join_plan, Time::ZERO);
    let mut peer = bootstrapper(2, 3, false);
    let missing = |node: &Bootstrapper| -> Vec<_> {
        node.missing_nodes().into_iter().map(|node| (node.id, node.why)).collect()
    };
    for (node, first_peer) in [(&mut founder, 2), (&mut peer, 1)] {
        node.on_connected(member(first_peer), false, Time::ZERO);
        assert_eq!(missing(node), [(id(3), "not reached yet".to_owned())]);
        node.on_connected(member(3), false, Time::ZERO);
        let missing = missing(node);
        assert_eq!((missing.len(), missing[0].0), (1, id(1)));
        assert!(missing[0].1.contains("started with --join"), "{missing:?}");
        // A peer that is already in a cluster may add this node.
        node.on_connected(member(3), true, Time::ZERO);
        assert!(node.missing_nodes().is_empty());
    }
}

#[test]
fn initial_members_must_restore_the_same_snapshot() {
    let snapshot = |hash| SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9, hash };
    let restoring_node = |local_id, restore_snapshot| {
        let plan = BootstrapPlan { restore_snapshot, ..plan(2, false) };
        Bootstrapper::new(member(local_id), plan, Time::ZERO)
    };
    let mut founder = restoring_node(1, Some(snapshot(1)));
    founder.on_connected(member(2), false, Time::ZERO);
    let restored = try_bootstrap_at(&founder, 0).expect("all nodes are up");
    assert_eq!(restored.restored, Some(snapshot(1)));
    assert_eq!(restoring_node(2, Some(snapshot(1))).check_offer(&restored), Ok(()));
    let missing_error = restoring_node(2, None).check_offer(&restored).unwrap_err();
    assert!(missing_error.contains("start this node with --restore"), "{missing_error}");
    let mismatch_error = restoring_node(2, Some(snapshot(2))).check_offer(&restored).unwrap_err();
    assert!(mismatch_error.contains("start all nodes with the same file"), "{mismatch_error}");
    let mut founder = restoring_node(1, None);
    founder.on_connected(member(2), false, Time::ZERO);
    let empty = try_bootstrap_at(&founder, 0).expect("all nodes are up");
    let unexpected_error = restoring_node(2, Some(snapshot(1))).check_offer(&empty).unwrap_err();
    assert!(unexpected_error.contains("wasn't restored"), "{unexpected_error}");
}

#[test]
fn restored_bootstrap_neither_yields_nor_wins() {
    let id = SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9, hash: 1 };
    let with_snapshot = |founder, cluster| Bootstrap {
        restored: Some(id),
        ..three_voter_bootstrap(founder, cluster)
    };
    let yields = |local: &Bootstrap, other: &Bootstrap| {
        let local = BootstrapCandidate { bootstrap: local, last_term: Term(0) };
        local.yields_to(&BootstrapCandidate { bootstrap: other, last_term: Term(5) })
    };
    assert!(yields(&three_voter_bootstrap(2, 50), &three_voter_bootstrap(1, 40)));
    assert!(!yields(&with_snapshot(2, 50), &three_voter_bootstrap(1, 40)));
    assert!(!yields(&three_voter_bootstrap(2, 50), &with_snapshot(1, 40)));
    assert!(!yields(&with_snapshot(2, 50), &with_snapshot(1, 40)));
}

fn three_voter_bootstrap(founder: u16, cluster: u128) -> Bootstrap {
    let info = |node_id| MemberInfo {
        id: id(node_id),
        incarnation: Some(member(node_id).incarnation),
        standing: MemberRole::Voter,
        address: String::new(),
    };
    Bootstrap {
        cluster: ClusterId(cluster),
        epoch: FIRST_EPOCH,
        founder: id(founder),
        name: "raft".to_owned(),
        configuration: Configuration::new((1..=3).map(info).collect()),
        settings: Vec::new(),
        restored: None,
    }
}

#[test]
fn bootstrap_yields_to_higher_term_then_lower_founder_then_lower_cluster_id() {
    let local = three_voter_bootstrap(2, 50);
    let yields = |local_term, other: &Bootstrap, other_term| {
        let local = BootstrapCandidate { bootstrap: &local, last_term: Term(local_term) };
        local.yields_to(&BootstrapCandidate { bootstrap: other, last_term: Term(other_term) })
    };
    assert!(yields(0, &three_voter_bootstrap(3, 90), 1));
    assert!(yields(1, &three_voter_bootstrap(3, 90), 2));
    assert!(!yields(2, &three_voter_bootstrap(1, 10), 1));
    assert!(!yields(0, &three_voter_bootstrap(3, 10), 0));
    assert!(yields(0, &three_voter_bootstrap(1, 90), 0));
    assert!(yields(0, &three_voter_bootstrap(2, 40), 0));
    assert!(!yields(0, &three_voter_bootstrap(2, 60), 0));
    assert!(!yields(0, &local, 1), "the same bootstrap");
    let mut two_voters = three_voter_bootstrap(1, 10);
    two_voters.configuration = Configuration::new(two_voters.configuration.members()[..2].to_vec());
    assert!(!yields(0, &two_voters, 9), "the voters differ");
}

#[test]
fn only_log_with_at_most_one_entry_per_term_may_be_undecided() {
    let undecided = |term, index| may_be_undecided(LogId::new(Term(term), Index(index)));
    assert!(undecided(0, 1) && undecided(1, 2) && undecided(7, 2) && undecided(7, 8));
    assert!(!undecided(1, 3) && !undecided(7, 9));
    assert!(undecided(u64::MAX, 2));
}

#[test]
fn learner_neither_bootstraps_nor_blocks_the_lowest_voter() {
    let with_learner = |local_id| {
        let mut plan = plan(4, true);
        plan.initial_members[0].is_voter = false;
        Bootstrapper::new(member(local_id), plan, Time::ZERO)
    };
    let (mut learner, mut voter) = (with_learner(1), with_learner(2));
    for peer in 2..=4 {
        learner.on_connected(member(peer), false, Time::ZERO);
    }
    assert!(try_bootstrap_at(&learner, 60_000).is_none());
    voter.on_connected(member(1), false, Time::ZERO);
    assert!(try_bootstrap_at(&voter, 60_000).is_none(), "the learner doesn't count");
    voter.on_connected(member(3), false, Time::ZERO);
    let bootstrap = try_bootstrap_at(&voter, 1000).expect("two of three voters are up");
    assert_eq!(bootstrap.founder, id(2));
}

/// The configuration of a five-node cluster that was bootstrapped with only nodes `1..=nodes_up`.
fn config_bootstrapped_by(nodes_up: u16) -> Configuration {
    let mut bootstrapper = bootstrapper(1, 5, true);
    for peer in 2..=nodes_up {
        bootstrapper.on_connected(member(peer), false, Time::ZERO);
    }
    try_bootstrap_at(&bootstrapper, 1000).expect("a quorum is up").configuration
}

#[test]
fn absent_voters_warning_states_remaining_fault_tolerance() {
    assert_eq!(absent_voters_warning(&config_bootstrapped_by(5)), None);
    assert_eq!(
        absent_voters_warning(&config_bootstrapped_by(4)).as_deref(),
        Some(
            "the cluster forms without node 5: until all have joined, if more than 1 of the other \
             voters go down, the cluster stops"
        )
    );
    assert_eq!(
        absent_voters_warning(&config_bootstrapped_by(3)).as_deref(),
        Some(
            "the cluster forms without nodes 4 and 5: until all have joined, if any other voter \
             goes down, the cluster stops"
        )
    );
}

#[test]
fn missing_votes_are_reported_when_vacancies_prevent_an_election() {
    let describe = |voters_at_bootstrap, up_ids: &[u16]| {
        let is_up = |node: Member| up_ids.contains(&node.id.number());
        describe_missing_votes(&config_bootstrapped_by(voters_at_bootstrap), is_up)
    };
    assert_eq!(describe(5, &[1, 2]), None, "that is an ordinary loss of the majority");
    assert_eq!(describe(3, &[1, 2, 3]), None);
    let text = describe(3, &[1, 2, 4, 5]).expect("3 of 5 votes are needed");
    assert!(text.contains("that takes 3 of 5 votes, and"), "{text}");
    assert!(text.contains("(nodes 4 and 5). To continue, start node 3. If"), "{text}");
    let text = describe(4, &[1, 2, 5]).expect("3 of 5 votes are needed");
    assert!(text.contains("To continue, start 1 of nodes 3 and 4. If"), "{text}");
}

#[test]
fn bootstrap_records_feature_level_that_all_members_support() {
    let mut bootstrapper = bootstrapper(1, 3, false);
    for (node_id, level) in [(1, 15), (2, 15), (3, 14)] {
        bootstrapper.record_feature_level(member(node_id), level);
    }
    bootstrapper.on_connected(member(2), false, Time::ZERO);
    bootstrapper.on_connected(member(3), false, Time::ZERO);
    let bootstrap = try_bootstrap_at(&bootstrapper, 0).expect("all nodes are up");
    // The plan's settings are `[7]`, and the level follows as a little-endian u32.
    assert_eq!(bootstrap.settings, [7, 14, 0, 0, 0]);
}
