//! The commands that the gate knows: its own, those that nodes execute, and among these the few that it
//! sends as steps of a transaction of the store.

mod direct;
mod docs;
mod numbered;
mod subcommand;
mod table;

pub(crate) use direct::{Direct, Size, Steps};
pub(crate) use docs::about_commands;
pub(crate) use numbered::{Expected, Numbered};
pub(crate) use subcommand::{has_subcommands, help, name_with_subcommand, subcommand};
pub(crate) use table::{find, mode};
