//! Downloads a snapshot chunk by chunk from any node that has it.
//!
//! The download stays with one node until that node fails, and then resumes from the next node at
//! the same offset. A *round* ends when all nodes have failed. The download then queries the
//! cluster again for nodes that have the snapshot.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::DownloadClient;
use raft_model::SnapshotId;

use super::inventory::{DownloadSource, SnapshotInventory};
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

/// How long to wait without receiving data, unless `--timeout` is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Request timeout = timeout / `ATTEMPTS_PER_TIMEOUT`, which leaves time to try other nodes.
const ATTEMPTS_PER_TIMEOUT: u32 = 3;

const ROUND_BACKOFF: Duration = Duration::from_millis(100);

struct SnapshotDownload<'a> {
    context: &'a Context,
    id: SnapshotId,
    /// The nodes to read from, the current one first. Never empty between chunks.
    sources: VecDeque<DownloadSource>,
    /// The client for the current source.
    client: DownloadClient,
    /// Nodes that no longer have the snapshot, or that failed permanently.
    excluded_sources: Vec<DownloadSource>,
    /// How many bytes were read and passed on.
    offset: u64,
}

/// Downloads a snapshot from the first of `sources`, and fails over to the others. `sources` must
/// not be empty. Returns the nodes that sent data, in order of first use.
pub(in crate::commands) fn download_snapshot<E: From<CliError>>(
    id: SnapshotId,
    sources: Vec<DownloadSource>,
    write_chunk: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    context: &Context,
) -> Result<Vec<DownloadSource>, E> {
    let client = client_for(&sources[0], context);
    let sources = sources.into();
    let mut download =
        SnapshotDownload { context, id, sources, client, excluded_sources: Vec::new(), offset: 0 };
    let mut progress = Progress::bytes(id.bytes);
    let mut senders: Vec<DownloadSource> = Vec::new();
    while download.offset < id.bytes {
        let chunk = download.next_chunk()?;
        let source = &download.sources[0];
        if chunk.len() as u64 > id.bytes - download.offset {
            let message = format!("{} sent more bytes than the snapshot has", source.name);
            return Err(CliError::new(ErrorCode::Corrupt, message)
                .hint("raft-ctl and the nodes may be of different versions; nothing was written")
                .into());
        }
        if senders.iter().all(|sender| sender.endpoint != source.endpoint) {
            senders.push(source.clone());
        }
        write_chunk(&chunk)?;
        download.offset += chunk.len() as u64;
        progress.set_position(download.offset);
        progress.set_message(format!("from {}", source.name));
    }
    Ok(senders)
}

impl SnapshotDownload<'_> {
    /// Fetches the chunk at the current offset. On failure, it tries another node or retries the
    /// same one, until no data has arrived for `--timeout`.
    fn next_chunk(&mut self) -> Result<Bytes, CliError> {
        let deadline = Instant::now() + self.context.timeout_or(DEFAULT_TIMEOUT);
        // This counts only sources that are still in the queue, so that it can be compared with its
        // length.
        let mut failures_in_round = 0;
        loop {
            let error = match self.client.snapshot_chunk(self.id, self.offset) {
                Ok(chunk) => return Ok(chunk),
                Err(client_error) => diagnose::to_cli_error(&client_error, self.context),
            };
            let source = self.sources.pop_front().expect("the current source is in the queue");
            let is_transient =
                error.code() != ErrorCode::SnapshotGone && error.code().is_retry_safe();
            if is_transient {
                self.sources.push_back(source);
                failures_in_round += 1;
            } else {
                self.excluded_sources.push(source);
            }
            if failures_in_round >= self.sources.len() || Instant::now() >= deadline {
                failures_in_round = 0;
                self.refresh_sources(error, deadline)?;
            }
            self.client = client_for(&self.sources[0], self.context);
        }
    }

    /// Backs off after a failed round, and then queries all nodes again, since some may have only
    /// just got the snapshot. Fails if no source remains or the deadline has passed.
    fn refresh_sources(&mut self, last_error: CliError, deadline: Instant) -> Result<(), CliError> {
        if Instant::now() < deadline {
            thread::sleep(ROUND_BACKOFF);
            // If no node responds, keep the previous list.
            if let Ok(inventory) = SnapshotInventory::query(self.context) {
                let mut sources = inventory.sources(self.id);
                sources.retain(|source| {
                    self.excluded_sources
                        .iter()
                        .all(|excluded| excluded.endpoint != source.endpoint)
                });
                if !sources.is_empty() {
                    self.sources = sources.into();
                }
            }
            if !self.sources.is_empty() {
                return Ok(());
            }
        }
        Err(match last_error.code() {
            ErrorCode::SnapshotGone => self.snapshot_deleted_error(),
            _ => last_error.detail(self.describe_progress()).hint(
                "nothing was written; `raft-ctl snapshot ls` shows which nodes keep snapshots",
            ),
        })
    }

    fn snapshot_deleted_error(&self) -> CliError {
        let message = format!(
            "{} deleted snapshot {} while it was being read, and no other node keeps it",
            self.excluded_sources.last().map_or("the node", |source| &source.name),
            super::display::format_id(self.id)
        );
        CliError::new(ErrorCode::SnapshotGone, message)
            .detail(self.describe_progress())
            .hint("nothing was written; run the command again to get a newer snapshot")
    }

    fn describe_progress(&self) -> String {
        let received = output::format_bytes(self.offset);
        let total = output::format_bytes(self.id.bytes);
        format!("{received} of {total} had been read")
    }
}

/// Returns a client that is pinned to `source`.
fn client_for(source: &DownloadSource, context: &Context) -> DownloadClient {
    let timeout = context.timeout_or(DEFAULT_TIMEOUT) / ATTEMPTS_PER_TIMEOUT;
    DownloadClient::new(context.direct_client(&source.endpoint, timeout))
}
