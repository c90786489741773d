//! Appends a run of client commands to the leader's log, with one admission check for all of them.

use raft_model::{EntryHeader, EntryKind, LogId, LogTime, Term, Time};

use super::core::Raft;
use super::interface::Input;
use super::log_view::LogView;

/// Assigns log positions to commands. For each, it replaces one [`Input::Propose`] and the
/// resulting [`Output::Proposed`](super::Output::Proposed).
#[derive(Debug)]
pub struct CommandAppender<'a> {
    log: &'a mut LogView,
    term: Term,
    time: LogTime,
    free_bytes: u64,
}

impl Raft {
    /// Starts a run of commands. Returns `None` if the node accepts no proposals, or if it has
    /// pending outputs, which the new entries must not overtake.
    pub fn command_appender(&mut self, now: Time) -> Option<CommandAppender<'_>> {
        self.handle(now, Input::ClockUpdate);
        if !self.outputs.is_empty() || self.proposal_error(0).is_some() {
            return None;
        }
        Some(CommandAppender {
            term: self.durability.current_term(),
            time: self.clock.read(),
            free_bytes: self.config.max_unpersisted_bytes.saturating_sub(self.pending_bytes()),
            log: &mut self.log,
        })
    }
}

impl CommandAppender<'_> {
    /// Appends an entry of `bytes` encoded bytes, unless too much would then be uncommitted. The
    /// caller must add the entry to its log before it polls the core.
    #[inline]
    pub fn append(&mut self, bytes: u64) -> Option<EntryHeader> {
        self.free_bytes = self.free_bytes.checked_sub(bytes)?;
        let id = LogId::new(self.term, self.log.push(self.term, bytes));
        Some(EntryHeader { kind: EntryKind::COMMAND, id, time: self.time })
    }
}
