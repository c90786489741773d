//! A node under test: a core and a minimal host that processes its outputs. The disk and the
//! network are in-memory data.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_consensus::{Config, InitialState, Input, Output, Raft, RaftError, WriteRequest};
use raft_model::{
    AppendEntries, Batch, BatchBuilder, Boot, Bootstrap, ClusterId, Configuration,
    ConfigurationEntry, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, Epoch, HardState, Incarnation,
    Index, IndexRange, LogId, LogTime, Member, MemberInfo, MemberRole, Message, MessageBody,
    NodeId, Term, TermRun, Time, WriteSeq,
};

use super::snapshots::{PartialSnapshot, PendingFileWork, RecordingMachine, ScriptSnapshot};

/// The initial time of each clock. It is far larger than any duration, so the two can't be
/// confused.
pub(crate) const CLOCK_START: Time = Time::from_nanos(1_000_000_000_000_000_000);

/// A log entry with an owned payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredEntry {
    /// Kind, id and log time.
    pub header: EntryHeader,
    /// The payload.
    pub payload: Vec<u8>,
}

impl StoredEntry {
    pub(crate) fn encoded_len(&self) -> u64 {
        (ENTRY_HEADER_BYTES + self.payload.len()) as u64
    }
}

/// The durable state of a node, which survives a power loss.
#[derive(Clone, Debug, Default)]
pub struct ScriptDisk {
    /// Term, vote and lease grant.
    pub hard_state: HardState,
    /// The id of the entry before the first one of the log.
    pub base: LogId,
    /// The entries after `base`.
    pub entries: Vec<StoredEntry>,
    /// The stored snapshots, newest first.
    pub snapshots: Vec<ScriptSnapshot>,
    /// A partly received snapshot.
    pub partial_snapshot: Option<PartialSnapshot>,
    /// How many times the node was started.
    pub boot: Boot,
}

impl ScriptDisk {
    /// The id of the last entry of the log.
    pub fn last_id(&self) -> LogId {
        self.entries.last().map_or(self.base, |entry| entry.header.id)
    }

    /// Whether the log holds the entry `id`, or a snapshot covers it.
    pub fn contains(&self, id: LogId) -> bool {
        let position = id.index.0.checked_sub(self.base.index.0 + 1);
        position.is_none_or(|position| {
            self.entries.get(position as usize).is_some_and(|entry| entry.header.id == id)
        })
    }

    /// Replaces the log and all snapshots with one snapshot that ends at `base`.
    pub fn reset_to_snapshot(&mut self, base: LogId, configuration: Configuration) {
        let snapshot =
            ScriptSnapshot::new(&RecordingMachine::new(base), (base.index, configuration));
        (self.base, self.entries, self.snapshots) = (base, Vec::new(), vec![snapshot]);
    }

    pub(crate) fn add_snapshot(&mut self, snapshot: ScriptSnapshot) {
        self.snapshots.retain(|stored| stored.id.last != snapshot.id.last);
        let is_newer = |stored: &ScriptSnapshot| stored.id.last.index > snapshot.id.last.index;
        let position = self.snapshots.partition_point(is_newer);
        self.snapshots.insert(position, snapshot);
    }

    /// Runs first at startup. If the log lacks the last entry of the newest snapshot, resets the
    /// log to start after that entry.
    fn recover(&mut self) {
        if let Some(newest) = self.snapshots.first().map(|newest| newest.id.last)
            && !self.contains(newest)
        {
            (self.base, self.entries) = (newest, Vec::new());
        }
    }

    fn apply_write(&mut self, write: &PendingWrite) {
        if let Some(base) = write.request.reset {
            assert_eq!((write.request.hard_state, write.entries.len()), (None, 0));
            // A second snapshot may have replaced the first while this write waited.
            let covers = |last: LogId| last == base || last.index > base.index;
            assert!(
                self.snapshots.iter().any(|stored| covers(stored.id.last)),
                "no snapshot covers {base}"
            );
            (self.base, self.entries) = (base, Vec::new());
        }
        self.hard_state = write.request.hard_state.unwrap_or(self.hard_state);
        self.entries.truncate((write.request.last_kept.index.0 - self.base.index.0) as usize);
        assert_eq!(self.last_id(), write.request.last_kept, "the last entry to keep isn't on disk");
        assert!(write.entries.iter().all(|entry| entry.header.id.term <= self.hard_state.term));
        self.entries.extend(write.entries.iter().cloned());
    }

