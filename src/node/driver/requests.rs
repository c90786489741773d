//! The requests of clients. A write ends as done, refused or unknown.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::asked::Waiters;
use super::clients::ClientRead;
use super::denial::Denial;
use super::proposals::{Proposal, Proposals, Waiter};
use super::reads::Reads;
use super::refusal::RequestRefusal;
use super::service::Watch;
use super::{Asked, ClientId, Download, Driver};
use crate::machine::Error;
use crate::machine::checkpoint::Checkpoint;
use crate::machine::command::{Envelope, Rejected};
use crate::machine::fields::MAX_COMMAND_BYTES;
use crate::machine::own::{describe, split_name, split_term};
use crate::machine::state::Common;
use crate::machine::users::{
    FOREIGN_SESSION_ANSWER, PRIVILEGES_LEVEL, PermissionChange, Permissions, UserQuery,
};
use crate::model::{BatchBuilder, EntryKind, LogId, Malformed, Term, Time};
use crate::raft::{Input, Refusal};
use crate::wire::{
    Consistency, LeaderHint, NodeQuestion, Reply, ReplyBody, Request, RequestBody, encode_done,
    open_answer,
};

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

/// The longest timeout that a request can set.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The most bytes of unanswered queries. A single query may be longer.
const QUERY_BYTES: usize = 64 << 20;

/// A node that hasn't heard from a leader for this many election timeouts may miss changes, so it
/// serves no watches.
const CUT_OFF: u32 = 4;

/// The requests that clients wait for.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) limits: Limits,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) member_changes: Waiters,
}

impl Requests {
    pub(super) fn new(limits: Limits) -> Requests {
        Requests {
            limits,
            proposals: Proposals::default(),
            reads: Reads::default(),
            member_changes: Waiters::default(),
        }
    }

    /// When one of the requests times out.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.proposals.deadline().into_iter().chain(self.reads.deadline()).min()
    }
}

impl Driver {
    pub(super) fn request(&mut self, client: ClientId, request: Request) {
        self.clients.asks(client);
        let Request { id, timeout_ms, body } = request;
        let wait = match timeout_ms {
            0 => self.requests.limits.request_timeout,
            given => Duration::from_millis(u64::from(given)).min(MAX_TIMEOUT),
        };
        let since = self.now;
        let deadline = since + wait;
        let waiter = Waiter { client, request: id, since, deadline };
        if let Addressee::Machine(wanted) = addressee(&body)
            && wanted != self.machine_name
        {
            let own = describe(self.machine_name);
            let wanted = describe(wanted);
            return self.clients.refuse(client, id, &RequestRefusal::OtherMachine { own, wanted });
        }
        let is_scan = matches!(body, RequestBody::Scan { .. });
        // A read is checked when it is answered, and a write when it is its turn.
        let is_later = is_scan || matches!(body, RequestBody::Read { .. } | RequestBody::Write(_));
        if !is_later && let Err(refusal) = self.permit(client, &body) {
            return self.clients.refuse(client, id, &refusal);
        }
        match body {
            RequestBody::Write(command) => match split_term(&command) {
                (None, _) => self.write(waiter, command),
                (Some(term), bound) => self.write_in_term(waiter, term, command.slice_ref(bound)),
            },
            RequestBody::Read { query, .. } if NodeQuestion::is_kind_of(&query) => {
                self.ask_about_node(client, id, query);
            }
            RequestBody::Read { consistency, query } | RequestBody::Scan { consistency, query } => {
                if is_scan && let Err(refusal) = self.replica.machine.check_scan(&query) {
                    return self.clients.refuse(client, id, &refusal);
                }
                self.read(ClientRead {
                    client,
                    request: id,
                    since,
                    deadline,
                    consistency,
                    query,
                    is_scan,
                    log_time: None,
                });
            }
            RequestBody::Watch { .. } if self.stopping.is_stopping() => {
                self.refuse_stopping(client, id);
            }
            RequestBody::Watch { .. } if self.is_loading_in_place() => {
                self.clients.refuse(client, id, &RequestRefusal::LoadingSnapshot);
            }
            RequestBody::Watch { from, keys } => {
                let is_cut_off = self.is_cut_off();
                if !is_cut_off && self.replica.machine.watches_all_keys(&keys) {
                    self.note_download(client, Download::Changes);
                }
                let (machine, mut host) = self.streams();
                machine.watch(&mut host, Watch { client, request: id, from, keys }, is_cut_off);
            }
            RequestBody::Status => {
                let status = Box::new(self.status());
                self.reply(client, Reply { id, body: ReplyBody::Status(status) });
            }
            RequestBody::Transfer(to) => self.transfer(waiter, to),
            RequestBody::Ping => self.pong(client, id),
            RequestBody::TakeSnapshot => self.take_snapshot(waiter),
            RequestBody::Snapshots => self.tell_snapshots(client, id),
            RequestBody::ChangeMembers { expected, members: configuration } => {
                self.change_members(waiter, expected, configuration.members().to_vec());
            }
            RequestBody::Log(question) => self.read_log_for(client, id, &question),
            RequestBody::SnapshotPiece { snapshot, offset } => {
                self.read_chunk_for_client(client, id, snapshot, offset);
            }
        }
    }

