//! The interactive prompt of `raft-ctl shell`: a line editor with history and completion.

use std::env;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use raft_ctl_args::GlobalArgs;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output;
use raft_ops::secrets;
use rustyline::config::Builder;
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History, MemHistory};
use rustyline::{CompletionType, Editor};

use super::completion::PromptHelper;
use super::script::CommandReader;
use super::{Shell, is_exit_command, reexec_command, spawn_error, to_argv};

const PROMPT: &str = "raft> ";

const MAX_HISTORY_LINES: usize = 1000;

/// The words that values or another program's arguments follow, which may be secrets.
const SENSITIVE_WORDS: &[&str] = &["put", "set", "cas", "txn", "--"];

/// Reads and runs commands until `exit` or Ctrl-D.
pub(super) fn run(shell: &mut Shell, global: &GlobalArgs) -> Result<Exit, CliError> {
    let config = Builder::new()
        .max_history_size(MAX_HISTORY_LINES)
        .map(|builder| builder.history_ignore_space(true).completion_type(CompletionType::List))
        .map_err(terminal_error)?
        .build();
    let mut persistent_history =
        PersistentHistory { path: history_path(), lines: FileHistory::with_config(&config) };
    let history = MemHistory::with_config(&config);
    let editor = Editor::<PromptHelper, MemHistory>::with_history(config, history);
    let mut editor = editor.map_err(terminal_error)?;
    editor.set_helper(Some(PromptHelper::new(global)));
    for line in persistent_history.load() {
        editor.add_history_entry(line).map_err(terminal_error)?;
    }
    output::print_note("help lists the commands; exit or Ctrl-D ends the shell");
    loop {
        let text = match editor.readline(PROMPT) {
            Ok(text) => text,
            // Ctrl-C discards the line.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(Exit::Success),
            Err(error) => return Err(terminal_error(error)),
        };
        editor.add_history_entry(&text).map_err(terminal_error)?;
        // Pasted text can have several commands.
        let mut reader = CommandReader::new(text.as_bytes());
        // As in other shells, a leading space keeps a line out of the history.
        let mut is_sensitive =
            text.starts_with(char::is_whitespace) || secrets::redact(&text) != text;
        let mut commands = Vec::new();
        loop {
            match reader.next_command(Path::new("the command")) {
                Ok(Some((_, args))) => {
                    is_sensitive |= may_contain_secret(&args);
                    commands.push(args);
                }
                Ok(None) => break,
                Err(error) => {
                    is_sensitive = true;
                    error.report(false);
                    break;
                }
            }
        }
        if !is_sensitive {
            persistent_history.append(&text);
        }
        shell.interrupted.store(false, Ordering::Relaxed);
        for args in commands {
            if is_exit_command(&args) {
                return Ok(Exit::Success);
            }
            shell.run_command(args);
            if shell.has_abandoned_request {
                // The abandoned request's thread keeps retrying, so replace the process to stop it.
                return Err(spawn_error(reexec_command().exec()));
            }
            if shell.interrupted.load(Ordering::Relaxed) {
                break;
            }
        }
    }
}

/// Whether a command must stay out of the history file.
fn may_contain_secret(args: &[OsString]) -> bool {
    let is_sensitive = |arg: &OsString| {
        let text = arg.to_string_lossy();
        let has_login = text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
        has_login
            || secrets::redact(&text) != text
            || SENSITIVE_WORDS.iter().any(|word| arg.eq_ignore_ascii_case(word))
    };
    // What isn't a command may be a pasted password, or `AUTH` for a gate.
    let is_invalid =
        || crate::arguments::parse(to_argv(args.to_vec())).is_err_and(|it| it.use_stderr());
    args.iter().any(is_sensitive) || (!is_exit_command(args) && is_invalid())
}

/// The command history that is saved for later shells.
struct PersistentHistory {
    /// `None` if the user has no state directory, or after an error with the file.
    path: Option<PathBuf>,
    lines: FileHistory,
}

impl PersistentHistory {
    /// Loads the history of earlier shells.
    fn load(&mut self) -> impl Iterator<Item = &String> {
        if let Some(path) = self.path.as_ref().filter(|path| path.exists())
            && let Err(error) = self.lines.load(path)
        {
            self.disable(&error);
        }
        self.lines.iter()
    }

    fn append(&mut self, line: &str) {
        let Some(path) = &self.path else { return };
        let create_dir =
            |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory);
        let dir_result =
            path.parent().filter(|directory| !directory.exists()).map_or(Ok(()), create_dir);
        let result = dir_result.map_err(ReadlineError::from).and_then(|()| {
            self.lines.add(line)?;
            self.lines.append(path)
        });
        if let Err(error) = result {
            self.disable(&error);
        }
    }

    fn disable(&mut self, error: &ReadlineError) {
        if let Some(path) = self.path.take() {
            output::print_note(&format!(
                "{} can't be used for the history: {error}",
                path.display()
            ));
        }
    }
}

/// Returns the path of the history file in the XDG state directory.
fn history_path() -> Option<PathBuf> {
    let xdg_state_home =
        env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state_dir = xdg_state_home.or_else(|| Some(env::home_dir()?.join(".local/state")))?;
    Some(state_dir.join("raft-ctl/history"))
}

fn terminal_error(error: ReadlineError) -> CliError {
    CliError::local_io("the terminal can't be used", error)
}
