//! Runs clusters of Raft cores under random faults: messages are lost, duplicated and reordered,
//! disks are slow, nodes crash and lose unsynced writes, and logs are compacted and replaced by
//! snapshots. The invariants are checked after each step.
//!
//! A *host* is one core with its simulated disk, and `node` is an index into the list of hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_consensus::{Config, Input, RaftError, RequestToken, RoleKind};
use raft_model::events::RoleChangeReason;
use raft_model::{
    Boot, Configuration, Incarnation, Index, LogId, Member, MemberInfo, MemberRole, Message,
    SplitMix64, Term,
};
use raft_sim_script::{
    ScriptDisk, ScriptHost, bootstrapped_disk, display, member, member_info, test_config,
};

use super::invariants::InvariantChecker;

/// The number of steps in a run before the faults stop.
const STEPS_PER_RUN: usize = 3000;

/// The seeded random number generator of a run.
pub(super) struct TestRng(SplitMix64);

impl TestRng {
    pub(super) const fn new(seed: u64) -> TestRng {
        TestRng(SplitMix64::new(seed))
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }

    pub(super) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// The frequency of each fault, chosen at random for each run.
struct FaultRates {
    loss_one_in: u64,
    duplicate_one_in: u64,
    crash_one_in: u64,
    partition_one_in: u64,
    sync_one_in: u64,
    campaign_one_in: u64,
    snapshot_one_in: u64,
    /// How often the log is compacted beyond what a member still needs.
    forced_compaction_one_in: u64,
    /// Whether one node has a long outage, during which the other nodes continue without it.
    has_long_outage: bool,
}

impl FaultRates {
    fn new(rng: &mut TestRng, node_count: u16) -> FaultRates {
        let has_long_outage = node_count > 2 && rng.one_in(2);
        // If a node is to fall behind, the run has few other faults. Otherwise the log wouldn't
        // grow enough for a snapshot.
        let mut pick_rate = |values: &[u64]| {
            let mildest = values.len() - 1;
            if has_long_outage { values[mildest] } else { rng.pick(values) }
        };
        FaultRates {
            loss_one_in: pick_rate(&[5, 20, 1000]),
            duplicate_one_in: pick_rate(&[5, 20, 1000]),
            crash_one_in: pick_rate(&[60, 200, 1000]),
            partition_one_in: pick_rate(&[50, 300]),
            sync_one_in: pick_rate(&[30, 10, 3, 1]),
            campaign_one_in: pick_rate(&[1, 5, 20]),
            snapshot_one_in: rng.pick(&[1, 4, 50]),
            forced_compaction_one_in: rng.pick(&[1, 1, 3, 50]),
            has_long_outage,
        }
    }
}

struct FuzzCluster {
    seed: u64,
    rng: TestRng,
    faults: FaultRates,
    hosts: Vec<ScriptHost>,
    /// The index of the node that is in its long outage.
    offline_node: Option<usize>,
    in_flight: Vec<Message>,
    /// The `(from, to)` pairs between which all messages are dropped.
    cut_links: BTreeSet<(Member, Member)>,
    checker: InvariantChecker,
    next_token: u64,
    /// The last incarnation that was given to a node with an empty disk.
    last_incarnation: u128,
}

impl FuzzCluster {
    fn new(seed: u64) -> FuzzCluster {
        let mut rng = TestRng::new(seed);
        let member_count = rng.pick(&[1, 2, 3, 3, 3, 4, 5, 5]);
        let is_joint = member_count == 5 && rng.one_in(2);
        // A vacant member has no known incarnation, and can't vote until the leader fills the
        // vacancy. The id 0 means that there is none.
        let vacant_id = if member_count == 3 && rng.one_in(3) { 3 } else { 0 };
        let role = |id| match (is_joint, id) {
            (true, 1) => MemberRole::Outgoing,
            (true, 2) => MemberRole::Demoted,
            (true, 5) => MemberRole::Incoming,
            _ => MemberRole::Voter,
        };
        let members = (1..=member_count).map(|id| {
            let info = member_info(id, role(id));
            if id == vacant_id { MemberInfo { incarnation: None, ..info } } else { info }
        });
        let configuration = Configuration::new(members.collect());
        let base = if rng.one_in(4) { LogId::new(Term(2), Index(7)) } else { LogId::ORIGIN };
        let (pre_vote, check_quorum) = (rng.one_in(2), !rng.one_in(4));
        let use_leases = rng.one_in(2);
        let spare_count = if rng.one_in(2) { rng.below(4) as u16 } else { 0 };
        let hosts = (1..=member_count + spare_count).map(|id| {
            let mut config = test_config(member(id));
            (config.pre_vote, config.check_quorum) = (pre_vote, check_quorum);
            config.lease_reads = use_leases;
            config.max_batch_bytes = 200;
            config.max_inflight_bytes = rng.pick(&[100, 500, 1 << 20]);
            config.max_inflight_messages = rng.pick(&[1, 3, 16]);
            config.max_unpersisted_bytes = rng.pick(&[150, 1000, 1 << 20]);
            config.max_cache_bytes = rng.pick(&[100, 1000, 1 << 20]);
            config.max_pending_reads = 8;
            config.keep_entries = rng.pick(&[0, 0, 4]);
            if id > member_count {
                return ScriptHost::new(config, ScriptDisk::default());
            }
            let mut disk = bootstrapped_disk(&configuration);
            if base != LogId::ORIGIN {
                disk.hard_state.term = base.term;
                disk.reset_to_snapshot(base, configuration.clone());
            }
            ScriptHost::new(config, disk)
        });
        let hosts = hosts.collect();
        let faults = FaultRates::new(&mut rng, member_count);
        let mut cluster = FuzzCluster {
            seed,
            rng,
            faults,
            hosts,
            offline_node: None,
            in_flight: Vec::new(),
            cut_links: BTreeSet::new(),
            checker: InvariantChecker { base, ..InvariantChecker::default() },
            next_token: 0,
            last_incarnation: 100,
        };
        for node in 0..cluster.hosts.len() {
            cluster.start_node(node);
        }
        cluster
    }

