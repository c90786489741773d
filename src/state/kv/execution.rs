//! Leader-side execution: turns a batch of Redis commands or an etcd request into a log entry.
//!
//! The executor thread calls [`State::execute`] on its clone of the state. The request runs there
//! as if its entry were being applied, and its effects are recorded. The result is the command for
//! that entry, which brings all nodes to the same state without running the request.

use bytes::BytesMut;
use raft_model::{LogId, LogTime};

use super::effect::{EffectLog, ExecutedCommand, MAX_EFFECT_BYTES, put_response};
use super::{PreparedStore, SessionHeader, State, Store, UserCommand};
use crate::machine::Context;
use crate::machine::command::Envelope;
use crate::machine::fields::MAX_CACHED_RESPONSE_BYTES;

/// The approximate size of a store page, which packs neighbouring keys and their short values. A
/// request runs on a clone of the store, so the first write to a key copies the key's page.
pub const PAGE_BYTES: usize = 2 << 10;

/// The result of executing a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct ExecutionResult {
    /// The command for the entry.
    pub command: Vec<u8>,
    /// The response to send once the entry is committed. `None` if nothing was executed because the
    /// request is a retry or its session rejected it; the client then gets the response from
    /// applying the entry.
    pub response: Option<Vec<u8>>,
    /// Whether the request did so much work that the executor should end its job after this
    /// request, to let other writes run.
    pub should_yield: bool,
    /// The store after this entry, which the leader can adopt instead of applying the effects again.
    pub prepared: Option<PreparedStore>,
    /// The approximate amount of memory that the prepared store doesn't share with its predecessor.
    pub copied_bytes: usize,
    /// Whether the response reports that the request, or its first command, exceeded its memory
    /// budget.
    pub ran_out_of_memory: bool,
}

/// Whether a session can cache a response for retries. A short response always fits. A long one
/// must fit in `cache_space`, the free space in the sessions' response cache, and also in the entry
/// together with the effects.
pub const fn can_cache_response(
    response_bytes: usize,
    effect_bytes: usize,
    cache_space: usize,
) -> bool {
    response_bytes as u64 <= MAX_CACHED_RESPONSE_BYTES
        || (response_bytes <= cache_space && response_bytes + effect_bytes <= MAX_EFFECT_BYTES)
}

/// The maximum size of a response that a session may cache now. Long responses may fill only half
/// of the response cache, so that the other half stays available for short ones.
fn max_cacheable_bytes(context: &Context<'_>) -> usize {
    let half_capacity = context.common.settings().max_answer_bytes / 2;
    let free_bytes = half_capacity.saturating_sub(context.common.cached_response_bytes());
    free_bytes.max(MAX_CACHED_RESPONSE_BYTES) as usize
}

impl State {
    /// Executes a request as entry `id` at log time `time`. Afterwards, `self` equals the state of
    /// every node after that entry, because sessions, expiry and eviction go through the same code.
    /// `user_command` identifies the user if permissions are enabled.
    ///
    /// `run` modifies the store and records the effects. Its last argument is the maximum size of a
    /// response that the session could cache. It returns the response and
    /// [`ExecutionResult::should_yield`].
    #[doc(hidden)]
    pub fn execute(
        &mut self,
        (id, time): (LogId, LogTime),
        (session, user_command): (Option<SessionHeader<'_>>, Option<UserCommand<'_>>),
        run: impl FnOnce(&mut Store, &Context<'_>, &mut EffectLog, usize) -> (Vec<u8>, bool),
    ) -> ExecutionResult {
        let mut effects = EffectLog::default();
        // The closure below sets these four variables. It isn't called if the request is a retry or
        // its session rejects it.
        let mut prepared = None;
        let mut response = None;
        let mut is_cached = false;
        let mut should_yield = false;

        // Start the entry exactly as a node does when applying it: first in the store, then in the
        // state that wraps the store. The entry has no payload yet.
        let State(replicated) = self;
        replicated.machine.start_entry(id.index, &[]);
        replicated.start_entry(id, time);

        let envelope = Envelope::Command(session);
        // Only plain store transactions are checked here for attaching a key to another user's
        // session.
        let attaches_to_foreign_session = false;
        // `out` receives the response that applying the entry would produce, which the session also
        // caches. The client gets `response` instead, so nothing here reads the buffer.
        let mut out = BytesMut::new();
        replicated.process_command(
            envelope,
            user_command,
            attaches_to_foreign_session,
            &mut out,
            |store, context, out| {
                // Without a session, the response isn't cached, so it may have any length.
                let cache_space =
                    if session.is_some() { max_cacheable_bytes(context) } else { usize::MAX };
                let mut output = Vec::new();
                prepared = store.prepare(|store| {
                    (output, should_yield) = run(store, context, &mut effects, cache_space);
                    // A node that applies the entry also ends with these two calls, and must delete the same keys.
                    store.record_effects();
                    store.drain_backlog(|| 1 + effects.effect_count(), context);
                });
                is_cached = session.is_some()
                    && can_cache_response(output.len(), effects.len(), cache_space);
                put_response(session.as_ref(), if is_cached { &output } else { &[] }, out);
                response = Some(output);
            },
        );

        // A request that wasn't executed still gets an entry, with no effects and an empty
        // response.
        let cached_response = response.as_deref().filter(|_| is_cached).unwrap_or_default();
        ExecutionResult {
            command: ExecutedCommand::encode(session.as_ref(), cached_response, &effects),
            response,
            should_yield,
            prepared,
            copied_bytes: 0,
            ran_out_of_memory: false,
        }
    }
}
