//! Simulates the continuous backup (the `Archives` fault). The real archiver and restore code run
//! against a model of the cluster and a bucket that loses files and delays or rejects requests. A
//! run covers minutes of simulated time, which would be too slow with fully simulated nodes.

mod bucket;
mod checks;
mod cluster;
mod faults;
mod process;
mod scheduler;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_archive::archiver::ArchiverConfig;
use raft_archive::{ArchiveError, KeySetId};
use raft_model::{Index, Time};

use self::bucket::Bucket;
use self::checks::RestoreChecker;
use self::cluster::ClusterModel;
use self::faults::FaultFn;
use self::process::SimProcess;
use self::scheduler::Scheduler;
use super::random::Random;
use super::report::trace::Trace;
use super::{RunReport, Scenario, Violation};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Covers the longest fault, the longest backoff, and some time to catch up.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(700);

/// How long the archive must stay healthy at the end of a run. This is long enough to detect any
/// lost file.
const MIN_HEALTHY_TIME: Duration = Duration::from_secs(70);

/// The state that all simulated processes share.
struct ArchiveSimulation {
    scheduler: Scheduler,
    rng: Random,
    cluster: ClusterModel,
    last_rollback_at: Option<Time>,
    /// How far the archivers' wall clock is ahead.
    archiver_skew_ms: i64,
    /// The entries after which an archiver that resumed with a slow clock has marked a clock step.
    undecidable_steps: Vec<Index>,
    bucket: Bucket,
    retention_period: Duration,
    violation: Option<Violation>,
    /// How often each coverage marker was reached.
    markers: BTreeMap<&'static str, u64>,
    trace: Trace,
    /// The event log of the run. `None` unless the run is verbose.
    timeline: Option<Vec<String>>,
}

pub(super) fn run(scenario: &Scenario, is_verbose: bool) -> RunReport {
    let mut rng = Random::stream(scenario.seed, "archiver");
    let config = random_config(&mut rng);
    let main = SimProcess::new_main(ArchiveSimulation::new(
        scenario.seed,
        config.retention_period.expect("the random configuration has a period"),
        is_verbose,
    ));
    main.sim().log_event(|| format!("{config:?}"));
    let start_archiver = || main.spawn(move |process| process.run_archiver(config));
    let mut background =
        vec![spawn_loop(&main, faults::write_burst), main.spawn(checks::run_concurrent_restores)];
    let mut spawn_some = |faults: &[FaultFn]| spawn_faults(&main, faults, &mut rng);
    let mut fault_processes = spawn_some(&faults::LOSSY_FAULTS);
    let has_bucket_faults = !fault_processes.is_empty();
    fault_processes.extend(spawn_some(&faults::OTHER_FAULTS));
    // A stable archiver never crashes, so it must repair the archive without the help of a restart.
    let has_stable_archiver = rng.flip_coin();
    background.extend(has_stable_archiver.then(start_archiver));
    // Add archivers that keep crashing, for a total of one or two archivers.
    let crashing_count = rng.between(1, 2) - u64::from(has_stable_archiver);
    for _ in 0..crashing_count {
        fault_processes
            .push(spawn_loop(&main, move |process| faults::run_and_kill_archiver(process, config)));
    }
    fault_processes.extend(spawn_faults(&main, &faults::CLOCK_FAULTS, &mut rng));
    // An archiver knows the size of each file whose upload it has seen succeed.
    let are_sizes_known = crashing_count == 0 && !has_bucket_faults;
    if rng.permille(300) {
        fault_processes.push(spawn_loop(&main, move |process| {
            faults::truncate_files(process, are_sizes_known)
        }));
    }

    let mut checker = RestoreChecker::default();
    check_until(&main, &mut checker, |_, now| now.since(Time::ZERO) >= scenario.duration);
    fault_processes.iter().for_each(SimProcess::kill);
    // The crashing archivers were just killed, and the recovery needs one that runs.
    background.extend((!has_stable_archiver).then(start_archiver));
    check_recovery(&main, &mut checker);
    background.iter().for_each(SimProcess::kill);
    let simulated_time = main.scheduler.now().since(Time::ZERO);
    let steps = main.scheduler.join_all();
    main.sim().take_report(scenario.seed, simulated_time, steps)
}

