//! A single-node cluster without a network: a driver, the log thread that appends entries, and the
//! file thread that writes snapshots.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_model::Time;
use raft_server::driver::{ClientId, Driver, DriverInput, DriverOutput, NodeEvent};
use raft_state::kv::{Command, Operation};
use raft_storage::{FileWork, LogWork, OpenOptions, RealDisk, RecoveredStorage};
use raft_wire::{DecodedFrame, FrameReader, Reply, ReplyBody, Request, RequestBody, TrafficKind};

use crate::driver_setup::{open_options, open_storage, raft_config, setup};
use crate::timing::{Iteration, mix64, thread_cpu_time};

const WRITE_CLIENT: ClientId = ClientId(9);

/// The client that requests snapshots.
const SNAPSHOT_CLIENT: ClientId = ClientId(10);

pub(crate) const VALUE_BYTES: usize = 100;

/// The equivalent of 64 clients with 32 writes in flight each.
pub(crate) const WRITES_IN_FLIGHT: u64 = 64 * 32;

/// How long to wait for input when the driver has no deadline.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The results of a measurement.
#[derive(Default)]
pub(crate) struct RunStats {
    pub(crate) write_count: u64,
    pub(crate) elapsed: Duration,
    pub(crate) iterations: Vec<Iteration>,
    pub(crate) snapshot_count: u64,
}

impl RunStats {
    pub(crate) fn writes_per_second(&self) -> f64 {
        self.write_count as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the event loop thread's CPU time per write, in nanoseconds.
    pub(crate) fn cpu_nanos_per_write(&self) -> f64 {
        let cpu_time: Duration = self.iterations.iter().map(|iteration| iteration.cpu_time).sum();
        cpu_time.as_nanos() as f64 / self.write_count as f64
    }
}

/// A single-node cluster whose event loop runs on the calling thread.
pub(crate) struct BenchNode {
    started_at: Instant,
    driver: Driver,
    log_tx: Sender<LogWork>,
    file_tx: Sender<FileWork>,
    threads: [JoinHandle<()>; 2],
    report_rx: Receiver<DriverInput>,
    inputs: VecDeque<DriverInput>,
    reply_reader: FrameReader,
    last_request_id: u64,
    writes_sent: u64,
    writes_completed: u64,
    snapshots_saved: u64,
    /// Whether the next snapshot is requested as soon as one finishes.
    repeat_snapshots: bool,
}

/// Spawns a thread that runs `perform` on each job and sends the result to `report_tx`.
fn spawn_worker<W: Send + 'static>(
    report_tx: &Sender<DriverInput>,
    mut perform: impl FnMut(W) -> DriverInput + Send + 'static,
) -> (Sender<W>, JoinHandle<()>) {
    let (job_tx, job_rx) = channel::<W>();
    let report_tx = report_tx.clone();
    let thread = thread::spawn(move || {
        for job in job_rx {
            if report_tx.send(perform(job)).is_err() {
                return;
            }
        }
    });
    (job_tx, thread)
}

impl BenchNode {
    /// Starts a node in a new directory and waits until it is the leader.
    pub(crate) fn start_as_leader(path: &Path) -> BenchNode {
        let options = OpenOptions { min_free_bytes: 256 << 20, ..open_options(1, 64 << 20) };
        let recovered = open_storage(RealDisk, path, options);
        let mut setup = setup(&recovered, raft_config(1), Time::ZERO, 1);
        setup.limits.request_timeout = Duration::from_secs(3600);
        let driver = Driver::new(setup, Time::ZERO);
        let RecoveredStorage { mut writer, mut file_worker, .. } = recovered;
        let (report_tx, report_rx) = channel();
        let (log_tx, log_thread) = spawn_worker(&report_tx, move |job| {
            let start = Instant::now();
            let report = writer.perform(job).expect("log I/O failed");
            DriverInput::LogDone { report, elapsed: start.elapsed() }
        });
        let (file_tx, file_thread) = spawn_worker(&report_tx, move |job| {
            DriverInput::FileDone(file_worker.perform(job).expect("file I/O failed"))
        });
        let clients = [WRITE_CLIENT, SNAPSHOT_CLIENT].map(DriverInput::ClientConnected);
        let mut node = BenchNode {
            started_at: Instant::now(),
            driver,
            log_tx,
            file_tx,
            threads: [log_thread, file_thread],
            report_rx,
            inputs: VecDeque::from(clients),
            reply_reader: FrameReader::after_handshake(TrafficKind::Replies),
            last_request_id: 0,
            writes_sent: 0,
            writes_completed: 0,
            snapshots_saved: 0,
            repeat_snapshots: false,
        };
        while !node.driver.raft().status().has_committed_in_term {
            node.run_iteration();
        }
        node
    }

    fn now(&self) -> Time {
        Time::from_nanos(self.started_at.elapsed().as_nanos() as u64)
    }

    fn send_request(&mut self, client: ClientId, body: RequestBody) {
        self.last_request_id += 1;
        let request = Request { id: self.last_request_id, timeout_ms: 0, body };
        self.inputs.push_back(DriverInput::Request { client, request });
    }

    fn put(&mut self, key: u64) {
        let (key, value) = (format!("{:016x}", mix64(key)), [key as u8; VALUE_BYTES]);
        let mut command = BytesMut::new();
        let operation = Operation::Put { key: key.as_bytes(), value: &value };
        Command::Change { session: None, operation }.encode(&mut command);
        self.send_request(WRITE_CLIENT, RequestBody::Write(command.freeze()));
        self.writes_sent += 1;
    }