    fn initial_state(&self) -> InitialState {
        let mut runs: Vec<TermRun> = Vec::new();
        let newest = self.snapshots.first();
        let (snapshot_last_id, snapshot_time) = newest
            .map_or((LogId::ORIGIN, LogTime(0)), |newest| {
                (newest.id.last, newest.state_machine.time)
            });
        let mut configurations =
            newest.map_or_else(Vec::new, |newest| vec![newest.configuration.clone()]);
        for entry in &self.entries {
            let LogId { term, index } = entry.header.id;
            if runs.last().is_none_or(|run| run.term < term) {
                runs.push(TermRun { term, first: index });
            }
            if index > snapshot_last_id.index
                && let Some(configuration) = decode_configuration(entry)
            {
                configurations.push((index, configuration));
            }
        }
        InitialState {
            hard_state: self.hard_state,
            base: self.base,
            runs,
            last: self.last_id().index,
            last_time: self.entries.last().map_or(snapshot_time, |entry| entry.header.time),
            configurations,
            applied: snapshot_last_id.index,
            snapshots: self.snapshots.iter().map(|stored| stored.id).collect(),
            receiving: self
                .partial_snapshot
                .as_ref()
                .map(|partial| (partial.snapshot, partial.bytes.len() as u64)),
            boot: self.boot,
        }
    }
}

/// A write that was issued but hasn't completed yet.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    pub request: WriteRequest,
    pub entries: Vec<StoredEntry>,
}

/// A pending read of entries that are only on disk.
#[derive(Clone, Copy, Debug)]
pub struct PendingRead {
    peer: Member,
    /// The core's id for this read, which is returned with the result.
    ticket: u64,
    first: Index,
    last: Index,
    max_bytes: u64,
}

/// A node: the core, its disk, and its pending I/O.
#[derive(Clone)]
pub struct ScriptHost {
    /// The settings of the core.
    pub config: Config,
    /// The state that survives a crash.
    pub disk: ScriptDisk,
    /// The core. `None` while the node is down.
    pub raft: Option<Raft>,
    /// The current time on the node's clock.
    pub now: Time,
    /// Writes that aren't complete, in order.
    pub pending_writes: VecDeque<PendingWrite>,
    /// Pending reads of entries, in order.
    pub pending_reads: VecDeque<PendingRead>,
    /// Pending work on snapshots.
    pub file_work: PendingFileWork,
    /// Messages that the caller must take and deliver.
    pub outbox: VecDeque<Message>,
    /// The state machine.
    pub state_machine: RecordingMachine,
    /// The log as the process sees it: all entries after `base`.
    pub entries: Vec<StoredEntry>,
    /// The id of the entry before the first one of the log.
    pub base: LogId,
    /// The core has released the entries up to this index from memory. They stay in `entries`, but
    /// assertions check that the core reads them from disk before it sends them.
    pub released_through: Index,
    /// The entries that were last read for each peer.
    pub last_read_ranges: BTreeMap<Member, IndexRange>,
    /// The configuration that was in effect when the outputs were last processed. Entries that the
    /// next outputs report as committed were committed under it.
    pub active_configuration: Configuration,
}

impl ScriptHost {
    /// Creates a node that isn't running yet.
    pub fn new(config: Config, disk: ScriptDisk) -> ScriptHost {
        ScriptHost {
            config,
            disk,
            raft: None,
            now: CLOCK_START,
            pending_writes: VecDeque::new(),
            pending_reads: VecDeque::new(),
            file_work: PendingFileWork::default(),
            outbox: VecDeque::new(),
            state_machine: RecordingMachine::new(LogId::ORIGIN),
            entries: Vec::new(),
            base: LogId::ORIGIN,
            released_through: Index::ZERO,
            last_read_ranges: BTreeMap::new(),
            active_configuration: Configuration::default(),
        }
    }

    /// Returns the identity of this node.
    pub fn local_member(&self) -> Member {
        self.config.local_member
    }

