//! A cluster of one node: its driver and its disk threads.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_model::Time;
use raft_server::driver::{ClientId, Driver, DriverInput, DriverOutput, Notice};
use raft_state::kv::{Command, Operation};
use raft_storage::{FileWork, LogWork, OpenOptions, RealDisk, Recovered};
use raft_wire::{FrameReader, Incoming, Reply, ReplyBody, Request, RequestBody, Traffic};

use crate::driver_setup::{config, open, options, setup};
use crate::turns::{Turn, mixed, processor_time};

const WRITER: ClientId = ClientId(9);

/// The client that requests snapshots.
const TRIGGER: ClientId = ClientId(10);

pub(crate) const VALUE_BYTES: usize = 100;

/// How many writes are in flight: as many as from 64 clients with 32 each.
pub(crate) const UNDER_WAY: u64 = 64 * 32;

/// The longest wait of a driver without a deadline.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The results of a measurement.
#[derive(Default)]
pub(crate) struct Figures {
    pub(crate) writes: u64,
    pub(crate) took: Duration,
    pub(crate) turns: Vec<Turn>,
    pub(crate) snapshots: u64,
}

impl Figures {
    pub(crate) fn writes_per_second(&self) -> f64 {
        self.writes as f64 / self.took.as_secs_f64()
    }

    /// The processor time of the loop's thread for each entry, in nanoseconds.
    pub(crate) fn processor_each(&self) -> f64 {
        let processor: Duration = self.turns.iter().map(|turn| turn.took).sum();
        processor.as_nanos() as f64 / self.writes as f64
    }
}

/// A cluster of one node.
pub(crate) struct Node {
    origin: Instant,
    driver: Driver,
    log: Sender<LogWork>,
    files: Sender<FileWork>,
    threads: [JoinHandle<()>; 2],
    reports: Receiver<DriverInput>,
    inputs: VecDeque<DriverInput>,
    replies: FrameReader,
    last_request: u64,
    /// How many writes were requested, and how many were answered.
    asked: u64,
    answered: u64,
    /// How many snapshots were finished, and whether the next one follows at once.
    saved: u64,
    is_repeated: bool,
}

/// Starts a thread that does one piece of work after the other.
fn start<W: Send + 'static>(
    reports: &Sender<DriverInput>,
    mut perform: impl FnMut(W) -> DriverInput + Send + 'static,
) -> (Sender<W>, JoinHandle<()>) {
    let (works_in, works) = channel::<W>();
    let reports = reports.clone();
    let thread = thread::spawn(move || {
        for work in works {
            if reports.send(perform(work)).is_err() {
                return;
            }
        }
    });
    (works_in, thread)
}

impl Node {
    /// Starts a node on a new directory and waits until it leads.
    pub(crate) fn leading(path: &Path) -> Node {
        let options = OpenOptions { min_free_bytes: 256 << 20, ..options(1, 64 << 20) };
        let recovered = open(RealDisk, path, options);
        let mut setup = setup(&recovered, config(1), Time::ZERO, 1);
        setup.limits.request_timeout = Duration::from_secs(3600);
        let driver = Driver::new(setup, Time::ZERO);
        let Recovered { mut writer, mut files, .. } = recovered;
        let (reports_in, reports) = channel();
        let (log, log_thread) = start(&reports_in, move |work| {
            let begun = Instant::now();
            let report = writer.perform(work).expect("the disk is good");
            DriverInput::LogDone { report, took: begun.elapsed() }
        });
        let (files, file_thread) = start(&reports_in, move |work| {
            DriverInput::FileDone(files.perform(work).expect("the disk is good"))
        });
        let clients = [WRITER, TRIGGER].map(DriverInput::ClientConnected);
        let mut node = Node {
            origin: Instant::now(),
            driver,
            log,
            files,
            threads: [log_thread, file_thread],
            reports,
            inputs: VecDeque::from(clients),
            replies: FrameReader::behind_greeting(Traffic::Replies),
            last_request: 0,
            asked: 0,
            answered: 0,
            saved: 0,
            is_repeated: false,
        };
        while !node.driver.raft().status().committed_in_term {
            node.turn();
        }
        node
    }

    fn now(&self) -> Time {
        Time::from_nanos(self.origin.elapsed().as_nanos() as u64)
    }

    fn ask(&mut self, client: ClientId, body: RequestBody) {
        self.last_request += 1;
        let request = Request { id: self.last_request, timeout_ms: 0, body };
        self.inputs.push_back(DriverInput::Request { client, request });
    }

