//! Consumes entries in log order, and returns those that match the filter, with their outcomes if
//! known.
//!
//! The log doesn't store outcomes. With `--replay`, they come from applying the entries to a state
//! machine, which also reveals the keys that expire. Otherwise the selector can only recognize
//! *duplicates*: retries with the session and sequence number of a recent entry.

use raft_model::{EntryRef, Index};
use raft_state::kv::Command;

use super::decoded::{DecodedEntry, EntryBody};
use super::duplicates::{DUPLICATE_WINDOW, DuplicateDetector};
use super::filter::{EntryDate, EntryFilter};
use super::filter_warnings::FilterWarnings;
use super::replay::{EntryOutcome, EntryReplayer, ReplayResult};
use super::selected::SelectedEntry;
use crate::error::CliError;

pub(in crate::commands) struct EntrySelector {
    filter: EntryFilter,
    duplicates: DuplicateDetector,
    replayer: Option<EntryReplayer>,
    warnings: FilterWarnings,
}

impl EntrySelector {
    pub(in crate::commands) fn new(
        filter: EntryFilter,
        replayer: Option<EntryReplayer>,
    ) -> Result<EntrySelector, CliError> {
        if filter.requests_expiries() && replayer.is_none() {
            return Err(CliError::usage(
                "--type expired needs --replay: the log has no entry for an expiry",
            ));
        }
        let duplicates = DuplicateDetector::default();
        Ok(EntrySelector { filter, duplicates, replayer, warnings: FilterWarnings::default() })
    }

    /// Returns the first index that the selector must see to determine the outcomes of the
    /// requested entries.
    pub(in crate::commands) fn first_required_index(&self) -> Index {
        let first_requested = *self.filter.indexes.start();
        match &self.replayer {
            Some(replayer) if replayer.last_applied().index < first_requested => {
                replayer.last_applied().index.next()
            }
            _ => Index(first_requested.0.saturating_sub(DUPLICATE_WINDOW as u64)),
        }
    }

    /// Processes the next entry. Returns it if it matches the filter, or if a matching key expires
    /// at it.
    pub(in crate::commands) fn select<'a>(
        &mut self,
        entry: EntryRef<'a>,
        date: EntryDate,
        is_committed: bool,
    ) -> Result<Option<SelectedEntry<'a>>, CliError> {
        let index = entry.id().index;
        let decoded = DecodedEntry::new(entry);
        let mut replay_result = self.replay_entry(&decoded)?;
        let first_attempt = decoded
            .session()
            .and_then(|header| self.duplicates.record_request(header.id, header.number, index));
        if let EntryBody::Command(Command::CloseSession(session)) = decoded.body {
            self.duplicates.record_close(session, index);
        }
        self.warnings.observe(&decoded, date);
        if !self.filter.is_in_range(entry.id(), date) {
            return Ok(None);
        }
        let mut has_expiries = false;
        for keys in
            replay_result.iter_mut().flat_map(|replay_result| &mut replay_result.expired_keys)
        {
            keys.retain(|key| self.filter.matches_expiries() && self.filter.matches_key(key));
            has_expiries |= !keys.is_empty();
        }
        let duplicate_of = match replay_result.as_ref().map(|replay_result| replay_result.outcome) {
            Some(EntryOutcome::DuplicateOf(first_index)) => Some(first_index),
            Some(_) => None,
            None => first_attempt,
        };
        let matches_filter = self.filter.matches(&decoded);
        let is_session_closed =
            decoded.session().is_some_and(|header| self.duplicates.is_closed(header.id));
        let selected = SelectedEntry {
            is_session_closed,
            is_committed,
            decoded,
            date,
            duplicate_of,
            replay_result,
            matches_filter,
        };
        Ok((matches_filter || has_expiries).then_some(selected))
    }

    /// Prints why the filter may have missed entries.
    pub(in crate::commands) fn print_warnings(&self) {
        self.warnings.print(&self.filter);
    }

    /// Applies the entry. Returns `None` if there is no replay, or if the replayed state already
    /// includes the entry.
    fn replay_entry(
        &mut self,
        decoded: &DecodedEntry<'_>,
    ) -> Result<Option<ReplayResult>, CliError> {
        let Some(replayer) = &mut self.replayer else { return Ok(None) };
        let (last_applied, id) = (replayer.last_applied(), decoded.entry.id());
        if id.index < last_applied.index || id == last_applied {
            return Ok(None);
        }
        if id.index != last_applied.index.next() {
            log::warn!(
                "the replay ends with entry {}: the next one can't be read",
                last_applied.index
            );
            self.replayer = None;
            return Ok(None);
        }
        replayer.apply(decoded).map(Some)
    }
}
