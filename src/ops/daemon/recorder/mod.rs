//! The event recorder retains a node's recent log events: in memory, where clients can query them
//! page by page, and in files, for analysis after a crash.
//!
//! Events that clients can cause at will, such as failed logins, belong to a *quota class*, which
//! may only use part of the space.

mod files;
mod quota;
mod repeats;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use env_logger::{Builder, Logger, Target, WriteStyle};
use log::{Level, LevelFilter, Record};
use raft_model::events::{LogEvent, log_event};

use self::files::EventFiles;
use self::quota::QuotaClass;
use self::repeats::RepeatFilter;
use super::log_format::{self, EventSource};
use super::{TERMINAL_TARGET, TEXT_ONLY_TARGET};

/// The maximum total size of the events in memory.
const MAX_BUFFER_BYTES: usize = 1 << 20;

/// The maximum total size of the events in one [`QuotaClass`].
const CLASS_QUOTA_BYTES: usize = MAX_BUFFER_BYTES / 8;

/// The maximum size of a page, and therefore of a single event.
const MAX_PAGE_BYTES: usize = 256 << 10;

/// The delay after a failed write, unless the node stops meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long an exiting process waits for its last events to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether an event should be recorded. Connections from non-nodes (`peer=0`) are skipped: a load
/// balancer's health checks alone would evict everything else within hours.
fn should_record(record: &Record<'_>) -> bool {
    let peer = record.key_values().get("peer".into()).and_then(|peer| peer.to_u64());
    if peer == Some(0) {
        return false;
    }
    let is_recorded_debug_event =
        || log_format::node_event(record).is_some_and(|event| event.definition().is_recorded);
    ![TERMINAL_TARGET, TEXT_ONLY_TARGET].contains(&record.target())
        && (record.level() <= Level::Info || is_recorded_debug_event())
}

/// A buffer of a node's recent events, each a JSON log line. Recording an event never waits for the
/// disk.
#[derive(Clone, Default)]
pub struct EventRecorder(Arc<SharedEventBuffer>);

/// The events that the recording threads share with the writer thread.
#[derive(Default)]
struct SharedEventBuffer {
    state: Mutex<RecorderState>,
    event_added: Condvar,
    events_written: Condvar,
}

/// The events in memory. Each has a sequence number. A process's first sequence number is its start
/// time in nanoseconds, so that it exceeds all numbers of the previous process.
struct RecorderState {
    /// Ordered by sequence number. Evictions due to a quota leave gaps.
    lines: VecDeque<EventLine>,
    /// The total size of `lines`, and the size per [`QuotaClass`].
    total_bytes: usize,
    class_bytes: [usize; QuotaClass::ALL.len()],
    /// The lowest sequence number at which a page can start.
    first_seq: u64,
    /// The sequence number of the first event that isn't in the files yet. `None` if there are no
    /// files.
    first_unwritten_seq: Option<u64>,
    /// Whether the node has stopped, so that the writer thread may exit.
    is_finished: bool,
    writer_thread: Option<JoinHandle<()>>,
}

struct EventLine {
    seq: u64,
    text: Box<[u8]>,
    class: Option<QuotaClass>,
}

impl Default for RecorderState {
    fn default() -> RecorderState {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let first_seq = u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX / 2);
        RecorderState {
            lines: VecDeque::new(),
            total_bytes: 0,
            class_bytes: Default::default(),
            first_seq,
            first_unwritten_seq: None,
            is_finished: false,
            writer_thread: None,
        }
    }
}

impl EventRecorder {
    /// Also persists the events in two files, `[older, newer]`. Events that are already in the
    /// files are placed before this process's events. A failure is only logged. Does nothing on a
    /// second call, or if the files' directory doesn't exist, as when a node was rejected before it
    /// created its data directory.
    pub fn persist_to(&self, paths: [PathBuf; 2]) {
        let EventRecorder(shared) = self;
        if shared.lock().first_unwritten_seq.is_some() {
            return;
        }
        let spawn_result = EventFiles::open(paths).and_then(|(files, recovered)| {
            shared.lock().prepend_recovered(&recovered);
            let shared = Arc::clone(shared);
            thread::Builder::new()
                .name("raft-events".to_owned())
                .spawn(move || shared.run_writer(files))
        });
        match spawn_result {
            Ok(thread) => shared.lock().writer_thread = Some(thread),
            Err(error) => {
                shared.lock().first_unwritten_seq = None;
                if error.kind() != io::ErrorKind::NotFound {
                    log_write_error(&error);
                }
            }
        }
    }

