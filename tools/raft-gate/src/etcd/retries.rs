//! Which requests to the cluster get more than the usual time.
//!
//! The usual time is short, so that clients soon turn to another gate. But a client may have said that it
//! waits longer. And a large change can keep the leader so busy that it looks dead, and yet succeed.

use std::time::Duration;

use prost::Message;
use raft_node::client::{Ask, AsyncClient, Doubt, Failure, Number, Reason};
use raft_node::etcd::{Request, TxnLimit};
use raft_node::wire::{RefusalCode, ReplyBody};
use tokio::time::{Instant, sleep};

use super::api::Call;
use super::failure::RETRY_PAUSE;
use super::kv::has_ranges;
use super::upstream::{Numbered, Upstream};

/// How long a request is repeated for a client that has a later deadline. etcd waits as long.
const OUTAGE_TIME: Duration = Duration::from_secs(7);

/// How long a large change is repeated once a leader may be working on it.
const OVERTIME: Duration = Duration::from_secs(60);

/// A change of more bytes is large.
const SMALL_BYTES: usize = 64 << 10;

/// Whether a request may take long although the cluster is healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Size {
    Small,
    Large,
}

impl Size {
    pub(super) const fn of_bytes(bytes: usize) -> Size {
        if bytes > SMALL_BYTES { Size::Large } else { Size::Small }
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

/// The failed attempts of a request.
struct Retries {
    size: Size,
    begun: Instant,
    /// No attempt begins after this.
    until: Instant,
    /// The first failure after which the request may have taken effect. No later refusal changes that.
    doubt: Option<Failure>,
}

impl Retries {
    fn new(call: &Call, client: &AsyncClient, size: Size) -> Retries {
        let begun = Instant::now();
        // With `hasleader`, a client asks to hear of an outage early.
        let deadline = call.deadline.filter(|_| !call.requires_leader);
        // The last attempt must end in time, since its failure tells more than a missed deadline.
        let last_start =
            deadline.and_then(|deadline| deadline.checked_sub(client.options().timeout));
        let until = last_start.map_or(begun, |last_start| last_start.min(begun + OUTAGE_TIME));
        Retries { size, begun, until, doubt: None }
    }

    /// Pauses before the next attempt, or returns the failure of the whole request.
    async fn pause_after(&mut self, failure: Failure) -> Result<(), Failure> {
        if self.size == Size::Large && may_be_at_work(&failure) {
            self.until = self.begun + OVERTIME;
        }
        // If nothing was done and no leader answers this gate, another gate may do better.
        let is_cut_off = self.doubt.is_none() && is_without_leader(&failure);
        let is_too_late = Instant::now() + RETRY_PAUSE >= self.until;
        if is_cut_off || is_too_late || !may_pass(&failure) {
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
fn may_be_at_work(failure: &Failure) -> bool {
    match failure {
        Failure::Unknown(_) => true,
        Failure::Refused(refused) => {
            matches!(refused.reason, Reason::Node { code: RefusalCode::TimedOut, .. })
        }
    }
}

/// Whether another attempt may succeed soon.
fn may_pass(failure: &Failure) -> bool {
    match failure {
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
    /// Sends a read, or a change that takes effect once without a number.
    pub(super) async fn ask_until_answered(
        &self,
        client: &AsyncClient,
        ask: impl Fn() -> Result<Ask, Failure>,
        size: Size,
    ) -> Result<ReplyBody, Failure> {
        let mut retries = Retries::new(self, client, size);
        loop {
            let failure = match client.ask(ask()?).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            retries.pause_after(failure).await?;
        }
    }

    /// The same for a change in the session of the upstream; see [`Upstream::write`].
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
