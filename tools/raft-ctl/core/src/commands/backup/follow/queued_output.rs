//! The output of `backup follow`. It goes through the same bounded queues as a node's log, so that a
//! stalled reader can stop neither the backup nor its exit.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{io, process, thread};

use raft_ops::daemon::{LineQueue, LogFormat};

use crate::error::CliError;
use crate::logger;
use crate::output::Output;

/// How long the final error message may wait for a reader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct QueuedOutput {
    stdout: LineQueue,
    stderr: LineQueue,
    is_json: bool,
}

impl QueuedOutput {
    /// Redirects `out` and the logger for the rest of the process.
    pub(super) fn start(out: &mut Output) -> Result<QueuedOutput, CliError> {
        let start_queue = |fd: BorrowedFd<'_>, format| {
            // A duplicate avoids the stream's lock, which a blocked write would hold.
            fd.try_clone_to_owned()
                .and_then(|fd| LineQueue::with_format(File::from(fd), format))
                .map_err(|error| CliError::local_io("can't start the logging thread", error))
        };
        let is_json = out.is_json();
        let format = if is_json { LogFormat::Json } else { LogFormat::Text };
        let stdout = start_queue(io::stdout().as_fd(), format)?;
        let stderr = start_queue(io::stderr().as_fd(), LogFormat::Text)?;
        out.redirect(stdout.clone());
        logger::redirect(stderr.clone());
        Ok(QueuedOutput { stdout, stderr, is_json })
    }

    /// Reports `error` as any command does, and exits even if nobody reads the report.
    pub(super) fn exit_with(self, error: CliError) -> ! {
        self.stdout.finish();
        self.stderr.finish();
        let code = error.exit_code().code();
        let (done_tx, done_rx) = channel();
        thread::spawn(move || {
            error.report(self.is_json);
            done_tx.send(())
        });
        // After a timeout, the exit code still shows the failure.
        let _ = done_rx.recv_timeout(REPORT_TIMEOUT);
        process::exit(code.into())
    }
}
