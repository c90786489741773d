//! The async watch: a stream that a task feeds from a [`WatchFeed`].

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use raft_model::Index;
use raft_state::kv::{KeyRange, Scan};
use raft_wire::{Consistency, RejectionCode};
use tokio::sync::mpsc;

use super::AsyncClient;
use super::watch_feed::WatchFeed;
use crate::request::watch_call::is_cluster_replaced;
use crate::{
    ClientError, ClientRequest, KeyEventKind, ReadResponse, Record, RejectionReason,
    ScanInterruptedError, WatchBatch, WatchError,
};

/// How often the current values are read before an error is reported. A node may fail during the
/// scan.
const MAX_SCAN_ATTEMPTS: u32 = 3;

/// The pause after an error, which may be permanent.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The keys of a watch: a [`KeyRange`], or a string or bytes as a prefix.
pub trait IntoKeyRange {
    /// Converts the argument.
    fn into_key_range(self) -> KeyRange;
}

impl IntoKeyRange for KeyRange {
    fn into_key_range(self) -> KeyRange {
        self
    }
}

impl<T: AsRef<[u8]> + ?Sized> IntoKeyRange for &T {
    fn into_key_range(self) -> KeyRange {
        KeyRange::prefix(self.as_ref())
    }
}

/// Where a watch begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchStart {
    /// With the current values, and then every later change. If the watch falls so far behind that
    /// the changes are gone, it reports the current values again.
    CurrentValues,
    /// With the next change. No write that was acknowledged before the call is reported.
    Now,
    /// With the changes of this entry.
    At(Index),
}

/// An item of an [`AsyncWatch`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchUpdate {
    /// All watched keys. They replace whatever was reported before.
    #[non_exhaustive]
    Values {
        /// The keys with their values, in order.
        records: Vec<Record>,
        /// The last entry that they reflect.
        through: Index,
    },
    /// The next changes, with whole transactions. After [`WatchError::Failed`], there may be none.
    Changes(WatchBatch),
}

impl WatchUpdate {
    /// Updates a local copy of the watched keys.
    pub fn apply_to(self, cache: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
        match self {
            WatchUpdate::Values { records, .. } => {
                let entry = |record: Record| (record.key, record.value.unwrap_or_default());
                *cache = records.into_iter().map(entry).collect();
            }
            WatchUpdate::Changes(batch) => {
                for event in batch.events {
                    match event.kind {
                        KeyEventKind::Put { value, .. } => cache.insert(event.key, value),
                        KeyEventKind::Deleted | KeyEventKind::Expired => cache.remove(&event.key),
                    };
                }
            }
        }
    }
}

/// A [`Stream`] of every change to a key range, in log order. See [`AsyncClient::watch`].
///
/// If its node fails, the watch resumes at another, without gaps or duplicates.
/// [`WatchError::Failed`] reports that no node has served it for the client's timeout, and the
/// stream continues when one does. The first update after that has everything that was missed, so a
/// cache is then current again. Any other error ends the stream. After [`WatchError::Anew`], you may
/// need a new client too.
#[derive(Debug)]
pub struct AsyncWatch {
    updates: mpsc::Receiver<Result<WatchUpdate, WatchError>>,
}

impl AsyncWatch {
    /// Waits for the next update. Cancelling this loses none.
    pub async fn next(&mut self) -> Option<Result<WatchUpdate, WatchError>> {
        self.updates.recv().await
    }
}

impl Stream for AsyncWatch {
    type Item = Result<WatchUpdate, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.updates.poll_recv(context)
    }
}

