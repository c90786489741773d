//! The async client's locks. They share their [queue](crate::lock_queue) with the blocking `Lock`.

use std::time::Duration;

use raft_model::Index;
use raft_state::kv::KeyRange;
use raft_wire::Consistency;
use tokio::time::timeout;

use super::watch_feed::WatchFeed;
use super::{AsyncClient, KeyGuard};
use crate::lock_queue::{KeyTtl, LockQueue, NearestWaiter, lock_lost_error};
use crate::{ClientError, WatchError};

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
        self.key.written_at.0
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
    /// If it didn't in time. The lock then stays taken until its TTL ends.
    pub async fn release(self) -> Result<(), ClientError> {
        self.key.release().await
    }
}

impl AsyncClient {
    /// Waits in line for the lock `name`, however long that takes. Cancel the future to give up.
    ///
    /// Other clients can read `value` with [`holder`](crate::holder); in an election, it could be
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
    ///     () = write_report(lock.token()) => {}
    ///     () = lock.lost() => return Err("the lock was lost".into()),
    /// }
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the cluster is unavailable, or the place in line was lost
    /// ([`ClientError::is_session_ended`]). The client then leaves the line.
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LockGuard, ClientError> {
        let (queue, ttl) = (LockQueue::new(name.as_ref()), KeyTtl::new(ttl));
        let ((key, session), value) = (queue.new_waiter(), value.as_ref().to_vec());
        let key = self.start_keeper(session, key, value, ttl).await?;
        tokio::select! {
            () = key.lost() => {}
            result = self.wait_for_turn(&queue, key.written_at, ttl) => result?,
        }
        if key.is_lost() { Err(lock_lost_error()) } else { Ok(LockGuard { key }) }
    }

    async fn wait_for_turn(
        &self,
        queue: &LockQueue,
        token: Index,
        ttl: KeyTtl,
    ) -> Result<(), ClientError> {
        loop {
            let NearestWaiter { record, read_index } = self.find_predecessor(queue, token).await?;
            let Some(predecessor) = record else { return Ok(()) };
            let keys = KeyRange::key(&predecessor.key);
            let change = async {
                WatchFeed::open(self, &keys, Some(read_index.next())).await?.next_batch().await
            };
            // If the key's expiry was changed, it outlives its session, and no watch reports that the
            // waiter is gone. So the queue is read again after a while.
            if let Ok(Err(WatchError::Failed(error))) = timeout(ttl.0, change).await {
                return Err(error);
            }
        }
    }

    async fn find_predecessor(
        &self,
        queue: &LockQueue,
        token: Index,
    ) -> Result<NearestWaiter, ClientError> {
        let mut search = queue.search(Some(token), Consistency::Linearizable);
        let deadline = self.deadline();
        loop {
            let reply = self.execute_with_deadline(search.next_request()?, deadline).await?;
            if let Some(nearest) = search.handle_reply(reply)? {
                return Ok(nearest);
            }
        }
    }
}
