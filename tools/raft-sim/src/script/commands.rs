//! The commands of the scripts.
//!
//! A script is a sequence of commands. Each is followed by `----`, what the command printed, and an
//! empty line. Lines that begin with `#` are comments. After each command that gives a node inputs,
//! all its outputs are carried out and printed. Disks, clocks and the network only advance by
//! commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use raft_consensus::{Input, Token};
use raft_model::{
    Boot, Configuration, EntryHeader, EntryKind, HardState, Incarnation, Index, LogId, LogTime,
    Member, MemberInfo, MemberRole, Message, NodeId, Term,
};

use super::host::{Disk, Host, Stored, bootstrapped, config, member, member_info, voters};
use super::recovery::recovers;
use super::show;

/// Runs a script and returns it with the output of its commands.
pub fn run(text: &str) -> String {
    let mut world = World::default();
    let mut result = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            writeln!(result, "{line}").expect("into a string");
            continue;
        }
        while lines.next_if(|next| !next.is_empty()).is_some() {}
        let printed = world.command(line);
        let printed = if printed.is_empty() { "ok\n".to_owned() } else { printed };
        write!(result, "{line}\n----\n{printed}").expect("into a string");
    }
    result
}

/// The nodes of a script, and what is under way between them.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) hosts: BTreeMap<u16, Host>,
    /// Messages in flight, in order for each pair of nodes.
    pub(crate) network: Vec<Message>,
    /// Links that lose all messages.
    pub(crate) cut: BTreeSet<(u16, u16)>,
    next_token: u64,
    printed: String,
    quiet: bool,
}

/// The arguments of a command: those of the form `name=value`, and the others in order.
pub(super) struct Arguments<'a> {
    pub(super) plain: Vec<&'a str>,
    pub(super) named: BTreeMap<&'a str, &'a str>,
}

impl<'a> Arguments<'a> {
    fn new(words: &[&'a str]) -> Arguments<'a> {
        let named = words.iter().filter_map(|word| word.split_once('=')).collect();
        let plain = words.iter().filter(|word| !word.contains('=')).copied().collect();
        Arguments { plain, named }
    }

    pub(super) fn number<T: std::str::FromStr>(&self, name: &str, default: T) -> T {
        self.named.get(name).map_or(default, |value| number(value))
    }

    fn time(&self, name: &str, default: Duration) -> Duration {
        self.named.get(name).map_or(default, |value| duration(value))
    }

    fn node(&self) -> u16 {
        number(self.plain[0])
    }

    fn nodes(&self) -> Vec<u16> {
        self.plain.iter().map(|word| number(word)).collect()
    }
}

pub(super) fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text:?} isn't a number"))
}

fn duration(text: &str) -> Duration {
    Duration::from_millis(number(text.strip_suffix("ms").expect("a time in ms")))
}

/// Parses `index@term`.
pub(super) fn log_id(text: &str) -> LogId {
    let (index, term) = text.split_once('@').expect("index@term");
    LogId::new(Term(number(term)), Index(number(index)))
}

