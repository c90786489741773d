//! Injects a crash or an I/O error at every disk operation of a scripted workload, and checks what
//! recovery finds.

use super::*;

/// The expected contents of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
struct ExpectedState {
    hard_state: HardState,
    cluster: Option<ClusterId>,
    log: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum ScriptStep {
    /// The process starts, for the first time or again.
    Start,
    /// The log is bootstrapped with this cluster id, for the first time or again.
    Bootstrap(u128),
    /// Writes `count` entries with payloads of `bytes` bytes in `term`, after `prev_index`.
    Write {
        term: u64,
        prev_index: u64,
        count: u64,
        bytes: usize,
    },
    /// Votes in the given term for the given node.
    Vote(u64, u16),
    /// Appends a mark, an empty block that records that the log is durable.
    Mark,
    /// Preallocates a segment.
    CreateSpare,
    Stop,
}

/// A node that runs a script.
#[derive(Debug)]
struct ScriptRunner {
    disk: FaultyDisk,
    /// The state after all acknowledged operations.
    acknowledged: ExpectedState,
    /// The state once the operation in progress completes.
    in_flight: Option<ExpectedState>,
    boot: Boot,
    seq: u64,
    workers: Workers,
}

#[derive(Debug, Default)]
enum Workers {
    #[default]
    None,
    Empty(Box<EmptyDirectory<FaultyDisk>>),
    Running(Box<(LogWriter<FaultyDisk>, FileWorker<FaultyDisk>)>),
}

impl ScriptRunner {
    fn new(disk: &FaultyDisk) -> ScriptRunner {
        let (acknowledged, workers) = (ExpectedState::default(), Workers::None);
        ScriptRunner {
            disk: disk.clone(),
            acknowledged,
            in_flight: None,
            boot: Boot(0),
            seq: 0,
            workers,
        }
    }

    /// Returns the runner for the next process, which must find on `disk` everything that this one
    /// acknowledged.
    fn restart_on(&self, disk: &FaultyDisk) -> ScriptRunner {
        let (acknowledged, in_flight) = (self.acknowledged.clone(), self.in_flight.clone());
        ScriptRunner { acknowledged, in_flight, boot: self.boot, ..ScriptRunner::new(disk) }
    }

    /// Runs the script until it ends or an operation fails.
    fn run(&mut self, script: &[ScriptStep]) -> Result<(), StorageError> {
        for step in script {
            self.run_step(step)?;
            if let Some(completed) = self.in_flight.take() {
                self.acknowledged = completed;
            }
        }
        Ok(())
    }

    fn run_step(&mut self, step: &ScriptStep) -> Result<(), StorageError> {
        let work = match *step {
            ScriptStep::Start => return self.start(),
            ScriptStep::Bootstrap(cluster) => return self.bootstrap(cluster),
            ScriptStep::Write { term, prev_index, count, bytes } => {
                self.prepare_write(term, prev_index, count, bytes)
            }
            ScriptStep::Vote(term, candidate) => {
                self.in_flight = Some(ExpectedState {
                    hard_state: vote(term, candidate),
                    ..self.acknowledged.clone()
                });
                self.seq += 1;
                let prev = self.last_log_id();
                let (seq, hard_state) = (WriteSeq(self.seq), Some(vote(term, candidate)));
                LogWork::Write { seq, hard_state, prev, batches: Vec::new() }
            }
            ScriptStep::Mark => LogWork::Mark,
            ScriptStep::Stop => LogWork::Stop,
            ScriptStep::CreateSpare => {
                let Workers::Running(workers) = &mut self.workers else { panic!("no workers") };
                return workers.1.perform(FileWork::PrepareSpares).map(|_| ());
            }
        };
        let Workers::Running(workers) = &mut self.workers else { panic!("no workers") };
        let result = workers.0.perform(work);
        if result.is_err() {
            let retry = workers.0.perform(LogWork::Mark);
            assert!(matches!(retry, Err(StorageError::Poisoned)), "{retry:?} after {result:?}");
        }
        result.map(|_| ())
    }

