//! What a node's rejection means for the next attempt.

use raft_model::Term;
use raft_state::kv::CommandRejection;
use raft_wire::{LeaderHint, RejectionCause, RejectionCode};

use crate::{Endpoint, RejectionReason};

pub(super) const HELD_BACK: &str =
    "the leader hasn't kept up with this client's earlier writes; nothing was written";

/// The rejection of a write that has waited too long for the client's earlier writes.
pub(crate) fn held_back_reason() -> RejectionReason {
    RejectionReason::Node { code: RejectionCode::Busy, text: HELD_BACK.to_owned() }
}

/// Whether this rejection rules out a retry.
pub(super) fn is_final_rejection(code: RejectionCode, text: &str) -> bool {
    let needs_operator = matches!(
        code,
        RejectionCode::TransferFailed | RejectionCode::ChangeUnderWay | RejectionCode::NoLiveQuorum
    );
    // Deletions free up space, but they may have to wait until this request has completed.
    let is_out_of_space =
        RejectionCause::from_rejection(code, text).is_some_and(RejectionCause::is_out_of_space);
    !code.retry_safe() || needs_operator || is_out_of_space
}

/// Whether this is the result of the command itself, whichever attempt was applied first, and not
/// an error about its session.
pub(crate) const fn is_command_result(rejection: CommandRejection) -> bool {
    match rejection {
        CommandRejection::NotANumber
        | CommandRejection::Overflow
        | CommandRejection::TooManyKeys => true,
        CommandRejection::SessionForgotten
        | CommandRejection::NumberForgotten { .. }
        | CommandRejection::AboveWindow { .. }
        | CommandRejection::SessionInUse { .. }
        | CommandRejection::OpeningAhead { .. } => false,
    }
}

/// Whether the rejecting node is the right one and only needs more time.
pub(super) fn should_retry_same_node(code: RejectionCode) -> bool {
    matches!(
        code,
        RejectionCode::Busy
            | RejectionCode::DiskFull
            | RejectionCode::NotYet
            | RejectionCode::NoTarget
            | RejectionCode::Transferring
    )
}

pub(super) fn parse_leader_hint(hint: &LeaderHint) -> Option<(Term, Endpoint)> {
    let mut endpoint = Endpoint::parse(&hint.address).ok()?;
    endpoint.node = Some(hint.id);
    Some((hint.term, endpoint))
}