    /// Returns a logger that writes this node's events to the recorder.
    pub fn logger(&self, source: EventSource) -> Logger {
        let mut builder = Builder::new();
        builder.filter_level(LevelFilter::Debug).write_style(WriteStyle::Never);
        builder.target(Target::Pipe(Box::new(self.clone())));
        let repeats = RepeatFilter::default();
        builder.format(move |out, record| {
            if !should_record(record) || repeats.is_repeat(Instant::now(), record) {
                return Ok(());
            }
            let time = log_format::timestamp();
            log_format::write_json(out, &time, &source, record)
        });
        builder.build()
    }

    /// Returns up to one page of events starting at sequence number `from`, with their range of
    /// sequence numbers. If `from` is out of range, the page starts at the oldest event.
    #[must_use]
    pub fn page(&self, from: u64) -> (Range<u64>, Vec<u8>) {
        let EventRecorder(shared) = self;
        shared.lock().page(from)
    }

    /// Waits up to a second for all events to be written, once the node has stopped. Later events
    /// may not be persisted.
    pub fn finish(&self) {
        let EventRecorder(shared) = self;
        shared.lock().is_finished = true;
        shared.event_added.notify_one();
        let has_unwritten = |state: &mut RecorderState| {
            state.first_unwritten_seq.is_some_and(|next| next < state.next_seq())
        };
        // The caller continues whether or not the wait timed out.
        drop(shared.events_written.wait_timeout_while(
            shared.lock(),
            EXIT_FLUSH_TIMEOUT,
            has_unwritten,
        ));
    }

