//! Lets an application retry a write after an unknown outcome, with the same sequence number.

use std::sync::Arc;

use raft_model::Time;
use raft_wire::ReplyBody;
use tokio::sync::Mutex;

use super::sequence_window::SequenceWindow;
use super::{AsyncClient, MakeRequest, SequenceGuard};
use crate::request::rejection::is_command_result;
use crate::request::reply_limits::ReplyLimits;
use crate::session::managed::SessionFreshness;
use crate::session::reopen::{SessionDependency, is_orphaned_write};
use crate::{ClientError, ClientRequest, RejectionReason, UnknownOutcomeReason};

/// A write that may have taken effect.
#[derive(Debug)]
pub(super) struct SentWrite {
    /// The request without a session header, by which a retry is recognized.
    request: ClientRequest,
    state: WriteState,
}

#[derive(Debug)]
enum WriteState {
    Unresolved(Arc<SequenceGuard>),
    Applied(ReplyBody),
}

impl AsyncClient {
    /// Returns a client for a single write, which you can repeat after [`ClientError::Unknown`] or
    /// a cancellation. The write takes effect at most once, and a successful repetition returns its
    /// response. A different write is rejected.
    ///
    /// Retry promptly. After a minute, the cluster may have forgotten the outcome, and the error
    /// [`is_session_ended`](ClientError::is_session_ended). In a session from
    /// [`AsyncClient::open_session`], an unresolved write also blocks all but the next 1,023 writes,
    /// until you drop this client.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use raft_node::client::{AsyncClient, ClientError};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// let payment = client.for_one_write();
    /// let mut result = payment.increment(b"balance", -30).await;
    /// if let Err(ClientError::Unknown(_)) = result {
    ///     result = payment.increment(b"balance", -30).await;
    /// }
    /// # assert_eq!(result?.answer.value, -30);
    /// # assert_eq!(payment.increment(b"balance", -30).await?.answer.value, -30);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn for_one_write(&self) -> AsyncClient {
        AsyncClient { inner: Arc::clone(&self.inner), one_write: Some(Arc::default()) }
    }

    pub(super) async fn write_once(
        &self,
        slot: &Mutex<Option<SentWrite>>,
        dependency: SessionDependency,
        make_request: &impl MakeRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let request = make_request(None)?;
        // This waits only for earlier calls, whose deadlines come first.
        let mut slot = slot.lock().await;
        let result = match &*slot {
            Some(sent) if sent.request != request => {
                let text = "a client from `for_one_write` can only repeat its first write";
                return Err(ClientError::invalid_request(text.to_owned()));
            }
            Some(SentWrite { state: WriteState::Applied(reply), .. }) => return Ok(reply.clone()),
            Some(SentWrite { state: WriteState::Unresolved(seq), .. }) => {
                let retry = make_request(Some(seq.session_header()))?;
                self.execute_with_deadline(retry, deadline).await.map_err(retry_error)
            }
            None => self.send_first(&mut slot, dependency, make_request, deadline).await,
        };
        match &result {
            Ok(reply) => {
                *slot = Some(SentWrite { request, state: WriteState::Applied(reply.clone()) });
            }
            Err(ClientError::Refused(_)) => *slot = None,
            Err(ClientError::Unknown(_)) => {}
        }
        result
    }

    /// Makes the first attempt, in a new session if the current one has ended.
    async fn send_first(
        &self,
        slot: &mut Option<SentWrite>,
        dependency: SessionDependency,
        make_request: &impl MakeRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let open_session = self.with_deadline(deadline, self.inner.session.read()).await?.clone();
        let is_managed = open_session.is_none();
        let window = match open_session {
            Some(window) => window,
            None => {
                dependency.check_without_session()?;
                self.managed_window(deadline).await?
            }
        };
        let error = match self.send_in(&window, slot, dependency, make_request, deadline).await {
            Err(error) if is_orphaned_write(&error) => error,
            result => return result,
        };
        *slot = None;
        window.reopen_state().remove_dependency(dependency);
        let window = if is_managed {
            self.managed_window(deadline).await?
        } else {
            self.reopen_session(&window, deadline).await.ok_or(error)?
        };
        self.send_in(&window, slot, dependency, make_request, deadline).await
    }

    /// Records the write in `slot` before sending it, because the caller may cancel at any time.
    async fn send_in(
        &self,
        window: &Arc<SequenceWindow>,
        slot: &mut Option<SentWrite>,
        dependency: SessionDependency,
        make_request: &impl MakeRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let seq = self.wait_for_earlier_writes(deadline, Arc::clone(window).acquire()).await?;
        let (seq, sent_at) = (Arc::new(seq), self.inner.clock.now());
        let request = make_request(Some(seq.session_header()))?;
        let state = WriteState::Unresolved(Arc::clone(&seq));
        *slot = Some(SentWrite { request: make_request(None)?, state });
        window.reopen_state().add_dependency(dependency);
        let mut retirement = Retirement { window, is_due: true };
        let result = self.submit(request, Some(seq), deadline, ReplyLimits::NONE).await;
        retirement.is_due = matches!(result, Err(ClientError::Unknown(_)));
        let result = result.map(|(reply, _)| reply);
        window.freshness().record(sent_at, &result);
        result
    }
}

/// Retires a managed session if a write is cancelled or unresolved. Its reserved number would stop
/// the window, so the other writes need a new session.
struct Retirement<'a> {
    window: &'a SequenceWindow,
    is_due: bool,
}

impl Drop for Retirement<'_> {
    fn drop(&mut self) {
        if self.is_due {
            *self.window.freshness() = SessionFreshness::default();
        }
    }
}

/// A rejected retry says nothing about the first attempt, unless it has the command's own result.
fn retry_error(error: ClientError) -> ClientError {
    let ClientError::Refused(rejected) = error else { return error };
    if matches!(rejected.reason, RejectionReason::Store(cause) if is_command_result(cause)) {
        return ClientError::Refused(rejected);
    }
    let text = "the retry has failed too; the write may have taken effect, or may still do so";
    ClientError::unknown(UnknownOutcomeReason::Node(text.to_owned()), rejected.tried)
}
