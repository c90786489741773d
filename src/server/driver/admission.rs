//! Decides *whether* this node accepts a write; `writes.rs` decides when.
//!
//! A client's writes are admitted in *runs*, and a single write is a run of one. What holds for all
//! writes of a run is looked up once, as its [`RunRules`].

use raft_model::{EntryKind, Index, IndexRange, LogId};
use raft_state::machine::command::Envelope;
use raft_state::machine::users::{PermissionChange, extract_command};

use super::Driver;
use super::access::{RunAuthor, authorize_enabling};
use super::capacity::held_reply_bytes;
use super::clients::RequestError;
use super::consensus::ClientId;
use super::flow::WriteId;
use super::log::{Log, Proposal};

/// An upper bound on what a run adds to the memory estimate, per byte of its frames. The overhead
/// of cached entries, and their user's name, dominate for the shortest frames.
const MEMORY_PER_FRAME_BYTE: u64 = 14;

/// What holds for all writes of a run.
#[derive(Debug)]
pub(super) struct RunRules {
    client: ClientId,
    /// `Ok(None)` unless permissions are enforced.
    author: Result<Option<RunAuthor>, RequestError>,
    feature_level: u32,
    /// Whether the node has room for the run, whatever its commands are.
    has_capacity: bool,
}

/// A client's command, with its envelope decoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command<'a> {
    pub(super) bytes: &'a [u8],
    /// `None` if the command has none, or an invalid one.
    envelope: Option<Envelope<'a>>,
}

/// What to do with a write that isn't rejected.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    /// Log it as an entry of this kind.
    Append(EntryKind),
    /// Let the executor turn it into an entry.
    Execute,
    /// Give it the outcome of an earlier attempt, which is this unapplied entry.
    Join(LogId),
    /// Repeat the response to an earlier attempt, which was applied while this one waited.
    Repeat,
}

impl<'a> Command<'a> {
    #[inline(always)]
    pub(super) fn new(bytes: &'a [u8]) -> Command<'a> {
        let is_enveloped = !PermissionChange::matches_tag(bytes);
        Command { bytes, envelope: is_enveloped.then(|| Envelope::decode(bytes).ok()).flatten() }
    }

    /// Whether it opens a session or keeps it alive.
    pub(super) const fn is_renewal(&self) -> bool {
        matches!(self.envelope, Some(Envelope::Open { .. }))
    }

    /// The session of a command for the state machine, which is empty if it has none.
    #[inline(always)]
    fn session_name(&self) -> Option<&'a [u8]> {
        let Some(Envelope::Command(session)) = self.envelope else { return None };
        Some(session.map_or(&[], |header| header.id.name))
    }
}

impl RunRules {
    /// What identifies the command across its attempts, if it has a sequence number.
    #[inline(always)]
    pub(super) fn write_id<'a>(&'a self, command: Command<'a>) -> Option<WriteId<'a>> {
        let Some(Envelope::Command(Some(session))) = command.envelope else { return None };
        let author = self.author.as_ref().ok().and_then(Option::as_ref);
        Some(WriteId { session, user: author.and_then(RunAuthor::user) })
    }

    /// The entry for the command that was just accepted.
    #[inline(always)]
    pub(super) fn proposal<'a>(&'a mut self, kind: EntryKind, command: &'a [u8]) -> Proposal<'a> {
        let author = self.author.as_mut().ok().and_then(Option::as_mut);
        let named = author.and_then(|author| author.attach_user(kind, command));
        let (kind, payload) = named.unwrap_or((kind, command));
        Proposal { kind, payload, executed_at: None }
    }
}

impl Driver {
    /// The rules for a run whose frames have this total size.
    pub(super) fn run_rules(&mut self, client: ClientId, frame_bytes: u64) -> RunRules {
        let Driver { consensus, clients, replica, access, .. } = self;
        RunRules {
            client,
            author: access.run_author(consensus, clients, replica, client),
            feature_level: replica.common_state().feature_level(),
            has_capacity: matches!(
                self.has_capacity_for(frame_bytes * MEMORY_PER_FRAME_BYTE),
                Ok(true)
            ),
        }
    }