    /// Waits for input and runs one event loop iteration. The wait is not measured.
    fn run_iteration(&mut self) -> Iteration {
        let mut reports = Vec::new();
        if self.inputs.is_empty() {
            let timeout = self.driver.deadline().map(|deadline| deadline.since(self.now()));
            match self.report_rx.recv_timeout(timeout.unwrap_or(MAX_WAIT)) {
                Ok(report) => reports.push(report),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the worker threads run until the node stops")
                }
            }
        }
        let applied_before = self.driver.state().applied().index;
        let (now, start) = (self.now(), thread_cpu_time());
        reports.extend(self.report_rx.try_iter());
        for input in reports.into_iter().chain(self.inputs.drain(..)) {
            self.driver.handle(now, input);
        }
        self.driver.handle(now, DriverInput::Tick);
        let (mut snapshot_saved, mut write_replies) = (false, Vec::new());
        while let Some(output) = self.driver.poll() {
            match output {
                DriverOutput::Log(job) => self.log_tx.send(job).expect("the log thread has exited"),
                DriverOutput::File(job) => {
                    self.file_tx.send(job).expect("the file thread has exited")
                }
                DriverOutput::SendToClient { client, replies } => {
                    let bytes = replies.len();
                    if client == WRITE_CLIENT {
                        write_replies.push(replies);
                    }
                    self.driver.handle(now, DriverInput::RepliesSent { client, bytes });
                }
                DriverOutput::Event(NodeEvent::SnapshotSaved { .. }) => snapshot_saved = true,
                DriverOutput::Halt(error) => panic!("fatal node error: {error:?}"),
                _ => {}
            }
        }
        let cpu_time = thread_cpu_time() - start;
        write_replies.iter().for_each(|replies| self.count_replies(replies));
        if snapshot_saved {
            self.snapshots_saved += 1;
            if self.repeat_snapshots {
                self.send_request(SNAPSHOT_CLIENT, RequestBody::TakeSnapshot);
            }
        }
        Iteration {
            cpu_time,
            applied_entries: self.driver.state().applied().index.0 - applied_before.0,
        }
    }

    /// Counts the replies to writes.
    fn count_replies(&mut self, replies: &[u8]) {
        let mut rest = replies;
        loop {
            while let Some(frame) =
                self.reply_reader.next_frame().expect("the driver sends valid frames")
            {
                match frame.decode() {
                    Ok(DecodedFrame::Reply(Reply { body: ReplyBody::Done { .. }, .. })) => {
                        self.writes_completed += 1;
                    }
                    other => panic!("a write failed: {other:?}"),
                }
            }
            if rest.is_empty() {
                return;
            }
            self.reply_reader.fill(&mut rest, usize::MAX).expect("reading from a slice can't fail");
        }
    }

    /// Keeps `WRITES_IN_FLIGHT` writes in flight until `should_stop` returns true, then waits for
    /// the remaining responses.
    pub(crate) fn write_until(
        &mut self,
        mut key_at: impl FnMut(u64) -> u64,
        should_stop: impl Fn(&RunStats) -> bool,
    ) -> RunStats {
        let (start, initial_snapshots, mut stats) =
            (Instant::now(), self.snapshots_saved, RunStats::default());
        let initial_writes = self.writes_completed;
        let mut is_draining = false;
        while !is_draining || self.writes_sent > self.writes_completed {
            for _ in self.writes_sent - self.writes_completed..WRITES_IN_FLIGHT {
                if !is_draining {
                    self.put(key_at(self.writes_sent));
                }
            }
            let iteration = self.run_iteration();
            stats.iterations.push(iteration);
            stats.write_count = self.writes_completed - initial_writes;
            stats.elapsed = start.elapsed();
            stats.snapshot_count = self.snapshots_saved - initial_snapshots;
            is_draining = is_draining || should_stop(&stats);
        }
        stats
    }

    /// Overwrites random keys for `duration`. With snapshots, continues until at least one has
    /// finished.
    pub(crate) fn overwrite_random_keys(
        &mut self,
        key_count: u64,
        duration: Duration,
        with_snapshots: bool,
    ) -> RunStats {
        self.repeat_snapshots = with_snapshots;
        if with_snapshots {
            self.send_request(SNAPSHOT_CLIENT, RequestBody::TakeSnapshot);
        }
        let min_snapshots = u64::from(with_snapshots);
        let random_key = |index: u64| mix64(index + 1) % key_count;
        let stats = self.write_until(random_key, |progress| {
            progress.elapsed >= duration && progress.snapshot_count >= min_snapshots
        });
        if with_snapshots {
            self.repeat_snapshots = false;
            self.wait_for_snapshot();
        }
        stats
    }

    fn wait_for_snapshot(&mut self) {
        let target = self.snapshots_saved + 1;
        while self.snapshots_saved < target {
            self.run_iteration();
        }
    }

    /// Stops the node without a clean shutdown, leaving its directory as a kill would.
    pub(crate) fn stop(self) {
        let BenchNode { log_tx, file_tx, threads, .. } = self;
        drop((log_tx, file_tx));
        for thread in threads {
            thread.join().expect("a worker thread panicked");
        }
    }
}
