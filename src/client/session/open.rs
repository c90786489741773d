//! Decides what a client does after it has failed to open a session with a nonce.
//!
//! Clients that open the same name at once may read the same log time, and so choose the same
//! session. The cluster gives it to the first nonce. The others read a later time and replace that
//! session, so no two clients number their writes in the same one.

use raft_state::kv::CommandRejection;
use raft_wire::{RejectionCause, RejectionCode};

use crate::{AttemptResult, ClientError, RejectionReason, Session};

/// Whether the cluster doesn't support nonces yet, so that only a plain open can succeed.
pub(crate) fn is_nonce_unsupported(error: &ClientError) -> bool {
    // If an earlier attempt got no response, only the list of attempts has the rejection.
    error.attempts().last().is_some_and(|attempt| {
        let AttemptResult::Refused { code, text } = &attempt.result else { return false };
        // A denied permission has the same code.
        *code == RejectionCode::Unsupported.name()
            && RejectionCause::from_rejection(RejectionCode::Unsupported, text).is_none()
    })
}

/// Whether another client has opened `session` first.
pub(super) fn is_session_taken(error: &ClientError, session: &Session) -> bool {
    is_rejected_as(error, CommandRejection::SessionInUse { opened_at: session.opened_at() })
}

/// Whether `session` was never opened, and one with a later opening time may succeed.
pub(crate) fn needs_later_time(error: &ClientError, session: &Session) -> bool {
    is_session_taken(error, session) || is_rejected_as(error, CommandRejection::SessionForgotten)
}

fn is_rejected_as(error: &ClientError, rejection: CommandRejection) -> bool {
    matches!(error, ClientError::Refused(rejected)
        if rejected.reason == RejectionReason::Store(rejection))
}
