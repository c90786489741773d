//! A member at work: starts the driver, carries out its outputs, and passes on the threads'
//! reports.

use std::time::Duration;

use raft_consensus::{Raft, Restored};
use raft_model::{Boot, BootstrapEntry, ClusterId, Epoch, Index, Provenance, Term};
use raft_ops::config::{self, Config, StorageClass, SyncPolicy};
use raft_storage::{ErrorClass, LogDone, LogReport, StorageError};
use raft_wire::{KeptSnapshot, MAX_BULK_FRAME_BYTES, StorageKind};

use super::Server;
use super::phase::{Phase, Serving};
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::connections::outbound::Outbound;
use crate::data::directory::{Formed, exit_of};
use crate::driver::{
    About, Driver, DriverInput, DriverOutput, Limits, MachineState, Setup, SnapshotRules,
};
use crate::exit::Exit;
use crate::identity::RollbackProtection;
use crate::identity::rejections::Rejections;
use crate::outside::Outside;

/// The most unanswered messages with entries to one member.
const INFLIGHT_MESSAGES: usize = 4096;

/// An upper bound for what a frame contains besides its entries.
const FRAME_OVERHEAD: u64 = 128;

/// The most reads that wait for a confirmation round. Each may contain any number of queries.
const WAITING_READS: usize = 4096;

