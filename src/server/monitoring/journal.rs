//! Writes the node's log events, each with its role and its term. docs/monitoring.md lists them.
//!
//! The rate of an event that repeats is [limited](repeats). Its detail `repeated` says how many
//! were suppressed. The limiter is asked in one of two ways:
//!
//! - `allow` returns that number if the event may be logged now.
//! - `route` also returns the *target* to write the event with. A repeat that stays out of the log may get
//!   [`TO_RECORD`], and then goes only to the files of events that `raft-ctl explain` reads.
//!
//! This journal has nothing to do with the store's journal of old values.

/// Like [`log::log!`], with the journal's term and role as the first details.
macro_rules! event {
    ($journal:ident, $target:expr, $level:expr, $($key:ident = $value:expr),+; $name:literal) => {
        log::log!(
            target: $target, $level, term = $journal.term.0, role = $journal.role, $($key = $value),+;
            $name
        )
    };
}

mod audit;
mod elections;
mod repeats;
mod snapshots;

use std::net::SocketAddr;
use std::time::Duration;

use log::Level::{self, Debug, Error, Info, Warn};
use log::{info, log};
use raft_consensus::{Event, RoleKind};
use raft_model::log_target::{NODE, RAFT, STORAGE, WIRE};
use raft_model::{Configuration, Member, NodeId, Term, Time};
use raft_ops::config::Config;
use raft_ops::daemon::TO_RECORD;
use raft_wire::Awaited;

use self::repeats::{REPEAT_INTERVAL, Repeats};
use crate::driver::Notice;
use crate::outside::ThreadTime;

/// How long a node waits before it logs which nodes are missing. Nodes that are started together
/// find each other in less.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// How long an election may lack votes before that is logged. A normal election takes less.
const USUAL_ELECTION_TIME: Duration = Duration::from_secs(3);

/// Writes the log events.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The term and the role that each event shows. The core's events update them.
    term: Term,
    role: &'static str,
    /// This node's settings. `raft-ctl explain` compares them with those of the others.
    heartbeat_interval: Duration,
    election_timeout: Duration,
    /// Limits the rate of most events.
    repeats: Repeats,
    /// Counts events that unknown nodes and clients cause. They are counted apart, so that any
    /// number of them can't suppress the node's own.
    strangers: Repeats,
    /// Counts stalls of this node and silences of others. Nothing else can suppress them.
    troubles: Repeats,
    /// Counts reads of all keys, by user and host.
    key_reads: Repeats,
    /// The longest sync since `slow_sync` was last logged.
    slowest_sync: Duration,
    /// The nodes that this one waits for to form a cluster, as of the last attempt to log them.
    awaited: Vec<Awaited>,
    /// When it began to wait for them.
    waiting_since: Option<Time>,
    /// When that was last logged.
    waiting_logged_at: Option<Time>,
    /// When the present election began to lack votes.
    votes_missing_since: Option<Time>,
}

impl Journal {
    pub(crate) fn new() -> Journal {
        Journal { role: "forming", ..Journal::default() }
    }

    /// The node is in a cluster and starts as a follower.
    pub(crate) fn follows(&mut self, term: Term, config: &Config) {
        self.heartbeat_interval = config.cluster.heartbeat_interval;
        self.election_timeout = config.cluster.election_timeout;
        self.term = term;
        self.role = "follower";
    }

    /// The node repairs its log before it takes part.
    pub(crate) fn repairs(&mut self, term: Term) {
        self.term = term;
        self.role = "repairing";
    }

    /// The role that the events show, and the term.
    pub(crate) const fn role_and_term(&self) -> (&'static str, Term) {
        (self.role, self.term)
    }

    pub(crate) fn info(&self, event: &str, detail: &str) {
        self.write(NODE, Info, event, detail);
    }

    pub(crate) fn warn(&self, event: &str, detail: &str) {
        self.write(NODE, Warn, event, detail);
    }

    pub(crate) fn error(&self, event: &str, detail: &str) {
        self.write(NODE, Error, event, detail);
    }

    fn write(&self, target: &str, level: Level, event: &str, detail: &str) {
        log!(target: target, level, term = self.term.0, role = self.role, detail; "{event}");
    }

