//! The Redis commands that the gate supports: those that it handles itself, and those that the
//! nodes execute. A few of the latter are sent *directly*, as steps of a store transaction.

mod direct;
mod docs;
mod once_transaction;
mod subcommand;
mod table;

pub(crate) use direct::{CommandSize, CommandSteps, DirectCommand};
pub(crate) use docs::handle_command_query;
pub(crate) use once_transaction::{ExpectedResponse, SequencedCommand};
pub(crate) use subcommand::{has_subcommands, help_reply, parse_subcommand, qualified_name};
pub(crate) use table::{effective_mode, find};
