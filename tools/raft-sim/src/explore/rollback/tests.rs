//! Tests for the rules of the rollback protocol that the explored scopes don't reach.
//!
//! The parent module and `docs/internals/rollback-protocol.md` explain the terms.

use raft_model::{
    AppendEntries, DoubtReason, LogId, Message, MessageBody, Provenance, StartNumber, Term,
};
use raft_server::identity::{PeerEvidence, PeerVerdict, RollbackProtection};
use raft_wire::PeerState;

use super::*;
use crate::script::{ScriptHost, bootstrapped_disk, member, test_config, voters};

/// Starts a new process on a copy of a node's disk, outside the cluster.
fn restart(state: &SearchState, node_index: usize) -> (ScriptHost, RollbackProtection) {
    let node = &state.cluster.nodes[node_index];
    start(
        ScriptHost::new(node.host.config.clone(), node.host.disk.clone()),
        node.provenance.clone(),
    )
}

fn start(mut host: ScriptHost, provenance: Provenance) -> (ScriptHost, RollbackProtection) {
    host.start(1);
    let protection =
        RollbackProtection::new(host.local_member(), StartNumber(7), provenance, host.raft());
    (host, protection)
}

#[test]
fn node_in_doubt_catches_up_but_does_not_count_towards_commit() {
    let (mut state, acked_write) = SearchState::after_rollback(1);
    state.apply_and_settle(&[
        Step::Start(VICTIM),
        Step::Propose(WITNESS),
        Step::Heartbeat(WITNESS),
    ]);
    assert_eq!(state.log(VICTIM), state.log(WITNESS));
    assert_eq!(state.committed_entries(WITNESS).last(), Some(&acked_write));
    // Five heartbeat intervals make up one election timeout.
    state.apply_and_settle(&[Step::Heartbeat(WITNESS); 5]);
    assert_eq!(
        state.cluster.raft(WITNESS).unwrap().leadership_term(),
        None,
        "the witness has no quorum"
    );
}

#[test]
fn false_alarm_on_all_nodes_clears_once_all_respond() {
    let (mut state, acked_write) = SearchState::after_rollback(0);
    state.apply(Step::Crash(WITNESS));
    for node_index in NODE_INDEXES {
        let provenance = &mut state.cluster.node_mut(node_index).provenance;
        provenance.doubt = Some(DoubtReason::Regressed);
        provenance.election_floor = LogId::new(Term(9), Index(99));
    }
    state.apply_and_settle(&[Step::Start(ABSENTEE), Step::Start(VICTIM), Step::Campaign(ABSENTEE)]);
    assert_eq!(state.serving_leader(), None);
    state.is_victim_warned = true;
    state.check_recovery(&acked_write);
}

#[test]
fn quarantined_bootstrap_node_ignores_bootstrap_configuration() {
    let start_quarantined = |id| {
        start(
            ScriptHost::new(test_config(member(id)), bootstrapped_disk(&voters(1))),
            Provenance::after_quarantine(Index(9)),
        )
    };
    let ((mut bootstrap_node, mut protection), (peer, mut peer_protection)) =
        (start_quarantined(1), start_quarantined(2));
    let raft = bootstrap_node.raft.as_mut().unwrap();
    protection.on_peer_state(raft, peer.local_member(), &peer_protection.local_state(peer.raft()));
    protection.update(bootstrap_node.now, raft);
    assert!(raft.is_abstaining());
}

#[test]
fn leader_whose_lineage_shows_no_fork_cannot_overwrite_entry_committed_before_restart() {
    let (state, acked_write) = SearchState::after_rollback(0);
    let (host, mut protection) = restart(&state, WITNESS);
    let leader_state = PeerState::default();
    let index = acked_write.header.id.index;
    for (prev, expected_verdict) in [
        (acked_write.header.id, PeerVerdict::Accept),
        (LogId::new(Term(2), index), PeerVerdict::Fork(index)),
    ] {
        let body = MessageBody::Append(AppendEntries { prev, commit: index, batch: None });
        let message = Message { from: member(2), to: host.local_member(), term: Term(2), body };
        assert_eq!(
            protection.on_message(host.raft(), &message, StartNumber(8), &leader_state),
            expected_verdict
        );
    }
}

