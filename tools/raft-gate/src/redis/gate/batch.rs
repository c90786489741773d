//! Commands of many clients of one user that go to the cluster together.
//!
//! One entry of the log, synced once, carries the changes of up to 128 commands, and one question
//! asks for the keys of all reads that have arrived meanwhile. That is where the speed comes from.

use std::collections::{BTreeSet, VecDeque};
use std::iter::successors;

use bytes::Bytes;
use raft_node::kv::{Answer, KeyEnd, KeyState, Lookup, MAX_KEYS, MAX_STEPS, TransactionBuilder};
use raft_node::model::Time;

use super::clients::ClientId;
use super::commit::Commit;
use super::users::UserId;
use crate::redis::command::{Command, Direct, Record, Told};
use crate::redis::resp::Reply;

/// The most bytes of changes that go together. A single command may be longer.
const MAX_CHANGE_BYTES: usize = 256 << 10;

/// The most keys that are looked up together, unless a single command has more.
const MAX_LOOKUPS: usize = 1024;

/// Which programs are committed together. They wait for the outcome of those with the same keys in their
/// own class and in those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Class {
    #[default]
    Fresh,
    /// Somebody else has changed their keys before a commit. They may lose again, and hold up no others.
    Beaten,
    /// They have taken half of their time. What they do counts from when they arrived.
    Late,
}

/// Changes for one entry of the log.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) number: u64,
    pub(super) user: UserId,
    pub(crate) since: Time,
    pub(crate) transaction: TransactionBuilder,
    pub(super) slots: Vec<ChangeSlot>,
    /// What programs have done. It becomes a part of the transaction when that is sent.
    pub(super) commit: Commit,
    /// Whether nothing else may be added.
    pub(super) is_closed: bool,
    /// Whether no other program may join.
    pub(super) is_full: bool,
    /// Which programs may join.
    pub(super) class: Class,
    /// Other commands that had the same number, and are sent when these are answered.
    pub(super) rest: Option<Box<Changes>>,
    steps: usize,
    bytes: usize,
    /// How many programs follow the first one.
    programs: usize,
}

/// A command among others, or a part of one.
#[derive(Debug)]
pub(super) struct ChangeSlot {
    pub(super) client: ClientId,
    /// How many of the answers belong to it.
    pub(super) steps: usize,
    pub(super) then: AfterChange,
}

/// What happens with the answers to a change.
#[derive(Debug)]
pub(super) enum AfterChange {
    /// They are the reply.
    Tell(Told),
    /// This is the reply, whatever the answers are.
    Say(Reply),
    /// These commands were carried out together, if the conditions of all held.
    TellAll(Vec<Direct>),
    /// The same, as a single step.
    TellStep(Vec<Direct>),
    /// The client deletes more keys.
    Continue,
    /// The programs of this client and of these others continue.
    Commit(Vec<ClientId>),
}

/// Keys that are looked up at one index.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    pub(crate) number: u64,
    pub(super) user: UserId,
    pub(crate) since: Time,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) with_values: bool,
    /// How many of the keys were answered.
    pub(crate) answered: usize,
    /// How many of the others are asked for at most.
    pub(super) most: usize,
    /// Whether these keys didn't fit into an answer. No other client joins them, since it would wait for
    /// long values.
    pub(super) is_rest: bool,
    pub(super) slots: VecDeque<LookupSlot>,
    /// The place of the first slot's first key.
    pub(super) first: usize,
    /// Whether what was found for the first slot comes from several answers.
    pub(super) is_torn: bool,
    /// What was found for the first slot so far.
    pub(super) found: Vec<Option<Record>>,
}

/// The keys of a client.
#[derive(Debug)]
pub(super) struct LookupSlot {
    pub(super) client: ClientId,
    pub(super) keys: usize,
    pub(super) then: AfterLookup,
}

/// What happens with the keys that were looked up.
#[derive(Debug)]
pub(super) enum AfterLookup {
    /// The value is the reply.
    Value,
    /// The values are the reply, one for each key.
    Values,
    /// The command is carried out on them. It changes nothing.
    Execute(Command),
    /// The client's next transaction depends on them.
    Watch,
    /// The client's program continues.
    Continue,
}

impl Changes {
    pub(super) fn new(number: u64, user: UserId, since: Time) -> Changes {
        Changes { number, user, since, ..Changes::default() }
    }

    /// How many commands it holds, when it is sent.
    pub(crate) const fn commands(&self) -> usize {
        self.slots.len() + self.programs
    }

