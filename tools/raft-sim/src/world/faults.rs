//! Causes faults and ends them.

use std::time::Duration;

use super::host::State;
use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::{Fault, Phase, Scenario, World, journal};

/// The faults that keep a node from hearing the others.
const ABSENCES: [Fault; 4] = [Fault::Crashes, Fault::PowerCuts, Fault::Pauses, Fault::Cuts];

/// The faults that last for a whole world, or have times of their own.
const OTHERWISE_TIMED: [Fault; 19] = [
    Fault::Delays,
    Fault::DiskErrors,
    Fault::FullDisks,
    Fault::Changes,
    Fault::Walls,
    Fault::Losses,
    Fault::Latecomers,
    Fault::Bootstraps,
    Fault::Upgrades,
    Fault::Executions,
    Fault::Etcd,
    Fault::Drills,
    Fault::Priorities,
    Fault::Dispatchers,
    Fault::Gates,
    Fault::SlowReplays,
    Fault::AutoJoins,
    Fault::Accidents,
    Fault::Copies,
];

#[derive(Debug)]
pub(super) struct Faults {
    pub(super) random: Random,
    /// The kinds that happen at random times.
    kinds: Vec<Fault>,
    pause: u64,
    /// How long the next fault lasts, if that isn't random.
    length: Option<u64>,
    /// The election timeout, in nanoseconds.
    pub(super) election: u64,
    /// The machine that the last fault was meant for.
    last: usize,
    /// The machines whose disks may lose durable data. They are a minority, so each committed entry
    /// has a good copy in every quorum of the others.
    pub(super) victims: Vec<usize>,
}

impl Faults {
    pub(super) fn new(scenario: &Scenario) -> Faults {
        let timed = |fault: &Fault| !OTHERWISE_TIMED.contains(fault);
        let mut random = Random::stream(scenario.seed, "faults");
        // If all nodes were wiped, they would correctly form a new cluster.
        let most = match scenario.has_atlas {
            true if scenario.has(Fault::Changes) || scenario.has(Fault::Bootstraps) => 0,
            true => (scenario.nodes - 1) / 2,
            false => scenario.nodes - 1,
        };
        let mut victims: Vec<usize> = (0..scenario.nodes).collect();
        while victims.len() > most {
            victims.remove(random.below(victims.len() as u64) as usize);
        }
        Faults {
            victims,
            random,
            kinds: scenario.faults.iter().copied().filter(timed).collect(),
            pause: scenario.fault_pause,
            length: None,
            election: scenario.election_timeout.as_nanos() as u64,
            last: 0,
        }
    }

    /// Chooses one of the machines whose disks may lose durable data.
    pub(super) fn draw_victim(&mut self) -> Option<usize> {
        self.random.pick(&self.victims).copied()
    }
}

impl World {
    /// Whether the world has this fault, and faults haven't ended.
    pub(super) fn may_strike(&self, fault: Fault) -> bool {
        self.phase == Phase::Faulty && self.scenario.has(fault)
    }

    /// Plans to kill the present process of a machine.
    pub(super) fn plan_kill(&mut self, machine: usize, at: u64, death: Death) {
        self.queue.push(at, Event::Kill { machine, epoch: self.hosts[machine].epoch, death });
    }

    pub(super) fn plan_fault(&mut self) {
        if self.faults.kinds.is_empty() || self.phase != Phase::Faulty {
            return;
        }
        // Sometimes the next fault comes while the cluster is still busy with this one.
        let pause = match self.faults.random.permille(300) {
            true => self.faults.pause.min(self.faults.election),
            false => self.faults.pause,
        };
        let pause = self.faults.random.below(2 * pause) + 1;
        self.queue.push(self.now + pause, Event::Fault);
    }

    /// A machine does something rare that takes a while. Often another fault follows at once, there
    /// or at its leader.
    pub(super) fn trouble(&mut self, machine: usize) {
        self.faults.last = machine;
        while self.faults.random.permille(500) {
            let soon = self.faults.random.spread(100_000, self.faults.election);
            self.queue.push(self.now + soon, Event::Trouble);
        }
    }

    pub(super) fn fault(&mut self) {
        if self.phase != Phase::Faulty {
            return;
        }
        if self.scenario.has_short_logs && self.faults.random.permille(400) {
            return self.send_away();
        }
        let has_interruptions = self.scenario.has(Fault::Interruptions);
        if has_interruptions && !self.scenario.has_short_logs && self.faults.random.permille(300) {
            return self.silence_leader();
        }
        let Some(kind) = self.faults.random.pick(&self.faults.kinds).copied() else { return };
        let machine = self.faults.random.below(self.hosts.len() as u64) as usize;
        let machine = self.worth_most().unwrap_or(machine);
        self.strike(kind, machine);
    }

