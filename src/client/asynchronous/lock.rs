//! The async client's locks. They share their [queue](crate::lock_queue) with the blocking `Lock`.

use std::time::Duration;

use super::{AsyncClient, KeyGuard};
use crate::lock_queue::HolderSearch;
use crate::{AcquireError, ClientError, Record};

/// A lock that is held. It renews itself, and is released when dropped. See [`AsyncClient::lock`].
///
/// **A lock alone doesn't protect anything**, because its holder may be paused and resume after the
/// loss. Send the [fencing token](LockGuard::token) with every request to the protected resource,
/// which must reject any token lower than the highest that it has seen.
#[derive(Debug)]
#[must_use = "the lock is released when its guard is dropped"]
pub struct LockGuard {
    key: KeyGuard,
}

impl LockGuard {
    /// The fencing token. It is higher than the tokens of all earlier holders.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.key.handle.written_at().0
    }

    /// The holder's key in the lock's queue. It exists, with the [token](LockGuard::token) as its
    /// modification index, until the lock is released or lost. So a transaction can require that:
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use std::time::Duration;
    /// # use raft_node::client::AsyncClient;
    /// # use raft_node::kv::{Action, Comparand, CompareOp, Condition, Operation, TransactionBuilder};
    /// # use raft_node::model::Index;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// # let lock = client.lock("report", "web-1", Duration::from_secs(60)).await?;
    /// let mut builder = TransactionBuilder::default();
    /// let operand = Comparand::ModIndex(Index(lock.token()));
    /// builder.require(&Condition { key: lock.key(), sign: CompareOp::Equal, operand });
    /// builder.then_do(&Action::Change(Operation::Put { key: b"report", value: b"done" }));
    /// let was_held = client.transact(&builder.transaction()?).await?.answer.matched;
    /// # assert!(was_held);
    /// # lock.release().await?;
    /// # assert!(!client.transact(&builder.transaction()?).await?.answer.matched);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.key.handle.key()
    }

    /// Whether the lock is known to be lost, as for [`KeyGuard::is_lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.key.is_lost()
    }

    /// Waits until the lock [is lost](LockGuard::is_lost). In a partition, that is before another
    /// client can get it.
    pub async fn lost(&self) {
        self.key.lost().await;
    }

    /// Releases the lock. Unlike dropping the guard, this waits until the cluster has confirmed it.
    ///
    /// # Errors
    ///
    /// If it didn't in time. The client then keeps trying in the background.
    pub async fn release(self) -> Result<(), ClientError> {
        self.key.release().await
    }
}

impl AsyncClient {
    /// Waits in line for the lock `name`, however long that takes. Cancel the future to give up.
    ///
    /// Other clients can read `value` with [`AsyncClient::holder`]; in an election, it could be
    /// the candidate's name. If the process dies or is cut off, the next in line gets the lock after
    /// `ttl`, which must be at least a second and is capped at an hour.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use std::time::Duration;
    /// # use raft_node::client::AsyncClient;
    /// # async fn write_report(_token: u64) {}
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// let lock = client.lock("report", "web-1", Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     biased;
    ///     () = lock.lost() => return Err("the lock was lost".into()),
    ///     () = write_report(lock.token()) => {}
    /// }
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the cluster is unavailable, or the place in line was lost
    /// ([`ClientError::is_session_ended`]). The client then leaves the line as soon as it can.
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LockGuard, ClientError> {
        let handle = self.inner.keeper.lock(name.as_ref(), value.as_ref(), ttl).await?;
        Ok(LockGuard { key: KeyGuard::new(handle, self) })
    }

    /// Like [`AsyncClient::lock`], but fails with [`AcquireError::Held`] if the lock is held or has
    /// other waiters.
    #[doc(alias = "try_lock")]
    pub async fn try_to_lock(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LockGuard, AcquireError> {
        let handle = self.inner.keeper.try_lock(name.as_ref(), value.as_ref(), ttl).await?;
        Ok(LockGuard { key: KeyGuard::new(handle.ok_or(AcquireError::Held)?, self) })
    }

    /// Reads the holder of the lock `name`, as [`holder`](crate::holder) does.
    pub async fn holder(&self, name: impl AsRef<[u8]>) -> Result<Option<Record>, ClientError> {
        let mut search = HolderSearch::new(name.as_ref(), self.options().consistency);
        let deadline = self.deadline();
        loop {
            let reply = self.execute_with_deadline(search.next_request()?, deadline).await?;
            if let Some(holder) = search.handle_reply(reply)? {
                return Ok(holder);
            }
        }
    }
}
