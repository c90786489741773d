//! Keeps the latest events of a node: in memory for clients that ask, and in files for after a
//! crash.

mod files;
mod refusals;
mod series;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use env_logger::{Builder, Logger, Target, WriteStyle};
use log::{Level, LevelFilter, Record};
use raft_model::log_target;

use self::files::EventFiles;
use self::refusals::Share;
use self::series::Ongoing;
use super::TO_TERMINAL;
use super::line::{self, Speaker};

/// The most bytes of events that are kept in memory.
const KEPT_BYTES: usize = 1 << 20;

/// The most of them that belong to one [`Share`].
const SHARE_BYTES: usize = KEPT_BYTES / 8;

/// The most bytes of a page, and so of a single event.
const PAGE_BYTES: usize = 256 << 10;

/// How long an event may wait for a sync.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

/// How long the process waits at its end until its last events are in the files.
const LAST_EVENTS_WAIT: Duration = Duration::from_secs(1);

/// Events of level debug that are recorded, too: they help to explain elections.
const EXPLAINING: [&str; 4] = ["connected", "connection_dropped", "message_dropped", "slow_commit"];

/// Whether an event is recorded. Connections of programs that aren't nodes are left out: the health
/// checks of a load balancer alone would push out everything else within hours.
fn is_recorded(record: &Record<'_>) -> bool {
    let peer = record.key_values().get("peer".into()).and_then(|peer| peer.to_u64());
    if peer == Some(0) {
        return false;
    }
    let explains = || EXPLAINING.contains(&record.args().to_string().as_str());
    record.target() != TO_TERMINAL && (record.level() <= Level::Info || explains())
}

/// The latest events of a node. Each is a line of the log in its JSON format. Writing one never
/// waits for a disk.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    recorded: Condvar,
    stored: Condvar,
}

/// The events in memory. They are numbered. The first number of a process is the time of its start,
/// in nanoseconds, so that it is higher than all numbers of the process before.
struct State {
    /// In the order of their numbers. Refusals that were evicted leave gaps.
    lines: VecDeque<Line>,
    /// The length of all `lines`, and of those of each [`Share`].
    bytes: usize,
    share_bytes: [usize; Share::ALL.len()],
    /// The lowest number at which a page can begin.
    first: u64,
    /// The number of the first event that isn't in the files yet. `None` without files.
    unstored: Option<u64>,
    /// Whether the node has stopped, so that its thread for the files may end.
    is_finished: bool,
    thread: Option<JoinHandle<()>>,
}

struct Line {
    number: u64,
    text: Box<[u8]>,
    share: Option<Share>,
}

impl Default for State {
    fn default() -> State {
        let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let first = u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX / 2);
        State {
            lines: VecDeque::new(),
            bytes: 0,
            share_bytes: Default::default(),
            first,
            unstored: None,
            is_finished: false,
            thread: None,
        }
    }
}

impl Recorder {
    /// Keeps the events in these two files, too, the older ones in the first. Those that are there
    /// already come before the events of this process. If that fails, it is logged and nothing else
    /// happens. A second call has no effect, and neither has one without the files' directory: a
    /// node that was refused before it made its directory has no place for events.
    pub fn keep_in(&self, files: [PathBuf; 2]) {
        let Recorder(shared) = self;
        if shared.lock().unstored.is_some() {
            return;
        }
        let started = EventFiles::open(files).and_then(|(files, earlier)| {
            shared.lock().begin_with(&earlier);
            let shared = Arc::clone(shared);
            thread::Builder::new()
                .name("raft-events".to_owned())
                .spawn(move || shared.store_until_finished(files))
        });
        match started {
            Ok(thread) => shared.lock().thread = Some(thread),
            Err(error) => {
                shared.lock().unstored = None;
                if error.kind() != io::ErrorKind::NotFound {
                    report(&error);
                }
            }
        }
    }

    /// Takes the events of this node.
    pub fn logger(&self, speaker: Speaker) -> Logger {
        let mut builder = Builder::new();
        builder.filter_level(LevelFilter::Debug).write_style(WriteStyle::Never);
        builder.target(Target::Pipe(Box::new(self.clone())));
        let ongoing = Ongoing::default();
        builder.format(move |out, record| match is_recorded(record) {
            true if ongoing.continues(Instant::now(), record) => Ok(()),
            true => {
                let time = line::timestamp();
                line::json(out, &time, &speaker, record)
            }
            false => Ok(()),
        });
        builder.build()
    }

