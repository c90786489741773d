//! A world: machines with disks and clocks, the network between them, clients, and faults. One seed
//! decides everything.

mod accidents;
mod admission;
#[cfg(feature = "store")]
mod archives;
mod auto_joins;
mod bootstraps;
mod branches;
mod cases;
mod clients;
mod clock;
mod configurations;
mod copies;
mod damage;
mod disks;
mod dispatchers;
mod drills;
mod end;
mod exits;
mod faults;
mod findings;
#[cfg_attr(not(feature = "store"), path = "no_gates.rs")]
mod gates;
mod host;
mod interruptions;
mod invariants;
mod jobs;
pub(crate) mod journal;
mod latecomer;
mod leaders;
mod leadership_transfers;
mod leases;
mod ledger;
mod ledgers;
mod line;
mod lookout;
mod lost_directories;
mod machine_files;
mod majorities;
mod markers;
mod moves;
mod network;
mod operator;
mod outside;
pub(crate) mod own;
mod process;
mod promises;
mod queue;
mod queues;
pub(crate) mod random;
mod random_copies;
mod replays;
mod scenario;
mod snapshot_transfers;
mod tap;
mod trace;
mod upgrades;
mod visitors;
mod voters;
mod watcher;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use raft_model::{Batch, EntryRef, Index, LogId};

use self::branches::Branches;
use self::clients::Client;
use self::dispatchers::SharedDispatcher;
use self::drills::Drills;
use self::faults::Faults;
pub use self::findings::{Finding, RunReport};
use self::gates::Gates;
use self::host::{Host, State};
use self::invariants::{Cluster, Seen};
use self::latecomer::Latecomer;
use self::leaders::Duties;
use self::ledgers::Ledgers;
use self::line::Alarm;
use self::network::{Network, Party};
use self::operator::Operator;
use self::outside::SharedNetwork;
use self::own::OwnProgram;
use self::queue::{Event, Queue};
use self::random::Random;
use self::replays::Replays;
pub use self::scenario::{Choices, Fault, Scenario};
use self::trace::Trace;
use self::visitors::{Visitor, Visits};
use self::voters::Watched;
use self::watcher::Watcher;
use crate::check::History;
use crate::disk::SimulatedDisk;

/// The names of all markers, as used in the tables.
pub fn marker_names() -> impl Iterator<Item = &'static str> {
    markers::all().map(|(_, name)| name)
}

/// Takes the timeline of this thread's world so far. It is for a world that ends with a panic.
#[must_use]
pub fn lines_so_far() -> Vec<String> {
    journal::take_timeline()
}

/// Runs the world of a scenario until it ends or a check fails. With `is_verbose`, the outcome
/// includes the timeline.
#[must_use]
pub fn run(scenario: &Scenario, is_verbose: bool) -> RunReport {
    journal::begin(is_verbose);
    #[cfg(feature = "store")]
    if scenario.has(Fault::Archives) {
        return archives::run(scenario, is_verbose);
    }
    let mut world = World::new(scenario, is_verbose);
    match scenario.accident() {
        Some(accident) => world.live_through(accident),
        None => world.live(),
    }
    if !world.is_forked {
        world.try_a_full_store();
        world.empty_the_majority();
    }
    world.outcome()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// There are faults.
    Faulty,
    /// The faults have ended, and the clients continue.
    Healed,
    /// The clients are done, and all nodes reach the same state.
    Quiet,
    /// The world has ended.
    Over,
}

/// Creates the watchers: in some of the worlds, and never where committed data may be lost.
fn watchers(scenario: &Scenario) -> Vec<Watcher> {
    let is_watched = Random::stream(scenario.seed, "watchers").permille(400);
    let count = if is_watched && scenario.has_atlas && scenario.runs_store() { 2 } else { 0 };
    (0..count).map(|watcher| Watcher::new(scenario, scenario.all_clients() + watcher)).collect()
}

