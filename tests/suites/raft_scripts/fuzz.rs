//! Clusters with random faults: messages are lost, duplicated and reordered, disks are slow, nodes
//! crash and lose what wasn't durable, logs are compacted and replaced by snapshots. After each
//! step everything is checked from outside.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_consensus::{Config, Input, RoleKind, Token};
use raft_model::{
    Boot, Configuration, Incarnation, Index, LogId, Member, MemberInfo, MemberRole, Message,
    SplitMix64, Term,
};
use raft_sim::script::{Disk, Host, bootstrapped, config, member, member_info, show};

use super::facts::Facts;

/// The length of a run, before its faults end.
const STEPS: usize = 3000;

/// The random choices of a run.
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) const fn new(seed: u64) -> Random {
        Random(SplitMix64::new(seed))
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }

    pub(super) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }
}

/// The frequency of each fault, chosen at random for each run.
struct FaultRates {
    loses_one_in: u64,
    doubles_one_in: u64,
    crashes_one_in: u64,
    cuts_one_in: u64,
    disk_waits: u64,
    campaigns_one_in: u64,
    snapshots_one_in: u64,
    /// How often the log is compacted beyond what a member still needs.
    goes_beyond_one_in: u64,
    /// Whether one node is down for long, so that the others continue without it.
    leaves_one_behind: bool,
}

impl FaultRates {
    fn new(random: &mut Random, nodes: u16) -> FaultRates {
        let leaves_one_behind = nodes > 2 && random.one_in(2);
        // If a node is to fall behind, the run has few other faults. Otherwise the log wouldn't
        // grow enough for a snapshot.
        let mut among = |values: &[u64]| {
            let calmest = values.len() - 1;
            if leaves_one_behind { values[calmest] } else { random.pick(values) }
        };
        FaultRates {
            loses_one_in: among(&[5, 20, 1000]),
            doubles_one_in: among(&[5, 20, 1000]),
            crashes_one_in: among(&[60, 200, 1000]),
            cuts_one_in: among(&[50, 300]),
            disk_waits: among(&[30, 10, 3, 1]),
            campaigns_one_in: among(&[1, 5, 20]),
            snapshots_one_in: random.pick(&[1, 4, 50]),
            goes_beyond_one_in: random.pick(&[1, 1, 3, 50]),
            leaves_one_behind,
        }
    }
}