    fn put(&mut self, key: u64) {
        let (key, value) = (format!("{:016x}", mixed(key)), [key as u8; VALUE_BYTES]);
        let mut command = BytesMut::new();
        let operation = Operation::Put { key: key.as_bytes(), value: &value };
        Command::Change { session: None, operation }.encode(&mut command);
        self.ask(WRITER, RequestBody::Write(command.freeze()));
        self.asked += 1;
    }

    /// Waits for something to do, does it, and measures only that.
    fn turn(&mut self) -> Turn {
        let mut reports = Vec::new();
        if self.inputs.is_empty() {
            let due = self.driver.deadline().map(|due| due.since(self.now()));
            match self.reports.recv_timeout(due.unwrap_or(MAX_WAIT)) {
                Ok(report) => reports.push(report),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => unreachable!("the node holds the threads"),
            }
        }
        let before = self.driver.state().applied().index;
        let (now, start) = (self.now(), processor_time());
        reports.extend(self.reports.try_iter());
        for input in reports.into_iter().chain(self.inputs.drain(..)) {
            self.driver.handle(now, input);
        }
        self.driver.handle(now, DriverInput::Tick);
        let (mut is_saved, mut answers) = (false, Vec::new());
        while let Some(output) = self.driver.poll() {
            match output {
                DriverOutput::Log(work) => self.log.send(work).expect("the thread lives"),
                DriverOutput::File(work) => self.files.send(work).expect("the thread lives"),
                DriverOutput::ToClient { client, replies } => {
                    let bytes = replies.len();
                    if client == WRITER {
                        answers.push(replies);
                    }
                    self.driver.handle(now, DriverInput::ClientSent { client, bytes });
                }
                DriverOutput::Notice(Notice::SnapshotSaved { .. }) => is_saved = true,
                DriverOutput::Halt(halt) => panic!("the node can't go on: {halt:?}"),
                _ => {}
            }
        }
        let took = processor_time() - start;
        answers.iter().for_each(|replies| self.count(replies));
        if is_saved {
            self.saved += 1;
            if self.is_repeated {
                self.ask(TRIGGER, RequestBody::TakeSnapshot);
            }
        }
        Turn { took, applied: self.driver.state().applied().index.0 - before.0 }
    }

    /// Counts the replies to writes.
    fn count(&mut self, replies: &[u8]) {
        let mut rest = replies;
        loop {
            while let Some(frame) = self.replies.frame().expect("a driver sends good frames") {
                match frame.decode() {
                    Ok(Incoming::Reply(Reply { body: ReplyBody::Done { .. }, .. })) => {
                        self.answered += 1;
                    }
                    other => panic!("a write was not carried out: {other:?}"),
                }
            }
            if rest.is_empty() {
                return;
            }
            self.replies.fill(&mut rest, usize::MAX).expect("memory can be read");
        }
    }

    /// Writes with the full number of writes in flight until `enough` is true, then waits until all
    /// are answered.
    pub(crate) fn write(
        &mut self,
        mut key: impl FnMut(u64) -> u64,
        enough: impl Fn(&Figures) -> bool,
    ) -> Figures {
        let (begun, saved, mut figures) = (Instant::now(), self.saved, Figures::default());
        let first = self.answered;
        let mut is_over = false;
        while !is_over || self.asked > self.answered {
            for _ in self.asked - self.answered..UNDER_WAY {
                if !is_over {
                    self.put(key(self.asked));
                }
            }
            let turn = self.turn();
            figures.turns.push(turn);
            figures.writes = self.answered - first;
            figures.took = begun.elapsed();
            figures.snapshots = self.saved - saved;
            is_over = is_over || enough(&figures);
        }
        figures
    }

    /// Writes to random keys for this long. With snapshots, it continues until one is finished.
    pub(crate) fn overwrite(
        &mut self,
        keys: u64,
        wanted: Duration,
        with_snapshots: bool,
    ) -> Figures {
        self.is_repeated = with_snapshots;
        if with_snapshots {
            self.ask(TRIGGER, RequestBody::TakeSnapshot);
        }
        let least = u64::from(with_snapshots);
        let key = |place: u64| mixed(place + 1) % keys;
        let found = self.write(key, |now| now.took >= wanted && now.snapshots >= least);
        if with_snapshots {
            self.is_repeated = false;
            self.wait_for_snapshot();
        }
        found
    }

    fn wait_for_snapshot(&mut self) {
        let last = self.saved + 1;
        while self.saved < last {
            self.turn();
        }
    }

    /// Ends the node and leaves the directory as after a kill.
    pub(crate) fn end(self) {
        let Node { log, files, threads, .. } = self;
        drop((log, files));
        for thread in threads {
            thread.join().expect("it doesn't panic");
        }
    }
}
