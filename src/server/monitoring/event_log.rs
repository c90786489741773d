//! Writes the node's log events, each tagged with the current role and term.
//! [`LogEvent`] defines the events.
//!
//! Repeated events are [rate-limited](rate_limit), and their `repeated` field counts the suppressed
//! occurrences. Each pair of event name and key is limited separately, so the key `""` limits an
//! event as a whole. The limiter has two methods:
//!
//! - `allow` returns that count if the event may be logged now.
//! - `route` also returns the log *target* to use. A suppressed event may get the target
//!   [`RECORDER_TARGET`], and then goes only to the recorder, whose event files `raft-ctl explain`
//!   reads.

/// Like [`log_event!`], but adds the logger's term and role as the first fields.
macro_rules! event {
    ($logger:ident, $event:ident $(, $option:ident: $value:expr)*; $($fields:tt)+) => {
        raft_model::log_event!(LogEvent::$event $(, $option: $value)*;
            term = $logger.term.0, role = $logger.role, $($fields)+)
    };
}

mod audit;
mod elections;
mod rate_limit;
mod snapshots;

use std::net::SocketAddr;
use std::time::Duration;

use log::{Level, log};
use raft_consensus::{Event, RoleKind, VoterCount};
use raft_model::events::{LogEvent, log_event};
use raft_model::log_target::WIRE;
use raft_model::{Member, NodeId, Term, Time};
use raft_ops::config::Config;
use raft_ops::daemon::{RECORDER_TARGET, format_nodes};
use raft_wire::MissingNode;
use raft_wire::cause_text::format_members;

use self::rate_limit::{EventRateLimiter, REPEAT_INTERVAL};
use crate::driver::{NodeEvent, Overload};
use crate::io_trait::ThreadTime;

/// How long a node waits before logging which nodes are missing. Nodes that start together find
/// each other sooner.
const MISSING_NODES_LOG_DELAY: Duration = Duration::from_secs(2);

/// How long an election may lack votes before a warning is logged. A normal election finishes
/// sooner.
const MISSING_VOTES_LOG_DELAY: Duration = Duration::from_secs(3);

/// Formats and rate-limits the node's log events.
#[derive(Debug, Default)]
pub(crate) struct EventLogger {
    /// The term and role attached to each event. Events from the Raft core update them.
    term: Term,
    role: &'static str,
    /// This node's timing settings. `raft-ctl explain` compares them across nodes.
    heartbeat_interval: Duration,
    election_timeout: Duration,
    /// Limits the rate of most events.
    limiter: EventRateLimiter,
    /// Limits events caused by unknown nodes and clients. The limiter is separate so that a flood
    /// of such events can't suppress the node's own events.
    untrusted_limiter: EventRateLimiter,
    /// Limits events about local stalls and silent peers, so that no other events can suppress
    /// them.
    stall_limiter: EventRateLimiter,
    /// Limits events about reads of all keys, per user and host.
    key_read_limiter: EventRateLimiter,
    /// The longest sync since `slow_sync` was last logged.
    slowest_sync: Duration,
    /// The nodes still needed to bootstrap the cluster, as of the last attempt to log them.
    missing_nodes: Vec<MissingNode>,
    /// When this node started waiting for the missing nodes.
    waiting_since: Option<Time>,
    /// When the missing nodes were last logged.
    waiting_logged_at: Option<Time>,
    /// Since when the current election has lacked votes.
    votes_missing_since: Option<Time>,
    /// The reachable voters while they are no quorum, and when to log them next.
    minority: Option<(VoterCount, Time)>,
}

impl EventLogger {
    /// Creates the logger of a node that has no cluster yet, whose role is logged as `forming`.
    pub(crate) fn new() -> EventLogger {
        EventLogger { role: "forming", ..EventLogger::default() }
    }

    /// Records that the node has a cluster and is starting as a follower.
    pub(crate) fn set_follower(&mut self, term: Term, config: &Config) {
        self.heartbeat_interval = config.cluster.heartbeat_interval;
        self.election_timeout = config.cluster.election_timeout;
        self.term = term;
        self.role = "follower";
    }

