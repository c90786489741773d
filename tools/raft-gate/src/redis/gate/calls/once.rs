//! `RAFT.ONCE`: wraps a command so that it takes effect only once, even if another process retries
//! it.
//!
//! The client supplies a session name and a sequence number. The cluster caches the response under
//! that pair, and returns it again for a retry. A request carries only one sequence number, so the
//! command gets its own batch.

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Reply};
use raft_state::kv::{MAX_SESSION_NAME_BYTES, TransactionBuilder};

use super::{Calls, is_call};
use crate::redis::command::{SequencedCommand, find};
use crate::redis::gate::clients::{Clients, PreparedTransaction};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::outbox::Outboxes;
use crate::redis::gate::types::{
    Batch, BatchCommand, BatchItem, BatchKind, CallJob, Continuation, Disposition, HandlerResult,
    NO_SCRIPT, ReplySource,
};

/// The error for a command that can't follow `RAFT.ONCE`.
const UNSUPPORTED_COMMAND: ArgError =
    ArgError::Other("RAFT.ONCE takes commands that use keys, scripts, and EXEC after MULTI");

impl Calls {
    /// Starts `RAFT.ONCE session seq command [arg ...]`.
    pub(crate) fn start_once(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
        clients: &mut Clients,
        outboxes: &mut Outboxes,
        env: &Environment,
    ) -> HandlerResult {
        let id = clients[slot].id;
        let session_seq = parse_session_seq(args)?;
        // `command` includes the inner command's name, while `args` advances to its arguments.
        let command = args.remaining();
        let spec = find(&args.next()?).ok_or(UNSUPPORTED_COMMAND)?;
        if !spec.accepts_arg_count(command.len()) {
            return Err(ArgError::WrongArity(spec.name));
        }
        // Some simple commands become a store transaction, in a `Direct` batch. All others become a
        // *call*, which the leader executes.
        if let Some(sequenced) = SequencedCommand::parse(spec.name, args)? {
            if let SequencedCommand::Direct(direct) = &sequenced {
                direct.check_value_size(env.settings().max_value_bytes)?;
            }
            let mut transaction = TransactionBuilder::default();
            let result = sequenced.append_to(env.unix_millis(), &mut transaction);
            let expected = result.map_err(|error| ArgError::Formatted(error.to_string()))?;
            let batch =
                new_once_batch(slot, BatchKind::Direct, session_seq, clients, outboxes, env);
            batch.transaction = transaction;
            batch.items.push(BatchItem { client: id, source: ReplySource::Sequenced(expected) });
            return Ok(Disposition::Started);
        }
        let mut job = if spec.name == "exec" {
            match clients[slot].take_transaction()? {
                PreparedTransaction::Ready(job) => job,
                PreparedTransaction::Aborted(reply) => return Ok(reply.into()),
            }
        } else if is_call(spec, command) && !matches!(spec.name, "select" | "script") {
            let mut job = CallJob::new(args.database(), command.to_vec(), Continuation::Reply);
            let are_scripts_known =
                self.prepare_command(spec, &mut job.call.commands[0], &mut job.scripts, env)?;
            if !are_scripts_known {
                return Ok(NO_SCRIPT.into());
            }
            job
        } else {
            return Err(UNSUPPORTED_COMMAND);
        };
        job.call.is_tracked = clients[slot].should_track_reads(&job);
        let batch = new_once_batch(slot, BatchKind::Executed, session_seq, clients, outboxes, env);
        batch.add(id, BatchCommand::Job(job));
        Ok(Disposition::Started)
    }
}

/// Queues an empty batch that no other command can join.
fn new_once_batch<'a>(
    slot: usize,
    kind: BatchKind,
    session_seq: (Bytes, u64),
    clients: &mut Clients,
    outboxes: &'a mut Outboxes,
    env: &Environment,
) -> &'a mut Batch {
    let batch = outboxes.new_batch(slot, kind, clients, env);
    batch.session_seq = Some(session_seq);
    batch.is_closed = true;
    batch
}

/// Reads the first two arguments: the session's name, and the sequence number.
fn parse_session_seq(args: &mut Args<'_>) -> Result<(Bytes, u64), ArgError> {
    let session = args.next()?;
    if !(1..=usize::from(MAX_SESSION_NAME_BYTES)).contains(&session.len()) {
        return Err(ArgError::Other("a session name must be 1 to 64 bytes long"));
    }
    match u64::try_from(args.next_integer()?) {
        Ok(seq @ 1..) => Ok((session, seq)),
        _ => Err(ArgError::Other("sequence numbers start at 1")),
    }
}

/// The reply if a client has already used this sequence number for a different command.
pub(crate) fn reused_seq_error(seq: u64) -> Reply {
    let text = "of this session belongs to another command; nothing was done";
    Reply::error(format_args!("number {seq} {text}"))
}
