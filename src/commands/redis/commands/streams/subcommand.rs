//! Parses the subcommand of `XGROUP` or `XINFO`, and writes their help.

use bytes::Bytes;

use crate::redis::error::{CommandError, Result};
use crate::redis::table::matches_arity;
use crate::redis::{ArgError, Args, Reply, quote_arg};

/// The description of a subcommand. `Action` is the enum by which its command tells them apart.
pub(super) struct SubcommandSpec<Action> {
    pub(super) action: Action,
    /// In lower case.
    pub(super) name: &'static str,
    /// How many words a request has, with those of command and subcommand. Negative: at least that
    /// many.
    pub(super) arity: i8,
    /// What follows the name in the help.
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
}

/// The subcommand of a request.
pub(super) struct Subcommand<Action: 'static> {
    pub(super) action: Action,
    command: &'static str,
    specs: &'static [SubcommandSpec<Action>],
    /// Its name as the client wrote it.
    raw_name: Bytes,
}

impl<Action: Copy> Subcommand<Action> {
    /// Consumes the subcommand's name, and checks the number of words.
    pub(super) fn parse(
        args: &mut Args<'_>,
        command: &'static str,
        specs: &'static [SubcommandSpec<Action>],
    ) -> Result<Self> {
        // The arity counts the command's name, which `args` doesn't contain.
        let arg_count = 1 + args.len();
        let raw_name = args.next()?;
        let matching_spec =
            specs.iter().find(|spec| raw_name.eq_ignore_ascii_case(spec.name.as_bytes()));
        let Some(spec) = matching_spec else {
            return Err(ArgError::UnknownSubcommand(quote_arg(&raw_name), command).into());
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
            quote_arg(&self.raw_name),
            self.command.to_uppercase()
        ))
    }

    /// The reply to `HELP`.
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
