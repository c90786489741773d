//! Runs a gate's *batch*: a list of *calls*, each of which is one client's command or transaction.
//!
//! - [`execute`] is for a batch that may write. The leader runs it on the executor thread, on a clone of its state.
//!   The batch's *effects*, its elementary writes, become the next entry of the log.
//! - [`read_in_parts`] is for a batch that changes nothing. It runs on the event loop with a small budget of work. If
//!   that isn't enough for its first call, it runs again on the executor thread with the full budget.
//!
//! The calls run in order, and each ends in one of three ways:
//!
//! 1. It has an outcome: a reply, perhaps an error, or the keys for which its client waits. Its effects are kept.
//! 2. It is *halted*, for example by a limit. Its effects are rolled back, and its outcome is an error.
//! 3. It is *deferred*, because the batch has done enough or has no budget or memory left for it. It leaves neither effects nor
//!    an outcome, nor do the calls after it, and the gate sends them all again. The first call is never deferred.
//!
//! A reply that is encoded in [parts](super::parts) ends its batch, and the later calls are deferred.

mod reporter;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, LogId, LogTime, SplitMix64, Term};
use raft_state::kv::effect::{EXECUTED_ANSWER, PATCH_LEVEL};
use raft_state::kv::execution::can_remember;
use raft_state::kv::{Execution, Right, Role, SessionPart, State, Store, UserCommand};

pub(super) use self::reporter::Reporter;
use super::batch::put_line;
use super::keyspace::{
    Budget, CALLS_PER_UNPATCHED_CALL, EFFECT_STEPS, Keyspace, MAX_CHANGES, Omission,
    PATCH_BUDGET_BYTES, Removals, Room, Target,
};
use super::notifications::Notifications;
use super::parts::{LongReply, ReadAnswer, ReplyParts};
use super::reserves::{Footprint, Spare};
use super::stop::{Halt, NO_MEMORY, NOT_PERMITTED, Result, Stop};
use super::table::find;
use super::{
    Batch, Call, CallOutcome, Counts, Mistake, Reply, Scripts, Subscriptions, Words, quoted,
};

/// What a batch may use on the executor thread, and so the most for one call. It is about a second of work.
const FULL_BUDGET: Budget =
    Budget { steps: 20_000_000, reply_bytes: 64 << 20, changes: MAX_CHANGES };

/// What a read may use on the event loop: about a millisecond.
const EVENT_LOOP_BUDGET: Budget = Budget { steps: 20_000, reply_bytes: 2 << 20, changes: 0 };

/// After so many steps, or bytes of answers and effects, a batch leaves its other calls to the next one.
const ENOUGH_STEPS: usize = 40_000;
const ENOUGH_BYTES: usize = 1 << 20;

/// What commands need to know in addition to the replicated state.
#[derive(Clone, Debug)]
pub struct Environment {
    /// The user's roles; `None` if permissions are off.
    pub roles: Option<Vec<Arc<Role>>>,
    /// `MaxValueSize`.
    pub max_value_bytes: u64,
    /// How long Lua may compute for the scripts of a call.
    pub max_script_time: Duration,
    /// How large the store may become.
    pub spare: Spare,
    /// The bytes that `INFO` reports as `used_memory` and `maxmemory`. Only reads know them.
    pub used_memory: u64,
    pub max_memory: Option<u64>,
    /// How much memory the batch may take for its work and its answer.
    pub memory_bytes: usize,
    /// How much it may take while a script runs, if that is more.
    pub least_script_bytes: usize,
    /// How many clients of all gates subscribe to each channel and pattern.
    pub subscriptions: Subscriptions,
    /// How many clients wait for an element of each key, or were woken for one.
    pub waiting: Counts,
    /// The node's cache for the cursors of `SCAN`.
    pub cursors: super::Cursors,
    /// Reads a monotonic clock. Only the report of slow calls depends on it.
    pub clock: fn() -> Duration,
    /// An output: it is set when a call lacks a permission. The caller takes it, to report the denial.
    pub has_denied: Cell<bool>,
    /// An output: it is set when a call gets the reply [`NO_MEMORY`].
    pub has_lacked_memory: Cell<bool>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment {
            roles: None,
            max_value_bytes: 1 << 20,
            max_script_time: Duration::from_secs(2),
            spare: Spare::UNLIMITED,
            used_memory: 0,
            max_memory: None,
            memory_bytes: usize::MAX,
            least_script_bytes: 0,
            subscriptions: Subscriptions::default(),
            waiting: Counts::default(),
            cursors: super::Cursors::default(),
            clock: || Duration::ZERO,
            has_denied: Cell::new(false),
            has_lacked_memory: Cell::new(false),
        }
    }
}

