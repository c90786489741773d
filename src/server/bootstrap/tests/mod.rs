//! Which node bootstraps, which one waits to be added, and which of two bootstrap entries gives
//! way.

mod orders;

use raft_model::Index;

use super::*;

fn id(number: u16) -> NodeId {
    NodeId::new(number).unwrap()
}

fn member(number: u16) -> Member {
    Member { id: id(number), incarnation: Incarnation(100 + u128::from(number)) }
}

fn plan(nodes: u16, quorum_is_enough: bool) -> Plan {
    let initial = |number| InitialMember {
        id: id(number),
        address: format!("host{number}:3111"),
        votes: true,
    };
    Plan {
        cluster_name: "raft".to_owned(),
        cluster: None,
        initial_members: (1..=nodes).map(initial).collect(),
        quorum_is_enough,
        joins: false,
        settings: vec![7],
        restores: None,
    }
}

fn forming(me: u16, nodes: u16, quorum_is_enough: bool) -> Forming {
    Forming::new(member(me), plan(nodes, quorum_is_enough), Time::ZERO)
}

fn bootstraps(forming: &Forming, milliseconds: u64) -> Option<Bootstrap> {
    let now = Time::ZERO + Duration::from_millis(milliseconds);
    forming.found(now, LogTime(5), 77).map(|offer| offer.bootstrap().clone())
}

#[test]
fn the_lowest_bootstraps_when_all_are_there() {
    let mut forming = forming(1, 3, false);
    forming.connected(member(2), false, Time::ZERO);
    assert!(bootstraps(&forming, 60_000).is_none(), "node 3 isn't there");
    forming.connected(member(3), false, Time::ZERO);
    let bootstrap = bootstraps(&forming, 0).expect("all are there");
    assert_eq!((bootstrap.cluster, bootstrap.founder), (ClusterId(77), id(1)));
    let members = bootstrap.configuration.members();
    assert!(members.iter().all(|info| info.identity() == Some(member(info.id.number()))));
}

#[test]
fn no_other_bootstraps() {
    let mut forming = forming(2, 3, false);
    forming.connected(member(1), false, Time::ZERO);
    forming.connected(member(3), false, Time::ZERO);
    assert!(bootstraps(&forming, 60_000).is_none());
}

#[test]
fn no_node_bootstraps_while_a_member_of_a_cluster_is_connected() {
    for quorum_is_enough in [false, true] {
        let mut forming = forming(1, 3, quorum_is_enough);
        forming.connected(member(2), true, Time::ZERO);
        forming.connected(member(3), false, Time::ZERO);
        assert!(bootstraps(&forming, 60_000).is_none());
    }
}

#[test]
fn a_quorum_is_enough_when_it_was_asked_for_and_leaves_vacancies_for_the_absent() {
    let mut forming = forming(2, 3, true);
    assert!(bootstraps(&forming, 60_000).is_none(), "one of three is no quorum");
    forming.connected(member(3), false, Time::ZERO);
    assert!(bootstraps(&forming, 999).is_none(), "others may be about to come");
    assert_eq!(forming.deadline(), Some(Time::ZERO + SETTLING));
    let bootstrap = bootstraps(&forming, 1000).expect("a quorum is there");
    let lives: Vec<_> =
        bootstrap.configuration.members().iter().map(MemberInfo::identity).collect();
    assert_eq!(lives, [None, Some(member(2)), Some(member(3))]);
}

#[test]
fn one_node_alone_forms_its_cluster_at_once() {
    assert!(bootstraps(&forming(1, 1, false), 0).is_some());
}

#[test]
fn a_node_says_for_whom_it_waits_and_why() {
    let mut forming = forming(1, 3, false);
    forming.connected(member(2), false, Time::ZERO);
    forming.is_missing(id(2), "connection refused".to_owned(), Time::ZERO);
    let waits: Vec<_> = forming.waits_for().into_iter().map(|node| (node.id, node.why)).collect();
    let expected =
        [(id(2), "connection refused".to_owned()), (id(3), "not reached yet".to_owned())];
    assert_eq!(waits, expected);
}

#[test]
fn with_a_quorum_both_sides_say_which_node_needs_the_flag_to_found() {
    let (mut lower, mut higher) = (forming(1, 3, false), forming(2, 3, true));
    lower.connected(member(2), false, Time::ZERO);
    higher.connected(member(1), false, Time::ZERO);
    for waiting in [lower, higher] {
        let waits = waiting.waits_for();
        assert!(waits.iter().any(|node| node.id == id(1) && node.why.contains("--form")));
    }
}