    fn new_token(&mut self) -> RequestToken {
        self.next_token += 1;
        RequestToken(self.next_token)
    }

    fn start_node(&mut self, node: usize) {
        let seed = self.rng.below(u64::MAX);
        self.hosts[node].start(seed);
        self.drain_and_check_outputs(node);
        let peer = self.hosts[node].local_member();
        let boot = self.hosts[node].disk.boot;
        for other in 0..self.hosts.len() {
            self.handle_input(other, Input::Connected { peer, boot });
        }
    }

    fn handle_input(&mut self, node: usize, input: Input) {
        if self.hosts[node].raft.is_some() {
            self.hosts[node].handle(input);
            self.drain_and_check_outputs(node);
        }
    }

    fn drain_and_check_outputs(&mut self, node: usize) {
        let disks: BTreeMap<Member, ScriptDisk> =
            self.hosts.iter().map(|host| (host.local_member(), host.disk.clone())).collect();
        let checker = &mut self.checker;
        self.hosts[node].drain_outputs(|host, output| checker.check_output(host, &disks, output));
        let host = &mut self.hosts[node];
        self.in_flight.extend(host.outbox.drain(..));
        let status = host.raft().status();
        if status.role == RoleKind::Leader {
            self.checker.check_leader(host, status.term);
        }
        self.checker.highest_commit = self.checker.highest_commit.max(status.commit_index);
    }