    /// Takes a command that may become an entry only in the term `wanted`. It is for a program's own machine, so
    /// no job holds it back until a later term.
    fn write_in_term(&mut self, waiter: Waiter, wanted: Term, command: Bytes) {
        let (present, _) = self.raft.term_and_leader();
        // A follower in an earlier term can't tell, and names its leader as usual.
        if present > wanted || (present < wanted && self.raft.leads().is_some()) {
            let refusal = RequestRefusal::OtherTerm { wanted, present };
            return self.clients.refuse(waiter.client, waiter.request, &refusal);
        }
        self.write(waiter, command);
    }

    pub(super) fn write(&mut self, waiter: Waiter, command: Bytes) {
        let Waiter { client, request, .. } = waiter;
        if self.execution.holds_log() {
            return self.hold_write(waiter, command);
        }
        let body = RequestBody::Write(command);
        if let Err(refusal) = self.permit(client, &body) {
            return self.clients.refuse(client, request, &refusal);
        }
        let RequestBody::Write(command) = body else { unreachable!("it was just made") };
        let is_executed = self.is_executed(&command);
        let (kind, level) = match self.kind_and_level(&command) {
            Ok(found) => found,
            Err(refusal) => return self.clients.refuse(client, request, &refusal),
        };
        if self.stopping.is_stopping() {
            return self.refuse_stopping(client, request);
        }
        if self.leadership.leads.is_some() && self.log.is_full() {
            return self.clients.refuse(client, request, &RequestRefusal::DiskFull);
        }
        if self.leadership.leads.is_some()
            && !is_executed
            && let Some(refusal) = self.volume_refusal(&command)
        {
            return self.clients.refuse(client, request, &refusal);
        }
        if self.leadership.leads.is_some()
            && let Some(refusal) = self.memory_refusal(&command)
            // Only the execution shows whether it adds data.
            && !(is_executed && matches!(refusal, RequestRefusal::MemoryFull { .. }))
        {
            return self.clients.refuse(client, request, &refusal);
        }
        if self.is_machine_overloaded() {
            return self.refuse(client, request, Refusal::Busy);
        }
        if level > self.state().feature_level() {
            return self.refuse_for_level(client, request, level);
        }
        if is_executed {
            return self.queue_write(waiter, command);
        }
        if kind == EntryKind::PERMISSIONS {
            if let Err(refusal) = self.permit_enabling(client, &command) {
                return self.clients.refuse(client, request, &refusal);
            }
            self.access.propose();
            let token = Asked::Proposal(self.requests.proposals.next_number()).token();
            self.note_permission_request(token, client, &command);
        }
        let entry = match kind {
            EntryKind::COMMAND => self.entry_for(client, command),
            _ => Ok((kind, command)),
        };
        match entry {
            Ok((kind, payload)) => {
                self.propose(kind, Proposal { waiter: Some(waiter), payload, time: None })
            }
            Err(refusal) => self.clients.refuse(client, request, &refusal),
        }
    }

