//! A key that lives as long as its guard, through the client's [keeper](crate::keeper).

use std::time::Duration;

use tokio::time::timeout_at;

use super::AsyncClient;
use crate::ClientError;
use crate::clock::Clock;
use crate::keeper::KeyHandle;

/// Keeps a key alive, and deletes it when dropped. See [`AsyncClient::put_ephemeral`].
///
/// The deletion runs in the background. If the process exits first, the key lives until its TTL
/// ends; [`KeyGuard::release`] waits for the deletion.
#[derive(Debug)]
#[must_use = "the key is deleted when its guard is dropped"]
pub struct KeyGuard {
    pub(super) handle: KeyHandle,
    clock: Clock,
}

impl KeyGuard {
    pub(super) fn new(handle: KeyHandle, client: &AsyncClient) -> KeyGuard {
        KeyGuard { handle, clock: client.inner.clock }
    }

    /// Whether the key may be gone: it wasn't renewed in time by this host's clock, a renewal found
    /// it deleted or overwritten, or the client has found the cluster restored. Once this is true,
    /// it stays true.
    ///
    /// Renewals are a third of the TTL apart. On Linux, the clock stops while the host is suspended.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.handle.alive_until().is_none()
    }

    /// Waits until the key [is lost](KeyGuard::is_lost). In a partition, that is before the cluster
    /// lets it expire.
    pub async fn lost(&self) {
        // The keeper may run on another runtime, and be late.
        while let Some(deadline) = self.handle.alive_until() {
            let _ = timeout_at(self.clock.instant_at(deadline).into(), self.handle.lost()).await;
        }
    }

    /// Deletes the key, unless another write has replaced it.
    ///
    /// # Errors
    ///
    /// If the cluster didn't confirm that in time. The client then keeps trying in the background.
    pub async fn release(self) -> Result<(), ClientError> {
        self.handle.release().await
    }
}

impl AsyncClient {
    /// Writes a key that lives as long as the returned guard, for example to register a service.
    ///
    /// If the process dies or is cut off, the key expires after `ttl`, which must be at least a
    /// second and is capped at an hour. Any other write to the key counts as its loss. The user
    /// needs permission to read and write the key.
    ///
    /// If the call fails or is cancelled, the client deletes what it may have written as soon as it
    /// can. That never replaces or deletes a value that is written after the call.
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
        let handle = self.inner.keeper.put_ephemeral(key.as_ref(), value.as_ref(), ttl).await?;
        Ok(KeyGuard::new(handle, self))
    }
}