    fn step(&mut self) {
        let node = self.rng.below(self.hosts.len() as u64) as usize;
        if self.rng.one_in(20) {
            self.recreate_if_removed(node);
        }
        if self.hosts[node].raft.is_none() {
            if self.rng.one_in(10) && self.offline_node != Some(node) {
                self.start_node(node);
            }
            return;
        }
        match self.rng.below(26) {
            0..=8 => self.deliver_message(),
            9..=11 => self.step_disk(node),
            12..=13 => self.advance_time(node),
            14..=15 => self.send_client_request(node),
            16 if self.rng.one_in(2) => self.hosts[node].read_log(),
            16 => self.change_membership(node),
            17 if self.rng.one_in(self.faults.crash_one_in / 10) => self.crash(node),
            18 if self.rng.one_in(self.faults.partition_one_in / 10) => self.cut_or_heal_links(),
            19 if self.rng.one_in(8) => self.randomize_backlog(node),
            19 => self.inject_rare_input(node),
            20..=24 => self.step_file_io(node),
            25 if self.rng.one_in(self.faults.snapshot_one_in) => self.take_snapshot(node),
            _ => {}
        }
        if self.hosts[node].raft.is_some() {
            self.drain_and_check_outputs(node);
        }
    }

    fn deliver_message(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        // Messages mostly arrive in order, and sometimes in any order.
        let position =
            if self.rng.one_in(3) { self.rng.below(self.in_flight.len() as u64) } else { 0 };
        let message = if self.rng.one_in(self.faults.duplicate_one_in) {
            self.in_flight[position as usize].clone()
        } else {
            self.in_flight.remove(position as usize)
        };
        let is_lost = self.rng.one_in(self.faults.loss_one_in);
        if is_lost || self.cut_links.contains(&(message.from, message.to)) {
            return;
        }
        if let Some(to) = self.hosts.iter().position(|host| host.local_member() == message.to) {
            self.handle_input(to, Input::Message(message));
        }
    }

    fn step_disk(&mut self, node: usize) {
        let pending_count = self.hosts[node].pending_writes.len() as u64;
        if pending_count > 0 && self.rng.one_in(self.faults.sync_one_in) {
            let count = 1 + self.rng.below(pending_count);
            self.hosts[node].persist(count as usize);
        }
    }

    fn step_file_io(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let has_other_snapshot = host.raft().status().snapshots.len() > 1;
        match self.rng.below(8) {
            0..=2 => host.read_chunk(has_other_snapshot && self.rng.one_in(100)),
            3..=5 => host.store_chunk(),
            6 => {
                let corruption = self.rng.one_in(8).then(|| self.rng.below(100));
                host.load_snapshot(corruption);
            }
            _ => {
                let is_forced = self.rng.one_in(self.faults.forced_compaction_one_in);
                host.compact(is_forced.then_some(Index(u64::MAX)));
            }
        }
    }

    fn take_snapshot(&mut self, node: usize) {
        if let Some(snapshot) = self.hosts[node].take_snapshot() {
            self.checker.check_snapshot(snapshot);
        }
    }

    fn advance_time(&mut self, node: usize) {
        let elapsed = if self.rng.one_in(4) { self.rng.below(120) } else { self.rng.below(15) };
        let elapsed = Duration::from_millis(elapsed);
        if !self.hosts[node].config.lease_reads {
            return self.hosts[node].advance(elapsed);
        }
        // With lease reads, time passes on all nodes, with clock rates up to 10% apart. Not every
        // node gets a tick.
        for (node, slowdown_percent) in
            (0..self.hosts.len()).zip([0, 9, 5, 0, 3].into_iter().cycle())
        {
            let elapsed = elapsed - elapsed * slowdown_percent / 100;
            let host = &mut self.hosts[node];
            host.now = host.now + elapsed;
            if host.raft.is_some() && self.rng.one_in(2) {
                host.handle(Input::Tick);
                self.drain_and_check_outputs(node);
            }
        }
    }

