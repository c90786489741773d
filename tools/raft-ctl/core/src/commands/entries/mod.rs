//! Chooses and prints entries, whether they come from a node's log or from an archive.
//!
//! An entry is [`Decoded`], passes a [`Selector`], which filters it and finds out what it has done, and
//! goes to a [`Printer`].

mod blind_spots;
mod command;
mod decoded;
mod executed;
mod filter;
mod flush;
mod housekeeping;
mod layout;
mod printer;
mod repeats;
mod replay;
mod selected;
mod selector;
mod style;
mod types;

pub(super) use self::blind_spots::BlindSpots;
pub(super) use self::decoded::{Decoded, Write};
pub(super) use self::filter::{Date, Filter};
pub(super) use self::layout::Layout;
pub(super) use self::printer::{Printer, UNDATED_NOTE};
pub(super) use self::replay::Replay;
pub(super) use self::selected::Selected;
pub(super) use self::selector::Selector;
