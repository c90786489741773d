//! Dispatches the outputs of the consensus core, in order, to the components that execute them.
//!
//! The components are fields of `Driver`. Among them, `consensus` wraps the core, `replica` holds
//! the state machine with the pending reads and writes, and `access` does access control. An
//! output's `token` identifies the request that caused it.

use raft_consensus::{Event, Output, RaftError, RequestToken};
use raft_model::{ConfigurationEntry, EntryHeader};
use raft_wire::ReplyBody;

use super::Driver;
use super::clients::RequestError;
use super::consensus::{NodeEvent, TokenKind, Waiter};
use super::log::{DiskRead, ReadRequester, ReadSource, ReplicateRequest};

impl Driver {
    /// Processes all pending outputs of the core, and then handles any leadership change.
    pub(super) fn process_consensus_outputs(&mut self) {
        self.flow
            .gather_writes(&mut self.consensus, &self.replica, || self.execution.queued_writes());
        while let Some(output) = self.consensus.poll_raft() {
            self.process_output(output);
        }
        self.snapshots.drop_uninstalled(self.consensus.outbox());
        self.log.seal();
        self.handle_leadership_change();
    }

    /// Processes the outputs that a leader's new entries must not overtake.
    #[inline]
    pub(super) fn prepare_to_append(&mut self) {
        while self.consensus.raft().leadership_term().is_some()
            && let Some(output) = self.consensus.pop_queued_output()
        {
            self.process_output(output);
        }
    }

    fn process_output(&mut self, output: Output) {
        // Consecutive entries form one batch. Sealing closes that batch, and makes its entries
        // visible to the handlers of other outputs.
        if !matches!(output, Output::Proposed { .. }) {
            self.log.seal();
        }
        self.access.audit_consensus_output(self.consensus.outbox(), &output);
        self.dispatch_output(output);
    }

