//! Runs a batch: on the state of the next entry, or as a read.

mod memory;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::memory::Spare;
use super::batch::put_line;
use super::keyspace::{
    Budget, EFFECT_STEPS, Keyspace, MAX_CHANGES, PATCH_BUDGET_BYTES, PATCHES, Removals, Target,
};
use super::stop::{Halt, NOT_PERMITTED, Result, Stop};
use super::table::find;
use super::{Batch, Call, Counts, Mistake, Outcome, Reply, Scripts, Subscriptions, Words, quoted};
use crate::kv::effect::{EXECUTED_ANSWER, PATCH_LEVEL};
use crate::kv::execution::can_remember;
use crate::kv::{Execution, Right, Role, SessionPart, State, Store, UserCommand};
use crate::model::{Index, LogId, LogTime};

/// What a single call may use. That takes about a second, and no more than 64 MiB for its reply.
const WHOLE: Budget = Budget { steps: 20_000_000, reply_bytes: 64 << 20, changes: MAX_CHANGES };

/// What a read may use on the event loop: about a millisecond.
const QUICK: Budget = Budget { steps: 20_000, reply_bytes: 2 << 20, changes: 0 };

/// After so many steps, or bytes of answers and effects, a batch leaves its other calls to the next one.
const ENOUGH_STEPS: usize = 40_000;
const ENOUGH_BYTES: usize = 1 << 20;

/// What commands know beside the state.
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
    /// The user that the entry names, if permissions are in force. Its command is ignored.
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
    let mut lines = Vec::new();
    let sender = (request.session, request.sent);
    let mut done = state.execute((id, time), sender, |store, context, log, room| {
        let before = store.clone();
        let target = Target::Write(store, log, id.index);
        let mut keys =
            Keyspace::new(target, context.time(), request.batch, environment, scripts, WHOLE);
        keys.patch_bytes = (context.common.feature_level() >= PATCH_LEVEL).then_some(0);
        let outcomes = keys.run_batch(Some(&before), room).expect("only reads are left unanswered");
        let is_enough = keys.has_done_enough(WHOLE, outcomes.len());
        keys.put_log(&mut lines);
        (outcomes, is_enough)
    });
    // The lines of `redis.log` are added only now, so that no session remembers them.
    if let Some(answer) = &mut done.answer {
        answer.extend(&lines);
    }
    done
}

/// Why a read has no answer yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unanswered {
    /// It would show a key that has expired.
    Expired,
    /// It is too much work for the event loop, or has a script.
    Slow,
}

/// Answers a batch that changes nothing. Without `scripts`, which only the executor's thread has, it gives
/// up after little work.
pub fn read(
    state: &State,
    now: LogTime,
    batch: &Batch,
    environment: &Environment,
    scripts: Option<&mut (dyn Scripts + 'static)>,
) -> std::result::Result<Vec<u8>, Unanswered> {
    let budget = if scripts.is_some() { WHOLE } else { QUICK };
    let target = Target::Read(&state.0.machine);
    let mut keys = Keyspace::new(target, now, batch, environment, scripts, budget);
    keys.hidden_until = state.living().time;
    let mut answer = keys.run_batch(None, usize::MAX)?;
    keys.put_log(&mut answer);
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
            patch_bytes: None,
            budget: Cell::new(budget),
            removals: Removals::default(),
            random: Cell::new(batch.seed),
        }
    }

    /// Runs the first calls, and returns the answer. `before` is the store as it is now, if it may change.
    /// A session has `room` for so many bytes of the answer.
    fn run_batch(
        &mut self,
        before: Option<&Store>,
        room: usize,
    ) -> std::result::Result<Vec<u8>, Unanswered> {
        let mut answer = vec![EXECUTED_ANSWER];
        let whole = self.budget.get();
        // Only a read on the event loop may make no changes, and it has another thread to turn to.
        let is_quick_read = whole.changes == 0;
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
                // It gets the whole budget in the next batch.
                Err(Halt::Exhausted(_) | Halt::Expired) if may_defer => break,
                Err(Halt::Expired) => return Err(Unanswered::Expired),
                Err(Halt::Exhausted(_)) if is_quick_read => return Err(Unanswered::Slow),
                Err(Halt::Exhausted(why)) => Outcome::Reply(Reply::error(format_args!(
                    "the command {why}; nothing was done"
                ))),
                Err(Halt::Denied) => {
                    self.environment.has_denied.set(true);
                    Outcome::Reply(Reply::Error(NOT_PERMITTED.into()))
                }
                Err(Halt::Limit(error)) => Outcome::Reply(error),
            };
            let earlier = answer.len();
            outcome.encode(&mut answer);
            // A reply that is too long for the session goes alone in the next batch. Otherwise a retry at the
            // next leader wouldn't get the replies to the earlier calls either.
            if let Some(before) = before
                && may_defer
                && !can_remember(answer.len(), self.logged(), room)
            {
                self.undo(before, mark);
                answer.truncate(earlier);
                break;
            }
            if self.has_done_enough(whole, answer.len()) {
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
    fn put_log(&mut self, answer: &mut Vec<u8>) {
        let Some(scripts) = &mut self.scripts else { return };
        // They are taken in any case, so that the next batch doesn't get them.
        let lines = scripts.take_log();
        if self.batch.wants_log {
            lines.iter().for_each(|line| put_line(line, answer));
        }
    }

    /// The bytes of the effects so far.
    fn logged(&self) -> usize {
        if let Target::Write(_, log, _) = &self.target { log.len() } else { 0 }
    }

    fn has_done_enough(&self, whole: Budget, answer_bytes: usize) -> bool {
        whole.steps - self.budget.get().steps > ENOUGH_STEPS
            || answer_bytes + self.logged() > ENOUGH_BYTES
            || self.scripts.as_ref().is_some_and(|scripts| scripts.has_had_its_turn())
    }

    /// The position in the effects to which [`Keyspace::undo`] can go back.
    fn mark(&mut self) -> usize {
        if let Target::Write(_, log, _) = &mut self.target { log.mark() } else { 0 }
    }

    /// Takes back the effects after a mark. A clone for each call would make every call copy what it
    /// changes, so the rare one that fails applies the effects before it again.
    fn undo(&mut self, before: &Store, mark: usize) {
        let Target::Write(store, log, index) = &mut self.target else { return };
        if log.len() > mark {
            store.clone_from(before);
            let mut replayed = 0;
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
        if self.patch_bytes.is_some() {
            let logs_whole_values = self.random_below(PATCHES) == 0;
            self.patch_bytes = Some(if logs_whole_values { 0 } else { PATCH_BUDGET_BYTES });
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
                // Clients look for the error in the place of their command.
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
        let logged = self.logged();
        let ran = run(self, &mut Words::new(&words[1..], self.database));
        // A message is logged, but changes no key.
        if self.logged() != logged && !matches!(entry.name, "publish" | "spublish") {
            self.first_writer.get_or_insert(entry.name);
        }
        ran
    }
}
