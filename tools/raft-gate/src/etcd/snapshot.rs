//! `Maintenance/Snapshot`, the call of `etcdctl snapshot save`. It sends a new snapshot in the cluster's own
//! format, with the [trailer](etcd_trailer) that etcd's clients demand.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, stream};
use raft_client::{Ask, AsyncClient, Options};
use raft_commands::etcd::problem::{BUSY, Problem, TIMED_OUT};
use raft_model::{SnapshotId, etcd_trailer};
use raft_wire::ReplyBody;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::api::{Call, Messages, VERSION};
use super::failure::unreadable;
use super::messages::SnapshotResponse;
use super::quota::Permit;

/// How many snapshots a gate sends at a time. Each has a connection to the cluster.
pub(super) const MAX_DOWNLOADS: usize = 4;

/// How long the leader may take to write a snapshot, and to send one chunk of it.
const WRITE_TIME: Duration = Duration::from_secs(600);
const CHUNK_TIME: Duration = Duration::from_secs(30);

struct Download {
    call: Call,
    client: AsyncClient,
    id: SnapshotId,
    /// How many bytes were sent, and their hash.
    offset: u64,
    hash: Sha256,
    /// The length with the padding. The hash follows it as a message of its own, as in etcd.
    padded_bytes: u64,
    _permit: Permit,
}

impl Call {
    pub(super) fn snapshot(self) -> Messages<SnapshotResponse> {
        let messages = |download| stream::try_unfold(download, Download::next);
        Download::begin(self).map_ok(messages).try_flatten_stream().boxed()
    }
}

impl Download {
    async fn begin(call: Call) -> Result<Download, Problem> {
        let upstream = call.upstream().await?;
        let permit = call.api.downloads.take().ok_or(BUSY)?;
        let options = Options { timeout: WRITE_TIME, ..upstream.client.options().clone() };
        let client = AsyncClient::with(options.with(&upstream.access));
        let taken =
            client.ask(Ask::take_snapshot()).await.map_err(|failure| call.problem(failure))?;
        let ReplyBody::Snapshots(taken) = taken else { return Err(unreadable()) };
        let id = taken.first().ok_or_else(unreadable)?.id;
        let padded_bytes = id.bytes + etcd_trailer::padding(id.bytes).len() as u64;
        Ok(Download {
            call,
            client,
            id,
            offset: 0,
            hash: Sha256::new(),
            padded_bytes,
            _permit: permit,
        })
    }

    async fn next(mut self) -> Result<Option<(SnapshotResponse, Download)>, Problem> {
        let blob = match self.offset {
            offset if offset < self.id.bytes => self.next_chunk().await?,
            offset if offset == self.id.bytes => etcd_trailer::padding(offset).into(),
            offset if offset == self.padded_bytes => {
                mem::take(&mut self.hash).finalize().to_vec().into()
            }
            _ => return Ok(None),
        };
        self.hash.update(&blob);
        self.offset += blob.len() as u64;
        let remaining_bytes = self.padded_bytes.saturating_sub(self.offset);
        Ok(Some((SnapshotResponse { remaining_bytes, blob, version: VERSION.to_owned() }, self)))
    }

    async fn next_chunk(&self) -> Result<Bytes, Problem> {
        let asked = self.client.ask(Ask::snapshot_chunk(self.id, self.offset));
        let reply = timeout(CHUNK_TIME, asked).await.map_err(|_| TIMED_OUT)?;
        let expected_bytes = 1..=self.id.bytes - self.offset;
        match reply.map_err(|failure| self.call.problem(failure))? {
            ReplyBody::Piece(chunk) if expected_bytes.contains(&(chunk.len() as u64)) => Ok(chunk),
            _ => Err(unreadable()),
        }
    }
}