    /// The clients of all commands, also of those that are sent later.
    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        successors(Some(self), |part| part.rest.as_deref()).flat_map(Changes::own_clients)
    }

    /// The clients of all commands that are sent now.
    pub(super) fn own_clients(&self) -> impl Iterator<Item = ClientId> {
        let programs = self.commit.clients.iter().copied();
        self.slots.iter().flat_map(ChangeSlot::clients).chain(programs)
    }

    /// Whether nobody has added anything.
    pub(super) const fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.commit.clients.is_empty()
    }

    /// Whether a command with so many steps, or comparisons if they are more, still fits.
    pub(super) fn has_room(&self, steps: usize, bytes: usize) -> bool {
        let is_small = self.is_empty() || self.bytes + bytes <= MAX_CHANGE_BYTES;
        !self.is_closed && self.steps + steps <= MAX_STEPS && is_small
    }

    /// Whether a client that begins now should rather begin the next one, because the rest of its
    /// commands wouldn't fit.
    pub(super) const fn is_half_full(&self) -> bool {
        self.steps > MAX_STEPS / 2
    }

    /// Whether the next program of this class may join.
    pub(super) fn takes(&self, class: Class) -> bool {
        !self.is_full && self.class == class
    }

    /// Whether there is room for what programs have done now, in place of what they had before.
    pub(super) fn has_room_for(&self, commit: &Commit) -> bool {
        let steps = self.steps - self.commit.size() + commit.size();
        let bytes = self.bytes - self.commit.bytes() + commit.bytes();
        steps <= MAX_STEPS && bytes <= MAX_CHANGE_BYTES
    }

    /// Sets what programs have done.
    pub(super) fn set_commit(&mut self, commit: Commit) {
        self.steps = self.steps - self.commit.size() + commit.size();
        self.bytes = self.bytes - self.commit.bytes() + commit.bytes();
        self.commit = Commit { number: self.number, ..commit };
    }

    /// Makes what programs have done a part of the transaction. It comes first, since the others may
    /// change keys that programs rely on. Returns the keys of the programs.
    pub(super) fn seal(&mut self) -> BTreeSet<Bytes> {
        let commit = std::mem::take(&mut self.commit);
        let Some((client, others)) = commit.clients.split_first() else { return BTreeSet::new() };
        let slot =
            ChangeSlot { client: *client, steps: 1, then: AfterChange::Commit(others.into()) };
        self.slots.insert(0, slot);
        self.programs = others.len();
        let keys = commit.keys().cloned().collect();
        let after = std::mem::replace(&mut self.transaction, commit.transaction);
        self.transaction.then_do_all(&after);
        keys
    }

    /// Adds a reply that comes after those to the client's earlier commands.
    pub(super) fn say(&mut self, client: ClientId, reply: Reply) {
        self.slots.push(ChangeSlot { client, steps: 0, then: AfterChange::Say(reply) });
    }

    /// Whether there are several commands, and none that no entry can hold.
    pub(super) fn can_be_parted(&self) -> bool {
        self.slots.iter().filter(|slot| slot.steps > 0).nth(1).is_some()
            && self.transaction.transaction().is_ok()
    }

    /// Cuts changes in two halves. The second one becomes the rest of the first.
    pub(super) fn halve(self) -> Changes {
        let Changes { number, user, since, transaction, mut slots, rest, .. } = self;
        let part =
            || Changes { is_closed: true, is_full: true, ..Changes::new(number, user, since) };
        let (mut first, mut second) = (part(), part());
        // Each half has something to do.
        let busy = slots.iter().enumerate().filter(|(_, slot)| slot.steps > 0).map(|(at, _)| at);
        let busy: Vec<usize> = busy.collect();
        second.slots = slots.split_off(busy[busy.len() / 2]);
        first.slots = slots;
        let steps: usize = first.slots.iter().map(|slot| slot.steps).sum();
        let all = transaction.transaction().expect("they can be parted");
        for (at, action) in all.actions(true).enumerate() {
            let part = if at < steps { &mut first } else { &mut second };
            part.transaction.then_do(&action);
        }
        second.rest = rest;
        first.rest = Some(Box::new(second));
        first
    }

    /// Notes that a command has used so much of the room.
    pub(super) const fn use_room(&mut self, steps: usize, bytes: usize) {
        self.steps += steps;
        self.bytes += bytes;
    }
}

impl ChangeSlot {
    /// All clients that wait for its answers.
    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        let others = match &self.then {
            AfterChange::Commit(others) => &others[..],
            _ => &[],
        };
        std::iter::once(self.client).chain(others.iter().copied())
    }
}

impl Lookups {
    pub(super) fn new(number: u64, user: UserId, since: Time, with_values: bool) -> Lookups {
        Lookups { number, user, since, with_values, most: MAX_KEYS as usize, ..Lookups::default() }
    }

    pub(super) fn has_room(&self, keys: usize) -> bool {
        self.keys.is_empty() || self.keys.len() + keys <= MAX_LOOKUPS
    }

    /// Gives up the first command.
    pub(super) fn skip_first(&mut self) {
        self.first += self.slots.pop_front().map_or(0, |slot| slot.keys);
        self.answered = self.first;
        self.found.clear();
    }

    /// What the cluster is asked next.
    pub(crate) fn next(&self) -> Lookup<'_> {
        let keys = self.keys[self.answered..].iter().take(self.most).map(|key| &key[..]);
        Lookup { keys: keys.collect(), with_values: self.with_values }
    }
}

/// What a node has told of a key. `answer` holds the value.
pub(super) fn record(state: &KeyState<'_>, answer: &Bytes) -> Record {
    Record {
        value: state.value.map(|value| answer.slice_ref(value)).unwrap_or_default(),
        mod_index: state.mod_index,
        expires_at: match state.end {
            KeyEnd::At(at) => Some(at),
            KeyEnd::Never | KeyEnd::WithSession(_) => None,
        },
    }
}

/// The reply to commands that were carried out together, given the answers to their steps. If the
/// conditions didn't hold, a watched key has changed.
pub(super) fn tell_all(commands: &[Direct], matched: bool, answers: &[Answer<'_>]) -> Reply {
    if !matched {
        return Reply::NullArray;
    }
    let mut rest = answers;
    let replies = commands.iter().map(|Direct { steps, told }| {
        let (own, after) = rest.split_at((*steps).min(rest.len()));
        rest = after;
        told(own)
    });
    Reply::Array(replies.collect())
}
