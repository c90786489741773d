//! The fault `Archives`: the real archiver and the real restore, between a bucket that loses, delays and
//! refuses, and a model of the cluster. Its times are minutes, which simulated nodes would make too slow.

mod bucket;
mod checks;
mod cluster;
mod faults;
mod process;
mod scheduler;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_archive::archiver::Settings;
use raft_archive::{Error, KeysId};
use raft_model::Time;

use self::bucket::Bucket;
use self::checks::Checks;
use self::cluster::Cluster;
use self::process::Process;
use self::scheduler::Scheduler;
use super::random::Random;
use super::trace::Trace;
use super::{Finding, RunReport, Scenario};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The longest fault, the longest backoff, and some time to catch up.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(700);

/// In the end, health must stay green for so long, which is enough to find any loss.
const GREEN_TIME: Duration = Duration::from_secs(70);

struct World {
    scheduler: Scheduler,
    random: Random,
    cluster: Cluster,
    rollbacks: u32,
    bucket: Bucket,
    keep: Duration,
    finding: Option<Finding>,
    markers: BTreeMap<&'static str, u64>,
    trace: Trace,
    /// `None` unless it is recorded.
    lines: Option<Vec<String>>,
}

pub(super) fn run(scenario: &Scenario, is_verbose: bool) -> RunReport {
    let mut random = Random::stream(scenario.seed, "archiver");
    let settings = draw_settings(&mut random);
    let main = Process::first(World::new(scenario.seed, settings.keep, is_verbose));
    main.world().note(|| format!("{settings:?}"));
    let start_archiver = || main.spawn(move |own| own.run_archiver(settings));
    let mut lasting = vec![repeat(&main, faults::write), main.spawn(checks::run_reader)];
    let chosen = faults::FAULTS.into_iter().filter(|_| random.permille(400));
    let mut faults: Vec<Process> = chosen.map(|fault| repeat(&main, fault)).collect();
    // The one that never crashes must mend the archive without the help of a restart.
    let has_steady_archiver = random.coin();
    lasting.extend(has_steady_archiver.then(start_archiver));
    for _ in u64::from(has_steady_archiver)..random.between(1, 2) {
        faults.push(repeat(&main, move |own| faults::crash(own, settings)));
    }

    let mut checks = Checks::default();
    check_until(&main, &mut checks, |_, now| now.since(Time::ZERO) >= scenario.time);
    faults.iter().for_each(Process::kill);
    lasting.extend((!has_steady_archiver).then(start_archiver));
    check_recovery(&main, &mut checks);
    lasting.iter().for_each(Process::kill);
    let simulated = main.scheduler.now().since(Time::ZERO);
    let steps = main.scheduler.finish();
    main.world().outcome(scenario.seed, simulated, steps)
}

fn draw_settings(random: &mut Random) -> Settings {
    Settings {
        interval: Duration::from_millis(random.spread(700, 3000)),
        base_interval: Duration::from_secs(random.spread(30, 2000)),
        keep: Duration::from_secs(random.spread(30, 1000)),
        merged_files: random.spread(1, 40) as usize,
        keys: random.coin().then_some(KeysId(1)),
        allows_plaintext: false,
        id: 1,
    }
}

fn repeat(
    main: &Process,
    round: impl Fn(&Process) -> Result<(), Error> + Send + 'static,
) -> Process {
    main.spawn(move |own| while round(&own).is_ok() {})
}

fn check_until(
    main: &Process,
    checks: &mut Checks,
    mut is_over: impl FnMut(&mut World, Time) -> bool,
) {
    while main.world().finding.is_none() && !is_over(&mut main.world(), main.scheduler.now()) {
        main.scheduler.sleep(CHECK_INTERVAL);
        checks.run(main);
    }
}

fn check_recovery(main: &Process, checks: &mut Checks) {
    let healed_at = main.scheduler.now();
    let mut red_at = healed_at;
    check_until(main, checks, |world, now| {
        if !world.cluster.is_green(now) {
            red_at = now;
        }
        if red_at.since(healed_at) > MAX_RECOVERY_TIME {
            world.found(format!("the archive doesn't mend itself: {:?}", world.cluster.watch));
        }
        now.since(red_at) >= GREEN_TIME
    });
}

impl World {
    fn new(seed: u64, keep: Duration, is_verbose: bool) -> World {
        let mut random = Random::stream(seed, "world");
        let max_age = Duration::from_secs(random.between(10, 60));
        let mut cluster = Cluster::new(max_age, random.spread(20, 1000));
        cluster.start(Time::ZERO);
        World {
            scheduler: Scheduler::default(),
            random,
            cluster,
            rollbacks: 0,
            bucket: Bucket::default(),
            keep,
            finding: None,
            markers: BTreeMap::new(),
            trace: Trace::new(false),
            lines: is_verbose.then(Vec::new),
        }
    }

    fn found(&mut self, text: String) {
        let at = self.scheduler.now().since(Time::ZERO);
        self.finding.get_or_insert(Finding { at, text });
    }

    fn mark(&mut self, name: &'static str) {
        *self.markers.entry(name).or_default() += 1;
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        let now = self.scheduler.now();
        self.trace.add(now.as_nanos());
        if let Some(lines) = self.lines.as_mut().filter(|_| self.finding.is_none()) {
            lines.push(format!("{:>12.6}  {}", now.since(Time::ZERO).as_secs_f64(), text()));
        }
    }

    fn outcome(&mut self, seed: u64, simulated: Duration, steps: u64) -> RunReport {
        RunReport {
            seed,
            hash: self.trace.hash(),
            finding: self.finding.take(),
            undecided: Vec::new(),
            steps,
            simulated,
            commits: self.cluster.states.len() as u64,
            answered: 0,
            markers: self.markers.clone(),
            timeline: self.lines.take().unwrap_or_default(),
        }
    }
}
