//! A bounded queue of log lines, drained by a background thread, since the log's reader may be
//! slow, stalled or gone.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use log::Level;
use rustix::event::{PollFd, PollFlags, poll};

use super::journald;
use super::log_format::{self, LogFormat};

/// The capacity of the queue.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// How long an exiting process waits for a blocked reader.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue of log lines. Writing never blocks: if the queue is full, the line is dropped and
/// counted, since a node that blocks on logging is worse than a gap in the log.
#[derive(Clone)]
pub struct LineQueue(Arc<SharedLineBuffer>);

/// The queue that the logging threads share with the writer thread.
struct SharedLineBuffer {
    /// Whether the output is systemd's journal. If so, lines get a priority prefix.
    is_journal: bool,
    state: Mutex<QueueState>,
    not_empty: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct QueueState {
    pending: Vec<u8>,
    dropped_lines: u64,
    /// Whether the thread is writing lines at the moment.
    is_writing: bool,
}

impl LineQueue {
    /// Starts a queue for `output` that reports dropped lines in `format`.
    pub fn with_format(
        output: impl Write + AsFd + Send + 'static,
        format: LogFormat,
    ) -> io::Result<LineQueue> {
        LineQueue::start(output, move |count| log_format::format_drop_warning(format, count))
    }

    /// Spawns a thread that writes the queued lines to `output`. `format_drop_warning` formats the
    /// line that reports how many lines were dropped.
    pub(super) fn start(
        output: impl Write + AsFd + Send + 'static,
        format_drop_warning: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<LineQueue> {
        let shared = Arc::new(SharedLineBuffer {
            is_journal: journald::is_connected(&output),
            state: Mutex::default(),
            not_empty: Condvar::new(),
            drained: Condvar::new(),
        });
        let writer = Arc::clone(&shared);
        thread::Builder::new()
            .name("log lines".to_owned())
            .spawn(move || writer.run_writer(output, format_drop_warning))?;
        Ok(LineQueue(shared))
    }

    /// Queues plain text.
    pub fn print(&self, text: &str) {
        // Writing to the queue never fails.
        let _ = self.clone().write_all(text.as_bytes());
    }

    /// Queues an error or a warning, with the priority prefix for `level` on each line. Secrets are
    /// redacted.
    pub fn print_with_level(&self, level: Level, text: &str) {
        let (priority, text) = (self.priority_prefix(level), crate::secrets::redact(text));
        self.print(
            &text.split_inclusive('\n').flat_map(|line| [priority, line]).collect::<String>(),
        );
    }

    /// Returns the line prefix for `level`. It is empty unless the output is the journal.
    pub(super) fn priority_prefix(&self, level: Level) -> &'static str {
        let LineQueue(shared) = self;
        shared.priority_prefix(level)
    }

    /// Waits up to a second for all lines to be written. Call this before the process exits.
    pub fn finish(&self) {
        self.wait_until_drained(EXIT_FLUSH_TIMEOUT);
    }

