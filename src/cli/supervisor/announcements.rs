//! Says when the cluster of `--all` or `--single` serves.

use log::{info, warn};
use raft_model::log_target;
use raft_ops::daemon::LogFormat;

use super::Supervisor;
use super::events::Event;
use super::readiness::Readiness;

impl Supervisor<'_> {
    /// Starts to ask the running nodes whether the cluster serves. The result arrives as
    /// [`Event::Probed`].
    pub(super) fn probe_readiness(&self) {
        let Some(watch) = &self.readiness else { return };
        let nodes = self.nodes.iter().map(|(node, _)| node.clone()).collect();
        let to = self.sender.clone();
        watch.begin(&self.plan.loaded.config, nodes, move |number, found| {
            to.send(Event::Probed(number, found)).is_ok()
        });
    }

    pub(super) fn handle_probe(&mut self, number: u64, found: Readiness) {
        if self.readiness.as_ref().is_some_and(|watch| watch.is_latest(number)) {
            self.unannounced = Some(found);
            // The gate starts only now, so that a script can wait for its port.
            self.start_gate();
            self.announce();
        }
    }

    /// Says what the watch has found, as soon as the gate listens.
    pub(super) fn announce(&mut self) {
        if self.is_stopping() || self.waits_for_gate() {
            return;
        }
        let Some(found) = self.unannounced.take() else { return };
        match (found, self.log.format()) {
            (Readiness::Serves { nodes, leader }, LogFormat::Json) => {
                info!(target: log_target::CLI, nodes, leader; "cluster_serves")
            }
            (Readiness::Serves { nodes, leader }, LogFormat::Text) => {
                let is_or_are = if nodes == 1 { "node is" } else { "nodes are" };
                let next = self.next_command();
                self.log.say(&format!("{nodes} {is_or_are} up, {leader} leads; {next}\n"));
            }
            (Readiness::Waits(reason), LogFormat::Json) => {
                warn!(target: log_target::CLI, reason; "cluster_waits")
            }
            (Readiness::Waits(reason), LogFormat::Text) => {
                self.log.say(&format!("no leader yet: {reason}\n"))
            }
        }
    }

    /// What the user may want to type now.
    fn next_command(&self) -> String {
        let arguments = self.plan.arguments;
        let own = arguments.machine_name;
        let Some(id) = self.last_ended else {
            let flag = arguments.config_flag(&self.plan.loaded.config);
            let example = if own.is_some() { "status" } else { "put greeting hello" };
            return format!("try: raft-ctl{flag} {example}");
        };
        let path = arguments.config_path();
        let program = own.unwrap_or("raft");
        format!("to start node {id} again: {program} -c {} -n {id}", path.display())
    }
}
