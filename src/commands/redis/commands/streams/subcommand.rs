//! Parses the subcommands of `XGROUP` and `XINFO`, and generates their help text.

use bytes::Bytes;

use crate::redis::error::{CommandError, Result};
use crate::redis::table::matches_arity;
use crate::redis::{ArgError, Args, Reply, truncate_for_error};

/// The definition of a subcommand. `Action` is the enum that identifies the parent command's
/// subcommands.
pub(super) struct SubcommandSpec<Action> {
    pub(super) action: Action,
    /// The subcommand name, in lower case.
    pub(super) name: &'static str,
    /// The number of arguments, including the command and subcommand names. A negative arity -n
    /// means at least n.
    pub(super) arity: i8,
    /// The argument syntax, printed after the name in the help text.
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
}

/// The subcommand of a request.
pub(super) struct Subcommand<Action: 'static> {
    pub(super) action: Action,
    command: &'static str,
    specs: &'static [SubcommandSpec<Action>],
    /// The subcommand name as the client sent it.
    raw_name: Bytes,
}

impl<Action: Copy> Subcommand<Action> {
    /// Consumes the subcommand name, and checks the arity.
    pub(super) fn parse(
        args: &mut Args<'_>,
        command: &'static str,
        specs: &'static [SubcommandSpec<Action>],
    ) -> Result<Self> {
        // The arity includes the command name, which `args` doesn't contain.
        let arg_count = 1 + args.len();
        let raw_name = args.next()?;
        let matching_spec =
            specs.iter().find(|spec| raw_name.eq_ignore_ascii_case(spec.name.as_bytes()));
        let Some(spec) = matching_spec else {
            return Err(ArgError::UnknownSubcommand(truncate_for_error(&raw_name), command).into());
        };
        if !matches_arity(spec.arity, arg_count) {
            let name = spec.name;
            let message = format_args!("wrong number of arguments for '{command}|{name}' command");
            return Err(CommandError::generic(message));
        }
        Ok(Subcommand { action: spec.action, command, specs, raw_name })
    }

    pub(super) fn syntax_error(&self) -> CommandError {
        CommandError::generic(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
            truncate_for_error(&self.raw_name),
            self.command.to_uppercase()
        ))
    }

    pub(super) fn help_reply(&self) -> Reply {
        let command = self.command.to_uppercase();
        let mut lines =
            vec![format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
        for spec in self.specs {
            let synopsis = format!("{} {}", spec.name.to_uppercase(), spec.usage);
            lines.push(synopsis.trim_end().to_owned());
            lines.push(format!("    {}", spec.summary));
        }
        Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
    }
}
