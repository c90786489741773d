//! Standard output for a reader that may close the pipe early, as `head` does.

use std::io::{self, ErrorKind, Write};

/// What a command does once nobody reads its output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnClosedPipe {
    /// It ends successfully, because the reader has seen enough.
    Stop,
    /// It discards its output, so that it finishes its work and exits with its own code.
    Continue,
    /// Like `Continue`, but it prints to standard error instead.
    UseStderr,
    /// It fails, as it would on a full disk.
    Fail,
}

pub(super) struct Stdout(pub(super) OnClosedPipe);

impl Stdout {
    fn apply<T>(&self, operation: impl Fn(&mut dyn Write) -> io::Result<T>) -> io::Result<T> {
        match operation(&mut io::stdout()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => match self.0 {
                // `CliError::stdout_io` takes this kind of error for a success.
                OnClosedPipe::Stop => Err(error),
                OnClosedPipe::Continue => operation(&mut io::sink()),
                OnClosedPipe::UseStderr => {
                    operation(&mut io::stderr()).or_else(|_| operation(&mut io::sink()))
                }
                OnClosedPipe::Fail => Err(io::Error::other(error)),
            },
            result => result,
        }
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.apply(|writer| writer.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.apply(|writer| writer.flush())
    }
}