    fn send_client_request(&mut self, node: usize) {
        if self.rng.one_in(3) {
            let token = self.new_token();
            self.checker.pending_reads.insert(token, self.checker.highest_commit);
            let allow_lease = self.rng.one_in(2);
            let served_before = self.checker.coverage.get("reads served").copied();
            self.handle_input(node, Input::Read { token, allow_lease });
            // No other node has run since the request, so a read that is already served needed no
            // heartbeat round.
            let is_served = self.checker.coverage.get("reads served").copied() > served_before;
            let has_lease = allow_lease && self.hosts[node].config.lease_reads;
            self.checker.record_coverage("reads served by a lease", is_served && has_lease);
            return;
        }
        let commands = (0..=self.rng.below(4)).map(|_| {
            let length = self.rng.below(60) as usize;
            format!("{:0length$}", self.new_token().0).into_bytes()
        });
        let commands = commands.collect();
        let results = self.hosts[node].append_run(commands);
        self.checker.record_coverage("busy", results.contains(&Err(RaftError::Busy)));
    }

    /// Requests a read on every node, and returns the tokens.
    fn read_on_all_nodes(&mut self) -> Vec<RequestToken> {
        let mut tokens = Vec::new();
        for node in 0..self.hosts.len() {
            let token = self.new_token();
            self.checker.pending_reads.insert(token, self.checker.highest_commit);
            self.handle_input(node, Input::Read { token, allow_lease: false });
            tokens.push(token);
        }
        tokens
    }

    fn crash(&mut self, node: usize) {
        let surviving_writes = self.rng.below(3) as usize;
        let keeps_next_hard_state = self.rng.one_in(2);
        self.hosts[node].crash(surviving_writes, keeps_next_hard_state);
        if let Some(partial) = &mut self.hosts[node].disk.partial_snapshot {
            let surviving_len = self.rng.below(partial.bytes.len() as u64 + 1);
            partial.bytes.truncate(surviving_len as usize);
        }
        let peer = self.hosts[node].local_member();
        for other in 0..self.hosts.len() {
            self.handle_input(other, Input::Disconnected(peer));
        }
    }

    /// Requests a membership change in which each node keeps its role, gets a random one, or is
    /// removed.
    fn change_membership(&mut self, node: usize) {
        let (config_index, configuration) = self.hosts[node].raft().status().configuration;
        let mut members = Vec::new();
        for host in &self.hosts {
            let identity = host.local_member();
            let current_role = configuration
                .member(identity)
                .and_then(MemberInfo::after_change)
                .map(|member| member.standing);
            let role = match self.rng.below(6) {
                0 => Some(MemberRole::Voter),
                1 => Some(MemberRole::Learner),
                2 => None,
                _ => current_role,
            };
            let incarnation = Some(identity.incarnation);
            members.extend(role.map(|new_role| MemberInfo {
                incarnation,
                ..member_info(identity.id.number(), new_role)
            }));
        }
        let expected_index =
            if self.rng.one_in(20) { Index(config_index.0 / 2) } else { config_index };
        let token = self.new_token();
        self.hosts[node].handle(Input::ChangeMembership {
            token,
            expected_index,
            members,
            author: None,
        });
    }

    /// If `node` was removed, restarts it with an empty disk as a new incarnation.
    fn recreate_if_removed(&mut self, node: usize) {
        let local_member = self.hosts[node].local_member();
        let is_removed = self.hosts.iter().filter_map(|host| host.raft.as_ref()).any(|raft| {
            let (_, configuration) = raft.committed_configuration();
            configuration.was_removed(local_member)
        });
        if is_removed {
            self.last_incarnation += 1;
            let local_member =
                Member { incarnation: Incarnation(self.last_incarnation), ..local_member };
            let now = self.hosts[node].now;
            let config = Config { local_member, ..self.hosts[node].config.clone() };
            self.hosts[node] = ScriptHost::new(config, ScriptDisk::default());
            self.hosts[node].now = now;
            self.start_node(node);
        }
    }

