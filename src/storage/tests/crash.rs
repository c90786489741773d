//! Crashes and errors at every operation of a script, and checks of what the next start finds.

use super::*;

/// The expected contents of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
struct Known {
    hard_state: HardState,
    cluster: Option<ClusterId>,
    log: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum Step {
    /// The process starts, for the first time or again.
    Start,
    /// The log is bootstrapped, for the first time or again.
    Bootstrap(u128),
    /// This many entries of a term, with payloads of this length, after a kept index.
    Write {
        term: u64,
        keep: u64,
        count: u64,
        bytes: usize,
    },
    /// A vote in a term for a node.
    Vote(u64, u16),
    Mark,
    Spare,
    Stop,
}

/// A node that runs a script.
#[derive(Debug)]
struct Run {
    disk: LosableDisk,
    /// Everything that was reported as done.
    acknowledged: Known,
    /// The same, including the operation in progress.
    under_way: Option<Known>,
    boot: Boot,
    seq: u64,
    workers: Workers,
}

#[derive(Debug, Default)]
enum Workers {
    #[default]
    None,
    Unformed(Box<Unformed<LosableDisk>>),
    Formed(Box<(LogWriter<LosableDisk>, FileWorker<LosableDisk>)>),
}

impl Run {
    fn new(disk: &LosableDisk) -> Run {
        let (acknowledged, workers) = (Known::default(), Workers::None);
        Run { disk: disk.clone(), acknowledged, under_way: None, boot: Boot(0), seq: 0, workers }
    }

    /// The next process, which must find on `disk` what this one has reported.
    fn next_on(&self, disk: &LosableDisk) -> Run {
        let (acknowledged, under_way) = (self.acknowledged.clone(), self.under_way.clone());
        Run { acknowledged, under_way, boot: self.boot, ..Run::new(disk) }
    }

    /// Runs the script until it ends or an operation fails.
    fn go(&mut self, script: &[Step]) -> Result<(), StorageError> {
        for step in script {
            self.step(step)?;
            if let Some(done) = self.under_way.take() {
                self.acknowledged = done;
            }
        }
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), StorageError> {
        let work = match *step {
            Step::Start => return self.start(),
            Step::Bootstrap(cluster) => return self.bootstrap(cluster),
            Step::Write { term, keep, count, bytes } => self.write(term, keep, count, bytes),
            Step::Vote(term, who) => {
                self.under_way =
                    Some(Known { hard_state: vote(term, who), ..self.acknowledged.clone() });
                self.seq += 1;
                let keep = self.last();
                let (seq, hard_state) = (WriteSeq(self.seq), Some(vote(term, who)));
                LogWork::Write { seq, hard_state, keep, batches: Vec::new() }
            }
            Step::Mark => LogWork::Mark,
            Step::Stop => LogWork::Stop,
            Step::Spare => {
                let Workers::Formed(workers) = &mut self.workers else { panic!("no workers") };
                return workers.1.perform(FileWork::MakeSpare).map(|_| ());
            }
        };
        let Workers::Formed(workers) = &mut self.workers else { panic!("no workers") };
        let done = workers.0.perform(work);
        if done.is_err() {
            let again = workers.0.perform(LogWork::Mark);
            assert!(matches!(again, Err(StorageError::Poisoned)), "{again:?} after {done:?}");
        }
        done.map(|_| ())
    }

    fn write(&mut self, term: u64, keep: u64, count: u64, bytes: usize) -> LogWork {
        let batch = commands(term, keep + 1, count, bytes);
        let mut next = self.acknowledged.clone();
        let keep_id = entry_id(&next.log[keep as usize - 1]);
        next.log.truncate(keep as usize);
        next.log.extend(entries_of(&batch));
        let mut hard_state = None;
        if next.hard_state.term < Term(term) {
            next.hard_state = in_term(term);
            hard_state = Some(next.hard_state);
        }
        self.under_way = Some(next);
        self.seq += 1;
        // Several batches make one block.
        let middle = Index(keep + 1 + count / 2);
        let parts =
            [batch.slice(Index(0), middle.previous()), batch.slice(middle, Index(u64::MAX))];
        let batches = parts.into_iter().flatten().collect();
        LogWork::Write { seq: WriteSeq(self.seq), hard_state, keep: keep_id, batches }
    }

    fn last(&self) -> LogId {
        self.acknowledged.log.last().map_or(LogId::ORIGIN, |entry| entry_id(entry))
    }

