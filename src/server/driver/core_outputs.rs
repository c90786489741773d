//! Passes what the core asks for to the parts that do it, in order.

use raft_consensus::{Event, Output, Refusal, Token};
use raft_wire::ReplyBody;

use super::Driver;
use super::clients::RequestRefusal;
use super::core::{Notice, TokenKind};
use super::log::{DiskRead, EntriesFor, Reader, Source};

impl Driver {
    /// Carries out all outputs of the core, and then what follows from a change of leader.
    pub(super) fn follow_core(&mut self) {
        while let Some(output) = self.core.poll_raft() {
            // Proposals that follow each other become one batch.
            if !matches!(output, Output::Proposed { .. }) {
                self.log.seal();
            }
            self.access.note_change(self.core.outbox(), &output);
            self.carry_out(output);
        }
        self.snapshots.drop_uninstalled(self.core.outbox());
        self.log.seal();
        self.follow_leadership();
    }

    fn carry_out(&mut self, output: Output) {
        let Driver { core, clients, log, replica, access, members, snapshots, .. } = self;
        match output {
            Output::Proposed { token, header, configuration } => match token.map(TokenKind::of) {
                Some(TokenKind::Proposal(number)) => self.append_proposal(number, header),
                Some(TokenKind::Change(number)) => {
                    let waiter = members.change_accepted(number);
                    self.append_core_entry(waiter, header, configuration.as_deref());
                }
                None => self.append_core_entry(None, header, configuration.as_deref()),
                Some(other) => unreachable!("{other:?} becomes no entry"),
            },
            Output::Extend { keep, batch } => {
                access.truncate_and_append(keep, &batch);
                log.truncate_and_append(keep, &batch);
            }
            Output::Write(write) => log.queue_write(write),
            Output::Replicate { to, term, prev, commit, span } => {
                log.replicate(core, EntriesFor { to, term, prev, commit, span });
            }
            Output::Send(message) => core.send(&message),
            Output::Apply(span) => {
                log.note_commit(core, span.last);
                replica.commit(core.outbox(), span);
            }
            Output::Release(index) => log.release(index),
            Output::ReadAt { token, index } => {
                replica.confirm_reads(TokenKind::number(token, TokenKind::Read), index)
            }
            Output::Refused { token, reason } => self.refused(token, reason),
            Output::Transferred(token) => {
                members.transferred(core, TokenKind::number(token, TokenKind::Transfer))
            }
            Output::Unchanged { token, index } => {
                if let Some(waiter) =
                    members.change_accepted(TokenKind::number(token, TokenKind::Change))
                {
                    clients.reply_body(waiter.client, waiter.request, ReplyBody::Members { index });
                }
            }
            Output::ReadLog { peer, ticket, first, last, max_bytes } => {
                let reader = Reader::Peer { peer, ticket };
                let source = Source::Entries { first, last };
                log.files().read(DiskRead { reader, source, max_bytes });
            }
            Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                let reader = Reader::Peer { peer, ticket };
                let source = Source::Snapshot { id: snapshot, offset };
                let read = DiskRead { reader, source, max_bytes };
                snapshots.read_chunk_for_peer(log.files(), replica, peer, snapshot, read);
            }
            Output::SendChunk { to, term, snapshot, offset, bytes } => {
                snapshots.send_chunk(core.outbox(), to, term, snapshot, offset, bytes);
            }
            Output::StoreChunk { snapshot, offset, bytes } => {
                log.files().store(snapshot, offset, bytes);
            }
            Output::LoadReceived(snapshot) => self.load_received(snapshot),
            Output::DiscardReceived(snapshot) => log.files().discard(snapshot),
            Output::Install { snapshot, begins_anew } => self.install(snapshot, begins_anew),
            Output::Compact { through, wanted } => {
                log.compact(through, wanted, snapshots.max_lag_bytes(core.now()));
            }
            Output::KeepSnapshots(keep) => snapshots.keep_only(log.files(), keep),
            Output::Event(event) => self.event(event),
        }
    }

    fn refused(&mut self, token: Token, reason: Refusal) {
        let Driver { core, clients, replica, members, .. } = self;
        match TokenKind::of(token) {
            TokenKind::Proposal(number) => self.proposal_refused(number, reason),
            TokenKind::Read(group) => {
                replica.refuse_reads(clients, group, &RequestRefusal::of_core(reason, core));
            }
            TokenKind::Transfer(number) => members.transfer_refused(core, clients, number, reason),
            TokenKind::Change(number) => members.change_refused(core, clients, number, reason),
        }
    }

    fn event(&mut self, event: Event) {
        match &event {
            Event::Role { role, .. } => self.members.note_role(self.core.now(), *role),
            Event::SnapshotLost(_) => self.snapshots.note_loss(),
            Event::Configuration { .. } => {
                self.replica.review_dispute(&mut self.core);
            }
            _ => {}
        }
        self.core.notice(Notice::Core(event));
    }

    /// Answers the requests that depend on who leads.
    fn follow_leadership(&mut self) {
        let Driver { core, clients, replica, members, snapshots, .. } = self;
        if core.update_leading_term() {
            replica.abandon_checkpoint(core.now());
            replica.refuse_held_reads(core, clients);
            snapshots.refuse_for_lost_leadership(core, clients);
            replica.abandon_writes(core, clients);
            members.schedule_arrivals_check();
        }
        if members.update_leader(core) {
            replica.refuse_held_reads(core, clients);
        }
        replica.refer_waiting_reads(core, clients);
        members.answer_transfers(core, clients);
        core.halt_if_another_leads();
    }
}