    /// Waits until all lines are written or `timeout` has elapsed.
    fn wait_until_drained(&self, timeout: Duration) {
        let LineQueue(shared) = self;
        let has_pending = |state: &mut QueueState| state.is_writing || !state.pending.is_empty();
        // The caller continues whether or not the wait timed out.
        drop(shared.drained.wait_timeout_while(shared.lock(), timeout, has_pending));
    }
}

impl Write for LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let LineQueue(shared) = self;
        let mut state = shared.lock();
        if state.pending.len() + line.len() > MAX_QUEUED_BYTES {
            state.dropped_lines += 1;
        } else {
            state.pending.extend_from_slice(line);
        }
        shared.not_empty.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SharedLineBuffer {
    fn run_writer(
        &self,
        mut output: impl Write + AsFd,
        format_drop_warning: impl Fn(u64) -> String,
    ) {
        let mut lines = Vec::new();
        loop {
            let is_idle =
                |state: &mut QueueState| state.pending.is_empty() && state.dropped_lines == 0;
            let state = self.not_empty.wait_while(self.lock(), is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            lines.clear();
            std::mem::swap(&mut lines, &mut state.pending);
            let dropped_lines = std::mem::take(&mut state.dropped_lines);
            state.is_writing = true;
            drop(state);
            if dropped_lines > 0 {
                lines.extend_from_slice(self.priority_prefix(Level::Warn).as_bytes());
                lines.extend_from_slice(format_drop_warning(dropped_lines).as_bytes());
            }
            write_or_discard(&mut output, &lines);
            self.lock().is_writing = false;
            self.drained.notify_all();
        }
    }

    const fn priority_prefix(&self, level: Level) -> &'static str {
        if self.is_journal { journald::priority_prefix(level) } else { "" }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes all lines, blocking as long as necessary. If the reader is gone, the lines are discarded
/// and the process keeps running.
fn write_or_discard(output: &mut (impl Write + AsFd), mut lines: &[u8]) {
    while !lines.is_empty() {
        match output.write(lines) {
            Ok(count) if count > 0 => lines = &lines[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Another process that shares the terminal or pipe may have made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(output, PollFlags::OUT)], None);
            }
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, pipe};

    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;

    fn start_queue() -> (LineQueue, PipeReader) {
        let (reader, writer) = pipe().expect("a pipe");
        let format_drop_warning = |count| format!("{count} dropped\n");
        (LineQueue::start(writer, format_drop_warning).expect("a thread"), reader)
    }

    #[test]
    fn lines_are_written_in_order() {
        let (mut queue, reader) = start_queue();
        queue.write_all(b"first\n").expect("writing never fails");
        queue.write_all(b"second\n").expect("writing never fails");
        let received = BufReader::new(reader).lines().take(2);
        let received: Vec<String> = received.map(|line| line.expect("a line")).collect();
        assert_eq!(received, ["first", "second"]);
    }

    #[test]
    fn stalled_reader_does_not_block_and_dropped_lines_are_counted() {
        let (mut queue, reader) = start_queue();
        let line = [&[b'x'; (1 << 16) - 1][..], b"\n"].concat();
        for _ in 0..64 {
            queue.write_all(&line).expect("writing never fails");
        }
        let (mut complete_lines, mut dropped_lines) = (0, 0);
        for received in BufReader::new(reader).lines() {
            let received = received.expect("the pipe stays open");
            match received.strip_suffix(" dropped") {
                Some(count) => dropped_lines += count.parse::<u64>().expect("a number"),
                None => complete_lines += u64::from(received.len() + 1 == line.len()),
            }
            if complete_lines + dropped_lines == 64 {
                break;
            }
        }
        assert!(dropped_lines > 0, "64 lines of 64 KiB should overflow the queue");
    }

    #[test]
    fn nonblocking_pipe_loses_no_lines() {
        let (reader, writer) = pipe().expect("a pipe");
        fcntl_setfl(&writer, OFlags::NONBLOCK).expect("a pipe can be made non-blocking");
        let format_drop_warning = |count| format!("{count} dropped\n");
        let mut queue = LineQueue::start(writer, format_drop_warning).expect("a thread");
        let line = [&[b'x'; (1 << 16) - 1][..], b"\n"].concat();
        for _ in 0..8 {
            queue.write_all(&line).expect("writing never fails");
        }
        let received = BufReader::new(reader).lines().take(8);
        assert!(
            received.map(|line| line.expect("a line").len() + 1).all(|length| length == 1 << 16)
        );
    }

    #[test]
    fn closed_reader_does_not_block_writer() {
        let (mut queue, reader) = start_queue();
        drop(reader);
        queue.write_all(b"nobody reads this\n").expect("writing never fails");
        queue.wait_until_drained(Duration::from_secs(60));
        queue.write_all(b"nor this\n").expect("writing never fails");
        queue.wait_until_drained(Duration::from_secs(60));
    }
}
