//! Starts the processes, and runs their turns.

use std::mem;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::Index;
use raft_ops::config::TlsMode;
use raft_server::{Begin, INCONSISTENT_MACHINE, Readiness, Report, Server, Store, open_on};
use raft_storage::{ErrorClass, FileReport, FileWork, LogDone, LogWork, RecoveryReport, Rotated};

use super::auto_joins::Attendance;
use super::clock::Clock;
use super::host::{Host, State};
use super::invariants::Broken;
use super::ledger::Done;
use super::network::Wake;
use super::outside::Surroundings;
use super::queue::Event;
use super::random::Random;
use super::tap::Heard;
use super::{Fault, World, journal};

/// The shortest and the longest duration of a turn, in nanoseconds.
const TURN: (u64, u64) = (5_000, 60_000);

/// How a process ends unexpectedly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Death {
    /// The process is killed. The system's cache stays.
    Killed,
    /// The machine loses power.
    PowerCut,
}

impl World {
    /// Starts the process of a machine, which first reads its disk.
    pub(super) fn start(&mut self, machine: usize) {
        if self.hosts[machine].state != State::Off || self.is_late(machine) {
            return;
        }
        let now = self.now;
        let seed = self.random.next();
        let state_machine = self.open_state_machine(machine);
        let host = &mut self.hosts[machine];
        self.network.borrow_mut().machines[machine].is_up = true;
        self.network.borrow_mut().machines[machine].epoch = host.epoch;
        host.clock.set(Clock { origin: now, ..host.clock.get() });
        host.state = State::Starting;
        let mut random = Random::stream(seed, "process");
        let draws = (u128::from(random.next()) << 64 | u128::from(random.next()), random.next());
        let node = host.config.node_by_id(host.id).cloned().expect("the file names it");
        host.disk.begin(now);
        let opened = state_machine.and_then(|state_machine| {
            open_on(host.disk.clone(), &host.config, &node, state_machine, draws, None)
        });
        let at = host.disk.end().max(now);
        self.note(Some(machine), || "starts".to_owned());
        let (store, report) = match opened {
            Ok(opened) => opened,
            Err(exit) => return self.ended_at(machine, &exit, at),
        };
        self.note_recovery(machine, &report);
        if machine >= self.machines()
            && self.ledgers.member(machine).is_some_and(|last| last != store.member())
        {
            // A clone has set its directory aside while the original was away. Two machines never share a number for good.
            drop(store);
            self.drop_process(machine, Death::Killed, at);
            return self.gone(machine, "it is no clone any more".to_owned());
        }
        self.begins_as(machine, store.member());
        let feature_level = self.program_of(machine);
        let host = &mut self.hosts[machine];
        let surroundings = Surroundings {
            network: self.network.clone(),
            machine,
            clock: host.clock.clone(),
            random,
            feature_level,
            treats_as_large: self.scenario.treats_as_large(machine),
            workers: None,
            log: None,
            files: None,
            job: None,
            snapshot_job: None,
        };
        let attendance = self.scenario.attendance();
        let begin = if attendance.is_some() { &Begin::Together } else { &host.begin };
        let mut server = Server::new(surroundings, host.config.clone(), host.id, &store, begin);
        server.set_auto_join(attendance.is_some() || self.scenario.accident().is_some());
        if attendance == Some(Attendance::WithoutCertificates) {
            server.set_tls(TlsMode::Allow, None);
        }
        server.set_priority(self.scenario.priority_of(host.number()));
        host.server = Some(Box::new(server));
        host.process.store = Some(store);
        host.disk_until = at;
        self.queue.push(at, Event::Started { machine, epoch: host.epoch });
    }

    fn note_recovery(&mut self, machine: usize, report: &RecoveryReport) {
        if report.torn.is_some() {
            journal::mark("world", "torn end cut at start");
        }
        if report.notes.iter().any(|note| note.starts_with("the log begins anew")) {
            journal::mark("world", "log begun anew at start");
        }
        if report.notes.iter().any(|note| note.starts_with("the state machine resumes")) {
            journal::mark("world", "a machine resumed");
        }
        if let Some(note) = report.notes.iter().find(|note| note.ends_with(INCONSISTENT_MACHINE)) {
            self.report(machine, Err(note.clone()));
        }
        self.note(Some(machine), || {
            let torn = report.torn.as_ref().map_or(0, |torn| torn.bytes);
            format!("has {} entries on disk, {torn} bytes torn: {:?}", report.entries, report.notes)
        });
    }