struct Cluster {
    seed: u64,
    random: Random,
    faults: FaultRates,
    hosts: Vec<Host>,
    /// A node that is down for a while.
    away: Option<usize>,
    network: Vec<Message>,
    cut: BTreeSet<(Member, Member)>,
    facts: Facts,
    next_token: u64,
    /// The last incarnation that was given to a node with an empty disk.
    last_incarnation: u128,
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let mut random = Random::new(seed);
        let count = random.pick(&[1, 2, 3, 3, 3, 4, 5, 5]);
        let joint = count == 5 && random.one_in(2);
        let vacant = if count == 3 && random.one_in(3) { 3 } else { 0 };
        let role = |id| match (joint, id) {
            (true, 1) => MemberRole::Outgoing,
            (true, 2) => MemberRole::Demoted,
            (true, 5) => MemberRole::Incoming,
            _ => MemberRole::Voter,
        };
        let members = (1..=count).map(|id| {
            let info = member_info(id, role(id));
            if id == vacant { MemberInfo { incarnation: None, ..info } } else { info }
        });
        let configuration = Configuration::new(members.collect());
        let base = if random.one_in(4) { LogId::new(Term(2), Index(7)) } else { LogId::ORIGIN };
        let (pre_vote, check_quorum) = (random.one_in(2), !random.one_in(4));
        let leases = random.one_in(2);
        let spares = if random.one_in(2) { random.below(4) as u16 } else { 0 };
        let hosts = (1..=count + spares).map(|id| {
            let mut config = config(member(id));
            (config.pre_vote, config.check_quorum) = (pre_vote, check_quorum);
            config.lease_reads = leases;
            config.max_batch_bytes = 200;
            config.max_inflight_bytes = random.pick(&[100, 500, 1 << 20]);
            config.max_inflight_messages = random.pick(&[1, 3, 16]);
            config.max_unpersisted_bytes = random.pick(&[150, 1000, 1 << 20]);
            config.recent_bytes = random.pick(&[100, 1000, 1 << 20]);
            config.max_waiting_reads = 8;
            config.keep_entries = random.pick(&[0, 0, 4]);
            if id > count {
                return Host::new(config, Disk::default());
            }
            let mut disk = bootstrapped(&configuration);
            if base != LogId::ORIGIN {
                disk.hard_state.term = base.term;
                disk.begin_behind(base, configuration.clone());
            }
            Host::new(config, disk)
        });
        let hosts = hosts.collect();
        let faults = FaultRates::new(&mut random, count);
        let mut cluster = Cluster {
            seed,
            random,
            faults,
            hosts,
            away: None,
            network: Vec::new(),
            cut: BTreeSet::new(),
            facts: Facts { base, ..Facts::default() },
            next_token: 0,
            last_incarnation: 100,
        };
        for at in 0..cluster.hosts.len() {
            cluster.start(at);
        }
        cluster
    }

    fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    fn start(&mut self, at: usize) {
        let seed = self.random.below(u64::MAX);
        self.hosts[at].start(seed);
        self.drain(at);
        let peer = self.hosts[at].me();
        let boot = self.hosts[at].disk.boot;
        for other in 0..self.hosts.len() {
            self.input(other, Input::Connected { peer, boot });
        }
    }

    fn input(&mut self, at: usize, input: Input) {
        if self.hosts[at].raft.is_some() {
            self.hosts[at].handle(input);
            self.drain(at);
        }
    }

    fn drain(&mut self, at: usize) {
        let disks: BTreeMap<Member, Disk> =
            self.hosts.iter().map(|host| (host.me(), host.disk.clone())).collect();
        let facts = &mut self.facts;
        self.hosts[at].drain(|host, output| facts.look(host, &disks, output));
        let host = &mut self.hosts[at];
        self.network.extend(host.outbox.drain(..));
        let status = host.raft().status();
        if status.role == RoleKind::Leader {
            self.facts.look_at_leader(host, status.term);
        }
        self.facts.highest_commit = self.facts.highest_commit.max(status.commit);
    }

    fn step(&mut self) {
        let at = self.random.below(self.hosts.len() as u64) as usize;
        if self.random.one_in(20) {
            self.renew(at);
        }
        if self.hosts[at].raft.is_none() {
            if self.random.one_in(10) && self.away != Some(at) {
                self.start(at);
            }
            return;
        }
        match self.random.below(26) {
            0..=8 => self.deliver(),
            9..=11 => self.disk(at),
            12..=13 => self.time(at),
            14..=15 => self.client(at),
            16 if self.random.one_in(2) => self.hosts[at].read_log(),
            16 => self.change_members(at),
            17 if self.random.one_in(self.faults.crashes_one_in / 10) => self.crash(at),
            18 if self.random.one_in(self.faults.cuts_one_in / 10) => self.change_links(),
            19 if self.random.one_in(8) => self.change_backlog(at),
            19 => self.unusual(at),
            20..=24 => self.files(at),
            25 if self.random.one_in(self.faults.snapshots_one_in) => self.snapshot(at),
            _ => {}
        }
        if self.hosts[at].raft.is_some() {
            self.drain(at);
        }
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        // Messages mostly arrive in order, and sometimes in any order.
        let place =
            if self.random.one_in(3) { self.random.below(self.network.len() as u64) } else { 0 };
        let message = if self.random.one_in(self.faults.doubles_one_in) {
            self.network[place as usize].clone()
        } else {
            self.network.remove(place as usize)
        };
        let lost = self.random.one_in(self.faults.loses_one_in);
        if lost || self.cut.contains(&(message.from, message.to)) {
            return;
        }
        if let Some(to) = self.hosts.iter().position(|host| host.me() == message.to) {
            self.input(to, Input::Message(message));
        }
    }

    fn disk(&mut self, at: usize) {
        let waiting = self.hosts[at].writes.len() as u64;
        if waiting > 0 && self.random.one_in(self.faults.disk_waits) {
            let count = 1 + self.random.below(waiting);
            self.hosts[at].persist(count as usize);
        }
    }

    fn files(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let is_not_the_only_one = host.raft().status().snapshots.len() > 1;
        match self.random.below(8) {
            0..=2 => host.read_chunk(is_not_the_only_one && self.random.one_in(100)),
            3..=5 => host.store_chunk(),
            6 => {
                let bad = self.random.one_in(8).then(|| self.random.below(100));
                host.load(bad);
            }
            _ => {
                let beyond = self.random.one_in(self.faults.goes_beyond_one_in);
                host.compact(beyond.then_some(Index(u64::MAX)));
            }
        }
    }

    fn snapshot(&mut self, at: usize) {
        if let Some(snapshot) = self.hosts[at].take_snapshot() {
            self.facts.look_at_snapshot(snapshot);
        }
    }

    fn time(&mut self, at: usize) {
        let by = if self.random.one_in(4) { self.random.below(120) } else { self.random.below(15) };
        let by = Duration::from_millis(by);
        if !self.hosts[at].config.lease_reads {
            return self.hosts[at].advance(by);
        }
        // Time passes for all nodes, up to a tenth faster for some than for others. Not every node
        // gets a tick.
        for (at, slower) in (0..self.hosts.len()).zip([0, 9, 5, 0, 3].into_iter().cycle()) {
            let by = by - by * slower / 100;
            let host = &mut self.hosts[at];
            host.now = host.now + by;
            if host.raft.is_some() && self.random.one_in(2) {
                host.handle(Input::Tick);
                self.drain(at);
            }
        }
    }

    fn client(&mut self, at: usize) {
        if self.random.one_in(3) {
            let token = self.token();
            self.facts.reads.insert(token, self.facts.highest_commit);
            let by_lease = self.random.one_in(2);
            let before = self.facts.reached.get("reads answered").copied();
            self.input(at, Input::Read { token, by_lease });
            // No other node has done anything since, so there was no heartbeat round.
            let is_answered = self.facts.reached.get("reads answered").copied() > before;
            let has_lease = by_lease && self.hosts[at].config.lease_reads;
            self.facts.count("reads answered by a lease", is_answered && has_lease);
            return;
        }
        for _ in 0..=self.random.below(4) {
            let token = self.token();
            let length = self.random.below(60) as usize;
            let payload = format!("{:0length$}", token.0);
            self.hosts[at].propose(token, payload.into_bytes());
        }
    }

    /// A client reads at each node.
    fn read_everywhere(&mut self) -> Vec<Token> {
        let mut tokens = Vec::new();
        for at in 0..self.hosts.len() {
            let token = self.token();
            self.facts.reads.insert(token, self.facts.highest_commit);
            self.input(at, Input::Read { token, by_lease: false });
            tokens.push(token);
        }
        tokens
    }

    fn crash(&mut self, at: usize) {
        let survived = self.random.below(3) as usize;
        let then_hard_state = self.random.one_in(2);
        self.hosts[at].crash(survived, then_hard_state);
        if let Some(part) = &mut self.hosts[at].disk.part {
            let kept = self.random.below(part.bytes.len() as u64 + 1);
            part.bytes.truncate(kept as usize);
        }
        let peer = self.hosts[at].me();
        for other in 0..self.hosts.len() {
            self.input(other, Input::Disconnected(peer));
        }
    }

    /// Asks for a random set of members, or for the initial ones again.
    fn change_members(&mut self, at: usize) {
        let (found, configuration) = self.hosts[at].raft().status().configuration;
        let mut members = Vec::new();
        for host in &self.hosts {
            let me = host.me();
            let now = configuration
                .member(me)
                .and_then(MemberInfo::at_its_goal)
                .map(|member| member.standing);
            let role = match self.random.below(6) {
                0 => Some(MemberRole::Voter),
                1 => Some(MemberRole::Learner),
                2 => None,
                _ => now,
            };
            let incarnation = Some(me.incarnation);
            members.extend(
                role.map(|it| MemberInfo { incarnation, ..member_info(me.id.number(), it) }),
            );
        }
        let expected = if self.random.one_in(20) { Index(found.0 / 2) } else { found };
        let token = self.token();
        self.hosts[at].handle(Input::ChangeMembers { token, expected, members });
    }

    /// A node that was removed returns with an empty disk, as another member.
    fn renew(&mut self, at: usize) {
        let me = self.hosts[at].me();
        let is_removed = self.hosts.iter().filter_map(|host| host.raft.as_ref()).any(|raft| {
            let (_, configuration) = raft.committed_configuration();
            configuration.was_removed(me)
        });
        if is_removed {
            self.last_incarnation += 1;
            let me = Member { incarnation: Incarnation(self.last_incarnation), ..me };
            let now = self.hosts[at].now;
            let config = Config { me, ..self.hosts[at].config.clone() };
            self.hosts[at] = Host::new(config, Disk::default());
            self.hosts[at].now = now;
            self.start(at);
        }
    }

    /// One node is down from one tenth of the run to five tenths.
    fn leave_behind(&mut self, tenth: usize) {
        let at = (self.seed % self.hosts.len() as u64) as usize;
        self.away = (1..5).contains(&tenth).then_some(at);
        if self.away.is_some() && self.hosts[at].raft.is_some() {
            self.crash(at);
        }
    }

    fn change_links(&mut self) {
        if self.random.one_in(2) {
            self.cut.clear();
            return;
        }
        let members: Vec<Member> = self.hosts.iter().map(Host::me).collect();
        let link = (self.random.pick(&members), self.random.pick(&members));
        self.cut.insert(link);
        if self.random.one_in(2) {
            self.cut.insert((link.1, link.0));
        }
    }

    fn change_backlog(&mut self, at: usize) {
        if let Some(raft) = &mut self.hosts[at].raft {
            raft.note_backlog(self.random.one_in(3));
        }
    }

    fn unusual(&mut self, at: usize) {
        let token = self.token();
        let members: Vec<Member> = self.hosts.iter().map(Host::me).collect();
        let peer = self.random.pick(&members);
        let input = match self.random.below(6) {
            0 if self.random.one_in(self.faults.campaigns_one_in) => Input::Campaign,
            1 => {
                let to = self.random.one_in(2).then_some(peer.id);
                Input::Transfer { token, to, reason: "asked for" }
            }
            2 if self.random.one_in(2) => Input::PortClosed(peer.id),
            2 => Input::Disconnected(peer),
            3 => Input::Connected { peer, boot: Boot(1) },
            4 if !self.hosts[at].writes.is_empty() => {
                Input::DiskWaiting(Duration::from_millis(self.random.below(300)))
            }
            5 => {
                let member = member(3);
                Input::FillVacancy { token, member, address: "host3:3111".to_owned() }
            }
            _ => Input::Tick,
        };
        self.hosts[at].handle(input);
    }

    /// Checks log matching: if two logs hold the same entry, all entries before it are the same
    /// too.
    fn compare_logs(&self) {
        for one in &self.hosts {
            let times = one.entries.iter().map(|entry| entry.header.time);
            assert!(times.is_sorted(), "log time goes back");
            for other in &self.hosts {
                let behind = one.base.index.max(other.base.index);
                let mine = one.entries.iter().skip((behind.0 - one.base.index.0) as usize);
                let others = other.entries.iter().skip((behind.0 - other.base.index.0) as usize);
                let pairs = mine.zip(others);
                let same: Vec<bool> =
                    pairs.clone().map(|(one, other)| one.header.id == other.header.id).collect();
                let meeting = same.iter().rposition(|same| *same).map_or(0, |last| last + 1);
                for (mine, others) in pairs.take(meeting) {
                    assert_eq!(mine, others, "logs differ below a match");
                }
            }
        }
    }

    /// Once all faults are over, the cluster must elect a leader, commit entries and answer reads.
    fn heal(&mut self) {
        self.cut.clear();
        for at in 0..self.hosts.len() {
            if self.hosts[at].raft.is_none() {
                self.start(at);
            }
        }
        for raft in self.hosts.iter_mut().filter_map(|host| host.raft.as_mut()) {
            raft.note_backlog(false);
        }
        let goal = self.facts.highest_commit.0 + 1;
        let mut reads = Vec::new();
        for _ in 0..3000 {
            for at in 0..self.hosts.len() {
                self.hosts[at].advance(Duration::from_millis(7));
                self.hosts[at].work();
                self.drain(at);
            }
            for message in std::mem::take(&mut self.network) {
                if let Some(to) = self.hosts.iter().position(|host| host.me() == message.to) {
                    self.input(to, Input::Message(message));
                }
            }
            let leads = |host: &Host| host.raft().status().committed_in_term;
            if let Some(leader) = self.hosts.iter().position(leads) {
                let token = self.token();
                let (member, address) = (member(3), "host3:3111".to_owned());
                self.input(leader, Input::FillVacancy { token, member, address });
                let status = self.hosts[leader].raft().status();
                let is_member = |host: &&Host| status.configuration.1.member(host.me()).is_some();
                let settled = self.hosts.iter().filter(is_member).all(|host| {
                    let commit = host.raft().status().commit;
                    commit.0 >= goal && commit == host.last_index()
                });
                if settled && status.voter && status.change.is_none() {
                    if reads.is_empty() {
                        reads = self.read_everywhere();
                    } else if reads.iter().all(|read| !self.facts.reads.contains_key(read)) {
                        return;
                    }
                }
                if self.hosts[leader].last_index().0 < goal {
                    let token = self.token();
                    self.hosts[leader].propose(token, b"healed".to_vec());
                    self.drain(leader);
                }
            }
        }
        let lines: Vec<String> = self
            .hosts
            .iter()
            .map(|host| host.raft().status())
            .map(|status| format!("{}\n    {}", show::status(&status), show::change(&status)))
            .collect();
        panic!("the cluster doesn't recover\n{}", lines.join("\n"));
    }
}