#[test]
fn an_offer_is_accepted_if_raft_ini_allows_that_cluster() {
    let mut founder = forming(1, 3, true);
    founder.connected(member(2), false, Time::ZERO);
    let offer = bootstraps(&founder, 1000).unwrap();
    assert_eq!(forming(2, 3, false).accepts(&offer), Ok(()));
    assert_eq!(forming(3, 3, false).accepts(&offer), Ok(()), "the member is vacant");
    let added = Forming::new(member(4), plan(4, false), Time::ZERO);
    assert_eq!(added.accepts(&offer), Ok(()), "a member that came after the bootstrap");
    let renamed = Plan { cluster_name: "other".to_owned(), ..plan(3, false) };
    let renamed = Forming::new(member(2), renamed, Time::ZERO);
    assert!(renamed.accepts(&offer).unwrap_err().contains("other"));
    let pinned = Plan { cluster: Some(ClusterId(4)), ..plan(3, false) };
    let pinned = Forming::new(member(2), pinned, Time::ZERO);
    assert!(pinned.accepts(&offer).unwrap_err().contains("ClusterId"));
}

#[test]
fn a_bootstrap_is_given_up_only_by_its_initial_members_or_for_one_with_commits() {
    let own = bootstrap(1, 50);
    let wiped = Member { incarnation: Incarnation(9), ..member(2) };
    let change = |me, nodes, is_decided| may_change_to(me, &plan(nodes, false), &own, is_decided);
    assert_eq!(change(member(2), 3, false), Ok(()));
    assert!(change(wiped, 3, false).unwrap_err().contains("different data directory"));
    assert!(change(member(4), 4, false).unwrap_err().contains("isn't a member"));
    assert_eq!(change(wiped, 3, true), Ok(()));
    assert_eq!(change(member(4), 4, true), Ok(()));
    let other = Plan { cluster_name: "other".to_owned(), ..plan(3, false) };
    assert!(may_change_to(wiped, &other, &own, true).unwrap_err().contains("other"));
}

#[test]
fn a_node_that_joins_never_bootstraps_and_says_which_nodes_refuse_it() {
    for quorum_is_enough in [false, true] {
        let plan = Plan { joins: true, ..plan(3, quorum_is_enough) };
        let mut joining = Forming::new(member(1), plan, Time::ZERO);
        joining.connected(member(2), false, Time::ZERO);
        joining.is_missing(id(3), "node 1 is no member".to_owned(), Time::ZERO);
        assert!(bootstraps(&joining, 60_000).is_none());
        joining.connected(member(3), false, Time::ZERO);
        assert!(bootstraps(&joining, 60_000).is_none(), "not even when all are there and empty");
        assert_eq!(joining.deadline(), None);
        joining.is_missing(id(3), "node 1 is no member".to_owned(), Time::ZERO);
        let waits = joining.waits_for();
        assert_eq!((waits.len(), waits[0].id), (1, id(3)));
    }
}

#[test]
fn a_refusal_stays_the_reason_while_members_call_and_disconnect() {
    let mut joining = Forming::new(member(3), Plan { joins: true, ..plan(3, false) }, Time::ZERO);
    let why = |node: &Forming| node.waits_for().first().map(|node| node.why.clone());
    joining.connected(member(2), false, Time::ZERO);
    joining.is_missing(id(1), "the other node refuses this one".to_owned(), Time::ZERO);
    assert!(!joining.has_lost_data());
    joining.refused(id(1), HelloRefusal::WIPED, "run `members replace`");
    assert!(joining.has_lost_data());
    assert_eq!(why(&joining).unwrap(), "run `members replace`");
    joining.connected(member(1), true, Time::ZERO);
    assert_eq!(why(&joining).unwrap(), "run `members replace`");
    joining.is_missing(id(1), "the other side has closed the connection".to_owned(), Time::ZERO);
    assert_eq!(why(&joining).unwrap(), "run `members replace`");
    joining.connected(member(1), true, Time::ZERO);
    joining.was_offered(id(1));
    joining.is_missing(id(1), "another ClusterId".to_owned(), Time::ZERO);
    assert_eq!(why(&joining).unwrap(), "another ClusterId");
    joining.refused(id(1), HelloRefusal::WIPED, "run `members replace`");
    joining.is_missing(id(1), "connection refused".to_owned(), Time::ZERO);
    assert_eq!(why(&joining).unwrap(), "connection refused");
    assert!(!joining.has_lost_data());
}

