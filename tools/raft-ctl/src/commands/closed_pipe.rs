//! Decides what a command does if the reader of its output closes the pipe, as `head` does.

use raft_ctl_args::{BackupCommand, Command, GetArgs, LogCommand, SnapshotCommand, UserCommand};
use raft_ctl_core::output::OnClosedPipe;

pub(super) fn reaction(command: &Command) -> OnClosedPipe {
    match command {
        // These only list, and some never end by themselves.
        Command::Get(GetArgs { prefix: true, .. })
        | Command::Scan(_)
        | Command::Export(_)
        | Command::Watch(_)
        | Command::Status(_)
        | Command::Events(_)
        | Command::Top(_)
        | Command::Ui(_)
        | Command::Log(LogCommand::Dump(_) | LogCommand::Tail(_) | LogCommand::Wire(_))
        | Command::Snapshot(SnapshotCommand::Show(_))
        | Command::Backup(BackupCommand::Log(_) | BackupCommand::Export(_)) => OnClosedPipe::Stop,
        // Ctrl-C also kills a `tee` that reads the output, and the operator needs the last steps.
        Command::Import(_) => OnClosedPipe::UseStderr,
        // The output is the only copy of the token.
        Command::User(UserCommand::Token { token_to_remove: None, .. }) => OnClosedPipe::Fail,
        _ => OnClosedPipe::Continue,
    }
}