    fn prepare_write(&mut self, term: u64, prev_index: u64, count: u64, bytes: usize) -> LogWork {
        let batch = commands(term, prev_index + 1, count, bytes);
        let mut next = self.acknowledged.clone();
        let prev = entry_id(&next.log[prev_index as usize - 1]);
        next.log.truncate(prev_index as usize);
        next.log.extend(encoded_entries(&batch));
        let mut hard_state = None;
        if next.hard_state.term < Term(term) {
            next.hard_state = hard_state_in_term(term);
            hard_state = Some(next.hard_state);
        }
        self.in_flight = Some(next);
        self.seq += 1;
        // Several batches make one block.
        let middle = Index(prev_index + 1 + count / 2);
        let parts =
            [batch.slice(Index(0), middle.previous()), batch.slice(middle, Index(u64::MAX))];
        let batches = parts.into_iter().flatten().collect();
        LogWork::Write { seq: WriteSeq(self.seq), hard_state, prev, batches }
    }

    fn last_log_id(&self) -> LogId {
        self.acknowledged.log.last().map_or(LogId::ORIGIN, |entry| entry_id(entry))
    }

    fn bootstrap(&mut self, cluster: u128) -> Result<(), StorageError> {
        let bootstrap = bootstrap_entry(cluster);
        let mut next = self.acknowledged.clone();
        next.cluster = Some(ClusterId(cluster));
        next.log = vec![bootstrap.batch().bytes().to_vec()];
        self.in_flight = Some(next);
        match std::mem::take(&mut self.workers) {
            Workers::Empty(empty) => {
                let recovered = empty.bootstrap(&bootstrap)?;
                self.workers =
                    Workers::Running(Box::new((recovered.writer, recovered.file_worker)));
            }
            Workers::Running(mut workers) => {
                workers.0.perform(LogWork::Rebootstrap { bootstrap })?;
                self.workers = Workers::Running(workers);
            }
            Workers::None => panic!("no workers"),
        }
        Ok(())
    }

    /// Starts the node, and checks that it recovers the acknowledged state, with or without the
    /// operation in progress.
    fn start(&mut self) -> Result<(), StorageError> {
        self.workers = Workers::None;
        let prev_boot = self.boot;
        let actual = match open(&self.disk, options())? {
            OpenOutcome::Empty(empty) => {
                self.boot = empty.boot();
                self.workers = Workers::Empty(empty);
                ExpectedState::default()
            }
            OpenOutcome::Recovered(mut recovered) => {
                self.boot = recovered.initial_state.boot;
                let log = read_entries(&mut recovered.file_worker, 1, recovered.initial_state.last);
                check_recovered(&recovered, &log);
                let state = ExpectedState {
                    hard_state: recovered.initial_state.hard_state,
                    cluster: Some(recovered.cluster),
                    log,
                };
                self.workers =
                    Workers::Running(Box::new((recovered.writer, recovered.file_worker)));
                state
            }
        };
        assert!(self.boot > prev_boot, "{:?} after {prev_boot:?}", self.boot);
        self.assert_allowed(actual);
        Ok(())
    }

