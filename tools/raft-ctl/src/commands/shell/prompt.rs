//! The prompt: a line editor with history and completion.

use std::env;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use raft_ctl_args::Global;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output;
use rustyline::config::Builder;
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History, MemHistory};
use rustyline::{CompletionType, Editor};

use super::completion::Completion;
use super::script::Commands;
use super::{Shell, anew, cannot_run, is_end};

const PROMPT: &str = "raft> ";

const HISTORY_LINES: usize = 1000;

/// The commands whose arguments may be secrets. Their lines aren't written to the file.
const WITH_VALUES: &[&str] = &["put", "set", "cas", "txn"];

/// Reads and runs commands until `exit` or Ctrl-D.
pub(super) fn run(shell: &mut Shell, global: &Global) -> Result<Exit, CliError> {
    let config = Builder::new()
        .max_history_size(HISTORY_LINES)
        .map(|builder| builder.history_ignore_space(true).completion_type(CompletionType::List))
        .map_err(failed)?
        .build();
    let mut saved = Saved { file: history_file(), lines: FileHistory::with_config(&config) };
    let history = MemHistory::with_config(&config);
    let editor = Editor::<Completion, MemHistory>::with_history(config, history);
    let mut editor = editor.map_err(failed)?;
    editor.set_helper(Some(Completion::new(global)));
    for line in saved.load() {
        editor.add_history_entry(line).map_err(failed)?;
    }
    output::note("help lists the commands; exit or Ctrl-D ends the shell");
    loop {
        let text = match editor.readline(PROMPT) {
            Ok(text) => text,
            // Ctrl-C drops the line.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(Exit::Done),
            Err(error) => return Err(failed(error)),
        };
        editor.add_history_entry(&text).map_err(failed)?;
        // Pasted text can have several commands.
        let mut commands = Commands::new(text.as_bytes());
        let mut is_secret = text.starts_with(char::is_whitespace);
        let mut all = Vec::new();
        loop {
            match commands.next(Path::new("the command")) {
                Ok(Some((_, words))) => {
                    is_secret |=
                        words.iter().any(|word| WITH_VALUES.iter().any(|command| word == command));
                    all.push(words);
                }
                Ok(None) => break,
                Err(error) => {
                    is_secret = true;
                    error.report(false);
                    break;
                }
            }
        }
        if !is_secret {
            saved.add(&text);
        }
        shell.interrupted.store(false, Ordering::Relaxed);
        for words in all {
            if is_end(&words) {
                return Ok(Exit::Done);
            }
            shell.run(words);
            if shell.has_left_request {
                return Err(cannot_run(anew().exec()));
            }
            if shell.interrupted.load(Ordering::Relaxed) {
                break;
            }
        }
    }
}

/// The lines that are kept for the next shell.
struct Saved {
    /// `None` if the user has no directory for it.
    file: Option<PathBuf>,
    lines: FileHistory,
}

impl Saved {
    /// Reads the lines of earlier shells.
    fn load(&mut self) -> impl Iterator<Item = &String> {
        if let Some(file) = self.file.as_ref().filter(|file| file.exists())
            && let Err(error) = self.lines.load(file)
        {
            self.give_up(&error);
        }
        self.lines.iter()
    }

    fn add(&mut self, line: &str) {
        let Some(file) = &self.file else { return };
        let make = |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory);
        let made = file.parent().filter(|directory| !directory.exists()).map_or(Ok(()), make);
        let added = made.map_err(ReadlineError::from).and_then(|()| {
            self.lines.add(line)?;
            self.lines.append(file)
        });
        if let Err(error) = added {
            self.give_up(&error);
        }
    }

    fn give_up(&mut self, error: &ReadlineError) {
        if let Some(file) = self.file.take() {
            output::note(&format!("{} can't be used for the history: {error}", file.display()));
        }
    }
}

/// Where XDG puts the state of programs, such as their history.
fn history_file() -> Option<PathBuf> {
    let given = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state = given.or_else(|| Some(env::home_dir()?.join(".local/state")))?;
    Some(state.join("raft-ctl/history"))
}

fn failed(error: ReadlineError) -> CliError {
    CliError::local("the terminal can't be used", error)
}
