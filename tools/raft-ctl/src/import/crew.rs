//! Distributes records over several connections by their keys. Each is written exactly once.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_node::client::{Failure, Setup};

use super::lines::Line;
use super::source::{Record, Value};
use super::worker::{Failed, Shared, Worker};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{explain, output};

/// How many lines a worker gets at a time. A line with more elements than that ends a group.
const GROUP_LINES: usize = 64;

/// So does one with more bytes than this.
const LONG_LINE_BYTES: u64 = 16 << 10;

/// How many groups of lines may wait for a worker.
const WAITING_GROUPS: usize = 8;

/// How often a thread that waits for the workers looks at them.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The workers, and the lines that wait for each.
#[derive(Default)]
pub(super) struct Crew {
    pub(super) shared: Arc<Shared>,
    senders: Vec<SyncSender<Vec<Line>>>,
    groups: Vec<Vec<Line>>,
    threads: Vec<JoinHandle<Result<(), Failed>>>,
    /// The first line that no worker could take.
    pub(super) first_unsent: Option<u64>,
}

impl Crew {
    pub(super) fn start(setup: &Setup, clients: u16) -> Result<Crew, Failure> {
        let mut crew = Crew::default();
        let run: u64 = rand::random();
        for number in 0..clients {
            let (sender, receiver) = sync_channel(WAITING_GROUPS);
            let name = format!("import-{run:016x}-{number}");
            let worker = Worker::open(setup.clone(), &name, receiver, Arc::clone(&crew.shared))?;
            crew.senders.push(sender);
            crew.groups.push(Vec::with_capacity(GROUP_LINES));
            crew.threads.push(thread::spawn(move || worker.run()));
        }
        Ok(crew)
    }

    /// Gives a line to the worker for its key; returns false if that worker has ended.
    pub(super) fn hand_out(&mut self, line: Line) -> bool {
        // One key always goes to one worker, which keeps its lines in order.
        let mut hasher = DefaultHasher::new();
        line.record.key.hash(&mut hasher);
        let to = (hasher.finish() % self.groups.len() as u64) as usize;
        let is_long = line.record.bytes() > LONG_LINE_BYTES
            || matches!(&line.record.value, Value::Part(part) if part.elements.len() > GROUP_LINES);
        self.groups[to].push(line);
        (self.groups[to].len() < GROUP_LINES && !is_long) || self.send(to)
    }

    fn send(&mut self, to: usize) -> bool {
        let group = std::mem::replace(&mut self.groups[to], Vec::with_capacity(GROUP_LINES));
        let Some(first) = group.first().map(|line| line.start) else { return true };
        let is_sent = self.senders[to].send(group).is_ok();
        if !is_sent {
            self.first_unsent = Some(first.min(self.first_unsent.unwrap_or(first)));
        }
        is_sent
    }

    fn send_all(&mut self) {
        for to in 0..self.senders.len() {
            self.send(to);
        }
    }

    /// Gives the remaining lines to the workers, and waits until they end. The failure that says
    /// most comes first: one that leaves a doubt.
    pub(super) fn finish(&mut self, mut progress: impl FnMut()) -> Vec<Failed> {
        self.send_all();
        self.senders.clear();
        while !self.threads.iter().all(JoinHandle::is_finished) {
            thread::sleep(POLL_INTERVAL);
            progress();
        }
        let ends = self.threads.drain(..).map(|it| it.join().expect("a worker doesn't panic"));
        let mut failed: Vec<_> = ends.filter_map(Result::err).collect();
        failed.sort_by_key(|one| matches!(one.failure, Failure::Refused(_)));
        failed
    }
}

/// A crew for records that have been checked: it stops at the first one that the cluster refuses.
pub(super) struct Writer<'a> {
    context: &'a Context,
    crew: Crew,
    /// How many records it was given, and the number of the one with which the last key began.
    records: u64,
    start: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn start(context: &'a Context, clients: u16) -> Result<Writer<'a>, CliError> {
        let crew = Crew::start(&context.options().with(&context.access), clients);
        let crew = crew.map_err(|failure| explain::failed(&failure, context))?;
        Ok(Writer { context, crew, records: 0, start: 0 })
    }

    pub(super) fn write(&mut self, record: Record) -> Result<(), CliError> {
        self.records += 1;
        if record.is_first() {
            self.start = self.records;
        }
        let line = Line { number: self.records, start: self.start, record };
        let is_working = self.crew.hand_out(line) && self.crew.shared.refused().is_empty();
        if is_working { Ok(()) } else { self.finish() }
    }

    /// Waits until all records so far are written.
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        self.crew.send_all();
        while self.crew.shared.done.load(Ordering::Relaxed) < self.records {
            let has_ended = self.crew.threads.iter().any(JoinHandle::is_finished);
            if has_ended || !self.crew.shared.refused().is_empty() {
                return self.finish();
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Writes the rest, and closes the connections.
    pub(super) fn finish(&mut self) -> Result<(), CliError> {
        let failed = self.crew.finish(|| ());
        let (code, why) = match (failed.first(), self.crew.shared.refused().first()) {
            (Some(Failed { failure, .. }), _) => {
                (explain::failed(failure, self.context).code(), failure.to_string())
            }
            (None, Some((key, wrong))) => {
                let key = output::quoted_within(key, 60);
                (Code::BadInput, format!("the cluster refused {key}: {}", wrong.reason))
            }
            (None, None) => return Ok(()),
        };
        Err(CliError::new(code, format!("the import stopped: {why}")).hint(
            "some keys may be imported; run the command again, with --replace if it has --follow",
        ))
    }
}
