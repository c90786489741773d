//! Executes batches of Redis commands and calls of etcd for the driver. It checks the rights of their users,
//! and encodes the replies.
//!
//! A read is first tried on the event loop. If it is too much work there, it runs again as a *job* on the
//! executor thread. Writes always run as a job, on a clone of the state. Each becomes an entry with its
//! effects, and a reply that the driver holds back until that entry is applied.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_commands::etcd::{self, RangeParts, ReadLimits, ReadOutcome};
use raft_commands::redis::{
    self, Batch, Environment, ReadAnswer, ReplyParts, Scripts, Spare, Unanswered, Undecoded,
};
use raft_model::{EntryKind, EntryRef, Index, LogId, LogTime, Malformed};
use raft_server::driver::{
    Allowance, AnswerParts, Answered, AuthorizeError, Denial, Executed, Executor, Job, LongAnswer,
    Read, ReadReply, RequestRefusal, Requester, Submitted, Unread, Writes, executor_job,
};
use raft_state::kv::effect::{EXECUTE, EXECUTE_ETCD};
use raft_state::kv::{Machine, SessionPart, State, UserCommand};
use raft_state::machine::command::Rejected;
use raft_state::machine::fields::reader_after;
use raft_wire::{encode_answer, encode_done, open_part};

use super::{PreparedStores, StoreService, authorize};

/// A longer query isn't even decoded on the event loop.
const QUICK_QUERY_BYTES: usize = 512 << 10;

/// A longer answer is sent in parts of this size.
const PART_BYTES: usize = 4 << 20;

/// A job of writes ends once its results hold this part of its allowance. So each request gets nearly all of it.
const RESULTS_DIVISOR: usize = 8;

/// What a script that may write can take even on a full node. Libraries empty a queue with one script, which first
/// fetches the ids of all jobs. This is enough for 100,000.
const LEAST_SCRIPT_BYTES: usize = 72 << 20;

/// The executor thread locks it during a job.
pub(super) type SharedScripts = Arc<Mutex<dyn Scripts>>;

pub(super) fn scripts() -> SharedScripts {
    #[cfg(feature = "lua")]
    return Arc::new(Mutex::new(raft_commands::lua::Process::default()));
    #[cfg(not(feature = "lua"))]
    Arc::new(Mutex::new(()))
}

/// Whether a command or a query needs execution: it is a batch of Redis commands, or a call of etcd.
pub(super) fn is_request(bytes: &[u8]) -> bool {
    bytes.first() == Some(&EXECUTE) || is_of_etcd(bytes)
}

pub(super) fn is_of_etcd(bytes: &[u8]) -> bool {
    bytes.first() == Some(&EXECUTE_ETCD)
}

/// The session of a write, and where its batch begins.
pub(super) fn session_of(command: &[u8]) -> Result<(Option<SessionPart<'_>>, usize), Malformed> {
    let first_byte = if is_of_etcd(command) { EXECUTE_ETCD } else { EXECUTE };
    let mut reader = reader_after(first_byte, "operation", command)?;
    Ok((SessionPart::decode(&mut reader)?, reader.offset()))
}

/// The clock for `SLOWLOG`. It is read only for gates that ask for slow calls, which simulated ones don't.
fn clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

impl StoreService {
    fn environment(&self) -> Environment {
        let (subscriptions, waiting) = self.hub.counts();
        let cursors = self.cursors.clone();
        Environment { subscriptions, waiting, cursors, clock, ..Environment::default() }
    }
}

impl Executor for StoreService {
    fn executes(&self, request: &[u8]) -> bool {
        is_request(request)
    }

    fn is_slow(&self, query: &[u8]) -> bool {
        self.machine.might_pass_many_hidden(query)
    }