    pub(super) fn started(&mut self, machine: usize, epoch: u64) {
        let host = &mut self.hosts[machine];
        if host.epoch != epoch || host.state != State::Starting {
            return;
        }
        self.steps += 1;
        host.state = State::Up;
        self.network.borrow_mut().machines[machine].listens = true;
        let store: Store = host.process.store.take().expect("it was opened");
        let Some(server) = host.server.as_mut() else { return };
        let result = server.start(store);
        // The next turn, which would take these, may be another node's.
        let heard = journal::take_heard();
        let checked = self.becomes_member(machine);
        self.track_doubt(machine, &heard);
        if self.hosts[machine].raft().is_none_or(|raft| raft.last().index == Index(1)) {
            self.check_quarantine(machine);
        }
        self.report(machine, checked);
        self.trace.take_journal(self.now, machine);
        if let Err(exit) = result {
            return self.ended(machine, &exit);
        }
        self.hosts[machine].busy_until = self.now;
        self.plan_turn(machine, self.now);
        // A leader may still rely on the grant of this node's previous process.
        self.check_leases();
        self.is_seen(machine);
        self.trouble_an_applicant(machine);
    }

    /// An event requires a turn of a process.
    pub(super) fn wake_host(&mut self, machine: usize, wake: Wake) {
        let host = &mut self.hosts[machine];
        if host.state != State::Up {
            return;
        }
        match wake.token {
            Some(token) => {
                let Wake { readable, ended, writable, .. } = wake;
                let readiness = Readiness { readable, ended, writable };
                host.process.ready.push((token, readiness));
            }
            None => host.process.is_called = true,
        }
        self.plan_turn(machine, self.now);
    }

    /// Plans a turn at this time, or as soon as the process is free.
    pub(super) fn plan_turn(&mut self, machine: usize, at: u64) {
        let host = &mut self.hosts[machine];
        let at = at.max(host.busy_until).max(host.paused_until).max(self.now);
        if host.process.turn_at.is_some_and(|planned| planned <= at) {
            return;
        }
        host.turn += 1;
        host.process.turn_at = Some(at);
        self.queue.push(at, Event::Turn { machine, turn: host.turn });
    }

    /// Runs one turn of a process, like the event loop does.
    pub(super) fn turn(&mut self, machine: usize, turn: u64) {
        let now = self.now;
        let host = &mut self.hosts[machine];
        if host.turn != turn || host.state != State::Up {
            return;
        }
        host.process.turn_at = None;
        if host.paused_until > now {
            return self.plan_turn(machine, now);
        }
        let Some(server) = host.server.as_mut() else { return };
        if host.process.ready.is_empty() && host.process.reports.is_empty() {
            self.steps += 1;
        }
        let was_paused = mem::take(&mut host.process.is_in_turn);
        if !was_paused {
            server.begin_turn(host.process.waited);
            if let Some(length) = self.paused_now() {
                let host = &mut self.hosts[machine];
                host.process.is_in_turn = true;
                host.paused_until = host.paused_until.max(now + length);
                return self.plan_turn(machine, now);
            }
        }
        let first_transit = self.network.borrow().transits.len();
        let host = &mut self.hosts[machine];
        let Some(server) = host.server.as_mut() else { return };
        host.disk.begin(now);
        for (token, readiness) in host.process.ready.drain(..) {
            server.note(raft_server::ConnectionId(token), readiness);
        }
        if mem::take(&mut host.process.is_called) {
            server.may_accept();
        }
        let mut result = Ok(());
        for report in host.process.reports.drain(..) {
            result = result.and_then(|()| server.take_report(report));
        }
        let result = result.and_then(|()| server.end_turn());
        if let Err(exit) = &result {
            server.say_goodbye(exit);
        }
        let mut busy_until = now + self.random.between(TURN.0, TURN.1);
        if host.disk.is_used() {
            // The process itself has waited for the disk, as it does when it bootstraps a cluster.
            let until = host.disk.end().max(now);
            self.network.borrow_mut().put_off(first_transit, until - now);
            busy_until = busy_until.max(until);
        }
        host.busy_until = busy_until;
        self.give_work(machine);
        self.after_turn(machine);
        if let Err(exit) = result {
            return self.ended(machine, &exit);
        }
        if was_paused {
            self.check_lease_after_pause(machine);
        }
        let host = &mut self.hosts[machine];
        let Some(server) = host.server.as_mut() else { return };
        host.process.waited = server.timeout();
        if let Some(waits) = host.process.waited {
            let at = host.clock.get().after(now, waits);
            self.plan_turn(machine, at);
        }
    }