    /// The kind of entry for a client's command, and the feature level that the cluster needs for it.
    fn kind_and_level(&self, command: &[u8]) -> Result<(EntryKind, u32), RequestRefusal> {
        if PermissionChange::is_kind_of(command) {
            let change = PermissionChange::decode(command).map_err(Rejected::Malformed)?;
            return Ok((EntryKind::PERMISSIONS, change.feature_level()));
        }
        Ok((EntryKind::COMMAND, self.replica.machine.check(command, &self.requests.limits)?))
    }

    /// Whether the node has heard no leader for so long that it may miss changes.
    pub(super) fn is_cut_off(&self) -> bool {
        self.raft.leader_heard_ago().is_none_or(|ago| ago > self.about.election_timeout * CUT_OFF)
    }

    /// Refuses a command that needs a higher feature level than the one that this node has applied.
    fn refuse_for_level(&mut self, client: ClientId, request: u64, level: u32) {
        match self.leadership.leads {
            None => self.refuse(client, request, Refusal::NotLeader(None)),
            // The entry that raises the level may still have to be applied, or proposed.
            Some(term) if self.state().applied().term < term || self.common_level() >= level => {
                self.refuse(client, request, Refusal::NotYet);
            }
            Some(_) => {
                let present = self.state().feature_level();
                // The members of a new cluster are about to connect.
                let is_temporary = present == 0 && !self.has_peer_below(level);
                let refusal =
                    RequestRefusal::FeatureLevelTooLow { needed: level, present, is_temporary };
                self.clients.refuse(client, request, &refusal);
            }
        }
    }

    pub(super) fn propose(&mut self, kind: EntryKind, proposal: Proposal) {
        let bytes = BatchBuilder::entry_bytes(&proposal.payload) as u64;
        let token = Asked::Proposal(self.requests.proposals.ask(proposal)).token();
        self.core(Input::Propose { token, kind, bytes });
    }

    /// Proposes an entry at which all members compare their states.
    pub(super) fn propose_checkpoint(&mut self, checkpoint: Checkpoint) {
        let mut payload = BytesMut::new();
        checkpoint.encode(&mut payload);
        if let Some(offset) = self.offset_for_checkpoint() {
            offset.encode(&mut payload);
        }
        self.propose_own(EntryKind::CHECKPOINT, payload);
    }

    /// Proposes an entry for the node itself.
    pub(super) fn propose_own(&mut self, kind: EntryKind, payload: BytesMut) {
        self.propose(kind, Proposal { waiter: None, payload: payload.freeze(), time: None });
    }

    pub(super) fn read(&mut self, read: ClientRead) {
        let waiting = self.requests.reads.bytes() + self.clients.parked_bytes();
        if waiting > 0 && waiting + read.query.len() > QUERY_BYTES {
            return self.refuse(read.client, read.request, Refusal::Busy);
        }
        match read.consistency {
            // Another node can answer sooner.
            _ if self.is_loading_in_place() => {
                self.clients.refuse(read.client, read.request, &RequestRefusal::LoadingSnapshot);
            }
            Consistency::Stale => self.requests.reads.push_answerable(read),
            Consistency::Linearizable | Consistency::Lease if self.stopping.is_stopping() => {
                self.refuse_stopping(read.client, read.request);
            }
            Consistency::Linearizable if self.is_far_from_leader() => self.refer_to_leader(&read),
            Consistency::Linearizable | Consistency::Lease => {
                self.replica.checkpoints.read(self.now);
                if let Err(read) = self.requests.reads.add(read) {
                    self.refuse(read.client, read.request, Refusal::Busy);
                }
            }
        }
    }

    /// Refuses a read that the leader can answer much sooner.
    pub(super) fn refer_to_leader(&mut self, read: &ClientRead) {
        let leader = self.leader_hint();
        self.clients.reply(read.client, |out| {
            RequestRefusal::CatchingUp.encode_with_leader(read.request, leader.as_ref(), out);
        });
    }

    /// Returns the read, unless it is refused, or has to wait until its client has taken earlier replies.
    pub(super) fn admit_read(&mut self, read: ClientRead) -> Option<ClientRead> {
        let read = self.clients.admit(read)?;
        if let Err(refusal) = self.permit_read(&read) {
            self.clients.refuse(read.client, read.request, &refusal);
            return None;
        }
        Some(read)
    }

