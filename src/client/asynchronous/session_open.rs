//! Opens the asynchronous client's sessions, in the same steps as the blocking client.

use std::sync::Arc;
use std::time::Duration;

use raft_model::Time;
use raft_state::kv::SessionState;

use super::AsyncClient;
use super::sequence_window::SequenceWindow;
use crate::blocking::sessions::{extract_opened, extract_session_state};
use crate::request::arguments::check_session_timeout;
use crate::request::outcome::response_decoder;
use crate::session::open::{is_nonce_unsupported, needs_later_time};
use crate::session::reopen::ReopenState;
use crate::{ClientError, ReadResponse, Session, WriteResponse};

impl AsyncClient {
    /// Reads the current log time, and opens a session with that time as its `opened_at`. Repeats
    /// both while other clients get there first, until the deadline fails a request.
    pub(super) async fn open_new_session(
        &self,
        name: &[u8],
        timeout: Option<Duration>,
        deadline: Time,
    ) -> Result<Session, ClientError> {
        check_session_timeout(timeout)?;
        loop {
            let opened_at = self.read_session_state(name, deadline).await?.log_time;
            let session = Session::new(name, opened_at).with_timeout(timeout);
            match self.claim_session(&session, rand::random(), deadline).await {
                Err(error) if needs_later_time(&error, &session) => {}
                result => return result.map(|()| session),
            }
        }
    }

    /// Returns the successor of an ended session, if one is allowed. The first caller opens it.
    /// After a failure, the next write tries again.
    pub(super) async fn reopen_session(
        &self,
        old_window: &Arc<SequenceWindow>,
        deadline: Time,
    ) -> Option<Arc<SequenceWindow>> {
        let mut open_session =
            self.with_deadline(deadline, self.inner.session.write()).await.ok()?;
        if !Arc::ptr_eq(open_session.as_ref()?, old_window) {
            // There is no successor if the application itself has replaced the session.
            return old_window.successor.get().cloned();
        }
        if !old_window.reopen_state().try_start_reopen() {
            return None;
        }
        let response = self.read_session_state(old_window.session.name(), deadline).await.ok()?;
        let opened_at =
            old_window.reopen_state().successor_opened_at(&old_window.session, &response)?;
        let session = old_window.session.successor(opened_at, old_window.next_seq());
        let nonce = old_window.reopen_state().successor_nonce();
        let result = self.claim_session(&session, nonce, deadline).await;
        result
            .map_err(|error| old_window.reopen_state().on_reopen_failed(&session, &error))
            .ok()?;
        let window = Arc::new(SequenceWindow::new(session, ReopenState::default()));
        *open_session = Some(Arc::clone(&window));
        Some(Arc::clone(old_window.successor.get_or_init(|| window)))
    }

    async fn read_session_state(
        &self,
        name: &[u8],
        deadline: Time,
    ) -> Result<ReadResponse<Option<SessionState>>, ClientError> {
        let reply = self.execute_with_deadline(Session::state_request(name)?, deadline).await?;
        ReadResponse::decode(reply, response_decoder(extract_session_state))
    }

    /// Opens a session for this client's own writes, with `nonce` if the cluster supports that.
    async fn claim_session(
        &self,
        session: &Session,
        nonce: u64,
        deadline: Time,
    ) -> Result<(), ClientError> {
        let reply =
            match self.execute_with_deadline(session.open_with_nonce(nonce)?, deadline).await {
                Err(error) if is_nonce_unsupported(&error) => {
                    self.execute_with_deadline(session.open()?, deadline).await
                }
                result => result,
            };
        WriteResponse::decode(reply?, response_decoder(extract_opened)).map(|_| ())
    }
}
