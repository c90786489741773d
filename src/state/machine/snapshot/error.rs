//! Why the content of a snapshot can't be loaded.

use raft_model::DecodeError;

/// Why a part can't be in a snapshot. The loader adds where it is.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{self:?}")]
pub(crate) enum PartError {
    /// This field can't have this value.
    InvalidField(&'static str, u64),
    /// This can't follow what comes before it.
    OutOfOrder(&'static str),
}

/// Fails unless a condition about a field `is_valid`. `value` is the field's value.
pub(crate) const fn ensure_field(
    is_valid: bool,
    field: &'static str,
    value: u64,
) -> Result<(), PartError> {
    if is_valid { Ok(()) } else { Err(PartError::InvalidField(field, value)) }
}

/// Why bytes aren't the content of a snapshot. Offsets count from the first byte of the content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// This version doesn't know the layout of the content.
    #[error(
        "the snapshot's content has layout {layout}, which version {} can't read; nothing is \
         lost: start a newer version of raft on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownLayout {
        /// The layout.
        layout: u8,
    },
    /// The feature level is above that of this version.
    #[error(
        "the snapshot's state has feature level {level}, which version {} doesn't support; nothing \
         is lost: start a newer version of raft on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    NewerLevel {
        /// The feature level.
        level: u32,
    },
    /// A part can't be read.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {error}; nothing of it \
         is used"
    )]
    Malformed {
        /// What is wrong with it. The offset in it counts from the beginning of the part, or of
        /// the settings.
        error: DecodeError,
        /// Where the part begins.
        offset: u64,
    },
    /// A field has a value that contradicts what came before it.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {field} can't be \
         {found}; nothing of it is used"
    )]
    Impossible {
        /// The field.
        field: &'static str,
        /// Its value.
        found: u64,
        /// Where the part begins.
        offset: u64,
    },
    /// A part is out of place: the keys, the names of sessions or the numbers of a session's
    /// answers aren't in ascending order, or this kind of part can't follow the one before.
    #[error(
        "the snapshot's content is damaged: the {part} at offset {offset} can't follow what \
         comes before it; nothing of it is used"
    )]
    OutOfOrder {
        /// What it is.
        part: &'static str,
        /// Where it begins.
        offset: u64,
    },
    /// The content has more or fewer sessions, answers or keys than it says at its end.
    #[error(
        "the snapshot's content is damaged: it should have {told} {parts} and has {found}; \
         nothing of it is used"
    )]
    WrongCount {
        /// What was counted.
        parts: &'static str,
        /// How many there should be.
        told: u64,
        /// How many there are.
        found: u64,
    },
    /// The state doesn't have the hash that the content records.
    #[error(
        "the snapshot's content is damaged: its state hash should be {told:032x} and is \
         {found:032x}; nothing of it is used"
    )]
    WrongHash {
        /// The hash that the content records.
        told: u128,
        /// The hash of the state that was read.
        found: u128,
    },
    /// The content ends before its last part.
    #[error("the snapshot's content ends too early, at offset {offset}; nothing of it is used")]
    Cut {
        /// How many bytes there are.
        offset: u64,
    },
}
