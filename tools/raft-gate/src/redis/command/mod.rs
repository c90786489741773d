//! The commands that the gate knows: its own, those that nodes execute, and among these the ones that are
//! steps of a transaction of the store.

mod direct;
mod docs;
mod subcommand;
mod table;

pub(crate) use direct::{Command, Direct};
pub(crate) use docs::about_commands;
pub(crate) use subcommand::{help, subcommand};
pub(crate) use table::{find, mode};
