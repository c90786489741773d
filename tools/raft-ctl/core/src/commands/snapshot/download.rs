//! Reads a snapshot chunk by chunk, from any node that keeps it.
//!
//! It stays with one node while that works. After a failure, the next node continues at the same
//! offset. When all have failed, which ends a *round*, it asks the cluster again which nodes keep
//! the snapshot.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_client::Client;
use raft_model::SnapshotId;

use super::inventory::{DownloadSource, SnapshotInventory};
use crate::codes::Code;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

/// How long no data may arrive, unless `--timeout` is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A single request gets the timeout divided by this, which leaves time to try other nodes.
const ATTEMPTS_PER_TIMEOUT: u32 = 3;

const ROUND_BACKOFF: Duration = Duration::from_millis(100);

/// A snapshot that is being read.
struct SnapshotDownload<'a> {
    context: &'a Context,
    id: SnapshotId,
    /// The nodes to read from, beginning with the present one. It is never empty between two chunks.
    sources: VecDeque<DownloadSource>,
    /// Connected to the first of them.
    client: Client,
    /// Nodes that no longer keep the snapshot, or can never send it.
    excluded: Vec<DownloadSource>,
    /// How many bytes were read and passed on.
    offset: u64,
}

/// Copies a snapshot from the first of `sources`, which has at least one, and from the others if
/// that fails. Returns the nodes that sent bytes, in the order in which they began to.
pub(in crate::commands) fn download_snapshot<E: From<CliError>>(
    id: SnapshotId,
    sources: Vec<DownloadSource>,
    write: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    context: &Context,
) -> Result<Vec<DownloadSource>, E> {
    let client = client_for(&sources[0], context);
    let sources = sources.into();
    let mut download =
        SnapshotDownload { context, id, sources, client, excluded: Vec::new(), offset: 0 };
    let mut progress = Progress::bytes(id.bytes);
    let mut senders: Vec<DownloadSource> = Vec::new();
    while download.offset < id.bytes {
        let chunk = download.next_chunk()?;
        let source = &download.sources[0];
        if chunk.len() as u64 > id.bytes - download.offset {
            let message = format!("{} sent more bytes than the snapshot has", source.name);
            return Err(CliError::new(Code::Corrupt, message)
                .hint("raft-ctl and the nodes may be of different versions; nothing was written")
                .into());
        }
        if senders.iter().all(|sender| sender.endpoint != source.endpoint) {
            senders.push(source.clone());
        }
        write(&chunk)?;
        download.offset += chunk.len() as u64;
        progress.set_position(download.offset);
        progress.set_message(format!("from {}", source.name));
    }
    Ok(senders)
}

impl SnapshotDownload<'_> {
    /// The bytes at the offset. When a node fails, it continues at another node or retries the same
    /// one, until no data has arrived for `--timeout`.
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
            let source = self.sources.pop_front().expect("it was read from");
            let is_transient = error.code() != Code::SnapshotGone && error.code().retry_safe();
            if is_transient {
                self.sources.push_back(source);
                failures_in_round += 1;
            } else {
                self.excluded.push(source);
            }
            if failures_in_round >= self.sources.len() || Instant::now() >= deadline {
                failures_in_round = 0;
                self.refresh_sources(error, deadline)?;
            }
            self.client = client_for(&self.sources[0], self.context);
        }
    }

    /// No node could send anything. After a pause, asks all nodes again which of them keep the
    /// snapshot, since some may have it only now. Fails if no source is left, or after the deadline.
    fn refresh_sources(&mut self, last_error: CliError, deadline: Instant) -> Result<(), CliError> {
        if Instant::now() < deadline {
            thread::sleep(ROUND_BACKOFF);
            // If no node answers, the previous list stays.
            if let Ok(inventory) = SnapshotInventory::query(self.context) {
                let mut sources = inventory.sources(self.id);
                sources.retain(|source| {
                    self.excluded.iter().all(|excluded| excluded.endpoint != source.endpoint)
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
            Code::SnapshotGone => self.deleted_error(),
            _ => last_error.detail(self.describe_progress()).hint(
                "nothing was written; `raft-ctl snapshot ls` shows which nodes keep snapshots",
            ),
        })
    }

    fn deleted_error(&self) -> CliError {
        let message = format!(
            "{} deleted snapshot {} while it was being read, and no other node keeps it",
            self.excluded.last().map_or("the node", |source| &source.name),
            super::display::format_id(self.id)
        );
        CliError::new(Code::SnapshotGone, message)
            .detail(self.describe_progress())
            .hint("nothing was written; run the command again to save a newer snapshot")
    }

    fn describe_progress(&self) -> String {
        let received = output::format_bytes(self.offset);
        let total = output::format_bytes(self.id.bytes);
        format!("{received} of {total} had been read")
    }
}

/// A client that asks only this node.
fn client_for(source: &DownloadSource, context: &Context) -> Client {
    let timeout = context.timeout_or(DEFAULT_TIMEOUT) / ATTEMPTS_PER_TIMEOUT;
    context.direct_client(&source.endpoint, timeout)
}
