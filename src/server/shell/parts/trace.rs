//! Wire tracing: logs an event for each message that the node sends or receives.
//!
//! Tracing decodes the messages a second time, so it shows what is actually on the wire, and costs
//! only a log level comparison when disabled. The `describe` parameters add the fields that only
//! the state machine can decode, such as a command's name.

use std::io::{Read, Write};

use log::kv::Value;
use log::{Level, Log, Record, log_enabled};
use raft_model::events::LogEvent;
use raft_model::log_target::{HEARTBEAT, WIRE};
use raft_wire::{
    CaptureReader, DescribeFn, Frame, FrameKind, MessageSummary, SummaryValue, WireError,
};

use crate::connections::connection::Connection;
use crate::monitoring::event_log::EventLogger;

#[inline]
pub(crate) fn is_enabled() -> bool {
    log_enabled!(target: WIRE, Level::Trace) || log_enabled!(target: HEARTBEAT, Level::Trace)
}

/// Takes the next frame that has arrived on a connection, and traces it.
#[inline(always)]
pub(crate) fn next_frame<S: Read + Write>(
    connection: &mut Connection<S>,
    logger: &EventLogger,
    describe: DescribeFn,
) -> Result<Option<Frame>, WireError> {
    let frame = connection.reader.next_frame()?;
    if let Some(frame) = &frame
        && is_enabled()
    {
        log_message(
            logger,
            LogEvent::Received,
            connection,
            &MessageSummary::from_frame(frame, describe)?,
        );
    }
    Ok(frame)
}

/// Traces a received hello or hello reply.
pub(crate) fn trace_handshake<S: Read + Write>(
    logger: &EventLogger,
    connection: &Connection<S>,
    summary: impl FnOnce() -> MessageSummary,
) {
    if is_enabled() {
        log_message(logger, LogEvent::Received, connection, &summary());
    }
}

/// Traces messages that are about to be queued. `entries`, if not empty, is the payload of the last
/// message.
#[inline]
pub(crate) fn trace_sent<S: Read + Write>(
    logger: &EventLogger,
    connection: &Connection<S>,
    describe: DescribeFn,
    messages: &[u8],
    entries: &[u8],
) {
    if is_enabled()
        && let Ok(mut capture) = CaptureReader::open(messages.chain(entries), describe)
    {
        while let Ok(Some((_, summary))) = capture.next_message() {
            log_message(logger, LogEvent::Sent, connection, &summary);
        }
    }
}

#[cold]
fn log_message<S: Read + Write>(
    logger: &EventLogger,
    event: LogEvent,
    connection: &Connection<S>,
    summary: &MessageSummary,
) {
    // Followers repeat the leader hint to measure their links, which would fill an idle trace.
    let is_periodic = summary.is_heartbeat() || summary.kind == FrameKind::Follows.name();
    let target = if is_periodic { HEARTBEAT } else { WIRE };
    if !log_enabled!(target: target, Level::Trace) {
        return;
    }
    let (role, term) = logger.role_and_term();
    let remote_field = match connection.node_id() {
        Some(node) => ("peer", Value::from(node.number())),
        None => ("address", Value::from_display(&connection.remote_addr)),
    };
    let mut pairs = vec![
        ("term", term.0.into()),
        ("role", role.into()),
        remote_field,
        ("kind", summary.kind.into()),
    ];
    pairs.extend(summary.fields.iter().map(|(name, field)| (*name, to_log_value(field))));
    // The `log` macros accept only a fixed list of key-value pairs.
    event.definition().logger().log(
        &Record::builder().target(target).level(Level::Trace).key_values(&pairs.as_slice()).build(),
    );
}

fn to_log_value(field: &SummaryValue) -> Value<'_> {
    match field {
        SummaryValue::Number(number) => Value::from(*number),
        SummaryValue::Flag(flag) => Value::from(*flag),
        SummaryValue::Text(text) => Value::from(text.as_str()),
    }
}