    /// Answers a read from the present state, unless it has to wait. Returns the length of the
    /// reply.
    pub(super) fn answer(&mut self, read: ClientRead) -> usize {
        let Some(mut read) = self.admit_read(read) else { return 0 };
        let (machine, raft) = (&self.replica.machine, &self.raft);
        let log_time = *read.log_time.get_or_insert_with(|| raft.log_time());
        if !read.is_scan && self.is_executed_read(&read.query) {
            return self.execute_read(read);
        }
        if read.consistency != Consistency::Stale
            && machine.might_show_expired(&read.query, log_time)
        {
            self.hold_read(read);
            return 0;
        }
        self.note_read(&read);
        if read.is_scan {
            let heard_ago = self.heard_ago();
            let (machine, mut host) = self.streams();
            return machine.scan(&mut host, &read, heard_ago);
        }
        if self.runs_own_machine() && !Common::answers(&read.query) {
            self.queue_read(read);
            return 0;
        }
        self.reply_to_query(&read, None)
    }

    /// Sends the answer of a job, or else asks the state machine. Returns the length of the reply.
    pub(super) fn reply_to_query(
        &mut self,
        read: &ClientRead,
        job_answer: Option<Result<BytesMut, Error>>,
    ) -> usize {
        let log_time = read.log_time.expect("the read is being answered");
        let supports = self.clients.level_if_older(read.client);
        let machine = &self.replica.machine;
        // The state machine may have applied more than the index that the read waited for.
        let read_index = machine.common().applied().index;
        let permissions = machine.common().permissions();
        let asker = (permissions.is_enabled() || UserQuery::is_kind_of(&read.query))
            .then(|| self.clients.requester(read.client, permissions));
        let user = asker.as_ref().and_then(|asker| asker.user());
        let heard_ago = self.heard_ago();
        let max_bytes = self.allowance_on_event_loop(read.client).bytes;
        let mut length = 0;
        let (histogram, waited) = (&mut self.figures.reads, self.now.since(read.since));
        self.clients.reply(read.client, |out| {
            let start = out.len();
            let frame = open_answer(read.request, read_index, log_time, heard_ago, out);
            let begin = out.len();
            let is_older = supports.is_some_and(|level| level < PRIVILEGES_LEVEL);
            let answered = if let Some(answer) = job_answer {
                answer.map(|answer| out.extend_from_slice(&answer))
            } else if is_older && Permissions::is_query(&read.query) {
                permissions.unprivileged().encode_answer(out);
                Ok(())
            } else {
                machine.query(user, &read.query, out)
            };
            match answered {
                Ok(())
                    if supports
                        .is_some_and(|level| level < machine.level_of_answer(&out[begin..])) =>
                {
                    out.truncate(start);
                    RequestRefusal::AnswerTooNew.encode(read.request, out);
                }
                // These answers are short enough to be made first. The buffer must not keep their memory.
                Ok(()) if out.len() - begin > max_bytes => {
                    *out = BytesMut::from(&out[..start]);
                    RequestRefusal::NoMemoryForNow.encode(read.request, out);
                }
                Ok(()) => {
                    frame.seal(out);
                    histogram.record(waited);
                }
                Err(error) => {
                    out.truncate(start);
                    refusal_of_query(error).encode(read.request, out);
                }
            }
            length = out.len() - start;
        });
        length
    }

    /// Answers a write that the entry `at` has carried out: with `job_answer`, or else with the state machine's last one.
    pub(super) fn done(&mut self, waiter: Waiter, at: LogId, job_answer: Option<&[u8]>) {
        if let Some(frames) = self.execution.take_reply(self.state().applied()) {
            self.figures.writes.record(self.now.since(waiter.since));
            return self.clients.reply_with(waiter.client, frames);
        }
        let answer = job_answer.unwrap_or_else(|| self.replica.machine.answer());
        if answer == FOREIGN_SESSION_ANSWER {
            let refusal = RequestRefusal::Denied(Denial::ForeignSession);
            return self.clients.refuse(waiter.client, waiter.request, &refusal);
        }
        if answer.len() > MAX_COMMAND_BYTES {
            let text = format!("the command was applied, but its reply has {} bytes", answer.len());
            return self.unknown(waiter, &text);
        }
        self.figures.writes.record(self.now.since(waiter.since));
        self.clients.reply(waiter.client, |out| encode_done(waiter.request, at, answer, out));
    }

