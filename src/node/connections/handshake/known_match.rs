//! What a member has acknowledged, and whether it still has that.

use super::{Rejection, reject};
use crate::model::{Boot, Index, Member, Term};
use crate::wire::{HelloRefusal, Party};

/// What leaders have reported about a member's log, and the boot in which it acknowledged that.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct KnownMatch {
    /// The latest term in which it acknowledged entries.
    pub(super) term: Term,
    /// The last entry that it acknowledged in that term.
    pub(super) matched: Index,
    /// The last entry that it acknowledged, in any term, and that its leader had committed. Such an
    /// entry is never replaced, so the member must still have it.
    pub(super) floor: Index,
    pub(super) boot: Boot,
}

impl KnownMatch {
    /// Refuses the member if it has lost any of this.
    pub(super) fn check(&self, member: Member, party: &Party) -> Result<(), Rejection> {
        let last = party.last.index;
        let lost = if party.boot < self.boot {
            Some(format!(
                "it was started {} times, and this directory knows of {}",
                self.boot, party.boot
            ))
        } else if self.matched == Index::ZERO {
            None
        } else if party.term < self.term {
            Some(format!("it was in term {}, and is now in {}", self.term, party.term))
        } else if party.term == self.term && last < self.matched {
            Some(format!("it had entry {} on disk, and its log now ends at {last}", self.matched))
        } else if last < self.floor {
            Some(format!(
                "it had the committed entry {}, and its log now ends at {last}",
                self.floor
            ))
        } else {
            None
        };
        let Some(lost) = lost else { return Ok(()) };
        let text = format!(
            "node {} has lost durable state: {lost}. An older copy of its directory was put \
             back. Stop it and put the latest one back, if there is one",
            member.id
        );
        Err(reject(HelloRefusal::REGRESSED, text))
    }
}