    /// Keeps one node down from 10% to 50% of the run. `decile` is the run's progress in tenths.
    fn update_long_outage(&mut self, decile: usize) {
        let node = (self.seed % self.hosts.len() as u64) as usize;
        self.offline_node = (1..5).contains(&decile).then_some(node);
        if self.offline_node.is_some() && self.hosts[node].raft.is_some() {
            self.crash(node);
        }
    }

    fn cut_or_heal_links(&mut self) {
        if self.rng.one_in(2) {
            self.cut_links.clear();
            return;
        }
        let members: Vec<Member> = self.hosts.iter().map(ScriptHost::local_member).collect();
        let link = (self.rng.pick(&members), self.rng.pick(&members));
        self.cut_links.insert(link);
        if self.rng.one_in(2) {
            self.cut_links.insert((link.1, link.0));
        }
    }

    fn randomize_backlog(&mut self, node: usize) {
        if let Some(raft) = &mut self.hosts[node].raft {
            raft.set_apply_backlog(self.rng.one_in(3));
        }
    }

    fn inject_rare_input(&mut self, node: usize) {
        let token = self.new_token();
        let members: Vec<Member> = self.hosts.iter().map(ScriptHost::local_member).collect();
        let peer = self.rng.pick(&members);
        let input = match self.rng.below(6) {
            0 if self.rng.one_in(self.faults.campaign_one_in) => Input::Campaign,
            1 => {
                let to = self.rng.one_in(2).then_some(peer.id);
                Input::TransferLeadership { token, to, reason: RoleChangeReason::ClientRequest }
            }
            2 if self.rng.one_in(2) => Input::PortClosed(peer.id),
            2 => Input::Disconnected(peer),
            3 => Input::Connected { peer, boot: Boot(1) },
            4 if !self.hosts[node].pending_writes.is_empty() => {
                Input::DiskWaiting(Duration::from_millis(self.rng.below(300)))
            }
            5 => {
                let member = member(3);
                Input::FillVacancy { token, member, address: "host3:3111".to_owned() }
            }
            _ => Input::Tick,
        };
        self.hosts[node].handle(input);
    }

    /// Checks log matching: if two logs hold the same entry, all entries before it are the same
    /// too.
    fn check_log_matching(&self) {
        for left in &self.hosts {
            let times = left.entries.iter().map(|entry| entry.header.time);
            assert!(times.is_sorted(), "log time went backwards");
            for right in &self.hosts {
                let common_base = left.base.index.max(right.base.index);
                let left_entries =
                    left.entries.iter().skip((common_base.0 - left.base.index.0) as usize);
                let right_entries =
                    right.entries.iter().skip((common_base.0 - right.base.index.0) as usize);
                let pairs = left_entries.zip(right_entries);
                let ids_match: Vec<bool> =
                    pairs.clone().map(|(left, right)| left.header.id == right.header.id).collect();
                let matching_len =
                    ids_match.iter().rposition(|ids_match| *ids_match).map_or(0, |last| last + 1);
                for (left_entry, right_entry) in pairs.take(matching_len) {
                    assert_eq!(left_entry, right_entry, "logs differ below a match");
                }
            }
        }
    }

