//! Implements `--escaped`, which accepts keys and prefixes in the escaped form in which they are
//! printed.
//!
//! Decoding is opt-in, because scripts pass keys that contain literal backslashes.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;

use raft_ctl_args::{
    BackupCommand, BackupExportArgs, Cli, Command, ExportArgs, LogCommand, RoleCommand, ScanArgs,
    SnapshotCommand,
};
use raft_ctl_core::output;

/// Decodes the escape sequences in a command's keys. Without `--escaped`, only warns about escapes
/// that will be taken literally.
pub(super) fn unescape_keys(cli: &mut Cli) -> Result<(), String> {
    let keys = key_args_mut(&mut cli.command);
    if !cli.global.escaped {
        if let Some(key) = keys.iter().find(|key| looks_escaped(key)) {
            let key = key.display();
            output::print_note(&format!(
                "note: {key} is taken literally; --escaped reads its escapes"
            ));
        }
        return Ok(());
    }
    for key in keys {
        *key = unescape_key(key)?;
    }
    Ok(())
}

fn unescape_key(key: &OsStr) -> Result<OsString, String> {
    let mut bytes = Vec::new();
    for chunk in key.as_encoded_bytes().utf8_chunks() {
        let Some(unescaped) = output::unescape_bytes(chunk.valid()) else {
            let key = key.display();
            return Err(format!(
                "{key} has a \\ that doesn't start a valid escape sequence: {}",
                output::ESCAPES_HINT
            ));
        };
        bytes.extend(unescaped);
        // Bytes that aren't valid UTF-8 are taken literally.
        bytes.extend(chunk.invalid());
    }
    Ok(OsString::from_vec(bytes))
}

/// Whether `key` looks like the printed form of a key with unprintable bytes. `C:\users` and
/// `a\x2db` don't.
fn looks_escaped(key: &OsStr) -> bool {
    let Some(text) = key.to_str() else { return false };
    let Some(bytes) = output::unescape_bytes(text) else { return false };
    // Other escapes, such as that in `C:\root`, are too common in literal keys.
    let has_numeric_escape = text.contains("\\x") || text.contains("\\u");
    has_numeric_escape && !output::is_terminal_safe(&bytes) && output::escape_bytes(&bytes) == text
}

/// The arguments that are keys or key prefixes. Transactions are excluded, since they have their
/// own quoting.
pub(super) fn key_args_mut(command: &mut Command) -> Vec<&mut OsString> {
    match command {
        Command::Get(args) => args.keys.iter_mut().collect(),
        Command::Delete(args) => args.keys.iter_mut().collect(),
        Command::History(args) => vec![&mut args.key],
        Command::Put(args) => vec![&mut args.key],
        Command::Cas(args) => vec![&mut args.key],
        Command::Increment(args) => vec![&mut args.key],
        Command::Ttl(args) => vec![&mut args.key],
        Command::Lock(args) => vec![&mut args.name],
        Command::Elect(args) => vec![&mut args.name],
        Command::Du(args) => vec![&mut args.prefix],
        Command::Scan(ScanArgs { keys, .. })
        | Command::Export(ExportArgs { keys, .. })
        | Command::Backup(BackupCommand::Export(BackupExportArgs { keys, .. })) => {
            vec![&mut keys.prefix, &mut keys.from, &mut keys.to]
        }
        Command::Watch(args) => {
            let keys = [&mut args.prefix, &mut args.key, &mut args.from, &mut args.to];
            keys.into_iter().flatten().collect()
        }
        Command::Log(LogCommand::Dump(args)) => args.listing.filter.keys_mut(),
        Command::Log(LogCommand::Tail(args)) => args.listing.filter.keys_mut(),
        Command::Log(LogCommand::Stat(args)) => args.filter.keys_mut(),
        Command::Backup(BackupCommand::Log(args)) => args.listing.filter.keys_mut(),
        Command::Snapshot(SnapshotCommand::Show(args)) => args.prefix.iter_mut().collect(),
        Command::Import(args) => args.prefix.iter_mut().collect(),
        Command::Role(RoleCommand::Set(args)) => {
            args.reads.iter_mut().chain(&mut args.writes).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_key_and_prefix_arguments_are_unescaped() {
        // `K` marks each key argument. It is replaced with `\x4bey`, which unescapes to `Key`.
        let lines = [
            "get K K",
            "del K K",
            "history K",
            "put K v",
            "cas K a b",
            "incr K",
            "ttl K",
            "lock K",
            "elect K",
            "du K",
            "scan K --from K --to K",
            "export K --from K --to K",
            "backup export target K --from K --to K",
            "backup log target --key K --prefix K",
            "log dump --key K --prefix K",
            "log tail --key K --prefix K",
            "log stat --key K --prefix K",
            "snapshot show file --prefix K",
            "watch K",
            "watch --key K",
            "watch --from K --to K",
            "import file --prefix K",
            "role set r --read K --write K",
        ];
        for line in lines {
            let command_line = format!("raft-ctl --escaped {}", line.replace('K', "\\x4bey"));
            let cli =
                crate::arguments::parse(command_line.split(' ').map(OsString::from).collect())
                    .unwrap()
                    .cli;
            let key_count = format!("{:?}", cli.command).matches("\"Key\"").count();
            assert_eq!(key_count, line.matches('K').count(), "{line}");
        }
        // The list above must cover every subcommand that takes keys.
        let mut root = raft_ctl_args::command();
        root.build();
        for command in root.get_subcommands().filter(|command| takes_keys(command)) {
            let name = command.get_name();
            assert!(lines.iter().any(|line| line.starts_with(name)), "{name} takes keys");
        }
    }

    fn takes_keys(command: &clap::Command) -> bool {
        let mut names = command.get_arguments().filter_map(clap::Arg::get_value_names).flatten();
        names.any(|name| name == "KEY" || name == "PREFIX")
            || command.get_subcommands().any(takes_keys)
    }

    #[test]
    fn only_printed_forms_look_escaped() {
        for printed in ["\\xff1/", "a\\u{0}"] {
            assert!(looks_escaped(OsStr::new(printed)), "{printed}");
        }
        for literal in ["plain", "C:\\new", "C:\\root", "C:\\users", "a\\x2db", "a\\\\xff"] {
            assert!(!looks_escaped(OsStr::new(literal)), "{literal}");
        }
    }
}
