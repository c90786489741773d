//! The history of one key in the order of the indexes: what certainly happened at which index, and
//! what may have happened between.

use std::collections::BTreeMap;

use super::history::{Change, WriteResult};
use super::model::{self, Held};
use super::values::{Content, Key, Shown, Sight};

/// All that is known of a key.
#[derive(Clone, Debug)]
pub(super) struct Course {
    pub(super) key: Key,
    /// By index. At the same index, what an entry does comes before what was read after it.
    pub(super) events: Vec<Event>,
    /// The changes with unknown outcome.
    pub(super) doubts: Vec<Doubts>,
    /// The changes that the state machine refused. No answer names their entries.
    pub(super) refused: Vec<Refused>,
    /// For each text written by a change with unknown outcome that was seen later: the events that
    /// show it.
    pub(super) seen_texts: BTreeMap<Content, Vec<usize>>,
    /// Whether all changes with unknown outcome are additions.
    pub(super) is_only_added_to: bool,
}

/// Something that certainly happened at an index.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) index: u64,
    /// The call that proves it.
    pub(super) place: usize,
    pub(super) what: What,
}

#[derive(Clone, Debug)]
pub(super) enum What {
    /// A change and its answer.
    Change(Change, WriteResult),
    /// A change with unknown outcome wrote what was read later, in all these ways.
    Wrote { version: u64, shown: Vec<Shown> },
    /// The key was in this state after the entry at the index.
    Seen(Sight),
}

/// Changes that differ only in the time of their call, in that order.
#[derive(Clone, Debug)]
pub(super) struct Doubts {
    pub(super) change: Change,
    pub(super) each: Vec<Doubt>,
}

/// A change that may have been done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    pub(super) place: usize,
    pub(super) called_us: u64,
    /// The index of its entry is higher than this.
    pub(super) floor: u64,
}

/// A change that had no effect, at an unknown entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused {
    pub(super) place: usize,
    pub(super) change: Change,
    pub(super) result: WriteResult,
    pub(super) called_us: u64,
    pub(super) ended_us: u64,
    /// The index of its entry is higher than this.
    pub(super) floor: u64,
    /// And not higher than this.
    pub(super) ceiling: u64,
}

impl Course {
    /// Collects what is known of a key.
    pub(super) fn new(
        key: Key,
        mut events: Vec<Event>,
        mut doubts: Vec<Doubts>,
        refused: Vec<Refused>,
    ) -> Course {
        events.sort_by_key(|event| (event.index, matches!(event.what, What::Seen(_))));
        for doubts in &mut doubts {
            doubts.each.sort_unstable_by_key(|doubt| doubt.called_us);
        }
        // Additions are sorted by their amount, and changes that are possible at any time come
        // last.
        doubts.sort_by_key(|doubts| (matches!(doubts.change, Change::Put(_)), doubts.change));
        let mut seen_texts: BTreeMap<Content, Vec<usize>> = BTreeMap::new();
        for (number, event) in events.iter().enumerate() {
            let What::Wrote { shown, .. } = &event.what else { continue };
            let text = shown.iter().find_map(|shown| match shown {
                Shown::Value(text @ Content::Text { .. }) => Some(*text),
                _ => None,
            });
            if let Some(text) = text {
                seen_texts.entry(text).or_default().push(number);
            }
        }
        let is_only_added_to =
            doubts.iter().all(|doubts| matches!(doubts.change, Change::Increment(_)));
        Course { key, events, doubts, refused, seen_texts, is_only_added_to }
    }
}

/// What must have happened before an event if it doesn't fit what is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Needs {
    /// No change helps: the read names the entry that wrote the value.
    Nothing,
    /// This version, or 0 for an absent key.
    Version(u64),
    /// Any change may help.
    Anything,
}

impl Needs {
    const fn version_before(version: u64) -> Needs {
        match version.checked_sub(1) {
            Some(before) => Needs::Version(before),
            None => Needs::Nothing,
        }
    }
}

/// The value of a key, and the index that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Stood {
    pub(super) held: Held,
    pub(super) written: u64,
}

/// The state after a change at an index, or `None` if the change has no effect.
pub(super) fn next(state: Option<Stood>, change: Change, index: u64) -> Option<Option<Stood>> {
    let next = model::next(state.map(|stood| stood.held), change)?;
    Some(next.map(|held| Stood { held, written: index }))
}

impl Event {
    /// The highest index that a change before this event can have.
    pub(super) const fn limit(&self) -> u64 {
        match self.what {
            What::Seen(_) => self.index,
            What::Change(..) | What::Wrote { .. } => self.index.saturating_sub(1),
        }
    }

    /// The state after this event, or `None` if the event is impossible after `state`.
    pub(super) fn after(&self, state: Option<Stood>) -> Option<Option<Stood>> {
        match &self.what {
            What::Change(change, result) => {
                model::after(state.map(|stood| stood.held), *change, *result)?;
                match result {
                    WriteResult::NotSwapped(sight) if !shows(*sight, state) => None,
                    _ => Some(next(state, *change, self.index).unwrap_or(state)),
                }
            }
            What::Wrote { .. } => None,
            What::Seen(sight) => shows(*sight, state).then_some(state),
        }
    }