    fn read(&self, read: &Read) -> Result<Answered, Unread> {
        let quick_bytes = match is_of_etcd(&read.request.bytes) {
            true => etcd::QUICK_REQUEST_BYTES,
            false => QUICK_QUERY_BYTES,
        };
        if read.request.bytes.len() > quick_bytes || !is_request(&read.request.bytes) {
            return Err(Unread::Slow);
        }
        answer(&self.machine, read, self.environment(), None).map_err(|why| match why {
            Unanswered::Expired => Unread::Expired,
            Unanswered::Slow => Unread::Slow,
        })
    }

    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        self.scripts.try_lock().ok()?.take_slowest()
    }

    fn interpreter_bytes(&self) -> u64 {
        self.scripts.try_lock().map_or(0, |scripts| scripts.kept_bytes() as u64)
    }

    fn read_job(&self, read: Read) -> Job {
        let state = self.machine.view();
        let environment = self.environment();
        let scripts = Arc::clone(&self.scripts);
        executor_job(move |_| {
            let mut scripts = scripts.lock().expect("a panic ends the process");
            let frames = answer(&state, &read, environment, Some(&mut *scripts));
            scripts.end_turn();
            scripts.end_if_large();
            vec![Executed::Answered(frames.expect("no key has expired, and it has all the time"))]
        })
    }

    fn is_heavy(&self, entry: EntryRef<'_>, effects: usize) -> bool {
        !self.prepared.is_next(entry.id())
            && raft_state::kv::Executed::of(entry).is_some_and(|executed| {
                executed.count() >= effects && self.store().may_prepare(&executed)
            })
    }

    fn entry_job(&self, entry: raft_model::Batch) -> Job {
        let mut machine = Machine::of(self.machine.view());
        executor_job(move |_| {
            let entry = entry.iter().next().expect("no batch is empty");
            let prepared = machine.apply_for_adoption(entry);
            Vec::from_iter(prepared.map(|prepared| Executed::Prepared(Box::new(prepared))))
        })
    }

    fn write_job(&self, writes: Writes) -> Job {
        let size = self.store().size();
        let spare = Spare {
            max_bytes: size.saturating_add_signed(writes.spare_bytes.for_all),
            max_bytes_for_records: size.saturating_add_signed(writes.spare_bytes.for_records),
            max_bytes_for_locks: size.saturating_add_signed(writes.spare_bytes.for_locks),
            max_bytes_for_consumers: size.saturating_add_signed(writes.spare_bytes.for_consumers),
            is_of_volume: writes.spare_bytes.is_of_volume,
        };
        let environment = Environment {
            spare,
            least_script_bytes: LEAST_SCRIPT_BYTES,
            max_value_bytes: writes.max_value_bytes,
            max_script_time: writes.max_script_time,
            ..self.environment()
        };
        let machine = Machine::of(self.machine.view());
        let scripts = Arc::clone(&self.scripts);
        let prepared = self.prepared.clone();
        executor_job(move |_| {
            let mut scripts = scripts.lock().expect("a panic ends the process");
            let results = execute_all(machine, prepared, &writes, environment, &mut *scripts);
            scripts.end_turn();
            scripts.end_if_large();
            results
        })
    }
}

/// The client as the users and roles of this state know it; `None` if it may do everything.
fn requester(asked: &Submitted, state: &State) -> Option<Requester> {
    let identity = asked.identity.as_ref().filter(|_| state.permissions().is_enabled())?;
    Some(Requester::new(identity, state.permissions()))
}

/// The answer to a read.
enum Found {
    Whole(Vec<u8>),
    InParts(Box<dyn AnswerParts>),
}

impl Found {
    /// Refuses the read for now if earlier replies leave no room for this one.
    fn within(self, allowance: Allowance) -> Result<Found, NoAnswer> {
        let bytes = match &self {
            Found::Whole(answer) => answer.len(),
            Found::InParts(parts) => parts.own_bytes(),
        };
        if allowance.is_too_crowded_for(bytes) {
            return Err(NoAnswer::Refused(RequestRefusal::NoMemoryForNow));
        }
        Ok(self)
    }
}

/// Why a read gets no answer.
enum NoAnswer {
    Refused(RequestRefusal),
    /// The driver will try it again.
    NotYet(Unanswered),
}

#[derive(Debug)]
struct EtcdParts(RangeParts);

impl AnswerParts for EtcdParts {
    fn put_next(&mut self, out: &mut BytesMut) -> usize {
        self.0.put_next(out);
        // The job has found the keys.
        0
    }

    fn left_bytes(&self) -> usize {
        self.0.left_bytes()
    }

    fn own_bytes(&self) -> usize {
        self.0.own_bytes()
    }
}

#[derive(Debug)]
struct RedisParts(ReplyParts);

