//! Takes all entries in order, and returns the wanted ones with what is known of their outcome.

use raft_model::{EntryRef, Index};
use raft_state::kv::Command;

use super::blind_spots::BlindSpots;
use super::decoded::{Body, Decoded};
use super::filter::{Date, Filter};
use super::repeats::{REMEMBERED_REQUESTS, Repeats};
use super::replay::{Replay, Replayed, Verdict};
use super::selected::Selected;
use crate::error::CliError;

pub(in crate::commands) struct Selector {
    filter: Filter,
    repeats: Repeats,
    replay: Option<Replay>,
    blind_spots: BlindSpots,
}

impl Selector {
    pub(in crate::commands) fn new(
        filter: Filter,
        replay: Option<Replay>,
    ) -> Result<Selector, CliError> {
        if filter.asks_for_expiries() && replay.is_none() {
            return Err(CliError::usage(
                "--type expired needs --replay: the log has no entry for an expiry",
            ));
        }
        let repeats = Repeats::default();
        Ok(Selector { filter, repeats, replay, blind_spots: BlindSpots::default() })
    }

    /// The first entry that it needs to see, in order to know the outcome of the wanted ones.
    pub(in crate::commands) fn first_needed(&self) -> Index {
        let first_wanted = *self.filter.indexes.start();
        match &self.replay {
            Some(replay) if replay.applied().index < first_wanted => replay.applied().index.next(),
            _ => Index(first_wanted.0.saturating_sub(REMEMBERED_REQUESTS as u64)),
        }
    }

    pub(in crate::commands) fn select<'a>(
        &mut self,
        entry: EntryRef<'a>,
        date: Date,
    ) -> Result<Option<Selected<'a>>, CliError> {
        let index = entry.id().index;
        let decoded = Decoded::of(entry);
        let mut replayed = self.replay(&decoded)?;
        let first_attempt =
            decoded.session().and_then(|part| self.repeats.note(part.id, part.number, index));
        if let Body::Command(Command::CloseSession(session)) = decoded.body {
            self.repeats.note_closing(session, index);
        }
        self.blind_spots.observe(&decoded, date);
        if !self.filter.admits_place(index, date) {
            return Ok(None);
        }
        let mut has_expiries = false;
        for keys in replayed.iter_mut().flat_map(|replayed| &mut replayed.expired) {
            keys.retain(|key| self.filter.admits_expiries() && self.filter.admits_key(key));
            has_expiries |= !keys.is_empty();
        }
        let repeats = match replayed.as_ref().map(|replayed| replayed.verdict) {
            Some(Verdict::Repeats(first)) => Some(first),
            Some(_) => None,
            None => first_attempt,
        };
        let is_wanted = self.filter.admits(&decoded);
        let follows_closing = decoded.session().is_some_and(|part| self.repeats.is_closed(part.id));
        let selected = Selected { follows_closing, decoded, date, repeats, replayed, is_wanted };
        Ok((is_wanted || has_expiries).then_some(selected))
    }

    /// Says why the filter may have missed entries.
    pub(in crate::commands) fn warn(&self) {
        self.blind_spots.warn(&self.filter);
    }

    fn replay(&mut self, decoded: &Decoded<'_>) -> Result<Option<Replayed>, CliError> {
        let Some(replay) = &mut self.replay else { return Ok(None) };
        let (applied, id) = (replay.applied(), decoded.entry.id());
        if id.index < applied.index || id == applied {
            return Ok(None);
        }
        if id.index != applied.index.next() {
            log::warn!("the replay ends with entry {}: the next one can't be read", applied.index);
            self.replay = None;
            return Ok(None);
        }
        replay.apply(decoded).map(Some)
    }
}