    /// Stops all faults, and checks that the cluster elects a leader, commits entries and serves
    /// reads.
    fn heal_and_check_liveness(&mut self) {
        self.cut_links.clear();
        for node in 0..self.hosts.len() {
            if self.hosts[node].raft.is_none() {
                self.start_node(node);
            }
        }
        for raft in self.hosts.iter_mut().filter_map(|host| host.raft.as_mut()) {
            raft.set_apply_backlog(false);
        }
        let target_commit = self.checker.highest_commit.0 + 1;
        let mut read_tokens = Vec::new();
        for _ in 0..3000 {
            for node in 0..self.hosts.len() {
                self.hosts[node].advance(Duration::from_millis(7));
                self.hosts[node].complete_io();
                self.drain_and_check_outputs(node);
            }
            for message in std::mem::take(&mut self.in_flight) {
                if let Some(to) =
                    self.hosts.iter().position(|host| host.local_member() == message.to)
                {
                    self.handle_input(to, Input::Message(message));
                }
            }
            let is_leader = |host: &ScriptHost| host.raft().status().has_committed_in_term;
            if let Some(leader) = self.hosts.iter().position(is_leader) {
                let token = self.new_token();
                let (member, address) = (member(3), "host3:3111".to_owned());
                self.handle_input(leader, Input::FillVacancy { token, member, address });
                let status = self.hosts[leader].raft().status();
                let is_member = |host: &&ScriptHost| {
                    status.configuration.1.member(host.local_member()).is_some()
                };
                let is_settled = self.hosts.iter().filter(is_member).all(|host| {
                    let commit = host.raft().status().commit_index;
                    commit.0 >= target_commit && commit == host.last_index()
                });
                if is_settled && status.is_voter && status.membership_change.is_none() {
                    if read_tokens.is_empty() {
                        read_tokens = self.read_on_all_nodes();
                    } else if read_tokens
                        .iter()
                        .all(|read| !self.checker.pending_reads.contains_key(read))
                    {
                        return;
                    }
                }
                if self.hosts[leader].last_index().0 < target_commit {
                    self.hosts[leader].append_run(vec![b"healed".to_vec()]);
                    self.drain_and_check_outputs(leader);
                }
            }
        }
        let lines: Vec<String> = self
            .hosts
            .iter()
            .map(|host| host.raft().status())
            .map(|status| {
                format!(
                    "{}\n    {}",
                    display::format_status(&status),
                    display::format_membership_change(&status)
                )
            })
            .collect();
        panic!("the cluster doesn't recover\n{}", lines.join("\n"));
    }
}

fn run_seed(seed: u64) -> InvariantChecker {
    // If a check fails, this is the last line of the output.
    println!("FUZZ_SEED={seed}");
    let mut cluster = FuzzCluster::new(seed);
    for step in 0..STEPS_PER_RUN {
        if cluster.faults.has_long_outage {
            cluster.update_long_outage(step * 10 / STEPS_PER_RUN);
        }
        cluster.step();
        if step % 64 == 0 {
            cluster.check_log_matching();
        }
    }
    cluster.check_log_matching();
    cluster.heal_and_check_liveness();
    cluster.check_log_matching();
    cluster.checker
}

#[test]
fn second_snapshot_may_arrive_before_log_is_reset_for_first() {
    run_seed(28_103_122_440_050);
}

#[test]
fn clusters_stay_safe_under_random_faults_and_recover() {
    let env_seed = std::env::var("FUZZ_SEED")
        .ok()
        .map(|seed| seed.parse().expect("FUZZ_SEED must be a number"));
    let default_run_count = if env_seed.is_some() { 1 } else { 120 };
    let run_count = std::env::var("FUZZ_RUNS");
    let run_count = run_count.map_or(default_run_count, |run_count| {
        run_count.parse().expect("FUZZ_RUNS must be a number")
    });
    let first_seed = env_seed.unwrap_or(1);
    let checkers: Vec<InvariantChecker> =
        (first_seed..first_seed + run_count).map(run_seed).collect();
    if env_seed.is_some() {
        return;
    }
    // The runs are only meaningful if they reach the interesting states.
    let total =
        |count: &dyn Fn(&InvariantChecker) -> usize| checkers.iter().map(count).sum::<usize>();
    assert!(total(&|checker| checker.committed.len()) > 1000);
    assert!(total(&|checker| checker.leaders.len()) > 120);
    assert!(total(&|checker| checker.snapshots.len()) > 10);
    let states: BTreeSet<&str> =
        checkers.iter().flat_map(|checker| checker.coverage.keys().copied()).collect();
    assert_eq!(states.len(), 16, "a state was never reached, or a new one is counted: {states:?}");
    for state in states {
        let count = total(&|checker| checker.coverage.get(state).copied().unwrap_or_default());
        assert!(count > 10, "only {count} {state}");
    }
}
