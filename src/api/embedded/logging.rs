//! Passes the events of embedded nodes to the application's logger and to the nodes' event files.
//!
//! An event's message is only its name, and the rest is in key-value fields. Many loggers ignore
//! those, `tracing` among them, so the application's logger gets the text of `raft`'s log instead.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering};

use env_logger::Logger;
use log::kv::Source;
use log::{Log, Metadata, Record};
use raft_model::events::set_event_sink;
use raft_ops::daemon::{RECORDER_TARGET, format_event_message};

/// The field in which the application's logger finds an event's name.
const NAME_FIELD: &str = "event";

/// Whether the application has called [`recording_logger`].
static IS_RECORDING: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Records the events of the node whose event loop runs on this thread.
    static RECORDER: OnceCell<Logger> = const { OnceCell::new() };
}

/// Makes all events of this process pass through this module.
pub(super) fn route_events() {
    set_event_sink(log_event);
}

/// Sets the logger that writes this thread's events to a node's event files.
pub(super) fn set_thread_recorder(recorder: Logger) {
    RECORDER.with(|slot| {
        slot.get_or_init(|| recorder);
    });
}

fn log_event(event: &Record<'_>) {
    if IS_RECORDING.load(Ordering::Relaxed) {
        write_to_recorder(event);
    }
    // Events with this target are only for the node's event files, never for the application's log.
    if event.target() == RECORDER_TARGET || !log::logger().enabled(event.metadata()) {
        return;
    }
    let name_field = (NAME_FIELD, event.args().as_str());
    let fields: &[&dyn Source] = &[&name_field, event.key_values()];
    let message = format_event_message(event);
    log::logger()
        .log(&event.to_builder().key_values(&fields).args(format_args!("{message}")).build());
}

fn write_to_recorder(record: &Record<'_>) {
    // This fails only on an exiting thread, which has nothing more to record.
    let _ = RECORDER.try_with(|slot| {
        if let Some(recorder) = slot.get() {
            recorder.log(record);
        }
    });
}

/// Wraps your logger, so that the nodes in this process also record their events for
/// `raft-ctl explain` and `raft-ctl events`. Some events are at debug level, so
/// [`log::set_max_level`] should allow that level. Your logger still receives only the records that
/// it has [enabled](Log::enabled).
pub fn recording_logger(logger: impl Log + 'static) -> Box<dyn Log> {
    IS_RECORDING.store(true, Ordering::Relaxed);
    Box::new(RecordingLogger(logger))
}

struct RecordingLogger<L>(L);

impl<L: Log> Log for RecordingLogger<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // Events are recorded already, which leaves this crate's free-form messages. The
        // application's callbacks run on the same thread, and may log too.
        let is_event = record.key_values().get(NAME_FIELD.into()).is_some();
        if !is_event && record.target().starts_with("raft_node::") {
            write_to_recorder(record);
        }
        if self.enabled(record.metadata()) {
            self.0.log(record);
        }
    }

    fn flush(&self) {
        self.0.flush();
    }
}