    /// Records that the node is repairing its log before it participates in the cluster.
    pub(crate) fn set_repairing(&mut self, term: Term) {
        self.term = term;
        self.role = "repairing";
    }

    /// Returns the role and term attached to events.
    pub(crate) const fn role_and_term(&self) -> (&'static str, Term) {
        (self.role, self.term)
    }

    /// Logs an event whose only field is `detail`.
    pub(crate) fn log(&self, event: LogEvent, detail: &str) {
        let definition = event.definition();
        debug_assert!(definition.accepts_field("detail"), "{event} has no detail");
        log!(logger: definition.logger(), target: definition.target, definition.level,
            term = self.term.0, role = self.role, detail; "");
    }

    pub(crate) fn log_listening(&self, address: SocketAddr) {
        event!(self, Listening; address = address.to_string());
    }

    pub(crate) fn log_packet_loss(&self, peer: NodeId, percent: i64, duration: Duration) {
        event!(self, PacketLoss; peer = peer.number(), percent, seconds = duration.as_secs_f64());
    }

    pub(crate) fn log_packet_loss_ended(&self, peer: NodeId) {
        event!(self, PacketLossEnded; peer = peer.number());
    }

    /// Logs an event reported by the driver.
    pub(crate) fn log_node_event(&mut self, now: Time, node_event: &NodeEvent) {
        match node_event {
            NodeEvent::Raft(event) => self.log_raft_event(now, event),
            NodeEvent::Plain(event, detail) => self.log(*event, detail),
            NodeEvent::SlowSync(elapsed) => self.log_slow_sync(now, *elapsed),
            NodeEvent::SlowCommit(elapsed) => self.log_slow_commit(now, *elapsed),
            NodeEvent::Overload(overload) => self.log_overload(overload),
            NodeEvent::SlowStateMachine { machine, busy_for, method } => {
                self.log_slow_state_machine(now, machine, *busy_for, method)
            }
            NodeEvent::SlowExecution { busy_for, script } => {
                self.log_slow_execution(now, *busy_for, script.as_ref())
            }
            NodeEvent::SlowDisk(age) => self.log_slow_disk(now, *age),
            NodeEvent::ReadFailed(text) => {
                if self.limiter.allow(now, LogEvent::BadRead, text).is_some() {
                    self.log(LogEvent::BadRead, text);
                }
            }
            NodeEvent::NoSpaceForSpare(text) => {
                let Some(suppressed) = self.limiter.allow(now, LogEvent::NoSpare, "") else {
                    return;
                };
                event!(self, NoSpare; reason = text, repeated = suppressed);
            }
            NodeEvent::ClientRejected(record) => self.log_rejection(record),
            NodeEvent::AdminChange(index, change) => self.log_admin_change(*index, change),
            NodeEvent::AutoJoinStarted { node, address, is_replacement } => {
                event!(self, AutoJoinBegun; peer = node.number(), address,
                    replaces = is_replacement)
            }
            NodeEvent::Downloaded(actor, download) => self.log_download(now, actor, *download),
            NodeEvent::FeatureLevelRaised(level) => event!(self, FeatureLevel; level),
            NodeEvent::Replaying { applied, entries } => event!(self, Replaying; applied, entries),
            NodeEvent::ReplayFinished { entries } => {
                // The node's clock starts once its data has been read.
                let elapsed = now.since(Time::ZERO).as_secs_f64();
                event!(self, CaughtUp; entries, seconds = elapsed)
            }
            NodeEvent::StateDisputed(report) => {
                let Some(suppressed) = self.limiter.allow(now, LogEvent::StateDisputed, "") else {
                    return;
                };
                let hash = format!("{:032x}", report.hash);
                event!(self, StateDisputed; index = report.index.0, own_hash = hash,
                    repeated = suppressed);
            }
            NodeEvent::SnapshotSaved { .. }
            | NodeEvent::NoSpaceForSnapshot { .. }
            | NodeEvent::SnapshotUnrestorable { .. }
            | NodeEvent::NoSpaceForChunk(_)
            | NodeEvent::SnapshotCorrupt { .. }
            | NodeEvent::LoadingInPlace(_)
            | NodeEvent::Compacted { .. } => self.log_driver_snapshot_event(now, node_event),
        }
    }

