//! Rules that the explored scopes don't reach.

use raft_model::{Append, Body, Doubt, LogId, Message, Provenance, StartNumber, Term};
use raft_server::identity::{Evidence, PeerVerdict, RollbackProtection};
use raft_wire::PeerState;

use super::*;
use crate::script::{Host, bootstrapped, config, member, voters};

/// A new process on the disk of a node, outside the cluster.
fn restart(state: &State, at: usize) -> (Host, RollbackProtection) {
    let node = &state.cluster.nodes[at];
    start(Host::new(node.host.config.clone(), node.host.disk.clone()), node.provenance.clone())
}

fn start(mut host: Host, provenance: Provenance) -> (Host, RollbackProtection) {
    host.start(1);
    let protection = RollbackProtection::new(host.me(), StartNumber(7), provenance, host.raft());
    (host, protection)
}

#[test]
fn node_in_doubt_catches_up_but_counts_towards_no_commit() {
    let (mut state, write) = State::after_rollback(1);
    state.take_all(&[Step::Start(VICTIM), Step::Propose(WITNESS), Step::Heartbeat(WITNESS)]);
    assert_eq!(state.log(VICTIM), state.log(WITNESS));
    assert_eq!(state.committed(WITNESS).last(), Some(&write));
    state.take_all(&[Step::Heartbeat(WITNESS); 5]);
    assert_eq!(state.cluster.raft(WITNESS).unwrap().leads(), None, "it has no quorum");
}

#[test]
fn false_alarm_on_all_nodes_ends_when_all_answer() {
    let (mut state, write) = State::after_rollback(0);
    state.take(Step::Crash(WITNESS));
    for at in NODES {
        let provenance = &mut state.cluster.node_mut(at).provenance;
        provenance.doubt = Some(Doubt::Regressed);
        provenance.election_floor = LogId::new(Term(9), Index(99));
    }
    state.take_all(&[Step::Start(ABSENTEE), Step::Start(VICTIM), Step::Campaign(ABSENTEE)]);
    assert_eq!(state.serving_leader(), None);
    state.is_warned = true;
    state.check_recovery(&write);
}

#[test]
fn quarantined_founder_ignores_its_bootstrap_configuration() {
    let quarantined = |id| {
        start(
            Host::new(config(member(id)), bootstrapped(&voters(1))),
            Provenance::after_quarantine(Index(9)),
        )
    };
    let ((mut founder, mut protection), (peer, mut of_peer)) = (quarantined(1), quarantined(2));
    let raft = founder.raft.as_mut().unwrap();
    protection.on_state(raft, peer.me(), &of_peer.state(peer.raft()));
    protection.update(founder.now, raft);
    assert!(raft.abstains());
}

#[test]
fn leader_of_an_earlier_release_cannot_replace_a_commit_from_before_the_restart() {
    let (state, write) = State::after_rollback(0);
    let (host, mut protection) = restart(&state, WITNESS);
    let leader = PeerState { is_of_earlier_release: true, ..PeerState::default() };
    let index = write.header.id.index;
    for (prev, verdict) in [
        (write.header.id, PeerVerdict::Accept),
        (LogId::new(Term(2), index), PeerVerdict::Fork(index)),
    ] {
        let body = Body::Append(Append { prev, commit: index, batch: None });
        let message = Message { from: member(2), to: host.me(), term: Term(2), body };
        assert_eq!(protection.on_message(host.raft(), &message, StartNumber(8), &leader), verdict);
    }
}

#[test]
fn node_waits_for_its_own_side_before_it_yields() {
    let (mut state, _) = State::after_rollback(0);
    state.take_all(&[
        Step::Crash(WITNESS),
        Step::Start(ABSENTEE),
        Step::Start(VICTIM),
        Step::Campaign(ABSENTEE),
    ]);
    let (leader, mut of_leader) = restart(&state, ABSENTEE);
    let theirs = of_leader.state(leader.raft());
    let mut evidence = Evidence::default();
    evidence.has_quorum_without_me = true;

    let (mut host, mut protection) = restart(&state, WITNESS);
    let raft = host.raft.as_mut().unwrap();
    let own = protection.update(host.now, raft).report.unwrap();
    protection.on_state(raft, member(3), &own);
    protection.on_disconnect(raft, member(3));
    let verdicts = [1, 6].map(|seconds| {
        protection.on_handshake(
            host.now + Duration::from_secs(seconds),
            raft,
            (leader.me(), &theirs),
            evidence,
        )
    });
    assert_eq!(verdicts, [PeerVerdict::Fork(Index(3)), PeerVerdict::Yield(Index(3))]);
}
