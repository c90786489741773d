//! Carries out what the core asks for, in order.

use super::disk_reads::{DiskRead, Reader, Source};
use super::group_commit::LogWrite;
use super::peers::EntriesFor;
use super::{Asked, Driver, DriverOutput, Notice};
use crate::machine::users::PermissionChange;
use crate::model::{Body, Configuration, EntryHeader, EntryKind, Message};
use crate::raft::{Event, Output, Refusal, Token, Write};

impl Driver {
    pub(super) fn carry_out(&mut self, output: Output) {
        if !matches!(output, Output::Proposed { .. }) {
            self.recent.seal();
        }
        self.note_change(&output);
        match output {
            Output::Proposed { token, header, configuration } => {
                self.encode(token, header, configuration.as_deref());
            }
            Output::Refused { token, reason } => self.refused(token, reason),
            Output::Extend { keep, batch } => {
                self.access.extended(keep, &batch);
                // The entries lie in a buffer for reading, among heartbeats and free space. They may stay in
                // memory for days, where only their own length is counted.
                self.recent.extend(keep, batch.copied());
            }
            Output::Write(write) => self.gather(write),
            Output::Send(message) => self.send(&message),
            Output::Replicate { to, term, prev, commit, span } => {
                let outputs = &mut self.outputs;
                let entries = EntriesFor { to, term, prev, commit, span };
                self.peers.frames(&self.recent, entries, |head, entries| {
                    outputs.push_back(DriverOutput::EntriesToPeer { peer: to, head, entries });
                });
            }
            Output::ReadLog { peer, ticket, first, last, max_bytes } => {
                let (reader, source) =
                    (Reader::Peer { peer, ticket }, Source::Entries { first, last });
                self.files.reads.push(DiskRead { reader, source, max_bytes });
            }
            Output::Apply(span) => {
                self.note_commit(span);
                self.replica.applying.extend(span);
            }
            Output::ReadAt { token, index } => match Asked::of(token) {
                Asked::Read(number) => {
                    self.requests.reads.confirm(number, index);
                    self.requests.reads.applied(self.replica.applying.applied());
                }
                other => unreachable!("{other:?} isn't a read"),
            },
            Output::Transferred(token) => match Asked::of(token) {
                Asked::Transfer(number) => self.transferred(number),
                other => unreachable!("{other:?} isn't a transfer"),
            },
            Output::Unchanged { token, index } => match Asked::of(token) {
                Asked::Change(number) => self.change_unneeded(number, index),
                other => unreachable!("{other:?} isn't a membership change"),
            },
            Output::Release(index) => self.recent.release(index),
            Output::ReadChunk { peer, ticket, snapshot, offset, max_bytes } => {
                let reader = Reader::Peer { peer, ticket };
                let source = Source::Snapshot { id: snapshot, offset };
                self.read_chunk_for_peer(peer, snapshot, DiskRead { reader, source, max_bytes });
            }
            Output::SendChunk { to, term, snapshot, offset, bytes } => {
                self.send_chunk(to, term, (snapshot, offset, bytes));
            }
            Output::StoreChunk { snapshot, offset, bytes } => {
                self.files.store(snapshot, offset, bytes);
            }
            Output::LoadReceived(snapshot) => self.load_received(snapshot),
            Output::DiscardReceived(snapshot) => self.files.discard(snapshot),
            Output::Install { snapshot, begins_anew } => self.install(snapshot, begins_anew),
            Output::Compact { through, wanted } => self.compact(through, wanted),
            Output::KeepSnapshots(keep) => self.keep_snapshots(keep),
            Output::Event(event) => self.event(event),
        }
    }

    fn send(&mut self, message: &Message) {
        if let Body::Heartbeat { round, commit, levels: matches, .. } = &message.body
            && !matches.is_empty()
            && self.leadership.matches_of != Some((message.term, *round))
        {
            // All members get the same match indexes in a round, so the caller gets them once.
            self.leadership.matches_of = Some((message.term, *round));
            self.outputs.push_back(DriverOutput::Matches {
                term: message.term,
                commit: *commit,
                matches: matches.clone(),
            });
        }
        if !self.peers.send(message) {
            self.figures.peers.entry(message.to.id).or_default().unsent += 1;
        }
    }

    /// Encodes the next entry of the log. From then on, its client waits for the entry to be
    /// applied.
    fn encode(
        &mut self,
        token: Option<Token>,
        header: EntryHeader,
        configuration: Option<&Configuration>,
    ) {
        self.wall_clock.observe(header, self.now);
        self.access.cut(header.id.index.previous());
        if let Some(configuration) = configuration {
            let mut payload = Vec::new();
            configuration.encode(&mut payload);
            self.recent.append(header, &payload);
            if let Some(Asked::Change(number)) = token.map(Asked::of)
                && let Some(waiter) = self.requests.member_changes.answered(number)
            {
                self.requests.proposals.appended(header.id, waiter);
            }
            return;
        }
        let Some(token) = token else {
            self.recent.append(header, &[]);
            return;
        };
        let Asked::Proposal(number) = Asked::of(token) else {
            unreachable!("only proposals become entries with a payload")
        };
        let proposal = self.requests.proposals.answered(number);
        if header.kind == EntryKind::PERMISSIONS {
            self.access.appended(header.id.index, &proposal.payload);
        }
        let header = EntryHeader { time: proposal.time.unwrap_or(header.time), ..header };
        self.recent.append(header, &proposal.payload);
        if let Some(mut waiter) = proposal.waiter {
            if proposal.time.is_some() {
                // A slow execution may have used up the request's time. Its commit gets as much again.
                waiter.deadline = self.now + waiter.deadline.since(waiter.since);
            }
            self.requests.proposals.appended(header.id, waiter);
        }
    }

    fn refused(&mut self, token: Token, reason: Refusal) {
        match Asked::of(token) {
            Asked::Proposal(number) => {
                let proposal = self.requests.proposals.answered(number);
                match proposal.waiter {
                    Some(waiter) => {
                        if PermissionChange::is_kind_of(&proposal.payload) {
                            self.access.refused();
                        }
                        self.refuse(waiter.client, waiter.request, reason);
                    }
                    None => {
                        self.replica.checkpoints.give_up(self.now);
                        self.peers.check_arrivals_later(self.now);
                    }
                }
            }
            Asked::Read(number) => {
                for ask in self.requests.reads.refuse(number) {
                    self.refuse(ask.client, ask.request, reason);
                }
            }
            Asked::Transfer(number) => self.transfer_refused(number, reason),
            Asked::Change(number) => self.change_refused(number, reason),
        }
    }

    fn gather(&mut self, write: Write) {
        let Write { seq, hard_state, keep, span, reset } = write;
        let batches = span.map_or_else(Vec::new, |span| self.recent.slices(span).collect());
        let is_reset = reset.is_some();
        self.log.push(LogWrite { seq, hard_state, keep, is_reset, batches });
    }

    fn event(&mut self, event: Event) {
        if let Event::Role { role, .. } = &event {
            self.facts.role_changed(*role, self.now);
        }
        if matches!(event, Event::SnapshotLost(_)) {
            self.snapshots.schedule.lost();
        }
        if matches!(event, Event::Configuration { .. }) {
            self.review_dispute();
        }
        self.notice(Notice::Core(event));
    }
}