    /// Carries out the work that the process gave to its other threads, and plans the reports.
    fn give_work(&mut self, machine: usize) {
        let Some(server) = self.hosts[machine].server.as_mut() else { return };
        let outside = server.outside();
        if outside.workers.is_none() {
            return;
        }
        let (log_work, file_work) = (outside.log.take(), outside.files.take());
        let snapshot_job = outside.snapshot_job.take();
        if let Some(job) = outside.job.take() {
            self.give_job(machine, job);
        }
        if let Some(job) = snapshot_job {
            self.give_snapshot_job(machine, job);
        }
        if let Some(work) = log_work {
            self.give_log_work(machine, work);
        }
        if let Some(work) = file_work {
            self.give_file_work(machine, work);
        }
    }

    fn give_log_work(&mut self, machine: usize, work: LogWork) {
        self.report(machine, self.check_levels(machine, &work));
        self.begins_to_write(machine, &work);
        let is_reset = matches!(work, LogWork::Reset { .. });
        let replaces = self.replaces(machine, &work);
        let (begins, host) = (self.now, &mut self.hosts[machine]);
        let workers = host.server.as_mut().and_then(|server| server.outside().workers.as_mut());
        let Some(workers) = workers else { return };
        self.ledgers[machine].give(&work);
        if let LogWork::Write { batches, .. } = &work {
            self.visits.written(batches);
            batches.iter().for_each(|batch| self.history.lifetimes.written(batch, begins));
            let is_replayed =
                self.own.is_some() || self.scenario.workers() > 0 || self.scenario.has_gates();
            self.written.extend(batches.iter().filter(|_| is_replayed).cloned());
        }
        host.disk.begin(begins);
        let result = (workers.log)(work);
        let at = host.disk.end().max(begins);
        let took = Duration::from_nanos(at - begins);
        host.process.log_report = Some(Report::Log(result, took));
        host.process.log_since.get_or_insert(begins);
        host.disk_until = host.disk_until.max(at);
        self.queue.push(at, Event::LogDone { machine, epoch: host.epoch });
        if is_reset {
            self.begins_anew(machine);
        } else if replaces {
            self.has_replaced(machine, at);
        }
    }

    fn give_file_work(&mut self, machine: usize, work: FileWork) {
        let delay = self.delay_of_files(machine, &work) + self.delay_of_replay(machine, &work);
        self.mark_large_chunk(&work);
        if matches!(work, FileWork::RemoveThrough { .. }) {
            self.lets_go(machine);
        }
        let host = &mut self.hosts[machine];
        let workers = host.server.as_mut().and_then(|server| server.outside().workers.as_mut());
        let Some(workers) = workers else { return };
        host.disk.begin(self.now);
        let result = (workers.files)(work);
        let ends = host.disk.end().max(self.now);
        let at = ends + delay;
        self.maybe_write_back(machine);
        self.has_received(machine, &result, (ends, at));
        let host = &mut self.hosts[machine];
        host.process.file_report = Some(Report::File(result));
        host.disk_until = host.disk_until.max(at);
        self.queue.push(at, Event::FileDone { machine, epoch: host.epoch });
    }

    pub(super) fn log_done(&mut self, machine: usize, epoch: u64) {
        let host = &mut self.hosts[machine];
        if host.epoch != epoch {
            return;
        }
        self.steps += 1;
        self.trace.add(self.now);
        let Some(report) = host.process.log_report.take() else { return };
        let done = match &report {
            Report::Log(Ok(_), _) => Done::All,
            Report::Log(Err(error), _) if error.class() == ErrorClass::NoSpace => Done::NoRoom,
            _ => Done::Unknown,
        };
        if !matches!(done, Done::NoRoom) {
            host.process.log_since = None;
        }
        self.ledgers[machine].done(done);
        self.note_astray(machine);
        if let Report::Log(Ok(report), _) = &report
            && let LogDone::Written { rotated, .. } = report.done
        {
            let is_meant = |name: &str| name.ends_with(".seg") || name == "hardstate";
            let unsynced = self.hosts[machine].disk.unsynced(is_meant);
            if let Some(path) = unsynced {
                let path = path.display();
                self.found_on_any_branch(format!(
                    "node {}: no promise before it is durable: {path} isn't, and the write is \
                     reported as done",
                    machine + 1
                ));
            }
            match rotated {
                Rotated::No => {}
                Rotated::OntoSpare => journal::mark("world", "segment begun"),
                Rotated::WithoutSpare => journal::mark("world", "segment begun without a spare"),
            }
        }
        self.hosts[machine].process.reports.push(report);
        self.plan_turn(machine, self.now);
    }