    fn bootstrap(&mut self, cluster: u128) -> Result<(), StorageError> {
        let bootstrap = bootstrap(cluster);
        let mut next = self.acknowledged.clone();
        next.cluster = Some(ClusterId(cluster));
        next.log = vec![bootstrap.batch().bytes().to_vec()];
        self.under_way = Some(next);
        match std::mem::take(&mut self.workers) {
            Workers::Unformed(unformed) => {
                let recovered = unformed.bootstrap(&bootstrap)?;
                self.workers = Workers::Formed(Box::new((recovered.writer, recovered.files)));
            }
            Workers::Formed(mut workers) => {
                workers.0.perform(LogWork::Rebootstrap { bootstrap })?;
                self.workers = Workers::Formed(workers);
            }
            Workers::None => panic!("no workers"),
        }
        Ok(())
    }

    /// Starts, and checks that the result is what was acknowledged, perhaps with the operation in
    /// progress.
    fn start(&mut self) -> Result<(), StorageError> {
        self.workers = Workers::None;
        let before = self.boot;
        let found = match open(&self.disk, options())? {
            Opened::Unformed(unformed) => {
                self.boot = unformed.boot();
                self.workers = Workers::Unformed(unformed);
                Known::default()
            }
            Opened::Formed(mut recovered) => {
                self.boot = recovered.restored.boot;
                let log = all_entries(&mut recovered.files, 1, recovered.restored.last);
                check_recovered(&recovered, &log);
                let known = Known {
                    hard_state: recovered.restored.hard_state,
                    cluster: Some(recovered.cluster),
                    log,
                };
                self.workers = Workers::Formed(Box::new((recovered.writer, recovered.files)));
                known
            }
        };
        assert!(self.boot > before, "{:?} after {before:?}", self.boot);
        self.check(found);
        Ok(())
    }

