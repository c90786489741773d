//! Parses and executes the commands of scripts, which drive a cluster of Raft state machines step
//! by step.
//!
//! A script is a sequence of commands. Each is followed by `----`, the command's output, and an
//! empty line. Lines that start with `#` are comments. After a command has given inputs to a node,
//! all outputs of that node are processed and printed. Disks, clocks and the network advance only
//! through commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use raft_consensus::{Input, RequestToken};
use raft_model::events::RoleChangeReason;
use raft_model::{
    Boot, Configuration, EntryHeader, EntryKind, HardState, Incarnation, Index, LogId, LogTime,
    Member, MemberInfo, MemberRole, Message, NodeId, Term,
};

use super::display;
use super::host::{
    ScriptDisk, ScriptHost, StoredEntry, bootstrapped_disk, member, member_info, test_config,
    voters,
};
use super::recovery::try_recover;

/// Runs a script and returns it with the output of its commands.
pub fn run(text: &str) -> String {
    let mut runner = ScriptRunner::default();
    let mut result = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            writeln!(result, "{line}").expect("writing to a String can't fail");
            continue;
        }
        // Skip the output that the script already contains for this command.
        while lines.next_if(|next| !next.is_empty()).is_some() {}
        let output = runner.execute(line);
        let output = if output.is_empty() { "ok\n".to_owned() } else { output };
        write!(result, "{line}\n----\n{output}").expect("writing to a String can't fail");
    }
    result
}

/// Executes script commands. It holds the nodes and the messages in flight between them.
#[derive(Default)]
pub struct ScriptRunner {
    pub hosts: BTreeMap<u16, ScriptHost>,
    /// Messages in flight, in order for each pair of nodes.
    pub network: Vec<Message>,
    /// The (sender, receiver) pairs of node ids between which all messages are dropped.
    pub cut_links: BTreeSet<(u16, u16)>,
    last_token: u64,
    output: String,
    is_quiet: bool,
}

/// The arguments of a command: named (`name=value`) and positional.
pub(super) struct CommandArgs<'a> {
    pub(super) positional: Vec<&'a str>,
    pub(super) named: BTreeMap<&'a str, &'a str>,
}

impl<'a> CommandArgs<'a> {
    fn new(tokens: &[&'a str]) -> CommandArgs<'a> {
        let named = tokens.iter().filter_map(|arg| arg.split_once('=')).collect();
        let positional = tokens.iter().filter(|arg| !arg.contains('=')).copied().collect();
        CommandArgs { positional, named }
    }

    pub(super) fn number_or<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.named.get(name).map_or(default, |value| parse_number(value))
    }

    fn duration_or(&self, name: &str, default: Duration) -> Duration {
        self.named.get(name).map_or(default, |value| parse_duration(value))
    }

    fn node_id(&self) -> u16 {
        parse_number(self.positional[0])
    }

    fn node_ids(&self) -> Vec<u16> {
        self.positional.iter().map(|arg| parse_number(arg)).collect()
    }
}

pub(super) fn parse_number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text:?} isn't a number"))
}

fn parse_duration(text: &str) -> Duration {
    Duration::from_millis(parse_number(text.strip_suffix("ms").expect("a time in ms")))
}

/// Parses `index@term`.
pub(super) fn parse_log_id(text: &str) -> LogId {
    let (index, term) = text.split_once('@').expect("index@term");
    LogId::new(Term(parse_number(term)), Index(parse_number(index)))
}