    /// Answers a write whose outcome is unknown: it may still be carried out.
    pub(super) fn unknown(&mut self, waiter: Waiter, text: &str) {
        self.figures.failed_writes += 1;
        let body = ReplyBody::Unknown { text: text.to_owned() };
        self.reply(waiter.client, Reply { id: waiter.request, body });
    }

    /// Refuses a request for the core's reason. It has no effect, now or later.
    pub(super) fn refuse(&mut self, client: ClientId, request: u64, reason: Refusal) {
        let leader = self.leader_hint();
        let refusal = RequestRefusal::of_core(reason, leader.as_ref().map(|leader| leader.id));
        self.clients.reply(client, |out| refusal.encode_with_leader(request, leader.as_ref(), out));
    }

    pub(super) fn refuse_stopping(&mut self, client: ClientId, request: u64) {
        self.clients.refuse(client, request, &RequestRefusal::Stopping);
    }

    pub(super) fn reply(&mut self, client: ClientId, reply: Reply) {
        self.clients.reply(client, |out| reply.encode(out));
    }

    /// The leader and its address. `None` if this node leads or knows no leader.
    fn leader_hint(&self) -> Option<LeaderHint> {
        let (term, leader) = self.raft.term_and_leader();
        let leader = leader.filter(|leader| *leader != self.about.me)?;
        let (_, configuration) = self.raft.configuration();
        let told = self.peers.address(leader.id);
        let address =
            told.or_else(|| configuration.member(leader).map(|member| member.address.as_str()));
        let address = address.unwrap_or_default().to_owned();
        Some(LeaderHint { id: leader.id, term, address })
    }

    /// Answers the requests whose deadline has passed.
    pub(super) fn expire_requests(&mut self) {
        for waiter in self.requests.proposals.expired(self.now) {
            self.unknown(waiter, "timed out; the write may still be committed");
        }
        for read in self.requests.reads.expired(self.now) {
            let refusal = match read.log_time {
                None => RequestRefusal::ReadNotConfirmed,
                // The entry that would delete the expired key waits for the job.
                Some(_) if self.execution.holds_log() => RequestRefusal::ExecutorBusy,
                Some(_) => RequestRefusal::ExpiredKeyNotDeleted,
            };
            self.clients.refuse(read.client, read.request, &refusal);
        }
        for waiter in self.snapshots.schedule.expired(self.now) {
            self.clients.refuse(
                waiter.client,
                waiter.request,
                &RequestRefusal::SnapshotNotFinished,
            );
        }
    }
}

/// The refusal of a query for which the state machine has returned this error.
fn refusal_of_query(error: Error) -> RequestRefusal {
    match error.downcast::<Malformed>() {
        Ok(error) => RequestRefusal::Malformed { what: "query", error: *error },
        Err(error) => RequestRefusal::QueryFailed(error.to_string()),
    }
}

/// The state machine that a request is for.
enum Addressee<'a> {
    /// Every node understands the request.
    AnyMachine,
    /// The machine of this name. `None` is the key-value store.
    Machine(Option<&'a str>),
}

fn addressee(request: &RequestBody) -> Addressee<'_> {
    let named = match request {
        RequestBody::Write(command)
            if !Envelope::is_whole(command) && !PermissionChange::is_kind_of(command) =>
        {
            let (_, command) = split_term(command);
            command
        }
        RequestBody::Read { query, .. }
            if !Common::answers(query) && !NodeQuestion::is_kind_of(query) =>
        {
            query
        }
        RequestBody::Scan { .. } | RequestBody::Watch { .. } => return Addressee::Machine(None),
        _ => return Addressee::AnyMachine,
    };
    match split_name(named) {
        Ok((name, _)) => Addressee::Machine(name),
        // The check of the request's content refuses it.
        Err(_) => Addressee::AnyMachine,
    }
}
