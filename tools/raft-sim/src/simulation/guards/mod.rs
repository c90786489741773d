//! The fault `Guards`: programs take locks and register ephemeral keys through the client library's
//! real keeper, and cancel their calls at any await.
//!
//! A run alternates between *faulty* phases, in which only safety is checked, and *calm* ones, in
//! which every call must succeed promptly, even if a follower is silent. It may end with a restore.
//! Times are in nanoseconds.

mod program;
mod tasks;
mod world;

use std::cell::RefCell;
use std::rc::Rc;

use self::program::Program;
use self::world::World;
use super::event_queue::SimEvent;
use super::host::process::CrashKind;
use super::network::NetworkConditions;
use super::random::Random;
use super::report::recorder;
use super::scenario::generate_network_conditions;
use super::{Fault, Simulation};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// How long faults may have effects after there is a leader again. It covers a request that times
/// out on a dead connection, and the attempt after it.
const SETTLE_TIME: u64 = 7 * SECOND;

const NODE_FAULTS: [Fault; 7] = [
    Fault::Breaks,
    Fault::Cuts,
    Fault::Crashes,
    Fault::PowerCuts,
    Fault::Pauses,
    Fault::SlowDisks,
    Fault::Stops,
];

/// The programs of a simulation, which has none without this fault.
#[derive(Default)]
pub(super) struct Programs {
    list: Vec<Program>,
    world: Rc<RefCell<World>>,
    faults_end_at: u64,
}

impl Simulation {
    /// Runs the whole simulation.
    pub(super) fn run_guards(&mut self) {
        let mut rng = Random::stream(self.scenario.seed, "guards");
        self.wait_for_leader();
        let create = |index| Program::new(&self.scenario, index, &self.programs.world);
        self.programs.list = (0..rng.between(2, 4) as usize).map(create).collect();
        self.start_tasks();
        self.run_calm_phase(&mut rng);
        let end = self.now + self.scenario.duration.as_nanos() as u64;
        while self.now < end && self.violation.is_none() {
            self.run_faulty_phase(&mut rng);
            let stops_tasks = rng.flip_coin();
            self.programs.world.borrow_mut().is_stopping = stops_tasks;
            self.run_for(rng.log_uniform(MILLISECOND, 12 * SECOND));
            self.end_faults();
            self.run_calm_phase(&mut rng);
            if stops_tasks {
                self.programs.world.borrow_mut().check_nothing_is_left();
                self.start_tasks();
            }
        }
        if rng.permille(300) && self.violation.is_none() {
            self.restore_cluster();
        }
        self.programs.list.clear();
    }

    fn start_tasks(&mut self) {
        self.programs.world.borrow_mut().is_stopping = false;
        for index in 0..self.programs.list.len() {
            self.programs.list[index].start_tasks();
            self.run_program(index, None);
        }
    }

    fn wait_for_leader(&mut self) {
        if !self.run_until(60 * SECOND, Simulation::has_ready_leader) {
            self.report_violation("there is no leader".to_owned());
        }
    }

    fn run_calm_phase(&mut self, rng: &mut Random) {
        self.wait_for_leader();
        let (leader, duration) = (self.leader_host(), rng.log_uniform(SECOND, 8 * SECOND));
        let followers = Vec::from_iter((0..self.node_count()).filter(|host| Some(*host) != leader));
        if let Some(&follower) = rng.pick(&followers).filter(|_| rng.flip_coin()) {
            recorder::mark("world", "guards with a silent follower");
            self.hosts[follower].paused_until = self.now + SETTLE_TIME + duration;
        }
        self.run_for(SETTLE_TIME);
        self.log_event(None, || "a calm phase begins".to_owned());
        self.programs.world.borrow_mut().calm_since = Some(self.now);
        let end = self.now + duration;
        while self.now < end && self.violation.is_none() {
            self.run_for(10 * MILLISECOND);
            self.update_world();
            self.programs.world.borrow_mut().check_handoffs();
        }
        self.programs.world.borrow_mut().calm_since = None;
    }