/// A batch that is to become an entry.
#[derive(Debug)]
pub struct Request<'a> {
    /// The session that remembers the answer, in case the gate repeats the batch.
    pub session: Option<SessionPart<'a>>,
    /// The user who has sent the batch, if permissions are on. Only the user counts, not the command in it.
    pub sent: Option<UserCommand<'a>>,
    pub batch: &'a Batch,
}

/// Executes a request as the entry `id` with this log time. `state` becomes what every node has after
/// that entry.
pub fn execute(
    state: &mut State,
    (id, time): (LogId, LogTime),
    request: &Request<'_>,
    environment: &Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> Execution {
    let mut appendix = Vec::new();
    let mut copied_bytes = 0;
    let sender = (request.session, request.sent);
    let mut done = state.execute((id, time), sender, |store, context, log, session_room| {
        let before = store.clone();
        let target = Target::Write(store, log, id.index);
        let mut keyspace =
            Keyspace::new(target, context.time(), request.batch, environment, scripts, FULL_BUDGET);
        keyspace.feature_level = context.common.feature_level();
        keyspace.notifications = Notifications::of(&before);
        let mode = Mode::Write { before: &before, session_room };
        let (outcomes, _) = keyspace.run_batch(mode).expect("only reads are left unanswered");
        // After so much work, the executor thread also ends its job, to let other writes in.
        let is_enough = keyspace.has_done_enough(FULL_BUDGET, outcomes.len());
        keyspace.put_appendix(id.term, &mut appendix);
        copied_bytes = keyspace.room.writes.copied_bytes();
        (outcomes, is_enough)
    });
    done.copied_bytes = copied_bytes;
    done.has_lacked_memory = environment.has_lacked_memory.take();
    // The appendix is added only now, so that no session remembers it.
    if let Some(answer) = &mut done.answer {
        extend_exactly(answer, &appendix);
    }
    done
}

/// An ordinary `extend` would double the memory of a long answer.
fn extend_exactly(answer: &mut Vec<u8>, appendix: &[u8]) {
    answer.reserve_exact(appendix.len());
    answer.extend_from_slice(appendix);
}

/// Why a read has no answer yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unanswered {
    /// It has found a key that has expired since the last entry, and must wait for the next entry.
    Expired,
    /// It is too much work for the event loop, or has a script.
    Slow,
}

