//! Imports keys: lines are distributed over several connections by their keys, and each is put
//! exactly once.

mod collection;
mod foreign;
mod lines;
#[allow(dead_code, reason = "its sources follow")]
mod remote;
#[allow(dead_code, reason = "its sources follow")]
mod source;
mod worker;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use raft_node::client::{Failure, Setup};

use lines::Value;
pub(crate) use lines::{Line, Lines, WrongLine};
use worker::{Failed, Shared, Worker};

/// How many lines a worker gets at a time. A line with more elements than that ends a group.
const GROUP_LINES: usize = 64;

/// How many groups of lines may wait for a worker.
const WAITING_GROUPS: usize = 8;

/// The import gives up after this many wrong lines.
const MAX_WRONG: usize = 1000;

#[derive(Default)]
pub(crate) struct Imported {
    /// Lines that were read, without empty ones.
    pub(crate) lines: u64,
    /// Lines that are done.
    pub(crate) done: u64,
    /// Bytes of their values.
    pub(crate) value_bytes: u64,
    /// Lines that can't be imported, in their order.
    pub(crate) wrong: Vec<WrongLine>,
    /// Further wrong lines. A check reads on to the end, and only counts them.
    pub(crate) more_wrong: u64,
    /// Whether other tools split the input into the same lines.
    pub(crate) can_be_cut: bool,
    /// Why the import ended early, if it did.
    pub(crate) stopped: Option<Stopped>,
}

/// An import that ended early.
pub(crate) struct Stopped {
    pub(crate) why: Why,
    /// Every line before this one is done or wrong.
    pub(crate) first_undone: u64,
    /// How many lines were in flight: they may be done.
    pub(crate) unsure: u64,
}

/// Why an import ended early.
pub(crate) enum Why {
    /// The input can't be read.
    Input(io::Error),
    /// The cluster didn't answer.
    Cluster(Failure),
    /// Too many lines were wrong.
    Wrong,
}

impl Imported {
    /// Counts a line that was read. Returns it unless it is wrong.
    fn count(&mut self, line: Result<Line, WrongLine>) -> Option<Line> {
        self.lines += 1;
        match line {
            Ok(line) => return Some(line),
            Err(wrong) if self.wrong.len() < MAX_WRONG => self.wrong.push(wrong),
            Err(_) => self.more_wrong += 1,
        }
        None
    }
}

/// Reads and checks all lines, and sends nothing.
pub(crate) fn check<R: BufRead>(from: R, mut progress: impl FnMut(u64)) -> Imported {
    let mut lines = Lines::new(from);
    let mut imported = Imported { can_be_cut: true, ..Imported::default() };
    let why = loop {
        let line = match lines.next() {
            Ok(Some(line)) => imported.count(line),
            Ok(None) => return imported,
            Err(error) => break Why::Input(error),
        };
        imported.value_bytes += line.map_or(0, |line| line.bytes());
        progress(lines.bytes());
    };
    imported.stopped = Some(Stopped { why, first_undone: lines.first_unread(), unsure: 0 });
    imported
}

