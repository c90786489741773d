//! Announces when the cluster started by `--all` or `--single` is ready to serve requests.

use std::collections::BTreeSet;

use log::Level;
use raft_model::events::{SupervisorLogEvent, log_event};
use raft_model::quoting::{shell_quote, shell_quote_path};
use raft_ops::config::StorageClass;
use raft_ops::daemon::LogFormat;
use raft_storage::FileSystemType;

use super::Supervisor;
use super::events::SupervisorEvent;
use super::readiness::Readiness;

impl Supervisor<'_> {
    /// Starts polling the running nodes until the cluster is ready. The result arrives as
    /// [`SupervisorEvent::ProbeResult`].
    pub(super) fn probe_readiness(&self) {
        let Some(probe) = &self.readiness_probe else { return };
        let nodes = self.nodes.iter().map(|(node, _)| node.clone()).collect();
        let event_tx = self.event_tx.clone();
        let config = &self.plan.loaded.config;
        probe.start(
            config,
            self.plan.args.raft_ctl_command(config),
            nodes,
            move |generation, readiness| {
                event_tx.send(SupervisorEvent::ProbeResult(generation, readiness)).is_ok()
            },
        );
    }

    /// Handles a probe's result, unless a probe with a later `generation` has replaced it.
    pub(super) fn handle_probe_result(&mut self, generation: u64, readiness: Readiness) {
        if self.readiness_probe.as_ref().is_some_and(|probe| probe.is_latest(generation)) {
            self.pending_announcement = Some(readiness);
            // The gate starts only now, so that a script can wait for its port.
            self.start_gate();
            self.announce_readiness();
        }
    }

    /// Prints the pending probe result, once the gate is listening.
    pub(super) fn announce_readiness(&mut self) {
        if self.is_stopping() || self.is_waiting_for_gate() {
            return;
        }
        let Some(readiness) = self.pending_announcement.take() else { return };
        match (readiness, self.log.format()) {
            (Readiness::Ready { node_count, leader, .. }, LogFormat::Json) => {
                log_event!(SupervisorLogEvent::ClusterServes; nodes = node_count, leader)
            }
            (Readiness::Ready { node_count, leader, unlisted_members }, LogFormat::Text) => {
                for warning in self.file_system_warnings().into_iter().chain(unlisted_members) {
                    self.log
                        .queue()
                        .print_with_level(Level::Warn, &format!("warning: {warning}\n"));
                }
                let subject = if node_count == 1 { "node is" } else { "nodes are" };
                let suggestion = self.suggest_command();
                self.log
                    .print(&format!("{node_count} {subject} up, {leader} leads; {suggestion}\n"));
            }
            (Readiness::NoLeader(reason), LogFormat::Json) => {
                log_event!(SupervisorLogEvent::ClusterWaits; reason)
            }
            (Readiness::NoLeader(reason), LogFormat::Text) => {
                self.log.print(&format!("no leader yet: {reason}\n"))
            }
        }
    }

    /// The warnings that terse nodes leave out of their banners, each only once.
    fn file_system_warnings(&self) -> BTreeSet<String> {
        let config = &self.plan.loaded.config;
        if !self.plan.is_terse || config.cluster.storage_class != StorageClass::File {
            return BTreeSet::new();
        }
        let directories = self.nodes.iter().map(|(node, _)| config.data_directory(node));
        directories.filter_map(|path| FileSystemType::find_unsupported(&path)?.warning()).collect()
    }

    /// Suggests a command for the user to run next.
    fn suggest_command(&self) -> String {
        let args = self.plan.args;
        let machine_name = args.machine_name;
        let Some(id) = self.last_exited_node else {
            let raft_ctl = args.raft_ctl_command(&self.plan.loaded.config);
            let example = if machine_name.is_some() { "status" } else { "put greeting hello" };
            return format!("try: {raft_ctl} {example}");
        };
        let path = shell_quote_path(&args.config_path());
        // Without these, the node might use another data directory or storage class.
        let settings =
            args.set.iter().map(|text| format!(" --set {}", shell_quote(text.as_bytes())));
        let settings: String = settings.collect();
        let program = machine_name.unwrap_or("raft");
        format!("to start node {id} again: {program} -c {path} -n {id}{settings}")
    }
}