    /// Starts the node from its disk. `seed` determines all random numbers of the core.
    pub fn start(&mut self, seed: u64) {
        assert!(self.raft.is_none(), "the node is already running");
        self.disk.boot = self.disk.boot.next();
        self.disk.recover();
        (self.entries, self.base) = (self.disk.entries.clone(), self.disk.base);
        self.released_through = self.disk.last_id().index;
        let newest = self.disk.snapshots.first();
        self.state_machine = newest
            .map_or(RecordingMachine::new(LogId::ORIGIN), |newest| newest.state_machine.clone());
        let initial_state = self.disk.initial_state();
        let raft = Raft::new(self.config.clone(), initial_state, self.now, seed);
        self.active_configuration = raft.configuration().1.clone();
        self.raft = Some(raft);
    }

    /// Starts the node with a seed derived from its id and boot count.
    pub fn start_with_default_seed(&mut self) {
        self.start(u64::from(self.local_member().id.number()) * 1000 + self.disk.boot.0);
    }

    /// Crashes the process. The first `surviving_writes` pending writes reach the disk. With
    /// `keep_next_hard_state`, so does the hard state of the next write.
    pub fn crash(&mut self, surviving_writes: usize, keep_next_hard_state: bool) {
        self.raft = None;
        for write in self.pending_writes.drain(..surviving_writes.min(self.pending_writes.len())) {
            self.disk.apply_write(&write);
        }
        if let Some(next) = self.pending_writes.front().filter(|_| keep_next_hard_state) {
            self.disk.hard_state = next.request.hard_state.unwrap_or(self.disk.hard_state);
        }
        self.pending_writes.clear();
        self.pending_reads.clear();
        self.file_work = PendingFileWork::default();
        self.outbox.clear();
        self.last_read_ranges.clear();
    }