    fn dispatch_output(&mut self, output: Output) {
        let Driver { consensus, clients, log, replica, access, members, snapshots, .. } = self;
        match output {
            Output::Proposed { token, header, configuration } => {
                let id = token.map(|it| TokenKind::expect_id(it, TokenKind::MembershipChange));
                let waiter = id.and_then(|id| members.on_change_accepted(id));
                self.append_consensus_entry(waiter, header, configuration.as_deref());
            }
            Output::ExtendLog { last_kept, batch } => {
                access.truncate_and_append(last_kept, &batch);
                log.truncate_and_append(last_kept, &batch);
            }
            Output::Write(write) => log.queue_write(write),
            Output::SendAppendEntries { to, term, prev_log_id, leader_commit, range } => {
                log.replicate(
                    consensus,
                    ReplicateRequest { to, term, prev_log_id, leader_commit, range },
                );
            }
            Output::Send(message) => consensus.send(&message),
            // The stored commit index is final, and no read may see a later state.
            Output::Apply(_) if !log.writes().is_running() => {}
            Output::Apply(range) => {
                log.on_commit(consensus, range.last);
                replica.on_committed(consensus.outbox(), range);
            }
            Output::ReleaseEntries(index) => log.release(index),
            Output::ReadAt { token, index } => {
                replica.confirm_reads(TokenKind::expect_id(token, TokenKind::Read), index)
            }
            Output::Rejected { token, reason } => self.on_rejected(token, reason),
            Output::LeadershipTransferred(token) => members
                .on_transfer_completed(consensus, TokenKind::expect_id(token, TokenKind::Transfer)),
            Output::MembershipUnchanged { token, index } => {
                if let Some(waiter) = members
                    .on_change_accepted(TokenKind::expect_id(token, TokenKind::MembershipChange))
                {
                    clients.reply_body(
                        waiter.client,
                        waiter.request_id,
                        ReplyBody::Members { index },
                    );
                }
            }
            Output::ReadLog { peer, ticket, first, last, max_bytes } => {
                let requester = ReadRequester::Peer { peer, ticket };
                let source = ReadSource::Entries { first, last };
                log.files().queue_read(DiskRead { requester, source, max_bytes });
            }
            Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                let requester = ReadRequester::Peer { peer, ticket };
                let source = ReadSource::Snapshot { id: snapshot, offset };
                let read = DiskRead { requester, source, max_bytes };
                snapshots.read_chunk_for_peer(log.files(), replica, peer, snapshot, read);
            }
            Output::SendChunk { to, term, snapshot, offset, bytes } => {
                snapshots.send_chunk(consensus.outbox(), to, term, snapshot, offset, bytes);
            }
            Output::StoreChunk { snapshot, offset, bytes } => {
                log.files().store_chunk(snapshot, offset, bytes);
            }
            Output::LoadSnapshot(snapshot) => self.load_received_snapshot(snapshot),
            Output::DiscardSnapshot(snapshot) => log.files().discard_received(snapshot),
            Output::RestoreSnapshot { snapshot, resets_log } => {
                self.install_snapshot(snapshot, resets_log)
            }
            Output::Compact { max_index, preferred_index } => {
                // The state may have changed in this iteration.
                log.load_archiver_record(consensus, replica.common_state());
                log.compact(max_index, preferred_index, snapshots.max_lag_bytes(consensus.now()));
            }
            Output::RetainSnapshots(keep) => snapshots.retain_snapshots(log.files(), keep),
            Output::Event(event) => self.on_raft_event(event),
        }
    }

    /// Appends an entry that the core has created: a configuration, or a no-op.
    fn append_consensus_entry(
        &mut self,
        waiter: Option<Waiter>,
        header: EntryHeader,
        configuration: Option<&ConfigurationEntry>,
    ) {
        let payload = configuration.map(ConfigurationEntry::encode).unwrap_or_default();
        self.access.truncate(header.id.index.previous());
        self.log.append_from_core(self.consensus.now(), header, &payload);
        if let Some(waiter) = waiter {
            self.replica.register_waiter(header.id, waiter);
        }
    }

    fn on_rejected(&mut self, token: RequestToken, reason: RaftError) {
        let Driver { consensus, clients, replica, members, .. } = self;
        match TokenKind::from_token(token) {
            TokenKind::Read(group_id) => {
                replica.reject_reads(
                    clients,
                    group_id,
                    &RequestError::from_raft_error(reason, consensus),
                );
            }
            TokenKind::Transfer(id) => members.on_transfer_rejected(consensus, clients, id, reason),
            TokenKind::MembershipChange(id) => {
                members.on_change_rejected(consensus, clients, id, reason)
            }
        }
    }

    fn on_raft_event(&mut self, event: Event) {
        match &event {
            Event::RoleChanged { role, .. } => {
                self.members.update_role(self.consensus.now(), *role)
            }
            Event::SnapshotLost(snapshot) => self.snapshots.on_snapshot_lost(*snapshot),
            Event::ConfigurationChanged { .. } => {
                // A dispute is a mismatch between the members' state hashes. Removing a member may
                // end it.
                self.replica.recheck_dispute(&mut self.consensus);
            }
            _ => {}
        }
        self.consensus.emit_event(NodeEvent::Raft(event));
    }

    /// Completes the pending requests that depend on which node is the leader.
    fn handle_leadership_change(&mut self) {
        let Driver { consensus, clients, replica, members, snapshots, flow, .. } = self;
        // This node has gained or lost leadership.
        if consensus.update_leader_term() {
            replica.abandon_checkpoint(consensus.now());
            replica.reject_deferred_reads(consensus, clients);
            snapshots.reject_on_leadership_loss(consensus, clients);
            replica.abandon_writes(consensus, clients);
            flow.on_leadership_changed(consensus, clients);
            members.schedule_reconcile();
        }
        // The known leader has changed, which also affects a follower.
        if members.update_leader(consensus) {
            replica.reject_deferred_reads(consensus, clients);
        }
        replica.redirect_waiting_reads(consensus, clients);
        members.respond_to_transfers(consensus, clients);
        consensus.halt_after_failover();
    }
}