impl ScriptRunner {
    /// Executes a command and returns its output.
    pub fn execute(&mut self, line: &str) -> String {
        let mut tokens: Vec<&str> = line.split_whitespace().collect();
        self.is_quiet = tokens[0] == "quietly";
        if self.is_quiet {
            tokens.remove(0);
        }
        let name = tokens.remove(0);
        let args = CommandArgs::new(&tokens);
        match name {
            "cluster" => self.create_cluster(&args),
            "node" => self.create_node(&args),
            "start" => self.restart(&args),
            "crash" => self.crash(&args),
            "campaign" => self
                .for_each_listed_node(&args, |runner, id| runner.handle_input(id, Input::Campaign)),
            "timeout" => self.for_each_listed_node(&args, |runner, id| {
                runner.with_host(id, ScriptHost::time_out)
            }),
            "tick" => self.tick(&args),
            "wait" => self
                .for_each_listed_node(&args, |runner, id| runner.host_mut(id).skip_to_deadline()),
            "propose" => self.propose(&args),
            "read" => self.read(&args),
            "transfer" => self.transfer_leadership(&args),
            "seat" => self.fill_vacancy(&args),
            "members" => self.change_membership(&args),
            "disk-waiting" => {
                let wait_time = parse_duration(args.positional[1]);
                self.handle_input(args.node_id(), Input::DiskWaiting(wait_time));
            }
            "connect" | "disconnect" => self.change_connection(name, &args),
            "port-closed" => {
                let peer = member(parse_number(args.positional[1]));
                self.with_host(args.node_id(), |host| host.handle_port_closed(peer));
            }
            "in-doubt" => {
                let peer = member(parse_number(args.positional[1]));
                self.with_host(args.node_id(), |host| host.reset_progress(peer));
            }
            "persist" => self.persist(&args),
            "persist-votes" => self.for_each_listed_node(&args, |script_runner, id| {
                script_runner.with_host(id, ScriptHost::persist_hard_state)
            }),
            "read-log" => self.with_host(args.node_id(), ScriptHost::read_log),
            "deliver" | "drop" | "double" => self.process_messages(name, &args),
            "send" => self.inject_message(&args),
            "cut" | "heal" => self.change_links(name, &args),
            "network" => self.print_network(),
            "stabilize" => self.stabilize(&args),
            "recover" => self.recover(&args),
            "status" => self.print_nodes(&args, |host| match &host.raft {
                Some(raft) => display::format_status(&raft.status()),
                None => "down".to_owned(),
            }),
            "log-time" => self.print_nodes(&args, |host| {
                format!("{:?}", Duration::from_nanos(host.raft().log_time().0))
            }),
            "change" => self.print_nodes(&args, |host| {
                display::format_membership_change(&host.raft().status())
            }),
            "log" => self.print_nodes(&args, display::format_log),
            "snapshots" => self.print_nodes(&args, display::format_snapshots),
            "snapshot" => self.for_each_listed_node(&args, ScriptRunner::take_snapshot),
            "compact" => {
                let to = args.named.get("to").map(|to| Index(parse_number(to)));
                self.with_host(args.node_id(), |host| host.compact(to));
            }
            "read-piece" => self.with_host(args.node_id(), |host| host.read_chunk(false)),
            "lose-piece" => self.with_host(args.node_id(), |host| host.read_chunk(true)),
            "store" => self.with_host(args.node_id(), ScriptHost::store_chunk),
            "load" => {
                let corrupt_offset =
                    args.named.get("bad").map(|corrupt_offset| parse_number(corrupt_offset));
                self.with_host(args.node_id(), |host| host.load_snapshot(corrupt_offset));
            }
            unknown => panic!("{unknown:?} isn't a command"),
        }
        let output = std::mem::take(&mut self.output);
        if self.is_quiet { String::new() } else { output }
    }

    pub(super) fn print(&mut self, line: &str) {
        writeln!(self.output, "{line}").expect("writing to a String can't fail");
    }

    /// `cluster 3 [vacant=N] [learner=N] [spare=2] [option=value ...]`: starts a new cluster. Nodes
    /// 1 to 3 hold the bootstrap entry, and the spare nodes 4 and 5 start with empty disks. The
    /// `vacant` node is listed in the configuration, but hasn't joined yet.
    fn create_cluster(&mut self, args: &CommandArgs<'_>) {
        *self = ScriptRunner::default();
        let node_count: u16 = args.node_id();
        // Node ids start at 1, so the default of 0 selects no node.
        let vacant_id = args.number_or("vacant", 0);
        let learner_id = args.number_or("learner", 0);
        let members = (1..=node_count).map(|id| {
            let role = if id == learner_id { MemberRole::Learner } else { MemberRole::Voter };
            let member = member_info(id, role);
            if id == vacant_id { MemberInfo { incarnation: None, ..member } } else { member }
        });
        let configuration = Configuration::new(members.collect());
        for id in 1..=node_count {
            self.add_host(id, bootstrapped_disk(&configuration), args);
            self.start(id);
        }
        for id in node_count + 1..=node_count + args.number_or("spare", 0) {
            self.add_host(id, ScriptDisk::default(), args);
            self.start(id);
        }
    }

