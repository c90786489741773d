//! What the change of a [stored field](super::layout) of a stream means.

use super::codec::Reader;
use super::layout::{Pending, Progress, StreamEntry, id_in_field, tag};
use crate::redis::FieldChange;

pub(in crate::redis) fn set(field: &[u8], value: &[u8]) -> Option<FieldChange> {
    let (tag, rest) = field.split_first()?;
    let id = id_in_field(field);
    let id_text = id.text();
    Some(match *tag {
        tag::ENTRY => {
            let mut words = vec![id_text.as_bytes()];
            words.extend(StreamEntry { id, body: value }.words());
            FieldChange::command("XADD", &words)
        }
        tag::GROUP => {
            let delivered = Progress::decode(value).last_delivered_id.text();
            FieldChange::command("XGROUP SETID", &[rest, delivered.as_bytes()])
        }
        tag::PENDING => {
            let group = Reader::new(rest).counted();
            let consumer = Pending::decode(value).consumer;
            FieldChange::command("XCLAIM", &[group, consumer, id_text.as_bytes()])
        }
        tag::HEAD | tag::CONSUMER | tag::PENDING_BY_CONSUMER => FieldChange::Bookkeeping,
        _ => return None,
    })
}

pub(in crate::redis) fn removed(first: &[u8], last: &[u8]) -> Option<FieldChange> {
    let (tag, rest) = first.split_first()?;
    let [first_id, last_id] = [first, last].map(|field| id_in_field(field).text().into_bytes());
    let mut reader = Reader::new(rest);
    let group = reader.counted();
    Some(match *tag {
        tag::ENTRY => FieldChange::range("XDEL", &first_id, &last_id),
        tag::GROUP => FieldChange::command("XGROUP DESTROY", &[rest]),
        tag::CONSUMER if first == last => {
            FieldChange::command("XGROUP DELCONSUMER", &[group, reader.rest()])
        }
        tag::PENDING if first == last => FieldChange::command("XACK", &[group, &first_id]),
        // Ranges of these are removed with their group.
        tag::CONSUMER | tag::PENDING | tag::PENDING_BY_CONSUMER => FieldChange::Bookkeeping,
        _ => return None,
    })
}
