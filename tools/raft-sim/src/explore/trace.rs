//! Converts a trace of the model checker into a script that `raft-sim script` can replay.

use raft_model::Message;

use super::event::{ModelEvent, Packet, followed_leader, node_ids_in_mask};
use super::fingerprint;
use super::panics::catch_panic;
use super::scope::Scope;
use crate::script::{ScriptRunner, run};

/// An event at one node.
#[derive(Clone, Debug)]
pub(super) struct TraceStep {
    pub(super) node_id: u16,
    pub(super) event: ModelEvent,
    /// The packet that is delivered or lost, if any.
    pub(super) packet: Option<Packet>,
}

/// Returns the script for `steps` followed by `last_command`, including the output of each command.
/// If a step panics, the script ends with that command, without output.
pub(super) fn trace_to_script(
    scope: &Scope,
    steps: &[TraceStep],
    last_command: Option<String>,
) -> String {
    let ignored_fields = fingerprint::ignored_fields(scope);
    let mut writer =
        ScriptWriter { commands: Vec::new(), runner: ScriptRunner::default(), ignored_fields };
    for command in scope.setup_commands() {
        writer.emit(command.to_owned());
    }
    for (position, step) in steps.iter().enumerate() {
        if let Err(panic_message) = catch_panic(|| writer.write_step(step, &steps[position + 1..]))
        {
            let last_command = writer.commands.pop().unwrap_or(panic_message);
            return format!("{}\n{last_command}\n", run(&writer.commands.join("\n\n")));
        }
    }
    writer.commands.extend(last_command);
    run(&writer.commands.join("\n\n"))
}

/// Builds a script. It executes each command as it writes it, because commands identify messages by
/// their position in the network.
struct ScriptWriter {
    commands: Vec<String>,
    runner: ScriptRunner,
    /// The fields that have no effect in the scope, and are ignored when packets are compared.
    ignored_fields: Vec<&'static str>,
}

impl ScriptWriter {
    fn emit(&mut self, command: String) {
        self.commands.push(command);
        self.runner.execute(&self.commands[self.commands.len() - 1]);
    }

    /// Writes the commands for one step. A delivered packet is duplicated first if one of
    /// `later_steps` needs it again.
    fn write_step(&mut self, step: &TraceStep, later_steps: &[TraceStep]) {
        let TraceStep { node_id, event, packet } = step;
        let command = match event {
            ModelEvent::Deliver { after_leader_timeout, .. } => {
                if *after_leader_timeout {
                    self.emit(format!("wait {node_id}"));
                }
                let packet = packet.as_ref().expect("a delivery has a packet");
                let mut later_packets =
                    later_steps.iter().filter_map(|later_step| later_step.packet.as_ref());
                if later_packets
                    .any(|other| self.packet_fingerprint(other) == self.packet_fingerprint(packet))
                {
                    self.emit(format!("double {}", self.packet_selector(packet)));
                }
                let batch_option = if packet.len() > 1 { " turn=one" } else { "" };
                format!("deliver {}{batch_option}", self.packet_selector(packet))
            }
            ModelEvent::Lose(_) => {
                format!(
                    "drop {}",
                    self.packet_selector(packet.as_ref().expect("a loss has a packet"))
                )
            }
            ModelEvent::Timeout => format!("timeout {node_id}"),
            ModelEvent::PortClosed => {
                let leader = followed_leader(&self.runner.hosts[node_id])
                    .expect("the node follows a leader");
                format!("port-closed {node_id} {}", leader.id)
            }
            ModelEvent::Persist(count) => format!("persist {node_id} count={count}"),
            ModelEvent::PersistHardState => format!("persist-votes {node_id}"),
            ModelEvent::Restart { durable_writes, keeps_next_hard_state } => {
                let vote_option = if *keeps_next_hard_state { " then=vote" } else { "" };
                self.emit(format!(
                    "crash {node_id} survived={durable_writes}{vote_option} late=on"
                ));
                format!("start {node_id}")
            }
            ModelEvent::ReadLog => format!("read-log {node_id}"),
            ModelEvent::Propose(count) => {
                format!("propose {node_id}{}", " x".repeat((*count).into()))
            }
            ModelEvent::Read(_) => format!("read {node_id}"),
            ModelEvent::TransferLeadership(to) => format!("transfer {node_id} {to}"),
            ModelEvent::ChangeMembership(voter_set) => {
                let voter_ids: Vec<String> =
                    node_ids_in_mask(*voter_set).map(|id| id.to_string()).collect();
                format!("members {node_id} voters={}", voter_ids.join(","))
            }
            ModelEvent::DiskStall => {
                let election_timeout = self.runner.hosts[node_id].config.election_timeout;
                format!("disk-waiting {node_id} {}ms", election_timeout.as_millis())
            }
            ModelEvent::TakeSnapshot => format!("snapshot {node_id}"),
            ModelEvent::Compact => format!("compact {node_id}"),
            ModelEvent::ReadChunk => format!("read-piece {node_id}"),
            ModelEvent::StoreChunk => format!("store {node_id}"),
            ModelEvent::LoadSnapshot => format!("load {node_id}"),
        };
        self.emit(command);
    }

    /// Returns the command arguments that select a packet in flight.
    fn packet_selector(&self, packet: &Packet) -> String {
        let (link, count) = ((packet[0].from, packet[0].to), packet.len());
        let on_link =
            self.runner.network.iter().filter(|candidate| (candidate.from, candidate.to) == link);
        let on_link: Vec<Message> = on_link.cloned().collect();
        let position = on_link.windows(count).position(|candidate| {
            self.packet_fingerprint(candidate) == self.packet_fingerprint(packet)
        });
        let position = position.expect("the packet was sent") + 1;
        format!("{}->{} at={position} count={count}", link.0, link.1)
    }

    fn packet_fingerprint(&self, packet: &[Message]) -> u128 {
        fingerprint::hash_packet(packet, &self.ignored_fields)
    }
}