impl AsyncClient {
    /// Watches the keys with a prefix, or a [`KeyRange`]. Returns once a node serves the watch,
    /// which has a connection of its own until you drop it.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use std::collections::BTreeMap;
    /// # use raft_node::client::{AsyncClient, WatchError, WatchStart};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// # client.put(b"config/a", b"1").await?;
    /// let (mut cache, mut is_current) = (BTreeMap::new(), false);
    /// let mut watch = client.watch("config/", WatchStart::CurrentValues).await?;
    /// # client.put(b"config/b", b"2").await?;
    /// while let Some(update) = watch.next().await {
    ///     is_current = update.is_ok();
    ///     match update {
    ///         Err(WatchError::Failed(error)) => eprintln!("the cache may be stale: {error}"),
    ///         update => update?.apply_to(&mut cache),
    ///     }
    /// #   if cache.len() == 2 { break }
    /// }
    /// # assert!(is_current);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch(
        &self,
        keys: impl IntoKeyRange,
        start: WatchStart,
    ) -> Result<AsyncWatch, WatchError> {
        let (client, keys) = (self.clone(), keys.into_key_range());
        let (feed, values) = match start {
            WatchStart::CurrentValues => {
                let (feed, values) = client.watch_with_values(&keys).await?;
                (feed, Some(values))
            }
            WatchStart::Now => {
                // A node begins after the entry that it has applied, which may not be the latest.
                let mut feed = WatchFeed::open(self, &keys, None).await?;
                feed.start_after(async { Ok(((), self.read_index().await?)) }).await?;
                (feed, None)
            }
            WatchStart::At(index) => (WatchFeed::open(self, &keys, Some(index)).await?, None),
        };
        let (sender, updates) = mpsc::channel(1);
        self.inner.runtime.spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                _ = client.forward_updates(&keys, feed, values, &sender) => {}
            }
        });
        Ok(AsyncWatch { updates })
    }

    /// Feeds a stream until it ends or is dropped.
    async fn forward_updates(
        &self,
        keys: &KeyRange,
        mut feed: WatchFeed,
        values: Option<WatchUpdate>,
        sender: &mpsc::Sender<Result<WatchUpdate, WatchError>>,
    ) -> Option<()> {
        let can_start_over = values.is_some();
        if let Some(values) = values {
            sender.send(Ok(values)).await.ok()?;
        }
        let (mut needs_values, mut has_failed) = (false, false);
        loop {
            let update = if needs_values {
                self.watch_with_values(keys).await.map(|(new_feed, values)| {
                    (feed, needs_values) = (new_feed, false);
                    values
                })
            } else if has_failed {
                let catch_up = async { feed.catch_up_to(self.read_index().await?).await };
                catch_up.await.map(WatchUpdate::Changes)
            } else {
                feed.next_batch().await.map(WatchUpdate::Changes)
            };
            match update {
                // The client is bound to the old cluster.
                Err(WatchError::Failed(error)) if is_cluster_replaced(&error) => {
                    return sender.send(Err(WatchError::Anew)).await.ok();
                }
                Err(WatchError::Gone { .. } | WatchError::Anew)
                    if can_start_over && !needs_values =>
                {
                    (needs_values, has_failed) = (true, false);
                }
                // Starting over has failed too, so the application's copy is getting old.
                Err(error @ (WatchError::Gone { .. } | WatchError::Anew)) if can_start_over => {
                    has_failed = true;
                    let reason = RejectionReason::Node {
                        code: RejectionCode::Busy,
                        text: error.to_string(),
                    };
                    sender
                        .send(Err(ClientError::rejected(reason, Vec::new()).into()))
                        .await
                        .ok()?;
                }
                Err(error @ (WatchError::Gone { .. } | WatchError::Anew)) => {
                    return sender.send(Err(error)).await.ok();
                }
                update => {
                    has_failed = update.is_err();
                    sender.send(update).await.ok()?;
                }
            }
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// The index of the latest committed entry.
    async fn read_index(&self) -> Result<Index, ClientError> {
        let reply = self.execute(ClientRequest::probe_read(Consistency::Linearizable)).await?;
        Ok(ReadResponse::decode(reply, |_| Ok(()))?.read_index)
    }

    /// Reads the current values, and watches from the next entry.
    async fn watch_with_values(
        &self,
        keys: &KeyRange,
    ) -> Result<(WatchFeed, WatchUpdate), WatchError> {
        let mut attempts = 1;
        loop {
            let mut feed = WatchFeed::open(self, keys, None).await?;
            let error = match feed.start_after(self.read_values(keys)).await {
                Ok((Ok(records), through)) => {
                    return Ok((feed, WatchUpdate::Values { records, through }));
                }
                Ok((Err(interruption), _)) => {
                    let (code, text) = (RejectionCode::ScanExpired, interruption.to_string());
                    ClientError::rejected(RejectionReason::Node { code, text }, Vec::new()).into()
                }
                Err(error @ WatchError::Gone { .. }) => error,
                Err(error) => return Err(error),
            };
            if attempts == MAX_SCAN_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
        }
    }

    /// Returns all records in `keys`, and their read index.
    async fn read_values(
        &self,
        keys: &KeyRange,
    ) -> Result<(Result<Vec<Record>, ScanInterruptedError>, Index), ClientError> {
        let scan = Scan { from: keys.start(), to: keys.end().unwrap_or_default(), ..Scan::ALL };
        // A stale state could be older than the start of the watch.
        let mut pages = self.pages_with(&scan, Consistency::Linearizable).await?;
        let (mut records, mut read_index) = (Vec::new(), Index::ZERO);
        while let Some(page) = pages.next().await {
            match page {
                Ok(page) => {
                    read_index = page.read_index;
                    records.extend(page.answer.records);
                }
                Err(interruption) => return Ok((Err(interruption), read_index)),
            }
        }
        Ok((Ok(records), read_index))
    }
}