    pub(crate) fn listening(&self, address: SocketAddr) {
        event!(self, NODE, Info, address = address.to_string(); "listening");
    }

    /// Logs what the driver reports.
    pub(crate) fn notice(&mut self, now: Time, notice: &Notice) {
        match notice {
            Notice::Core(event) => self.core(now, event),
            Notice::SlowSync(took) => self.slow_sync(now, *took),
            Notice::SlowCommit(took) => {
                let route = self.troubles.route(now, "slow_commit", &magnitude(*took), RAFT);
                let Some((target, suppressed)) = route else { return };
                let took = took.as_secs_f64();
                event!(self, target, Debug, seconds = took, repeated = suppressed; "slow_commit");
            }
            Notice::SlowMachine { machine, busy, method } => {
                self.slow_machine(now, machine, *busy, method)
            }
            Notice::SlowExecution { busy, script } => {
                self.slow_execution(now, *busy, script.as_ref())
            }
            Notice::DiskWaits(age) => {
                let route = self.troubles.route(now, "disk_waits", self.role, STORAGE);
                let Some((target, suppressed)) = route else { return };
                let age = age.as_secs_f64();
                event!(self, target, Warn, since_seconds = age, repeated = suppressed; "disk_waits");
            }
            Notice::DiskFull(text) => self.write(STORAGE, Error, "disk_full", text),
            Notice::BadRead(text) => {
                if self.repeats.allow(now, "bad_read", text).is_some() {
                    self.write(STORAGE, Error, "bad_read", text);
                }
            }
            Notice::DiskHasRoom => self.write(STORAGE, Info, "disk_has_room", "writes continue"),
            Notice::VolumeFull(text) => self.error("volume_full", text),
            Notice::VolumeHasRoom => self.info("volume_has_room", "the node takes more data"),
            Notice::MemoryFull(text) => self.error("memory_full", text),
            Notice::MemoryHasRoom => self.info("memory_has_room", "the node takes more data"),
            Notice::NoSpare(text) => {
                let Some(suppressed) = self.repeats.allow(now, "no_spare", "") else { return };
                event!(self, STORAGE, Warn, reason = text, repeated = suppressed; "no_spare");
            }
            Notice::Refused(incident) => self.refusal(incident),
            Notice::Changed(index, change) => self.change(*index, change),
            Notice::ApplicantAdded { node, address, replaces } => {
                event!(self, NODE, Warn, peer = node.number(), address = address, replaces = replaces;
                    "auto_join_begun")
            }
            Notice::Downloaded(actor, download) => self.download(now, actor, *download),
            Notice::Settings => self.info("settings_changed", "an entry has changed them"),
            Notice::FeatureLevel(level) => event!(self, NODE, Info, level = level; "feature_level"),
            Notice::Replaying { applied, entries } => {
                event!(self, NODE, Info, applied = applied, entries = entries; "replaying")
            }
            Notice::CaughtUp { entries } => {
                // The node's clock starts when its data is read.
                let took = now.since(Time::ZERO).as_secs_f64();
                event!(self, NODE, Info, entries = entries, seconds = took; "caught_up")
            }
            Notice::Disputed(report) => {
                let Some(suppressed) = self.repeats.allow(now, "state_disputed", "") else {
                    return;
                };
                let hash = format!("{:032x}", report.hash);
                event!(self, NODE, Error, index = report.index.0, own_hash = hash, repeated = suppressed;
                    "state_disputed");
            }
            Notice::SnapshotSaved { .. }
            | Notice::NoRoomForSnapshot { .. }
            | Notice::NoRoomForChunk(_)
            | Notice::SnapshotBad { .. }
            | Notice::LoadingInPlace(_)
            | Notice::Compacted { .. } => self.snapshot_notice(now, notice),
        }
    }

    fn slow_sync(&mut self, now: Time, took: Duration) {
        self.slowest_sync = self.slowest_sync.max(took);
        let route = self.troubles.route(now, "slow_sync", &magnitude(took), STORAGE);
        let Some((target, suppressed)) = route else { return };
        // A line of the log stands for the suppressed ones, too. The record has each by itself.
        let longest = match target {
            TO_RECORD => took,
            _ => std::mem::take(&mut self.slowest_sync),
        };
        event!(self, target, Warn, took_seconds = longest.as_secs_f64(),
            last_seconds = took.as_secs_f64(), repeated = suppressed; "slow_sync");
    }