    fn log_slow_sync(&mut self, now: Time, elapsed: Duration) {
        self.slowest_sync = self.slowest_sync.max(elapsed);
        let route = self.stall_limiter.route(now, LogEvent::SlowSync, &duration_bucket(elapsed));
        let Some((target, suppressed)) = route else { return };
        // A log line also covers the suppressed events, whereas the recorder gets each event
        // individually.
        let longest = match target {
            RECORDER_TARGET => elapsed,
            _ => std::mem::take(&mut self.slowest_sync),
        };
        event!(self, SlowSync, target: target; took_seconds = longest.as_secs_f64(),
            last_seconds = elapsed.as_secs_f64(), repeated = suppressed);
    }

    fn log_slow_commit(&mut self, now: Time, elapsed: Duration) {
        let route = self.stall_limiter.route(now, LogEvent::SlowCommit, &duration_bucket(elapsed));
        let Some((target, suppressed)) = route else { return };
        let elapsed = elapsed.as_secs_f64();
        event!(self, SlowCommit, target: target; seconds = elapsed, repeated = suppressed);
    }

    fn log_overload(&mut self, overload: &Overload) {
        let (resource, rejected) = (overload.resource.as_str(), overload.rejected_writes);
        let seconds = overload.duration.as_secs_f64();
        if overload.has_ended {
            event!(self, OverloadEnded; resource, seconds, rejected);
        } else {
            event!(self, Overloaded; resource, seconds, rejected,
                reason = overload.resource.diagnosis());
        }
    }

    fn log_slow_disk(&mut self, now: Time, age: Duration) {
        let route = self.stall_limiter.route(now, LogEvent::DiskWaits, self.role);
        let Some((target, suppressed)) = route else { return };
        let age = age.as_secs_f64();
        event!(self, DiskWaits, target: target; since_seconds = age, repeated = suppressed);
    }

    fn log_slow_execution(
        &mut self,
        now: Time,
        busy_for: Duration,
        script: Option<&(String, Duration)>,
    ) {
        let route =
            self.stall_limiter.route(now, LogEvent::SlowExecution, &duration_bucket(busy_for));
        let Some((target, suppressed)) = route else { return };
        let digest = script.map(|(digest, _)| digest.as_str());
        let elapsed = script.map(|(_, elapsed)| elapsed.as_secs_f64());
        event!(self, SlowExecution, target: target; seconds = busy_for.as_secs_f64(),
            script = digest, script_seconds = elapsed, repeated = suppressed);
    }

    fn log_slow_state_machine(
        &mut self,
        now: Time,
        machine: &str,
        busy_for: Duration,
        method: &str,
    ) {
        let key = format!("{method} {}", duration_bucket(busy_for));
        let route = self.stall_limiter.route(now, LogEvent::SlowMachine, &key);
        let Some((target, suppressed)) = route else { return };
        event!(self, SlowMachine, target: target; seconds = busy_for.as_secs_f64(), machine,
            method, repeated = suppressed);
    }

    /// Logs that a connection was closed or couldn't be established.
    pub(crate) fn log_connection_dropped(
        &mut self,
        level: Level,
        now: Time,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let route = match self.limiter.allow(
            now,
            LogEvent::ConnectionDropped,
            &disconnect_key(remote, node, reason),
        ) {
            Some(suppressed) => (WIRE, suppressed),
            // A repeated event about a node is still recorded, since the node may have
            // reconnected in between. If it hasn't, the recorder drops the event.
            None if node.is_some() => (RECORDER_TARGET, 0),
            None => return,
        };
        self.write_connection_dropped(route, level, remote, node, reason);
    }

