//! The commands that the gate knows: its own, those that nodes execute, and among these the few that it
//! sends as steps of a transaction of the store.

mod direct;
mod docs;
mod sequenced;
mod subcommand;
mod table;

pub(crate) use direct::{CommandSize, CommandSteps, DirectCommand};
pub(crate) use docs::handle_command_query;
pub(crate) use sequenced::{ExpectedResponse, SequencedCommand};
pub(crate) use subcommand::{has_subcommands, help_reply, parse_subcommand, qualified_name};
pub(crate) use table::{effective_mode, find};