    fn slow_execution(&mut self, now: Time, busy: Duration, script: Option<&(String, Duration)>) {
        let route = self.troubles.route(now, "slow_execution", &magnitude(busy), NODE);
        let Some((target, suppressed)) = route else { return };
        let digest = script.map(|(digest, _)| digest.as_str());
        let took = script.map(|(_, took)| took.as_secs_f64());
        event!(self, target, Warn, seconds = busy.as_secs_f64(), script = digest,
            script_seconds = took, repeated = suppressed; "slow_execution");
    }

    fn slow_machine(&mut self, now: Time, machine: &str, busy: Duration, method: &str) {
        let kind = format!("{method} {}", magnitude(busy));
        let route = self.troubles.route(now, "slow_machine", &kind, NODE);
        let Some((target, suppressed)) = route else { return };
        event!(self, target, Warn, seconds = busy.as_secs_f64(), machine = machine, method = method,
            repeated = suppressed; "slow_machine");
    }

    /// Logs that a connection has ended or couldn't be made.
    pub(crate) fn dropped(
        &mut self,
        level: Level,
        now: Time,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let route =
            match self.repeats.allow(now, "connection_dropped", &drop_key(remote, node, reason)) {
                Some(suppressed) => (WIRE, suppressed),
                // A repeat about a node is still recorded, since that node may have been connected
                // in between. If it wasn't, the recorder drops the repeat.
                None if node.is_some() => (TO_RECORD, 0),
                None => return,
            };
        self.connection_dropped(route, level, remote, node, reason);
    }

    /// Logs that this node has refused an incoming connection.
    pub(crate) fn rejected(
        &mut self,
        level: Level,
        now: Time,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let key = drop_key(remote, node, reason);
        if let Some(suppressed) = self.strangers.allow(now, "connection_dropped", &key) {
            self.connection_dropped((WIRE, suppressed), level, remote, node, reason);
        }
    }

    fn connection_dropped(
        &self,
        (target, suppressed): (&str, u64),
        level: Level,
        remote: Option<SocketAddr>,
        node: Option<NodeId>,
        reason: &str,
    ) {
        let from = remote.map_or_else(|| sender(None, node), |remote| remote.to_string());
        // 0 stands for a program that is no node.
        let node = node.map_or(0, NodeId::number);
        event!(self, target, level, peer = node, address = from, reason = reason, repeated = suppressed;
            "connection_dropped");
    }

    /// Logs that the event loop didn't turn for a while, and what its thread did in that time, if
    /// that is known.
    pub(crate) fn note_process_pause(
        &mut self,
        now: Time,
        passed: Duration,
        spent: Option<ThreadTime>,
    ) {
        let route = self.troubles.route(now, "was_away", &magnitude(passed), NODE);
        let Some((target, suppressed)) = route else { return };
        let ran = spent.map(|spent| spent.ran.as_secs_f64());
        let waited = spent.map(|spent| spent.waited.as_secs_f64());
        event!(self, target, Warn, seconds = passed.as_secs_f64(), ran_seconds = ran,
            waited_seconds = waited, repeated = suppressed; "was_away");
    }

    /// Logs that the wall clock was set, by this many seconds. `raft-ctl explain` corrects times by
    /// that, so a correction soon after a mistake is logged, too.
    pub(crate) fn clock_set(&mut self, now: Time, by_seconds: f64) {
        let route = self.repeats.route(now, "clock_set", &format!("{by_seconds:.0}"), NODE);
        let Some((target, suppressed)) = route else { return };
        event!(self, target, Warn, by_seconds = by_seconds, repeated = suppressed; "clock_set");
    }

    /// Logs that the node has turned a client away, because it has as many as it may have.
    pub(crate) fn clients_full(&mut self, now: Time) {
        if let Some(suppressed) = self.repeats.allow(now, "clients_full", self.role) {
            event!(self, WIRE, Warn, repeated = suppressed; "clients_full");
        }
    }

