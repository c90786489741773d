//! The script commands that act on messages and links. A *link* is one direction between two nodes.
//! `ScriptRunner::network` holds the messages in flight, which only a command delivers.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{
    AppendEntriesReply, Boot, Incarnation, Index, LogId, LogTime, Message, MessageBody,
    ReadIndexId, Round, Term,
};

use super::commands::{CommandArgs, ScriptRunner, command_entry, parse_log_id, parse_number};
use super::display;
use super::host::{StoredEntry, build_batch, member};

impl ScriptRunner {
    /// `deliver 1->2 [at=2] [count=1]`: delivers messages from node 1 to node 2, starting at the
    /// one-based position `at`. `drop` discards the messages instead, and `double` duplicates them.
    /// `deliver 2` delivers all messages to node 2, and `deliver 2 turn=one` does so in one event
    /// loop iteration.
    pub(super) fn process_messages(&mut self, command: &str, args: &CommandArgs<'_>) {
        for arg in &args.positional {
            let (from, to) = match arg.split_once("->") {
                Some((from, to)) => (Some(member(parse_number(from))), member(parse_number(to))),
                None => (None, member(parse_number(arg))),
            };
            let is_match = |message: &Message| {
                message.to == to && from.is_none_or(|from| message.from == from)
            };
            let match_count = self.network.iter().filter(|message| is_match(message)).count();
            let skip: usize = args.number_or("at", 1) - 1;
            let count = args.number_or("count", usize::MAX).min(match_count.saturating_sub(skip));
            for processed in 0..count {
                let mut messages = self.network.iter().enumerate();
                // Delivering or dropping a message shifts the next one into its position.
                let skip = if command == "double" { skip + processed } else { skip };
                let position = messages.by_ref().filter(|(_, message)| is_match(message)).nth(skip);
                let Some((position, _)) = position else { break };
                match command {
                    "deliver" => {
                        let message = self.network.remove(position);
                        let is_batched = args.named.contains_key("turn");
                        self.deliver(message, !(is_batched && processed + 1 < count));
                    }
                    "drop" => {
                        let message = self.network.remove(position);
                        self.print(&format!("lost {}", display::format_message(&message)));
                    }
                    _ => {
                        let message = self.network[position].clone();
                        self.network.push(message);
                    }
                }
            }
        }
    }

    /// `send 1->2 KIND [field=value ...]`: delivers a message that no node of the script would send
    /// by itself.
    pub(super) fn inject_message(&mut self, args: &CommandArgs<'_>) {
        let (from, to) = args.positional[0].split_once("->").expect("from->to");
        let (from, mut to) = (member(parse_number(from)), member(parse_number(to)));
        if let Some(incarnation) = args.named.get("incarnation") {
            to.incarnation = Incarnation(parse_number(incarnation));
        }
        let term = Term(args.number_or("term", 1));
        let log_id_arg =
            |name: &str| args.named.get(name).map_or(LogId::ORIGIN, |text| parse_log_id(text));
        let body = match args.positional[1] {
            "vote" => MessageBody::Vote { last: log_id_arg("last"), transfer: false },
            "vote-reply" => MessageBody::VoteReply { granted: true },
            "refusal" => MessageBody::VoteReply { granted: false },
            "pre-vote-reply" => {
                let candidate_term = Term(args.number_or("for", 0));
                MessageBody::PreVoteReply { candidate_term, granted: true }
            }
            "accepted" => MessageBody::AppendReply(AppendEntriesReply::Accepted {
                matched: Index(args.number_or("matched", 0)),
                durable: Index(args.number_or("durable", 0)),
            }),
            "heartbeat-reply" => MessageBody::HeartbeatReply {
                round: Round(args.number_or("round", 0)),
                matched: Index::ZERO,
                durable: Index::ZERO,
                pledge: Duration::ZERO,
            },
            "timeout-now" => MessageBody::TimeoutNow,
            "read-index-reply" => {
                let boot = Boot(args.number_or("boot", 1));
                let read_id = ReadIndexId { boot, number: args.number_or("number", 1) };
                let index = Index(args.number_or("index", 0));
                MessageBody::ReadIndexReply {
                    question: read_id,
                    confirmed: Some((index, LogTime(0))),
                }
            }
            // A chunk of the sender's newest snapshot.
            "piece" => {
                let snapshot = &self.hosts[&from.id.number()].disk.snapshots[0];
                let (offset, bytes) = (args.number_or("at", 0), args.number_or("bytes", 0));
                MessageBody::Piece(snapshot.chunk(offset, bytes))
            }
            "append" => {
                let prev = log_id_arg("prev");
                let terms = args.named.get("terms").copied().unwrap_or_default();
                let entries: Vec<StoredEntry> = terms
                    .split(',')
                    .filter(|term| !term.is_empty())
                    .zip(prev.index.0 + 1..)
                    .map(|(term, index)| LogId::new(Term(parse_number(term)), Index(index)))
                    .map(command_entry)
                    .collect();
                let batch = (!entries.is_empty()).then(|| build_batch(&entries));
                let commit = Index(args.number_or("commit", 0));
                MessageBody::Append(raft_model::AppendEntries { prev, commit, batch })
            }
            unknown => panic!("{unknown:?} isn't a message"),
        };
        self.deliver(Message { from, to, term, body }, true);
    }

    /// Delivers a message. The node's outputs are processed only if `ends_iteration` is set.
    pub(super) fn deliver(&mut self, message: Message, ends_iteration: bool) {
        let link = (message.from.id.number(), message.to.id.number());
        let is_running = self.hosts.get(&link.1).is_some_and(|host| host.raft.is_some());
        if self.cut_links.contains(&link) || !is_running {
            return;
        }
        self.print(&display::format_message(&message));
        self.host_mut(link.1).handle(Input::Message(message));
        if ends_iteration {
            self.drain_outputs(link.1);
        }
    }

    /// `cut 1-2 1->3`: breaks links, in both directions or in one. `cut 1` breaks all links of node
    /// 1. `heal` repairs links in the same way.
    pub(super) fn change_links(&mut self, command: &str, args: &CommandArgs<'_>) {
        let node_ids: Vec<u16> = self.hosts.keys().copied().collect();
        let mut links = Vec::new();
        for arg in &args.positional {
            if let Some((from, to)) = arg.split_once("->") {
                links.push((parse_number(from), parse_number(to)));
            } else if let Some((node, peer)) = arg.split_once('-') {
                links.extend([
                    (parse_number(node), parse_number(peer)),
                    (parse_number(peer), parse_number(node)),
                ]);
            } else {
                let node = parse_number(arg);
                links.extend(node_ids.iter().flat_map(|peer| [(node, *peer), (*peer, node)]));
            }
        }
        for link in links {
            if command == "cut" {
                self.cut_links.insert(link);
                self.network
                    .retain(|message| (message.from.id.number(), message.to.id.number()) != link);
            } else {
                self.cut_links.remove(&link);
            }
        }
    }

    pub(super) fn print_network(&mut self) {
        let lines: Vec<String> = self.network.iter().map(display::format_message).collect();
        lines.iter().for_each(|line| self.print(line));
    }
}