    /// A node other than the leader is away so long that it needs a snapshot, and returns while
    /// there are still faults.
    fn send_away(&mut self) {
        let leader = self.leader();
        let others: Vec<usize> =
            (0..self.scenario.nodes).filter(|machine| Some(*machine) != leader).collect();
        let Some(machine) = self.faults.random.pick(&others).copied() else { return };
        let kinds = self.faults.kinds.iter().copied().filter(|fault| ABSENCES.contains(fault));
        let kinds: Vec<Fault> = kinds.collect();
        let Some(kind) = self.faults.random.pick(&kinds).copied() else { return };
        let (shortest, most) = (3 * self.faults.election, self.scenario.time.as_nanos() as u64 / 4);
        let length = self.faults.random.spread(shortest, most.max(shortest + 1));
        self.strike_for(kind, machine, length);
        if self.faults.random.permille(500) {
            // The next leader may have kept less of its log than the one that waited for this node.
            let at = self.now + self.faults.random.below(length);
            self.queue.push(at, Event::Upset);
        }
    }

    /// Causes a fault that lasts this long.
    pub(super) fn strike_for(&mut self, kind: Fault, machine: usize, length: u64) {
        self.faults.length = Some(length);
        self.strike(kind, machine);
        self.faults.length = None;
    }

    pub(super) fn strike(&mut self, kind: Fault, machine: usize) {
        self.faults.last = machine;
        match kind {
            Fault::Breaks => {
                let both = self.faults.random.permille(600);
                let parties = self.network.borrow_mut().break_one(both);
                if let Some((one, other)) = parties {
                    self.note(None, || format!("breaks the connection of {one:?} and {other:?}"));
                }
            }
            Fault::Cuts => self.cut_links(machine),
            Fault::Crashes => self.crash_at_moment(machine, Death::Killed),
            Fault::SlowDisks => {
                let until = self.now + self.length();
                self.stall(machine, until);
            }
            Fault::Rot => self.rot(),
            Fault::Misdirects => self.misdirect(),
            Fault::LostFiles => self.lose_file(),
            Fault::Wipes => self.wipe(),
            Fault::Backups => self.back_up(),
            Fault::Clones => self.clone_node(),
            Fault::Moves => self.move_machine(machine),
            Fault::PowerCuts => self.power_cuts(machine),
            Fault::Pauses => self.pause(machine),
            Fault::Clocks => {
                self.note(Some(machine), || "has another clock from its next start on".to_owned());
                self.jump(machine);
            }
            Fault::Stops => self.stop(machine),
            Fault::Interruptions => self.silence_leader(),
            _ => {}
        }
    }

    /// Chooses a machine. Leaders are more likely than others, and one machine often has several
    /// faults in a row.
    fn worth_most(&mut self) -> Option<usize> {
        match self.faults.random.below(10) {
            0..5 => self.leader(),
            5..7 => Some(self.faults.last),
            _ => None,
        }
    }

    pub(super) fn length(&mut self) -> u64 {
        if let Some(length) = self.faults.length {
            return length;
        }
        let election = self.faults.election;
        // Some faults last so long that the node needs a snapshot afterwards.
        match self.faults.random.permille(250) {
            true => self.faults.random.spread(election * 5, election * 80),
            false => self.faults.random.spread(election / 20 + 1, election * 30),
        }
    }

    /// Cuts one link, isolates one node, or splits the nodes into two groups, in one direction or
    /// in both.
    fn cut_links(&mut self, machine: usize) {
        journal::mark("world", "partitioned");
        let count = self.hosts.len();
        let (shape, both) = (self.faults.random.below(5), self.faults.random.permille(500));
        let group = self.faults.random.below(1 << count);
        let other = (machine + 1 + self.faults.random.below(count as u64 - 1) as usize) % count;
        let is_cut = |from: usize, to: usize| match shape {
            0 => (from, to) == (machine, other),
            1 | 2 => from == machine,
            3 => to == machine,
            _ => group >> from & 1 == 1 && group >> to & 1 == 0,
        };
        let until = self.now + self.length();
        for from in 0..count {
            for to in 0..count {
                if from != to && (is_cut(from, to) || both && is_cut(to, from)) {
                    self.cut(from, to, until);
                }
            }
        }
    }

    pub(super) fn cut(&mut self, from: usize, to: usize, until: u64) {
        self.network.borrow_mut().cut(from, to, true);
        self.queue.push(until, Event::CutEnds { from, to });
        self.note(None, || format!("cuts the way from {} to {}", from + 1, to + 1));
    }

    /// Cuts a machine off from the first `count` machines, in both directions.
    pub(super) fn isolate(&mut self, machine: usize, count: usize, until: u64) {
        for other in (0..count).filter(|other| *other != machine) {
            self.cut(machine, other, until);
            self.cut(other, machine, until);
        }
    }

    /// Kills a process, in half of the cases exactly when its disk is doing something.
    fn crash_at_moment(&mut self, machine: usize, death: Death) {
        let at = self.hosts[machine].disk.moment_after(self.now, &mut self.faults.random);
        match at.filter(|_| self.faults.random.permille(500)) {
            Some(at) => self.plan_kill(machine, at, death),
            None => self.crash(machine, death),
        }
    }

