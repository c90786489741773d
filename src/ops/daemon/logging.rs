//! Sets up logging (filter, format and output) and the panic hook.
//!
//! A node's events also go to the *event recorder*, which retains the recent ones regardless of the
//! log level; see `recorder/mod.rs`.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, Write};
use std::panic;
use std::process;
use std::thread;

use env_logger::{Builder, Target, WriteStyle};
use log::{Level, LevelFilter};
use raft_model::events::{LogEvent, log_event};
use raft_wire::cause_text::strip_os_error_codes;

use super::filter::LogFilter;
use super::line_queue::LineQueue;
use super::log_format::{self, EventSource, LogFormat};
use super::recorder::EventRecorder;
use super::{RECORDER_TARGET, TERMINAL_TARGET, TEXT_ONLY_TARGET, exit, journald, levels, terminal};

/// The ANSI colors for node labels.
const LABEL_COLORS: [&str; 6] =
    ["\x1b[36m", "\x1b[33m", "\x1b[32m", "\x1b[35m", "\x1b[34m", "\x1b[91m"];

#[derive(Clone, Debug)]
pub struct LogOptions<'a> {
    /// The process that logs.
    pub source: EventSource,
    pub format: LogFormat,
    /// The filter from `--log`, if any.
    pub filter: Option<&'a LogFilter>,
    /// The level for events that the filter doesn't cover.
    pub default_level: LevelFilter,
    /// Whether a human reads the log and hasn't requested every event. If so, a node omits routine
    /// events, and any other process omits the time and level.
    pub is_terse: bool,
}

/// A handle to the process's log output and event recorder.
#[derive(Clone)]
pub struct LogHandle {
    queue: LineQueue,
    format: LogFormat,
    use_color: bool,
    recorder: EventRecorder,
}

impl LogHandle {
    /// Installs the global logger, which writes to `queue`. A node's events also go to the event
    /// recorder.
    ///
    /// # Panics
    ///
    /// If a global logger is already installed.
    pub fn start(queue: &LineQueue, options: LogOptions<'_>) -> LogHandle {
        let LogOptions { source, format, filter, default_level, is_terse } = options;
        let use_color = format == LogFormat::Text && terminal::supports_color();
        let mut builder = Builder::new();
        // Events are filtered before they get here, since the levels can change at run time.
        builder.filter_level(LevelFilter::Trace);
        builder.target(Target::Pipe(Box::new(queue.clone())));
        builder.write_style(if use_color { WriteStyle::Always } else { WriteStyle::Never });
        let is_node = matches!(source, EventSource::Node { .. });
        let recorder = EventRecorder::default();
        let recorder_logger = is_node.then(|| recorder.logger(source.clone()));
        let formatter_queue = queue.clone();
        builder.format(move |out, record| {
            if is_terse && is_node && log_format::is_routine(record) {
                return Ok(());
            }
            if format == LogFormat::Json && record.target() == TEXT_ONLY_TARGET {
                return Ok(());
            }
            let time = log_format::timestamp();
            // Under systemd, the prefix gives journald the line's level. Otherwise it is empty.
            out.write_all(formatter_queue.priority_prefix(record.level()).as_bytes())?;
            match (format, &source) {
                _ if record.target() == TERMINAL_TARGET => writeln!(out, "{}", record.args()),
                (LogFormat::Json, _) => log_format::write_json(out, &time, &source, record),
                (LogFormat::Text, EventSource::Process) if is_terse => {
                    log_format::write_brief(out, record)
                }
                (LogFormat::Text, _) => {
                    let style = out.default_level_style(record.level());
                    log_format::write_text_event(out, &time, style, &source, record)
                }
            }
        });
        let initial_filter = filter.map_or(LogFilter::from_level(default_level), |filter| {
            filter.clone().or_default_level(default_level)
        });
        levels::install(builder.build(), recorder_logger, initial_filter);
        let handle = LogHandle { queue: queue.clone(), format, use_color, recorder };
        handle.install_panic_hook();
        handle
    }

    #[must_use]
    pub fn format(&self) -> LogFormat {
        self.format
    }

    /// The queue that log lines are written to.
    #[must_use]
    pub fn queue(&self) -> LineQueue {
        self.queue.clone()
    }

    /// The recorder that retains a node's recent events.
    #[must_use]
    pub fn recorder(&self) -> EventRecorder {
        self.recorder.clone()
    }

    /// Writes plain text between the log lines.
    pub fn print(&self, text: &str) {
        self.queue.print(text);
    }

    /// Logs the exit code and the reason why the process exits, and finishes the event recorder.
    pub fn log_exit(&self, code: u8, cause: &impl Display) {
        let cause = crate::secrets::redact(&cause.to_string());
        // Codes from 128 upwards stand for signals.
        let was_requested = code == exit::CLEAN || code >= exit::from_signal(0);
        match self.format {
            _ if was_requested => log_event!(LogEvent::Stopped; code, reason:% = cause),
            LogFormat::Json => {
                log_event!(LogEvent::Stopped, level: Level::Error; code, reason:% = cause)
            }
            LogFormat::Text => {
                // The operator gets a plain line, so the structured event only goes to the
                // recorder.
                let line = strip_os_error_codes(&format!("error: {cause}\n"));
                self.queue.print_with_level(Level::Error, &line);
                log_event!(LogEvent::Stopped, target: RECORDER_TARGET, level: Level::Error; code,
                    reason:% = cause);
            }
        }
        self.recorder.finish();
    }

    /// Returns a writer that forwards a child process's lines to this log. Text lines are prefixed
    /// with `label`, in a color chosen by `index`.
    pub fn child_writer(&self, index: usize, label: &str) -> impl Write + Send + use<> {
        let prefix = match (self.format, self.use_color) {
            (LogFormat::Json, _) => String::new(),
            (LogFormat::Text, false) => format!("{label} | "),
            (LogFormat::Text, true) => {
                format!("{}{label} |\x1b[0m ", LABEL_COLORS[index % LABEL_COLORS.len()])
            }
        };
        PrefixWriter { prefix, queue: self.queue.clone() }
    }

    /// Makes a panic on any thread abort the process, since it means that an invariant was
    /// violated. The last log lines show what led to it. The report goes through the log queue: the
    /// default hook writes directly to the terminal, and a blocked terminal would keep the process
    /// alive.
    fn install_panic_hook(&self) {
        let (queue, recorder) = (self.queue.clone(), self.recorder.clone());
        panic::set_hook(Box::new(move |panic_info| {
            let thread = thread::current();
            let mut reason =
                format!("thread '{}' {panic_info}", thread.name().unwrap_or("unnamed"));
            reason.extend(
                super::panic_context::current_explanation().map(|advice| format!("\n{advice}")),
            );
            queue.print_with_level(Level::Error, &format!("{reason}\n"));
            log_event!(LogEvent::Stopped, target: RECORDER_TARGET, level: Level::Error;
                code = exit::BUG, reason);
            let backtrace = Backtrace::capture();
            if backtrace.status() == BacktraceStatus::Captured {
                queue.print_with_level(Level::Error, &format!("{backtrace}\n"));
            }
            recorder.finish();
            queue.finish();
            process::abort();
        }));
    }
}

/// Prepends a prefix to each line, after its journald priority if it has one. Every `write` must be
/// one complete line.
struct PrefixWriter {
    prefix: String,
    queue: LineQueue,
}

impl Write for PrefixWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (priority, text) = journald::split_priority(line);
        self.queue.write_all(&[priority, self.prefix.as_bytes(), text].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.queue.flush()
    }
}
