//! The trace: an event for each message that the node sends or receives.
//!
//! It decodes the messages a second time. So it shows what is really on the wire, and costs only a comparison
//! of log levels while it is off.

use std::io::{Read, Write};

use log::kv::Value;
use log::{Level, Record, log_enabled};
use raft_model::log_target::WIRE;
use raft_wire::{Capture, Describe, Field, Frame, Summary, WireError};

use crate::connections::connection::Connection;
use crate::monitoring::journal::Journal;

const SENT: &str = "sent";
const RECEIVED: &str = "received";

#[inline]
fn is_on() -> bool {
    log_enabled!(target: WIRE, Level::Trace)
}

/// Takes the next frame that has arrived on a connection, and traces it.
#[inline(always)]
pub(crate) fn next_frame<S: Read + Write>(
    connection: &mut Connection<S>,
    journal: &Journal,
    describe: Describe,
) -> Result<Option<Frame>, WireError> {
    let frame = connection.reader.frame()?;
    if let Some(frame) = &frame
        && is_on()
    {
        write(journal, RECEIVED, connection, &Summary::of_frame(frame, describe)?);
    }
    Ok(frame)
}

/// Traces the hello or answer that has arrived.
pub(crate) fn trace_handshake<S: Read + Write>(
    journal: &Journal,
    connection: &Connection<S>,
    summary: impl FnOnce() -> Summary,
) {
    if is_on() {
        write(journal, RECEIVED, connection, &summary());
    }
}

/// Traces messages that are about to be queued. If there are `entries`, they complete the last one.
#[inline]
pub(crate) fn trace_sent<S: Read + Write>(
    journal: &Journal,
    connection: &Connection<S>,
    describe: Describe,
    messages: &[u8],
    entries: &[u8],
) {
    if is_on()
        && let Ok(mut capture) = Capture::open(messages.chain(entries), describe)
    {
        while let Ok(Some((_, summary))) = capture.next_message() {
            write(journal, SENT, connection, &summary);
        }
    }
}

#[cold]
fn write<S: Read + Write>(
    journal: &Journal,
    event: &str,
    connection: &Connection<S>,
    summary: &Summary,
) {
    let (role, term) = journal.role_and_term();
    let other_side = match connection.node() {
        Some(node) => ("peer", Value::from(node.number())),
        None => ("address", Value::from_display(&connection.remote)),
    };
    let mut pairs = vec![
        ("term", term.0.into()),
        ("role", role.into()),
        other_side,
        ("kind", summary.kind.into()),
    ];
    pairs.extend(summary.fields.iter().map(|(name, field)| (*name, value_of(field))));
    // The macros of `log` take only a fixed list of pairs.
    log::logger().log(
        &Record::builder()
            .target(WIRE)
            .level(Level::Trace)
            .args(format_args!("{event}"))
            .key_values(&pairs.as_slice())
            .build(),
    );
}

fn value_of(field: &Field) -> Value<'_> {
    match field {
        Field::Number(number) => Value::from(*number),
        Field::Flag(flag) => Value::from(*flag),
        Field::Text(text) => Value::from(text.as_str()),
    }
}
