//! Imports keys: lines are distributed over several connections by their keys, and each is put
//! exactly once.

mod foreign;
mod lines;
mod worker;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use raft_node::client::{Failure, Setup};

pub(crate) use lines::{Line, Lines, WrongLine};
use worker::{Ended, Shared, Worker};

/// How many lines a worker gets at a time.
const GROUP_LINES: usize = 64;

/// How many groups of lines may wait for a worker.
const WAITING_GROUPS: usize = 8;

/// The import gives up after this many wrong lines.
const MAX_WRONG: usize = 1000;

pub(crate) struct Imported {
    /// Lines that were read, without empty ones.
    pub(crate) lines: u64,
    /// Lines that are done.
    pub(crate) done: u64,
    /// Bytes of their values.
    pub(crate) value_bytes: u64,
    /// Lines that can't be imported, in their order.
    pub(crate) wrong: Vec<WrongLine>,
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

/// Reads and checks all lines, and sends nothing.
pub(crate) fn check<R: BufRead>(from: R, mut progress: impl FnMut(u64)) -> Imported {
    let mut lines = Lines::new(from);
    let mut imported = empty();
    loop {
        match lines.next() {
            Ok(Some(Ok(line))) => {
                imported.lines += 1;
                imported.value_bytes += line.value.len() as u64;
            }
            Ok(Some(Err(wrong))) => {
                imported.lines += 1;
                imported.wrong.push(wrong);
            }
            Ok(None) => return imported,
            Err(error) => {
                let first_undone = lines.number() + 1;
                let why = Why::Input(error);
                imported.stopped = Some(Stopped { why, first_undone, unsure: 0 });
                return imported;
            }
        }
        progress(lines.bytes());
    }
}

fn empty() -> Imported {
    let (wrong, stopped) = (Vec::new(), None);
    Imported { lines: 0, done: 0, value_bytes: 0, wrong, can_be_cut: true, stopped }
}

/// Puts every line. `progress` gets the number of bytes read and of lines done.
pub(crate) fn import<R: BufRead>(
    from: R,
    setup: &Setup,
    clients: u16,
    mut progress: impl FnMut(u64, u64),
) -> Result<Imported, Failure> {
    let shared = Shared::default();
    let mut crew = Crew::start(setup, clients, &shared)?;
    let mut lines = Lines::new(from);
    let mut imported = empty();
    let mut why = None;
    loop {
        match lines.next() {
            Ok(Some(Ok(line))) => {
                imported.lines += 1;
                if !crew.hand_out(line) {
                    break;
                }
            }
            Ok(Some(Err(wrong))) => {
                imported.lines += 1;
                imported.wrong.push(wrong);
            }
            Ok(None) => break,
            Err(error) => {
                why = Some(Why::Input(error));
                break;
            }
        }
        if imported.wrong.len() + shared.refused() >= MAX_WRONG {
            why = Some(Why::Wrong);
            break;
        }
        progress(lines.bytes(), shared.done());
    }
    let read_all = why.is_none() && lines.is_at_end();
    let ends = crew.finish(|| progress(lines.bytes(), shared.done()));
    imported.can_be_cut = lines.can_be_cut();
    imported.done = shared.done();
    imported.value_bytes = shared.value_bytes();
    imported.wrong.extend(shared.take_refused());
    imported.wrong.sort_by_key(|wrong| wrong.number);
    imported.stopped = stopped(ends, why, if read_all { None } else { Some(lines.number()) });
    Ok(imported)
}

/// Combines the results of the workers. `read` is the last line that was read, if the input wasn't
/// read to its end.
fn stopped(ends: Vec<Ended>, why: Option<Why>, read: Option<u64>) -> Option<Stopped> {
    let mut first_undone = read.map_or(u64::MAX, |read| read + 1);
    let mut unsure = 0;
    let mut failure = None;
    for end in ends {
        first_undone = first_undone.min(end.first_undone.unwrap_or(u64::MAX));
        unsure += end.unsure;
        // A failure that leaves a doubt says more than one that leaves none.
        failure = match (failure, end.failure) {
            (Some(Failure::Refused(_)), Some(unknown @ Failure::Unknown(_))) => Some(unknown),
            (first, other) => first.or(other),
        };
    }
    let why = failure.map(Why::Cluster).or(why)?;
    Some(Stopped { why, first_undone, unsure })
}

/// The workers, and the lines that wait for each.
struct Crew {
    senders: Vec<SyncSender<Vec<Line>>>,
    groups: Vec<Vec<Line>>,
    threads: Vec<JoinHandle<Ended>>,
    /// The first line that no worker could take.
    left_over: Option<u64>,
}

impl Crew {
    fn start(setup: &Setup, clients: u16, shared: &Shared) -> Result<Crew, Failure> {
        let mut crew =
            Crew { senders: Vec::new(), groups: Vec::new(), threads: Vec::new(), left_over: None };
        let run: u64 = rand::random();
        for number in 0..clients {
            let (sender, receiver) = sync_channel(WAITING_GROUPS);
            let name = format!("import-{run:016x}-{number}");
            let worker = Worker::open(setup.clone(), &name, receiver, shared.clone())?;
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
        self.groups[to].push(line);
        if self.groups[to].len() < GROUP_LINES {
            return true;
        }
        self.send(to)
    }

    fn send(&mut self, to: usize) -> bool {
        let group = std::mem::replace(&mut self.groups[to], Vec::with_capacity(GROUP_LINES));
        if group.is_empty() {
            return true;
        }
        match self.senders[to].send(group) {
            Ok(()) => true,
            Err(unsent) => {
                let first = unsent.0.first().map_or(u64::MAX, |line| line.number);
                self.left_over = Some(self.left_over.map_or(first, |left| left.min(first)));
                false
            }
        }
    }

    /// Gives the remaining lines to the workers, and waits until they end.
    fn finish(mut self, mut progress: impl FnMut()) -> Vec<Ended> {
        for to in 0..self.groups.len() {
            self.send(to);
        }
        drop(self.senders);
        let mut ends: Vec<Ended> = Vec::new();
        for thread in self.threads {
            while !thread.is_finished() {
                thread::sleep(PROGRESS_INTERVAL);
                progress();
            }
            ends.push(thread.join().expect("a worker doesn't panic"));
        }
        if let Some(first_undone) = self.left_over {
            ends.push(Ended { failure: None, first_undone: Some(first_undone), unsure: 0 });
        }
        ends
    }
}

/// How often progress is reported after the input was read.
const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);
