//! Answers that are encoded part by part, as their clients read them: ranges of etcd, and listings of Redis.
//!
//! A job measures the answer, and hands over a [`LongAnswer`], which shares its values with the store. The event loop
//! encodes the next part whenever the client has read most of the last one. Clients take turns. Each gets its long
//! answers one after the other, so that it needn't collect several at once.

use raft_wire::open_part;

use super::Execution;
use crate::driver::clients::{ClientRead, Clients, RequestRefusal};
use crate::driver::core::{ClientId, Core, Outbox};
use crate::driver::replica::Replica;
use crate::driver::service::LongAnswer;

/// A gate below this feature level has no memory set aside for an answer of more than so many bytes.
const HUGE_ANSWER_LEVEL: u32 = 10;
const HUGE_ANSWER_BYTES: usize = 256 << 20;

/// Finding an element takes the event loop at most about as long as so many bytes of a reply.
const ELEMENT_WORK_BYTES: usize = 256;

/// Freeing a larger collection could take the event loop a millisecond or more.
const QUICKLY_FREED_BYTES: usize = 8 << 20;

/// The answers whose last parts aren't encoded yet, in the order of their turns.
#[derive(Debug, Default)]
pub(super) struct LongAnswers {
    open: Vec<Open>,
    /// The sum of their `own_bytes`.
    held_bytes: usize,
}

#[derive(Debug)]
struct Open {
    client: ClientId,
    request: u64,
    answer: LongAnswer,
    /// [`Replica::copied_bytes`] when the answer began.
    copied_before: u64,
}

impl LongAnswers {
    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    fn push(&mut self, open: Open) {
        self.held_bytes += open.answer.parts.own_bytes();
        self.open.push(open);
    }

    fn remove(&mut self, at: usize) -> Open {
        let open = self.open.remove(at);
        self.held_bytes -= open.answer.parts.own_bytes();
        open
    }

    fn remove_first(&mut self, is_chosen: impl Fn(&Open) -> bool) -> Option<Open> {
        let at = self.open.iter().position(is_chosen)?;
        Some(self.remove(at))
    }

    /// Puts a client's answers after those of all others.
    fn end_turn_of(&mut self, client: ClientId) {
        self.open.sort_by_key(|open| open.client == client);
    }

    /// The position of the first answer whose client takes another part.
    fn next_due(&self, clients: &Clients) -> Option<usize> {
        self.open.iter().position(|open| clients.takes_more(open.client))
    }
}

impl Execution {
    pub(crate) const fn has_long_answers(&self) -> bool {
        !self.long_answers.open.is_empty()
    }

    /// Whether a client takes another part of a long answer.
    pub(crate) fn has_work_left(&self, clients: &Clients) -> bool {
        self.long_answers.next_due(clients).is_some()
    }

    pub(super) fn begin_long_answer(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        replica: &Replica,
        read: &ClientRead,
        answer: LongAnswer,
    ) {
        // The client may have left during the job.
        if !clients.is_connected(read.client) {
            return outbox.free(Box::new(answer));
        }
        let ClientRead { client, request, .. } = *read;
        let bytes = answer.parts.left_bytes();
        let is_old = clients.level_if_older(client).is_some_and(|level| level < HUGE_ANSWER_LEVEL);
        if is_old && bytes > HUGE_ANSWER_BYTES {
            clients.refuse(client, request, &RequestRefusal::NoMemory);
            return outbox.free(Box::new(answer));
        }
        clients.add_unencoded(client, bytes);
        let copied_before = replica.copied_bytes();
        self.long_answers.push(Open { client, request, answer, copied_before });
    }

    /// Encodes one part for a client that takes it. Returns how much work that was, in bytes of a reply.
    pub(crate) fn continue_long_answer(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
    ) -> Option<usize> {
        let at = self.long_answers.next_due(clients)?;
        let Open { client, request, answer, .. } = &mut self.long_answers.open[at];
        let client = *client;
        let left_before = answer.parts.left_bytes();
        let mut elements = 0;
        let length = clients.tell(client, |out| {
            let frame =
                open_part(*request, answer.read_index, answer.log_time, answer.heard_ago, out);
            elements = answer.parts.put_next(out);
            frame.seal(answer.parts.left_bytes() == 0, out);
        });
        clients.remove_unencoded(client, left_before - answer.parts.left_bytes());
        if answer.parts.left_bytes() == 0 {
            clients.answered(client);
            // It may hold the last reference to its collection.
            let finished = self.long_answers.remove(at);
            if finished.answer.parts.shared_bytes() > QUICKLY_FREED_BYTES {
                outbox.free(Box::new(finished));
            }
        }
        self.long_answers.end_turn_of(client);
        Some(length + elements * ELEMENT_WORK_BYTES)
    }

    /// Drops the answers for a client that has disconnected.
    pub(crate) fn forget_long_answers(&mut self, outbox: &mut Outbox, client: ClientId) {
        while let Some(open) = self.long_answers.remove_first(|open| open.client == client) {
            outbox.free(Box::new(open));
        }
    }

    /// An answer keeps the values that were replaced or deleted since it began. While the process takes more memory
    /// than it may, this ends the answers that may keep much. Their clients ask again.
    pub(crate) fn end_outdated_long_answers(
        &mut self,
        core: &mut Core,
        clients: &mut Clients,
        replica: &Replica,
        reserve_bytes: u64,
    ) {
        if core.limits().excess_memory.is_none() {
            return;
        }
        let copied = replica.copied_bytes();
        let may_keep_much = |open: &Open| {
            let shared_bytes = open.answer.parts.shared_bytes() as u64;
            shared_bytes.min(copied - open.copied_before) > reserve_bytes
        };
        self.end_long_answers_if(
            core.outbox(),
            clients,
            may_keep_much,
            &RequestRefusal::NoMemoryForNow,
        );
    }

    pub(crate) fn end_all_long_answers(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        refusal: &RequestRefusal,
    ) {
        self.end_long_answers_if(outbox, clients, |_| true, refusal);
    }

    fn end_long_answers_if(
        &mut self,
        outbox: &mut Outbox,
        clients: &mut Clients,
        must_end: impl Fn(&Open) -> bool,
        refusal: &RequestRefusal,
    ) {
        while let Some(open) = self.long_answers.remove_first(&must_end) {
            clients.remove_unencoded(open.client, open.answer.parts.left_bytes());
            clients.refuse(open.client, open.request, refusal);
            outbox.free(Box::new(open));
        }
    }
}