    /// Logs that this node has rejected an inbound connection.
    pub(crate) fn log_connection_rejected(
        &mut self,
        level: Level,
        now: Time,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let key = disconnect_key(remote, node, reason);
        if let Some(suppressed) =
            self.untrusted_limiter.allow(now, LogEvent::ConnectionDropped, &key)
        {
            self.write_connection_dropped((WIRE, suppressed), level, remote, node, reason);
        }
    }

    fn write_connection_dropped(
        &self,
        (target, suppressed): (&str, u64),
        level: Level,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let address = remote.map_or_else(|| format_remote(None, node), |remote| remote.to_string());
        // 0 means that the remote side is not a node.
        let node = node.map_or(0, NodeId::number);
        event!(self, ConnectionDropped, target: target, level: level; peer = node, address, reason,
            repeated = suppressed);
    }

    /// Logs that the event loop was paused, and how its thread spent that time, if known.
    pub(crate) fn log_process_pause(
        &mut self,
        now: Time,
        elapsed: Duration,
        thread_time: Option<ThreadTime>,
    ) {
        let route = self.stall_limiter.route(now, LogEvent::WasAway, &duration_bucket(elapsed));
        let Some((target, suppressed)) = route else { return };
        let run_seconds = thread_time.map(|thread_time| thread_time.cpu_time.as_secs_f64());
        let wait_seconds = thread_time.map(|thread_time| thread_time.run_queue_time.as_secs_f64());
        event!(self, WasAway, target: target; seconds = elapsed.as_secs_f64(),
            ran_seconds = run_seconds, waited_seconds = wait_seconds, repeated = suppressed);
    }

    /// Logs that the wall clock was stepped by `step_seconds`. `raft-ctl explain` adjusts
    /// timestamps by each step, so a correction soon after a wrong step is logged too.
    pub(crate) fn log_clock_step(&mut self, now: Time, step_seconds: f64) {
        let route = self.limiter.route(now, LogEvent::ClockSet, &format!("{step_seconds:.0}"));
        let Some((target, suppressed)) = route else { return };
        event!(self, ClockSet, target: target; by_seconds = step_seconds, repeated = suppressed);
    }

    /// Logs that a client was rejected because the node has reached its connection limit.
    pub(crate) fn log_clients_full(&mut self, now: Time) {
        if let Some(suppressed) = self.limiter.allow(now, LogEvent::ClientsFull, self.role) {
            event!(self, ClientsFull; repeated = suppressed);
        }
    }

    /// Logs that the OS has no file descriptor or memory left for another connection.
    pub(crate) fn log_accept_failed(&mut self, now: Time, reason: &str) {
        if let Some(suppressed) = self.limiter.allow(now, LogEvent::AcceptFailed, self.role) {
            event!(self, AcceptFailed; reason, repeated = suppressed);
        }
    }

    pub(crate) fn log_client_disconnected(&self, remote: SocketAddr, reason: &str) {
        event!(self, ClientGone; address = remote.to_string(), reason);
    }

    pub(crate) fn log_peer_connected(&self, member: Member, remote: SocketAddr, is_outbound: bool) {
        let direction = if is_outbound { "called" } else { "accepted" };
        event!(self, Connected; peer = member.id.number(), address = remote.to_string(), direction);
    }