#[test]
fn if_the_founder_was_started_to_join_it_says_so_and_the_others_suspect_it() {
    let joins = Plan { joins: true, ..plan(3, false) };
    let mut lowest = Forming::new(member(1), joins, Time::ZERO);
    let mut other = forming(2, 3, false);
    let waits = |node: &Forming| -> Vec<_> {
        node.waits_for().into_iter().map(|node| (node.id, node.why)).collect()
    };
    for (node, first) in [(&mut lowest, 2), (&mut other, 1)] {
        node.connected(member(first), false, Time::ZERO);
        assert_eq!(waits(node), [(id(3), "not reached yet".to_owned())]);
        node.connected(member(3), false, Time::ZERO);
        let waits = waits(node);
        assert_eq!((waits.len(), waits[0].0), (1, id(1)));
        assert!(waits[0].1.contains("started with --join"), "{waits:?}");
        // If one of them is in a cluster, it may add this node.
        node.connected(member(3), true, Time::ZERO);
        assert!(node.waits_for().is_empty());
    }
}

#[test]
fn an_initial_member_takes_part_only_with_the_restored_state() {
    let snapshot = |hash| SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9, hash };
    let restoring = |me, restores| {
        let plan = Plan { restores, ..plan(2, false) };
        Forming::new(member(me), plan, Time::ZERO)
    };
    let mut founder = restoring(1, Some(snapshot(1)));
    founder.connected(member(2), false, Time::ZERO);
    let restored = bootstraps(&founder, 0).expect("all are there");
    assert_eq!(restored.restored, Some(snapshot(1)));
    assert_eq!(restoring(2, Some(snapshot(1))).accepts(&restored), Ok(()));
    let without = restoring(2, None).accepts(&restored).unwrap_err();
    assert!(without.contains("start this node with --restore"), "{without}");
    let other = restoring(2, Some(snapshot(2))).accepts(&restored).unwrap_err();
    assert!(other.contains("start all nodes with the same file"), "{other}");
    let mut founder = restoring(1, None);
    founder.connected(member(2), false, Time::ZERO);
    let empty = bootstraps(&founder, 0).expect("all are there");
    let needless = restoring(2, Some(snapshot(1))).accepts(&empty).unwrap_err();
    assert!(needless.contains("wasn't restored"), "{needless}");
}

#[test]
fn a_restored_bootstrap_neither_gives_way_nor_replaces_another() {
    let id = SnapshotId { last: LogId::new(Term(3), Index(500)), bytes: 9, hash: 1 };
    let with_state =
        |founder, cluster| Bootstrap { restored: Some(id), ..bootstrap(founder, cluster) };
    let gives_way = |own: &Bootstrap, other: &Bootstrap| {
        let own = Claim { bootstrap: own, last_term: Term(0) };
        own.gives_way_to(&Claim { bootstrap: other, last_term: Term(5) })
    };
    assert!(gives_way(&bootstrap(2, 50), &bootstrap(1, 40)));
    assert!(!gives_way(&with_state(2, 50), &bootstrap(1, 40)));
    assert!(!gives_way(&bootstrap(2, 50), &with_state(1, 40)));
    assert!(!gives_way(&with_state(2, 50), &with_state(1, 40)));
}