    /// Logs that the system has no descriptor or memory for another connection.
    pub(crate) fn accept_failed(&mut self, now: Time, reason: &str) {
        if let Some(suppressed) = self.repeats.allow(now, "accept_failed", self.role) {
            event!(self, WIRE, Warn, reason = reason, repeated = suppressed; "accept_failed");
        }
    }

    pub(crate) fn client_gone(&self, remote: SocketAddr, reason: &str) {
        event!(self, WIRE, Debug, address = remote.to_string(), reason = reason; "client_gone");
    }

    pub(crate) fn connected(&self, member: Member, remote: SocketAddr, is_called: bool) {
        let direction = if is_called { "called" } else { "accepted" };
        event!(self, WIRE, Debug, peer = member.id.number(), address = remote.to_string(),
            direction = direction; "connected");
    }

    /// Logs which nodes a node without a cluster waits for: after a first delay, when it changes,
    /// and every ten seconds. A node that `joins` waits to be added to an existing cluster.
    pub(crate) fn waits(&mut self, now: Time, waits: Vec<Awaited>, joins: bool) {
        let since = *self.waiting_since.get_or_insert(now);
        if since + SETTLING_TIME > now {
            return;
        }
        let is_due =
            self.waiting_logged_at.is_none_or(|logged_at| logged_at + REPEAT_INTERVAL <= now);
        if !is_due && self.awaited == waits {
            return;
        }
        let describe_node =
            |node: &Awaited| format!("node {} at {}: {}", node.id, node.address, node.why);
        let missing = if !waits.is_empty() {
            waits.iter().map(describe_node).collect::<Vec<_>>().join("; ")
        } else if joins {
            "a cluster that adds this node: `raft-ctl members add`".to_owned()
        } else {
            "a member of the cluster that sends the bootstrap entry".to_owned()
        };
        self.awaited = waits;
        // Even a changed text is limited in rate: if two nodes refuse each other, the reason alternates
        // with each attempt to connect. It may quote any caller's hello, so it counts as a stranger's.
        if self.strangers.allow(now, "waiting", &missing).is_some() || is_due {
            self.waiting_logged_at = Some(now);
            self.info(if joins { "waiting_to_join" } else { "waiting_to_form" }, &missing);
        }
    }

    /// Logs why no leader can be elected, if that lasts, and then every ten seconds.
    pub(crate) fn votes_missing(&mut self, now: Time, why: Option<&str>) {
        let Some(why) = why else {
            self.votes_missing_since = None;
            return;
        };
        let since = *self.votes_missing_since.get_or_insert(now);
        if since + USUAL_ELECTION_TIME <= now
            && self.repeats.allow(now, "votes_missing", "").is_some()
        {
            self.warn("votes_missing", why);
        }
    }

    /// When [`Journal::waits`] has to be called again.
    pub(crate) fn waits_deadline(&self) -> Option<Time> {
        let first = self.waiting_since.map(|since| since + SETTLING_TIME);
        self.waiting_logged_at.map(|logged_at| logged_at + REPEAT_INTERVAL).or(first)
    }