impl AnswerParts for RedisParts {
    fn put_next(&mut self, out: &mut BytesMut) -> usize {
        self.0.put_next(out)
    }

    fn left_bytes(&self) -> usize {
        self.0.left_bytes()
    }

    fn own_bytes(&self) -> usize {
        self.0.own_bytes()
    }

    fn shared_bytes(&self) -> usize {
        self.0.shared_bytes()
    }
}

/// Answers a read: a call of etcd, a batch of Redis commands, or a scan that was too slow for the event loop.
/// `scripts` is `None` on the event loop, where a read may take only about a millisecond.
fn answer(
    state: &State,
    read: &Read,
    mut environment: Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> Result<Answered, Unanswered> {
    let &Read { ref request, log_time, heard_ago, .. } = read;
    let requester = requester(request, state);
    let found = if !is_request(&request.bytes) {
        let mut page = BytesMut::new();
        state.query(&request.bytes, &mut page).expect("it was decoded as a scan");
        Ok(Found::Whole(page.into()))
    } else if is_of_etcd(&request.bytes) {
        let is_on_event_loop = scripts.is_none();
        read_for_etcd(state, read, requester.as_ref(), is_on_event_loop)
    } else {
        environment.roles = requester.map(Requester::into_roles);
        read_for_redis(state, read, &mut environment, scripts)
    };

    let read_index = state.applied().index;
    let mut denial = take_denial(&environment);
    let mut frames = BytesMut::new();
    match found {
        Ok(Found::Whole(answer)) => {
            let last = put_parts(request.id, (read_index, log_time), &answer, &mut frames);
            encode_answer(request.id, read_index, log_time, heard_ago, last, &mut frames);
        }
        Ok(Found::InParts(parts)) => {
            let answer = LongAnswer { read_index, log_time, heard_ago, parts };
            return Ok(Answered { reply: ReadReply::InParts(answer), denial });
        }
        Err(NoAnswer::Refused(refusal)) => {
            refusal.encode(request.id, &mut frames);
            if let RequestRefusal::Denied(denied) = refusal {
                denial = Some(denied);
            }
        }
        Err(NoAnswer::NotYet(why)) => return Err(why),
    }
    Ok(Answered { reply: ReadReply::Frames(frames), denial })
}

/// A query without its first byte, which only tells its kind.
fn content_of(read: &Read) -> Bytes {
    read.request.bytes.slice(1..)
}

/// Answers a batch of Redis commands that was sent as a read.
fn read_for_redis(
    state: &State,
    read: &Read,
    environment: &mut Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> Result<Found, NoAnswer> {
    let decoded = Batch::decode_within(&content_of(read), read.allowance.bytes);
    let (batch, memory_bytes) = decoded.map_err(|why| match why {
        Undecoded::Malformed(error) => {
            NoAnswer::Refused(RequestRefusal::Malformed { what: "query", error })
        }
        Undecoded::NoMemory if scripts.is_none() => NoAnswer::NotYet(Unanswered::Slow),
        Undecoded::NoMemory => NoAnswer::Refused(lack_of_memory(read.allowance)),
    })?;
    environment.memory_bytes = memory_bytes;
    environment.max_script_time = read.max_script_time;
    (environment.used_memory, environment.max_memory) = read.memory_gauge;
    let answer = redis::read_in_parts(state, read.log_time, &batch, environment, scripts);
    let answer = answer.map_err(NoAnswer::NotYet)?;
    if environment.has_lacked_memory.get() && read.allowance.may_grow {
        return Err(NoAnswer::Refused(RequestRefusal::NoMemoryForNow));
    }
    let found = match answer {
        ReadAnswer::Whole(answer) => Found::Whole(answer),
        ReadAnswer::InParts(parts) => Found::InParts(Box::new(RedisParts(parts))),
    };
    found.within(read.allowance)
}

/// Answers a call of etcd that was sent as a read.
fn read_for_etcd(
    state: &State,
    read: &Read,
    requester: Option<&Requester>,
    is_on_event_loop: bool,
) -> Result<Found, NoAnswer> {
    let call = etcd_request(content_of(read), requester, state).map_err(NoAnswer::Refused)?;
    if !call.is_read() {
        return Err(NoAnswer::Refused(RequestRefusal::MalformedCall));
    }
    let limits = ReadLimits { is_on_event_loop, memory_bytes: read.allowance.bytes };
    let outcome = if call.is_about_leases() {
        // An admin sees the leases of all users, and any other user only their own.
        let restricted = requester.filter(|requester| !requester.is_admin());
        let owner = restricted.and_then(Requester::user);
        etcd::read_leases((state, read.log_time), &call, owner, limits)
    } else if etcd::might_show_expired(state, &call, read.log_time) {
        return Err(NoAnswer::NotYet(Unanswered::Expired));
    } else {
        etcd::read(state, &call, limits)
    };
    match outcome {
        ReadOutcome::NoMemory(_) if read.allowance.may_grow => {
            Err(NoAnswer::Refused(RequestRefusal::NoMemoryForNow))
        }
        ReadOutcome::Whole(answer) | ReadOutcome::NoMemory(answer) => {
            Found::Whole(answer).within(read.allowance)
        }
        ReadOutcome::InParts(parts) => {
            Found::InParts(Box::new(EtcdParts(parts))).within(read.allowance)
        }
        ReadOutcome::Slow => Err(NoAnswer::NotYet(Unanswered::Slow)),
    }
}

/// The refusal of a whole request that doesn't fit into its allowance.
const fn lack_of_memory(allowance: Allowance) -> RequestRefusal {
    if allowance.may_grow { RequestRefusal::NoMemoryForNow } else { RequestRefusal::NoMemory }
}

/// Returns a denial for the audit trail if a command of the last batch was denied, and resets that flag.
fn take_denial(environment: &Environment) -> Option<Denial> {
    environment.has_denied.take().then_some(Denial::WithinAnswer { reason: redis::DENIAL_REASON })
}

/// Reads a call of etcd, and checks the rights for all that it may do.
fn etcd_request(
    encoded: Bytes,
    requester: Option<&Requester>,
    state: &State,
) -> Result<etcd::Request, RequestRefusal> {
    let request = etcd::Request::read(encoded).ok_or(RequestRefusal::MalformedCall)?;
    match requester.map(|requester| authorize::etcd_request(requester, &request, state)) {
        Some(Err(AuthorizeError::Denied(denial))) => Err(RequestRefusal::Denied(denial)),
        Some(Err(AuthorizeError::Malformed(_))) => Err(RequestRefusal::MalformedCall),
        Some(Ok(())) | None => Ok(request),
    }
}

/// Appends the frames for all parts of an answer but the last, and returns that.
pub(super) fn put_parts<'a>(
    id: u64,
    (index, time): (Index, LogTime),
    mut answer: &'a [u8],
    out: &mut BytesMut,
) -> &'a [u8] {
    // A generous estimate, so that the buffer needn't grow again.
    let framing_bytes = answer.len() / 1024 + 64;
    out.reserve(answer.len() + framing_bytes);
    // The pattern demands a rest that isn't empty, so the last part stays for the caller.
    while let Some((part, rest @ [_, ..])) = answer.split_at_checked(PART_BYTES) {
        let frame = open_part(id, index, time, None, out);
        out.extend_from_slice(part);
        let is_last = false;
        frame.seal(is_last, out);
        answer = rest;
    }
    answer
}