    /// Applies the admission rules, whose order determines which rejection a client gets. For a write
    /// that has waited, `applied_before` is the applied index at its arrival.
    #[inline(always)]
    pub(super) fn check_write(
        &mut self,
        rules: &mut RunRules,
        command: Command<'_>,
        applied_before: Option<Index>,
    ) -> Result<Verdict, RequestError> {
        if let Some(author) = rules.author.as_mut().map_err(|error| error.clone())? {
            author.authorize(command.bytes, command.session_name(), self.replica.machine())?;
        }
        if let Some(write) = rules.write_id(command)
            && let Some(verdict) = self.find_earlier_attempt(write, command.bytes, applied_before)
        {
            return Ok(verdict);
        }
        let Driver { consensus, replica, .. } = self;
        let (kind, required_level) = replica.classify_command(consensus.limits(), command.bytes)?;
        if !rules.has_capacity {
            self.check_capacity(command.bytes)?;
        }
        if required_level > rules.feature_level {
            self.check_feature_level(required_level)?;
        }
        let Driver { consensus, clients, log, replica, certificates, .. } = self;
        if kind == EntryKind::PERMISSIONS && consensus.raft().leadership_term().is_some() {
            certificates.check_command(consensus, clients, replica, rules.client, command.bytes)?;
        }
        if kind == EntryKind::PERMISSIONS {
            authorize_enabling(consensus, clients, replica, rules.client, command.bytes)?;
            self.access.check_disabling(command.bytes)?;
        } else {
            replica.check_against_data(consensus, log, command.bytes)?;
        }
        let needs_execution = replica.needs_execution(command.bytes);
        Ok(if needs_execution { Verdict::Execute } else { Verdict::Append(kind) })
    }

    /// Rejects a request whose entry or file needs a higher feature level than the cluster has.
    pub fn check_feature_level(&self, required: u32) -> Result<(), RequestError> {
        self.members.check_feature_level(&self.consensus, &self.replica, required)
    }

    /// A different write with the same number is no attempt. It gets its own entry, and is rejected
    /// when that is applied, since only then is it certain which write has taken the number.
    #[inline(always)]
    fn find_earlier_attempt(
        &mut self,
        write: WriteId<'_>,
        command: &[u8],
        applied_before: Option<Index>,
    ) -> Option<Verdict> {
        let term = self.consensus.leader_term()?;
        if let Some(before) = applied_before.filter(|index| *index < self.replica.applied_index())
            && let Some((entry, _)) =
                self.replica.common_state().cached_response(&write.session, write.user)
            && entry.index > before
        {
            return (!self.has_different_write(entry.index, command)).then_some(Verdict::Repeat);
        }
        let index = self.flow.find_earlier_attempt(&self.replica, write)?;
        (!self.has_different_write(index, command)).then(|| Verdict::Join(LogId::new(term, index)))
    }

    /// Whether `command` is certainly no retry of the entry at `index`. That is unknown once the
    /// entry has left the cache.
    #[cold]
    pub(super) fn has_different_write(&mut self, index: Index, command: &[u8]) -> bool {
        let find = |log: &Log| log.cache().slices(IndexRange { first: index, last: index }).next();
        let batch = find(&self.log).or_else(|| {
            // The cache doesn't show the latest entries until they are sealed.
            self.log.seal();
            find(&self.log)
        });
        let first = batch.as_ref().and_then(|batch| extract_command(batch.entry(index)?));
        first.is_some_and(|first| self.replica.machine().are_different_writes(first, command))
    }

    /// Whether any command may add this much memory. Fails if the node takes no write at all.
    fn has_capacity_for(&self, memory_bytes: u64) -> Result<bool, RequestError> {
        let Driver { consensus, clients, log, replica, snapshots, execution, capacity, .. } = self;
        if consensus.is_stopping() {
            return Err(RequestError::Stopping);
        }
        if !consensus.is_leader() {
            return Ok(true);
        }
        capacity.check_log_space(consensus, log, snapshots)?;
        let extra_memory = held_reply_bytes(clients, replica, execution) as u64 + memory_bytes;
        Ok(capacity.has_spare_capacity(consensus, log, replica, snapshots, extra_memory))
    }

    fn check_capacity(&self, command: &[u8]) -> Result<(), RequestError> {
        let Driver { consensus, clients, log, replica, snapshots, execution, capacity, .. } = self;
        if self.has_capacity_for(0)? {
            return Ok(());
        }
        let reply_bytes = held_reply_bytes(clients, replica, execution);
        capacity.check_growth(consensus, log, replica, snapshots, reply_bytes, command)
    }
}
