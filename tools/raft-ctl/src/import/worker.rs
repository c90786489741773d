//! One connection of an import.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use raft_node::client::{Failure, Pipeline, Received, Setup, Ticket};
use raft_node::kv::Operation;

use super::{Line, WrongLine};

/// State that the workers share.
#[derive(Clone, Default)]
pub(super) struct Shared {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    done: AtomicU64,
    value_bytes: AtomicU64,
    refused: Mutex<Vec<WrongLine>>,
}

impl Shared {
    pub(super) fn done(&self) -> u64 {
        self.inner.done.load(Ordering::Relaxed)
    }

    pub(super) fn value_bytes(&self) -> u64 {
        self.inner.value_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn take_refused(&self) -> Vec<WrongLine> {
        std::mem::take(&mut self.inner.refused.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// How many lines were refused so far.
    pub(super) fn refused(&self) -> usize {
        self.inner.refused.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    fn refuse(&self, wrong: WrongLine) {
        self.inner.refused.lock().unwrap_or_else(PoisonError::into_inner).push(wrong);
    }
}

/// A cluster may remove a session after an hour without requests. A session that was idle for
/// longer than this is opened again.
const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

pub(super) struct Ended {
    /// Why it ended before its lines were done.
    pub(super) failure: Option<Failure>,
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
    shared: Shared,
    /// Lines that are taken from a group and not submitted yet, the next one last.
    waiting: Vec<Line>,
    /// The requests in flight.
    under_way: HashMap<Ticket, Line>,
    /// Their keys: two lines with the same key are never in flight together, since they could take
    /// effect in the wrong order.
    keys: HashSet<Vec<u8>>,
    is_over: bool,
}

impl Worker {
    pub(super) fn open(
        setup: Setup,
        session: &str,
        groups: Receiver<Vec<Line>>,
        shared: Shared,
    ) -> Result<Worker, Failure> {
        Ok(Worker {
            pipeline: Pipeline::open_with(setup.clone(), session.as_bytes())?,
            setup,
            session: session.to_owned(),
            used: Instant::now(),
            groups,
            shared,
            waiting: Vec::new(),
            under_way: HashMap::new(),
            keys: HashSet::new(),
            is_over: false,
        })
    }

    pub(super) fn run(mut self) -> Ended {
        loop {
            if let Err(failure) = self.submit() {
                return self.stop(failure);
            }
            match self.pipeline.receive() {
                Ok(Some(received)) => {
                    self.settle(received);
                    while let Some(received) = self.pipeline.received() {
                        self.settle(received);
                    }
                }
                Ok(None) => {
                    // A session that isn't closed expires; the lines are done.
                    let _ = self.pipeline.close();
                    return Ended { failure: None, first_undone: None, unsure: 0 };
                }
                Err(failure) => return self.stop(failure),
            }
        }
    }

    /// Submits lines while there are any and the connection has room for them. If nothing is in
    /// flight, waits for a line.
    fn submit(&mut self) -> Result<(), Failure> {
        while self.pipeline.has_room() {
            let Some(line) = self.next() else { return Ok(()) };
            if self.keys.contains(&line.key) {
                self.waiting.push(line);
                return Ok(());
            }
            if self.under_way.is_empty() && self.used.elapsed() > MAX_IDLE_TIME {
                match Pipeline::open_with(self.setup.clone(), self.session.as_bytes()) {
                    Ok(pipeline) => self.pipeline = pipeline,
                    Err(failure) => {
                        self.waiting.push(line);
                        return Err(failure);
                    }
                }
                self.used = Instant::now();
            }
            let put = Operation::Put { key: &line.key, value: &line.value };
            let Some(ticket) = self.pipeline.submit(&put) else {
                self.waiting.push(line);
                return Ok(());
            };
            self.keys.insert(line.key.clone());
            self.under_way.insert(ticket, line);
        }
        Ok(())
    }

    fn next(&mut self) -> Option<Line> {
        if self.waiting.is_empty() && !self.is_over {
            let group = match self.under_way.is_empty() {
                true => self.groups.recv().map_err(|_| TryRecvError::Disconnected),
                false => self.groups.try_recv(),
            };
            match group {
                Ok(mut group) => {
                    group.reverse();
                    self.waiting = group;
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => self.is_over = true,
            }
        }
        self.waiting.pop()
    }

    fn settle(&mut self, (ticket, result): Received) {
        let Some(line) = self.under_way.remove(&ticket) else { return };
        self.keys.remove(&line.key);
        self.used = Instant::now();
        match result {
            Ok(_) => {
                self.shared.inner.done.fetch_add(1, Ordering::Relaxed);
                let bytes = line.value.len() as u64;
                self.shared.inner.value_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            Err(failure) => {
                self.shared.refuse(WrongLine { number: line.number, reason: failure.to_string() });
            }
        }
    }

    fn stop(mut self, failure: Failure) -> Ended {
        // Lines that were refused every time aren't done.
        let unsure = match failure {
            Failure::Unknown(_) => self.under_way.len() as u64,
            Failure::Refused(_) => 0,
        };
        // Nor are lines that never left the queue.
        let mut undone: Vec<u64> = self.under_way.values().map(|line| line.number).collect();
        undone.extend(self.waiting.drain(..).map(|line| line.number));
        undone.extend(self.groups.try_iter().flatten().map(|line| line.number));
        Ended { failure: Some(failure), first_undone: undone.into_iter().min(), unsure }
    }
}