    fn assert_allowed(&mut self, actual: ExpectedState) {
        let in_flight = self.in_flight.take();
        let mut allowed = vec![self.acknowledged.clone()];
        if let Some(next) = in_flight {
            // The hard state of a write becomes durable before its entries.
            let hard_state = next.hard_state;
            allowed.push(ExpectedState { hard_state, ..self.acknowledged.clone() });
            allowed.push(next);
        }
        let describe = |state: &ExpectedState| {
            let ids: Vec<LogId> = state.log.iter().map(|entry| entry_id(entry)).collect();
            format!("{:?} {:?} {ids:?}", state.cluster, state.hard_state)
        };
        assert!(
            allowed.contains(&actual),
            "found {}\nallowed {:#?}",
            describe(&actual),
            allowed.iter().map(describe).collect::<Vec<_>>()
        );
        self.acknowledged = actual;
    }
}

fn check_recovered(recovered: &RecoveredStorage<FaultyDisk>, log: &[Vec<u8>]) {
    let entries: Vec<_> = log.iter().map(|bytes| EntryRef::read(bytes).unwrap()).collect();
    let mut runs: Vec<TermRun> = Vec::new();
    for entry in &entries {
        let (term, first) = (entry.id().term, entry.id().index);
        if runs.last().is_none_or(|run| run.term != term) {
            runs.push(TermRun { term, first });
        }
    }
    assert_eq!(recovered.initial_state.runs, runs);
    assert_eq!(recovered.initial_state.base, LogId::ORIGIN);
    assert_eq!(recovered.initial_state.last_time, entries.last().unwrap().time());
    assert_eq!(recovered.initial_state.configurations.len(), 1);
    assert_eq!(recovered.identity.cluster, Some((recovered.cluster, recovered.epoch)));
}

/// Covers everything that changes a directory: formatting, a first and a second bootstrap, small
/// and large blocks, votes, marks, rotation with and without a spare, suffixes replaced within a
/// segment and across segments, clean shutdowns and restarts.
fn full_script() -> Vec<ScriptStep> {
    let write =
        |term, prev_index, count, bytes| ScriptStep::Write { term, prev_index, count, bytes };
    vec![
        ScriptStep::Start,
        ScriptStep::Bootstrap(5),
        ScriptStep::Bootstrap(3),
        ScriptStep::Vote(1, 2),
        write(1, 1, 1, 10),
        ScriptStep::Bootstrap(4),
        write(1, 1, 1, 10),
        write(1, 2, 3, 700),
        ScriptStep::Mark,
        write(2, 3, 2, 100),
        ScriptStep::CreateSpare,
        write(2, 5, 4, 1900),
        write(2, 9, 3, 1800),
        write(3, 8, 1, 40),
        ScriptStep::Stop,
        ScriptStep::Start,
        ScriptStep::Start,
        write(3, 9, 2, 3000),
        write(4, 7, 6, 1500),
        ScriptStep::Mark,
        ScriptStep::Vote(5, 3),
        ScriptStep::Start,
        write(5, 13, 1, 20_000),
        write(6, 13, 1, 5),
    ]
}

fn run_until_fault(fault: DiskFault) -> ScriptRunner {
    let mut runner = ScriptRunner::new(&FaultyDisk::new().with_fault(fault));
    assert!(runner.run(&full_script()).is_err(), "{fault:?} caused no error");
    runner
}

fn count_operations(script: &[ScriptStep]) -> u64 {
    let mut runner = ScriptRunner::new(&FaultyDisk::new());
    runner.run(script).unwrap();
    runner.disk.operation_count()
}

/// Starts after a crash, and checks that the directory still works.
fn recover(mut runner: ScriptRunner, context: &str) {
    runner.start().unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_still_usable(&mut runner);
}

fn assert_still_usable(runner: &mut ScriptRunner) {
    if runner.acknowledged.cluster.is_none() {
        runner.run(&[ScriptStep::Bootstrap(9)]).unwrap();
    }
    let last = runner.acknowledged.log.len() as u64;
    let term = runner.acknowledged.hard_state.term.0.max(8);
    runner
        .run(&[
            ScriptStep::Write { term, prev_index: last, count: 2, bytes: 300 },
            ScriptStep::Start,
            ScriptStep::Stop,
        ])
        .unwrap();
    runner.run(&[ScriptStep::Start]).unwrap();
}

#[test]
fn acknowledged_writes_survive_crash_at_any_operation() {
    let operation_count = count_operations(&full_script());
    assert!(operation_count > 150, "{operation_count}");
    for fault_op in 1..=operation_count {
        let runner = run_until_fault(DiskFault::PowerLoss(fault_op));
        for crashed_disk in crash_outcomes(&runner.disk, 0..12) {
            recover(runner.restart_on(&crashed_disk), &format!("operation {fault_op}"));
        }
    }
}

#[test]
fn crash_during_recovery_loses_nothing() {
    for fault_op in (1..=count_operations(&full_script())).step_by(4) {
        let crashed = run_until_fault(DiskFault::PowerLoss(fault_op));
        for first_crash in crash_outcomes(&crashed.disk, fault_op % 5..fault_op % 5 + 2) {
            for recovery_op in 1.. {
                let mut runner =
                    crashed.restart_on(&first_crash.with_fault(DiskFault::PowerLoss(recovery_op)));
                if runner.start().is_ok() {
                    break;
                }
                for second_crash in
                    crash_outcomes(&runner.disk, recovery_op % 7..recovery_op % 7 + 2)
                {
                    // Crash again at a different point, then recover fully.
                    second_crash.inject_fault(DiskFault::PowerLoss(recovery_op / 2 + 1));
                    let mut runner = runner.restart_on(&second_crash);
                    let _ = runner.start();
                    let third_crash = second_crash
                        .after_power_loss(&mut TestRng::survival_picker(fault_op + recovery_op));
                    recover(runner.restart_on(&third_crash), &format!("{fault_op} {recovery_op}"));
                }
            }
        }
    }
}

#[test]
fn crash_during_recovery_on_full_disk_loses_nothing() {
    let script = full_script();
    // Start after the last bootstrap, which is the sixth step.
    for fault_op in (count_operations(&script[..6]) + 1..=count_operations(&script)).step_by(5) {
        let crashed = run_until_fault(DiskFault::PowerLoss(fault_op));
        let first_crash = crashed.disk.after_power_loss(&mut TestRng::survival_picker(fault_op));
        first_crash.set_free_space(0);
        for recovery_op in 1.. {
            let mut runner =
                crashed.restart_on(&first_crash.with_fault(DiskFault::PowerLoss(recovery_op)));
            let has_started = runner.start().is_ok();
            for second_crash in crash_outcomes(&runner.disk, recovery_op % 7..recovery_op % 7 + 2) {
                let mut runner = runner.restart_on(&second_crash);
                runner.start().unwrap_or_else(|error| panic!("{fault_op} {recovery_op}: {error}"));
                runner.run(&[ScriptStep::Vote(9, 2), ScriptStep::Start]).unwrap();
                second_crash.clear_space_limit();
                assert_still_usable(&mut runner);
            }
            if has_started {
                break;
            }
        }
    }
}

#[test]
fn io_error_is_reported_and_poisons_writer() {
    for fault_op in 1..=count_operations(&full_script()) {
        let runner = run_until_fault(DiskFault::IoError(fault_op));
        for crashed_disk in crash_outcomes(&runner.disk, 0..4) {
            recover(runner.restart_on(&crashed_disk), &format!("operation {fault_op}"));
        }
    }
}

/// A directory with a block that replaces a part of the log and was stored but never synced.
fn with_unsynced_block() -> (FaultyDisk, ScriptRunner) {
    let disk = FaultyDisk::new();
    let mut runner = ScriptRunner::new(&disk);
    runner
        .run(&[
            ScriptStep::Start,
            ScriptStep::Bootstrap(5),
            ScriptStep::Write { term: 1, prev_index: 1, count: 3, bytes: 200 },
            ScriptStep::Vote(2, 1),
        ])
        .unwrap();
    // Lose power after the block header and both batches are stored, but before the sync.
    disk.inject_fault(DiskFault::PowerLoss(4));
    runner.run(&[ScriptStep::Write { term: 2, prev_index: 2, count: 4, bytes: 1000 }]).unwrap_err();
    (disk, runner)
}

#[test]
fn block_is_atomic_for_any_subset_of_sectors() {
    let (disk, crashed) = with_unsynced_block();
    let sector_count = disk.unsynced_count();
    assert!((9..=11).contains(&sector_count), "{sector_count}");
    let mut complete_count = 0;
    for subset in 0..1_u32 << sector_count {
        let mut remaining_bits = subset;
        let crashed_disk = disk.after_power_loss(&mut || {
            let keep = remaining_bits & 1 == 1;
            remaining_bits >>= 1;
            keep
        });
        let mut runner = crashed.restart_on(&crashed_disk);
        runner.start().unwrap();
        complete_count += u32::from(runner.acknowledged.log.len() == 6);
        runner
            .run(&[
                ScriptStep::Write { term: 2, prev_index: 2, count: 2, bytes: 9 },
                ScriptStep::Start,
            ])
            .unwrap();
    }
    assert_eq!(complete_count, 1, "the block survives only if all its sectors do");
}

#[test]
fn block_is_atomic_for_any_prefix_of_bytes() {
    let (disk, crashed) = with_unsynced_block();
    let path = disk.files_with_extension("seg").pop().unwrap();
    let (old, new) = (disk.device_bytes(&path), disk.cached_bytes(&path));
    let changed_offsets: Vec<usize> =
        (0..old.len()).filter(|&offset| old[offset] != new[offset]).collect();
    let last = *changed_offsets.last().unwrap();
    for length in changed_offsets[0]..=last + 1 {
        let crashed_disk = disk.after_power_loss(&mut || false);
        crashed_disk.corrupt(&path, |bytes| bytes[..length].copy_from_slice(&new[..length]));
        let mut runner = crashed.restart_on(&crashed_disk);
        runner.start().unwrap();
        assert_eq!(runner.acknowledged.log.len() == 6, length == last + 1, "{length} bytes");
    }
}

#[test]
fn recovery_syncs_data_left_in_page_cache() {
    for only_cached_reads in [false, true] {
        let (disk, crashed) = with_unsynced_block();
        let disk = disk.after_process_exit();
        if only_cached_reads {
            disk.disable_direct_reads();
        }
        let mut runner = crashed.restart_on(&disk);
        runner.start().unwrap();
        assert_eq!(runner.acknowledged.log.len(), 6, "the cache has the whole block");
        let mut runner = runner.restart_on(&disk.after_power_loss(&mut || false));
        runner.start().unwrap();
        assert_eq!(runner.acknowledged.log.len(), 6);
    }
}

#[test]
fn random_workload_with_crashes_loses_no_acknowledged_write() {
    for seed in 0..150 {
        let mut rng = TestRng::new(seed);
        let mut runner = ScriptRunner::new(&FaultyDisk::new());
        for _ in 0..6 {
            runner.disk.inject_fault(match rng.next_u64() % 3 {
                0 => DiskFault::PowerLoss(1 + rng.next_u64() % 120),
                1 => DiskFault::IoError(1 + rng.next_u64() % 120),
                _ => DiskFault::PowerLoss(u64::MAX),
            });
            let mut result = runner.run(&[ScriptStep::Start]);
            while result.is_ok() && !rng.next_u64().is_multiple_of(25) {
                result = runner.run(&[random_step(&mut rng, &runner.acknowledged)]);
            }
            runner = runner.restart_on(&match rng.next_u64() % 3 {
                0 => runner.disk.after_process_exit(),
                _ => runner
                    .disk
                    .after_power_loss(&mut TestRng::survival_picker(2 + rng.next_u64() % 1000)),
            });
        }
        recover(runner, &format!("seed {seed}"));
    }
}

fn random_step(rng: &mut TestRng, state: &ExpectedState) -> ScriptStep {
    if state.cluster.is_none() {
        return ScriptStep::Bootstrap(u128::from(1 + rng.next_u64() % 9));
    }
    let last = state.log.len() as u64;
    let term = state.hard_state.term.0.max(1);
    let terms: Vec<_> = state.log.iter().map(|entry| entry_id(entry).term).collect();
    let has_one_entry_per_term = terms.windows(2).all(|pair| pair[0] < pair[1]);
    match rng.next_u64() % 12 {
        0 => ScriptStep::Vote(term + 1, 1 + (rng.next_u64() % 3) as u16),
        1 => ScriptStep::Mark,
        2 | 3 => ScriptStep::CreateSpare,
        4 => ScriptStep::Start,
        5 if has_one_entry_per_term => ScriptStep::Bootstrap(u128::from(10 + rng.next_u64() % 9)),
        6 if last > 1 => {
            let prev_index = 1 + rng.next_u64() % (last - 1);
            ScriptStep::Write {
                term: term + 1,
                prev_index,
                count: 1 + rng.next_u64() % 4,
                bytes: 200,
            }
        }
        7 => ScriptStep::Write {
            term,
            prev_index: last,
            count: 1,
            bytes: (rng.next_u64() % 18_000) as usize,
        },
        _ => {
            let (count, bytes) = (1 + rng.next_u64() % 5, (rng.next_u64() % 900) as usize);
            ScriptStep::Write { term, prev_index: last, count, bytes }
        }
    }
}
