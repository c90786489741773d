//! One node under test: the core, and a node around it that carries out its outputs. Its disk and
//! network are plain data.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_consensus::{Config, Input, Output, Raft, Restored, Token, Write};
use raft_model::{
    Append, Batch, BatchBuilder, Body, Boot, Bootstrap, ClusterId, Configuration,
    ENTRY_HEADER_BYTES, EntryHeader, EntryKind, Epoch, HardState, Incarnation, Index, LogId,
    LogTime, Member, MemberInfo, MemberRole, Message, NodeId, Span, Term, TermRun, Time, WriteSeq,
};

use super::snapshots::{Files, Part, RecordingMachine, Snapshot};

/// Where each clock starts. No duration comes near it, so a time is never mistaken for one.
pub(crate) const CLOCK_START: Time = Time::from_nanos(1_000_000_000_000_000_000);

/// An entry as the tests store it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// Kind, id and log time.
    pub header: EntryHeader,
    /// The payload.
    pub payload: Vec<u8>,
}

impl Stored {
    pub(crate) fn bytes(&self) -> u64 {
        (ENTRY_HEADER_BYTES + self.payload.len()) as u64
    }
}

/// The durable state, which survives a power cut.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// Term, vote and lease grant.
    pub hard_state: HardState,
    /// The id of the entry before the first one of the log.
    pub base: LogId,
    /// The entries after `base`.
    pub entries: Vec<Stored>,
    /// The newest first.
    pub snapshots: Vec<Snapshot>,
    /// A partly received snapshot.
    pub part: Option<Part>,
    /// How many times the node was started.
    pub boot: Boot,
}

impl Disk {
    /// The id of the last entry of the log.
    pub fn last(&self) -> LogId {
        self.entries.last().map_or(self.base, |entry| entry.header.id)
    }

    /// Whether the log holds the entry `id`, or a snapshot covers it.
    pub fn holds(&self, id: LogId) -> bool {
        let position = id.index.0.checked_sub(self.base.index.0 + 1);
        position.is_none_or(|position| {
            self.entries.get(position as usize).is_some_and(|entry| entry.header.id == id)
        })
    }

    /// Empties the disk, except for a snapshot that ends with `base`.
    pub fn begin_behind(&mut self, base: LogId, configuration: Configuration) {
        let snapshot = Snapshot::new(&RecordingMachine::new(base), (base.index, configuration));
        (self.base, self.entries, self.snapshots) = (base, Vec::new(), vec![snapshot]);
    }

    /// Adds a snapshot.
    pub(crate) fn keep(&mut self, snapshot: Snapshot) {
        self.snapshots.retain(|kept| kept.id.last != snapshot.id.last);
        let newer = |kept: &Snapshot| kept.id.last.index > snapshot.id.last.index;
        let place = self.snapshots.partition_point(newer);
        self.snapshots.insert(place, snapshot);
    }

    /// The first step of a start: if the log lacks the last entry of the newest snapshot, it
    /// restarts after that entry.
    fn recover(&mut self) {
        if let Some(newest) = self.snapshots.first().map(|newest| newest.id.last)
            && !self.holds(newest)
        {
            (self.base, self.entries) = (newest, Vec::new());
        }
    }

    fn write(&mut self, write: &PendingWrite) {
        if let Some(base) = write.write.reset {
            assert_eq!((write.write.hard_state, write.entries.len()), (None, 0));
            // A second snapshot may have replaced the first while this write waited.
            let covers = |last: LogId| last == base || last.index > base.index;
            assert!(
                self.snapshots.iter().any(|kept| covers(kept.id.last)),
                "no snapshot covers {base}"
            );
            (self.base, self.entries) = (base, Vec::new());
        }
        self.hard_state = write.write.hard_state.unwrap_or(self.hard_state);
        self.entries.truncate((write.write.keep.index.0 - self.base.index.0) as usize);
        assert_eq!(self.last(), write.write.keep, "what is kept isn't on the disk");
        assert!(write.entries.iter().all(|entry| entry.header.id.term <= self.hard_state.term));
        self.entries.extend(write.entries.iter().cloned());
    }

    fn restored(&self) -> Restored {
        let mut runs: Vec<TermRun> = Vec::new();
        let newest = self.snapshots.first();
        let (last, last_time) = newest
            .map_or((LogId::ORIGIN, LogTime(0)), |newest| (newest.id.last, newest.machine.time));
        let mut configurations =
            newest.map_or_else(Vec::new, |newest| vec![newest.configuration.clone()]);
        for entry in &self.entries {
            let LogId { term, index } = entry.header.id;
            if runs.last().is_none_or(|run| run.term < term) {
                runs.push(TermRun { term, first: index });
            }
            if index > last.index
                && let Some(configuration) = configuration_in(entry)
            {
                configurations.push((index, configuration));
            }
        }
        Restored {
            hard_state: self.hard_state,
            base: self.base,
            runs,
            last: self.last().index,
            last_time: self.entries.last().map_or(last_time, |entry| entry.header.time),
            configurations,
            applied: last.index,
            snapshots: self.snapshots.iter().map(|kept| kept.id).collect(),
            receiving: self.part.as_ref().map(|part| (part.snapshot, part.bytes.len() as u64)),
            boot: self.boot,
        }
    }
}