    /// `node 2 terms=1,1,2 [term=3] [voters=5] [base=3@1] [option=value ...]`: adds a node. Its log
    /// holds entries of these terms, after the bootstrap entry or after a snapshot that ends at
    /// `base`. `2x5` stands for five entries of term 2.
    fn create_node(&mut self, args: &CommandArgs<'_>) {
        let id = args.node_id();
        let configuration = voters(args.number_or("voters", 3));
        self.add_host(id, bootstrapped_disk(&configuration), args);
        let disk = &mut self.host_mut(id).disk;
        if let Some(base) = args.named.get("base") {
            disk.reset_to_snapshot(parse_log_id(base), configuration);
        }
        let terms = args.named.get("terms").copied().unwrap_or_default();
        for run in terms.split(',').filter(|run| !run.is_empty()) {
            let (term, count) = run.split_once('x').unwrap_or((run, "1"));
            for _ in 0..parse_number(count) {
                let log_id = LogId::new(Term(parse_number(term)), disk.last_id().index.next());
                disk.entries.push(command_entry(log_id));
            }
        }
        let term = Term(args.number_or("term", disk.last_id().term.0));
        disk.hard_state = HardState { term, vote: None, ..HardState::default() };
        self.start(id);
    }

    fn add_host(&mut self, id: u16, disk: ScriptDisk, args: &CommandArgs<'_>) {
        let mut config = test_config(member(id));
        let is_enabled = |name| args.named.get(name).is_none_or(|value| *value == "on");
        config.pre_vote = is_enabled("pre-vote");
        config.check_quorum = is_enabled("check-quorum");
        config.lease_reads = args.named.get("leases") == Some(&"on");
        config.election_timeout = args.duration_or("election", config.election_timeout);
        config.max_inflight_bytes = args.number_or("inflight", config.max_inflight_bytes);
        config.max_inflight_messages = args.number_or("messages", config.max_inflight_messages);
        config.max_batch_bytes = args.number_or("batch", config.max_batch_bytes);
        config.max_unpersisted_bytes = args.number_or("unpersisted", config.max_unpersisted_bytes);
        config.max_cache_bytes = args.number_or("recent", config.max_cache_bytes);
        config.max_pending_reads = args.number_or("reads", config.max_pending_reads);
        config.keep_entries = args.number_or("keep", config.keep_entries);
        self.hosts.insert(id, ScriptHost::new(config, disk));
    }

    fn start(&mut self, id: u16) {
        self.host_mut(id).start_with_default_seed();
        self.drain_outputs(id);
    }

    /// `start 2 [leases=off]`: restarts a node, optionally with different settings.
    fn restart(&mut self, args: &CommandArgs<'_>) {
        for id in args.node_ids() {
            let config = &mut self.host_mut(id).config;
            config.lease_reads &= args.named.get("leases") != Some(&"off");
            self.start(id);
        }
    }

    /// `crash 2 [survived=1] [then=vote] [part=100] [late=on]`: crashes a node. All pending writes
    /// but the first `survived` are lost. With `then=vote`, the term and vote of the next write
    /// survive too. A partly received snapshot is truncated to `part` bytes. With `late=on`,
    /// messages in flight to the node may arrive after its restart.
    fn crash(&mut self, args: &CommandArgs<'_>) {
        let id = args.node_id();
        let host = self.host_mut(id);
        host.crash(args.number_or("survived", 0), args.named.contains_key("then"));
        if let Some(partial) = &mut host.disk.partial_snapshot {
            partial.bytes.truncate(args.number_or("part", usize::MAX));
        }
        if !args.named.contains_key("late") {
            self.network.retain(|message| message.to != member(id));
        }
    }

    pub(super) fn host_mut(&mut self, id: u16) -> &mut ScriptHost {
        self.hosts.get_mut(&id).expect("the node exists")
    }

    /// Returns the nodes that a command lists, or all nodes if it lists none.
    fn selected_node_ids(&self, args: &CommandArgs<'_>) -> Vec<u16> {
        if args.positional.is_empty() {
            self.hosts.keys().copied().collect()
        } else {
            args.node_ids()
        }
    }

    fn for_each_listed_node(
        &mut self,
        args: &CommandArgs<'_>,
        action: impl Fn(&mut ScriptRunner, u16),
    ) {
        for id in args.node_ids() {
            action(self, id);
        }
    }

    fn with_host(&mut self, id: u16, action: impl Fn(&mut ScriptHost)) {
        action(self.host_mut(id));
        self.drain_outputs(id);
    }

    fn handle_input(&mut self, id: u16, input: Input) {
        self.host_mut(id).handle(input);
        self.drain_outputs(id);
    }

