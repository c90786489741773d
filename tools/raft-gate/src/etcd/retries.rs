//! Repeats a request to the cluster that has failed, if it deserves more than the usual time.
//!
//! One *attempt* is one call of the client library, which itself follows the leader until its timeout. That
//! timeout is short, so that etcd's clients soon turn to another gate. Usually there is no second attempt.
//! There are two exceptions:
//!
//! - The client has set a later deadline. Then attempts go on until that, within [`MAX_RETRY_TIME`].
//! - A large change can keep the leader so busy that it looks dead, and yet succeed. Then attempts go on
//!   for [`LARGE_CHANGE_RETRY_TIME`].

use std::time::Duration;

use prost::Message;
use raft_client::{Ask, AsyncClient, Doubt, Failure, Number, Reason};
use raft_commands::etcd::{Request, TxnLimit};
use raft_wire::{RefusalCode, ReplyBody};
use tokio::time::{Instant, sleep};

use super::api::Call;
use super::failure::RETRY_PAUSE;
use super::kv::has_ranges;
use super::upstream::{Numbered, Upstream};

/// How long a request is repeated for a client that has a later deadline. etcd waits as long.
const MAX_RETRY_TIME: Duration = Duration::from_secs(7);

/// How long a large change is repeated once a leader may be working on it.
const LARGE_CHANGE_RETRY_TIME: Duration = Duration::from_secs(60);

/// A change of more bytes is large.
const MAX_SMALL_BYTES: usize = 64 << 10;

/// Whether a request may take long although the cluster is healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Size {
    Small,
    Large,
}

impl Size {
    pub(super) const fn of_bytes(bytes: usize) -> Size {
        if bytes > MAX_SMALL_BYTES { Size::Large } else { Size::Small }
    }

    pub(super) fn of_change(request: &Request) -> Size {
        let Some(txn) = &request.txn else {
            // A compaction may drop the whole history.
            return Size::Large;
        };
        let has_many = txn.operations().count() > TxnLimit::DEFAULT.operations() as usize;
        if has_many || has_ranges(txn) { Size::Large } else { Size::of_bytes(txn.encoded_len()) }
    }
}

/// Decides after each failed attempt of one request whether another one follows.
struct Retries {
    size: Size,
    begun: Instant,
    /// No attempt begins after this. Without extra time, it has passed from the start.
    until: Instant,
    /// The first failure after which the request may have taken effect. If the request is given up, this is
    /// reported: a later refusal would wrongly tell the client that nothing was done.
    doubt: Option<Failure>,
}

impl Retries {
    fn new(call: &Call, client: &AsyncClient, size: Size) -> Retries {
        let begun = Instant::now();
        // With `hasleader`, a client asks to hear of an outage early, so its deadline gives no extra time.
        let deadline = call.deadline.filter(|_| !call.requires_leader);
        // The last attempt must end in time, since its failure tells more than a missed deadline.
        let last_start =
            deadline.and_then(|deadline| deadline.checked_sub(client.options().timeout));
        let until = last_start.map_or(begun, |last_start| last_start.min(begun + MAX_RETRY_TIME));
        Retries { size, begun, until, doubt: None }
    }

    /// Pauses before the next attempt, or returns the failure of the whole request.
    async fn pause_after(&mut self, failure: Failure) -> Result<(), Failure> {
        if self.size == Size::Large && leader_may_be_working(&failure) {
            self.until = self.begun + LARGE_CHANGE_RETRY_TIME;
        }
        // If nothing was done and no leader answers this gate, another gate may do better.
        let is_cut_off = self.doubt.is_none() && is_without_leader(&failure);
        let is_too_late = Instant::now() + RETRY_PAUSE >= self.until;
        if is_cut_off || is_too_late || !is_retryable(&failure) {
            return Err(self.doubt.take().unwrap_or(failure));
        }
        if matches!(failure, Failure::Unknown(_)) {
            self.doubt.get_or_insert(failure);
        }
        // Boxed, since most calls never get here and needn't carry a timer.
        Box::pin(sleep(RETRY_PAUSE)).await;
        Ok(())
    }
}

/// Whether a leader has got the request, and hasn't finished it or those before it.
fn leader_may_be_working(failure: &Failure) -> bool {
    match failure {
        Failure::Unknown(_) => true,
        Failure::Refused(refused) => {
            matches!(refused.reason, Reason::Node { code: RefusalCode::TimedOut, .. })
        }
    }
}

/// Whether another attempt may succeed soon.
fn is_retryable(failure: &Failure) -> bool {
    match failure {
        _ if failure.may_have_ended_node() => false,
        // An answer that is unreadable or forgotten would be so again.
        Failure::Unknown(unknown) => {
            !matches!(unknown.doubt, Doubt::Answer(_) | Doubt::Forgotten(_))
        }
        Failure::Refused(refused) => match refused.reason {
            Reason::Node { code, .. } => code.retry_safe() && code != RefusalCode::DiskFull,
            _ => is_without_leader(failure),
        },
    }
}

fn is_without_leader(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::CannotConnect | Reason::NoLeader | Reason::TimedOut(_))
}

impl Call {
    /// Sends a request that is safe to repeat as it is: a read, or an idempotent change. `ask` builds it for
    /// each attempt.
    pub(super) async fn ask_until_answered(
        &self,
        client: &AsyncClient,
        ask: impl Fn() -> Result<Ask, Failure>,
        size: Size,
    ) -> Result<ReplyBody, Failure> {
        self.attempt_until_answered(client, ask, |ask| client.ask(ask), size).await
    }

    /// The same, where `attempt` gives the request to the client.
    pub(super) async fn attempt_until_answered<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        client: &AsyncClient,
        ask: impl Fn() -> Result<Ask, Failure>,
        attempt: impl Fn(Ask) -> F,
        size: Size,
    ) -> Result<T, Failure> {
        let mut retries = Retries::new(self, client, size);
        loop {
            let failure = match attempt(ask()?).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            retries.pause_after(failure).await?;
        }
    }

    /// Sends a change in the session of the upstream, so that it takes effect at most once. `number` is left
    /// with the sequence number of the last attempt.
    pub(super) async fn write_until_answered(
        &self,
        upstream: &Upstream,
        ask: &impl Numbered,
        number: &mut Option<Number>,
        size: Size,
    ) -> Result<ReplyBody, Failure> {
        let mut retries = Retries::new(self, &upstream.client, size);
        loop {
            let result = match number.as_ref() {
                // Under a new number, a change that may have taken effect could do so twice.
                Some(number) if retries.doubt.is_some() => {
                    let repetition = ask(Some(number.part()))?;
                    Box::pin(upstream.client.ask(repetition)).await
                }
                // No attempt has had an effect, so this one takes a new number.
                _ => upstream.write(ask, number).await,
            };
            let failure = match result {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            retries.pause_after(failure).await?;
        }
    }
}
