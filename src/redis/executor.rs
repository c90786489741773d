//! Runs a batch: on the state of the next entry, or as a read.

mod memory;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::memory::Spare;
use super::batch::put_line;
use super::keyspace::{
    Budget, CALLS_PER_UNPATCHED_CALL, EFFECT_STEPS, Keyspace, MAX_CHANGES, PATCH_BUDGET_BYTES,
    Removals, Target,
};
use super::stop::{Halt, NOT_PERMITTED, Result, Stop};
use super::table::find;
use super::{Batch, Call, Counts, Mistake, Outcome, Reply, Scripts, Subscriptions, Words, quoted};
use crate::kv::effect::{EXECUTED_ANSWER, PATCH_LEVEL};
use crate::kv::execution::can_remember;
use crate::kv::{Execution, Right, Role, SessionPart, State, Store, UserCommand};
use crate::model::{Index, LogId, LogTime};

/// What a single call may use. That takes about a second, and no more than 64 MiB for its reply.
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
    pub max_value_bytes: u64,
    /// How long Lua may compute for the scripts of a call.
    pub max_script_time: Duration,
    pub spare: Spare,
    pub subscriptions: Subscriptions,
    /// How many clients wait for an element of each key, or were woken for one.
    pub waiting: Counts,
    pub cursors: super::Cursors,
    /// Set when a call is denied.
    pub has_denied: Cell<bool>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment {
            roles: None,
            max_value_bytes: 1 << 20,
            max_script_time: Duration::from_secs(2),
            spare: Spare::UNLIMITED,
            subscriptions: Subscriptions::default(),
            waiting: Counts::default(),
            cursors: super::Cursors::default(),
            has_denied: Cell::new(false),
        }
    }
}