    fn core(&mut self, now: Time, event: &Event) {
        match event {
            Event::Role { role, term, reason } => {
                self.role = role_name(*role);
                self.term = *term;
                event!(self, RAFT, Info, reason = reason; "role");
            }
            Event::Leader { leader, term } => {
                self.term = *term;
                // Whatever has caused this change may cause the next one.
                self.troubles.record_again();
                match leader.map(|leader| leader.id.number()) {
                    None => info!(target: RAFT, term = term.0, role = self.role; "leader_lost"),
                    Some(leader) => event!(self, RAFT, Info, leader = leader; "leader"),
                }
            }
            Event::Voted { .. }
            | Event::VoteRefused { .. }
            | Event::LeaderSilent { .. }
            | Event::PeerSilent { .. }
            | Event::QuorumLost { .. }
            | Event::LeaderReady { .. }
            | Event::Transfer { .. } => self.election_event(now, event),
            Event::Replaced { keep, dropped } => {
                event!(self, RAFT, Warn, keep = keep.0, dropped = dropped.0; "log_end_replaced");
            }
            Event::Configuration { index, configuration } => {
                let members = describe(configuration);
                event!(self, RAFT, Info, index = index.0, members = members; "configuration");
            }
            Event::Behind { peer, base } => {
                event!(self, RAFT, Warn, peer = peer.id.number(), log_begins_behind = base.index.0;
                    "member_too_far_behind");
            }
            Event::Dropped { from, reason } => {
                let key = format!("{} {reason}", from.id);
                let Some(suppressed) = self.repeats.allow(now, "message_dropped", &key) else {
                    return;
                };
                event!(self, RAFT, Debug, peer = from.id.number(), reason = reason, repeated = suppressed;
                    "message_dropped");
            }
            Event::Sending { .. }
            | Event::Receiving { .. }
            | Event::Installed { .. }
            | Event::SnapshotLost(_) => self.snapshot_event(event),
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

/// Formats the members: `1 voter host:port, 2 vacant voter host:port`.
fn describe(configuration: &Configuration) -> String {
    let members = configuration.members().iter().map(|member| {
        let vacant = if member.incarnation.is_none() { "vacant " } else { "" };
        let role = format!("{:?}", member.standing).to_lowercase();
        format!("{} {vacant}{role} {}", member.id, member.address)
    });
    members.collect::<Vec<_>>().join(", ")
}

/// The number of binary digits of a time in milliseconds. Times that differ by more than a factor
/// of two are logged separately, so that a long one isn't hidden by a short one before it.
fn magnitude(time: Duration) -> String {
    (u128::BITS - time.as_millis().leading_zeros()).to_string()
}

/// The other side of a connection. Without the port, since that differs each time.
fn sender(remote: Option<SocketAddr>, node: Option<NodeId>) -> String {
    match (node, remote) {
        (Some(node), _) => format!("node {node}"),
        (None, Some(remote)) => remote.ip().to_string(),
        (None, None) => String::new(),
    }
}

/// Ends of connections count as repeats if this is the same.
fn drop_key(remote: Option<SocketAddr>, node: Option<NodeId>, reason: &str) -> String {
    format!("{} {reason}", sender(remote, node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_just_started_does_not_complain_that_others_are_missing() {
        let mut journal = Journal::new();
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        journal.waits(at(1), Vec::new(), false);
        assert_eq!((journal.waiting_logged_at, journal.waits_deadline()), (None, Some(at(3))));
        journal.waits(at(3), Vec::new(), false);
        assert_eq!(
            (journal.waiting_logged_at, journal.waits_deadline()),
            (Some(at(3)), Some(at(13)))
        );
    }

    #[test]
    fn reasons_for_waiting_that_alternate_are_told_once_each() {
        let mut journal = Journal::new();
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        for second in 0..10 {
            let why = ["it refuses", "it is refused"][second as usize % 2].to_owned();
            let id = NodeId::new(2).unwrap();
            journal.waits(at(second), vec![Awaited { id, address: String::new(), why }], false);
        }
        assert_eq!(journal.waiting_logged_at, Some(at(3)));
    }

    #[test]
    fn refused_connections_never_silence_the_events_of_the_node_itself() {
        let mut journal = Journal::new();
        for number in 0..1000 {
            let reason = format!("refused, wrong_name: the cluster is called {number}");
            journal.rejected(Level::Warn, Time::ZERO, None, None, &reason);
            let awaited =
                Awaited { id: NodeId::new(2).unwrap(), address: String::new(), why: reason };
            let now = Time::ZERO + Duration::from_millis(5 * number);
            journal.waits(now, vec![awaited], false);
        }
        assert_eq!(journal.repeats.allow(Time::ZERO, "no_spare", ""), Some(0));
    }

    #[test]
    fn a_clock_that_is_set_wrongly_and_then_corrected_is_logged_twice() {
        let mut journal = Journal::new();
        journal.clock_set(Time::ZERO, 3600.0);
        journal.clock_set(Time::ZERO, -3600.0);
        let later = Time::ZERO + REPEAT_INTERVAL;
        let left_out = ["3600", "-3600"].map(|by| journal.repeats.allow(later, "clock_set", by));
        assert_eq!(left_out, [Some(0); 2]);
    }
}