impl World {
    /// Carries out a command and returns what it prints.
    pub(crate) fn command(&mut self, line: &str) -> String {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        self.quiet = words[0] == "quietly";
        if self.quiet {
            words.remove(0);
        }
        let name = words.remove(0);
        let arguments = Arguments::new(&words);
        match name {
            "cluster" => self.cluster(&arguments),
            "node" => self.node(&arguments),
            "start" => self.start_again(&arguments),
            "crash" => self.crash(&arguments),
            "campaign" => self.each(&arguments, |world, id| world.input(id, Input::Campaign)),
            "timeout" => self.each(&arguments, |world, id| world.on(id, Host::time_out)),
            "tick" => self.tick(&arguments),
            "wait" => self.each(&arguments, |world, id| world.host(id).wait()),
            "propose" => self.propose(&arguments),
            "read" => self.read(&arguments),
            "transfer" => self.transfer(&arguments),
            "seat" => self.fill_vacancy(&arguments),
            "members" => self.members(&arguments),
            "disk-waiting" => {
                let age = duration(arguments.plain[1]);
                self.input(arguments.node(), Input::DiskWaiting(age));
            }
            "connect" | "disconnect" => self.connection(name, &arguments),
            "port-closed" => {
                let peer = member(number(arguments.plain[1]));
                self.on(arguments.node(), |host| host.find_port_closed(peer));
            }
            "persist" => self.persist(&arguments),
            "persist-votes" => self.each(&arguments, |it, id| it.on(id, Host::persist_votes)),
            "read-log" => self.on(arguments.node(), Host::read_log),
            "deliver" | "drop" | "double" => self.network(name, &arguments),
            "send" => self.send(&arguments),
            "cut" | "heal" => self.links(name, &arguments),
            "network" => self.show_network(),
            "stabilize" => self.stabilize(&arguments),
            "recover" => self.recover(&arguments),
            "status" => self.show(&arguments, |host| match &host.raft {
                Some(raft) => show::status(&raft.status()),
                None => "down".to_owned(),
            }),
            "log-time" => self.show(&arguments, |host| {
                format!("{:?}", Duration::from_nanos(host.raft().log_time().0))
            }),
            "change" => self.show(&arguments, |host| show::change(&host.raft().status())),
            "log" => self.show(&arguments, show::log),
            "snapshots" => self.show(&arguments, show::snapshots),
            "snapshot" => self.each(&arguments, World::snapshot),
            "compact" => {
                let to = arguments.named.get("to").map(|to| Index(number(to)));
                self.on(arguments.node(), |host| host.compact(to));
            }
            "read-piece" => self.on(arguments.node(), |host| host.read_chunk(false)),
            "lose-piece" => self.on(arguments.node(), |host| host.read_chunk(true)),
            "store" => self.on(arguments.node(), Host::store_chunk),
            "load" => {
                let bad = arguments.named.get("bad").map(|bad| number(bad));
                self.on(arguments.node(), |host| host.load(bad));
            }
            other => panic!("{other:?} isn't a command"),
        }
        let printed = std::mem::take(&mut self.printed);
        if self.quiet { String::new() } else { printed }
    }

    pub(super) fn print(&mut self, line: &str) {
        writeln!(self.printed, "{line}").expect("into a string");
    }

    /// `cluster 3 [vacant=N] [learner=N] [spare=2] [option=value ...]`: begins a new cluster. Nodes
    /// 1 to 3 are running and hold the bootstrap entry, nodes 4 and 5 hold nothing.
    fn cluster(&mut self, arguments: &Arguments<'_>) {
        *self = World::default();
        let count: u16 = arguments.node();
        let vacant = arguments.number("vacant", 0);
        let learner = arguments.number("learner", 0);
        let members = (1..=count).map(|id| {
            let role = if id == learner { MemberRole::Learner } else { MemberRole::Voter };
            let member = member_info(id, role);
            if id == vacant { MemberInfo { incarnation: None, ..member } } else { member }
        });
        let configuration = Configuration::new(members.collect());
        for id in 1..=count {
            self.add(id, bootstrapped(&configuration), arguments);
            self.start(id);
        }
        for id in count + 1..=count + arguments.number("spare", 0) {
            self.add(id, Disk::default(), arguments);
            self.start(id);
        }
    }

