//! [`Core`] wraps [`Raft`], which comments call "the core", with the time of this turn and the outputs for the shell.
//!
//! It guards the order of effects: the shell gets outputs in the order in which they were made, and the core answers
//! each proposal once. Every part builds on it, and it knows none of them. A function with a `&Core` only looks. One
//! with a `&mut Core` may also propose, send, log an event, or end the node.

mod age;
mod job;
mod notice;
mod outbox;
mod output;
mod peers;
mod proposals;
mod shutdown;
mod tokens;

use std::mem;
use std::time::Duration;

use raft_consensus::{Input, LogLimits, Output, Raft};
use raft_model::{Boot, BootstrapEntry, ClusterId, Epoch, Member, Term, Time};
use raft_wire::{LeaderHint, StorageKind};

use self::age::Pause;
pub(crate) use self::job::Stopwatch;
pub use self::job::{Job, JobReport};
pub use self::notice::{AuditedChange, ChangeSubject, Download, Notice};
pub(crate) use self::outbox::Outbox;
pub use self::output::{ClientId, DriverOutput, Halt};
pub use self::peers::PeerFigures;
use self::peers::Peers;
use self::proposals::Proposals;
pub(crate) use self::proposals::{Proposal, Waiter};
use self::shutdown::Stopping;
pub(crate) use self::tokens::{OWN, PREFERRED, TokenKind};

/// What doesn't change about a node while it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct About {
    /// The node's id and incarnation.
    pub me: Member,
    /// The node's label in raft.ini.
    pub label: String,
    /// The node's address, as `host:port`.
    pub address: String,
    pub version: String,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
    /// How many times this data directory was started, this start included.
    pub boot: Boot,
    pub cluster_name: String,
    pub cluster: ClusterId,
    pub epoch: Epoch,
    /// How the log is stored.
    pub storage: StorageKind,
    pub election_timeout: Duration,
    /// How many bytes the log took on disk at the start.
    pub log_bytes: u64,
    /// How many segments the log had at the start.
    pub segments: u32,
}

/// What clients may ask of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub max_value_bytes: u64,
    /// How long Lua may compute for the scripts of a call.
    pub max_script_time: Duration,
    /// The timeout of requests that don't set one.
    pub request_timeout: Duration,
    /// How many bytes of applied entries are kept for watches.
    pub history_bytes: usize,
    /// The most memory that the node may take, in bytes.
    pub max_memory: Option<u64>,
    /// How much the process takes, if that is more than it may, whatever the data needs.
    pub excess_memory: Option<u64>,
}

/// The code and the text of a health problem of this node.
pub(crate) type Problem = (&'static str, String);

#[derive(Debug)]
pub(crate) struct Core {
    raft: Raft,
    about: About,
    limits: Limits,
    /// The cluster's first entry. Snapshots contain it, and nodes that missed it ask for it.
    bootstrap: BootstrapEntry,
    started: Time,
    pause: Option<Pause>,
    leading_term: Option<Term>,
    stopping: Stopping,
    proposals: Proposals,
    peers: Peers,
    outbox: Outbox,
}

impl Core {
    pub(crate) fn new(
        raft: Raft,
        about: About,
        limits: Limits,
        bootstrap: BootstrapEntry,
        now: Time,
    ) -> Core {
        Core {
            raft,
            about,
            limits,
            bootstrap,
            started: now,
            pause: None,
            leading_term: None,
            stopping: Stopping::No,
            proposals: Proposals::default(),
            peers: Peers::default(),
            outbox: Outbox::new(now),
        }
    }

    pub(crate) const fn now(&self) -> Time {
        self.outbox.now
    }

    pub(crate) const fn uptime(&self) -> Duration {
        self.outbox.now.since(self.started)
    }

    pub(crate) const fn about(&self) -> &About {
        &self.about
    }

    pub(crate) const fn me(&self) -> Member {
        self.about.me
    }

    pub(crate) const fn election_timeout(&self) -> Duration {
        self.about.election_timeout
    }

    pub(crate) const fn bootstrap(&self) -> &BootstrapEntry {
        &self.bootstrap
    }

    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.raft.set_recent_bytes(limits.history_bytes as u64);
        self.limits = limits;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        earliest([self.raft.deadline(), self.stopping.deadline()])
    }
}

/// Consensus.
impl Core {
    pub(crate) const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Only for the rollback protection, which the shell runs. The parts use the methods below.
    pub(crate) const fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    pub(crate) fn handle(&mut self, input: Input) {
        self.raft.handle(self.outbox.now, input);
    }

    pub(crate) fn poll_raft(&mut self) -> Option<Output> {
        self.raft.poll()
    }

    pub(crate) fn note_arrival(&mut self, now: Time) {
        self.raft.note_arrival(now);
    }

    pub(crate) fn note_backlog(&mut self, has_backlog: bool) {
        self.raft.note_backlog(has_backlog);
    }

    pub(crate) fn note_writes_blocked(&mut self, are_blocked: bool) {
        self.raft.note_writes_blocked(are_blocked);
    }

    pub(crate) fn set_log_limits(&mut self, limits: LogLimits) {
        self.raft.set_log_limits(limits);
    }

    pub(crate) fn compact_again(&mut self) {
        self.raft.compact_again();
    }

    /// The term that this node led when the core's outputs were last carried out. [`Raft::leads`] is ahead of that
    /// between an input and the next poll.
    pub(crate) const fn leading_term(&self) -> Option<Term> {
        self.leading_term
    }

    /// Brings [`Core::leading_term`] up to date. Returns whether it has changed.
    pub(crate) fn update_leading_term(&mut self) -> bool {
        let present = self.raft.leads();
        mem::replace(&mut self.leading_term, present) != present
    }

    /// Whether there is a [`Core::leading_term`].
    pub(crate) const fn is_leader(&self) -> bool {
        self.leading_term.is_some()
    }

    /// Whether this node leads, and isn't shutting down.
    pub(crate) fn is_active_leader(&self) -> bool {
        self.is_leader() && !self.is_stopping()
    }

    /// The leader and its address. `None` if this node leads or knows no leader.
    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let (term, leader) = self.raft.term_and_leader();
        let leader = leader.filter(|leader| *leader != self.me())?;
        let (_, configuration) = self.raft.configuration();
        let told = self.peers.address(leader.id);
        let address =
            told.or_else(|| configuration.member(leader).map(|member| member.address.as_str()));
        let address = address.unwrap_or_default().to_owned();
        Some(LeaderHint { id: leader.id, term, address })
    }

    /// Transfers leadership to any suitable node, if this node leads. `reason` is for the log.
    pub(crate) fn transfer_away(&mut self, reason: &'static str) {
        let token = TokenKind::Transfer(OWN).token();
        self.handle(Input::Transfer { token, to: None, reason });
    }
}

/// Outputs.
impl Core {
    pub(crate) const fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    pub(crate) fn output(&mut self, output: DriverOutput) {
        self.outbox.output(output);
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.outbox.notice(notice);
    }

    pub(crate) fn has_output(&self) -> bool {
        self.outbox.has_output()
    }

    pub(crate) fn has_garbage(&self) -> bool {
        self.outbox.has_garbage()
    }
}

pub(crate) fn earliest(deadlines: impl IntoIterator<Item = Option<Time>>) -> Option<Time> {
    deadlines.into_iter().flatten().min()
}
