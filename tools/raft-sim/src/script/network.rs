//! The commands about messages and links.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{
    AppendReply, Body, Boot, Incarnation, Index, LogId, LogTime, Message, ReadQuestion, Round, Term,
};

use super::commands::{Arguments, World, command_entry, log_id, number};
use super::host::{Stored, batch_of, member};
use super::show;

impl World {
    /// `deliver 1->2 [at=2] [count=1]`: delivers messages from node 1 to node 2. `drop` loses and
    /// `double` duplicates them instead. `deliver 2` delivers all messages to node 2, and `deliver
    /// 2 turn=one` does so in one turn.
    pub(super) fn network(&mut self, name: &str, arguments: &Arguments<'_>) {
        for word in &arguments.plain {
            let (from, to) = match word.split_once("->") {
                Some((from, to)) => (Some(member(number(from))), member(number(to))),
                None => (None, member(number(word))),
            };
            let matching = |message: &Message| {
                message.to == to && from.is_none_or(|from| message.from == from)
            };
            let total = self.network.iter().filter(|message| matching(message)).count();
            let at: usize = arguments.number("at", 1) - 1;
            let count = arguments.number("count", usize::MAX).min(total.saturating_sub(at));
            for done in 0..count {
                let mut places = self.network.iter().enumerate();
                // The next message moves to the place of one that was delivered or lost.
                let at = if name == "double" { at + done } else { at };
                let place = places.by_ref().filter(|(_, message)| matching(message)).nth(at);
                let Some((place, _)) = place else { break };
                match name {
                    "deliver" => {
                        let message = self.network.remove(place);
                        let together = arguments.named.contains_key("turn");
                        self.deliver(message, !(together && done + 1 < count));
                    }
                    "drop" => {
                        let message = self.network.remove(place);
                        self.print(&format!("lost {}", show::message(&message)));
                    }
                    _ => {
                        let message = self.network[place].clone();
                        self.network.push(message);
                    }
                }
            }
        }
    }

    /// Delivers a message that no node of the script would send by itself.
    pub(super) fn send(&mut self, arguments: &Arguments<'_>) {
        let (from, to) = arguments.plain[0].split_once("->").expect("from->to");
        let (from, mut to) = (member(number(from)), member(number(to)));
        if let Some(incarnation) = arguments.named.get("incarnation") {
            to.incarnation = Incarnation(number(incarnation));
        }
        let term = Term(arguments.number("term", 1));
        let id = |name: &str| arguments.named.get(name).map_or(LogId::ORIGIN, |text| log_id(text));
        let body = match arguments.plain[1] {
            "vote" => Body::Vote { last: id("last"), transfer: false },
            "vote-reply" => Body::VoteReply { granted: true },
            "refusal" => Body::VoteReply { granted: false },
            "pre-vote-reply" => {
                let candidate_term = Term(arguments.number("for", 0));
                Body::PreVoteReply { candidate_term, granted: true }
            }
            "accepted" => Body::AppendReply(AppendReply::Accepted {
                matched: Index(arguments.number("matched", 0)),
                durable: Index(arguments.number("durable", 0)),
            }),
            "heartbeat-reply" => Body::HeartbeatReply {
                round: Round(arguments.number("round", 0)),
                matched: Index::ZERO,
                durable: Index::ZERO,
                pledge: Duration::ZERO,
            },
            "timeout-now" => Body::TimeoutNow,
            "read-index-reply" => {
                let boot = Boot(arguments.number("boot", 1));
                let question = ReadQuestion { boot, number: arguments.number("number", 1) };
                let index = Index(arguments.number("index", 0));
                Body::ReadIndexReply { question, confirmed: Some((index, LogTime(0))) }
            }
            // A chunk of the sender's newest snapshot.
            "piece" => {
                let snapshot = &self.hosts[&from.id.number()].disk.snapshots[0];
                let (at, bytes) = (arguments.number("at", 0), arguments.number("bytes", 0));
                Body::Piece(snapshot.chunk(at, bytes))
            }
            "append" => {
                let prev = id("prev");
                let terms = arguments.named.get("terms").copied().unwrap_or_default();
                let entries: Vec<Stored> = terms
                    .split(',')
                    .filter(|term| !term.is_empty())
                    .zip(prev.index.0 + 1..)
                    .map(|(term, index)| LogId::new(Term(number(term)), Index(index)))
                    .map(command_entry)
                    .collect();
                let batch = (!entries.is_empty()).then(|| batch_of(&entries));
                let commit = Index(arguments.number("commit", 0));
                Body::Append(raft_model::Append { prev, commit, batch })
            }
            other => panic!("{other:?} isn't a message"),
        };
        self.deliver(Message { from, to, term, body }, true);
    }

    /// Delivers a message. The outputs are carried out at the end of the node's turn.
    pub(super) fn deliver(&mut self, message: Message, turn_ends: bool) {
        let link = (message.from.id.number(), message.to.id.number());
        let running = self.hosts.get(&link.1).is_some_and(|host| host.raft.is_some());
        if self.cut.contains(&link) || !running {
            return;
        }
        self.print(&show::message(&message));
        self.host(link.1).handle(Input::Message(message));
        if turn_ends {
            self.drain(link.1);
        }
    }

    /// `cut 1-2 1->3`: breaks links, in both directions or in one. `cut 1` breaks all links of node
    /// 1. `heal` repairs links in the same way.
    pub(super) fn links(&mut self, name: &str, arguments: &Arguments<'_>) {
        let all: Vec<u16> = self.hosts.keys().copied().collect();
        let mut links = Vec::new();
        for word in &arguments.plain {
            if let Some((from, to)) = word.split_once("->") {
                links.push((number(from), number(to)));
            } else if let Some((one, other)) = word.split_once('-') {
                links.extend([(number(one), number(other)), (number(other), number(one))]);
            } else {
                let one = number(word);
                links.extend(all.iter().flat_map(|other| [(one, *other), (*other, one)]));
            }
        }
        for link in links {
            if name == "cut" {
                self.cut.insert(link);
                self.network
                    .retain(|message| (message.from.id.number(), message.to.id.number()) != link);
            } else {
                self.cut.remove(&link);
            }
        }
    }

    pub(super) fn show_network(&mut self) {
        let lines: Vec<String> = self.network.iter().map(show::message).collect();
        lines.iter().for_each(|line| self.print(line));
    }
}
