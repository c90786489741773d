//! Writes what has happened in a cluster as a script.

use raft_model::Message;

use super::event::{Event, Packet, followed, voters};
use super::fingerprint;
use super::panics::attempt;
use super::scope::Scope;
use crate::script::{World, run};

/// An event at a node.
#[derive(Clone, Debug)]
pub(super) struct Occurrence {
    pub(super) node: u16,
    pub(super) event: Event,
    /// The packet that arrives or is lost, if one does.
    pub(super) packet: Option<Packet>,
}

/// The script in which this happens, and then the command `last`, with the output of its commands. If
/// the last command ends in a panic, it is there without output.
pub(super) fn trace(scope: &Scope, occurrences: &[Occurrence], last: Option<String>) -> String {
    let ignored = fingerprint::ignored(scope);
    let mut writer = Writer { commands: Vec::new(), world: World::default(), ignored };
    for command in scope.commands() {
        writer.carry_out(command.to_owned());
    }
    for (at, occurrence) in occurrences.iter().enumerate() {
        if let Err(command) = attempt(|| writer.write(occurrence, &occurrences[at + 1..])) {
            let last = writer.commands.pop().unwrap_or(command);
            return format!("{}\n{last}\n", run(&writer.commands.join("\n\n")));
        }
    }
    writer.commands.extend(last);
    run(&writer.commands.join("\n\n"))
}

/// Carries out the commands as it writes them, because they name messages by their place in the
/// network.
struct Writer {
    commands: Vec<String>,
    world: World,
    ignored: Vec<&'static str>,
}

impl Writer {
    fn carry_out(&mut self, command: String) {
        self.commands.push(command);
        self.world.command(&self.commands[self.commands.len() - 1]);
    }

    /// Writes an event. `later` are those after it.
    fn write(&mut self, occurrence: &Occurrence, later: &[Occurrence]) {
        let Occurrence { node, event, packet } = occurrence;
        let command = match event {
            Event::Deliver { waits, .. } => {
                if *waits {
                    self.carry_out(format!("wait {node}"));
                }
                let packet = packet.as_ref().expect("a packet arrives");
                let mut later = later.iter().filter_map(|it| it.packet.as_ref());
                if later.any(|other| self.print(other) == self.print(packet)) {
                    self.carry_out(format!("double {}", self.place(packet)));
                }
                let turn = if packet.len() > 1 { " turn=one" } else { "" };
                format!("deliver {}{turn}", self.place(packet))
            }
            Event::Lose(_) => {
                format!("drop {}", self.place(packet.as_ref().expect("a packet is lost")))
            }
            Event::TimeOut => format!("timeout {node}"),
            Event::PortClosed => {
                let leader = followed(&self.world.hosts[node]).expect("it has a leader");
                format!("port-closed {node} {}", leader.id)
            }
            Event::Persist(count) => format!("persist {node} count={count}"),
            Event::PersistVotes => format!("persist-votes {node}"),
            Event::Restart { survived, then_vote } => {
                let then = if *then_vote { " then=vote" } else { "" };
                self.carry_out(format!("crash {node} survived={survived}{then} late=on"));
                format!("start {node}")
            }
            Event::ReadLog => format!("read-log {node}"),
            Event::Propose => format!("propose {node} x"),
            Event::Read(_) => format!("read {node}"),
            Event::Transfer(to) => format!("transfer {node} {to}"),
            Event::ChangeMembers(set) => {
                let set: Vec<String> = voters(*set).map(|id| id.to_string()).collect();
                format!("members {node} voters={}", set.join(","))
            }
            Event::DiskWaits => {
                let election_timeout = self.world.hosts[node].config.election_timeout;
                format!("disk-waiting {node} {}ms", election_timeout.as_millis())
            }
            Event::TakeSnapshot => format!("snapshot {node}"),
            Event::Compact => format!("compact {node}"),
            Event::ReadChunk => format!("read-piece {node}"),
            Event::StoreChunk => format!("store {node}"),
            Event::Load => format!("load {node}"),
        };
        self.carry_out(command);
    }

    /// The arguments that name a packet in flight.
    fn place(&self, packet: &Packet) -> String {
        let (link, count) = ((packet[0].from, packet[0].to), packet.len());
        let on_link = self.world.network.iter().filter(|it| (it.from, it.to) == link);
        let on_link: Vec<Message> = on_link.cloned().collect();
        let place = on_link.windows(count).position(|it| self.print(it) == self.print(packet));
        let place = place.expect("the packet was sent") + 1;
        format!("{}->{} at={place} count={count}", link.0, link.1)
    }

    fn print(&self, packet: &[Message]) -> u128 {
        fingerprint::of_packet(packet, &self.ignored)
    }
}