struct World {
    scenario: Scenario,
    now: u64,
    queue: Queue,
    network: SharedNetwork,
    hosts: Vec<Host>,
    seen: Vec<Seen>,
    ledgers: Ledgers,
    /// Copies of machines' directories, to be restored later.
    backups: BTreeMap<usize, SimulatedDisk>,
    /// The machine on which a copy of a directory can run.
    spare: Option<usize>,
    duties: Vec<Duties>,
    watched: Vec<Watched>,
    clients: Vec<Client>,
    dispatchers: Vec<SharedDispatcher>,
    gates: Gates,
    /// The watchers. For the network, they are the clients after the last real one.
    watchers: Vec<Watcher>,
    /// The visitors. For the network, they are the clients after the watchers.
    visitors: Vec<Visitor>,
    visits: Visits,
    history: History,
    cluster: Cluster,
    /// `None` if the nodes run the store.
    own: Option<OwnProgram>,
    /// With such a machine, workers or gates, all entries that any node has written.
    written: Vec<Batch>,
    faults: Faults,
    drills: Drills,
    replays: Replays,
    latecomer: Option<Latecomer>,
    /// The index of the committed configuration that was last checked.
    members_at: Index,
    phase: Phase,
    healed_at: u64,
    /// Whether there was a leader after the faults ended. From then on, leadership may be
    /// transferred at any time.
    has_led: bool,
    branches: Branches,
    /// Whether the cluster may have several histories, so that only the checks of `branches` apply.
    is_forked: bool,
    finding: Option<Finding>,
    undecided: Vec<String>,
    trace: Trace,
    steps: u64,
    random: Random,
    job_times: Random,
}

impl World {
    fn new(scenario: &Scenario, is_verbose: bool) -> World {
        let seed = scenario.seed;
        let weather = scenario.weather.clone();
        // A copy of a directory runs on a machine of its own.
        let machines = scenario.nodes + scenario.spares;
        let spare =
            (scenario.has(Fault::Clones) || scenario.accident().is_some()).then_some(machines);
        let clones =
            if scenario.has(Fault::Copies) { machines } else { usize::from(spare.is_some()) };
        let machines = machines + clones;
        let network = Network::new(machines, weather, Random::stream(seed, "network"));
        let watchers = watchers(scenario);
        let mut world = World {
            now: 0,
            queue: Queue::default(),
            network: Rc::new(RefCell::new(network)),
            hosts: (0..machines).map(|machine| Host::new(scenario, machine)).collect(),
            seen: vec![Seen::default(); machines],
            ledgers: Ledgers::new(machines),
            backups: BTreeMap::new(),
            spare,
            duties: vec![Duties::default(); machines],
            watched: vec![Watched::default(); machines],
            clients: (0..scenario.all_clients())
                .map(|index| Client::new(scenario, index))
                .collect(),
            dispatchers: SharedDispatcher::all(scenario),
            gates: Gates::new(scenario),
            visitors: Visitor::all(scenario, scenario.all_clients() + watchers.len()),
            visits: Visits::default(),
            watchers,
            history: History::new(),
            cluster: Cluster::default(),
            own: None,
            written: Vec::new(),
            faults: Faults::new(scenario),
            drills: Drills::new(scenario),
            replays: Replays::new(scenario),
            latecomer: Latecomer::draw(scenario),
            members_at: Index::ZERO,
            phase: Phase::Faulty,
            healed_at: u64::MAX,
            has_led: false,
            branches: Branches::default(),
            is_forked: false,
            finding: None,
            undecided: Vec::new(),
            trace: Trace::new(is_verbose),
            steps: 0,
            random: Random::stream(seed, "world"),
            job_times: Random::stream(seed, "jobs"),
            scenario: scenario.clone(),
        };
        world.add_free_places();
        for machine in 0..world.machines() {
            world.network.borrow_mut().machines[machine].is_up = true;
            world.set_clock(machine);
            let at = world.random.below(world.first_start_window(machine));
            world.queue.push(at, Event::Start { machine });
        }
        for spare in world.machines()..machines {
            world.gone(spare, "nothing runs on it".to_owned());
        }
        world.start_clients();
        world.start_gates();
        world.plan_faults();
        world
    }

    fn plan_faults(&mut self) {
        // A node that can't be called must know whom to call, and its raft.ini lacks nodes that are
        // added later.
        if self.scenario.has(Fault::Walls) && self.scenario.spares == 0 {
            let machine = self.random.below(self.scenario.nodes as u64) as usize;
            self.network.borrow_mut().machines[machine].is_walled = true;
            self.note(Some(machine), || "can't be called by the others".to_owned());
        }
        if self.scenario.accident().is_none() {
            self.queue.push(self.scenario.time.as_nanos() as u64, Event::Heal);
        }
        self.plan_bootstraps();
        self.plan_upgrades();
        self.plan_fault();
        self.plan_drill(2 * self.all_started_by() + 4 * self.faults.election);
        self.schedule_leader_check();
    }