    /// Injects faults, the last of which may still be in effect afterwards.
    fn run_faulty_phase(&mut self, rng: &mut Random) {
        self.log_event(None, || "a faulty phase begins".to_owned());
        let election_ms = self.scenario.election_timeout.as_millis() as u64;
        let delays = &[Fault::Delays][..rng.below(2) as usize];
        self.network.borrow_mut().conditions =
            generate_network_conditions(rng, election_ms, delays);
        for _ in 0..rng.between(1, 8) {
            self.run_for(rng.log_uniform(MILLISECOND, 3 * SECOND));
            let duration = rng.log_uniform(50 * MILLISECOND, 12 * SECOND);
            // A migrated host stays isolated for a quarter of the duration after its pause.
            let ends_at = self.now + duration * 5 / 4;
            self.programs.faults_end_at = self.programs.faults_end_at.max(ends_at);
            let kind = *rng.pick(&NODE_FAULTS).expect("there are faults");
            let any_host = rng.below(self.node_count() as u64) as usize;
            let hosts = match rng.below(5) {
                0 => {
                    let index = rng.below(self.programs.list.len() as u64) as usize;
                    self.log_event(None, || format!("program {index} is paused for {duration} ns"));
                    self.programs.list[index].paused_until = self.now + duration;
                    continue;
                }
                1 => Vec::from_iter(0..self.node_count()),
                2 => vec![any_host],
                _ => vec![self.leader_host().unwrap_or(any_host)],
            };
            hosts
                .into_iter()
                .for_each(|host| self.inject_fault_with_duration(kind, host, duration));
        }
    }

    /// Waits until the last faults have run their course.
    fn end_faults(&mut self) {
        self.network.borrow_mut().conditions = NetworkConditions::BASELINE;
        // A migration chooses the length of its pause itself.
        let pause_ends = self.hosts.iter().map(|host| host.paused_until);
        self.run_for(
            pause_ends.fold(self.programs.faults_end_at, u64::max).saturating_sub(self.now),
        );
        self.network.borrow_mut().heal();
        (0..self.node_count()).for_each(|host_id| self.start_process(host_id));
    }

    /// Replaces the nodes with those of a cluster that has none of the programs' keys.
    fn restore_cluster(&mut self) {
        self.log_event(None, || "the cluster is replaced".to_owned());
        self.programs.world.borrow_mut().restored_at = Some(self.now + SECOND);
        (0..self.node_count()).for_each(|host| self.kill_if_alive(host, CrashKind::ProcessKill));
        self.run_for(SECOND);
        let mut restored = Simulation::new(&self.scenario, false);
        restored.rng = Random::stream(self.scenario.seed, "second cluster");
        restored.run_for(self.now);
        restored.programs = std::mem::take(&mut self.programs);
        for index in 0..restored.programs.list.len() {
            restored.programs.list[index].timer.clear();
            restored.run_program(index, None);
        }
        restored.run_for(world::MAX_RESTORE_NOTICE_TIME + SECOND);
        self.violation = self.violation.take().or(restored.violation.take());
    }

    /// Gives the checks the time and the committed state, and reports what they have found.
    fn update_world(&mut self) {
        let mut world = self.programs.world.borrow_mut();
        world.now = self.now;
        world.apply_committed(self.written_batches.drain(..), &self.checker);
        if let Some(message) = world.violation.take() {
            drop(world);
            self.report_violation(message);
        }
    }

    /// Runs a program whose timer has fired, unless the timer has been reset since.
    pub(super) fn on_program_timer(&mut self, index: usize, timer_generation: u64) {
        let program = self.programs.list.get_mut(index);
        if let Some(program) = program.filter(|it| it.timer.generation == timer_generation) {
            self.steps += 1;
            program.timer.clear();
            self.run_program(index, None);
        }
    }

    pub(super) fn run_program(&mut self, index: usize, ready_connection: Option<usize>) {
        self.update_world();
        let leader = self.visible_leader();
        let Some(program) = self.programs.list.get_mut(index) else { return };
        let next_run = program.run(&self.network, leader.as_ref(), self.now, ready_connection);
        if let Some(at) = next_run
            && let Some(timer_generation) = program.timer.set_if_earlier(at)
        {
            self.queue.push(at, SimEvent::ProgramTimer { index, timer_generation });
        }
        self.update_world();
    }
}