fn run(seed: u64) -> Facts {
    // If a check fails, this is the last line of the output.
    println!("FUZZ_SEED={seed}");
    let mut cluster = Cluster::new(seed);
    for step in 0..STEPS {
        if cluster.faults.leaves_one_behind {
            cluster.leave_behind(step * 10 / STEPS);
        }
        cluster.step();
        if step % 64 == 0 {
            cluster.compare_logs();
        }
    }
    cluster.compare_logs();
    cluster.heal();
    cluster.compare_logs();
    cluster.facts
}

#[test]
fn a_second_snapshot_may_arrive_before_the_log_is_reset_for_the_first() {
    run(28_103_122_440_050);
}

#[test]
fn clusters_stay_correct_whatever_goes_wrong_and_recover() {
    let from = std::env::var("FUZZ_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let default_runs = if from.is_some() { 1 } else { 120 };
    let runs = std::env::var("FUZZ_RUNS");
    let runs = runs.map_or(default_runs, |runs| runs.parse().expect("a number"));
    let first = from.unwrap_or(1);
    let all: Vec<Facts> = (first..first + runs).map(run).collect();
    if from.is_some() {
        return;
    }
    // The runs only prove something if they reach the states that matter.
    let total = |count: &dyn Fn(&Facts) -> usize| all.iter().map(count).sum::<usize>();
    assert!(total(&|facts| facts.committed.len()) > 1000);
    assert!(total(&|facts| facts.leaders.len()) > 120);
    assert!(total(&|facts| facts.snapshots.len()) > 10);
    let states: BTreeSet<&str> =
        all.iter().flat_map(|facts| facts.reached.keys().copied()).collect();
    assert_eq!(states.len(), 16, "a state was never reached, or a new one is counted: {states:?}");
    for state in states {
        let count = total(&|facts| facts.reached.get(state).copied().unwrap_or_default());
        assert!(count > 10, "only {count} {state}");
    }
}
