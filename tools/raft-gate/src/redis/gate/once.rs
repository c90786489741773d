//! `RAFT.ONCE`: a command that another process can repeat, and that still takes effect once.
//!
//! The client names a session and a sequence number. The cluster stores the answer under these, and
//! repeats it when they come again. A request has only one number, so the command goes in a batch of its
//! own. A client's *place* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::{Mistake, Reply, Words};
use raft_state::kv::{Answer, MAX_SESSION_NAME_BYTES, TransactionBuilder};

use super::batch::{Batch, Command, Kind, ReplySource, Slot};
use super::calls::{After, Job, NO_SCRIPT, is_call};
use super::requests::{Disposition, Handled};
use super::transactions::EndedTransaction;
use super::{Gate, Now};
use crate::redis::command::{Expected, Numbered, find};

/// The error for a command that can't follow `RAFT.ONCE`.
const UNSUPPORTED_COMMAND: Mistake =
    Mistake::Other("RAFT.ONCE takes commands that use keys, scripts, and EXEC after MULTI");

impl Gate {
    /// Begins `RAFT.ONCE session number command [arg ...]`.
    pub(super) fn once(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        let id = self.clients[place].id;
        let once = session_and_number(words)?;
        // `command` keeps the inner command's name, while `words` goes on to its arguments.
        let command = words.rest();
        let entry = find(&words.next()?).ok_or(UNSUPPORTED_COMMAND)?;
        if !entry.takes(command.len()) {
            return Err(Mistake::Count(entry.name));
        }
        // Some simple commands become a transaction of the store. The leader executes all others.
        if let Some(numbered) = Numbered::parse(entry.name, words)? {
            if let Numbered::Direct(direct) = &numbered {
                direct.check_value(self.settings.max_value_bytes)?;
            }
            let mut transaction = TransactionBuilder::default();
            let added = numbered.add(now.wall, &mut transaction);
            let expected = added.map_err(|error| Mistake::Text(error.to_string()))?;
            let batch = self.batch_once(place, Kind::Direct, once, now);
            batch.transaction = transaction;
            batch.slots.push(Slot { client: id, source: ReplySource::Numbered(expected) });
            return Ok(Disposition::Begun);
        }
        let mut job = if entry.name == "exec" {
            match self.take_transaction(place)? {
                EndedTransaction::Ready(job) => job,
                EndedTransaction::Aborted(reply) => return Ok(reply.into()),
            }
        } else if is_call(entry, command) && !matches!(entry.name, "select" | "script") {
            let mut job = Job::new(words.database(), command.to_vec(), After::Reply);
            let has_script = self.prepare(entry, &mut job.call.commands[0], &mut job.scripts)?;
            if !has_script {
                return Ok(NO_SCRIPT.into());
            }
            job
        } else {
            return Err(UNSUPPORTED_COMMAND);
        };
        job.call.is_tracked = self.clients[place].caches_reads_of(&job);
        let batch = self.batch_once(place, Kind::Executed, once, now);
        batch.add(id, Command::Job(job));
        Ok(Disposition::Begun)
    }

    /// Queues an empty batch that no other command can join. `once` has the session's name and the number.
    fn batch_once(&mut self, place: usize, kind: Kind, once: (Bytes, u64), now: Now) -> &mut Batch {
        let batch = self.new_batch(place, kind, now);
        batch.once = Some(once);
        batch.is_closed = true;
        batch
    }
}

/// Reads the first two arguments: the session's name, and the sequence number.
fn session_and_number(words: &mut Words<'_>) -> Result<(Bytes, u64), Mistake> {
    let session = words.next()?;
    if !(1..=usize::from(MAX_SESSION_NAME_BYTES)).contains(&session.len()) {
        return Err(Mistake::Other("a session's name has 1 to 64 bytes"));
    }
    match u64::try_from(words.integer()?) {
        Ok(number @ 1..) => Ok((session, number)),
        _ => Err(Mistake::Other("numbers begin with 1")),
    }
}

/// The reply to a repeated command that compares a value, if its first attempt went through a gate of
/// version 0.5 or earlier. Those gates sent such a command as a transaction of the store, so the session
/// remembers a transaction's `answers` where this gate expects the outcome of a call.
pub(super) fn earlier_reply(batch: &Batch, answers: &[Answer<'_>]) -> Option<Reply> {
    let call = batch.calls.calls.first().filter(|call| !call.is_transaction)?;
    let (name, words) = call.commands[0].split_first()?;
    let mut words = Words::new(words, call.database);
    Expected::of_comparison(find(name)?.name, &mut words)?.reply(answers)
}

/// The reply if a client has used this number for another command.
pub(super) fn other_command(number: u64) -> Reply {
    let text = "of this session belongs to another command; nothing was done";
    Reply::error(format_args!("number {number} {text}"))
}
