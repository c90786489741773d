//! Sets up the log: which events are written, in which format, and where.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, Write};
use std::panic;
use std::process;
use std::thread;

use env_logger::{Builder, Target, WriteStyle};
use log::{Level, LevelFilter};
use raft_model::log_target;

use super::filter::Filter;
use super::line::{self, LogFormat, Speaker};
use super::queue::Lines;
use super::recorder::Recorder;
use super::{TO_RECORD, TO_TERMINAL, exit, journald, levels, terminal};

/// The colours of the nodes' labels.
const COLOURS: [&str; 6] = ["\x1b[36m", "\x1b[33m", "\x1b[32m", "\x1b[35m", "\x1b[34m", "\x1b[91m"];

#[derive(Clone, Debug)]
pub struct LogOptions<'a> {
    /// The process that logs.
    pub speaker: Speaker,
    pub format: LogFormat,
    /// The events that the operator wants.
    pub filter: Option<&'a Filter>,
    /// The level of all events for which the filter has none.
    pub level: LevelFilter,
    /// Whether people read the log, and haven't asked for every event. Then a node leaves out
    /// routine events, and the lines of another process have neither time nor level.
    pub is_terse: bool,
}

#[derive(Clone)]
pub struct Log {
    lines: Lines,
    format: LogFormat,
    has_colour: bool,
    recorder: Recorder,
}

impl Log {
    /// Starts to log into `lines`. The events of a node are also recorded.
    ///
    /// # Panics
    ///
    /// If this process has a log already.
    pub fn start(lines: &Lines, options: LogOptions<'_>) -> Log {
        let LogOptions { speaker, format, filter, level, is_terse } = options;
        let has_colour = format == LogFormat::Text && terminal::has_colour();
        let mut builder = Builder::new();
        // The levels, which can change, are decided before an event gets here.
        builder.filter_level(LevelFilter::Trace);
        builder.target(Target::Pipe(Box::new(lines.clone())));
        builder.write_style(if has_colour { WriteStyle::Always } else { WriteStyle::Never });
        let is_node = matches!(speaker, Speaker::Node { .. });
        let recorder = Recorder::default();
        let recording = is_node.then(|| recorder.logger(speaker.clone()));
        let queue = lines.clone();
        builder.format(move |out, record| {
            if is_terse && is_node && line::is_routine(record) {
                return Ok(());
            }
            let time = line::timestamp();
            out.write_all(queue.priority(record.level()).as_bytes())?;
            match (format, &speaker) {
                _ if record.target() == TO_TERMINAL => writeln!(out, "{}", record.args()),
                (LogFormat::Json, _) => line::json(out, &time, &speaker, record),
                (LogFormat::Text, Speaker::Process) if is_terse => line::brief(out, record),
                (LogFormat::Text, _) => {
                    let style = out.default_level_style(record.level());
                    line::write_event(out, &time, style, &speaker, record)
                }
            }
        });
        let first = filter.map_or(Filter::of(level), |filter| filter.clone().or_level(level));
        levels::start(builder.build(), recording, first);
        let log = Log { lines: lines.clone(), format, has_colour, recorder };
        log.abort_on_a_bug();
        log
    }

    #[must_use]
    pub fn format(&self) -> LogFormat {
        self.format
    }

    /// The queue that takes the log's lines.
    #[must_use]
    pub fn lines(&self) -> Lines {
        self.lines.clone()
    }

    /// What keeps the latest events of a node.
    #[must_use]
    pub fn recorder(&self) -> Recorder {
        self.recorder.clone()
    }

    /// Writes text for people between the lines of the log.
    pub fn say(&self, text: &str) {
        self.lines.say(text);
    }

    /// Logs why the process stops, and with which exit code.
    pub fn end(&self, code: u8, why: &impl Display) {
        let is_asked_for = code == exit::CLEAN || code >= exit::stopped_by(0);
        match self.format {
            _ if is_asked_for => {
                log::info!(target: log_target::DAEMON, code, reason:% = why; "stopped")
            }
            LogFormat::Json => {
                log::error!(target: log_target::DAEMON, code, reason:% = why; "stopped")
            }
            LogFormat::Text => {
                self.lines.report(Level::Error, &format!("error: {why}\n"));
                log::error!(target: TO_RECORD, code, reason:% = why; "stopped");
            }
        }
        self.recorder.finish();
    }

    /// A writer that adds the lines of another process to this log. Text lines begin with that
    /// process's label, in a colour that depends on `place`.
    pub fn lines_of(&self, place: usize, label: &str) -> impl Write + Send + use<> {
        let prefix = match (self.format, self.has_colour) {
            (LogFormat::Json, _) => String::new(),
            (LogFormat::Text, false) => format!("{label} | "),
            (LogFormat::Text, true) => {
                format!("{}{label} |\x1b[0m ", COLOURS[place % COLOURS.len()])
            }
        };
        Prefixed { prefix, lines: self.lines.clone() }
    }

    /// Makes a panic end the process, on any thread, since it means a broken invariant. The last
    /// lines of the log show what led to it. The report goes through the same queue: the standard
    /// panic message is written directly to the terminal, and a blocked terminal would keep the
    /// process alive.
    fn abort_on_a_bug(&self) {
        let (lines, recorder) = (self.lines.clone(), self.recorder.clone());
        panic::set_hook(Box::new(move |broken| {
            let thread = thread::current();
            let mut reason = format!("thread '{}' {broken}", thread.name().unwrap_or("unnamed"));
            reason.extend(super::panics::advice().map(|advice| format!("\n{advice}")));
            lines.report(Level::Error, &format!("{reason}\n"));
            log::error!(target: TO_RECORD, code = exit::BUG, reason; "stopped");
            let trace = Backtrace::capture();
            if trace.status() == BacktraceStatus::Captured {
                lines.report(Level::Error, &format!("{trace}\n"));
            }
            recorder.finish();
            lines.finish();
            process::abort();
        }));
    }
}

/// Takes whole lines, and writes a prefix before each.
struct Prefixed {
    prefix: String,
    lines: Lines,
}

impl Write for Prefixed {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (priority, text) = journald::split_priority(line);
        self.lines.write_all(&[priority, self.prefix.as_bytes(), text].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.lines.flush()
    }
}