/// Answers a read-only batch. The event loop passes no `scripts`, and gets a small budget. If the result is
/// [`Unanswered::Slow`], the executor thread repeats the read with `scripts` and the full budget.
pub fn read_in_parts(
    state: &State,
    now: LogTime,
    batch: &Batch,
    environment: &Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> std::result::Result<ReadAnswer, Unanswered> {
    let mode = if scripts.is_some() { Mode::Read } else { Mode::ReadOnEventLoop };
    let budget = if scripts.is_some() { FULL_BUDGET } else { EVENT_LOOP_BUDGET };
    let living = state.living();
    let target = Target::Read(living.store);
    let mut keyspace = Keyspace::new(target, now, batch, environment, scripts, budget);
    // A read may call a key absent only if it had expired by the last applied entry.
    keyspace.hidden_until = living.time;
    keyspace.feature_level = state.feature_level();
    let (mut answer, long_reply) = keyspace.run_batch(mode)?;
    let mut appendix = Vec::new();
    keyspace.put_appendix(state.applied().term, &mut appendix);
    let Some(reply) = long_reply else {
        extend_exactly(&mut answer, &appendix);
        return Ok(ReadAnswer::Whole(answer));
    };
    Ok(ReadAnswer::InParts(ReplyParts::new(answer, *reply, appendix)))
}

/// Like [`read_in_parts`], but joins the parts. It is for tests and the simulator.
pub fn read(
    state: &State,
    now: LogTime,
    batch: &Batch,
    environment: &Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> std::result::Result<Vec<u8>, Unanswered> {
    Ok(match read_in_parts(state, now, batch, environment, scripts)? {
        ReadAnswer::Whole(answer) => answer,
        ReadAnswer::InParts(parts) => parts.join(),
    })
}

/// The result of a call that wasn't halted.
enum Completed {
    Whole(CallOutcome),
    Long(Box<LongReply>),
}

/// How a batch is run.
#[derive(Clone, Copy)]
enum Mode<'a> {
    Write {
        /// A clone of the store from before the batch, for rolling back a call.
        before: &'a Store,
        /// The longest answer that the batch's session can remember for a retry.
        session_room: usize,
    },
    /// A read on the executor thread, which has the full budget.
    Read,
    /// A first attempt at a read, which gives up if its small budget runs out.
    ReadOnEventLoop,
}

impl<'a> Keyspace<'a> {
    fn new(
        target: Target<'a>,
        now: LogTime,
        batch: &'a Batch,
        environment: &'a Environment,
        scripts: Option<&'a mut (dyn Scripts + 'static)>,
        budget: Budget,
    ) -> Keyspace<'a> {
        let store_bytes = if let Target::Write(store, ..) = &target { store.size() } else { 0 };
        Keyspace {
            target,
            environment,
            batch,
            scripts: scripts.map(|scripts| scripts as &mut dyn Scripts),
            now,
            hidden_until: now,
            database: super::Database::default(),
            may_wait: false,
            is_newcomer: false,
            footprint: Footprint::default(),
            key_effects: 0,
            feature_level: 0,
            notifications: Notifications::OFF,
            reporter: Reporter::new(batch, environment.clock),
            patch_budget: 0,
            budget: Cell::new(budget),
            room: Room::new(environment.memory_bytes, store_bytes),
            removals: Removals::default(),
            omission: Omission::default(),
            random: Cell::new(SplitMix64::new(batch.seed)),
        }
    }

    /// Runs calls in order until the batch has done enough work, and returns their encoded outcomes. In a read, a
    /// long reply may follow these. The gate sends the other calls again.
    fn run_batch(
        &mut self,
        mode: Mode<'_>,
    ) -> std::result::Result<(Vec<u8>, Option<Box<LongReply>>), Unanswered> {
        let mut answer = vec![EXECUTED_ANSWER];
        let initial_budget = self.budget.get();
        let is_on_event_loop = matches!(mode, Mode::ReadOnEventLoop);
        for (at, call) in self.batch.calls.iter().enumerate() {
            // The first call must get its outcome, or the gate would send the same batch for ever.
            let may_defer = at > 0;
            let mark = self.mark();
            let earlier_writes = self.room.writes;
            // A script of an earlier call may have enlarged the room.
            self.room.total = self.environment.memory_bytes;
            // The replies of the earlier calls are in the answer now, which is copied when it grows.
            self.room.held.set(2 * answer.len());
            let ran = self.run_within_limits(call, mark);
            if let Mode::Write { before, .. } = mode
                && ran.is_err()
            {
                self.undo(before, mark);
                self.room.writes = earlier_writes;
            }
            let outcome = match ran {
                Ok(Completed::Whole(outcome)) => outcome,
                Ok(Completed::Long(reply)) => {
                    self.reporter.end_call(at);
                    return Ok((answer, Some(reply)));
                }
                // The call will be the first of the next batch, and have the full budget there.
                Err(Halt::Exhausted(_) | Halt::NoMemory | Halt::Expired) if may_defer => break,
                Err(Halt::Expired) => return Err(Unanswered::Expired),
                Err(Halt::Exhausted(_) | Halt::NoMemory) if is_on_event_loop => {
                    return Err(Unanswered::Slow);
                }
                Err(Halt::NoMemory) => {
                    self.environment.has_lacked_memory.set(true);
                    CallOutcome::Reply(Reply::Error(NO_MEMORY.into()))
                }
                Err(Halt::Exhausted(why)) => CallOutcome::Reply(Reply::error(format_args!(
                    "the command {why}; nothing was done"
                ))),
                Err(Halt::Denied) => {
                    self.environment.has_denied.set(true);
                    CallOutcome::Reply(Reply::Error(NOT_PERMITTED.into()))
                }
                Err(Halt::Limit(error)) => CallOutcome::Reply(error),
            };
            let earlier_bytes = answer.len();
            outcome.encode(&mut answer);
            // A session remembers an answer whole or not at all. If this reply makes the answer too long, a
            // retry after a fail-over would lose the replies to the earlier calls, too. So the call is rolled
            // back and left to the next batch.
            if let Mode::Write { before, session_room } = mode
                && may_defer
                && !can_remember(answer.len(), self.effect_bytes(), session_room)
            {
                self.undo(before, mark);
                answer.truncate(earlier_bytes);
                break;
            }
            self.reporter.end_call(at);
            if self.has_done_enough(initial_budget, answer.len()) {
                break;
            }
        }
        Ok((answer, None))
    }

    /// Runs a call whose effects begin at `mark`, and checks the limits that count only at its end.
    fn run_within_limits(
        &mut self,
        call: &Call,
        mark: usize,
    ) -> std::result::Result<Completed, Halt> {
        let size_before = self.store().size();
        let completed = self.run_call(call)?;
        self.environment.spare.admit(&self.footprint, size_before, self.store().size())?;
        self.count_removals(mark)?;
        self.mark_omission(size_before)?;
        Ok(completed)
    }

    /// Appends the report and what the scripts have logged, if the gate wants them.
    fn put_appendix(&mut self, term: Term, answer: &mut Vec<u8>) {
        if self.batch.report.is_some() {
            self.reporter.report.expired_keys = self.store().expired_keys;
            self.reporter.report.term = term;
            self.reporter.report.encode(answer);
        }
        let Some(scripts) = &mut self.scripts else { return };
        // They are taken in any case, so that the next batch doesn't get them.
        let lines = scripts.take_log();
        if self.batch.wants_log {
            lines.iter().for_each(|line| put_line(line, answer));
        }
    }

    /// The bytes of the effects so far.
    fn effect_bytes(&self) -> usize {
        if let Target::Write(_, log, _) = &self.target { log.len() } else { 0 }
    }

    /// Whether the batch should defer its other calls, so that other clients get their turn.
    fn has_done_enough(&self, initial_budget: Budget, answer_bytes: usize) -> bool {
        initial_budget.steps - self.budget.get().steps > ENOUGH_STEPS
            || answer_bytes + self.effect_bytes() > ENOUGH_BYTES
            || self.scripts.as_ref().is_some_and(|scripts| scripts.has_had_its_turn())
    }

    /// The position in the effects to which [`Keyspace::undo`] can go back.
    fn mark(&mut self) -> usize {
        if let Target::Write(_, log, _) = &mut self.target { log.mark() } else { 0 }
    }

    /// Rolls back the effects after `mark`: restores the store from `before` the batch, and replays the
    /// effects of the earlier calls. A clone before each call would be simpler, but then every call would
    /// pay for copy-on-write, and rollbacks are rare.
    fn undo(&mut self, before: &Store, mark: usize) {
        let Target::Write(store, log, index) = &mut self.target else { return };
        if log.len() > mark {
            store.clone_from(before);
            let mut replayed = 0;
            // `cut` truncates the log, and returns the effects that remain.
            for (key, effect) in log.cut(mark) {
                store.apply_effect(key, effect, *index);
                replayed += 1;
            }
            // The replay counts as work, but must not fail.
            let budget = self.budget.get();
            let steps = budget.steps.saturating_sub(EFFECT_STEPS * replayed);
            self.budget.set(Budget { steps, ..budget });
            // The call may have changed the setting.
            self.notifications = Notifications::of(store);
        }
    }

    /// Resets what belongs to a single call.
    fn begin_call(&mut self, call: &Call) {
        self.database = call.database;
        self.may_wait = !call.is_transaction;
        self.is_newcomer = call.is_newcomer;
        self.footprint = Footprint::default();
        self.removals = Removals::default();
        self.omission = Omission::new(self.effect_bytes() == 0 && !self.notifications.are_off());
        self.reporter.begin_call(call);
        if self.feature_level >= PATCH_LEVEL {
            // A few calls, chosen at random, use no patches; the constant says why.
            let logs_whole_values = self.random_below(CALLS_PER_UNPATCHED_CALL) == 0;
            self.patch_budget = if logs_whole_values { 0 } else { PATCH_BUDGET_BYTES };
        }
        if let Some(scripts) = &mut self.scripts {
            scripts.begin_call();
        }
    }

    /// Runs a call. After an `Err`, the caller must roll it back.
    fn run_call(&mut self, call: &Call) -> std::result::Result<Completed, Halt> {
        self.begin_call(call);
        let ran = match call.is_transaction {
            true => self.run_transaction(call),
            false => self.run(&call.commands[0]),
        };
        match ran {
            Ok(reply) | Err(Stop::Error(reply)) => Ok(Completed::Whole(CallOutcome::Reply(reply))),
            Err(Stop::Wait(wait)) => Ok(Completed::Whole(CallOutcome::Wait(*wait))),
            Err(Stop::Long(reply)) => Ok(Completed::Long(reply)),
            Err(Stop::Refused(error)) => Err(Halt::Limit(error)),
            Err(Stop::Halt(halt)) => Err(halt),
        }
    }

    /// `EXEC`: checks the watched keys, and runs the commands. As in Redis, an ordinary error of one command is just
    /// its reply, and the others still run.
    fn run_transaction(&mut self, call: &Call) -> Result {
        for watched in &call.watched {
            let has_changed = self.watch(&watched.key)? != (watched.mod_index, watched.expires_at);
            if has_changed {
                return Ok(Reply::NullArray);
            }
        }
        self.reserve(call.commands.len() * size_of::<Reply>())?;
        let mut replies = Vec::with_capacity(call.commands.len());
        for words in &call.commands {
            match self.run(words) {
                Ok(reply) | Err(Stop::Error(reply)) => replies.push(reply),
                // The whole transaction is rolled back. Clients expect one reply for each command, so the
                // error is repeated for all of them, unless that would make the reply too long.
                Err(Stop::Refused(error) | Stop::Halt(Halt::Limit(error))) => {
                    let count = call.commands.len();
                    let is_short = error.bytes() * count <= self.budget.get().reply_bytes
                        && (size_of::<Reply>() + error.memory_bytes()) * count
                            <= self.free_memory();
                    let reply = if is_short { Reply::Array(vec![error; count]) } else { error };
                    return Err(Halt::Limit(reply).into());
                }
                Err(other) => return Err(other),
            }
        }
        Ok(Reply::Array(replies))
    }

    /// What `WATCH` compares of a key: the entry that wrote it, and when it expires. Both are 0 for an absent key.
    pub(super) fn watch(&self, key: &[u8]) -> Result<(Index, LogTime)> {
        self.permit(Right::Read, key)?;
        Ok(match self.peek(key)? {
            Some((_, written)) => (written, self.expires_at(key).unwrap_or_default()),
            None => (Index::ZERO, LogTime(0)),
        })
    }

    /// Runs one command. The memory of its reply stays reserved.
    pub(super) fn run(&mut self, words: &[Bytes]) -> Result {
        self.spend(words.len())?;
        let name = words.first().map_or(&[][..], |name| name);
        let Some((entry, run)) = find(name).and_then(|entry| Some((entry, entry.run?))) else {
            return Err(Stop::Refused(Reply::error(format_args!(
                "unknown command '{}'",
                quoted(name)
            ))));
        };
        if !entry.takes(words.len()) {
            return Err(Mistake::Count(entry.name).into());
        }
        let key_effects_before = self.key_effects;
        let held_before = self.room.held.get();
        // These keep nothing of their words, so a full node can delete all that `KEYS` has listed.
        if !matches!(entry.name, "del" | "unlink") {
            self.reserve_words(words)?;
        }
        self.reporter.begin_command(entry, words);
        let ran = run(self, &mut Words::with_any_keys(&words[1..], self.database));
        self.room.held.set(held_before);
        if let Ok(reply) | Err(Stop::Error(reply)) = &ran {
            self.reserve(reply.memory_bytes())?;
        }
        if self.key_effects != key_effects_before {
            self.footprint.note_writer(entry.name);
        }
        ran
    }
}