/// A write that was issued and isn't complete.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    pub(crate) write: Write,
    pub(crate) entries: Vec<Stored>,
}

/// A pending read of entries that are only on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    peer: Member,
    ticket: u64,
    first: Index,
    last: Index,
    max_bytes: u64,
}

/// A node: the core, its disk, and the work that it has asked for.
#[derive(Clone)]
pub struct Host {
    /// The settings of the core.
    pub config: Config,
    /// What survives a crash.
    pub disk: Disk,
    /// The core. `None` while the node is down.
    pub raft: Option<Raft>,
    /// The node's own clock.
    pub now: Time,
    /// Writes that aren't complete, in order.
    pub writes: VecDeque<PendingWrite>,
    /// Pending reads of entries, in order.
    pub(crate) reads: VecDeque<PendingRead>,
    /// Pending work on snapshots.
    pub files: Files,
    /// Messages that the caller must take and deliver.
    pub outbox: VecDeque<Message>,
    /// The state machine.
    pub(crate) machine: RecordingMachine,
    /// The log as the process sees it: all entries after `base`.
    pub entries: Vec<Stored>,
    /// The id of the entry before the first one of the log.
    pub base: LogId,
    /// The payloads of proposals that aren't in the log yet.
    pub(crate) proposals: BTreeMap<Token, Vec<u8>>,
    /// Entries up to this index aren't in memory.
    pub(crate) released: Index,
    /// The entries that were last read for each peer.
    pub(crate) last_read: BTreeMap<Member, Span>,
    /// The configuration that was in force when the outputs were last carried out. The node commits
    /// under it what the next outputs report as committed.
    pub in_force: Configuration,
}

impl Host {
    /// A node that isn't running.
    pub fn new(config: Config, disk: Disk) -> Host {
        Host {
            config,
            disk,
            raft: None,
            now: CLOCK_START,
            writes: VecDeque::new(),
            reads: VecDeque::new(),
            files: Files::default(),
            outbox: VecDeque::new(),
            machine: RecordingMachine::new(LogId::ORIGIN),
            entries: Vec::new(),
            base: LogId::ORIGIN,
            proposals: BTreeMap::new(),
            released: Index::ZERO,
            last_read: BTreeMap::new(),
            in_force: Configuration::default(),
        }
    }

    /// The member that this node is.
    pub fn me(&self) -> Member {
        self.config.me
    }

    /// Starts the node with what is on its disk. All random numbers of the core follow from `seed`.
    pub fn start(&mut self, seed: u64) {
        assert!(self.raft.is_none(), "it runs already");
        self.disk.boot = self.disk.boot.next();
        self.disk.recover();
        (self.entries, self.base) = (self.disk.entries.clone(), self.disk.base);
        self.released = self.disk.last().index;
        let newest = self.disk.snapshots.first();
        self.machine =
            newest.map_or(RecordingMachine::new(LogId::ORIGIN), |newest| newest.machine.clone());
        let restored = self.disk.restored();
        let raft = Raft::new(self.config.clone(), restored, self.now, seed);
        self.in_force = raft.configuration().1.clone();
        self.raft = Some(raft);
    }

    /// Starts the node with a seed that follows from its id and from how often it was started.
    pub(crate) fn start_as_in_scripts(&mut self) {
        self.start(u64::from(self.me().id.number()) * 1000 + self.disk.boot.0);
    }

    /// The process crashes. Of the pending writes, the first `survived` had reached the disk, and
    /// perhaps the hard state of the next one.
    pub fn crash(&mut self, survived: usize, then_hard_state: bool) {
        self.raft = None;
        for write in self.writes.drain(..survived.min(self.writes.len())) {
            self.disk.write(&write);
        }
        if let Some(next) = self.writes.front().filter(|_| then_hard_state) {
            self.disk.hard_state = next.write.hard_state.unwrap_or(self.disk.hard_state);
        }
        self.writes.clear();
        self.reads.clear();
        self.files = Files::default();
        self.outbox.clear();
        self.proposals.clear();
        self.last_read.clear();
    }