    pub(super) fn file_done(&mut self, machine: usize, epoch: u64) {
        let host = &mut self.hosts[machine];
        if host.epoch != epoch {
            return;
        }
        self.steps += 1;
        self.trace.add(self.now);
        let Some(report) = host.process.file_report.take() else { return };
        match &report {
            Report::File(Ok(FileReport::Entries { .. })) => {
                journal::mark("world", "a follower is sent entries from disk");
            }
            Report::File(Ok(FileReport::Received { snapshot, .. }))
                if snapshot.last.index <= self.seen[machine].applied.index =>
            {
                journal::mark("world", "a snapshot was overtaken");
            }
            _ => {}
        }
        host.process.reports.push(report);
        self.plan_turn(machine, self.now);
    }

    /// The process of a machine is now a member, with what its disk holds.
    fn becomes_member(&mut self, machine: usize) -> Result<(), Broken> {
        let host = &mut self.hosts[machine];
        if host.driver().is_none() || mem::replace(&mut host.process.serves, true) {
            return Ok(());
        }
        let result = self.begins_with(machine);
        if let Some(raft) = self.hosts[machine].raft() {
            self.ledgers[machine].begin(raft);
            self.seen[machine].begin(raft);
            self.hosts[machine].process.last_at_start = raft.last().index;
        }
        result
    }

    /// Makes a finding of what a node has broken.
    fn report(&mut self, machine: usize, checked: Result<(), Broken>) {
        if let Err(text) = checked {
            self.found(format!("node {}: {text}", machine + 1));
        }
    }

    /// The checks after each turn.
    fn after_turn(&mut self, machine: usize) {
        self.trace.take_journal(self.now, machine);
        let heard = journal::take_heard();
        if self.scenario.has_copies() {
            self.check_branches(machine, &heard);
        }
        if self.is_forked || self.hosts[machine].is_intruder {
            return;
        }
        if heard.contains(&Heard::Receives) {
            self.receives(machine);
        }
        if heard.contains(&Heard::Bootstraps) {
            self.bootstraps(machine);
        }
        if heard.contains(&Heard::Changes) && self.seen[machine].leads.is_some() {
            self.trouble(machine);
        }
        if heard.contains(&Heard::Prefers) {
            self.check_preferred_transfer(machine);
        }
        if heard.contains(&Heard::TransfersLeadership) {
            self.transfers_leadership(machine);
        }
        let mut result = self.becomes_member(machine).and_then(|()| self.check_invariant(machine));
        if let Some(driver) = self.hosts[machine].driver() {
            let seen = &mut self.seen[machine];
            let looked = self.cluster.look(machine, driver, seen, &self.ledgers);
            result = result.and(looked);
            self.trace.add(seen.last.index.0 << 20 ^ seen.commit.0);
            self.trace.add(seen.term.0 << 20 ^ seen.applied.index.0);
        }
        let result = result.and_then(|()| self.check_heard(machine, &heard));
        let result = result.and_then(|()| self.check_admissions(machine, &heard));
        let result = result.and_then(|()| self.check_queues(machine));
        let result = result.and_then(|()| self.check_voters(machine));
        let result = result.and_then(|()| self.check_auto_join(machine, &heard));
        self.report(machine, result);
        self.crash_latecomer_if_due();
        self.find_removed_members();
        self.end_for_level(machine);
    }

    /// Chooses the speed and wall time of a machine's clock.
    pub(super) fn set_clock(&mut self, machine: usize) {
        if !self.may_strike(Fault::Clocks) {
            return;
        }
        let host = &self.hosts[machine];
        let mut clock = host.clock.get();
        let drift = self.random.spread(1, self.scenario.max_drift_ppm()) as i64;
        clock.drift = if self.random.permille(500) { drift } else { -drift };
        let offset = self.random.spread(1_000_000, 3_600_000_000_000) as i64;
        clock.wall_offset = if self.random.permille(500) { offset } else { -offset };
        host.clock.set(clock);
    }

    /// The machine that leads the latest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |(machine, host): (usize, &Host)| Some((host.raft()?.leads()?, machine));
        self.hosts.iter().enumerate().filter_map(leads).max().map(|(_, machine)| machine)
    }

    /// The core of that machine.
    pub(super) fn leading(&self) -> Option<&Raft> {
        self.hosts[self.leader()?].raft()
    }
}
