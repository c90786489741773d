//! A member at work: starts the driver, carries out its outputs, and passes on the threads'
//! reports.

use std::time::Duration;

use bytes::Bytes;
use raft_consensus::{Raft, Restored};
use raft_model::{BootstrapEntry, Index, Provenance, Term};
use raft_storage::{ErrorClass, LogDone, LogReport, StorageError};
use raft_wire::KeptSnapshot;

use super::Server;
use super::parts::phase::{Phase, Serving};
use super::parts::trace::trace_sent;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::data::directory::{Formed, exit_of};
use crate::driver::{About, Driver, DriverInput, DriverOutput, MachineState, Setup};
use crate::exit::Exit;
use crate::identity::RollbackProtection;
use crate::identity::rejections::Rejections;
use crate::outside::Outside;

/// The most bytes, besides entries, that may wait for a member. One that doesn't even read
/// heartbeats is disconnected.
const URGENT_BYTES: usize = 1 << 20;

impl<O: Outside> Server<O> {
    /// Begins to serve with the log and state of the data directory.
    pub(crate) fn serve(&mut self, formed: Formed, is_founder: bool) -> Result<(), Exit> {
        let Formed { cluster, epoch, log_bytes, segments, .. } = formed;
        let bootstrap = formed.bootstrap.clone();
        let Formed { restored, provenance, workers, machine, snapshots, permissions, .. } = formed;
        self.outside
            .start_disk(workers)
            .map_err(|error| Exit::System { what: "to start a thread", error })?;
        let about = self.settings.about(
            self.handshake.me(),
            cluster,
            epoch,
            restored.boot,
            (log_bytes, segments),
        );
        self.begin((restored, provenance), (machine, snapshots), about, bootstrap, is_founder);
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_permission_entries(permissions);
        }
        Ok(())
    }

    pub(super) fn begin(
        &mut self,
        (restored, provenance): (Restored, Provenance),
        (machine, snapshots): (MachineState, Vec<KeptSnapshot>),
        about: About,
        bootstrap: BootstrapEntry,
        is_founder: bool,
    ) {
        let (cluster, epoch) = (about.cluster, about.epoch);
        let history = bootstrap.history();
        self.journal.follows(restored.hard_state.term, self.settings.config());
        let text = format!("cluster {cluster}, entries up to {}", restored.last);
        self.journal.info("serving", &text);
        let seed = self.outside.random() as u64;
        let raft = Raft::new(
            self.settings.core_config(self.handshake.me().member),
            restored,
            self.now,
            seed,
        );
        let limits = self.settings.limits();
        let max_batch_bytes = self.settings.config().cluster.max_batch_bytes;
        let snapshot_rules = self.settings.snapshot_rules();
        let setup = Setup {
            about,
            limits,
            bootstrap,
            raft,
            machine,
            max_batch_bytes,
            snapshot_rules,
            snapshots,
        };
        self.close_unverified();
        self.close_clients_of_others(cluster, history);
        let mut driver = Driver::new(setup, self.now);
        driver.set_wall_clock(self.outside.now(), self.outside.wall_time());
        self.settings.configure(&mut driver);
        if self.outside.treats_as_large() {
            driver.treat_as_large();
        }
        let me = self.handshake.me();
        let serving = Serving {
            announced_term: driver.raft().last().term,
            adopted_term: Term::ZERO,
            removals_checked: Index::ZERO,
            gives_way_to: None,
            history,
            rejections: Rejections::default(),
            written_commit: provenance.committed,
            protection: RollbackProtection::new(me.member, me.start, provenance, driver.raft()),
            exit: None,
            driver,
            cluster,
            epoch,
            is_founder,
        };
        self.phase = Phase::Serving(Box::new(serving));
        for id in self.connections.in_stage(|stage| matches!(stage, ConnectionStage::Client(_))) {
            self.introduce_client(id);
        }
        self.tell_certificate_warnings();
        self.tell_descriptors();
        self.tell_own_priority();
        self.note_own_levels();
        self.calls.forget_configuration();
        self.call_members();
        self.campaign_if_founder();
    }

    /// Lets a founder stand for election as soon as a quorum is connected, without a timeout.
    pub(super) fn campaign_if_founder(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        if !serving.is_founder {
            return;
        }
        let (_, configuration) = serving.driver.raft().configuration();
        let me = self.handshake.me().member;
        let is_there = |member| member == me || self.links.to(member).is_some();
        let voters = || configuration.members().iter().filter(|info| info.standing.votes());
        let there = voters().filter(|info| info.identity().is_some_and(is_there)).count();
        if there > voters().count() / 2 {
            serving.is_founder = false;
            serving.driver.handle(self.now, DriverInput::Campaign);
        }
    }

    pub(super) fn log_reports(
        &mut self,
        result: Result<LogReport, StorageError>,
        took: Duration,
    ) -> Result<(), Exit> {
        match result {
            Ok(report) if report.done == LogDone::Rebootstrapped => self.rebootstrapped(),
            Ok(report) => self.tell_driver(DriverInput::LogDone { report, took }),
            Err(error) if error.class() == ErrorClass::NoSpace && self.phase.is_serving() => {
                self.tell_driver(DriverInput::LogFull { text: error.to_string() });
            }
            Err(error) => return Err(exit_of(error)),
        }
        Ok(())
    }

    pub(super) fn carry_out(&mut self) -> Result<(), Exit> {
        self.update_protection();
        let mut slow = Vec::new();
        let mut end = Ok(());
        while let Phase::Serving(serving) = &mut self.phase
            && let Some(output) = serving.driver.poll()
        {
            match output {
                DriverOutput::ToPeer { peer, frames } => {
                    let id = self.links.to(peer);
                    self.queue(id, &mut slow, frames, None);
                }
                DriverOutput::EntriesToPeer { peer, head, entries } => {
                    let id = self.links.to(peer);
                    self.queue(id, &mut slow, head, Some(entries));
                }
                DriverOutput::ToClient { client, replies } => {
                    let id = ConnectionId(client.0 as usize);
                    self.queue(Some(id), &mut slow, replies, None);
                }
                DriverOutput::SendToPeers => self.write_to_nodes(),
                DriverOutput::Log(work) => self.outside.log(work),
                DriverOutput::File(work) => self.outside.file(work),
                DriverOutput::Execute(job) => self.outside.execute(job),
                DriverOutput::SnapshotJob(job) => self.outside.snapshot_job(job),
                DriverOutput::Matches { term, commit, matches } => {
                    let (_, members) = serving.driver.raft().configuration();
                    self.handshake.learn((term, commit), &matches, members);
                }
                DriverOutput::Question { client, request, question } => {
                    self.answer_question(client, request, &question);
                }
                DriverOutput::Notice(notice) => self.journal.notice(self.now, &notice),
                DriverOutput::Stopped => end = Err(Exit::Clean),
                DriverOutput::Halt(halt) => end = end.and(Err(halt.into())),
            }
        }
        if end.is_err() {
            self.write_dirty();
        }
        for (id, reason) in slow {
            self.close(id, reason);
        }
        for id in self.removed_connections() {
            self.close(id, "the node was removed from the cluster");
        }
        end
    }

    /// Queues frames for a connection; `entries` complete the last one.
    /// If its node reads too slowly, adds it to `slow` with the reason.
    fn queue(
        &mut self,
        id: Option<ConnectionId>,
        slow: &mut Vec<(ConnectionId, &'static str)>,
        frames: Bytes,
        entries: Option<Bytes>,
    ) {
        let Some(id) = id else { return };
        let Some(connection) = self.connections.get_mut(id) else { return };
        // Without the new frame, so that a single frame always fits.
        let bulk_bytes = connection.out.bulk_bytes();
        trace_sent(
            &self.journal,
            connection,
            self.machine.describe,
            &frames,
            entries.as_deref().unwrap_or_default(),
        );
        match entries {
            Some(entries) => connection.out.push_bulk(frames, [entries]),
            None => connection.out.push_urgent(frames),
        }
        if matches!(connection.stage, ConnectionStage::Node { .. }) {
            if connection.out.urgent_bytes() > URGENT_BYTES {
                slow.push((id, "the peer isn't reading; heartbeats are queuing up"));
            } else if bulk_bytes > self.settings.most_bulk_bytes() {
                slow.push((id, "the peer reads too slowly; entries are queuing up"));
            }
        }
        self.connections.mark_dirty(id);
    }

    /// Returns the connections to removed nodes, if the committed configuration has changed since
    /// they were last returned. The caller closes them. When such a node connects again, it is told
    /// that it was removed.
    fn removed_connections(&mut self) -> Vec<ConnectionId> {
        let Phase::Serving(serving) = &mut self.phase else { return Vec::new() };
        let (index, settled) = serving.driver.raft().committed_configuration();
        if serving.removals_checked == index {
            return Vec::new();
        }
        // A leader that was removed transfers its leadership first. Until another node leads, it
        // needs this node's answers.
        let (_, leader) = serving.driver.raft().term_and_leader();
        if leader.is_none_or(|leader| settled.removed().contains(&leader)) {
            return Vec::new();
        }
        serving.removals_checked = index;
        let removed = settled.removed().iter();
        removed.flat_map(|member| self.links.all_to(*member)).collect()
    }
}