    /// The core.
    ///
    /// # Panics
    ///
    /// If the node is down.
    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("it runs")
    }

    /// Passes an input to the core.
    ///
    /// # Panics
    ///
    /// If the node is down.
    pub fn handle(&mut self, input: Input) {
        self.raft.as_mut().expect("it runs").handle(self.now, input);
    }

    /// A client proposes an entry with this payload.
    pub fn propose(&mut self, token: Token, payload: Vec<u8>) {
        let bytes = (ENTRY_HEADER_BYTES + payload.len()) as u64;
        self.proposals.insert(token, payload);
        self.handle(Input::Propose { token, kind: EntryKind::COMMAND, bytes });
    }

    /// Advances the node's clock, and tells the core.
    pub fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        self.handle(Input::Tick);
    }

    /// The time until the next deadline of the core.
    fn until_deadline(&self) -> Duration {
        self.raft().deadline().expect("a node always waits for something").since(self.now)
    }

    /// Advances the node's clock to its next deadline, and tells the core.
    pub(crate) fn time_out(&mut self) {
        self.advance(self.until_deadline());
    }

    /// The connection to this node ends, and its port refuses the next one.
    pub(crate) fn find_port_closed(&mut self, peer: Member) {
        self.handle(Input::Disconnected(peer));
        self.handle(Input::PortClosed(peer.id));
    }

    /// Advances the node's clock to its next deadline, without a tick. The core learns of it with
    /// the next input.
    pub(crate) fn wait(&mut self) {
        self.now = self.now + self.until_deadline();
    }

    /// Completes the first `count` writes and reports the last of them.
    pub fn persist(&mut self, count: usize) {
        let mut seq = WriteSeq::ZERO;
        for write in self.writes.drain(..count.min(self.writes.len())) {
            self.disk.write(&write);
            seq = write.write.seq;
        }
        self.handle(Input::Persisted(seq));
    }

    /// Completes term and vote of all writes, and reports that. Their entries still wait, because the
    /// disk has no room for them.
    pub(crate) fn persist_votes(&mut self) {
        let Some(last) = self.writes.back().map(|pending| pending.write.seq) else { return };
        for pending in &mut self.writes {
            self.disk.hard_state = pending.write.hard_state.take().unwrap_or(self.disk.hard_state);
        }
        self.handle(Input::VotePersisted(last));
    }

    /// Completes all writes, and does one piece of each other kind of work.
    pub fn work(&mut self) {
        if !self.writes.is_empty() {
            self.persist(usize::MAX);
        }
        self.read_log();
        self.work_on_files();
    }

    /// Answers the oldest read of entries.
    pub fn read_log(&mut self) {
        let Some(read) = self.reads.pop_front() else { return };
        let mut bytes = Vec::new();
        let mut total = 0;
        for index in read.first.0..=read.last.0 {
            // The entries may have been removed since the read was requested.
            let Some(entry) = self.entry(Index(index)) else { break };
            total += entry.bytes();
            if total > read.max_bytes && !bytes.is_empty() {
                break;
            }
            bytes.push(entry.bytes() as u32);
        }
        if !bytes.is_empty() {
            let last = Index(read.first.0 + bytes.len() as u64 - 1);
            self.last_read.insert(read.peer, Span { first: read.first, last });
        }
        let (peer, ticket, first) = (read.peer, read.ticket, read.first);
        self.handle(Input::LogRead { peer, ticket, first, bytes });
    }

    /// Carries out all outputs. `look` sees each of them first, to print or check it.
    pub fn drain(&mut self, mut look: impl FnMut(&Host, &Output)) {
        while let Some(output) = self.raft.as_mut().and_then(Raft::poll) {
            look(self, &output);
            self.carry_out(output);
        }
        if let Some(raft) = &self.raft {
            self.in_force = raft.configuration().1.clone();
        }
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Proposed { token, header, configuration } => {
                let payload = match (token, configuration) {
                    (_, Some(configuration)) => encode(&configuration),
                    (Some(token), None) => self.proposals.remove(&token).expect("it was proposed"),
                    (None, None) => Vec::new(),
                };
                assert_eq!(header.id.index, self.last_index().next(), "not the next entry");
                self.entries.push(Stored { header, payload });
            }
            Output::Refused { token, .. } => {
                self.proposals.remove(&token);
            }
            Output::Extend { keep, batch } => {
                self.entries.truncate((keep.0 - self.base.index.0) as usize);
                self.released = self.released.min(keep);
                assert_eq!(batch.first().index, self.last_index().next());
                self.entries.extend(batch.iter().map(|entry| Stored {
                    header: entry.header(),
                    payload: entry.payload().to_vec(),
                }));
            }
            Output::Write(write) => {
                let entries = write.span.map_or_else(Vec::new, |span| {
                    assert!(span.first > self.released, "a write of what isn't in memory");
                    self.slice(span).to_vec()
                });
                self.writes.push_back(PendingWrite { write, entries });
            }
            Output::Send(message) => self.outbox.push_back(message),
            Output::Replicate { to, term, prev, commit, span } => {
                let read = self.last_read.get(&to);
                let is_read =
                    read.is_some_and(|read| read.first <= span.first && span.last <= read.last);
                assert!(span.first > self.released || is_read, "{span:?} isn't at hand");
                let batch = Some(batch_of(self.slice(span)));
                let body = Body::Append(Append { prev, commit, batch });
                self.outbox.push_back(Message { from: self.me(), to, term, body });
            }
            Output::ReadLog { peer, ticket, first, last, max_bytes } => {
                self.reads.push_back(PendingRead { peer, ticket, first, last, max_bytes });
            }
            Output::Apply(span) => {
                for entry in self.slice(span).to_vec() {
                    let id = entry.header.id;
                    assert_eq!(id.index, self.machine.last.index.next(), "applied in order");
                    (self.machine.last, self.machine.time) = (id, entry.header.time);
                    self.machine.applied.push((id, entry.payload));
                }
                self.handle(Input::Applied(span.last));
            }
            Output::Release(index) => {
                assert!(self.disk.last().index >= index);
                self.released = self.released.max(index);
            }
            other => self.carry_out_for_files(other),
        }
    }

    /// The index of the last entry of the log.
    pub fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    /// The entry at `index`, if the log holds it.
    pub fn entry(&self, index: Index) -> Option<&Stored> {
        let position = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(position as usize)
    }

    fn slice(&self, span: Span) -> &[Stored] {
        let before = self.base.index.0 + 1;
        &self.entries[(span.first.0 - before) as usize..=(span.last.0 - before) as usize]
    }
}

