//! Read a snapshot chunk by chunk, from any node that keeps it.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::client::Client;
use raft_node::model::SnapshotId;

use super::file::Unfinished;
use super::kept::{Kept, Source};
use crate::codes::Code;
use crate::commands::nodes;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;
use crate::output;
use crate::progress::Progress;

/// How long no data may arrive, unless `--timeout` is given.
const USUAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after all nodes have failed.
const PAUSE: Duration = Duration::from_millis(100);

struct Chunks<'a> {
    context: &'a Context,
    id: SnapshotId,
    /// The nodes to read from, beginning with the present one.
    sources: VecDeque<Source>,
    /// Connected to the first of them.
    client: Client,
    /// Nodes that no longer keep the snapshot, or can never send it.
    left_out: Vec<Source>,
    offset: u64,
}

/// Copies a snapshot from the first of `sources`, which has at least one, and from the others if
/// that fails. Returns the nodes that sent bytes, in order of their first ones.
pub(super) fn copy(
    id: SnapshotId,
    sources: Vec<Source>,
    file: &mut Unfinished,
    context: &Context,
) -> Result<Vec<Source>, CliError> {
    let client = client_of(&sources[0], context);
    let sources = sources.into();
    let mut chunks = Chunks { context, id, sources, client, left_out: Vec::new(), offset: 0 };
    let mut progress = Progress::bytes(id.bytes);
    let mut senders: Vec<Source> = Vec::new();
    while chunks.offset < id.bytes {
        let chunk = chunks.next()?;
        let source = &chunks.sources[0];
        if chunk.len() as u64 > id.bytes - chunks.offset {
            let message = format!("{} sent more bytes than the snapshot has", source.name);
            return Err(CliError::new(Code::Corrupt, message)
                .hint("raft-ctl and the nodes may be of different versions; nothing was written"));
        }
        if senders.iter().all(|sender| sender.endpoint != source.endpoint) {
            senders.push(source.clone());
        }
        file.write(&chunk)?;
        chunks.offset += chunk.len() as u64;
        progress.set(chunks.offset);
        progress.say(format!("from {}", source.name));
    }
    Ok(senders)
}

impl Chunks<'_> {
    /// The bytes at the offset. When a node fails, it continues at another node or retries the same
    /// one, until no data has arrived for `--timeout`.
    fn next(&mut self) -> Result<Bytes, CliError> {
        let deadline = Instant::now() + self.context.timeout_or(USUAL_TIMEOUT);
        // How many of the sources have failed in this round.
        let mut failed_sources = 0;
        loop {
            let failed = match self.client.snapshot_chunk(self.id, self.offset) {
                Ok(chunk) => return Ok(chunk),
                Err(failure) => explain::failed(&failure, self.context),
            };
            let source = self.sources.pop_front().expect("it was read from");
            let may_recover = failed.code() != Code::SnapshotGone && failed.code().retry_safe();
            if may_recover {
                self.sources.push_back(source);
                failed_sources += 1;
            } else {
                self.left_out.push(source);
            }
            if failed_sources >= self.sources.len() || Instant::now() >= deadline {
                failed_sources = 0;
                self.look_again(failed, deadline)?;
            }
            self.client = client_of(&self.sources[0], self.context);
        }
    }

    /// No node could send anything. After a pause, asks all nodes again which of them keep the
    /// snapshot, since some may have it only now. Fails if none does, or the time is over.
    fn look_again(&mut self, failed: CliError, deadline: Instant) -> Result<(), CliError> {
        if Instant::now() < deadline {
            thread::sleep(PAUSE);
            // If no node answers, the previous list stays.
            if let Ok(kept) = Kept::ask(self.context) {
                let mut found = kept.sources(self.id);
                found.retain(|source| {
                    self.left_out.iter().all(|out| out.endpoint != source.endpoint)
                });
                if !found.is_empty() {
                    self.sources = found.into();
                }
            }
            if !self.sources.is_empty() {
                return Ok(());
            }
        }
        Err(match failed.code() {
            Code::SnapshotGone => self.gone(),
            _ => failed.detail(self.how_far()).hint(
                "nothing was written; `raft-ctl snapshot ls` shows which nodes keep snapshots",
            ),
        })
    }

    fn gone(&self) -> CliError {
        let message = format!(
            "{} deleted snapshot {} while it was being read, and no other node keeps it",
            self.left_out.last().map_or("the node", |source| &source.name),
            super::object::name(self.id)
        );
        CliError::new(Code::SnapshotGone, message)
            .detail(self.how_far())
            .hint("nothing was written; run the command again to save a newer snapshot")
    }

    fn how_far(&self) -> String {
        let read = output::bytes(self.offset);
        let all = output::bytes(self.id.bytes);
        format!("{read} of {all} had been read")
    }
}

/// A client for one node. It gets only a part of the time, which leaves some for the others.
fn client_of(source: &Source, context: &Context) -> Client {
    nodes::client_of(&source.endpoint, context.timeout_or(USUAL_TIMEOUT) / 3, context)
}
