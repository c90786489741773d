//! Parses the subcommand of `XGROUP` or `XINFO`, and writes their help.

use bytes::Bytes;

use crate::redis::stop::{Result, Stop};
use crate::redis::table::fits;
use crate::redis::{Mistake, Reply, Words, quoted};

/// The description of a subcommand. `Action` is the enum by which its command tells them apart.
pub(super) struct Spec<Action> {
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
    all_specs: &'static [Spec<Action>],
    /// Its name as the client wrote it.
    word: Bytes,
}

impl<Action: Copy> Subcommand<Action> {
    /// Consumes the subcommand's name, and checks the number of words.
    pub(super) fn parse(
        words: &mut Words<'_>,
        command: &'static str,
        all_specs: &'static [Spec<Action>],
    ) -> Result<Self> {
        // The arity counts the command's name, which `words` doesn't contain.
        let word_count = 1 + words.len();
        let word = words.next()?;
        let found = all_specs.iter().find(|spec| word.eq_ignore_ascii_case(spec.name.as_bytes()));
        let Some(spec) = found else {
            return Err(Mistake::Subcommand(quoted(&word), command).into());
        };
        if !fits(spec.arity, word_count) {
            let name = spec.name;
            let text = format_args!("wrong number of arguments for '{command}|{name}' command");
            return Err(Stop::error(text));
        }
        Ok(Subcommand { action: spec.action, command, all_specs, word })
    }

    pub(super) fn syntax_error(&self) -> Stop {
        Stop::error(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
            quoted(&self.word),
            self.command.to_uppercase()
        ))
    }

    /// The reply to `HELP`.
    pub(super) fn help(&self) -> Reply {
        let command = self.command.to_uppercase();
        let mut lines =
            vec![format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
        for spec in self.all_specs {
            let synopsis = format!("{} {}", spec.name.to_uppercase(), spec.usage);
            lines.push(synopsis.trim_end().to_owned());
            lines.push(format!("    {}", spec.summary));
        }
        Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
    }
}
