//! Fills pages with keys that arrive in order.

use std::mem;

use super::{Page, fits_one_page, head_bytes};
use crate::kv::records::RecordRef;
use crate::kv::records::record::EncodedRecord;
use crate::kv::value::Value;

#[derive(Clone, Debug, Default)]
pub(in crate::kv::records) struct PageBuilder {
    keys: Column,
    records: Column,
    /// The values outside, up to the last key that has one.
    outside: Vec<Value>,
    /// Where a page is put together.
    buffer: Vec<u8>,
}

/// The cells of the keys, or those of the records.
#[derive(Clone, Debug, Default)]
struct Column {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Column {
    fn push(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.ends.push(self.bytes.len());
    }
}

impl PageBuilder {
    /// Adds a key. If it has to begin a new page, returns the one that is full.
    pub(in crate::kv::records) fn push(
        &mut self,
        key: &[u8],
        record: RecordRef<'_>,
    ) -> Option<Page> {
        let encoded = EncodedRecord::new(record);
        let len = self.keys.ends.len() + 1;
        let cell_bytes =
            self.keys.bytes.len() + self.records.bytes.len() + key.len() + encoded.len();
        let has_outside = encoded.outside.is_some() || !self.outside.is_empty();
        let fits = fits_one_page(len, head_bytes(len) + cell_bytes, has_outside);
        let full_page = (!fits).then(|| self.finish());

        if let Some(value) = encoded.outside {
            self.outside.resize(self.keys.ends.len(), Value::Empty);
            self.outside.push(value.to_owned());
        }
        self.keys.push(&[key]);
        self.records.push(&[encoded.head(), encoded.inline]);
        full_page
    }

    /// Returns the page with the keys so far, and begins an empty one.
    pub(in crate::kv::records) fn finish(&mut self) -> Page {
        let PageBuilder { keys, records, outside, buffer } = self;
        let len = keys.ends.len();
        if !outside.is_empty() {
            outside.resize(len, Value::Empty);
        }
        buffer.clear();
        buffer.push(len as u8);
        let mut start = head_bytes(len);
        for column in [&mut *keys, &mut *records] {
            buffer
                .extend(column.ends.drain(..).flat_map(|end| ((start + end) as u16).to_le_bytes()));
            start += column.bytes.len();
        }
        buffer.append(&mut keys.bytes);
        buffer.append(&mut records.bytes);
        Page::of_bytes(buffer, mem::take(outside))
    }
}