    /// `node 2 terms=1,1,2 [term=3] [voters=5] [base=3@1] [option=value ...]`: adds a node. Its log
    /// holds entries of these terms, after the bootstrap entry or after the base.
    fn node(&mut self, arguments: &Arguments<'_>) {
        let id = arguments.node();
        let configuration = voters(arguments.number("voters", 3));
        self.add(id, bootstrapped(&configuration), arguments);
        let disk = &mut self.host(id).disk;
        if let Some(base) = arguments.named.get("base") {
            disk.begin_behind(log_id(base), configuration);
        }
        let terms = arguments.named.get("terms").copied().unwrap_or_default();
        for run in terms.split(',').filter(|run| !run.is_empty()) {
            let (term, count) = run.split_once('x').unwrap_or((run, "1"));
            for _ in 0..number(count) {
                let id = LogId::new(Term(number(term)), disk.last().index.next());
                disk.entries.push(command_entry(id));
            }
        }
        let term = Term(arguments.number("term", disk.last().term.0));
        disk.hard_state = HardState { term, vote: None, ..HardState::default() };
        self.start(id);
    }

    fn add(&mut self, id: u16, disk: Disk, arguments: &Arguments<'_>) {
        let mut config = config(member(id));
        let flag = |name| arguments.named.get(name).is_none_or(|value| *value == "on");
        config.pre_vote = flag("pre-vote");
        config.check_quorum = flag("check-quorum");
        config.lease_reads = arguments.named.get("leases") == Some(&"on");
        config.election_timeout = arguments.time("election", config.election_timeout);
        config.max_inflight_bytes = arguments.number("inflight", config.max_inflight_bytes);
        config.max_inflight_messages = arguments.number("messages", config.max_inflight_messages);
        config.max_batch_bytes = arguments.number("batch", config.max_batch_bytes);
        config.max_unpersisted_bytes =
            arguments.number("unpersisted", config.max_unpersisted_bytes);
        config.recent_bytes = arguments.number("recent", config.recent_bytes);
        config.max_waiting_reads = arguments.number("reads", config.max_waiting_reads);
        config.keep_entries = arguments.number("keep", config.keep_entries);
        self.hosts.insert(id, Host::new(config, disk));
    }

    fn start(&mut self, id: u16) {
        self.host(id).start_as_in_scripts();
        self.drain(id);
    }

    /// `start 2 [leases=off]`: restarts a node, perhaps with other settings.
    fn start_again(&mut self, arguments: &Arguments<'_>) {
        for id in arguments.nodes() {
            let config = &mut self.host(id).config;
            config.lease_reads &= arguments.named.get("leases") != Some(&"off");
            self.start(id);
        }
    }

    /// `crash 2 [survived=1] [then=vote] [part=100] [late=on]`: crashes a node. Pending writes are
    /// lost, except for the first `survived`, and for term and vote of the next one with
    /// `then=vote`. Of a partly received snapshot, only the first `part` bytes remain. With
    /// `late=on`, messages in flight to the node may arrive after its next start.
    fn crash(&mut self, arguments: &Arguments<'_>) {
        let id = arguments.node();
        let host = self.host(id);
        host.crash(arguments.number("survived", 0), arguments.named.contains_key("then"));
        if let Some(part) = &mut host.disk.part {
            part.bytes.truncate(arguments.number("part", usize::MAX));
        }
        if !arguments.named.contains_key("late") {
            self.network.retain(|message| message.to != member(id));
        }
    }

    pub(super) fn host(&mut self, id: u16) -> &mut Host {
        self.hosts.get_mut(&id).expect("a node")
    }

    /// The nodes that a command names, or else all.
    fn named_or_all(&self, arguments: &Arguments<'_>) -> Vec<u16> {
        if arguments.plain.is_empty() {
            self.hosts.keys().copied().collect()
        } else {
            arguments.nodes()
        }
    }

    fn each(&mut self, arguments: &Arguments<'_>, act: impl Fn(&mut World, u16)) {
        for id in arguments.nodes() {
            act(self, id);
        }
    }

    fn on(&mut self, id: u16, act: impl Fn(&mut Host)) {
        act(self.host(id));
        self.drain(id);
    }

    fn input(&mut self, id: u16, input: Input) {
        self.host(id).handle(input);
        self.drain(id);
    }