/// A batch that is to become an entry.
#[derive(Debug)]
pub struct Request<'a> {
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
    let mut script_log = Vec::new();
    let sender = (request.session, request.sent);
    let mut done = state.execute((id, time), sender, |store, context, log, room| {
        let before = store.clone();
        let target = Target::Write(store, log, id.index);
        let mut keyspace =
            Keyspace::new(target, context.time(), request.batch, environment, scripts, FULL_BUDGET);
        keyspace.supports_patches = context.common.feature_level() >= PATCH_LEVEL;
        let outcomes =
            keyspace.run_batch(Some(&before), room).expect("only reads are left unanswered");
        let is_enough = keyspace.has_done_enough(FULL_BUDGET, outcomes.len());
        keyspace.put_script_log(&mut script_log);
        (outcomes, is_enough)
    });
    // The lines of `redis.log` are added only now, so that no session remembers them.
    if let Some(answer) = &mut done.answer {
        answer.extend(&script_log);
    }
    done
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
pub fn read(
    state: &State,
    now: LogTime,
    batch: &Batch,
    environment: &Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> std::result::Result<Vec<u8>, Unanswered> {
    let budget = if scripts.is_some() { FULL_BUDGET } else { EVENT_LOOP_BUDGET };
    let living = state.living();
    let target = Target::Read(living.store);
    let mut keyspace = Keyspace::new(target, now, batch, environment, scripts, budget);
    keyspace.hidden_until = living.time;
    // No session remembers the answer to a read, so any length fits.
    let session_room = usize::MAX;
    let mut answer = keyspace.run_batch(None, session_room)?;
    keyspace.put_script_log(&mut answer);
    Ok(answer)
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
            adds_lasting_data: false,
            first_writer: None,
            allows_oom: false,
            supports_patches: false,
            patch_budget: 0,
            budget: Cell::new(budget),
            removals: Removals::default(),
            random: Cell::new(batch.seed),
        }
    }

    /// Runs calls in order until the batch has done enough work, and returns their encoded outcomes. The
    /// gate sends the other calls again.
    ///
    /// `before` is a clone of the store for rolling back a call; `None` for a read. `session_room` is the
    /// longest answer that the client's session can remember for a retry.
    fn run_batch(
        &mut self,
        before: Option<&Store>,
        session_room: usize,
    ) -> std::result::Result<Vec<u8>, Unanswered> {
        let mut answer = vec![EXECUTED_ANSWER];
        let initial_budget = self.budget.get();
        // Only `EVENT_LOOP_BUDGET` allows no changes.
        let is_on_event_loop = initial_budget.changes == 0;
        for (at, call) in self.batch.calls.iter().enumerate() {
            // The first call must get its outcome, or the gate would send the same batch for ever.
            let may_defer = at > 0;
            let mark = self.mark();
            let ran = self.run_within_limits(call, mark);
            if let (Err(_), Some(before)) = (&ran, before) {
                self.undo(before, mark);
            }
            let outcome = match ran {
                Ok(outcome) => outcome,
                // The call will be the first of the next batch, and have the full budget there.
                Err(Halt::Exhausted(_) | Halt::Expired) if may_defer => break,
                Err(Halt::Expired) => return Err(Unanswered::Expired),
                Err(Halt::Exhausted(_)) if is_on_event_loop => return Err(Unanswered::Slow),
                Err(Halt::Exhausted(why)) => Outcome::Reply(Reply::error(format_args!(
                    "the command {why}; nothing was done"
                ))),
                Err(Halt::Denied) => {
                    self.environment.has_denied.set(true);
                    Outcome::Reply(Reply::Error(NOT_PERMITTED.into()))
                }
                Err(Halt::Limit(error)) => Outcome::Reply(error),
            };
            let earlier_bytes = answer.len();
            outcome.encode(&mut answer);
            // A session remembers an answer whole or not at all. If this reply makes the answer too long, a
            // retry after a fail-over would lose the replies to the earlier calls, too. So the call is rolled
            // back and left to the next batch.
            if let Some(before) = before
                && may_defer
                && !can_remember(answer.len(), self.effect_bytes(), session_room)
            {
                self.undo(before, mark);
                answer.truncate(earlier_bytes);
                break;
            }
            if self.has_done_enough(initial_budget, answer.len()) {
                break;
            }
        }
        Ok(answer)
    }

    /// Runs a call whose effects begin at `mark`, and checks the limits that count only at its end.
    fn run_within_limits(
        &mut self,
        call: &Call,
        mark: usize,
    ) -> std::result::Result<Outcome, Halt> {
        let size_before = self.store().size();
        let outcome = self.run_call(call)?;
        self.check_memory(size_before)?;
        self.count_removals(mark)?;
        Ok(outcome)
    }

    /// Appends what the scripts have logged, if the gate wants it.
    fn put_script_log(&mut self, answer: &mut Vec<u8>) {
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
            let budget = self.budget.get();
            let steps = budget.steps.saturating_sub(EFFECT_STEPS * replayed);
            self.budget.set(Budget { steps, ..budget });
        }
    }

    /// Resets what belongs to a single call.
    fn begin_call(&mut self, call: &Call) {
        self.database = call.database;
        self.may_wait = !call.is_transaction;
        self.is_newcomer = call.is_newcomer;
        self.adds_lasting_data = false;
        self.first_writer = None;
        self.allows_oom = false;
        self.removals = Removals::default();
        if self.supports_patches {
            let logs_whole_values = self.random_below(CALLS_PER_UNPATCHED_CALL) == 0;
            self.patch_budget = if logs_whole_values { 0 } else { PATCH_BUDGET_BYTES };
        }
        if let Some(scripts) = &mut self.scripts {
            scripts.begin_call();
        }
    }

    fn run_call(&mut self, call: &Call) -> std::result::Result<Outcome, Halt> {
        self.begin_call(call);
        let ran = match call.is_transaction {
            true => self.run_transaction(call),
            false => self.run(&call.commands[0]),
        };
        match ran {
            Ok(reply) | Err(Stop::Error(reply)) => Ok(Outcome::Reply(reply)),
            Err(Stop::Wait(wait)) => Ok(Outcome::Wait(*wait)),
            Err(Stop::Refused(error)) => Err(Halt::Limit(error)),
            Err(Stop::Halt(halt)) => Err(halt),
        }
    }

    fn run_transaction(&mut self, call: &Call) -> Result {
        for watched in &call.watched {
            if self.watch(&watched.key)? != (watched.mod_index, watched.expires_at) {
                return Ok(Reply::NullArray);
            }
        }
        let mut replies = Vec::with_capacity(call.commands.len());
        for words in &call.commands {
            match self.run(words) {
                Ok(reply) | Err(Stop::Error(reply)) => replies.push(reply),
                // The whole transaction is rolled back. Clients expect one reply for each command, so the
                // error is repeated for all of them, unless that would make the reply too long.
                Err(Stop::Refused(error) | Stop::Halt(Halt::Limit(error))) => {
                    let count = call.commands.len();
                    let is_short = error.bytes() * count <= self.budget.get().reply_bytes;
                    let reply = if is_short { Reply::Array(vec![error; count]) } else { error };
                    return Err(Halt::Limit(reply).into());
                }
                Err(other) => return Err(other),
            }
        }
        Ok(Reply::Array(replies))
    }

    /// What `WATCH` compares of a key: the entry that wrote it, and when it expires.
    pub(super) fn watch(&self, key: &[u8]) -> Result<(Index, LogTime)> {
        self.permit(Right::Read, key)?;
        Ok(match self.peek(key)? {
            Some((_, written)) => (written, self.expires_at(key).unwrap_or_default()),
            None => (Index::ZERO, LogTime(0)),
        })
    }

    /// Runs one command.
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
        let effect_bytes_before = self.effect_bytes();
        let ran = run(self, &mut Words::new(&words[1..], self.database));
        let has_effects = self.effect_bytes() != effect_bytes_before;
        // A published message is an effect, too, but changes no key.
        if has_effects && !matches!(entry.name, "publish" | "spublish") {
            self.first_writer.get_or_insert(entry.name);
        }
        ran
    }
}
