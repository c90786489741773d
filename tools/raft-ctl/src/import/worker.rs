//! One connection of an import.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_node::client::{Failure, Pipeline, Received, Setup, Ticket};
use raft_node::kv::Operation;

use super::{Line, WrongLine};

/// State that the workers share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) done: AtomicU64,
    pub(super) value_bytes: AtomicU64,
    refused: Mutex<Vec<WrongLine>>,
}

impl Shared {
    pub(super) fn refused(&self) -> MutexGuard<'_, Vec<WrongLine>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A cluster may remove a session after an hour without requests. A session that was idle for
/// longer than this is opened again.
const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// A worker that ended before its lines were done.
pub(super) struct Failed {
    pub(super) failure: Failure,
    /// The first of its lines that isn't known to be done.
    pub(super) first_undone: Option<u64>,
    /// How many of its lines were in flight.
    pub(super) unsure: u64,
}

/// One connection, with a session of its own.
pub(super) struct Worker {
    setup: Setup,
    session: String,
    pipeline: Pipeline,
    /// When the last line was settled.
    used: Instant,
    groups: Receiver<Vec<Line>>,
    shared: Arc<Shared>,
    /// Lines that are taken from a group and not submitted yet.
    waiting: VecDeque<Line>,
    /// The requests in flight.
    under_way: HashMap<Ticket, Line>,
    /// Their keys: two lines with the same key are never in flight together, since they could take
    /// effect in the wrong order.
    keys: HashSet<Vec<u8>>,
}

impl Worker {
    pub(super) fn open(
        setup: Setup,
        session: &str,
        groups: Receiver<Vec<Line>>,
        shared: Arc<Shared>,
    ) -> Result<Worker, Failure> {
        Ok(Worker {
            pipeline: Pipeline::open_with(setup.clone(), session.as_bytes())?,
            setup,
            session: session.to_owned(),
            used: Instant::now(),
            groups,
            shared,
            waiting: VecDeque::new(),
            under_way: HashMap::new(),
            keys: HashSet::new(),
        })
    }

    pub(super) fn run(mut self) -> Result<(), Failed> {
        loop {
            self.submit().map_err(|failure| self.stop(failure))?;
            let Some(first) = self.pipeline.receive().map_err(|failure| self.stop(failure))? else {
                // A session that isn't closed expires; the lines are done.
                let _ = self.pipeline.close();
                return Ok(());
            };
            self.settle(first);
            while let Some(received) = self.pipeline.received() {
                self.settle(received);
            }
        }
    }

    /// Submits lines while there are any and the connection has room for them. If nothing is in
    /// flight, waits for a line.
    fn submit(&mut self) -> Result<(), Failure> {
        while self.pipeline.has_room() {
            if self.waiting.is_empty() {
                let group = match self.under_way.is_empty() {
                    true => self.groups.recv().ok(),
                    false => self.groups.try_recv().ok(),
                };
                self.waiting = group.unwrap_or_default().into();
            }
            let next = self.waiting.front().filter(|line| !self.keys.contains(&line.key));
            let Some(Line { key, value, .. }) = next else { break };
            if self.under_way.is_empty() && self.used.elapsed() > MAX_IDLE_TIME {
                self.pipeline = Pipeline::open_with(self.setup.clone(), self.session.as_bytes())?;
                self.used = Instant::now();
            }
            let Some(ticket) = self.pipeline.submit(&Operation::Put { key, value }) else { break };
            self.keys.insert(key.clone());
            self.under_way.extend(self.waiting.pop_front().map(|line| (ticket, line)));
        }
        Ok(())
    }

    fn settle(&mut self, (ticket, result): Received) {
        let Some(line) = self.under_way.remove(&ticket) else { return };
        self.keys.remove(&line.key);
        self.used = Instant::now();
        match result {
            Ok(_) => {
                self.shared.done.fetch_add(1, Ordering::Relaxed);
                self.shared.value_bytes.fetch_add(line.value.len() as u64, Ordering::Relaxed);
            }
            Err(failure) => {
                let reason = failure.to_string();
                self.shared.refused().push(WrongLine { number: line.number, reason });
            }
        }
    }

    fn stop(&self, failure: Failure) -> Failed {
        // Lines that were refused every time aren't done.
        let unsure = match failure {
            Failure::Unknown(_) => self.under_way.len() as u64,
            Failure::Refused(_) => 0,
        };
        // Nor are lines that never left the queue.
        let taken = self.under_way.values().chain(&self.waiting).map(|line| line.number);
        let queued = self.groups.try_iter().flatten().map(|line| line.number);
        Failed { failure, first_undone: taken.chain(queued).min(), unsure }
    }
}
