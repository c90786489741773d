//! Executes one Redis or etcd write, and produces its log entry and its reply. This is part of a
//! job, which the executor thread runs on a clone of the state.

use bytes::{Bytes, BytesMut};
use raft_commands::etcd;
use raft_commands::redis::{
    self, Batch, BatchDecodeError, ExecutionEnv, ScriptEngine, StoreSizeLimits,
};
use raft_model::{EntryKind, LogId, LogTime};
use raft_server::driver::{
    AuthorizeError, ExecutionResult, ExecutorRequest, MemoryBudget, RequestError, Requester,
};
use raft_state::kv::{AccessRight, State, UserCommand};
use raft_state::machine::command::InvalidCommandError;
use raft_wire::encode_write_reply;

use super::{
    decode_and_authorize_etcd, decode_session, encode_leading_parts, is_etcd_request,
    out_of_memory_error, resolve_requester, take_denial,
};
use crate::authorize;

pub(super) struct ExecutedWrite {
    pub(super) result: ExecutionResult,
    /// Whether the remaining writes must be left to the next job, for example after an expensive
    /// write.
    pub(super) ends_job: bool,
}

/// Executes a write as the next log entry, with the given log id and log time.
pub(super) fn execute_write(
    state: &mut State,
    id_and_time: (LogId, LogTime),
    write: &ExecutorRequest,
    budget: MemoryBudget,
    env: &mut ExecutionEnv,
    script_engine: &mut (dyn ScriptEngine + 'static),
) -> Result<ExecutedWrite, RequestError> {
    let (session, body_offset) =
        decode_session(&write.bytes).map_err(InvalidCommandError::Malformed)?;
    // The users may have changed since the request arrived.
    let requester = resolve_requester(write, state);
    if let Some(requester) = &requester
        && let Err(AuthorizeError::Denied(denial)) =
            authorize::check_command(requester, &write.bytes, state).and_then(|()| {
                let Some(header) = session else { return Ok(()) };
                authorize::check_session(requester, AccessRight::Write, header.id.name, state)
            })
    {
        return Err(RequestError::Denied(denial));
    }
    // While permissions are enabled, the entry records the user.
    let sender = requester.as_ref().and_then(|requester| requester.attach_user(&write.bytes));
    let execution = if is_etcd_request(&write.bytes) {
        let request =
            decode_and_authorize_etcd(write.bytes.slice(body_offset..), requester.as_ref(), state)?;
        let limits = etcd_write_limits(env, budget);
        etcd::execute(state, id_and_time, (session, sender), &request, &limits)
    } else {
        let (batch, memory_bytes) = decode_write_batch(&write.bytes.slice(body_offset..), budget)?;
        env.memory_bytes = memory_bytes;
        env.roles = requester.clone().map(Requester::into_roles);
        let request = redis::BatchRequest { session, user: sender, batch: &batch };
        redis::execute(state, id_and_time, &request, env, Some(script_engine))
    };
    let response_bytes = execution.response.as_ref().map_or(0, Vec::len);
    // Memory is only short for now: the budget may grow, or earlier replies must be read first.
    if (execution.ran_out_of_memory && budget.can_grow) || budget.must_defer_reply(response_bytes) {
        // The write isn't logged, so the client can retry it. The job must stop, because its clone
        // of the state already includes the write.
        let result = ExecutionResult::Rejected(RequestError::ReplyMemoryExhausted);
        return Ok(ExecutedWrite { result, ends_job: true });
    }
    let (entry_id, log_time) = id_and_time;
    let reply = execution.response.map(|response| {
        let mut frames = BytesMut::new();
        // A long response is split into parts, of which the write reply carries the last.
        let last_part =
            encode_leading_parts(write.id, (entry_id.index, log_time), &response, &mut frames);
        encode_write_reply(write.id, entry_id, last_part, &mut frames);
        frames
    });
    let (kind, payload) = match sender {
        Some(sender) => (
            EntryKind::USER_COMMAND,
            UserCommand::new(sender.user, &execution.command, sender.opens_shared).encode(),
        ),
        None => (EntryKind::COMMAND, execution.command),
    };
    let denial = take_denial(env);
    // The leader can adopt this store instead of applying the entry. `copied_bytes` is the memory
    // that it doesn't share with the previous state.
    let prepared = execution.prepared.map(|store| Box::new(store) as _);
    let result = ExecutionResult::Entry {
        kind,
        payload: Bytes::from(payload),
        reply,
        denial,
        prepared,
        copied_bytes: execution.copied_bytes,
    };
    Ok(ExecutedWrite { result, ends_job: execution.should_yield })
}

fn etcd_write_limits(env: &ExecutionEnv, budget: MemoryBudget) -> etcd::WriteLimits {
    let StoreSizeLimits { max_bytes, max_bytes_for_locks, .. } = env.size_limits;
    let max_value_bytes = env.max_value_bytes;
    etcd::WriteLimits {
        max_value_bytes,
        max_bytes,
        max_bytes_for_locks,
        memory_bytes: budget.bytes,
    }
}

/// Decodes a batch of Redis commands within `budget`. Also returns the memory that remains for its
/// execution.
fn decode_write_batch(body: &Bytes, budget: MemoryBudget) -> Result<(Batch, usize), RequestError> {
    Batch::decode_with_limit(body, budget.bytes).map_err(|reason| match reason {
        BatchDecodeError::Malformed(error) => {
            RequestError::from(InvalidCommandError::Malformed(error))
        }
        BatchDecodeError::OutOfMemory => out_of_memory_error(budget),
    })
}