    /// The events from this number on, as many as fit into a page, and their numbers. If there is no
    /// such event, the page begins with the oldest one.
    #[must_use]
    pub fn page(&self, from: u64) -> (Range<u64>, Vec<u8>) {
        let Recorder(shared) = self;
        shared.lock().page(from)
    }

    /// Waits until all events are in the files, but at most a second, since the node has stopped.
    /// Later events may not get there.
    pub fn finish(&self) {
        let Recorder(shared) = self;
        shared.lock().is_finished = true;
        shared.recorded.notify_one();
        let is_waiting = |state: &mut State| state.unstored.is_some_and(|next| next < state.next());
        // The caller continues in either case: the events are stored, or the time is up.
        drop(shared.stored.wait_timeout_while(shared.lock(), LAST_EVENTS_WAIT, is_waiting));
    }

    /// After [`Recorder::finish`], waits until the files are closed, however long the disk takes. Then
    /// another recorder may open them.
    pub fn join(&self) {
        let thread = self.0.lock().thread.take();
        if let Some(thread) = thread {
            // If it has panicked, the panic hook has reported that.
            let _ = thread.join();
        }
    }
}

/// Takes one whole line at a time.
impl Write for Recorder {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Recorder(shared) = self;
        shared.lock().add(line);
        shared.recorded.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    /// Writes all events to the files, at once, and syncs them a little later.
    fn store_until_finished(&self, mut files: EventFiles) {
        let mut has_failed = false;
        // Since when there are events that no sync covers.
        let mut unsynced: Option<Instant> = None;
        loop {
            let due = unsynced.map(|since| SYNC_INTERVAL.saturating_sub(since.elapsed()));
            let result = if due == Some(Duration::ZERO) {
                unsynced = None;
                files.sync()
            } else {
                let (numbers, lines) = self.unstored_within(due);
                if lines.is_empty() {
                    if self.lock().has_ended() {
                        // Nobody is left to hear of an error.
                        let _ = files.sync();
                        return;
                    }
                    continue;
                }
                files.append(&lines).map(|()| {
                    unsynced.get_or_insert_with(Instant::now);
                    self.lock().unstored = Some(numbers.end);
                    self.stored.notify_all();
                })
            };
            if let Err(error) = result {
                if self.lock().is_finished {
                    return;
                }
                // Once is enough: the report itself is an event, too.
                if !std::mem::replace(&mut has_failed, true) {
                    report(&error);
                }
                thread::sleep(RETRY);
            }
        }
    }

