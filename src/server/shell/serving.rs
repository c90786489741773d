//! The serving phase of a cluster member: starts the driver, performs the I/O that it outputs, and
//! forwards the worker threads' reports to it.

use std::time::Duration;

use bytes::Bytes;
use raft_consensus::{InitialState, Raft};
use raft_model::events::LogEvent;
use raft_model::{BootstrapEntry, Index, Provenance, StoredCommit, Term};
use raft_storage::{ErrorClass, LogOutcome, LogReport, StorageError};
use raft_wire::RetainedSnapshot;

use super::Server;
use super::parts::phase::{NodePhase, ServingState};
use super::parts::trace::trace_sent;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::data::directory::BootstrappedDirectory;
use crate::driver::{Driver, DriverInput, DriverOutput, DriverSetup, MachineState, NodeMetadata};
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::identity::RollbackProtection;
use crate::identity::rejections::RejectionTracker;
use crate::io_trait::Io;

/// The maximum number of bytes, excluding log entries, queued for a peer. A peer that doesn't even
/// read heartbeats is disconnected.
const MAX_URGENT_BYTES: usize = 1 << 20;

impl<I: Io> Server<I> {
    /// Starts the disk threads, and then the driver with the log and state from the data directory.
    /// `is_bootstrapper` is set if this node bootstrapped the cluster.
    pub(crate) fn start_serving(
        &mut self,
        directory: BootstrappedDirectory,
        is_bootstrapper: bool,
    ) -> Result<(), ExitReason> {
        let BootstrappedDirectory { cluster, epoch, log_bytes, segment_count, .. } = directory;
        let bootstrap = directory.bootstrap.clone();
        let BootstrappedDirectory {
            initial_state,
            provenance,
            stored_commit,
            workers,
            machine,
            snapshots,
            permission_entries,
            ..
        } = directory;
        self.io
            .start_disk_threads(workers)
            .map_err(|error| ExitReason::System { resource: "to start a thread", error })?;
        let metadata = self.settings.node_metadata(
            self.handshaker.local_node(),
            cluster,
            epoch,
            initial_state.boot,
            log_bytes,
            segment_count,
        );
        self.start_driver(
            (initial_state, provenance, stored_commit),
            (machine, snapshots),
            metadata,
            bootstrap,
            is_bootstrapper,
        );
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_permission_entries(permission_entries);
        }
        Ok(())
    }

    /// Creates the Raft core and the driver, enters the serving phase, and dials the members.
    /// `provenance` is the stored state with which a rolled-back directory is detected.
    pub(super) fn start_driver(
        &mut self,
        (initial_state, provenance, stored_commit): (InitialState, Provenance, StoredCommit),
        (machine, snapshots): (MachineState, Vec<RetainedSnapshot>),
        metadata: NodeMetadata,
        bootstrap: BootstrapEntry,
        is_bootstrapper: bool,
    ) {
        let (cluster, epoch) = (metadata.cluster, metadata.epoch);
        let history = bootstrap.history_id();
        self.logger.set_follower(initial_state.hard_state.term, self.settings.config());
        let text = format!("cluster {cluster}, entries up to {}", initial_state.last);
        self.logger.log(LogEvent::Serving, &text);
        let seed = self.io.random() as u64;
        let raft = Raft::new(
            self.settings.raft_config(self.handshaker.local_node().member),
            initial_state,
            self.now,
            seed,
        );
        let limits = self.settings.limits(&self.memory);
        let max_batch_bytes = self.settings.config().cluster.max_batch_bytes;
        let snapshot_policy = self.settings.snapshot_policy();
        let setup = DriverSetup {
            metadata,
            limits,
            bootstrap,
            raft,
            stored_commit,
            machine,
            max_batch_bytes,
            snapshot_policy,
            snapshots,
        };
        self.close_unverified_clients();
        self.close_foreign_clients(cluster, history);
        let driver = self.create_driver(setup);
        let local_node = self.handshaker.local_node();
        let serving = ServingState {
            announced_term: driver.raft().last_log_id().term,
            adopted_term: Term::ZERO,
            removals_checked_index: Index::ZERO,
            pending_rebootstrap: None,
            history,
            rejections: RejectionTracker::default(),
            written_commit: provenance.committed,
            next_commit_write_at: self.now,
            protection: RollbackProtection::new(
                local_node.member,
                local_node.start,
                provenance,
                driver.raft(),
            ),
            pending_log_copy: None,
            pending_exit: None,
            driver,
            cluster,
            epoch,
            is_bootstrapper,
        };
        self.phase = NodePhase::Serving(Box::new(serving));
        for id in self.connections.ids_in_stage(|stage| matches!(stage, ConnectionStage::Client(_)))
        {
            self.register_client(id);
        }
        self.report_certificate_warnings();
        self.report_local_certificate();
        self.report_fd_limit();
        self.report_local_priority();
        self.record_local_feature_levels();
        self.dialer.clear_configuration();
        self.dial_members();
        self.campaign_if_bootstrapper();
    }

    fn create_driver(&mut self, setup: DriverSetup) -> Driver {
        let mut driver = Driver::new(setup, self.now);
        driver.set_wall_clock(self.io.now(), self.io.wall_time());
        self.settings.configure_driver(&mut driver, &self.memory);
        if self.io.treats_data_as_large() {
            driver.treat_data_as_large();
        }
        if !self.io.gathers_writes() {
            driver.disable_gathering();
        }
        if let Some((bytes, entries)) = self.io.fixed_write_window() {
            driver.fix_write_window(bytes, entries);
        }
        driver
    }

    /// If this node bootstrapped the cluster, campaigns as soon as a quorum is connected, without
    /// waiting for an election timeout.
    pub(super) fn campaign_if_bootstrapper(&mut self) {
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        if !serving.is_bootstrapper {
            return;
        }
        let (_, configuration) = serving.driver.raft().configuration();
        let local_member = self.handshaker.local_node().member;
        let is_connected =
            |member| member == local_member || self.links.send_connection(member).is_some();
        let voters = || configuration.members().iter().filter(|info| info.standing.votes());
        let connected_voters =
            voters().filter(|info| info.identity().is_some_and(is_connected)).count();
        if connected_voters > voters().count() / 2 {
            serving.is_bootstrapper = false;
            serving.driver.handle(self.now, DriverInput::Campaign);
        }
    }

    pub(super) fn handle_log_report(
        &mut self,
        result: Result<LogReport, StorageError>,
        elapsed: Duration,
    ) -> Result<(), ExitReason> {
        match result {
            Ok(report) if report.outcome == LogOutcome::Rebootstrapped => self.finish_rebootstrap(),
            Ok(report) => self.notify_driver(DriverInput::LogDone { report, elapsed }),
            Err(error) if error.class() == ErrorClass::NoSpace && self.phase.is_serving() => {
                self.notify_driver(DriverInput::LogFull { error });
            }
            Err(error) => return Err(storage_error_to_exit(error)),
        }
        Ok(())
    }

    /// Executes all pending outputs of the driver. Returns an error if the node must exit, even
    /// after a clean shutdown.
    pub(super) fn process_driver_outputs(&mut self) -> Result<(), ExitReason> {
        self.update_protection();
        let mut slow_peers = Vec::new();
        let mut result = Ok(());
        while let NodePhase::Serving(serving) = &mut self.phase
            && let Some(output) = serving.driver.poll()
        {
            match output {
                DriverOutput::SendToPeer { peer, frames } => {
                    let id = self.links.send_connection(peer);
                    self.queue_frames(id, &mut slow_peers, frames, None);
                }
                DriverOutput::SendEntries { peer, header, entries } => {
                    let id = self.links.send_connection(peer);
                    self.queue_frames(id, &mut slow_peers, header, Some(entries));
                }
                DriverOutput::SendToClient { client, replies } => {
                    let id = ConnectionId(client.0 as usize);
                    self.queue_frames(Some(id), &mut slow_peers, replies, None);
                }
                DriverOutput::FlushPeers => self.flush_peers(),
                DriverOutput::Log(work) => self.io.submit_log_work(work),
                DriverOutput::File(work) => self.io.submit_file_work(work),
                DriverOutput::Lineage(work) => self.io.submit_lineage_work(work),
                DriverOutput::Execute(job) => self.io.submit_executor_job(job),
                DriverOutput::SnapshotJob(job) => self.io.submit_snapshot_job(job),
                DriverOutput::MatchIndexes { term, commit, matches } => {
                    let (_, configuration) = serving.driver.raft().configuration();
                    self.handshaker.record_progress(term, commit, &matches, configuration);
                }
                DriverOutput::AdminRequest { client, request_id, request } => {
                    self.handle_admin_request(client, request_id, &request);
                }
                DriverOutput::Event(event) => self.logger.log_node_event(self.now, &event),
                DriverOutput::Stopped => result = Err(ExitReason::Clean),
                DriverOutput::Halt(error) => result = result.and(Err(error.into())),
            }
        }
        if result.is_err() {
            self.flush_all();
        }
        for (id, reason) in slow_peers {
            self.close(id, reason);
        }
        for id in self.poll_removed_connections() {
            self.close(id, "the node was removed from the cluster");
        }
        result
    }

    /// Queues frames on a connection. `entries` is the payload of the last frame. A peer that reads
    /// too slowly is added to `slow_peers` with the reason.
    fn queue_frames(
        &mut self,
        id: Option<ConnectionId>,
        slow_peers: &mut Vec<(ConnectionId, &'static str)>,
        frames: Bytes,
        entries: Option<Bytes>,
    ) {
        let Some(id) = id else { return };
        let Some(connection) = self.connections.get_mut(id) else { return };
        // Measure before adding the new frame, so that a single frame always fits.
        let bulk_bytes = connection.send_queue.bulk_bytes();
        trace_sent(
            &self.logger,
            connection,
            self.machine_type.describe,
            &frames,
            entries.as_deref().unwrap_or_default(),
        );
        match entries {
            Some(entries) => connection.send_queue.push_bulk(frames, [entries]),
            None => connection.send_queue.push_urgent(frames),
        }
        if matches!(connection.stage, ConnectionStage::Peer { .. }) {
            if connection.send_queue.urgent_bytes() > MAX_URGENT_BYTES {
                slow_peers.push((id, "the peer isn't reading; heartbeats are queuing up"));
            } else if bulk_bytes > self.settings.max_bulk_bytes() {
                slow_peers.push((id, "the peer reads too slowly; entries are queuing up"));
            }
        }
        self.connections.mark_dirty(id);
    }

    /// Returns the connections to removed nodes if the committed configuration has changed since
    /// they were last returned. The caller closes them. A removed node learns of its removal when
    /// it reconnects.
    fn poll_removed_connections(&mut self) -> Vec<ConnectionId> {
        let NodePhase::Serving(serving) = &mut self.phase else { return Vec::new() };
        let (index, committed) = serving.driver.raft().committed_configuration();
        if serving.removals_checked_index == index {
            return Vec::new();
        }
        // A removed leader first transfers its leadership, and needs this node's responses until
        // there is a new leader.
        let (_, leader) = serving.driver.raft().term_and_leader();
        if leader.is_none_or(|leader| committed.removed().contains(&leader)) {
            return Vec::new();
        }
        serving.removals_checked_index = index;
        let removed = committed.removed().iter();
        removed.flat_map(|member| self.links.connections_to(*member)).collect()
    }
}