fn random_config(rng: &mut Random) -> ArchiverConfig {
    ArchiverConfig {
        shipping_interval: Duration::from_millis(rng.log_uniform(700, 3000)),
        full_backup_interval: Duration::from_secs(rng.log_uniform(30, 2000)),
        retention_period: Some(Duration::from_secs(rng.log_uniform(30, 1000))),
        files_per_merge: rng.log_uniform(1, 40) as usize,
        key_set: rng.flip_coin().then_some(KeySetId(1)),
        allows_plaintext: false,
        id: 1,
    }
}

/// Starts a random subset of `faults`.
fn spawn_faults(main: &SimProcess, faults: &[FaultFn], rng: &mut Random) -> Vec<SimProcess> {
    faults.iter().filter(|_| rng.permille(400)).map(|fault| spawn_loop(main, *fault)).collect()
}

/// Spawns a process that calls `body` repeatedly until the process is killed.
fn spawn_loop(
    main: &SimProcess,
    body: impl Fn(&SimProcess) -> Result<(), ArchiveError> + Send + 'static,
) -> SimProcess {
    main.spawn(move |process| while body(&process).is_ok() {})
}

/// Runs the restore checks periodically, until `is_done` returns true or there is a violation.
fn check_until(
    main: &SimProcess,
    checker: &mut RestoreChecker,
    mut is_done: impl FnMut(&mut ArchiveSimulation, Time) -> bool,
) {
    while main.sim().violation.is_none() && !is_done(&mut main.sim(), main.scheduler.now()) {
        main.scheduler.sleep(CHECK_INTERVAL);
        checker.run(main);
    }
}

/// Checks that the archive becomes healthy after the faults have ended, and stays healthy.
fn check_recovery(main: &SimProcess, checker: &mut RestoreChecker) {
    let healed_at = main.scheduler.now();
    let mut last_unhealthy_at = healed_at;
    check_until(main, checker, |sim, now| {
        if !sim.cluster.is_archive_healthy(now) {
            last_unhealthy_at = now;
        }
        if last_unhealthy_at.since(healed_at) > MAX_RECOVERY_TIME {
            sim.report_violation(format!(
                "the archive doesn't recover: {:?}",
                sim.cluster.archive_monitor
            ));
        }
        now.since(last_unhealthy_at) >= MIN_HEALTHY_TIME
    });
}

impl ArchiveSimulation {
    fn new(seed: u64, retention_period: Duration, is_verbose: bool) -> ArchiveSimulation {
        let mut rng = Random::stream(seed, "world");
        let max_archive_age = Duration::from_secs(rng.between(10, 60));
        let mut cluster = ClusterModel::new(max_archive_age, rng.log_uniform(20, 1000));
        cluster.start(Time::ZERO);
        ArchiveSimulation {
            scheduler: Scheduler::default(),
            rng,
            cluster,
            last_rollback_at: None,
            archiver_skew_ms: 0,
            undecidable_steps: Vec::new(),
            bucket: Bucket::default(),
            retention_period,
            violation: None,
            markers: BTreeMap::new(),
            trace: Trace::new(false),
            timeline: is_verbose.then(Vec::new),
        }
    }

    fn report_violation(&mut self, message: String) {
        let at = self.scheduler.now().since(Time::ZERO);
        self.violation.get_or_insert(Violation { at, text: message });
    }

    fn mark(&mut self, name: &'static str) {
        *self.markers.entry(name).or_default() += 1;
    }

    fn log_event(&mut self, message: impl FnOnce() -> String) {
        let now = self.scheduler.now();
        self.trace.mix(now.as_nanos());
        if let Some(timeline) = self.timeline.as_mut().filter(|_| self.violation.is_none()) {
            timeline.push(format!("{:>12.6}  {}", now.since(Time::ZERO).as_secs_f64(), message()));
        }
    }

    fn take_report(&mut self, seed: u64, simulated_time: Duration, steps: u64) -> RunReport {
        RunReport {
            seed,
            trace_hash: self.trace.hash(),
            violation: self.violation.take(),
            undecided_checks: Vec::new(),
            steps,
            simulated_time,
            commit_count: self.cluster.states.len() as u64,
            response_count: 0,
            markers: self.markers.clone(),
            timeline: self.timeline.take().unwrap_or_default(),
        }
    }
}
