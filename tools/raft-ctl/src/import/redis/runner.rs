//! Has the cluster execute commands of Redis in order, each exactly once.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::client::{Failure, Pipeline};
use raft_node::redis::{Batch, Call, Database, Outcome, Reply};

use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::import::source::now_ms;
use crate::{explain, output};

/// About what a leader executes at once.
const BATCH_CALLS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

/// A cluster may remove a session after an hour without requests.
const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// Batches that are in flight together may take effect in any order, so only one is.
pub(super) struct Runner<'a> {
    context: &'a Context,
    /// With the time of its last use.
    pipeline: Option<(Pipeline, Instant)>,
    waiting: Batch,
    waiting_bytes: usize,
}

impl Runner<'_> {
    pub(super) fn new(context: &Context) -> Runner<'_> {
        Runner { context, pipeline: None, waiting: Batch::default(), waiting_bytes: 0 }
    }

    pub(super) fn add(&mut self, call: Call) -> Result<(), CliError> {
        let bytes = call.bytes();
        if self.waiting.calls.len() == BATCH_CALLS || self.waiting_bytes + bytes > BATCH_BYTES {
            self.send()?;
        }
        self.waiting.calls.push(call);
        self.waiting_bytes += bytes;
        Ok(())
    }

    /// Deletes all keys of a database, a page at a time.
    pub(super) fn clear(&mut self, database: Database) -> Result<(), CliError> {
        let mut cursor = Bytes::from("0");
        loop {
            self.add(Call::one(database, vec!["RAFT.FLUSH".into(), "DB".into(), cursor]))?;
            match self.send()? {
                Some(Reply::Bulk(next)) if next != "0" => cursor = next,
                _ => return Ok(()),
            }
        }
    }

    /// Executes the calls that wait, and returns the last reply. An error as a reply is a failure.
    pub(super) fn send(&mut self) -> Result<Option<Reply>, CliError> {
        let mut last = None;
        while !self.waiting.calls.is_empty() {
            let answer = self.execute().map_err(|it| explain::failed(&it, self.context))?;
            let outcomes = Outcome::decode_all(&answer).unwrap_or_default();
            if !(1..=self.waiting.calls.len()).contains(&outcomes.len()) {
                return Err(CliError::new(Code::Differs, "the leader's answer can't be read"));
            }
            for (call, outcome) in self.waiting.calls.drain(..outcomes.len()).zip(outcomes) {
                let reply = if let Outcome::Reply(reply) = outcome { reply } else { Reply::Null };
                check(&call, &reply)?;
                last = Some(reply);
            }
        }
        self.waiting_bytes = 0;
        Ok(last)
    }

    pub(super) fn close(mut self) -> Result<(), CliError> {
        self.send()?;
        // A session that isn't closed expires.
        let _ = self.pipeline.map(|(pipeline, _)| pipeline.close());
        Ok(())
    }

    fn execute(&mut self) -> Result<Bytes, Failure> {
        let mut pipeline = match self.pipeline.take() {
            Some((pipeline, used)) if used.elapsed() < MAX_IDLE_TIME => pipeline,
            _ => {
                let name = format!("import-{:016x}", rand::random::<u64>());
                let setup = self.context.options().with(&self.context.access);
                Pipeline::open_with(setup, name.as_bytes())?
            }
        };
        self.waiting.wall = now_ms();
        pipeline.execute(&self.waiting.encode()).expect("nothing is in flight");
        let (_, result) = pipeline.receive_encoded()?.pop().expect("one is in flight");
        self.pipeline = Some((pipeline, Instant::now()));
        Ok(result?.answer.into())
    }
}

/// Redis passes on only commands that have succeeded, so an error means that the cluster differs.
fn check(call: &Call, reply: &Reply) -> Result<(), CliError> {
    let replies = match reply {
        Reply::Array(replies) if call.is_transaction => replies,
        _ => std::slice::from_ref(reply),
    };
    for (words, reply) in call.commands.iter().zip(replies) {
        if let Reply::Error(error) = reply {
            return Err(unfit(words, format!("the cluster answers {error}")));
        }
    }
    Ok(())
}

/// The error for a command that the cluster can't follow. It shows no value.
pub(super) fn unfit(words: &[Bytes], why: impl AsRef<str>) -> CliError {
    let head: Vec<_> = words.iter().take(2).map(|word| output::quoted_within(word, 60)).collect();
    let text = format!("the command {} can't be applied: {}", head.join(" "), why.as_ref());
    CliError::new(Code::Differs, text)
}
