//! The rules for a *managed* session, which a client made by `connect` opens for its own writes.
//!
//! Nothing depends on such a session but the retries of writes in flight. So the client never
//! renews or closes it, and simply opens another, under a new name.

use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use crate::{ClientError, RejectionReason};

/// The timeout is short, so that the sessions of short-lived clients don't evict others.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A session that has been idle for this long gets no more writes. Otherwise it could expire
/// between two attempts of a write, whose outcome would then be unknown.
const MAX_IDLE_TIME: Duration = Duration::from_secs(30);

pub(crate) fn random_name() -> String {
    name_from(rand::random())
}

pub(crate) fn name_from(random: u128) -> String {
    format!("client-{random:032x}")
}

/// Turns the failure to open a session into the failure of the write that waited for it, and so was
/// never sent.
pub(crate) fn unsent_write_error(error: ClientError, timeout: Duration) -> ClientError {
    match error {
        ClientError::Unknown(unknown) => {
            ClientError::rejected(RejectionReason::TimedOut(timeout), unknown.tried)
        }
        rejected @ ClientError::Refused(_) => rejected,
    }
}

/// Tracks whether a managed session may take further writes. By default, it may not.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct SessionFreshness {
    usable_until: Option<Time>,
}

impl SessionFreshness {
    pub(crate) fn opened_at(now: Time) -> SessionFreshness {
        SessionFreshness { usable_until: Some(now + MAX_IDLE_TIME) }
    }

    pub(crate) fn is_usable(self, now: Time) -> bool {
        self.usable_until.is_some_and(|until| now < until)
    }

    /// Records the outcome of a write that was first sent at `sent_at`.
    pub(crate) fn record(&mut self, sent_at: Time, result: &Result<ReplyBody, ClientError>) {
        self.usable_until = match result {
            Ok(_) => self.usable_until.map(|until| until.max(sent_at + MAX_IDLE_TIME)),
            Err(error) if error.is_session_ended() => None,
            Err(_) => self.usable_until,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledged_write_keeps_the_session_usable() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut freshness = SessionFreshness::opened_at(at(0));
        assert!(freshness.is_usable(at(29)) && !freshness.is_usable(at(30)));
        freshness.record(at(10), &Ok(ReplyBody::Pong));
        freshness.record(at(20), &Err(ClientError::rejected(RejectionReason::NoLeader, vec![])));
        assert!(freshness.is_usable(at(39)) && !freshness.is_usable(at(40)));
    }
}
