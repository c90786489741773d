//! How a leader makes an entry of a request that it executes.

use bytes::BytesMut;

use super::effect::{EffectLog, Executed, MAX_EFFECT_BYTES, put_answer};
use super::{Prepared, SessionPart, State, Store, UserCommand};
use crate::machine::Context;
use crate::machine::command::Envelope;
use crate::machine::fields::MAX_REMEMBERED_BYTES;
use crate::model::{LogId, LogTime};

/// What has become of a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Execution {
    /// The command for the entry.
    pub command: Vec<u8>,
    /// The answer, once the entry is committed. `None` if nothing was executed, since the request is
    /// repeated or its session refuses it. Then the state machine's answer counts.
    pub answer: Option<Vec<u8>>,
    /// Whether it was so much work that other entries should have their turn.
    pub is_enough: bool,
    pub(crate) prepared: Option<Prepared>,
}

/// Whether an answer fits into the `room` of its session, and beside the effects into the entry.
pub(crate) const fn can_remember(answer_bytes: usize, effect_bytes: usize, room: usize) -> bool {
    answer_bytes as u64 <= MAX_REMEMBERED_BYTES
        || answer_bytes <= room && answer_bytes + effect_bytes <= MAX_EFFECT_BYTES
}

impl State {
    /// Executes a request as the entry `id` with this log time, and becomes what every node has after that
    /// entry: sessions, expiry and eviction go through the same code. `sent` names the user, if permissions
    /// are in force.
    ///
    /// `run` changes the store and logs the effects. It is told the room for its answer, and returns the
    /// answer and [`Execution::is_enough`].
    pub(crate) fn execute(
        &mut self,
        (id, time): (LogId, LogTime),
        (session, sent): (Option<SessionPart<'_>>, Option<UserCommand<'_>>),
        run: impl FnOnce(&mut Store, &Context<'_>, &mut EffectLog, usize) -> (Vec<u8>, bool),
    ) -> Execution {
        let (mut log, mut prepared) = (EffectLog::default(), None);
        let (mut answer, mut is_remembered, mut is_enough) = (None, false, false);
        self.0.machine.begin_entry(id.index, &[]);
        self.0.begin(id, time);
        let envelope = Envelope::Command(session);
        self.0.answer(envelope, sent, false, &mut BytesMut::new(), |store, context, out| {
            // A long answer is remembered only if it leaves the sessions room for the short ones.
            let half = context.common.settings().max_answer_bytes / 2;
            let room = half.saturating_sub(context.common.answer_bytes()).max(MAX_REMEMBERED_BYTES);
            let room = if session.is_some() { room as usize } else { usize::MAX };
            let mut made = Vec::new();
            prepared = store.prepare(|store| {
                (made, is_enough) = run(store, context, &mut log, room);
                store.record_effects();
                store.expire_after(|| 1 + log.count(), context);
            });
            is_remembered = session.is_some() && can_remember(made.len(), log.len(), room);
            put_answer(session.as_ref(), if is_remembered { &made } else { &[] }, out);
            answer = Some(made);
        });
        let remembered = answer.as_deref().filter(|_| is_remembered).unwrap_or_default();
        Execution {
            command: Executed::encode(session.as_ref(), remembered, &log),
            answer,
            is_enough,
            prepared,
        }
    }
}
