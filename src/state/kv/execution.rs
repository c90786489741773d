//! How a leader makes an entry of a request that it executes: a batch of Redis commands, or a call of etcd.
//!
//! The executor thread calls [`State::execute`] on its clone of the state. The request runs there as if its entry
//! were being applied, and leaves a log of its effects. The result is the command for that entry, with which all
//! nodes reach the same state without running the request.

use bytes::BytesMut;
use raft_model::{LogId, LogTime};

use super::effect::{EffectLog, ExecutedCommand, MAX_EFFECT_BYTES, put_response};
use super::{PreparedStore, SessionHeader, State, Store, UserCommand};
use crate::machine::Context;
use crate::machine::command::Envelope;
use crate::machine::fields::MAX_CACHED_RESPONSE_BYTES;

/// A request runs on a clone of the store, so the first change of a key copies its page, of about this size.
pub const PAGE_BYTES: usize = 2 << 10;

/// The result of executing a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct ExecutionResult {
    /// The command for the entry.
    pub command: Vec<u8>,
    /// The answer, once the entry is committed. `None` if nothing was executed, since the request is
    /// repeated or its session refuses it. Then the client gets the answer from applying the entry.
    pub response: Option<Vec<u8>>,
    /// Whether the request was so much work that the job should end after it, to let other writes in.
    pub should_yield: bool,
    /// The store after this entry, which the leader can adopt instead of applying the effects again.
    pub prepared: Option<PreparedStore>,
    /// About how much memory that store doesn't share with the one before it.
    pub copied_bytes: usize,
    /// Whether the answer says that the request, or its first call, needs more memory than it may take.
    pub ran_out_of_memory: bool,
}

/// Whether a session can remember an answer for retries. A short answer always fits. A long one must fit into
/// `cache_space`, the sessions' spare memory, and together with the effects into the entry.
pub const fn can_cache_response(
    response_bytes: usize,
    effect_bytes: usize,
    cache_space: usize,
) -> bool {
    response_bytes as u64 <= MAX_CACHED_RESPONSE_BYTES
        || (response_bytes <= cache_space && response_bytes + effect_bytes <= MAX_EFFECT_BYTES)
}

/// The longest answer that a session may remember now. Long answers may fill only half of the memory for
/// answers, so that the other half stays free for short ones.
fn max_cacheable_bytes(context: &Context<'_>) -> usize {
    let half_capacity = context.common.settings().max_answer_bytes / 2;
    let free_bytes = half_capacity.saturating_sub(context.common.cached_response_bytes());
    free_bytes.max(MAX_CACHED_RESPONSE_BYTES) as usize
}

impl State {
    /// Executes a request as the entry `id` with this log time, and becomes what every node has after that
    /// entry: sessions, expiry and eviction go through the same code. `user_command` names the user, if permissions
    /// are in force.
    ///
    /// `run` changes the store and logs the effects. Its last argument is the most bytes of an answer that the
    /// session could remember. It returns the answer and [`ExecutionResult::should_yield`].
    #[doc(hidden)]
    pub fn execute(
        &mut self,
        (id, time): (LogId, LogTime),
        (session, user_command): (Option<SessionHeader<'_>>, Option<UserCommand<'_>>),
        run: impl FnOnce(&mut Store, &Context<'_>, &mut EffectLog, usize) -> (Vec<u8>, bool),
    ) -> ExecutionResult {
        let mut log = EffectLog::default();
        // The closure below sets these four. It isn't called if the request is repeated, or its session refuses it.
        let mut prepared = None;
        let mut response = None;
        let mut is_cached = false;
        let mut should_yield = false;

        // These are the steps with which a node begins to apply an entry. This one has no payload yet.
        let State(replicated) = self;
        replicated.machine.start_entry(id.index, &[]);
        replicated.start_entry(id, time);

        let envelope = Envelope::Command(session);
        // This would say that the command attaches a key to another user's session. Only a plain transaction of
        // the store is checked for that here.
        let attaches_to_foreign_session = false;
        // `out` receives what applying the entry would answer, which is also what the session remembers. The
        // client gets `response` instead, so nothing here reads the buffer.
        let mut out = BytesMut::new();
        replicated.process_command(
            envelope,
            user_command,
            attaches_to_foreign_session,
            &mut out,
            |store, context, out| {
                // Without a session, the answer isn't stored, so it may have any length.
                let cache_space =
                    if session.is_some() { max_cacheable_bytes(context) } else { usize::MAX };
                let mut output = Vec::new();
                prepared = store.prepare(|store| {
                    (output, should_yield) = run(store, context, &mut log, cache_space);
                    // A node that applies the entry also ends with these two calls, and must delete the same keys.
                    store.record_effects();
                    store.drain_backlog(|| 1 + log.effect_count(), context);
                });
                is_cached =
                    session.is_some() && can_cache_response(output.len(), log.len(), cache_space);
                put_response(session.as_ref(), if is_cached { &output } else { &[] }, out);
                response = Some(output);
            },
        );

        // A request that wasn't executed also gets an entry, without effects and with an empty answer.
        let cached_response = response.as_deref().filter(|_| is_cached).unwrap_or_default();
        ExecutionResult {
            command: ExecutedCommand::encode(session.as_ref(), cached_response, &log),
            response,
            should_yield,
            prepared,
            copied_bytes: 0,
            ran_out_of_memory: false,
        }
    }
}