    /// The state after `change` if the change can have written what was seen here.
    pub(super) fn written_by(&self, state: Option<Stood>, change: Change) -> Option<Option<Stood>> {
        let What::Wrote { version, shown } = &self.what else { return None };
        let next = next(state, change, self.index)?;
        let Held { content, version: made } = next?.held;
        (made == *version && shown.iter().all(|shown| shown.fits(content))).then_some(next)
    }

    /// What changes with unknown outcome must achieve to make this event possible.
    pub(super) const fn needs(&self) -> Needs {
        match &self.what {
            What::Change(_, result) => match result {
                WriteResult::Put { version }
                | WriteResult::Swapped { version }
                | WriteResult::Incremented { version, .. } => Needs::version_before(*version),
                WriteResult::Deleted { existed } => Needs::Version(*existed as u64),
                WriteResult::NotSwapped(Sight::Absent) => Needs::Version(0),
                WriteResult::NotSwapped(Sight::Present { .. }) => Needs::Nothing,
                WriteResult::NotANumber | WriteResult::Overflow => Needs::Anything,
            },
            What::Wrote { version, .. } => Needs::version_before(*version),
            What::Seen(Sight::Absent) => Needs::Version(0),
            What::Seen(Sight::Present { .. }) => Needs::Nothing,
        }
    }

    /// How many additions are needed to explain a number, and their sum.
    pub(super) fn sum_needed(&self, state: Option<Stood>) -> Option<(u64, i128)> {
        let (had, version) = match state.map(|stood| stood.held) {
            None => (0, 0),
            Some(Held { content: Content::Number(number), version }) => (number, version),
            Some(_) => return None,
        };
        let (made, needed) = match &self.what {
            What::Change(Change::Increment(by), WriteResult::Incremented { value, version }) => {
                (i128::from(*value) - i128::from(*by), version.checked_sub(1)?)
            }
            What::Wrote { version, shown } => {
                let number = shown.iter().find_map(|shown| match shown {
                    Shown::Value(Content::Number(number)) => Some(*number),
                    _ => None,
                });
                (i128::from(number?), *version)
            }
            _ => return None,
        };
        Some((needed.checked_sub(version)?, made - i128::from(had)))
    }

    /// Why this event is impossible after this state.
    pub(super) fn fault(&self, state: Option<Stood>) -> &'static str {
        let had = state.map_or(0, |stood| stood.held.version);
        let result = match &self.what {
            What::Change(_, result) => result,
            What::Wrote { .. } => return "no change wrote the value that was read",
            What::Seen(sight) => return sight_fault(*sight, state, self.index),
        };
        match *result {
            WriteResult::Put { version }
            | WriteResult::Swapped { version }
            | WriteResult::Incremented { version, .. }
                if version <= had =>
            {
                "a version doesn't continue the one before, and nobody deleted the key"
            }
            WriteResult::Put { version }
            | WriteResult::Swapped { version }
            | WriteResult::Incremented { version, .. }
                if version > had + 1 =>
            {
                "a version counts more changes than were sent"
            }
            WriteResult::Put { .. } => "a version doesn't follow the one before",
            WriteResult::Swapped { .. } => {
                "a value was swapped although it wasn't the expected one"
            }
            WriteResult::Incremented { .. } => "a sum isn't the old number plus what was added",
            WriteResult::Deleted { existed: false } => {
                "a deletion found no key, and nobody had deleted it"
            }
            WriteResult::Deleted { existed: true } => {
                "a deletion found a key that nobody had written"
            }
            WriteResult::NotSwapped(sight) if !shows(sight, state) => {
                sight_fault(sight, state, self.index.saturating_sub(1))
            }
            WriteResult::NotSwapped(_) => "a value wasn't swapped although it was the expected one",
            WriteResult::NotANumber | WriteResult::Overflow => REFUSED_FOR_NOTHING,
        }
    }
}

/// The fault of a refusal without a reason.
pub(super) const REFUSED_FOR_NOTHING: &str =
    "an increment was refused although the sum was possible";

fn shows(sight: Sight, state: Option<Stood>) -> bool {
    let is_written_so = match (sight, state) {
        (Sight::Present { written, .. }, Some(stood)) => written == stood.written,
        _ => true,
    };
    is_written_so && model::shows(sight, state.map(|stood| stood.held))
}

fn sight_fault(sight: Sight, state: Option<Stood>, index: u64) -> &'static str {
    match sight {
        Sight::Absent => "a read found no key, and nobody had deleted it",
        Sight::Present { written, .. } if written > index => {
            "a read returned a value that was written after its index"
        }
        Sight::Present { written, .. } if state.is_none_or(|stood| stood.written != written) => {
            "a read returned a value that had been replaced"
        }
        Sight::Present { .. } => "a read returned a value that its entry didn't write",
    }
}

/// The indexes at which something certainly happened.
pub(super) struct Occupied {
    /// The first and the last index of each run, in order.
    runs: Vec<(u64, u64)>,
}

impl Occupied {
    /// The indexes must be in order.
    pub(super) fn new(indexes: impl Iterator<Item = u64>) -> Occupied {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for index in indexes {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == index => *last = index,
                _ => runs.push((index, index)),
            }
        }
        Occupied { runs }
    }

    /// The first free index after this one.
    pub(super) fn free_above(&self, index: u64) -> u64 {
        let next = index.saturating_add(1);
        let number = self.runs.partition_point(|(_, last)| *last < next);
        match self.runs.get(number) {
            Some((first, last)) if *first <= next => *last + 1,
            _ => next,
        }
    }
}