    /// `snapshot 1`: node 1 takes a snapshot of what it has applied.
    fn snapshot(&mut self, id: u16) {
        let taken = self.host(id).take_snapshot();
        match taken {
            Some(snapshot) => {
                let (at, configuration) = &self.hosts[&id].disk.snapshots[0].configuration;
                let members = show::configuration(configuration);
                self.print(&format!("  {id}: snapshot {snapshot}, configuration {at}: {members}"));
            }
            None => self.print(&format!("  {id}: nothing to take a snapshot of")),
        }
        self.drain(id);
    }

    /// `tick 1 150ms`: advances the clock of node 1 by this time.
    fn tick(&mut self, arguments: &Arguments<'_>) {
        let (time, nodes) = arguments.plain.split_last().expect("a time");
        for id in nodes.iter().map(|word| number(word)) {
            self.on(id, |host| host.advance(duration(time)));
        }
    }

    /// `propose 1 a b [bytes=100] [count=5]`: proposes these entries in one turn.
    fn propose(&mut self, arguments: &Arguments<'_>) {
        let id = arguments.node();
        let bytes: usize = arguments.number("bytes", 0);
        for word in &arguments.plain[1..] {
            for number in 0..arguments.number("count", 1) {
                let name = if number == 0 { (*word).to_owned() } else { format!("{word}{number}") };
                let mut payload = name.into_bytes();
                payload.resize(payload.len().max(bytes), b'.');
                let token = self.token();
                self.host(id).propose(token, payload);
            }
        }
        self.drain(id);
    }

    fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    /// `read 1 [count=3]`: a client reads at node 1. `read 1 lease` accepts an answer by lease.
    fn read(&mut self, arguments: &Arguments<'_>) {
        for _ in 0..arguments.number("count", 1) {
            let token = self.token();
            let by_lease = arguments.plain.contains(&"lease");
            self.host(arguments.node()).handle(Input::Read { token, by_lease });
        }
        self.drain(arguments.node());
    }

    /// `transfer 1 [3]`: asks node 1 to transfer leadership, to node 3 or to any.
    fn transfer(&mut self, arguments: &Arguments<'_>) {
        let to = arguments.plain.get(1).map(|word| NodeId::new(number(word)).expect("not 0"));
        let token = self.token();
        self.input(arguments.node(), Input::Transfer { token, to, reason: "asked for" });
    }

    /// `seat 1 3`: node 1 fills the vacancy of node 3.
    fn fill_vacancy(&mut self, arguments: &Arguments<'_>) {
        let who = number(arguments.plain[1]);
        let incarnation = Incarnation(arguments.number("incarnation", u128::from(who)));
        let who = Member { incarnation, ..member(who) };
        let token = self.token();
        let address = format!("host{who}:3111");
        self.input(arguments.node(), Input::FillVacancy { token, member: who, address });
    }

    /// `members 1 voters=1,2,4 [learners=5] [expect=7] [life=3:13] [address=4:host4:9]`: asks node
    /// 1 to change the members. `life` sets a node's incarnation. Without `expect`, the caller
    /// knows the present configuration.
    fn members(&mut self, arguments: &Arguments<'_>) {
        let id = arguments.node();
        let named = |name| arguments.named.get(name).copied().unwrap_or_default();
        let ids = |name| named(name).split(',').filter(|word| !word.is_empty()).map(number);
        let voters = ids("voters").map(|id| member_info(id, MemberRole::Voter));
        let learners = ids("learners").map(|id| member_info(id, MemberRole::Learner));
        let mut members: Vec<MemberInfo> = voters.chain(learners).collect();
        for member in &mut members {
            let id = member.id.number();
            let own = |name| named(name).split_once(':').filter(|(of, _)| number::<u16>(of) == id);
            if let Some((_, life)) = own("life") {
                member.incarnation = Some(Incarnation(number(life)));
            }
            if let Some((_, address)) = own("address") {
                member.address = address.to_owned();
            }
        }
        let expected = self.hosts[&id].raft().status().configuration.0;
        let expected = Index(arguments.number("expect", expected.0));
        let token = self.token();
        self.input(id, Input::ChangeMembers { token, expected, members });
    }

