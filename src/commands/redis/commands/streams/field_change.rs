//! Translates changes to a stream's [stored fields](super::layout) back into Redis commands, for
//! displaying log entries.

use super::codec::FieldReader;
use super::layout::{GroupProgress, PendingEntry, StreamEntry, id_from_field, tag};
use crate::redis::FieldChange;

/// Describes the write of one field. Returns `None` if the field's tag is unknown.
pub(in crate::redis) fn describe_set_field(field: &[u8], value: &[u8]) -> Option<FieldChange> {
    let (tag, rest) = field.split_first()?;
    let id = id_from_field(field);
    let id_text = id.to_string();
    Some(match *tag {
        tag::ENTRY => {
            let mut args = vec![id_text.as_bytes()];
            args.extend(StreamEntry { id, body: value }.names_and_values());
            FieldChange::command("XADD", &args)
        }
        tag::GROUP => {
            let last_delivered_id = GroupProgress::decode(value).last_delivered_id.to_string();
            FieldChange::command("XGROUP SETID", &[rest, last_delivered_id.as_bytes()])
        }
        tag::PENDING => {
            let group = FieldReader::new(rest).read_length_prefixed();
            let consumer = PendingEntry::decode(value).consumer;
            FieldChange::command("XCLAIM", &[group, consumer, id_text.as_bytes()])
        }
        tag::META | tag::CONSUMER | tag::PENDING_BY_CONSUMER => FieldChange::Bookkeeping,
        _ => return None,
    })
}

/// Describes the removal of the fields `first..=last`.
pub(in crate::redis) fn describe_removal(first: &[u8], last: &[u8]) -> Option<FieldChange> {
    let (tag, rest) = first.split_first()?;
    let [first_id, last_id] =
        [first, last].map(|field| id_from_field(field).to_string().into_bytes());
    let mut reader = FieldReader::new(rest);
    let group = reader.read_length_prefixed();
    Some(match *tag {
        tag::ENTRY => FieldChange::range("XDEL", &first_id, &last_id),
        tag::GROUP => FieldChange::command("XGROUP DESTROY", &[rest]),
        tag::CONSUMER if first == last => {
            FieldChange::command("XGROUP DELCONSUMER", &[group, reader.remaining()])
        }
        tag::PENDING if first == last => FieldChange::command("XACK", &[group, &first_id]),
        // Ranges of these fields are removed along with their group.
        tag::CONSUMER | tag::PENDING | tag::PENDING_BY_CONSUMER => FieldChange::Bookkeeping,
        _ => return None,
    })
}
