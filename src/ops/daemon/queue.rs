//! A queue of lines for a reader that may be slow, stopped or gone.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use log::Level;
use rustix::event::{PollFd, PollFlags, poll};

use super::journald;

/// How many bytes of lines may wait for the reader.
const MAX_BYTES: usize = 1 << 20;

/// How long the process waits at its end for a blocked reader.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);

/// The queue. Writing to it never blocks: if it is full, the line is dropped and counted, since a
/// node that waits for its log is worse than a gap in the log.
#[derive(Clone)]
pub struct Lines(Arc<Shared>);

struct Shared {
    /// Whether the reader is systemd's journal. Then lines begin with their priority.
    is_journal: bool,
    state: Mutex<State>,
    filled: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    dropped: u64,
    /// Whether the thread is writing lines at the moment.
    writing: bool,
}

impl Lines {
    /// Starts a thread that writes the lines to `reader`. `gap` makes the line that reports how
    /// many are missing.
    pub(super) fn start(
        reader: impl Write + AsFd + Send + 'static,
        gap: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Lines> {
        let shared = Arc::new(Shared {
            is_journal: journald::reads(&reader),
            state: Mutex::default(),
            filled: Condvar::new(),
            written: Condvar::new(),
        });
        let writer = Arc::clone(&shared);
        thread::Builder::new()
            .name("log lines".to_owned())
            .spawn(move || writer.write_for_ever(reader, gap))?;
        Ok(Lines(shared))
    }

    /// Adds text for people.
    pub fn say(&self, text: &str) {
        // Writing to the queue never fails.
        let _ = self.clone().write_all(text.as_bytes());
    }

    /// Adds an error or a warning for people.
    pub fn report(&self, level: Level, text: &str) {
        let priority = self.priority(level);
        self.say(&text.split_inclusive('\n').flat_map(|line| [priority, line]).collect::<String>());
    }

    /// What a line of this level begins with.
    pub(super) fn priority(&self, level: Level) -> &'static str {
        let Lines(shared) = self;
        shared.priority(level)
    }

    /// Waits until all lines are written, but at most a second, since the caller is about to end
    /// the process.
    pub fn finish(&self) {
        self.write_out(LAST_LINES_WAIT);
    }

    /// Waits until all lines are written, or `longest` has passed.
    fn write_out(&self, longest: Duration) {
        let Lines(shared) = self;
        let unwritten = |state: &mut State| state.writing || !state.waiting.is_empty();
        // The caller continues in either case: the lines are written, or the time is up.
        drop(shared.written.wait_timeout_while(shared.lock(), longest, unwritten));
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Lines(shared) = self;
        let mut state = shared.lock();
        if state.waiting.len() + line.len() > MAX_BYTES {
            state.dropped += 1;
        } else {
            state.waiting.extend_from_slice(line);
        }
        shared.filled.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn write_for_ever(&self, mut reader: impl Write + AsFd, gap: impl Fn(u64) -> String) {
        let mut lines = Vec::new();
        loop {
            let nothing = |state: &mut State| state.waiting.is_empty() && state.dropped == 0;
            let state = self.filled.wait_while(self.lock(), nothing);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            lines.clear();
            std::mem::swap(&mut lines, &mut state.waiting);
            let dropped = std::mem::take(&mut state.dropped);
            state.writing = true;
            drop(state);
            if dropped > 0 {
                lines.extend_from_slice(self.priority(Level::Warn).as_bytes());
                lines.extend_from_slice(gap(dropped).as_bytes());
            }
            write_all(&mut reader, &lines);
            self.lock().writing = false;
            self.written.notify_all();
        }
    }

    const fn priority(&self, level: Level) -> &'static str {
        if self.is_journal { journald::priority(level) } else { "" }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes all lines, however long it takes. If the reader is gone, the lines are lost, which is no
/// reason to stop.
fn write_all(reader: &mut (impl Write + AsFd), mut lines: &[u8]) {
    while !lines.is_empty() {
        match reader.write(lines) {
            Ok(count) if count > 0 => lines = &lines[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Another process that shares the terminal or pipe may have made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(reader, PollFlags::OUT)], None);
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

    fn started() -> (Lines, PipeReader) {
        let (reader, writer) = pipe().expect("a pipe");
        let gap = |count| format!("{count} dropped\n");
        (Lines::start(writer, gap).expect("a thread"), reader)
    }

    #[test]
    fn lines_arrive_in_their_order() {
        let (mut lines, reader) = started();
        lines.write_all(b"first\n").expect("room");
        lines.write_all(b"second\n").expect("room");
        let arrived = BufReader::new(reader).lines().take(2);
        let arrived: Vec<String> = arrived.map(|line| line.expect("a line")).collect();
        assert_eq!(arrived, ["first", "second"]);
    }

    #[test]
    fn a_reader_that_stands_still_holds_nobody_up_and_the_gap_is_counted() {
        let (mut lines, reader) = started();
        let line = [&[b'x'; (1 << 16) - 1][..], b"\n"].concat();
        for _ in 0..64 {
            lines.write_all(&line).expect("writing never fails");
        }
        let (mut whole, mut missing) = (0, 0);
        for arrived in BufReader::new(reader).lines() {
            let arrived = arrived.expect("the pipe stays open");
            match arrived.strip_suffix(" dropped") {
                Some(count) => missing += count.parse::<u64>().expect("a number"),
                None => whole += u64::from(arrived.len() + 1 == line.len()),
            }
            if whole + missing == 64 {
                break;
            }
        }
        assert!(missing > 0, "64 lines of 64 KiB had room");
    }

    #[test]
    fn a_pipe_that_does_not_wait_for_its_reader_loses_nothing() {
        let (reader, writer) = pipe().expect("a pipe");
        fcntl_setfl(&writer, OFlags::NONBLOCK).expect("a pipe can be that");
        let gap = |count| format!("{count} dropped\n");
        let mut lines = Lines::start(writer, gap).expect("a thread");
        let line = [&[b'x'; (1 << 16) - 1][..], b"\n"].concat();
        for _ in 0..8 {
            lines.write_all(&line).expect("writing never fails");
        }
        let arrived = BufReader::new(reader).lines().take(8);
        assert!(
            arrived.map(|line| line.expect("a line").len() + 1).all(|length| length == 1 << 16)
        );
    }

    #[test]
    fn a_reader_that_is_gone_holds_nobody_up() {
        let (mut lines, reader) = started();
        drop(reader);
        lines.write_all(b"nobody reads this\n").expect("writing never fails");
        lines.write_out(Duration::from_secs(60));
        lines.write_all(b"nor this\n").expect("writing never fails");
        lines.write_out(Duration::from_secs(60));
    }
}
