//! Treats all texts that no answer mentions as the same text.

use std::collections::BTreeSet;

use super::changes::{Changed, Seen};
use super::history::{Change, Expected, WriteResult};
use super::values::{Content, Shown, Sight};

/// The texts that an answer or an expectation mentions.
pub(super) struct MentionedTexts {
    texts: BTreeSet<u32>,
    lengths: BTreeSet<u32>,
}

impl MentionedTexts {
    pub(super) fn new(changes: &[Changed], reads: &[Seen]) -> MentionedTexts {
        let mut known = MentionedTexts { texts: BTreeSet::new(), lengths: BTreeSet::new() };
        for changed in changes {
            if let Change::Swap { expected: Expected::Value(content), .. } = changed.change {
                known.content(content);
            }
            if let Some(WriteResult::NotSwapped(sight)) = changed.done.map(|done| done.result) {
                known.sight(sight);
            }
        }
        for (_, sight) in reads.iter().flat_map(|seen| &seen.sights) {
            known.sight(*sight);
        }
        known
    }

    fn sight(&mut self, sight: Sight) {
        match sight {
            Sight::Present { shown: Shown::Value(content), .. } => self.content(content),
            Sight::Present { shown: Shown::Length(length), .. } => {
                self.lengths.insert(length);
            }
            Sight::Present { shown: Shown::Nothing, .. } | Sight::Absent => {}
        }
    }

    fn content(&mut self, content: Content) {
        if let Content::Text { id, .. } = content {
            self.texts.insert(id);
        }
    }

    /// Replaces a text that no client has seen by one that stands for all such texts.
    pub(super) fn plain(&self, change: Change) -> Change {
        let plain = |content| match content {
            Content::Text { id, length }
                if !self.texts.contains(&id) && !self.lengths.contains(&length) =>
            {
                Content::Unseen
            }
            content => content,
        };
        match change {
            Change::Put(content) => Change::Put(plain(content)),
            Change::Swap { expected, value } => Change::Swap { expected, value: plain(value) },
            Change::Delete | Change::Increment(_) => change,
        }
    }
}