    /// `snapshot 1`: node 1 takes a snapshot of its applied state.
    fn take_snapshot(&mut self, id: u16) {
        let new_snapshot = self.host_mut(id).take_snapshot();
        match new_snapshot {
            Some(snapshot) => {
                let (index, configuration) = &self.hosts[&id].disk.snapshots[0].configuration;
                let members = display::format_configuration(configuration);
                self.print(&format!(
                    "  {id}: snapshot {snapshot}, configuration {index}: {members}"
                ));
            }
            None => self.print(&format!("  {id}: nothing to take a snapshot of")),
        }
        self.drain_outputs(id);
    }

    /// `tick 1 150ms`: advances the clock of node 1 by this time.
    fn tick(&mut self, args: &CommandArgs<'_>) {
        let (duration, node_args) = args.positional.split_last().expect("a time");
        for id in node_args.iter().map(|arg| parse_number(arg)) {
            self.with_host(id, |host| host.advance(parse_duration(duration)));
        }
    }

    /// `propose 1 a b [bytes=100] [count=5]`: appends these entries as one run.
    fn propose(&mut self, args: &CommandArgs<'_>) {
        let id = args.node_id();
        let min_len: usize = args.number_or("bytes", 0);
        let mut commands = Vec::new();
        for arg in &args.positional[1..] {
            for suffix in 0..args.number_or("count", 1) {
                let name = if suffix == 0 { (*arg).to_owned() } else { format!("{arg}{suffix}") };
                let mut payload = name.into_bytes();
                payload.resize(payload.len().max(min_len), b'.');
                commands.push(payload);
            }
        }
        for result in self.host_mut(id).append_run(commands) {
            let token = self.allocate_token();
            let line = match result {
                Ok(header) => display::format_new_entry(Some(token), header),
                Err(reason) => display::format_rejection(token, reason),
            };
            self.print(&format!("  {id}: {line}"));
        }
        self.drain_outputs(id);
    }

    fn allocate_token(&mut self) -> RequestToken {
        self.last_token += 1;
        RequestToken(self.last_token)
    }

    /// `read 1 [count=3]`: a client reads from node 1. `read 1 lease` allows a lease read.
    fn read(&mut self, args: &CommandArgs<'_>) {
        for _ in 0..args.number_or("count", 1) {
            let token = self.allocate_token();
            let allow_lease = args.positional.contains(&"lease");
            self.host_mut(args.node_id()).handle(Input::Read { token, allow_lease });
        }
        self.drain_outputs(args.node_id());
    }

    /// `transfer 1 [3]`: asks node 1 to transfer leadership to node 3, or to any node if none is
    /// given.
    fn transfer_leadership(&mut self, args: &CommandArgs<'_>) {
        let to = args.positional.get(1).map(|arg| NodeId::new(parse_number(arg)).expect("not 0"));
        let token = self.allocate_token();
        self.handle_input(
            args.node_id(),
            Input::TransferLeadership { token, to, reason: RoleChangeReason::ClientRequest },
        );
    }

    /// `seat 1 3`: node 1 fills the vacancy reserved for node 3 in the configuration.
    fn fill_vacancy(&mut self, args: &CommandArgs<'_>) {
        let joiner = parse_number(args.positional[1]);
        let incarnation = Incarnation(args.number_or("incarnation", u128::from(joiner)));
        let joiner = Member { incarnation, ..member(joiner) };
        let token = self.allocate_token();
        let address = format!("host{joiner}:3111");
        self.handle_input(args.node_id(), Input::FillVacancy { token, member: joiner, address });
    }

    /// `members 1 voters=1,2,4 [learners=5] [expect=7] [life=3:13] [address=4:host4:9]`: requests a
    /// membership change from node 1. `life` sets a node's incarnation. `expect` defaults to the
    /// index of the current configuration.
    fn change_membership(&mut self, args: &CommandArgs<'_>) {
        let id = args.node_id();
        let option = |name| args.named.get(name).copied().unwrap_or_default();
        let ids = |name| option(name).split(',').filter(|arg| !arg.is_empty()).map(parse_number);
        let voters = ids("voters").map(|id| member_info(id, MemberRole::Voter));
        let learners = ids("learners").map(|id| member_info(id, MemberRole::Learner));
        let mut members: Vec<MemberInfo> = voters.chain(learners).collect();
        for member in &mut members {
            let id = member.id.number();
            let member_option = |name| {
                option(name).split_once(':').filter(|(target, _)| parse_number::<u16>(target) == id)
            };
            if let Some((_, incarnation)) = member_option("life") {
                member.incarnation = Some(Incarnation(parse_number(incarnation)));
            }
            if let Some((_, address)) = member_option("address") {
                member.address = address.to_owned();
            }
        }
        let expected_index = self.hosts[&id].raft().status().configuration.0;
        let expected_index = Index(args.number_or("expect", expected_index.0));
        let token = self.allocate_token();
        self.handle_input(
            id,
            Input::ChangeMembership { token, expected_index, members, author: None },
        );
    }