    /// The next events that aren't in the files yet. Waits for them, at most for `longest`.
    fn unstored_within(&self, longest: Option<Duration>) -> (Range<u64>, Vec<u8>) {
        let nothing = |state: &mut State| state.is_stored() && !state.is_finished;
        let state = self.lock();
        let state = match longest {
            None => {
                self.recorded.wait_while(state, nothing).unwrap_or_else(PoisonError::into_inner)
            }
            Some(longest) => {
                let waited = self.recorded.wait_timeout_while(state, longest, nothing);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        state.page(state.unstored.unwrap_or(state.first))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, line: &[u8]) {
        if line.is_empty() || line.len() > PAGE_BYTES {
            return;
        }
        let line = self.new_line(self.next(), line);
        self.lines.push_back(line);
        // A share that is too large loses its own oldest lines, before any other line has to go.
        for share in Share::ALL {
            while self.share_bytes[share as usize] > SHARE_BYTES {
                let oldest = self.lines.iter().position(|line| line.share == Some(share));
                self.evict(oldest.expect("there are bytes, so there is a line"));
            }
        }
        while self.bytes > KEPT_BYTES {
            let evicted_number = self.evict(0);
            self.first = evicted_number + 1;
        }
    }

    /// Makes a line that is to be kept, and counts its bytes.
    fn new_line(&mut self, number: u64, text: &[u8]) -> Line {
        let share = Share::of(text);
        self.bytes += text.len();
        if let Some(share) = share {
            self.share_bytes[share as usize] += text.len();
        }
        Line { number, text: text.into(), share }
    }

    /// Removes the line at this position, and returns its number.
    fn evict(&mut self, position: usize) -> u64 {
        let line = self.lines.remove(position).expect("there are bytes, so there is a line");
        self.bytes -= line.text.len();
        if let Some(share) = line.share {
            self.share_bytes[share as usize] -= line.text.len();
        }
        line.number
    }

    /// Puts the lines that the files have before those of this process, as far as there is room.
    /// From now on, events are stored. A damaged line may be too long for any page.
    fn begin_with(&mut self, earlier: &[u8]) {
        self.unstored = Some(self.first);
        let lines = earlier.split_inclusive(|byte| *byte == b'\n').rev();
        for line in lines.filter(|line| line.len() <= PAGE_BYTES) {
            if self.bytes + line.len() > KEPT_BYTES {
                return;
            }
            self.first -= 1;
            let line = self.new_line(self.first, line);
            self.lines.push_front(line);
        }
    }

    fn is_stored(&self) -> bool {
        self.unstored == Some(self.next())
    }

    fn has_ended(&self) -> bool {
        self.is_finished && self.is_stored()
    }

    /// The number of the next event.
    fn next(&self) -> u64 {
        self.lines.back().map_or(self.first, |line| line.number + 1)
    }

    /// See [`Recorder::page`].
    fn page(&self, from: u64) -> (Range<u64>, Vec<u8>) {
        let first = if (self.first..=self.next()).contains(&from) { from } else { self.first };
        let skipped = self.lines.partition_point(|line| line.number < first);
        let mut lines = Vec::new();
        let mut next = first;
        for line in self.lines.range(skipped..) {
            if lines.len() + line.text.len() > PAGE_BYTES {
                break;
            }
            lines.extend_from_slice(&line.text);
            next = line.number + 1;
        }
        (first..next, lines)
    }
}

fn report(error: &io::Error) {
    let detail = "a crash loses the events that aren't in the files; the node's data is safe";
    log::warn!(target: log_target::DAEMON, reason:% = error, detail; "events_not_stored");
}

#[cfg(test)]
mod tests {
    use std::fs;

    use log::Log;
    use raft_model::NodeId;
    use tempfile::TempDir;

    use super::super::TO_RECORD;
    use super::*;

    fn write(recorder: &Recorder, lines: impl IntoIterator<Item = String>) {
        lines.into_iter().for_each(|line| recorder.clone().write_all(line.as_bytes()).unwrap());
    }

    fn numbered(numbers: Range<usize>) -> impl Iterator<Item = String> {
        numbers.map(|number| format!("{{\"number\":{number}}}\n"))
    }

    /// All lines, page by page.
    fn all(recorder: &Recorder) -> String {
        let (mut text, mut from) = (Vec::new(), 0);
        loop {
            let (numbers, lines) = recorder.page(from);
            if lines.is_empty() {
                return String::from_utf8(text).unwrap();
            }
            assert!(lines.len() <= PAGE_BYTES && (from == 0 || numbers.start == from));
            text.extend(lines);
            from = numbers.end;
        }
    }

    fn files(directory: &TempDir) -> [PathBuf; 2] {
        ["old", "new"].map(|name| directory.path().join(name))
    }

    /// Starts to record in these files, as a new process does.
    fn started(directory: &TempDir) -> Recorder {
        let recorder = Recorder::default();
        recorder.keep_in(files(directory));
        recorder
    }

    #[test]
    fn what_the_log_tells_people_in_other_words_is_recorded_and_connections_of_strangers_are_not() {
        let recorder = Recorder::default();
        let id = NodeId::new(3).unwrap();
        let logger = recorder.logger(Speaker::Node { id, label: "C".to_owned() });
        for (level, target, event, peer) in [
            (Level::Error, TO_RECORD, "stopped", None),
            (Level::Info, TO_TERMINAL, "SHUTTING DOWN", None),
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
        let lines = all(&recorder);
        let events = lines.lines().map(|line| line.split_once("\"event\":").unwrap().1);
        let expected =
            ["\"stopped\"}", "\"connected\",\"peer\":2}", "\"connection_dropped\",\"peer\":1}"];
        assert_eq!(events.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_latest_events_are_kept_in_their_order_and_within_the_bound() {
        let recorder = Recorder::default();
        write(&recorder, numbered(0..100_000));
        let kept = all(&recorder);
        assert!((KEPT_BYTES - 100..=KEPT_BYTES).contains(&kept.len()), "{}", kept.len());
        let first = 100_000 - kept.lines().count();
        assert_eq!(kept, numbered(first..100_000).collect::<String>());
        write(&recorder, ["x".repeat(PAGE_BYTES + 1)]);
        assert_eq!(all(&recorder), kept);
    }

    #[test]
    fn a_flood_of_refusals_pushes_out_only_earlier_refusals_also_of_the_files() {
        raft_test_support::deadline::start();
        let directory = TempDir::new().unwrap();
        let recorder = started(&directory);
        let line = |rest: &str| format!("{{\"v\":1,\"event\":\"login_failed\",{rest}}}\n");
        let refusal = |number| line(&format!("\"via\":\"-@a:1\",\"n\":{number:999}"));
        let own = line("\"user\":\"eve\"");
        write(&recorder, std::iter::once(own.clone()));
        for round in 0..40 {
            write(&recorder, numbered(round..round + 1));
            write(&recorder, (0..100).map(|number| refusal(100 * round + number)));
            let state = recorder.0.lock();
            drop(recorder.0.stored.wait_while(state, |state| !state.is_stored()));
        }
        recorder.finish();
        recorder.join();
        for kept in [all(&recorder), all(&started(&directory))] {
            let others = kept.split_inclusive('\n').filter(|line| !line.contains("login_failed"));
            assert_eq!(others.collect::<String>(), numbered(0..40).collect::<String>());
            assert!(kept.ends_with(&refusal(3999)) && !kept.contains(&refusal(0)));
            assert!(kept.starts_with(&own), "reports push out no refusal of the node itself");
        }
    }

    #[test]
    fn reads_of_all_data_push_out_no_other_event() {
        let recorder = Recorder::default();
        let line = |event: &str| format!("{{\"v\":1,\"event\":\"{event}\",\"n\":{:999}}}\n", 1);
        write(&recorder, [line("snapshot_read")]);
        write(&recorder, std::iter::repeat_n(line("all_keys_read"), 2000));
        assert!(all(&recorder).starts_with(&line("snapshot_read")));
        write(&recorder, [line("permissions_changed")]);
        write(&recorder, std::iter::repeat_n(line("log_read"), 2000));
        assert!(all(&recorder).contains(&line("permissions_changed")));
    }

    #[test]
    fn a_page_that_no_longer_exists_begins_with_the_oldest_event() {
        let recorder = Recorder::default();
        write(&recorder, numbered(0..3));
        let (numbers, lines) = recorder.page(0);
        assert_eq!(recorder.page(numbers.end), (numbers.end..numbers.end, Vec::new()));
        for other in [numbers.start - 1, numbers.end + 1, u64::MAX] {
            assert_eq!(recorder.page(other), (numbers.clone(), lines.clone()), "{other}");
        }
    }

    #[test]
    fn the_next_process_has_the_events_of_the_one_before_and_higher_numbers() {
        raft_test_support::deadline::start();
        let directory = TempDir::new().unwrap();
        let before = Recorder::default();
        write(&before, numbered(0..2));
        before.keep_in(files(&directory));
        write(&before, numbered(2..4));
        before.finish();
        before.join();
        assert_eq!(Arc::strong_count(&before.0), 1, "the thread for the files has ended");
        let recorder = started(&directory);
        write(&recorder, numbered(4..5));
        assert_eq!(all(&recorder), numbered(0..5).collect::<String>());
        let next = before.page(0).0.end;
        assert!(recorder.page(next).0.start > next);
    }

    #[test]
    fn a_damaged_line_that_fits_into_no_page_hides_no_later_event() {
        let directory = TempDir::new().unwrap();
        let damaged = "\0".repeat(PAGE_BYTES) + "\n";
        fs::write(directory.path().join("new"), damaged + "{\"number\":0}\n").unwrap();
        assert_eq!(all(&started(&directory)), numbered(0..1).collect::<String>());
    }

    #[test]
    fn a_disk_that_fails_loses_events_and_nothing_else() {
        let directory = TempDir::new().unwrap();
        let recorder = started(&directory);
        // Files can't be renamed to a directory that has contents.
        fs::create_dir_all(directory.path().join("old/contents")).unwrap();
        write(&recorder, numbered(0..60_000));
        let kept = all(&recorder);
        assert!(kept.ends_with("{\"number\":59999}\n"), "{}", kept.len());
        let nowhere = Recorder::default();
        nowhere.keep_in(["no/old", "no/new"].map(|name| directory.path().join(name)));
        write(&nowhere, numbered(0..1));
        nowhere.finish();
        assert_eq!(all(&nowhere), numbered(0..1).collect::<String>());
    }
}