/// Puts every line. `progress` gets the number of bytes read and of lines done.
pub(crate) fn import<R: BufRead>(
    from: R,
    setup: &Setup,
    clients: u16,
    mut progress: impl FnMut(u64, u64),
) -> Result<Imported, Failure> {
    let shared = Arc::<Shared>::default();
    let done = || shared.done.load(Ordering::Relaxed);
    let mut crew = Crew::start(setup, clients, &shared)?;
    let mut lines = Lines::new(from);
    let mut imported = Imported::default();
    let why = loop {
        let line = match lines.next() {
            Ok(Some(line)) => imported.count(line),
            Ok(None) => break None,
            Err(error) => break Some(Why::Input(error)),
        };
        if line.is_some_and(|line| !crew.hand_out(line)) {
            break None;
        }
        if imported.wrong.len() + shared.refused().len() >= MAX_WRONG {
            break Some(Why::Wrong);
        }
        progress(lines.bytes(), done());
    };
    let failed = crew.finish(|| progress(lines.bytes(), done()));
    imported.can_be_cut = lines.can_be_cut();
    imported.done = done();
    imported.value_bytes = shared.value_bytes.load(Ordering::Relaxed);
    imported.wrong.append(&mut shared.refused());
    imported.wrong.sort_by_key(|wrong| wrong.number);
    let first_unread = (why.is_some() || !lines.ended).then_some(lines.first_unread());
    let undone = failed.iter().map(|one| one.first_undone).chain([first_unread, crew.first_unsent]);
    let first_undone = undone.flatten().min().unwrap_or(u64::MAX);
    let unsure = failed.iter().map(|one| one.unsure).sum();
    // A failure that leaves a doubt says more than one that leaves none.
    let worst = failed.into_iter().min_by_key(|one| matches!(one.failure, Failure::Refused(_)));
    let why = worst.map(|one| Why::Cluster(one.failure)).or(why);
    imported.stopped = why.map(|why| Stopped { why, first_undone, unsure });
    Ok(imported)
}

/// The workers, and the lines that wait for each.
#[derive(Default)]
struct Crew {
    senders: Vec<SyncSender<Vec<Line>>>,
    groups: Vec<Vec<Line>>,
    threads: Vec<JoinHandle<Result<(), Failed>>>,
    /// The first line that no worker could take.
    first_unsent: Option<u64>,
}

impl Crew {
    fn start(setup: &Setup, clients: u16, shared: &Arc<Shared>) -> Result<Crew, Failure> {
        let mut crew = Crew::default();
        let run: u64 = rand::random();
        for number in 0..clients {
            let (sender, receiver) = sync_channel(WAITING_GROUPS);
            let name = format!("import-{run:016x}-{number}");
            let worker = Worker::open(setup.clone(), &name, receiver, Arc::clone(shared))?;
            crew.senders.push(sender);
            crew.groups.push(Vec::with_capacity(GROUP_LINES));
            crew.threads.push(thread::spawn(move || worker.run()));
        }
        Ok(crew)
    }

    /// Gives a line to the worker for its key; returns false if that worker has ended.
    fn hand_out(&mut self, line: Line) -> bool {
        // One key always goes to one worker, which keeps its lines in order.
        let mut hasher = DefaultHasher::new();
        line.key.hash(&mut hasher);
        let to = (hasher.finish() % self.groups.len() as u64) as usize;
        let is_long = matches!(&line.value, Value::Part(part) if part.elements.len() > GROUP_LINES);
        self.groups[to].push(line);
        (self.groups[to].len() < GROUP_LINES && !is_long) || self.send(to)
    }

    fn send(&mut self, to: usize) -> bool {
        let group = std::mem::replace(&mut self.groups[to], Vec::with_capacity(GROUP_LINES));
        let Some(first) = group.first().map(Line::start) else { return true };
        let is_sent = self.senders[to].send(group).is_ok();
        if !is_sent {
            self.first_unsent = Some(first.min(self.first_unsent.unwrap_or(first)));
        }
        is_sent
    }

    /// Gives the remaining lines to the workers, and waits until they end.
    fn finish(&mut self, mut progress: impl FnMut()) -> Vec<Failed> {
        for to in 0..self.groups.len() {
            self.send(to);
        }
        self.senders.clear();
        while !self.threads.iter().all(JoinHandle::is_finished) {
            thread::sleep(PROGRESS_INTERVAL);
            progress();
        }
        let ends = self.threads.drain(..).map(|it| it.join().expect("a worker doesn't panic"));
        ends.filter_map(Result::err).collect()
    }
}

/// How often progress is reported after the input was read.
const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_counts_all_wrong_lines_and_keeps_only_the_first() {
        let checked = check("no value\n".repeat(3 * MAX_WRONG).as_bytes(), |_| ());
        assert_eq!((checked.wrong.len(), checked.more_wrong), (MAX_WRONG, 2 * MAX_WRONG as u64));
    }
}
