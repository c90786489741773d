//! The `Maintenance/Snapshot` call, used by `etcdctl snapshot save`. It streams a new snapshot in
//! the cluster's own format, followed by the [trailer](etcd_trailer) that etcd clients require.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, stream};
use raft_client::{AsyncClient, ClientRequest, Options};
use raft_commands::etcd::error::{EtcdError, TIMED_OUT, TOO_MANY_REQUESTS};
use raft_model::{SnapshotId, etcd_trailer};
use raft_wire::ReplyBody;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::api::{CallContext, ETCD_VERSION, MessageStream};
use super::errors::invalid_response_error;
use super::messages::SnapshotResponse;
use super::quota::Permit;

/// The maximum number of concurrent downloads. Each has its own connection to the cluster.
pub(super) const MAX_DOWNLOADS: usize = 4;

/// How long the leader may take to write a snapshot, and to send one chunk of it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

struct SnapshotDownload {
    call: CallContext,
    client: AsyncClient,
    id: SnapshotId,
    /// How many bytes were sent, and their hash.
    offset: u64,
    hasher: Sha256,
    /// The length including the padding. The hash follows in a separate message, as in etcd.
    padded_len: u64,
    _permit: Permit,
}

impl CallContext {
    pub(super) fn snapshot(self) -> MessageStream<SnapshotResponse> {
        let into_stream = |download| stream::try_unfold(download, SnapshotDownload::next_message);
        SnapshotDownload::start(self).map_ok(into_stream).try_flatten_stream().boxed()
    }
}

impl SnapshotDownload {
    async fn start(call: CallContext) -> Result<SnapshotDownload, EtcdError> {
        let upstream = call.upstream().await?;
        let permit = call.api.downloads.try_acquire().ok_or(TOO_MANY_REQUESTS)?;
        let options = Options { timeout: SNAPSHOT_TIMEOUT, ..upstream.client.options().clone() };
        let client = AsyncClient::from_setup(options.with_auth(&upstream.auth));
        let reply = client
            .execute(ClientRequest::take_snapshot())
            .await
            .map_err(|error| call.map_error(error))?;
        let ReplyBody::Snapshots(snapshots) = reply else {
            return Err(invalid_response_error());
        };
        let id = snapshots.first().ok_or_else(invalid_response_error)?.id;
        let padded_len = id.bytes + etcd_trailer::padding_and_marker(id.bytes).len() as u64;
        Ok(SnapshotDownload {
            call,
            client,
            id,
            offset: 0,
            hasher: Sha256::new(),
            padded_len,
            _permit: permit,
        })
    }

    /// Returns the next message: first the snapshot's chunks, then the padding, and then the hash
    /// of both.
    async fn next_message(
        mut self,
    ) -> Result<Option<(SnapshotResponse, SnapshotDownload)>, EtcdError> {
        let blob = match self.offset {
            offset if offset < self.id.bytes => self.next_chunk().await?,
            offset if offset == self.id.bytes => etcd_trailer::padding_and_marker(offset).into(),
            offset if offset == self.padded_len => {
                mem::take(&mut self.hasher).finalize().to_vec().into()
            }
            _ => return Ok(None),
        };
        self.hasher.update(&blob);
        self.offset += blob.len() as u64;
        let remaining_bytes = self.padded_len.saturating_sub(self.offset);
        Ok(Some((
            SnapshotResponse { remaining_bytes, blob, version: ETCD_VERSION.to_owned() },
            self,
        )))
    }

    async fn next_chunk(&self) -> Result<Bytes, EtcdError> {
        let request = self.client.execute(ClientRequest::snapshot_chunk(self.id, self.offset));
        let reply = timeout(CHUNK_TIMEOUT, request).await.map_err(|_| TIMED_OUT)?;
        let valid_lengths = 1..=self.id.bytes - self.offset;
        match reply.map_err(|error| self.call.map_error(error))? {
            ReplyBody::Piece(chunk) if valid_lengths.contains(&(chunk.len() as u64)) => Ok(chunk),
            _ => Err(invalid_response_error()),
        }
    }
}