    fn check(&mut self, found: Known) {
        let under_way = self.under_way.take();
        let mut lawful = vec![self.acknowledged.clone()];
        if let Some(next) = under_way {
            // The hard state of a write becomes durable before its entries.
            let hard_state = next.hard_state;
            lawful.push(Known { hard_state, ..self.acknowledged.clone() });
            lawful.push(next);
        }
        let show = |known: &Known| {
            let ids: Vec<LogId> = known.log.iter().map(|entry| entry_id(entry)).collect();
            format!("{:?} {:?} {ids:?}", known.cluster, known.hard_state)
        };
        assert!(
            lawful.contains(&found),
            "found {}\nlawful {:#?}",
            show(&found),
            lawful.iter().map(show).collect::<Vec<_>>()
        );
        self.acknowledged = found;
    }
}

fn check_recovered(recovered: &Recovered<LosableDisk>, log: &[Vec<u8>]) {
    let entries: Vec<_> = log.iter().map(|bytes| EntryRef::read(bytes).unwrap()).collect();
    let mut runs: Vec<TermRun> = Vec::new();
    for entry in &entries {
        let (term, first) = (entry.id().term, entry.id().index);
        if runs.last().is_none_or(|run| run.term != term) {
            runs.push(TermRun { term, first });
        }
    }
    assert_eq!(recovered.restored.runs, runs);
    assert_eq!(recovered.restored.base, LogId::ORIGIN);
    assert_eq!(recovered.restored.last_time, entries.last().unwrap().time());
    assert_eq!(recovered.restored.configurations.len(), 1);
    assert_eq!(recovered.identity.cluster, Some((recovered.cluster, recovered.epoch)));
}

/// Covers everything that changes a directory: formatting, a first and a second bootstrap, small
/// and large blocks, votes, marks, rotation with and without a spare, suffixes replaced within a
/// segment and across segments, clean stops, starts.
fn whole_script() -> Vec<Step> {
    let write = |term, keep, count, bytes| Step::Write { term, keep, count, bytes };
    vec![
        Step::Start,
        Step::Bootstrap(5),
        Step::Bootstrap(3),
        Step::Vote(1, 2),
        write(1, 1, 1, 10),
        Step::Bootstrap(4),
        write(1, 1, 1, 10),
        write(1, 2, 3, 700),
        Step::Mark,
        write(2, 3, 2, 100),
        Step::Spare,
        write(2, 5, 4, 1900),
        write(2, 9, 3, 1800),
        write(3, 8, 1, 40),
        Step::Stop,
        Step::Start,
        Step::Start,
        write(3, 9, 2, 3000),
        write(4, 7, 6, 1500),
        Step::Mark,
        Step::Vote(5, 3),
        Step::Start,
        write(5, 13, 1, 20_000),
        write(6, 13, 1, 5),
    ]
}

/// Runs the script until the trouble ends it.
fn run_into(trouble: Trouble) -> Run {
    let mut run = Run::new(&LosableDisk::new().with_trouble(trouble));
    assert!(run.go(&whole_script()).is_err(), "nobody noticed {trouble:?}");
    run
}

fn operations_of(script: &[Step]) -> u64 {
    let mut run = Run::new(&LosableDisk::new());
    run.go(script).unwrap();
    run.disk.operations()
}

/// Starts after a crash, and checks that the directory still works.
fn recover(mut run: Run, what: &str) {
    run.start().unwrap_or_else(|error| panic!("{what}: {error}"));
    go_on(&mut run);
}

fn go_on(run: &mut Run) {
    if run.acknowledged.cluster.is_none() {
        run.go(&[Step::Bootstrap(9)]).unwrap();
    }
    let last = run.acknowledged.log.len() as u64;
    let term = run.acknowledged.hard_state.term.0.max(8);
    run.go(&[Step::Write { term, keep: last, count: 2, bytes: 300 }, Step::Start, Step::Stop])
        .unwrap();
    run.go(&[Step::Start]).unwrap();
}

#[test]
fn whatever_was_reported_survives_a_crash_at_every_operation() {
    let operations = operations_of(&whole_script());
    assert!(operations > 150, "{operations}");
    for number in 1..=operations {
        let run = run_into(Trouble::PowerGoes(number));
        for after in outcomes(&run.disk, 0..12) {
            recover(run.next_on(&after), &format!("operation {number}"));
        }
    }
}

#[test]
fn a_crash_at_every_operation_of_the_start_after_a_crash_loses_nothing() {
    for number in (1..=operations_of(&whole_script())).step_by(4) {
        let crashed = run_into(Trouble::PowerGoes(number));
        for first in outcomes(&crashed.disk, number % 5..number % 5 + 2) {
            for second in 1.. {
                let mut run = crashed.next_on(&first.with_trouble(Trouble::PowerGoes(second)));
                if run.start().is_ok() {
                    break;
                }
                for third in outcomes(&run.disk, second % 7..second % 7 + 2) {
                    // Another crash at another place, then a complete start.
                    third.set_trouble(Trouble::PowerGoes(second / 2 + 1));
                    let mut run = run.next_on(&third);
                    let _ = run.start();
                    let last = third.after_power_cut(&mut Bits::keeper(number + second));
                    recover(run.next_on(&last), &format!("{number} {second}"));
                }
            }
        }
    }
}

#[test]
fn starts_on_a_full_disk_that_are_cut_short_anywhere_lose_nothing() {
    let script = whole_script();
    for number in (operations_of(&script[..6]) + 1..=operations_of(&script)).step_by(5) {
        let crashed = run_into(Trouble::PowerGoes(number));
        let first = crashed.disk.after_power_cut(&mut Bits::keeper(number));
        first.leave_free(0);
        for second in 1.. {
            let mut run = crashed.next_on(&first.with_trouble(Trouble::PowerGoes(second)));
            let started = run.start().is_ok();
            for third in outcomes(&run.disk, second % 7..second % 7 + 2) {
                let mut run = run.next_on(&third);
                run.start().unwrap_or_else(|error| panic!("{number} {second}: {error}"));
                run.go(&[Step::Vote(9, 2), Step::Start]).unwrap();
                third.make_room();
                go_on(&mut run);
            }
            if started {
                break;
            }
        }
    }
}

#[test]
fn an_error_of_any_operation_is_reported_and_nothing_is_acknowledged_after_it() {
    for number in 1..=operations_of(&whole_script()) {
        let run = run_into(Trouble::Fails(number));
        for after in outcomes(&run.disk, 0..4) {
            recover(run.next_on(&after), &format!("operation {number}"));
        }
    }
}

/// A directory with a block that replaces a part of the log and was stored but never synced.
fn with_an_unsynced_block() -> (LosableDisk, Run) {
    let disk = LosableDisk::new();
    let mut run = Run::new(&disk);
    run.go(&[
        Step::Start,
        Step::Bootstrap(5),
        Step::Write { term: 1, keep: 1, count: 3, bytes: 200 },
        Step::Vote(2, 1),
    ])
    .unwrap();
    // The power goes after the head of the block and its two batches were stored, before the sync.
    disk.set_trouble(Trouble::PowerGoes(4));
    run.go(&[Step::Write { term: 2, keep: 2, count: 4, bytes: 1000 }]).unwrap_err();
    (disk, run)
}

#[test]
fn a_block_is_there_whole_or_not_at_all_for_every_subset_of_its_sectors() {
    let (disk, crashed) = with_an_unsynced_block();
    let sectors = disk.losable();
    assert!((9..=11).contains(&sectors), "{sectors}");
    let mut whole = 0;
    for subset in 0..1_u32 << sectors {
        let mut left = subset;
        let after = disk.after_power_cut(&mut || {
            let keep = left & 1 == 1;
            left >>= 1;
            keep
        });
        let mut run = crashed.next_on(&after);
        run.start().unwrap();
        whole += u32::from(run.acknowledged.log.len() == 6);
        run.go(&[Step::Write { term: 2, keep: 2, count: 2, bytes: 9 }, Step::Start]).unwrap();
    }
    assert_eq!(whole, 1, "only all sectors together make the block");
}

#[test]
fn a_block_is_there_whole_or_not_at_all_for_every_prefix_of_its_bytes() {
    let (disk, crashed) = with_an_unsynced_block();
    let path = disk.files_with("seg").pop().unwrap();
    let (old, new) = (disk.bytes(&path), disk.seen_bytes(&path));
    let differs: Vec<usize> = (0..old.len()).filter(|&at| old[at] != new[at]).collect();
    let last = *differs.last().unwrap();
    for length in differs[0]..=last + 1 {
        let after = disk.after_power_cut(&mut || false);
        after.damage(&path, |bytes| bytes[..length].copy_from_slice(&new[..length]));
        let mut run = crashed.next_on(&after);
        run.start().unwrap();
        assert_eq!(run.acknowledged.log.len() == 6, length == last + 1, "{length} bytes");
    }
}

#[test]
fn what_a_killed_process_left_in_the_cache_is_durable_before_it_counts() {
    for only_cached_reads in [false, true] {
        let (disk, crashed) = with_an_unsynced_block();
        let disk = disk.after_process_end();
        if only_cached_reads {
            disk.read_through_the_cache_only();
        }
        let mut run = crashed.next_on(&disk);
        run.start().unwrap();
        assert_eq!(run.acknowledged.log.len(), 6, "the cache has the whole block");
        let mut run = run.next_on(&disk.after_power_cut(&mut || false));
        run.start().unwrap();
        assert_eq!(run.acknowledged.log.len(), 6);
    }
}

#[test]
fn random_work_with_random_crashes_loses_nothing_that_was_reported() {
    for seed in 0..150 {
        let mut bits = Bits::new(seed);
        let mut run = Run::new(&LosableDisk::new());
        for _ in 0..6 {
            run.disk.set_trouble(match bits.next() % 3 {
                0 => Trouble::PowerGoes(1 + bits.next() % 120),
                1 => Trouble::Fails(1 + bits.next() % 120),
                _ => Trouble::PowerGoes(u64::MAX),
            });
            let mut going = run.go(&[Step::Start]);
            while going.is_ok() && !bits.next().is_multiple_of(25) {
                going = run.go(&[random_step(&mut bits, &run.acknowledged)]);
            }
            run = run.next_on(&match bits.next() % 3 {
                0 => run.disk.after_process_end(),
                _ => run.disk.after_power_cut(&mut Bits::keeper(2 + bits.next() % 1000)),
            });
        }
        recover(run, &format!("seed {seed}"));
    }
}

fn random_step(bits: &mut Bits, known: &Known) -> Step {
    if known.cluster.is_none() {
        return Step::Bootstrap(u128::from(1 + bits.next() % 9));
    }
    let last = known.log.len() as u64;
    let term = known.hard_state.term.0.max(1);
    let terms: Vec<_> = known.log.iter().map(|entry| entry_id(entry).term).collect();
    let only_elections = terms.windows(2).all(|pair| pair[0] < pair[1]);
    match bits.next() % 12 {
        0 => Step::Vote(term + 1, 1 + (bits.next() % 3) as u16),
        1 => Step::Mark,
        2 | 3 => Step::Spare,
        4 => Step::Start,
        5 if only_elections => Step::Bootstrap(u128::from(10 + bits.next() % 9)),
        6 if last > 1 => {
            let keep = 1 + bits.next() % (last - 1);
            Step::Write { term: term + 1, keep, count: 1 + bits.next() % 4, bytes: 200 }
        }
        7 => Step::Write { term, keep: last, count: 1, bytes: (bits.next() % 18_000) as usize },
        _ => {
            let (count, bytes) = (1 + bits.next() % 5, (bits.next() % 900) as usize);
            Step::Write { term, keep: last, count, bytes }
        }
    }
}