    /// Plans the first run of each client, watcher and visitor.
    fn start_clients(&mut self) {
        for client in 0..self.clients.len() + self.watchers.len() {
            let at = self.random.below(200_000_000);
            self.queue.push(at, Event::Client { client, alarm: 0 });
        }
        for visitor in 0..self.visitors.len() {
            let client = self.clients.len() + self.watchers.len() + visitor;
            self.queue.push(0, Event::Client { client, alarm: 0 });
        }
    }

    fn live(&mut self) {
        while self.finding.is_none() && self.phase != Phase::Over {
            self.advance();
            if self.is_forked && self.phase != Phase::Faulty {
                self.phase = Phase::Over;
                if let Err(text) = self.reunite() {
                    self.found_on_any_branch(text);
                }
            }
        }
    }

    /// Carries out the next event.
    fn advance(&mut self) {
        let Some((at, event)) = self.queue.pop() else {
            return self.found_on_any_branch("the world is stuck: no event is planned".to_owned());
        };
        self.now = at;
        self.network.borrow_mut().now = at;
        self.step(event);
        self.settle();
        self.check_drill();
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Transit(transit) => {
                self.steps += 1;
                self.trace.transit(self.now, &transit);
                self.network.borrow_mut().happen(transit);
            }
            Event::Turn { machine, turn } => {
                let log_time = self.flapping_log_time(machine);
                self.turn(machine, turn);
                self.check_log_time(machine, log_time);
            }
            Event::LogDone { machine, epoch } => self.log_done(machine, epoch),
            Event::FileDone { machine, epoch } => self.file_done(machine, epoch),
            Event::JobDone { machine, epoch } => self.job_done(machine, epoch),
            Event::SnapshotJobDone { machine, epoch } => self.snapshot_job_done(machine, epoch),
            Event::Start { machine } => self.start(machine),
            Event::Renew { machine, member } => self.renew(machine, member),
            Event::Started { machine, epoch } => self.started(machine, epoch),
            Event::Client { client, alarm } if self.alarm(client).number == alarm => {
                self.steps += 1;
                self.alarm(client).at = None;
                self.run_client(client, None);
            }
            Event::Dispatcher { number, alarm } => self.dispatcher_is_due(number, alarm),
            Event::Gate { number, alarm } => self.gate_is_due(number, alarm),
            Event::Fault => {
                self.fault();
                self.plan_fault();
            }
            Event::Trouble => self.fault(),
            Event::Drill => self.drill(),
            Event::Outage(outage) => self.begin_outage(outage),
            Event::Upset => self.upset(),
            Event::Bootstrap => self.trouble_a_bootstrap(),
            Event::Upgrade { machine } => self.upgrade(machine),
            Event::Kill { machine, epoch, death } => self.kill_at_moment(machine, epoch, death),
            Event::CutEnds { from, to } if self.phase == Phase::Faulty => {
                self.network.borrow_mut().cut(from, to, false);
            }
            Event::Client { .. } | Event::CutEnds { .. } => {}
            Event::LookAtLeaders => self.check_leaders(),
            Event::Heal => self.heal(),
            Event::CheckUp => self.check_up(),
        }
    }

    /// Handles what the network reports, and plans when the sent bytes arrive.
    fn settle(&mut self) {
        loop {
            let mut network = self.network.borrow_mut();
            for (at, transit) in network.transits.drain(..) {
                self.queue.push(at, Event::Transit(transit));
            }
            if network.wakes.is_empty() {
                return;
            }
            let wakes = std::mem::take(&mut network.wakes);
            drop(network);
            for wake in wakes {
                match wake.party {
                    Party::Host(machine) => self.wake_host(machine, wake),
                    Party::Client(client) => self.run_client(client, Some(wake.connection)),
                    Party::Dispatcher(number) => self.run_dispatcher(number),
                    Party::Gate(number) => self.wake_gate(number, wake.connection),
                }
            }
        }
    }

    /// Runs a client, watcher or visitor, because something has happened to its connection, or else
    /// because its time has come.
    fn run_client(&mut self, client: usize, connection: Option<usize>) {
        let (network, history, visits) = (&self.network, &mut self.history, &mut self.visits);
        let watcher = client.checked_sub(self.clients.len());
        let visitor = watcher.and_then(|watcher| watcher.checked_sub(self.watchers.len()));
        match (visitor, watcher, connection) {
            (Some(at), _, Some(number)) => self.visitors[at].wakes(network, number, visits),
            (Some(at), _, None) => self.visitors[at].handle_timeout(network, visits),
            (_, Some(at), Some(number)) => self.watchers[at].wakes(network, number),
            (_, Some(at), None) => self.watchers[at].handle_timeout(network),
            (_, _, Some(number)) => self.clients[client].wakes(network, history, number),
            (_, _, None) => self.clients[client].handle_timeout(network, history),
        }
        self.plan_alarm(client);
        self.dispatch_request(client);
        let finding = self.clients.iter_mut().find_map(|it| it.finding.take());
        if let Some(finding) = finding.or(self.watchers.iter_mut().find_map(|it| it.finding.take()))
        {
            self.found(finding);
        }
    }

    fn alarm(&mut self, client: usize) -> &mut Alarm {
        let clients = self.clients.iter_mut().map(|it| &mut it.alarm);
        let watchers = self.watchers.iter_mut().map(|it| &mut it.alarm);
        let visitors = self.visitors.iter_mut().map(|it| &mut it.alarm);
        clients.chain(watchers).chain(visitors).nth(client).expect("the client exists")
    }

    fn plan_alarm(&mut self, client: usize) {
        if let Alarm { at: Some(at), number } = *self.alarm(client) {
            self.queue.push(at.max(self.now), Event::Client { client, alarm: number });
        }
    }

    fn operators(&mut self) -> impl Iterator<Item = &mut Operator> {
        self.clients.iter_mut().filter_map(|client| client.operator.as_mut())
    }

    /// Whether something after the bootstrap entry is committed.
    fn has_formed(&self) -> bool {
        self.cluster.committed() > Index(1)
    }

    /// The committed entries after the bootstrap entry, in order, if this world keeps them.
    fn committed_entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        let is_committed = |id: LogId| self.cluster.committed_term(id.index) == Some(id.term);
        let entries = self.written.iter().flat_map(Batch::iter).filter(|it| is_committed(it.id()));
        let by_index = BTreeMap::from_iter(entries.map(|entry| (entry.id().index, entry)));
        by_index.into_values().filter(|entry| entry.id().index > Index(1))
    }

    /// Reports the failure of a check that assumes one history.
    fn found(&mut self, text: String) {
        if !self.is_forked {
            self.found_on_any_branch(text);
        }
    }

    fn found_on_any_branch(&mut self, text: String) {
        if self.finding.is_none() {
            self.finding = Some(Finding { at: Duration::from_nanos(self.now), text });
        }
    }

    fn note(&mut self, machine: Option<usize>, text: impl FnOnce() -> String) {
        self.trace.note(self.now, machine, text);
    }

    fn outcome(mut self) -> RunReport {
        let commits = self.cluster.committed().0;
        let answered = self.clients.iter().map(|client| client.answered).sum();
        // The processes are dropped before the things they use.
        for host in &mut self.hosts {
            host.server = None;
        }
        let mut markers = journal::take_markers();
        for host in &self.hosts {
            self.trace.add(host.disk.trace());
            for (mark, count) in host.disk.marks().0 {
                *markers.entry(("disk", mark.name())).or_default() += count;
            }
        }
        let counts = markers::all()
            .map(|(mark, name)| (name, markers.get(&mark).copied().unwrap_or_default()));
        let markers: BTreeMap<&'static str, u64> = counts.filter(|(_, count)| *count > 0).collect();
        RunReport {
            seed: self.scenario.seed,
            hash: self.trace.hash(),
            finding: self.finding,
            undecided: self.undecided,
            steps: self.steps,
            simulated: Duration::from_nanos(self.now),
            commits,
            answered,
            markers,
            timeline: lines_so_far(),
        }
    }

    fn is_up(&self, machine: usize) -> bool {
        self.hosts[machine].state == State::Up
    }
}