    /// `connect 1 2 [boot=7]`: node 1 has a new connection to node 2, which reports this boot
    /// count. `disconnect 1 2`: node 1 has lost that connection.
    fn change_connection(&mut self, name: &str, args: &CommandArgs<'_>) {
        let peer = member(parse_number(args.positional[1]));
        let boot = Boot(args.number_or("boot", self.hosts[&peer.id.number()].disk.boot.0));
        let input = match name {
            "connect" => Input::Connected { peer, boot: boot.max(Boot(1)) },
            _ => Input::Disconnected(peer),
        };
        self.handle_input(args.node_id(), input);
    }

    /// `persist 1 [count=1]`: completes pending writes of node 1.
    fn persist(&mut self, args: &CommandArgs<'_>) {
        for id in args.node_ids() {
            self.with_host(id, |host| host.persist(args.number_or("count", usize::MAX)));
        }
    }

    /// `stabilize [nodes] [files=off]`: delivers messages between these nodes and completes their
    /// writes, reads and snapshot work, until nothing is left to do. `files=off` leaves the
    /// snapshot work pending.
    fn stabilize(&mut self, args: &CommandArgs<'_>) {
        let runs_file_work = args.named.get("files") != Some(&"off");
        let node_ids = self.selected_node_ids(args);
        for _ in 0..1000 {
            let mut made_progress = false;
            for id in node_ids.clone() {
                let is_deliverable = |message: &Message| {
                    message.to == member(id) && node_ids.contains(&message.from.id.number())
                };
                while let Some(position) = self.network.iter().position(is_deliverable) {
                    let message = self.network.remove(position);
                    self.deliver(message, true);
                    made_progress = true;
                }
                let host = self.host_mut(id);
                let has_file_work = runs_file_work && host.file_work.has_work();
                let is_idle = host.pending_writes.is_empty()
                    && host.pending_reads.is_empty()
                    && !has_file_work;
                if host.raft.is_some() && !is_idle {
                    if !host.pending_writes.is_empty() {
                        host.persist(usize::MAX);
                    }
                    host.read_log();
                    if has_file_work {
                        host.complete_file_work();
                    }
                    self.drain_outputs(id);
                    made_progress = true;
                }
            }
            if !made_progress {
                return;
            }
        }
        self.print("it never ends");
    }

    /// `recover [down=2] [lost=on]`: crashes node 2 and runs the other nodes without faults. With
    /// `lost=on`, the messages sent by the crashed node are dropped. Prints whether the cluster
    /// then has a leader and commits.
    fn recover(&mut self, args: &CommandArgs<'_>) {
        let down_id = args.number_or("down", 0);
        let (ids, mut hosts): (Vec<u16>, Vec<ScriptHost>) =
            std::mem::take(&mut self.hosts).into_iter().unzip();
        if let Some(position) = ids.iter().position(|id| *id == down_id) {
            hosts[position].crash(0, false);
        }
        if args.named.contains_key("lost") {
            self.network.retain(|message| message.from != member(down_id));
        }
        let has_recovered = try_recover(&mut hosts, &mut self.network);
        self.hosts = ids.into_iter().zip(hosts).collect();
        self.print(if has_recovered { "  the cluster recovers" } else { "  IT NEVER RECOVERS" });
    }

    fn print_nodes(&mut self, args: &CommandArgs<'_>, format_host: impl Fn(&ScriptHost) -> String) {
        for id in self.selected_node_ids(args) {
            let text = format!("{id}: {}", format_host(&self.hosts[&id]));
            self.print(&text);
        }
    }

    /// Processes and prints a node's outputs, and puts the messages that it sent on the network.
    pub(super) fn drain_outputs(&mut self, id: u16) {
        let mut lines = Vec::new();
        let host = self.host_mut(id);
        host.drain_outputs(|host, output| lines.extend(display::format_output(host, output)));
        let sent: Vec<Message> = host.outbox.drain(..).collect();
        for line in lines {
            self.print(&format!("  {id}: {line}"));
        }
        let link = |message: &Message| (message.from.id.number(), message.to.id.number());
        self.network
            .extend(sent.into_iter().filter(|message| !self.cut_links.contains(&link(message))));
    }
}

pub(super) fn command_entry(id: LogId) -> StoredEntry {
    let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) };
    StoredEntry { header, payload: format!("{id}").into_bytes() }
}