fn bootstrap(founder: u16, cluster: u128) -> Bootstrap {
    let info = |info| MemberInfo {
        id: id(info),
        incarnation: Some(member(info).incarnation),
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
fn a_bootstrap_gives_way_to_a_later_leader_then_to_the_lower_founder_then_to_the_lower_id() {
    let own = bootstrap(2, 50);
    let gives_way = |own_term, other: &Bootstrap, other_term| {
        let own = Claim { bootstrap: &own, last_term: Term(own_term) };
        own.gives_way_to(&Claim { bootstrap: other, last_term: Term(other_term) })
    };
    assert!(gives_way(0, &bootstrap(3, 90), 1));
    assert!(gives_way(1, &bootstrap(3, 90), 2));
    assert!(!gives_way(2, &bootstrap(1, 10), 1));
    assert!(!gives_way(0, &bootstrap(3, 10), 0));
    assert!(gives_way(0, &bootstrap(1, 90), 0));
    assert!(gives_way(0, &bootstrap(2, 40), 0));
    assert!(!gives_way(0, &bootstrap(2, 60), 0));
    assert!(!gives_way(0, &own, 1), "the same bootstrap");
    let mut of_two = bootstrap(1, 10);
    of_two.configuration = Configuration::new(of_two.configuration.members()[..2].to_vec());
    assert!(!gives_way(0, &of_two, 9), "the voters differ");
}

#[test]
fn only_a_log_with_one_entry_of_each_term_may_be_undecided() {
    let may_be = |term, index| may_be_undecided(LogId::new(Term(term), Index(index)));
    assert!(may_be(0, 1) && may_be(1, 2) && may_be(7, 2) && may_be(7, 8));
    assert!(!may_be(1, 3) && !may_be(7, 9));
    assert!(may_be(u64::MAX, 2));
}

#[test]
fn a_learner_neither_bootstraps_nor_keeps_the_lowest_voter_from_it() {
    let with_learner = |me| {
        let mut plan = plan(4, true);
        plan.initial_members[0].votes = false;
        Forming::new(member(me), plan, Time::ZERO)
    };
    let (mut learner, mut voter) = (with_learner(1), with_learner(2));
    for other in 2..=4 {
        learner.connected(member(other), false, Time::ZERO);
    }
    assert!(bootstraps(&learner, 60_000).is_none());
    voter.connected(member(1), false, Time::ZERO);
    assert!(bootstraps(&voter, 60_000).is_none(), "the learner doesn't count");
    voter.connected(member(3), false, Time::ZERO);
    let bootstrap = bootstraps(&voter, 1000).expect("two of three voters are there");
    assert_eq!(bootstrap.founder, id(2));
}

/// The members of a cluster that nodes 1 to `present` form without the others of five.
fn formed_by(present: u16) -> Configuration {
    let mut forming = forming(1, 5, true);
    for other in 2..=present {
        forming.connected(member(other), false, Time::ZERO);
    }
    bootstraps(&forming, 1000).expect("a quorum is there").configuration
}

#[test]
fn an_initial_member_warns_how_many_failures_the_cluster_can_bear_without_the_absent() {
    assert_eq!(absent_initial_members(&formed_by(5)), None);
    assert_eq!(
        absent_initial_members(&formed_by(4)).as_deref(),
        Some(
            "the cluster forms without node 5: until all have joined, if more than 1 of the other \
             voters go down, the cluster stops"
        )
    );
    assert_eq!(
        absent_initial_members(&formed_by(3)).as_deref(),
        Some(
            "the cluster forms without nodes 4 and 5: until all have joined, if any other voter \
             goes down, the cluster stops"
        )
    );
}

#[test]
fn votes_are_missing_if_the_absent_are_up_and_too_few_initial_members_are() {
    let missing = |present, up: &[u16]| {
        let is_up = |node: Member| up.contains(&node.id.number());
        missing_votes(&formed_by(present), is_up)
    };
    assert_eq!(missing(5, &[1, 2]), None, "that is an ordinary loss of the majority");
    assert_eq!(missing(3, &[1, 2, 3]), None);
    let text = missing(3, &[1, 2, 4, 5]).expect("3 of 5 votes are needed");
    assert!(text.contains("that takes 3 of 5 votes, and"), "{text}");
    assert!(text.contains("(nodes 4 and 5). To continue, start node 3. If"), "{text}");
    let text = missing(4, &[1, 2, 5]).expect("3 of 5 votes are needed");
    assert!(text.contains("To continue, start 1 of nodes 3 and 4. If"), "{text}");
}

#[test]
fn the_bootstrap_records_the_level_of_the_initial_members_only_if_all_can_read_it() {
    for (third, recorded) in [(5, &[7][..]), (6, &[7, 6, 0, 0, 0])] {
        let mut forming = forming(1, 3, false);
        for (number, level) in [(1, 7), (2, 7), (3, third)] {
            forming.supports(member(number), level);
        }
        forming.connected(member(2), false, Time::ZERO);
        forming.connected(member(3), false, Time::ZERO);
        let bootstrap = bootstraps(&forming, 0).expect("all are there");
        assert_eq!(bootstrap.settings, recorded);
        forming.is_missing(id(3), "lost".to_owned(), Time::ZERO);
        assert_eq!(forming.level_of(&bootstrap.configuration), third);
    }
}
