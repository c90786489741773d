//! A key that lives as long as its guard. A task, the *keeper*, writes the key in a session of its
//! own, renews that session, and closes it in the end.

use std::time::{Duration, Instant};

use raft_model::{Index, Time, log_target};
use raft_state::kv::{ExpiryPolicy, Operation};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};

use super::AsyncClient;
use crate::blocking::keys::extract_version;
use crate::lock_queue::{KeyTtl, lock_lost_error, renewal};
use crate::request::arguments::{check_operation, check_session_ttl};
use crate::request::outcome::response_decoder;
use crate::session::managed;
use crate::{ClientError, Sequencer, TransactionResult, UnknownOutcomeReason, WriteResponse};

/// The pause after a failed renewal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Keeps a key alive, and deletes it when dropped. See [`AsyncClient::put_ephemeral`].
///
/// The deletion runs in the background. If the process exits first, the key lives until its TTL
/// ends; [`KeyGuard::release`] waits for the deletion.
#[derive(Debug)]
#[must_use = "the key is deleted when its guard is dropped"]
pub struct KeyGuard {
    /// The entry that wrote the key.
    pub(super) written_at: Index,
    /// The local deadline. The keeper drops the sender if the key is lost before that, and stops
    /// when this receiver is dropped.
    alive_until: watch::Receiver<Instant>,
    keeper: JoinHandle<Result<(), ClientError>>,
}

impl KeyGuard {
    /// Whether the key may be gone: it wasn't renewed in time by this host's clock, or a renewal
    /// found it deleted or overwritten. Once this is true, it stays true.
    ///
    /// Renewals are a third of the TTL apart. On Linux, the clock stops while the host is suspended.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // The borrow keeps the keeper from extending the deadline while the clock is read.
        let has_expired = *self.alive_until.borrow() <= Instant::now();
        has_expired || self.alive_until.has_changed().is_err()
    }

    /// Waits until the key [is lost](KeyGuard::is_lost). In a partition, that is before the cluster
    /// lets it expire.
    pub async fn lost(&self) {
        let mut alive_until = self.alive_until.clone();
        while !self.is_lost() {
            let deadline = *alive_until.borrow_and_update();
            // In every case, the loop's condition decides.
            let _ = timeout_at(deadline.into(), alive_until.changed()).await;
        }
    }

    /// Deletes the key, unless another write has replaced it.
    ///
    /// # Errors
    ///
    /// If the cluster didn't confirm that in time. The key then lives until its TTL ends.
    pub async fn release(self) -> Result<(), ClientError> {
        drop(self.alive_until);
        self.keeper.await.unwrap_or_else(|_| Err(runtime_stopped_during_write()))
    }
}

impl AsyncClient {
    /// Writes a key that lives as long as the returned guard, for example to register a service.
    ///
    /// If the process dies or is cut off, the key expires after `ttl`, which must be at least a
    /// second and is capped at an hour. Any other write to the key counts as its loss. The user
    /// needs permission to read and write the key.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use std::time::Duration;
    /// # use raft_node::client::AsyncClient;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// let ttl = Duration::from_secs(10);
    /// let registration = client.put_ephemeral("services/web-1", "10.0.0.7:80", ttl).await?;
    /// # assert!(client.get_one(b"services/web-1").await?.answer.is_some());
    /// # registration.release().await?;
    /// # assert!(client.get_one(b"services/web-1").await?.answer.is_none());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put_ephemeral(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<KeyGuard, ClientError> {
        let session = managed::random_name().into_bytes();
        let (key, value) = (key.as_ref().to_vec(), value.as_ref().to_vec());
        self.start_keeper(session, key, value, KeyTtl::new(ttl)).await
    }

    /// If this is cancelled, the keeper finishes the write and then undoes it.
    pub(super) async fn start_keeper(
        &self,
        session: Vec<u8>,
        key: Vec<u8>,
        value: Vec<u8>,
        ttl: KeyTtl,
    ) -> Result<KeyGuard, ClientError> {
        check_operation(&Operation::Put { key: &key, value: &value })?;
        check_session_ttl(ttl.0)?;
        let keeper =
            Keeper { client: self.keeper_client(), sequencer: Sequencer::default(), key, ttl };
        let (started_tx, started_rx) = oneshot::channel();
        let keeper = self.inner.runtime.spawn(keeper.run(session, value, started_tx));
        let started = started_rx.await.map_err(|_| runtime_stopped_during_write())?;
        started.map(|(written_at, alive_until)| KeyGuard { written_at, alive_until, keeper })
    }

    /// The keepers share a connection, on which renewals don't wait behind the application's writes.
    fn keeper_client(&self) -> AsyncClient {
        self.inner.keeper_client.get_or_init(|| self.with_new_connection(self.inner.mode)).clone()
    }
}

