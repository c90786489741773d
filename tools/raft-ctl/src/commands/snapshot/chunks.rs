//! Read a snapshot chunk by chunk, from any node that keeps it.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::client::{Client, Options};
use raft_node::model::SnapshotId;

use super::kept::{Kept, Source};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;
use crate::output;

/// How long no data may arrive, unless `--timeout` is given.
const USUAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after all nodes have failed.
const PAUSE: Duration = Duration::from_millis(100);

/// Reads a snapshot from the nodes that keep it.
pub(super) struct Chunks<'a> {
    context: &'a Context,
    id: SnapshotId,
    /// The nodes to read from, beginning with the present one.
    sources: VecDeque<Source>,
    /// Connected to the first of them.
    client: Client,
    /// Nodes that no longer keep the snapshot.
    left_out: Vec<Source>,
    offset: u64,
    /// The nodes that sent bytes, in order of their first ones.
    given: Vec<Source>,
}

impl<'a> Chunks<'a> {
    /// Reads from the first of `sources`, which has at least one, and from the others if that fails.
    pub(super) fn new(context: &'a Context, id: SnapshotId, sources: Vec<Source>) -> Chunks<'a> {
        let client = client_of(&sources[0], context);
        let sources = VecDeque::from(sources);
        Chunks { context, id, sources, client, left_out: Vec::new(), offset: 0, given: Vec::new() }
    }

    /// How many bytes have arrived.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The node that is read from.
    pub(super) fn source(&self) -> &Source {
        &self.sources[0]
    }

    /// The nodes that sent bytes.
    pub(super) fn given(&self) -> &[Source] {
        &self.given
    }

    /// The next bytes, or `None` at the end. When a node fails, it continues at another node or
    /// retries the same one, until no data has arrived for `--timeout`.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, CliError> {
        if self.offset >= self.id.bytes {
            return Ok(None);
        }
        let deadline = Instant::now() + stall(self.context);
        let mut in_vain = 0;
        loop {
            let failure = match self.client.snapshot_chunk(self.id, self.offset) {
                Ok(chunk) => return self.took(chunk).map(Some),
                Err(failure) => failure,
            };
            let failed = explain::failed(&failure, self.context);
            if self.turn_from(failed.code()) {
                in_vain += 1;
            }
            if in_vain >= self.sources.len() || Instant::now() >= deadline {
                in_vain = 0;
                self.look_again(failed, deadline)?;
            }
            self.client = client_of(self.source(), self.context);
        }
    }

    fn took(&mut self, chunk: Bytes) -> Result<Bytes, CliError> {
        let bytes = chunk.len() as u64;
        if bytes > self.id.bytes - self.offset {
            let message = format!("{} sent more bytes than the snapshot has", self.source().name());
            return Err(CliError::new(Code::Corrupt, message)
                .hint("raft-ctl and the nodes may be of different versions; nothing was written"));
        }
        if self.given.iter().all(|given| given.endpoint != self.source().endpoint) {
            self.given.push(self.source().clone());
        }
        self.offset += bytes;
        Ok(chunk)
    }

    /// Moves on from a node that has failed to the next one. `false` if the node isn't tried again,
    /// since it no longer keeps the snapshot or can never send it.
    fn turn_from(&mut self, why: Code) -> bool {
        let stays = why != Code::SnapshotGone && why.retry_safe();
        let source = self.sources.pop_front().expect("it was read from");
        if stays {
            self.sources.push_back(source);
        } else {
            self.left_out.push(source);
        }
        stays
    }

    /// No node could send anything. After a pause, asks all nodes again which of them keep the
    /// snapshot, since some may have it only now. Fails if none does, or the time is over.
    fn look_again(&mut self, failed: CliError, deadline: Instant) -> Result<(), CliError> {
        if Instant::now() < deadline {
            thread::sleep(PAUSE);
            // If no node answers, the previous list stays.
            if let Ok(kept) = Kept::ask(self.context) {
                let mut found = kept.sources(self.id);
                let is_out = |source: &Source| {
                    self.left_out.iter().any(|out| out.endpoint == source.endpoint)
                };
                found.retain(|source| !is_out(source));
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
            self.left_out.last().map_or_else(|| "the node".to_owned(), Source::name),
            super::object::name(self.id)
        );
        CliError::new(Code::SnapshotGone, message)
            .detail(self.how_far())
            .hint("nothing was written; run the command again to save a newer snapshot")
    }

    fn how_far(&self) -> String {
        let (read, all) = (output::bytes(self.offset), output::bytes(self.id.bytes));
        format!("{read} of {all} had been read")
    }
}

fn stall(context: &Context) -> Duration {
    context.timeout_or(USUAL_TIMEOUT)
}

/// A client for one node. It gets only a part of the time, which leaves some for the others.
fn client_of(source: &Source, context: &Context) -> Client {
    let options = Options {
        endpoints: vec![source.endpoint.clone()],
        fixed: true,
        patient: false,
        timeout: stall(context) / 3,
        ..context.options()
    };
    Client::with(options.with(&context.access))
}
