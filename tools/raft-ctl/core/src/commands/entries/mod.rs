//! Filters and prints log entries, from either a node's log or an archive.
//!
//! Each entry is parsed into a [`DecodedEntry`]. An [`EntrySelector`] filters it and determines its
//! outcome, and an [`EntryPrinter`] prints it.

mod command;
mod decoded;
mod duplicates;
mod executed;
mod filter;
mod filter_warnings;
mod flush;
mod internal;
mod layout;
mod printer;
mod replay;
mod selected;
mod selector;
mod style;
mod type_filter;

pub(super) use self::decoded::{DecodedEntry, KeyWrite, display_name};
pub(super) use self::filter::{EntryDate, EntryFilter};
pub(super) use self::filter_warnings::FilterWarnings;
pub(super) use self::layout::ColumnLayout;
pub(super) use self::printer::{EntryPrinter, UNDATED_NOTE};
pub(super) use self::replay::EntryReplayer;
pub(super) use self::selected::{NodeEntry, SelectedEntry};
pub(super) use self::selector::EntrySelector;
