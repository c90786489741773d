//! Decides whether this node accepts writes now, for both write paths: the general one asks about
//! one write, and the fast one about a whole run.
//!
//! A run doesn't show its commands. So a rule that needs the command has to defer a run, whose
//! writes then come back one by one.

use bytes::Bytes;
use raft_model::EntryKind;
use raft_wire::RequestBody;

use super::Driver;
use super::capacity::held_reply_bytes;
use super::clients::RequestError;
use super::consensus::ClientId;
use super::execution::is_machine_far_behind;

/// An upper bound on what a run adds to the memory estimate, per byte of its frames. The overhead
/// of cached entries dominates for the shortest frames.
const MEMORY_PER_FRAME_BYTE: u64 = 10;

/// The writes that ask for admission.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writes<'a> {
    One(ClientId, &'a Bytes),
    /// Any commands that pass `Replica::is_plain_command`, in frames of this total size.
    Run {
        frame_bytes: u64,
    },
}

/// What to do with writes that aren't rejected.
#[derive(Clone, Copy, Debug)]
pub(super) enum Admission {
    /// Log them as entries of this kind.
    Append(EntryKind),
    /// Let the executor turn the write into an entry.
    Execute,
    /// Ask again: about one write when the executor's job has finished, and about the writes of a
    /// run one by one.
    Defer,
}

impl Driver {
    /// Applies the admission rules. Their order determines which rejection a client gets.
    // Inlining leaves each path with only the branches for its kind of `Writes`.
    #[inline(always)]
    pub(super) fn admit(&mut self, writes: Writes<'_>) -> Result<Admission, RequestError> {
        let Driver { consensus, clients, log, replica, access, snapshots, capacity, .. } = self;
        // A running executor job may depend on the current end of the log.
        if self.execution.blocks_proposals() {
            return Ok(Admission::Defer);
        }
        if access.needs_authorization(replica) {
            let Writes::One(client, command) = writes else { return Ok(Admission::Defer) };
            let body = RequestBody::Write(command.clone());
            access.authorize_request(consensus, clients, replica, client, &body)?;
        }
        let ((kind, required_level), run_memory) = match writes {
            Writes::One(_, command) => (replica.classify_command(consensus, command)?, 0),
            Writes::Run { frame_bytes } => {
                ((EntryKind::COMMAND, 0), frame_bytes * MEMORY_PER_FRAME_BYTE)
            }
        };
        if consensus.is_stopping() {
            return Err(RequestError::Stopping);
        }
        if consensus.is_leader() {
            capacity.check_log_space(consensus, log, snapshots)?;
            let reply_bytes = held_reply_bytes(clients, replica, &self.execution);
            let extra_memory = reply_bytes as u64 + run_memory;
            if !capacity.has_spare_capacity(consensus, log, replica, snapshots, extra_memory) {
                let Writes::One(_, command) = writes else { return Ok(Admission::Defer) };
                capacity.check_growth(consensus, log, replica, snapshots, reply_bytes, command)?;
            }
            if replica.has_custom_machine() && replica.is_lagging(consensus) {
                // Each write adds to the backlog.
                let Writes::One(..) = writes else { return Ok(Admission::Defer) };
                if is_machine_far_behind(consensus, replica) {
                    return Err(RequestError::busy(consensus));
                }
            }
        }
        self.members.check_feature_level(consensus, replica, required_level)?;
        Ok(match writes {
            Writes::One(_, command) if replica.needs_execution(command) => Admission::Execute,
            _ => Admission::Append(kind),
        })
    }
}