    /// Returns the Raft core.
    ///
    /// # Panics
    ///
    /// If the node is down.
    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("the node is running")
    }

    /// Passes an input to the core.
    ///
    /// # Panics
    ///
    /// If the node is down.
    pub fn handle(&mut self, input: Input) {
        self.raft.as_mut().expect("the node is running").handle(self.now, input);
    }

    /// Processes the outputs that a leader's new entries must not overtake, as the server does.
    pub fn prepare_to_append(&mut self, mut inspect: impl FnMut(&ScriptHost, &Output)) {
        while let Some(raft) = self.raft.as_mut().filter(|raft| raft.leadership_term().is_some())
            && let Some(output) = raft.pop_queued_output()
        {
            inspect(self, &output);
            self.process_output(output);
        }
    }

    /// Appends these commands as one run, with the same calls as the server's `Appender`. Returns
    /// the result for each. The core rejects them all if it has queued outputs.
    pub fn append_run(&mut self, commands: Vec<Vec<u8>>) -> Vec<Result<EntryHeader, RaftError>> {
        let mut permit = self.raft.as_mut().expect("the node is running").start_run(self.now);
        let append = |payload: Vec<u8>| {
            let permit = permit.as_mut().map_err(|error| *error)?;
            let raft = self.raft.as_mut().expect("the node is running");
            let bytes = BatchBuilder::entry_bytes(&payload) as u64;
            let header = raft.append(permit, EntryKind::COMMAND, bytes)?;
            self.push_entry(StoredEntry { header, payload });
            Ok(header)
        };
        commands.into_iter().map(append).collect()
    }

    fn push_entry(&mut self, entry: StoredEntry) {
        assert_eq!(entry.header.id.index, self.last_index().next(), "not the next entry");
        self.entries.push(entry);
    }

    /// Advances the node's clock and ticks the core.
    pub fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.handle(Input::Tick);
    }

    fn time_until_deadline(&self) -> Duration {
        self.raft().deadline().expect("a node always has a deadline").since(self.now)
    }

    /// Advances the node's clock to its next deadline and ticks the core.
    pub fn time_out(&mut self) {
        self.advance(self.time_until_deadline());
    }

    /// Reports that the connection to `peer` was lost and that its port is closed.
    pub fn handle_port_closed(&mut self, peer: Member) {
        self.handle(Input::Disconnected(peer));
        self.handle(Input::PortClosed(peer.id));
    }

    /// Reports that `peer` may have lost state.
    pub(crate) fn reset_progress(&mut self, peer: Member) {
        self.raft.as_mut().expect("the node is running").reset_progress(peer);
    }

    /// Advances the node's clock to its next deadline without a tick. The core sees the new time
    /// with the next input.
    pub fn skip_to_deadline(&mut self) {
        self.now = self.now + self.time_until_deadline();
    }

    /// Completes the first `count` writes and reports the last of them.
    pub fn persist(&mut self, count: usize) {
        let mut seq = WriteSeq::ZERO;
        for write in self.pending_writes.drain(..count.min(self.pending_writes.len())) {
            self.disk.apply_write(&write);
            seq = write.request.seq;
        }
        self.handle(Input::Persisted(seq));
    }

    /// Persists the term and vote of all pending writes, and notifies the core. The entries stay
    /// pending, as if the disk were full.
    pub fn persist_hard_state(&mut self) {
        let Some(last_seq) = self.pending_writes.back().map(|pending| pending.request.seq) else {
            return;
        };
        for pending in &mut self.pending_writes {
            self.disk.hard_state =
                pending.request.hard_state.take().unwrap_or(self.disk.hard_state);
        }
        self.handle(Input::HardStatePersisted(last_seq));
    }

    /// Completes all writes, and one pending operation of each other kind.
    pub fn complete_io(&mut self) {
        if !self.pending_writes.is_empty() {
            self.persist(usize::MAX);
        }
        self.read_log();
        self.complete_file_work();
    }

    /// Completes the oldest pending log read.
    pub fn read_log(&mut self) {
        let Some(read) = self.pending_reads.pop_front() else { return };
        let mut entry_sizes = Vec::new();
        let mut total_bytes = 0;
        for index in read.first.0..=read.last.0 {
            // The entries may have been removed since the read was requested.
            let Some(entry) = self.entry(Index(index)) else { break };
            total_bytes += entry.encoded_len();
            if total_bytes > read.max_bytes && !entry_sizes.is_empty() {
                break;
            }
            entry_sizes.push(entry.encoded_len() as u32);
        }
        if !entry_sizes.is_empty() {
            let last = Index(read.first.0 + entry_sizes.len() as u64 - 1);
            self.last_read_ranges.insert(read.peer, IndexRange { first: read.first, last });
        }
        let (peer, ticket, first) = (read.peer, read.ticket, read.first);
        self.handle(Input::LogRead { peer, ticket, first, entry_sizes });
    }

    /// Processes all outputs of the core. `inspect` sees each output first, to print or check it.
    pub fn drain_outputs(&mut self, mut inspect: impl FnMut(&ScriptHost, &Output)) {
        while let Some(output) = self.raft.as_mut().and_then(Raft::poll) {
            inspect(self, &output);
            self.process_output(output);
        }
        if let Some(raft) = &self.raft {
            self.active_configuration = raft.configuration().1.clone();
        }
    }

    fn process_output(&mut self, output: Output) {
        match output {
            Output::Proposed { header, configuration, .. } => {
                let payload = configuration.map_or_else(Vec::new, |entry| entry.encode());
                self.push_entry(StoredEntry { header, payload });
            }
            Output::ExtendLog { last_kept, batch } => {
                self.entries.truncate((last_kept.0 - self.base.index.0) as usize);
                self.released_through = self.released_through.min(last_kept);
                assert_eq!(batch.first().index, self.last_index().next());
                self.entries.extend(batch.iter().map(|entry| StoredEntry {
                    header: entry.header(),
                    payload: entry.payload().to_vec(),
                }));
            }
            Output::Write(request) => {
                let entries = request.range.map_or_else(Vec::new, |range| {
                    assert!(
                        range.first > self.released_through,
                        "the entries to write aren't in memory"
                    );
                    self.entries_in(range).to_vec()
                });
                self.pending_writes.push_back(PendingWrite { request, entries });
            }
            Output::Send(message) => self.outbox.push_back(message),
            Output::SendAppendEntries { to, term, prev_log_id, leader_commit, range } => {
                let read = self.last_read_ranges.get(&to);
                let was_read =
                    read.is_some_and(|read| read.first <= range.first && range.last <= read.last);
                assert!(
                    range.first > self.released_through || was_read,
                    "{range:?} is neither in memory nor in the last read"
                );
                let batch = Some(build_batch(self.entries_in(range)));
                let body = MessageBody::Append(AppendEntries {
                    prev: prev_log_id,
                    commit: leader_commit,
                    batch,
                });
                self.outbox.push_back(Message { from: self.local_member(), to, term, body });
            }
            Output::ReadLog { peer, ticket, first, last, max_bytes } => {
                self.pending_reads.push_back(PendingRead { peer, ticket, first, last, max_bytes });
            }
            Output::Apply(range) => {
                for entry in self.entries_in(range).to_vec() {
                    let id = entry.header.id;
                    assert_eq!(
                        id.index,
                        self.state_machine.last_applied.index.next(),
                        "applied in order"
                    );
                    (self.state_machine.last_applied, self.state_machine.time) =
                        (id, entry.header.time);
                    self.state_machine.applied.push((id, entry.payload));
                }
                self.handle(Input::Applied(range.last));
            }
            Output::ReleaseEntries(index) => {
                assert!(self.disk.last_id().index >= index);
                self.released_through = self.released_through.max(index);
            }
            other => self.process_snapshot_output(other),
        }
    }

    /// The index of the last entry of the log.
    pub fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    /// The entry at `index`, if the log holds it.
    pub fn entry(&self, index: Index) -> Option<&StoredEntry> {
        let position = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(position as usize)
    }

    fn entries_in(&self, range: IndexRange) -> &[StoredEntry] {
        let first_index = self.base.index.0 + 1;
        &self.entries
            [(range.first.0 - first_index) as usize..=(range.last.0 - first_index) as usize]
    }
}