/// Recent entries take at most one of so many parts of `MaxMemory`.
const RECENT_PART: u64 = 8;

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
        let about = self.about(cluster, epoch, restored.boot, (log_bytes, segments));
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
        self.journal.follows(restored.hard_state.term, &self.config);
        let text = format!("cluster {cluster}, entries up to {}", restored.last);
        self.journal.info("serving", &text);
        let seed = self.outside.random() as u64;
        let raft = Raft::new(self.core_config(), restored, self.now, seed);
        let limits = self.limits();
        let max_batch_bytes = self.config.cluster.max_batch_bytes;
        let snapshot_rules = snapshot_rules(&self.config.snapshot);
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
        driver.set_max_archive_age(self.max_archive_age);
        if self.ignores_permissions {
            driver.ignore_permissions();
        }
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
        for id in self.connections_in(|stage| matches!(stage, ConnectionStage::Client(_))) {
            self.introduce_client(id);
        }
        self.tell_certificate_warnings();
        self.tell_descriptors();
        self.tell_own_priority();
        self.note_own_levels();
        self.state.called_as_of = None;
        self.call_members();
        self.campaign_if_founder();
    }

    /// The limits for clients.
    pub(super) fn limits(&self) -> Limits {
        Limits {
            max_value_bytes: self.config.client.max_value_size,
            max_script_time: self.max_script_time,
            request_timeout: self.config.client.request_timeout,
            history_bytes: usize::try_from(self.recent_bytes()).unwrap_or(usize::MAX),
            max_memory: self.memory.limit,
            excess_memory: self.memory.excess,
        }
    }

    /// How many bytes of recent entries are kept. With little memory, the data needs it more.
    fn recent_bytes(&self) -> u64 {
        let most = self.memory.limit.map_or(u64::MAX, |limit| limit / RECENT_PART);
        self.config.cluster.recent_bytes.min(most)
    }

    fn core_config(&self) -> raft_consensus::Config {
        let cluster = &self.config.cluster;
        raft_consensus::Config {
            me: self.handshake.me().member,
            election_timeout: cluster.election_timeout,
            heartbeat_interval: cluster.heartbeat_interval,
            pre_vote: cluster.pre_vote,
            check_quorum: cluster.check_quorum,
            lease_reads: cluster.lease_reads,
            max_inflight_bytes: cluster.max_inflight_bytes,
            max_inflight_messages: INFLIGHT_MESSAGES,
            max_batch_bytes: MAX_BULK_FRAME_BYTES as u64 - FRAME_OVERHEAD,
            max_unpersisted_bytes: cluster.max_unpersisted_bytes,
            recent_bytes: self.recent_bytes(),
            max_waiting_reads: WAITING_READS,
            keep_entries: self.config.snapshot.keep_entries,
        }
    }

    pub(super) fn about(
        &self,
        cluster: ClusterId,
        epoch: Epoch,
        boot: Boot,
        (log_bytes, segments): (u64, usize),
    ) -> About {
        let me = self.handshake.me();
        let node = self.config.node_by_id(self.me);
        About {
            me: me.member,
            label: node.map(|node| node.label.clone()).unwrap_or_default(),
            address: me.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: me.feature_level,
            boot,
            cluster_name: me.cluster_name.clone(),
            cluster,
            epoch,
            storage: storage_kind(&self.config),
            election_timeout: self.config.cluster.election_timeout,
            log_bytes,
            segments: u32::try_from(segments).unwrap_or(u32::MAX),
        }
    }

    /// Lets a founder stand for election as soon as a quorum is connected, without a timeout.
    pub(super) fn campaign_if_founder(&mut self) {
        let Phase::Serving(serving) = &mut self.phase else { return };
        if !serving.is_founder {
            return;
        }
        let (_, configuration) = serving.driver.raft().configuration();
        let me = self.handshake.me().member;
        let is_there = |member| member == me || self.state.links.to(member).is_some();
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
                    let id = self.state.links.to(peer);
                    self.trace_sent(id, &frames, &[]);
                    self.queue(id, &mut slow, |out| out.push_urgent(frames));
                }
                DriverOutput::EntriesToPeer { peer, head, entries } => {
                    let id = self.state.links.to(peer);
                    self.trace_sent(id, &head, &entries);
                    self.queue(id, &mut slow, |out| out.push_bulk(head, [entries]));
                }
                DriverOutput::ToClient { client, replies } => {
                    let id = ConnectionId(client.0 as usize);
                    self.trace_sent(Some(id), &replies, &[]);
                    self.queue(Some(id), &mut slow, |out| out.push_urgent(replies));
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

    /// Queues frames for a connection. If its node reads too slowly, adds it to `slow` with the reason.
    fn queue(
        &mut self,
        id: Option<ConnectionId>,
        slow: &mut Vec<(ConnectionId, &'static str)>,
        push: impl FnOnce(&mut Outbound),
    ) {
        let Some(id) = id else { return };
        let Some(connection) = self.state.connections.get_mut(&id) else { return };
        // Without the new frame, so that a single frame always fits.
        let bulk_bytes = connection.out.bulk_bytes();
        push(&mut connection.out);
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.state.dirty.push(id);
        }
        if !matches!(connection.stage, ConnectionStage::Node { .. }) {
            return;
        }
        if connection.out.urgent_bytes() > URGENT_BYTES {
            slow.push((id, "the peer isn't reading; heartbeats are queuing up"));
        } else if bulk_bytes > self.most_bulk_bytes() {
            slow.push((id, "the peer reads too slowly; entries are queuing up"));
        }
    }

    /// The most bytes of entries that may wait for a connection. The core limits what is in flight to
    /// a member, but its count starts again at 0 after each probe, so they have a limit of their own.
    fn most_bulk_bytes(&self) -> usize {
        let window = usize::try_from(self.config.cluster.max_inflight_bytes).unwrap_or(usize::MAX);
        window.saturating_mul(2).saturating_add(MAX_BULK_FRAME_BYTES)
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
        removed.flat_map(|member| self.state.links.all_to(*member)).collect()
    }
}

fn storage_kind(config: &Config) -> StorageKind {
    match (config.cluster.storage_class, config.storage.sync) {
        (StorageClass::Memory, _) => StorageKind::Memory,
        (StorageClass::File, SyncPolicy::Always) => StorageKind::Synced,
        (StorageClass::File, SyncPolicy::None) => StorageKind::Unsynced,
    }
}

fn snapshot_rules(snapshot: &config::Snapshot) -> SnapshotRules {
    SnapshotRules {
        min_log_bytes: snapshot.min_log_size,
        log_ratio: snapshot.log_ratio,
        max_age: snapshot.max_age,
        max_lag_bytes: snapshot.max_lag_size,
    }
}