    /// After [`EventRecorder::finish`], waits until the files are closed, however long the disk
    /// takes. Then another recorder may open them.
    pub fn join(&self) {
        let thread = self.0.lock().writer_thread.take();
        if let Some(thread) = thread {
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

/// Every `write` must be one complete line.
impl Write for EventRecorder {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let EventRecorder(shared) = self;
        shared.lock().push(line);
        shared.event_added.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SharedEventBuffer {
    /// The writer thread: writes events to the files immediately, and syncs them shortly
    /// afterwards.
    fn run_writer(&self, mut files: EventFiles) {
        let mut has_failed = false;
        loop {
            let time_until_sync = files.time_until_sync();
            let is_sync_due = time_until_sync == Some(Duration::ZERO);
            let result = if is_sync_due {
                files.sync()
            } else {
                let (seqs, lines) = self.wait_for_unwritten(time_until_sync);
                if lines.is_empty() {
                    if self.lock().can_exit() {
                        // The node has stopped, so an error can't be reported.
                        let _ = files.sync();
                        return;
                    }
                    continue;
                }
                files.append(&lines).map(|()| {
                    self.lock().first_unwritten_seq = Some(seqs.end);
                    self.events_written.notify_all();
                })
            };
            let Err(error) = result else { continue };
            let is_finished = self.lock().is_finished;
            // Log only the first failure, since the warning is itself a recorded event.
            if !is_finished && !std::mem::replace(&mut has_failed, true) {
                log_write_error(&error);
            }
            // A failed sync must not hold up the next events, which may say why the node stops.
            if !is_sync_due {
                if is_finished {
                    return;
                }
                let is_running = |state: &mut RecorderState| !state.is_finished;
                drop(self.event_added.wait_timeout_while(self.lock(), RETRY_DELAY, is_running));
            }
        }
    }

    /// Waits up to `timeout` for events that aren't in the files yet, and returns the next page of
    /// them.
    fn wait_for_unwritten(&self, timeout: Option<Duration>) -> (Range<u64>, Vec<u8>) {
        let is_idle = |state: &mut RecorderState| state.is_flushed() && !state.is_finished;
        let state = self.lock();
        let state = match timeout {
            None => {
                self.event_added.wait_while(state, is_idle).unwrap_or_else(PoisonError::into_inner)
            }
            Some(timeout) => {
                let result = self.event_added.wait_timeout_while(state, timeout, is_idle);
                result.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        state.page(state.first_unwritten_seq.unwrap_or(state.first_seq))
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RecorderState {
    fn push(&mut self, line: &[u8]) {
        if line.is_empty() || line.len() > MAX_PAGE_BYTES {
            return;
        }
        let line = self.new_line(self.next_seq(), line);
        self.lines.push_back(line);
        // A class that exceeds its quota loses its own oldest lines before any other line is
        // evicted.
        for class in QuotaClass::ALL {
            while self.class_bytes[class as usize] > CLASS_QUOTA_BYTES {
                let oldest = self.lines.iter().position(|line| line.class == Some(class));
                self.evict(oldest.expect("a class over its quota has a line"));
            }
        }
        while self.total_bytes > MAX_BUFFER_BYTES {
            let evicted_seq = self.evict(0);
            self.first_seq = evicted_seq + 1;
        }
    }

    /// Creates a line and adds its size to the byte counts.
    fn new_line(&mut self, seq: u64, text: &[u8]) -> EventLine {
        let class = QuotaClass::from_line(text);
        self.total_bytes += text.len();
        if let Some(class) = class {
            self.class_bytes[class as usize] += text.len();
        }
        EventLine { seq, text: text.into(), class }
    }

    /// Removes the line at `position`, and returns its sequence number.
    fn evict(&mut self, position: usize) -> u64 {
        let line = self.lines.remove(position).expect("the position is in range");
        self.total_bytes -= line.text.len();
        if let Some(class) = line.class {
            self.class_bytes[class as usize] -= line.text.len();
        }
        line.seq
    }

    /// Prepends the lines recovered from the files, as far as they fit, and enables persistence.
    /// Skips corrupt lines that are too long for a page.
    fn prepend_recovered(&mut self, recovered: &[u8]) {
        self.first_unwritten_seq = Some(self.first_seq);
        let lines = recovered.split_inclusive(|byte| *byte == b'\n').rev();
        for line in lines.filter(|line| line.len() <= MAX_PAGE_BYTES) {
            if self.total_bytes + line.len() > MAX_BUFFER_BYTES {
                return;
            }
            self.first_seq -= 1;
            let line = self.new_line(self.first_seq, line);
            self.lines.push_front(line);
        }
    }

    fn is_flushed(&self) -> bool {
        self.first_unwritten_seq == Some(self.next_seq())
    }

    fn can_exit(&self) -> bool {
        self.is_finished && self.is_flushed()
    }

    /// The sequence number of the next event.
    fn next_seq(&self) -> u64 {
        self.lines.back().map_or(self.first_seq, |line| line.seq + 1)
    }

    /// See [`EventRecorder::page`].
    fn page(&self, from: u64) -> (Range<u64>, Vec<u8>) {
        let start_seq =
            if (self.first_seq..=self.next_seq()).contains(&from) { from } else { self.first_seq };
        let start_position = self.lines.partition_point(|line| line.seq < start_seq);
        let mut lines = Vec::new();
        let mut end_seq = start_seq;
        for line in self.lines.range(start_position..) {
            if lines.len() + line.text.len() > MAX_PAGE_BYTES {
                break;
            }
            lines.extend_from_slice(&line.text);
            end_seq = line.seq + 1;
        }
        (start_seq..end_seq, lines)
    }
}

fn log_write_error(error: &io::Error) {
    let detail = "a crash loses the events that aren't in the files; the node's data is safe";
    log_event!(LogEvent::EventsNotStored; reason:% = error, detail);
}

#[cfg(test)]
mod tests {
    use std::fs;

    use log::Log;
    use raft_model::NodeId;
    use tempfile::TempDir;

    use super::super::RECORDER_TARGET;
    use super::*;

    fn record_lines(recorder: &EventRecorder, lines: impl IntoIterator<Item = String>) {
        lines.into_iter().for_each(|line| recorder.clone().write_all(line.as_bytes()).unwrap());
    }

    fn numbered_events(range: Range<usize>) -> impl Iterator<Item = String> {
        range.map(|number| format!("{{\"number\":{number}}}\n"))
    }

    /// Reads all lines, page by page.
    fn read_all(recorder: &EventRecorder) -> String {
        let (mut text, mut from) = (Vec::new(), 0);
        loop {
            let (seqs, lines) = recorder.page(from);
            if lines.is_empty() {
                return String::from_utf8(text).unwrap();
            }
            assert!(lines.len() <= MAX_PAGE_BYTES && (from == 0 || seqs.start == from));
            text.extend(lines);
            from = seqs.end;
        }
    }

    fn file_paths(directory: &TempDir) -> [PathBuf; 2] {
        ["old", "new"].map(|name| directory.path().join(name))
    }

    /// Starts a recorder on the files in `directory`, as a new process would.
    fn start_recorder(directory: &TempDir) -> EventRecorder {
        let recorder = EventRecorder::default();
        recorder.persist_to(file_paths(directory));
        recorder
    }

    #[test]
    fn recorder_target_is_recorded_and_non_node_connections_are_not() {
        let recorder = EventRecorder::default();
        let id = NodeId::new(3).unwrap();
        let logger = recorder.logger(EventSource::Node { id, label: "C".to_owned() });
        for (level, target, event, peer) in [
            (Level::Error, RECORDER_TARGET, "stopped", None),
            (Level::Info, TERMINAL_TARGET, "SHUTTING DOWN", None),
            (Level::Debug, "raft_node::wire", "connected", Some(2)),
            (Level::Debug, "raft_node::wire", "client_gone", None),
            (Level::Warn, "raft_node::wire", "connection_dropped", Some(0)),
            (Level::Warn, "raft_node::wire", "connection_dropped", Some(1)),
        ] {
            let pairs: Vec<(&str, u16)> = peer.into_iter().map(|peer| ("peer", peer)).collect();
            let mut record = Record::builder();
            let record = record.level(level).target(target).key_values(&pairs);
            logger.log(&record.args(format_args!("{event}")).build());
        }
        let lines = read_all(&recorder);
        let events = lines.lines().map(|line| line.split_once("\"event\":").unwrap().1);
        let expected =
            ["\"stopped\"}", "\"connected\",\"peer\":2}", "\"connection_dropped\",\"peer\":1}"];
        assert_eq!(events.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn latest_events_are_retained_in_order_within_size_limit() {
        let recorder = EventRecorder::default();
        record_lines(&recorder, numbered_events(0..100_000));
        let retained = read_all(&recorder);
        assert!(
            (MAX_BUFFER_BYTES - 100..=MAX_BUFFER_BYTES).contains(&retained.len()),
            "{}",
            retained.len()
        );
        let first_number = 100_000 - retained.lines().count();
        assert_eq!(retained, numbered_events(first_number..100_000).collect::<String>());
        record_lines(&recorder, ["x".repeat(MAX_PAGE_BYTES + 1)]);
        assert_eq!(read_all(&recorder), retained);
    }

    #[test]
    fn rejection_flood_evicts_only_rejections_in_memory_and_on_disk() {
        raft_test_support::deadline::start();
        let directory = TempDir::new().unwrap();
        let recorder = start_recorder(&directory);
        let line = |rest: &str| format!("{{\"v\":1,\"event\":\"login_failed\",{rest}}}\n");
        // The padding makes each line about 1 KB, so that 4,000 rejections overflow the buffer and
        // the files.
        let rejection = |number| line(&format!("\"via\":\"-@a:1\",\"n\":{number:999}"));
        let direct_rejection = line("\"user\":\"eve\"");
        record_lines(&recorder, std::iter::once(direct_rejection.clone()));
        for round in 0..40 {
            record_lines(&recorder, numbered_events(round..round + 1));
            record_lines(&recorder, (0..100).map(|number| rejection(100 * round + number)));
            let state = recorder.0.lock();
            drop(recorder.0.events_written.wait_while(state, |state| !state.is_flushed()));
        }
        recorder.finish();
        recorder.join();
        for retained in [read_all(&recorder), read_all(&start_recorder(&directory))] {
            let other_events =
                retained.split_inclusive('\n').filter(|line| !line.contains("login_failed"));
            assert_eq!(
                other_events.collect::<String>(),
                numbered_events(0..40).collect::<String>()
            );
            assert!(retained.ends_with(&rejection(3999)) && !retained.contains(&rejection(0)));
            assert!(
                retained.starts_with(&direct_rejection),
                "reported rejections must not evict direct ones"
            );
        }
    }

    #[test]
    fn bulk_read_events_do_not_evict_other_events() {
        let recorder = EventRecorder::default();
        let line = |event: &str| format!("{{\"v\":1,\"event\":\"{event}\",\"n\":{:999}}}\n", 1);
        record_lines(&recorder, [line("snapshot_read")]);
        record_lines(&recorder, std::iter::repeat_n(line("all_keys_read"), 2000));
        assert!(read_all(&recorder).starts_with(&line("snapshot_read")));
        record_lines(&recorder, [line("permissions_changed")]);
        record_lines(&recorder, std::iter::repeat_n(line("log_read"), 2000));
        assert!(read_all(&recorder).contains(&line("permissions_changed")));
    }

    #[test]
    fn out_of_range_page_starts_at_oldest_event() {
        let recorder = EventRecorder::default();
        record_lines(&recorder, numbered_events(0..3));
        let (seqs, lines) = recorder.page(0);
        assert_eq!(recorder.page(seqs.end), (seqs.end..seqs.end, Vec::new()));
        for out_of_range in [seqs.start - 1, seqs.end + 1, u64::MAX] {
            assert_eq!(
                recorder.page(out_of_range),
                (seqs.clone(), lines.clone()),
                "{out_of_range}"
            );
        }
    }

    #[test]
    fn restart_recovers_events_with_higher_sequence_numbers() {
        raft_test_support::deadline::start();
        let directory = TempDir::new().unwrap();
        let previous_recorder = EventRecorder::default();
        record_lines(&previous_recorder, numbered_events(0..2));
        previous_recorder.persist_to(file_paths(&directory));
        record_lines(&previous_recorder, numbered_events(2..4));
        previous_recorder.finish();
        previous_recorder.join();
        assert_eq!(Arc::strong_count(&previous_recorder.0), 1, "the writer thread has exited");
        let recorder = start_recorder(&directory);
        record_lines(&recorder, numbered_events(4..5));
        assert_eq!(read_all(&recorder), numbered_events(0..5).collect::<String>());
        let next_seq = previous_recorder.page(0).0.end;
        assert!(recorder.page(next_seq).0.start > next_seq);
    }

    #[test]
    fn oversized_corrupt_line_does_not_hide_later_events() {
        let directory = TempDir::new().unwrap();
        let corrupt_line = "\0".repeat(MAX_PAGE_BYTES) + "\n";
        fs::write(directory.path().join("new"), corrupt_line + "{\"number\":0}\n").unwrap();
        assert_eq!(
            read_all(&start_recorder(&directory)),
            numbered_events(0..1).collect::<String>()
        );
    }

    #[test]
    fn disk_failure_does_not_affect_events_in_memory() {
        let directory = TempDir::new().unwrap();
        let recorder = start_recorder(&directory);
        // Rotation fails, because a file can't be renamed over a non-empty directory.
        fs::create_dir_all(directory.path().join("old/contents")).unwrap();
        record_lines(&recorder, numbered_events(0..60_000));
        let retained = read_all(&recorder);
        assert!(retained.ends_with("{\"number\":59999}\n"), "{}", retained.len());
        let without_directory = EventRecorder::default();
        without_directory.persist_to(["no/old", "no/new"].map(|name| directory.path().join(name)));
        record_lines(&without_directory, numbered_events(0..1));
        without_directory.finish();
        assert_eq!(read_all(&without_directory), numbered_events(0..1).collect::<String>());
    }

    #[test]
    fn last_event_is_written_after_a_failed_sync() {
        let root = tempfile::TempDir::new().unwrap();
        let [directory, moved] = ["events", "moved"].map(|name| root.path().join(name));
        std::fs::create_dir(&directory).unwrap();
        let (mut files, _) = EventFiles::open(["old", "new"].map(|it| directory.join(it))).unwrap();
        files.append(b"first\n").unwrap();
        // The sync can't open the directory, as in a process without file descriptors.
        std::fs::rename(&directory, &moved).unwrap();
        while let Some(time) = files.time_until_sync().filter(|time| !time.is_zero()) {
            thread::sleep(time);
        }
        let shared = SharedEventBuffer::default();
        shared.lock().prepend_recovered(b"");
        shared.lock().push(b"last\n");
        shared.lock().is_finished = true;
        shared.run_writer(files);
        assert_eq!(std::fs::read_to_string(moved.join("new")).unwrap(), "first\nlast\n");
    }
}