/// Runs a job of writes on a clone of the machine. Returns a result for each request that it has reached; it stops
/// early after a request that was much work.
fn execute_all(
    mut machine: Machine,
    mut prepared: PreparedStores,
    writes: &Writes,
    mut environment: Environment,
    scripts: &mut (dyn Scripts + 'static),
) -> Vec<Executed> {
    let room = prepared.room();
    // The new entries will follow the uncommitted ones, so the clone must apply those first.
    let mut answer = BytesMut::new();
    for entry in writes.uncommitted.iter().flat_map(raft_model::Batch::iter) {
        answer.clear();
        prepared.offer(entry.id(), &mut machine);
        machine.apply(entry, &mut answer).expect("this leader has made the entry");
    }
    let mut state = machine.state;
    let mut results = Vec::new();
    // The memory of the results so far.
    let mut held_bytes = 0;
    for asked in &writes.requests {
        let id = LogId::new(writes.first.term, state.applied().index.next());
        let at = (id, writes.time);
        let allowance = writes.allowance.without(held_bytes);
        writes.position.store(results.len(), Ordering::Relaxed);
        let ExecutedWrite { mut result, ends_job } =
            match execute(&mut state, at, asked, allowance, &mut environment, scripts) {
                Ok(executed) => executed,
                Err(refusal) => {
                    ExecutedWrite { result: Executed::Refused(refusal), ends_job: false }
                }
            };
        // The node keeps only a few prepared stores. It applies the effects of further entries again.
        if results.len() >= room
            && let Executed::Entry { prepared, .. } = &mut result
        {
            *prepared = None;
        }
        if let Executed::Entry { payload, reply, copied_bytes, .. } = &result {
            held_bytes += payload.len() + reply.as_ref().map_or(0, BytesMut::len) + copied_bytes;
        }
        results.push(result);
        if ends_job || held_bytes > writes.allowance.bytes / RESULTS_DIVISOR {
            break;
        }
    }
    results
}

struct ExecutedWrite {
    result: Executed,
    /// Whether the job must leave the remaining writes to the next one, as after much work.
    ends_job: bool,
}

/// Executes a write as the next entry, whose id and log time are `at`.
fn execute(
    state: &mut State,
    at: (LogId, LogTime),
    asked: &Submitted,
    allowance: Allowance,
    environment: &mut Environment,
    scripts: &mut (dyn Scripts + 'static),
) -> Result<ExecutedWrite, RequestRefusal> {
    let (session, start) = session_of(&asked.bytes).map_err(Rejected::Malformed)?;
    // The users may have changed since the request arrived.
    let requester = requester(asked, state);
    if let Some(requester) = &requester
        && let Err(AuthorizeError::Denied(denial)) =
            authorize::command(requester, &asked.bytes, state)
    {
        return Err(RequestRefusal::Denied(denial));
    }
    // While permissions are in force, the entry names the user.
    let sent = requester.as_ref().and_then(|requester| requester.sign(&asked.bytes));
    let done = if is_of_etcd(&asked.bytes) {
        let request = etcd_request(asked.bytes.slice(start..), requester.as_ref(), state)?;
        let Spare { max_bytes, max_bytes_for_locks, .. } = environment.spare;
        let max_value_bytes = environment.max_value_bytes;
        let environment = etcd::Environment {
            max_value_bytes,
            max_bytes,
            max_bytes_for_locks,
            memory_bytes: allowance.bytes,
        };
        etcd::execute(state, at, (session, sent), &request, &environment)
    } else {
        let decoded = Batch::decode_within(&asked.bytes.slice(start..), allowance.bytes);
        let (batch, memory_bytes) = decoded.map_err(|why| match why {
            Undecoded::Malformed(error) => RequestRefusal::from(Rejected::Malformed(error)),
            Undecoded::NoMemory => lack_of_memory(allowance),
        })?;
        environment.memory_bytes = memory_bytes;
        environment.roles = requester.clone().map(Requester::into_roles);
        let request = redis::Request { session, sent, batch: &batch };
        redis::execute(state, at, &request, environment, Some(scripts))
    };
    let answer_bytes = done.answer.as_ref().map_or(0, Vec::len);
    if (done.has_lacked_memory && allowance.may_grow) || allowance.is_too_crowded_for(answer_bytes)
    {
        // The write gets no entry, so its client can repeat it. The job ends, since its state has that entry.
        let result = Executed::Refused(RequestRefusal::NoMemoryForNow);
        return Ok(ExecutedWrite { result, ends_job: true });
    }
    let (entry, time) = at;
    let reply = done.answer.map(|answer| {
        let mut frames = BytesMut::new();
        let last = put_parts(asked.id, (entry.index, time), &answer, &mut frames);
        encode_done(asked.id, entry, last, &mut frames);
        frames
    });
    let (kind, payload) = match sent {
        Some(sent) => (
            EntryKind::USER_COMMAND,
            UserCommand::new(sent.user, &done.command, sent.opens_shared).encode(),
        ),
        None => (EntryKind::COMMAND, done.command),
    };
    let denial = take_denial(environment);
    let prepared = done.prepared.map(|store| Box::new(store) as _);
    let result = Executed::Entry {
        kind,
        payload: Bytes::from(payload),
        reply,
        denial,
        prepared,
        copied_bytes: done.copied_bytes,
    };
    Ok(ExecutedWrite { result, ends_job: done.is_enough })
}