#[test]
fn node_waits_for_its_side_of_fork_before_yielding() {
    let (mut state, _) = SearchState::after_rollback(0);
    state.apply_and_settle(&[
        Step::Crash(WITNESS),
        Step::Start(ABSENTEE),
        Step::Start(VICTIM),
        Step::Campaign(ABSENTEE),
    ]);
    let (leader, mut leader_protection) = restart(&state, ABSENTEE);
    let leader_state = leader_protection.local_state(leader.raft());
    let mut evidence = PeerEvidence::default();
    evidence.has_quorum_without_local = true;

    let (mut host, mut protection) = restart(&state, WITNESS);
    let raft = host.raft.as_mut().unwrap();
    let local_state = protection.update(host.now, raft).state_to_report.unwrap();
    protection.on_peer_state(raft, member(3), &local_state);
    protection.on_disconnect(raft, member(3));
    let verdicts = [1, 6].map(|seconds| {
        protection.on_handshake(
            host.now + Duration::from_secs(seconds),
            raft,
            (leader.local_member(), &leader_state),
            evidence,
        )
    });
    assert_eq!(verdicts, [PeerVerdict::Fork(Index(3)), PeerVerdict::Yield(Index(3))]);
}

/// Restarts node 3 while node 1 leads and node 2 doesn't respond. `prepare` runs before node 3
/// reaches the leader. Returns whether node 3 abstains after that.
fn abstains_after_restart(prepare: impl FnOnce(&mut SearchState)) -> bool {
    let (mut state, _) = SearchState::with_leader(WITNESS);
    state.cluster.isolate(ABSENTEE);
    [Step::Crash(VICTIM), Step::Start(VICTIM)].into_iter().for_each(|step| state.apply(step));
    prepare(&mut state);
    state.apply(Step::Connect(WITNESS, VICTIM));
    state.deliver_all();
    state.cluster.raft(VICTIM).unwrap().is_abstaining()
}

#[test]
fn restarted_node_waits_only_for_a_serving_leader() {
    assert!(!abstains_after_restart(|_| ()));
    assert!(abstains_after_restart(|state| {
        let host = &mut state.cluster.node_mut(WITNESS).host;
        host.now = host.now + host.config.election_timeout;
        host.handle(Input::ClockUpdate);
    }));
}

#[test]
fn node_in_doubt_waits_for_more_than_a_serving_leader() {
    assert!(abstains_after_restart(|state| {
        state.apply(Step::Crash(VICTIM));
        state.cluster.node_mut(VICTIM).provenance.doubt = Some(DoubtReason::Regressed);
        state.apply(Step::Start(VICTIM));
    }));
}

#[test]
fn leader_that_reads_old_responses_after_a_pause_does_not_end_the_wait() {
    let (mut state, _) = SearchState::after_paused_leader();
    assert!(state.cluster.raft(ABSENTEE).unwrap().is_serving());
    [Step::Start(VICTIM), Step::Connect(ABSENTEE, VICTIM)]
        .into_iter()
        .for_each(|step| state.apply(step));
    state.deliver_all();
    assert!(state.cluster.raft(VICTIM).unwrap().is_abstaining());
}

#[test]
fn log_is_copied_if_a_conflict_with_a_commit_of_unknown_term_proves_no_fork() {
    let (mut state, acked_write) = SearchState::after_rollback(0);
    // As in a directory of release 0.10.
    state.cluster.node_mut(WITNESS).provenance.commit_term = None;
    let id = acked_write.header.id;
    for (commit, expected_verdict) in
        [(Index::ZERO, PeerVerdict::CopyLog(id)), (id.index, PeerVerdict::Fork(id.index))]
    {
        let (host, mut protection) = restart(&state, WITNESS);
        let prev = LogId::new(Term(2), id.index);
        let body = MessageBody::Append(AppendEntries { prev, commit, batch: None });
        let message = Message { from: member(2), to: host.local_member(), term: Term(2), body };
        assert_eq!(
            protection.on_message(host.raft(), &message, StartNumber(8), &PeerState::default()),
            expected_verdict
        );
    }
}
