//! The async client's `connect`, and the [managed session](crate::session::managed) of its writes.

use std::path::Path;
use std::sync::{Arc, Weak};

use raft_model::{NodeId, Time};
use raft_wire::ReplyBody;
use tokio::runtime::Handle;

use super::sequence_window::SequenceWindow;
use super::{AsyncClient, ClientInner, ClientMode, MakeRequest};
use crate::dispatcher::MEMBERS_REFRESH_INTERVAL;
use crate::session::managed::{self, SessionFreshness};
use crate::session::reopen::{ReopenState, SessionDependency, is_orphaned_write};
use crate::setup::load_setup;
use crate::{ClientError, ClientRequest, ClientSetup, IntoClientSetup};

impl AsyncClient {
    /// Connects to a cluster, given as `"a:3111,b:3111,c:3111"` or as [`Options`](crate::Options).
    ///
    /// Each write takes effect exactly once, even if the leader fails: the client opens a session
    /// at its first write, and resends writes in it until the timeout. It also learns the addresses
    /// of new members.
    ///
    /// The client replaces that session whenever it likes. For a key that lives as long as the
    /// process, use [`AsyncClient::put_ephemeral`].
    ///
    /// # Errors
    ///
    /// If an address is malformed, or the cluster serves no read within the timeout.
    pub async fn connect(nodes: impl IntoClientSetup) -> Result<AsyncClient, ClientError> {
        let client = AsyncClient::managed(nodes.into_client_setup()?);
        let deadline = client.deadline();
        for request in ClientRequest::first_contact(client.options().consistency) {
            client.execute_with_deadline(request, deadline).await?;
        }
        Ok(client)
    }

    /// Like [`AsyncClient::connect`], but connects only for the first request.
    #[doc(hidden)]
    #[must_use]
    pub fn managed(setup: ClientSetup) -> AsyncClient {
        AsyncClient::managed_at(setup, None)
    }

    /// Like [`AsyncClient::managed`], but tries the node `preferred` first.
    #[doc(hidden)]
    pub fn managed_at(setup: ClientSetup, preferred: Option<NodeId>) -> AsyncClient {
        AsyncClient::spawn(&setup, ClientMode::Managed, preferred, Handle::current())
    }

    /// Like [`AsyncClient::connect`], with the nodes, the `ClusterId` and the TLS settings of a
    /// raft.ini. The environment overrides the file as it does for `raft`.
    ///
    /// # Errors
    ///
    /// As for [`AsyncClient::connect`], or if the file or its certificates can't be used.
    pub async fn connect_with_config(path: impl AsRef<Path>) -> Result<AsyncClient, ClientError> {
        let setup = load_setup(path.as_ref())?;
        AsyncClient::connect(setup).await
    }

    /// Executes a write in the managed session. It moves to a new session only if it certainly had
    /// no effect in the old one.
    pub(super) async fn write_managed(
        &self,
        make_request: &impl MakeRequest,
        deadline: Time,
    ) -> Result<ReplyBody, ClientError> {
        let mut may_move = true;
        loop {
            let window = self.managed_window(deadline).await?;
            let sent_at = self.inner.clock.now();
            let result = self
                .write_in_session(&window, SessionDependency::None, make_request, deadline)
                .await;
            window.freshness().record(sent_at, &result);
            if !(may_move && result.as_ref().is_err_and(is_orphaned_write)) {
                return result;
            }
            may_move = false;
        }
    }

    /// Returns the managed session, after opening one if necessary.
    pub(super) async fn managed_window(
        &self,
        deadline: Time,
    ) -> Result<Arc<SequenceWindow>, ClientError> {
        let slot = &self.inner.managed_session;
        let usable = |window: &Option<Arc<SequenceWindow>>| {
            window.clone().filter(|window| window.freshness().is_usable(self.inner.clock.now()))
        };
        if let Some(window) = usable(&*self.with_deadline(deadline, slot.read()).await?) {
            return Ok(window);
        }
        let mut slot = self.with_deadline(deadline, Arc::clone(slot).write_owned()).await?;
        if let Some(window) = usable(&slot) {
            return Ok(window);
        }
        // A task finishes the opening. Otherwise callers that cancel quickly would each leave a
        // session behind, and never get one.
        let client = self.clone();
        let opening = self.inner.runtime.spawn(async move {
            let (name, now) = (managed::random_name(), client.inner.clock.now());
            let session = client
                .open_new_session(name.as_bytes(), Some(managed::TIMEOUT), deadline)
                .await
                .map_err(|error| managed::unsent_write_error(error, client.options().timeout))?;
            let window = Arc::new(SequenceWindow::new(session, ReopenState::default()));
            *window.freshness() = SessionFreshness::opened_at(now);
            Ok(Arc::clone(slot.insert(window)))
        });
        opening.await.unwrap_or_else(|_| Err(ClientError::client_stopped()))
    }
}

/// Reads until the client is dropped, so that its dispatcher asks for the members even while the
/// application is idle. Unlike a ping, a read makes it leave a node that has been removed.
pub(super) async fn read_periodically(inner: Weak<ClientInner>) {
    loop {
        tokio::time::sleep(MEMBERS_REFRESH_INTERVAL).await;
        let Some(inner) = inner.upgrade() else { return };
        let request = ClientRequest::probe_read(inner.setup.options.consistency);
        // The application's own calls report an outage.
        let _ = AsyncClient { inner, one_write: None }.execute(request).await;
    }
}
