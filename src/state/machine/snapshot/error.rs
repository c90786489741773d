//! Errors from loading a snapshot. A snapshot is a sequence of *parts*, which ends with a trailer
//! that holds the counts and the state hash; see `part.rs`.

use raft_model::DecodeError;

/// An invalid snapshot part. The loader adds its offset.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{self:?}")]
pub(crate) enum PartError {
    /// The named field has this invalid value.
    InvalidField(&'static str, u64),
    /// The named part can't follow the preceding part.
    OutOfOrder(&'static str),
}

/// Fails unless `is_valid` is true. `field` and its `value` are reported in the error.
pub(crate) const fn ensure_field(
    is_valid: bool,
    field: &'static str,
    value: u64,
) -> Result<(), PartError> {
    if is_valid { Ok(()) } else { Err(PartError::InvalidField(field, value)) }
}

/// An error loading a snapshot. Offsets are relative to the first byte of the snapshot's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// The content has an unknown format version.
    #[error(
        "the snapshot's content has layout {layout}, which version {} can't read; nothing is \
         lost: start a newer version of raft on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownLayout {
        /// The format version.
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
    /// A part can't be decoded.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {error}; the \
         snapshot isn't used"
    )]
    Malformed {
        /// The decoding error. Its offset is relative to the start of the part, or of the settings.
        error: DecodeError,
        /// The offset of the part.
        offset: u64,
    },
    /// A field is invalid: its value contradicts the preceding data.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {field} can't be \
         {found}; the snapshot isn't used"
    )]
    #[doc(alias = "InvalidField")]
    Impossible {
        /// The field.
        field: &'static str,
        /// Its value.
        found: u64,
        /// The offset of the part.
        offset: u64,
    },
    /// A part is out of order: keys, session names or a session's sequence numbers aren't
    /// ascending, or this kind of part can't follow the previous one.
    #[error(
        "the snapshot's content is damaged: the {part} at offset {offset} is out of order; the \
         snapshot isn't used"
    )]
    OutOfOrder {
        /// The kind of part.
        part: &'static str,
        /// The offset of the part.
        offset: u64,
    },
    /// The number of sessions, cached responses or keys doesn't match the trailer.
    #[error(
        "the snapshot's content is damaged: expected {told} {parts}, found {found}; the \
         snapshot isn't used"
    )]
    WrongCount {
        /// The kind of item that was counted.
        parts: &'static str,
        /// The expected count.
        #[doc(alias = "expected")]
        told: u64,
        /// The actual count.
        found: u64,
    },
    /// The loaded state's hash doesn't match the trailer.
    #[error(
        "the snapshot's content is damaged: its state hash should be {told:032x} but is \
         {found:032x}; the snapshot isn't used"
    )]
    WrongHash {
        /// The expected hash, as recorded in the snapshot.
        #[doc(alias = "expected")]
        told: u128,
        /// The actual hash of the loaded state.
        found: u128,
    },
    /// The content is truncated.
    #[error("the snapshot's content is truncated at offset {offset}; the snapshot isn't used")]
    #[doc(alias = "Truncated")]
    Cut {
        /// The length of the content.
        offset: u64,
    },
}