/// The entries as one batch.
///
/// # Panics
///
/// If there is none.
pub fn batch_of(entries: &[Stored]) -> Batch {
    let mut builder = BatchBuilder::default();
    for entry in entries {
        builder.push(entry.header, &entry.payload);
    }
    builder.take().expect("a span is never empty")
}

fn configuration_in(entry: &Stored) -> Option<Configuration> {
    match entry.header.kind {
        EntryKind::BOOTSTRAP => {
            Some(Bootstrap::decode(&entry.payload).expect("a bootstrap").configuration)
        }
        EntryKind::CONFIGURATION => {
            let mut reader = raft_model::ByteReader::new(&entry.payload);
            Some(Configuration::decode(&mut reader).expect("a configuration"))
        }
        _ => None,
    }
}

/// The payload of a configuration entry.
pub fn encode(configuration: &Configuration) -> Vec<u8> {
    let mut payload = Vec::new();
    configuration.encode(&mut payload);
    payload
}

/// Member `id` with its first incarnation.
pub fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).expect("ids begin at 1"), incarnation: Incarnation(id.into()) }
}

/// Node `id` as a member with this role.
pub fn member_info(id: u16, standing: MemberRole) -> MemberInfo {
    let Member { id, incarnation } = member(id);
    MemberInfo { id, incarnation: Some(incarnation), standing, address: format!("host{id}:3111") }
}

/// The nodes from 1 to `count` as voters.
pub fn voters(count: u16) -> Configuration {
    Configuration::new((1..=count).map(|id| member_info(id, MemberRole::Voter)).collect())
}

/// The bootstrap entry of a cluster with these members.
pub(crate) fn bootstrap(configuration: &Configuration) -> Stored {
    let bootstrap = Bootstrap {
        cluster: ClusterId(1),
        epoch: Epoch(0),
        founder: NodeId::new(1).expect("not 0"),
        name: "test".to_owned(),
        configuration: configuration.clone(),
        settings: Vec::new(),
        restored: None,
    };
    let mut payload = Vec::new();
    bootstrap.encode(&mut payload);
    let id = LogId::new(Term(0), Index(1));
    Stored { header: EntryHeader { kind: EntryKind::BOOTSTRAP, id, time: LogTime(0) }, payload }
}

/// A disk that only holds the bootstrap entry.
pub fn bootstrapped(configuration: &Configuration) -> Disk {
    Disk { entries: vec![bootstrap(configuration)], ..Disk::default() }
}

/// The timings and limits that most tests use.
pub fn config(me: Member) -> Config {
    Config {
        me,
        election_timeout: Duration::from_millis(100),
        heartbeat_interval: Duration::from_millis(20),
        pre_vote: true,
        check_quorum: true,
        lease_reads: false,
        max_inflight_bytes: 1 << 20,
        max_inflight_messages: 16,
        max_batch_bytes: 64 << 10,
        max_unpersisted_bytes: 1 << 20,
        recent_bytes: 1 << 20,
        max_waiting_reads: 64,
        keep_entries: 0,
    }
}