    /// Logs the nodes that a node without a cluster is waiting for: after an initial delay, when
    /// the list changes, and every ten seconds. `is_joining` means that the node is waiting to be
    /// added to an existing cluster. Only the first `absent_count` of the nodes are absent.
    pub(crate) fn log_missing_nodes(
        &mut self,
        now: Time,
        missing_nodes: Vec<MissingNode>,
        absent_count: usize,
        is_joining: bool,
    ) {
        let waiting_since = *self.waiting_since.get_or_insert(now);
        if waiting_since + MISSING_NODES_LOG_DELAY > now {
            return;
        }
        let is_due =
            self.waiting_logged_at.is_none_or(|logged_at| logged_at + REPEAT_INTERVAL <= now);
        if !is_due && self.missing_nodes == missing_nodes {
            return;
        }
        let format_node =
            |node: &MissingNode| format!("node {} at {}: {}", node.id, node.address, node.why);
        let detail = if !missing_nodes.is_empty() {
            missing_nodes.iter().map(format_node).collect::<Vec<_>>().join("; ")
        } else if is_joining {
            "a cluster that adds this node: `raft-ctl members add`".to_owned()
        } else {
            "a member of the cluster that sends the bootstrap entry".to_owned()
        };
        self.missing_nodes = missing_nodes;
        // Even a changed message is rate-limited: if two nodes reject each other, the reason
        // alternates with each connection attempt. The reason may quote any inbound hello, so it
        // counts as untrusted.
        if self.untrusted_limiter.allow(now, LogEvent::WaitingToForm, &detail).is_some() || is_due {
            self.waiting_logged_at = Some(now);
            let absent_ids = self.missing_nodes.iter().take(absent_count).map(|node| node.id);
            if is_joining {
                self.log(LogEvent::WaitingToJoin, &detail);
            } else {
                let absent = (absent_count > 0).then(|| format_nodes(absent_ids));
                event!(self, WaitingToForm; detail = detail.as_str(), text_nodes = absent);
            }
        }
    }

    /// Logs why no leader can be elected, once the condition has persisted and then every ten
    /// seconds.
    pub(crate) fn log_missing_votes(&mut self, now: Time, reason: Option<&str>) {
        let Some(reason) = reason else {
            self.votes_missing_since = None;
            return;
        };
        let since = *self.votes_missing_since.get_or_insert(now);
        if since + MISSING_VOTES_LOG_DELAY <= now
            && self.limiter.allow(now, LogEvent::VotesMissing, "").is_some()
        {
            self.log(LogEvent::VotesMissing, reason);
        }
    }

    /// Returns when [`EventLogger::log_missing_nodes`] must be called again.
    pub(crate) fn missing_nodes_deadline(&self) -> Option<Time> {
        let first_deadline = self.waiting_since.map(|since| since + MISSING_NODES_LOG_DELAY);
        self.waiting_logged_at.map(|logged_at| logged_at + REPEAT_INTERVAL).or(first_deadline)
    }

    fn log_raft_event(&mut self, now: Time, event: &Event) {
        match event {
            Event::RoleChanged { role, term, reason, votes } => {
                self.role = role_name(*role);
                self.term = *term;
                let reason = reason.as_str();
                match votes.as_ref().map(VoterCount::to_string) {
                    Some(votes) => event!(self, Role; reason, text_votes = votes),
                    None => event!(self, Role; reason),
                }
            }
            Event::LeaderChanged { leader, term } => {
                self.term = *term;
                // The cause of this leader change may also cause the next one.
                self.stall_limiter.reset_recorded_counts();
                match leader.map(|leader| leader.id.number()) {
                    None => log_event!(LogEvent::LeaderLost; term = term.0, role = self.role),
                    Some(leader) => event!(self, Leader; leader),
                }
            }
            Event::VoteGranted { .. }
            | Event::VoteRejected { .. }
            | Event::LeaderSilent { .. }
            | Event::PeerSilent { .. }
            | Event::LargeMessagesLost { .. }
            | Event::QuorumLost { .. }
            | Event::LeaderReady { .. }
            | Event::LeadershipTransfer { .. } => self.log_election_event(now, event),
            Event::LogTruncated { last_kept, last_dropped } => {
                event!(self, LogEndReplaced; keep = last_kept.0, dropped = last_dropped.0);
            }
            Event::ConfigurationChanged { index, configuration } => {
                let members = format_members(configuration);
                event!(self, Configuration; index = index.0, members);
            }
            Event::SnapshotUnavailable { peer, base } => {
                event!(self, MemberTooFarBehind; peer = peer.id.number(),
                    log_begins_behind = base.index.0);
            }
            Event::MessageDropped { from, reason } => {
                let key = format!("{} {reason}", from.id);
                let Some(suppressed) = self.limiter.allow(now, LogEvent::MessageDropped, &key)
                else {
                    return;
                };
                event!(self, MessageDropped; peer = from.id.number(), reason,
                    repeated = suppressed);
            }
            Event::SendingSnapshot { .. }
            | Event::ReceivingSnapshot { .. }
            | Event::SnapshotInstalled { .. }
            | Event::SnapshotLost(_) => self.log_raft_snapshot_event(event),
        }
    }
}