/// Encodes the entries as one batch.
///
/// # Panics
///
/// Panics if `entries` is empty.
pub fn build_batch(entries: &[StoredEntry]) -> Batch {
    let mut builder = BatchBuilder::default();
    for entry in entries {
        builder.push(entry.header, &entry.payload);
    }
    builder.take().expect("there is at least one entry")
}

fn decode_configuration(entry: &StoredEntry) -> Option<Configuration> {
    match entry.header.kind {
        EntryKind::BOOTSTRAP => {
            Some(Bootstrap::decode(&entry.payload).expect("a bootstrap").configuration)
        }
        EntryKind::CONFIGURATION => {
            Some(ConfigurationEntry::decode(&entry.payload).expect("a configuration").configuration)
        }
        _ => None,
    }
}

/// Encodes the payload of a configuration entry.
pub fn encode_configuration(configuration: &Configuration) -> Vec<u8> {
    let mut payload = Vec::new();
    configuration.encode(&mut payload);
    payload
}

/// Returns member `id` with its first incarnation, which equals `id`.
pub fn member(id: u16) -> Member {
    Member { id: NodeId::new(id).expect("ids begin at 1"), incarnation: Incarnation(id.into()) }
}

/// Returns the member record of node `id` with this role.
pub fn member_info(id: u16, role: MemberRole) -> MemberInfo {
    let Member { id, incarnation } = member(id);
    MemberInfo {
        id,
        incarnation: Some(incarnation),
        standing: role,
        address: format!("host{id}:3111"),
    }
}

/// Returns a configuration in which nodes 1 to `count` are voters.
pub fn voters(count: u16) -> Configuration {
    Configuration::new((1..=count).map(|id| member_info(id, MemberRole::Voter)).collect())
}

/// The bootstrap entry of a cluster with these members.
pub(crate) fn bootstrap_entry(configuration: &Configuration) -> StoredEntry {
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
    StoredEntry {
        header: EntryHeader { kind: EntryKind::BOOTSTRAP, id, time: LogTime(0) },
        payload,
    }
}

/// A disk that only holds the bootstrap entry.
pub fn bootstrapped_disk(configuration: &Configuration) -> ScriptDisk {
    ScriptDisk { entries: vec![bootstrap_entry(configuration)], ..ScriptDisk::default() }
}

/// The timings and limits that most tests use.
pub fn test_config(local_member: Member) -> Config {
    Config {
        local_member,
        election_timeout: Duration::from_millis(100),
        heartbeat_interval: Duration::from_millis(20),
        pre_vote: true,
        check_quorum: true,
        lease_reads: false,
        max_inflight_bytes: 1 << 20,
        max_inflight_messages: 16,
        max_batch_bytes: 64 << 10,
        max_unpersisted_bytes: 1 << 20,
        max_cache_bytes: 1 << 20,
        max_pending_reads: 64,
        keep_entries: 0,
    }
}