    /// `connect 1 2 [boot=7]`: node 1 has a new connection to node 2.
    fn connection(&mut self, name: &str, arguments: &Arguments<'_>) {
        let peer = member(number(arguments.plain[1]));
        let boot = Boot(arguments.number("boot", self.hosts[&peer.id.number()].disk.boot.0));
        let input = match name {
            "connect" => Input::Connected { peer, boot: boot.max(Boot(1)) },
            _ => Input::Disconnected(peer),
        };
        self.input(arguments.node(), input);
    }

    /// `persist 1 [count=1]`: completes pending writes of node 1.
    fn persist(&mut self, arguments: &Arguments<'_>) {
        for id in arguments.nodes() {
            self.on(id, |host| host.persist(arguments.number("count", usize::MAX)));
        }
    }

    /// `stabilize [nodes] [files=off]`: delivers messages between these nodes and completes their
    /// writes, reads and snapshot work, until nothing is left to do.
    fn stabilize(&mut self, arguments: &Arguments<'_>) {
        let files = arguments.named.get("files") != Some(&"off");
        let nodes = self.named_or_all(arguments);
        for _ in 0..1000 {
            let mut moved = false;
            for id in nodes.clone() {
                let among = |message: &Message| {
                    message.to == member(id) && nodes.contains(&message.from.id.number())
                };
                while let Some(place) = self.network.iter().position(among) {
                    let message = self.network.remove(place);
                    self.deliver(message, true);
                    moved = true;
                }
                let host = self.host(id);
                let has_files = files && host.files.has_work();
                let is_idle = host.writes.is_empty() && host.reads.is_empty() && !has_files;
                if host.raft.is_some() && !is_idle {
                    if !host.writes.is_empty() {
                        host.persist(usize::MAX);
                    }
                    host.read_log();
                    if has_files {
                        host.work_on_files();
                    }
                    self.drain(id);
                    moved = true;
                }
            }
            if !moved {
                return;
            }
        }
        self.print("it never ends");
    }

    /// `recover [down=2] [lost=on]`: lets the nodes, except for one, work without faults. With
    /// `lost=on`, what that one has sent is lost. Prints whether the cluster then has a leader and
    /// commits.
    fn recover(&mut self, arguments: &Arguments<'_>) {
        let down = arguments.number("down", 0);
        let (ids, mut hosts): (Vec<u16>, Vec<Host>) =
            std::mem::take(&mut self.hosts).into_iter().unzip();
        if let Some(at) = ids.iter().position(|id| *id == down) {
            hosts[at].crash(0, false);
        }
        if arguments.named.contains_key("lost") {
            self.network.retain(|message| message.from != member(down));
        }
        let recovers = recovers(&mut hosts, &mut self.network);
        self.hosts = ids.into_iter().zip(hosts).collect();
        self.print(if recovers { "  the cluster recovers" } else { "  IT NEVER RECOVERS" });
    }

    fn show(&mut self, arguments: &Arguments<'_>, line: impl Fn(&Host) -> String) {
        for id in self.named_or_all(arguments) {
            let shown = format!("{id}: {}", line(&self.hosts[&id]));
            self.print(&shown);
        }
    }

    pub(super) fn drain(&mut self, id: u16) {
        let mut lines = Vec::new();
        let host = self.host(id);
        host.drain(|host, output| lines.extend(show::output(host, output)));
        let sent: Vec<Message> = host.outbox.drain(..).collect();
        for line in lines {
            self.print(&format!("  {id}: {line}"));
        }
        let link = |message: &Message| (message.from.id.number(), message.to.id.number());
        self.network.extend(sent.into_iter().filter(|message| !self.cut.contains(&link(message))));
    }
}

pub(super) fn command_entry(id: LogId) -> Stored {
    let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) };
    Stored { header, payload: format!("{id}").into_bytes() }
}
