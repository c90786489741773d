//! Bootstrapping a cluster, offering its bootstrap entry, and giving it up for another one.

use std::mem;

use log::Level;
use raft_consensus::Restored;
use raft_model::{Boot, BootstrapEntry, Epoch, Index, LogId, Member, Provenance, Term, TermRun};
use raft_storage::LogWork;
use raft_wire::{BootstrapReply, Incoming, encode_bootstrap};

use super::Server;
use super::parts::phase::{Phase, Rebootstrap, Rival, Serving};
use crate::bootstrap::{absent_initial_members, may_be_undecided, may_change_to};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::handshake::Relation;
use crate::data::directory::exit_of;
use crate::exit::Exit;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Bootstraps the cluster if it is this node's turn to do so. Otherwise logs which nodes it
    /// waits for.
    pub(super) fn form(&mut self) -> Result<(), Exit> {
        let Phase::Forming(node) = &self.phase else { return Ok(()) };
        let (wall, random) = (self.outside.wall_time(), self.outside.random());
        let Some(offer) = node.forming.found(self.now, wall, random) else {
            self.journal.waits(self.now, node.forming.waits_for(), node.forming.waits_to_join());
            return Ok(());
        };
        let text = format!("cluster {}", offer.bootstrap().cluster);
        self.journal.info("founding", &text);
        if let Some(warning) = absent_initial_members(&offer.bootstrap().configuration) {
            self.journal.warn("founders_absent", &warning);
        }
        self.store_bootstrap(&offer, offer.bootstrap().epoch, true)?;
        for id in self.connections.in_stage(|stage| matches!(stage, ConnectionStage::Node { .. })) {
            self.offer_bootstrap(id);
        }
        Ok(())
    }

    /// Logs why no leader can be elected, if the reason is that initial members were absent.
    pub(super) fn log_missing_votes(&mut self) {
        let Phase::Serving(serving) = &self.phase else { return };
        let why = serving.driver.missing_votes();
        self.journal.votes_missing(self.now, why.as_deref());
    }

    /// Stores the bootstrap entry and begins to serve. `epoch` is the cluster's present epoch.
    fn store_bootstrap(
        &mut self,
        offer: &BootstrapEntry,
        epoch: Epoch,
        is_founder: bool,
    ) -> Result<(), Exit> {
        // Before the entry is stored, so that no crash can hide it.
        if self.joining.is_applying(&self.phase) {
            let at = self.system_time();
            self.joining.report_auto_join(&mut self.journal, offer.bootstrap(), at);
        }
        let Phase::Forming(node) = mem::replace(&mut self.phase, Phase::Between) else {
            unreachable!("only a node without a log stores a bootstrap")
        };
        let level = node.forming.level_of(&offer.bootstrap().configuration);
        let formed = node.blank.bootstrap(offer, epoch).map_err(exit_of)?;
        self.serve(formed, is_founder)?;
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.initial_members_support(level);
        }
        // A directory that has run before may be a copy from before the cluster formed.
        if !is_founder && self.handshake.me().boot > Boot(1) {
            self.await_objections();
        }
        Ok(())
    }

    /// Offers the bootstrap entry to a node that is in no cluster or in another one.
    pub(super) fn offer_bootstrap(&mut self, id: ConnectionId) {
        let Some(bootstrap) = self.driver().map(|driver| driver.bootstrap().clone()) else {
            return;
        };
        self.send(id, |out| encode_bootstrap(&bootstrap, out));
    }

    /// Handles an offered bootstrap entry, or the answer to this node's offer.
    pub(super) fn take_bootstrap(
        &mut self,
        id: ConnectionId,
        from: Member,
        incoming: Incoming,
    ) -> Result<(), Exit> {
        match incoming {
            Incoming::Founding(offer) => {
                let is_probe = self.connections.takes_probes(id);
                let reply = self.answer_offer(id, offer)?;
                self.send(id, |out| reply.encode(out));
                if matches!(reply, BootstrapReply::Stored { .. }) && !is_probe {
                    // Both sides connect again, now as members.
                    self.close_after_sending(id);
                }
                Ok(())
            }
            Incoming::FoundingReply(BootstrapReply::Prefers(offer)) => {
                self.answer_offer(id, offer).map(|_| ())
            }
            Incoming::FoundingReply(BootstrapReply::Stored { .. }) => {
                if !self.take_probe_answer(id) {
                    self.journal.info("founding_stored", &format!("by node {}", from.id));
                }
                Ok(())
            }
            Incoming::FoundingReply(BootstrapReply::Refused { text }) => {
                let reason = format!("the other node doesn't store the bootstrap entry: {text}");
                let remote = self.connections.get(id).map(|one| one.remote);
                self.journal.dropped(Level::Warn, self.now, remote, Some(from.id), &reason);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn answer_offer(
        &mut self,
        id: ConnectionId,
        offer: BootstrapEntry,
    ) -> Result<BootstrapReply, Exit> {
        let stage = self.connections.get(id).map(|connection| connection.stage);
        let Some(ConnectionStage::Node { member, epoch, last, .. }) = stage else {
            unreachable!("only a node with a complete handshake offers a bootstrap")
        };
        let cluster = offer.bootstrap().cluster;
        match &mut self.phase {
            Phase::Forming(node) => {
                node.forming.was_offered(member.id);
                if let Err(text) = node.forming.accepts(offer.bootstrap()) {
                    node.forming.is_missing(member.id, text.clone(), self.now);
                    return Ok(BootstrapReply::Refused { text });
                }
                self.journal.info("founding_accepted", &format!("cluster {cluster}"));
                // The other node may have been in no cluster when it sent its hello.
                let epoch = epoch.max(offer.bootstrap().epoch);
                self.store_bootstrap(&offer, epoch, false)?;
                self.reconnect_as_member(id);
                Ok(BootstrapReply::Stored { cluster })
            }
            Phase::Serving(serving) if serving.cluster == cluster => {
                Ok(BootstrapReply::Stored { cluster })
            }
            Phase::Serving(serving) => {
                let (me, is_decided) = (self.handshake.me().member, !may_be_undecided(last));
                let may = may_change_to(me, self.joining.plan(), offer.bootstrap(), is_decided);
                let rival = Rival { offer, last_term: last.term };
                match (serving.gives_way_to(&rival), may) {
                    (true, Ok(())) => {
                        serving.gives_way_to = Some(rival);
                        let text = "this node gives up its own founding for another one; try again";
                        Ok(BootstrapReply::Refused { text: text.to_owned() })
                    }
                    (true, Err(text)) => Ok(BootstrapReply::Refused { text }),
                    (false, _) => Ok(BootstrapReply::Prefers(serving.driver.bootstrap().clone())),
                }
            }
            Phase::Rebootstrap(_) | Phase::Between => Ok(BootstrapReply::Refused {
                text: "the node is changing its cluster; try again".to_owned(),
            }),
        }
    }

    /// After an election, closes the connections to nodes of other bootstrap entries. The new hello
    /// shows them the later term, for which they may give up their own.
    pub(super) fn announce_election(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        let (_, last) = serving.driver.raft().written();
        if mem::replace(&mut serving.announced_term, last.term) == last.term {
            return;
        }
        let is_rival = |stage| {
            matches!(stage, ConnectionStage::Node { relation: Relation::Bootstrapping, .. })
        };
        for id in self.connections.in_stage(is_rival) {
            self.close(id, "this node's log has a later term; it reconnects to say so");
        }
    }

    /// Gives up this node's bootstrap entry for another one, once the disk threads are idle.
    pub(super) fn rebootstrap(&mut self) {
        // Its log may be closed already. It meets the rival again after its next start.
        if self.is_stopping() {
            return;
        }
        let Phase::Serving(serving) = &mut self.phase else { return };
        let Some(rival) = serving.gives_way_to.take() else { return };
        if !serving.gives_way_to(&rival) {
            return;
        }
        if !serving.driver.is_idle() {
            serving.gives_way_to = Some(rival);
            return;
        }
        let Phase::Serving(serving) = mem::replace(&mut self.phase, Phase::Between) else {
            unreachable!("the phase was checked above")
        };
        let Serving { driver, .. } = *serving;
        let hard_state = driver.raft().hard_state();
        let text = format!("cluster {}", rival.offer.bootstrap().cluster);
        self.journal.info("founding_given_up_for", &text);
        self.outside.log(LogWork::Rebootstrap { bootstrap: rival.offer.clone() });
        self.phase = Phase::Rebootstrap(Box::new(Rebootstrap { hard_state, rival }));
        for id in self.connections.in_stage(|_| true) {
            self.close_at(Level::Debug, id, "this node changes to another cluster");
        }
    }

    pub(super) fn rebootstrapped(&mut self) {
        let Phase::Rebootstrap(rebootstrap) = mem::replace(&mut self.phase, Phase::Between) else {
            unreachable!("only a node that changes its cluster gets this report")
        };
        let Rebootstrap { hard_state, rival: Rival { offer, last_term } } = *rebootstrap;
        let restored = Restored {
            hard_state,
            base: LogId::ORIGIN,
            runs: vec![TermRun { term: Term::ZERO, first: Index(1) }],
            last: Index(1),
            last_time: offer.time(),
            configurations: vec![(Index(1), offer.bootstrap().configuration.clone())],
            applied: Index::ZERO,
            snapshots: Vec::new(),
            receiving: None,
            boot: self.handshake.me().boot,
        };
        self.handshake.forget_matches();
        let cluster = offer.bootstrap().cluster;
        let epoch = offer.bootstrap().epoch;
        let about = self.settings.about(self.handshake.me(), cluster, epoch, restored.boot, (0, 1));
        self.begin(
            (restored, Provenance::default()),
            (self.machine.empty(), Vec::new()),
            about,
            offer,
            false,
        );
        if let Phase::Serving(serving) = &mut self.phase {
            serving.adopted_term = last_term;
        }
    }

    /// Closes the connections to all nodes, so that they get a hello of a member. `but` has an
    /// answer to send first. Nodes that haven't answered yet are included: their answer would be
    /// meant for a node without a cluster.
    fn reconnect_as_member(&mut self, but: ConnectionId) {
        let is_greeted =
            |stage| matches!(stage, ConnectionStage::Calling(_) | ConnectionStage::Node { .. });
        for id in self.connections.in_stage(is_greeted).into_iter().filter(|id| *id != but) {
            let reason = "this node is now a member; it reconnects to say so";
            self.close_at(Level::Debug, id, reason);
        }
    }
}