    pub(super) fn stall(&mut self, machine: usize, until: u64) {
        self.hosts[machine].disk.stall_until(until);
        self.note(Some(machine), || format!("has a disk that stalls until {until} ns"));
    }

    /// The machines that never return after the faults end. Before a cluster exists, all are
    /// needed.
    pub(super) fn losses(&mut self) -> Vec<usize> {
        let is_lossy = self.scenario.has(Fault::Losses) && self.scenario.has_atlas;
        if !is_lossy || !self.has_formed() {
            return Vec::new();
        }
        let Faults { victims, random, .. } = &mut self.faults;
        victims.iter().copied().filter(|_| random.permille(700)).collect()
    }

    pub(super) fn crash(&mut self, machine: usize, death: Death) {
        if !self.hosts[machine].is_alive() {
            return;
        }
        self.note(Some(machine), || match death {
            Death::Killed => "is killed".to_owned(),
            Death::PowerCut => "loses its power".to_owned(),
        });
        self.kill(machine, death);
        let starts_at = self.now + self.length();
        self.queue.push(starts_at, Event::Start { machine });
        self.crash_again(machine, starts_at);
    }

    /// A process that has crashed may crash again soon after its start, or during it.
    fn crash_again(&mut self, machine: usize, starts_at: u64) {
        if !self.faults.random.permille(250) {
            return;
        }
        let Some(death) = self.draw_death() else { return };
        let soon = self.faults.random.spread(100_000, 2 * self.faults.election);
        self.plan_kill(machine, starts_at + soon, death);
    }

    /// Chooses one of the ways in which processes of this world die.
    pub(super) fn draw_death(&mut self) -> Option<Death> {
        let mut deaths = vec![(Fault::Crashes, Death::Killed), (Fault::PowerCuts, Death::PowerCut)];
        deaths.retain(|(fault, _)| self.scenario.has(*fault));
        self.faults.random.pick(&deaths).map(|(_, death)| *death)
    }

    /// Cuts the power of one machine, or of all.
    fn power_cuts(&mut self, machine: usize) {
        if self.faults.random.permille(200) {
            for machine in 0..self.hosts.len() {
                self.crash(machine, Death::PowerCut);
            }
        } else {
            self.crash_at_moment(machine, Death::PowerCut);
        }
    }

    fn pause(&mut self, machine: usize) {
        // A virtual machine that is moved continues before the others find it in its new place.
        let is_moved = self.faults.random.permille(300);
        let election = self.faults.election;
        let length = match is_moved {
            true => self.faults.random.spread(election, election * 30),
            false => self.length(),
        };
        let host = &mut self.hosts[machine];
        let goes_on = self.now + length;
        host.paused_until = host.paused_until.max(goes_on);
        let pause = Duration::from_nanos(length);
        self.note(Some(machine), || format!("is paused for {pause:?}"));
        if is_moved {
            let until = goes_on + self.length() / 4;
            self.isolate(machine, self.hosts.len(), until);
            self.keep_unaware(machine, goes_on);
        }
    }

    /// How long a process is paused that has just read the clock, if it is. What it reads next may
    /// have arrived long after that.
    pub(super) fn paused_now(&mut self) -> Option<u64> {
        let happens = self.may_strike(Fault::Pauses);
        let random = &mut self.faults.random;
        let election = self.faults.election;
        (happens && random.below(2000) == 0).then(|| random.spread(election / 10, 4 * election))
    }

    /// Lets some idle clients that are connected to a machine send their next request shortly
    /// before its process continues. They don't know that there may be another leader by then.
    fn keep_unaware(&mut self, machine: usize, goes_on: u64) {
        let id = self.hosts[machine].id;
        for client in 0..self.clients.len() {
            let random = &mut self.faults.random;
            if self.clients[client].may_ask(id) && random.permille(500) {
                let before = random.spread(500_000, self.faults.election / 2);
                self.clients[client].alarm.set(goes_on - before);
                self.plan_alarm(client);
            }
        }
    }

    /// The wall time jumps at once. A new speed of the clock applies from the next start on.
    fn jump(&mut self, machine: usize) {
        if self.hosts[machine].state == State::Off {
            return self.set_clock(machine);
        }
        let offset = self.faults.random.spread(1_000_000, 3_600_000_000_000) as i64;
        let host = &self.hosts[machine];
        let mut clock = host.clock.get();
        clock.wall_offset = if self.faults.random.permille(500) { offset } else { -offset };
        host.clock.set(clock);
    }

    pub(super) fn stop(&mut self, machine: usize) {
        let host = &mut self.hosts[machine];
        let Some(server) = host.server.as_mut().filter(|_| host.state == State::Up) else { return };
        if server.leaves_for().is_some() {
            return;
        }
        let result = server.begin_to_leave();
        self.note(Some(machine), || "is asked to stop".to_owned());
        match result {
            Ok(()) => self.plan_turn(machine, self.now),
            Err(exit) => self.ended(machine, &exit),
        }
    }
}
