//! The answers of a correct store.

use crate::check::history::{Change, WriteResult};
use crate::check::model::{self, Held, State};
use crate::check::values::{Content, Shown, Sight};

/// What a read shows of a state that this index wrote.
pub(super) fn sight(state: State, written: u64) -> Sight {
    state.map_or(Sight::Absent, |Held { content, version }| Sight::Present {
        shown: match content {
            Content::Unseen => Shown::Nothing,
            content => Shown::Value(content),
        },
        version,
        written,
    })
}

/// The answer to a change after a state that this index wrote.
pub(super) fn result(state: State, change: Change, written: u64) -> WriteResult {
    let next = model::next(state, change);
    let version = next.flatten().map_or(0, |held| held.version);
    match (change, next) {
        (Change::Put(_), _) => WriteResult::Put { version },
        (Change::Delete, _) => WriteResult::Deleted { existed: state.is_some() },
        (Change::Swap { .. }, Some(_)) => WriteResult::Swapped { version },
        (Change::Swap { .. }, None) => WriteResult::NotSwapped(sight(state, written)),
        (Change::Increment(_), Some(Some(Held { content: Content::Number(value), .. }))) => {
            WriteResult::Incremented { value, version }
        }
        (Change::Increment(_), _) => WriteResult::NotANumber,
    }
}