const fn role_name(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "follower",
        RoleKind::PreCandidate => "pre_candidate",
        RoleKind::Candidate => "candidate",
        RoleKind::Leader => "leader",
    }
}

/// Returns the bit length of a duration in milliseconds, as a rate limit key. Durations that differ
/// by more than a factor of two are limited separately, so that a short one doesn't hide a later
/// long one.
fn duration_bucket(duration: Duration) -> String {
    (u128::BITS - duration.as_millis().leading_zeros()).to_string()
}

/// Formats the remote side of a connection. Omits the port, which differs for each connection.
fn format_remote(remote: Option<SocketAddr>, node: Option<NodeId>) -> String {
    match (node, remote) {
        (Some(node), _) => format!("node {node}"),
        (None, Some(remote)) => remote.ip().to_string(),
        (None, None) => String::new(),
    }
}

/// Returns the rate limit key for a dropped connection.
fn disconnect_key(remote: Option<SocketAddr>, node: Option<NodeId>, reason: &str) -> String {
    format!("{} {reason}", format_remote(remote, node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_nodes_are_not_logged_right_after_startup() {
        let mut logger = EventLogger::new();
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        logger.log_missing_nodes(at(1), Vec::new(), 0, false);
        assert_eq!(
            (logger.waiting_logged_at, logger.missing_nodes_deadline()),
            (None, Some(at(3)))
        );
        logger.log_missing_nodes(at(3), Vec::new(), 0, false);
        assert_eq!(
            (logger.waiting_logged_at, logger.missing_nodes_deadline()),
            (Some(at(3)), Some(at(13)))
        );
    }

    #[test]
    fn alternating_wait_reasons_are_logged_once_each() {
        let mut logger = EventLogger::new();
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        for second in 0..10 {
            let reason = ["it refuses", "it is refused"][second as usize % 2].to_owned();
            let id = NodeId::new(2).unwrap();
            logger.log_missing_nodes(
                at(second),
                vec![MissingNode { id, address: String::new(), why: reason }],
                1,
                false,
            );
        }
        assert_eq!(logger.waiting_logged_at, Some(at(3)));
    }

    #[test]
    fn rejected_connections_do_not_suppress_local_events() {
        let mut logger = EventLogger::new();
        for attempt in 0..1000 {
            let reason = format!("refused, wrong_name: the cluster is called {attempt}");
            logger.log_connection_rejected(Level::Warn, Time::ZERO, None, None, &reason);
            let missing_node =
                MissingNode { id: NodeId::new(2).unwrap(), address: String::new(), why: reason };
            let now = Time::ZERO + Duration::from_millis(5 * attempt);
            logger.log_missing_nodes(now, vec![missing_node], 1, false);
        }
        assert_eq!(logger.limiter.allow(Time::ZERO, LogEvent::NoSpare, ""), Some(0));
    }

    #[test]
    fn clock_step_and_its_correction_are_both_logged() {
        let mut logger = EventLogger::new();
        logger.log_clock_step(Time::ZERO, 3600.0);
        logger.log_clock_step(Time::ZERO, -3600.0);
        let later = Time::ZERO + REPEAT_INTERVAL;
        let suppressed =
            ["3600", "-3600"].map(|step| logger.limiter.allow(later, LogEvent::ClockSet, step));
        assert_eq!(suppressed, [Some(0); 2]);
    }
}
