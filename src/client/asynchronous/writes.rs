//! Gives each write its session and sequence number, and retries it if that session has ended.

use std::sync::Arc;
use std::time::Duration;

use raft_model::Time;
use raft_state::kv::{Command, Operation, Response, SessionHeader};
use raft_wire::ReplyBody;

use super::sequence_window::{SequenceGuard, SequenceWindow};
use super::{AsyncClient, ClientMode, MakeRequest};
use crate::request::arguments::check_operation;
use crate::request::outcome::response_decoder;
use crate::request::rejection::held_back_reason;
use crate::request::reply_limits::ReplyLimits;
use crate::session::reopen::{SessionDependency, is_orphaned_write};
use crate::{ClientError, ClientRequest, WriteResponse};

impl AsyncClient {
    /// Like `query_store`, for a write operation.
    pub(super) async fn write_operation<T>(
        &self,
        operation: Operation<'_>,
        extract: fn(&Response<'_>) -> Option<T>,
    ) -> Result<WriteResponse<T>, ClientError> {
        check_operation(&operation)?;
        let dependency = SessionDependency::from_operation(&operation);
        let reply = self
            .write(dependency, |session| {
                ClientRequest::command(&Command::Change { session, operation })
            })
            .await?;
        WriteResponse::decode(reply, response_decoder(extract))
    }

    /// Executes the write that `make_request` builds, with a sequence number if a session is open.
    /// An *orphaned* write, rejected because its session ended, is retried in a successor session.
    pub(super) async fn write(
        &self,
        dependency: SessionDependency,
        make_request: impl MakeRequest,
    ) -> Result<ReplyBody, ClientError> {
        let deadline = self.deadline();
        if let Some(slot) = &self.one_write {
            return Box::pin(self.write_once(slot, dependency, &make_request, deadline)).await;
        }
        let open_session = self.with_deadline(deadline, self.inner.session.read()).await?.clone();
        let Some(window) = open_session else {
            dependency.check_without_session()?;
            if self.inner.mode == ClientMode::Managed {
                return self.write_managed(&make_request, deadline).await;
            }
            return self.execute_with_deadline(make_request(None)?, deadline).await;
        };
        let error = match self.write_in_session(&window, dependency, &make_request, deadline).await
        {
            Err(error) if is_orphaned_write(&error) => error,
            result => return result,
        };
        window.reopen_state().remove_dependency(dependency);
        // The box keeps this rare path from making every call's future larger.
        let successor = Box::pin(self.reopen_session(&window, deadline)).await.ok_or(error)?;
        self.write_in_session(&successor, dependency, &make_request, deadline).await
    }

    /// Executes a write with the next sequence number from `window`.
    pub(super) async fn write_in_session(
        &self,
        window: &Arc<SequenceWindow>,
        dependency: SessionDependency,
        make_request: &impl MakeRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let guard = self.wait_for_earlier_writes(deadline, Arc::clone(window).acquire()).await?;
        let request = make_request(Some(guard.session_header()))?;
        window.reopen_state().add_dependency(dependency);
        let (reply, _) =
            self.submit(request, Some(Arc::new(guard)), deadline, ReplyLimits::NONE).await?;
        Ok(reply)
    }

    /// Like `write`, but stores the write's sequence number in `seq`, even on failure. The cluster
    /// caches the response for as long as the caller holds the guard. The caller can thus resolve
    /// an unknown outcome by sending another write with that number: either it gets this write's
    /// response, or this write never takes effect. Reopening the session is left to the caller.
    #[doc(hidden)]
    pub async fn write_retaining_seq(
        &self,
        make_request: impl FnOnce(Option<SessionHeader<'_>>) -> Result<ClientRequest, ClientError>,
        seq: &mut Option<SequenceGuard>,
        timeout: Duration,
    ) -> Result<ReplyBody, ClientError> {
        let deadline = self.inner.clock.now() + timeout;
        // The number of an earlier attempt would keep the window from advancing.
        *seq = None;
        *seq = self.wait_for_earlier_writes(deadline, self.acquire_seq()).await?;
        let request = make_request(seq.as_ref().map(SequenceGuard::session_header))?;
        self.execute_with_deadline(request, deadline).await
    }

    /// Awaits a sequence number for half of the remaining time. A write that was sent later would
    /// probably end with an unknown outcome.
    pub(super) async fn wait_for_earlier_writes<T>(
        &self,
        deadline: Time,
        acquire: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        let now = self.inner.clock.now();
        let acquired = self.with_deadline(now + deadline.since(now) / 2, acquire).await;
        acquired.map_err(|_| ClientError::rejected(held_back_reason(), Vec::new()))
    }

    /// Acquires the next sequence number. Returns `None` if no session is open.
    async fn acquire_seq(&self) -> Option<SequenceGuard> {
        let window = self.inner.session.read().await.clone()?;
        Some(window.acquire().await)
    }
}