fn runtime_stopped_during_write() -> ClientError {
    let text = "the client's runtime has shut down; the key may live until its TTL ends";
    ClientError::unknown(UnknownOutcomeReason::Node(text.to_owned()), Vec::new())
}

struct Keeper {
    client: AsyncClient,
    sequencer: Sequencer,
    key: Vec<u8>,
    ttl: KeyTtl,
}

type StartResult = Result<(Index, watch::Receiver<Instant>), ClientError>;

impl Keeper {
    /// Returns the result of the deletion.
    async fn run(
        mut self,
        session: Vec<u8>,
        value: Vec<u8>,
        started: oneshot::Sender<StartResult>,
    ) -> Result<(), ClientError> {
        match self.write_key(&session, &value).await {
            Ok((written_at, alive_until)) => {
                let (sender, receiver) = watch::channel(alive_until);
                // If the caller has left, this drops the receiver.
                drop(started.send(Ok((written_at, receiver))));
                tokio::select! {
                    () = sender.closed() => {}
                    cause = self.keep_renewing(written_at, &sender) => {
                        let key = self.key.escape_ascii();
                        log::warn!(target: log_target::CLIENT, "the key \"{key}\" is lost: {cause}");
                    }
                }
            }
            Err(error) => drop(started.send(Err(error))),
        }
        let Some(session) = self.sequencer.take_session() else { return Ok(()) };
        self.client.execute(session.close()?).await.map(drop)
    }

    /// Returns the entry that wrote the key, and the first local deadline.
    async fn write_key(
        &mut self,
        session: &[u8],
        value: &[u8],
    ) -> Result<(Index, Instant), ClientError> {
        let (deadline, timeout) = (self.client.deadline(), self.client.options().timeout);
        let session = self.client.open_new_session(session, Some(self.ttl.0), deadline).await;
        self.sequencer
            .set_session(session.map_err(|error| managed::unsent_write_error(error, timeout))?);
        let put = Operation::PutFor { key: &self.key, value, lifetime: ExpiryPolicy::Session };
        let (request, sent_at) = (self.sequencer.write_request(put)?, Instant::now());
        let reply = self.client.execute_with_deadline(request, deadline).await?;
        let written_at = WriteResponse::decode(reply, response_decoder(extract_version))?.id.index;
        let mut alive_until = self.ttl.alive_until(sent_at);
        // A failover may have taken longer than the TTL.
        let deadline = self.client.deadline();
        while alive_until <= Instant::now() {
            alive_until = self.renew(written_at, deadline).await.map_err(|error| {
                let text = "the key was written but not renewed in time, so it is being deleted";
                let reason = UnknownOutcomeReason::Node(text.to_owned());
                ClientError::unknown(reason, error.attempts().to_vec())
            })?;
        }
        Ok((written_at, alive_until))
    }

    /// Returns why the key is lost.
    async fn keep_renewing(
        &mut self,
        written_at: Index,
        sender: &watch::Sender<Instant>,
    ) -> String {
        let mut cause = "no renewal was confirmed in time".to_owned();
        loop {
            let alive_until = *sender.borrow();
            sleep(self.ttl.until_renewal(alive_until)).await;
            let renewal = self.renew(written_at, self.client.deadline());
            match timeout_at(alive_until.into(), renewal).await {
                Ok(Ok(extended)) => {
                    // The guard may already have reported the loss.
                    let is_in_time = sender.send_if_modified(|alive_until| {
                        let is_in_time = Instant::now() < *alive_until;
                        if is_in_time {
                            *alive_until = extended;
                        }
                        is_in_time
                    });
                    if !is_in_time {
                        return cause;
                    }
                }
                Ok(Err(error)) if error.is_session_ended() => {
                    return "it has expired, or was deleted or overwritten".to_owned();
                }
                Ok(Err(error)) => {
                    cause = format!("its renewal failed: {error}");
                    sleep(RETRY_DELAY).await;
                }
                Err(_) => return cause,
            }
        }
    }

    /// Returns the new local deadline.
    async fn renew(&mut self, written_at: Index, deadline: Time) -> Result<Instant, ClientError> {
        let builder = renewal(&self.key, written_at);
        let check = builder.transaction().expect("the key was written, so it can be compared");
        let (request, sent_at) = (self.sequencer.transact(&check)?, Instant::now());
        let reply = self.client.execute_with_deadline(request, deadline).await?;
        let response =
            WriteResponse::decode(reply, response_decoder(TransactionResult::from_response));
        if response?.answer.matched {
            Ok(self.ttl.alive_until(sent_at))
        } else {
            Err(lock_lost_error())
        }
    }
}
