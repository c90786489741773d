//! Processes that end, by themselves or because they are killed.

use std::mem;

use raft_server::Exit;

use super::host::State;
use super::network::Party;
use super::process::Death;
use super::queue::Event;
use super::{Fault, Phase, World, journal};

impl World {
    /// A process has ended by itself.
    pub(super) fn ended(&mut self, machine: usize, exit: &Exit) {
        self.ended_at(machine, exit, self.hosts[machine].busy_until.max(self.now));
    }

    /// A process has ended by itself. Its disk finished the work at `at`.
    pub(super) fn ended_at(&mut self, machine: usize, exit: &Exit, at: u64) {
        self.note(Some(machine), || format!("ends with code {}: {exit}", exit.code()));
        let is_read_only = self.hosts[machine].disk.is_read_only();
        // After the faults, somebody repairs such machines.
        let is_repaired = is_read_only && self.phase != Phase::Faulty;
        self.drop_process(machine, if is_repaired { Death::PowerCut } else { Death::Killed }, at);
        if !self.is_expected(machine, exit) {
            let text = format!("node {} ends with code {}: {exit}", machine + 1, exit.code());
            return self.found_on_any_branch(text);
        }
        if matches!(exit, Exit::Refused(_)) && self.comes_back_empty(machine) {
            return;
        }
        // A node whose clone has taken its place is started until that clone is gone.
        let is_displaced = machine < self.machines() && exit.to_string().contains("still answers");
        let is_restarted =
            is_displaced || self.hosts[machine].is_intruder || self.scenario.has(Fault::Copies);
        if matches!(exit, Exit::Refused(_) | Exit::Corrupt(_)) && !is_restarted {
            if self.is_given_up(machine) {
                return;
            }
            return self.gone(machine, exit.to_string());
        }
        if matches!(exit, Exit::Clean) {
            self.lose_end(machine);
        }
        let pause = self.random.spread(1_000_000, 2_000_000_000);
        self.queue.push(at + pause, Event::Start { machine });
        self.interrupt_setting_aside(machine, at + pause);
    }

    /// Whether the faults of this world explain this exit.
    fn is_expected(&self, machine: usize, exit: &Exit) -> bool {
        let may_end = self.hosts[machine].may_end;
        let may_be_damaged = may_end && self.scenario.accident().is_none();
        match exit {
            Exit::Clean => {
                journal::mark("world", "stopped in good order");
                true
            }
            Exit::Refused(_) => {
                if self.hosts[machine].is_copy {
                    journal::mark("world", "copy told and refused");
                }
                may_end || self.is_forked || self.is_no_member(machine)
            }
            Exit::Restart(_) => may_end || self.is_forked || self.is_no_member(machine),
            Exit::Corrupt(_) => {
                let mark = match self.hosts[machine].lacks_file {
                    true => "start refused for a lost file",
                    false => "start refused a rotten disk",
                };
                journal::mark("world", mark);
                may_be_damaged
            }
            Exit::Disk(text) => {
                journal::mark("world", "ended by a disk error");
                if !self.ledgers[machine].has_begun() {
                    journal::mark_case("has a disk error before it is a member");
                }
                self.scenario.has(Fault::DiskErrors)
                    || self.scenario.has(Fault::FullDisks) && text.contains("no room for")
                    || may_be_damaged
            }
            Exit::DiskStill(_) => self.scenario.has(Fault::SlowDisks),
            _ => false,
        }
    }

    pub(super) fn kill(&mut self, machine: usize, death: Death) {
        journal::mark("world", "crashed");
        let host = &self.hosts[machine];
        if host.state == State::Starting {
            journal::mark("world", "crashed while starting");
        }
        if host.process.log_report.is_some() {
            journal::mark("world", "crashed with a write on its way");
        }
        if self.seen[machine].leads.is_some() {
            journal::mark("world", "crashed as leader");
        }
        self.drop_process(machine, death, self.now);
    }

    /// Kills the process, if it is still the intended one, and starts it again after a while.
    pub(super) fn kill_at_moment(&mut self, machine: usize, epoch: u64, death: Death) {
        if self.phase == Phase::Faulty && self.hosts[machine].epoch == epoch {
            self.crash(machine, death);
        }
    }

    /// The process has ended. Its disk has done everything that was due until `at`.
    pub(super) fn drop_process(&mut self, machine: usize, death: Death, at: u64) {
        let now = self.now;
        let host = &mut self.hosts[machine];
        if death == Death::PowerCut {
            self.network.borrow_mut().machines[machine].is_up = false;
        }
        let process = (mem::take(&mut host.process), host.server.take());
        match &self.own {
            Some(own) => own.files.crash(machine, death, || drop(process)),
            None => drop(process),
        }
        host.state = State::Off;
        host.epoch += 1;
        match death {
            Death::Killed => host.disk.process_crash(at),
            Death::PowerCut => host.disk.power_cut(at),
        }
        host.disk_until = at;
        self.seen[machine].leads = None;
        self.ledgers[machine].end();
        let mut network = self.network.borrow_mut();
        network.process_gone(machine);
        let party = Party::Host(machine);
        self.queue.retain_transits(|transit| !network.takes_back(transit, party, now));
    }
}
