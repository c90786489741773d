//! Bulk-loads the store's pages from keys that arrive in ascending order. A page packs adjacent
//! keys and their records into one allocation; `page.rs` describes the layout.

use std::mem;

use super::{Page, fits_one_page, header_len};
use crate::kv::records::RecordRef;
use crate::kv::records::record::EncodedRecord;
use crate::kv::value::Value;

#[derive(Clone, Debug, Default)]
pub(in crate::kv::records) struct PageBuilder {
    keys: CellBuffer,
    records: CellBuffer,
    /// The values that aren't stored inline, indexed by position, up to the last key that has one.
    external_values: Vec<Value>,
    /// Scratch space for assembling a page.
    scratch: Vec<u8>,
}

/// The concatenated keys, or the concatenated records, of the page being built.
#[derive(Clone, Debug, Default)]
struct CellBuffer {
    bytes: Vec<u8>,
    end_offsets: Vec<usize>,
}

impl CellBuffer {
    fn push(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.end_offsets.push(self.bytes.len());
    }
}

impl PageBuilder {
    /// Adds a key. If it doesn't fit in the current page, starts a new page and returns the full
    /// one.
    pub(in crate::kv::records) fn push(
        &mut self,
        key: &[u8],
        record: RecordRef<'_>,
    ) -> Option<Page> {
        let encoded = EncodedRecord::new(record);
        let key_count = self.keys.end_offsets.len() + 1;
        let cell_bytes =
            self.keys.bytes.len() + self.records.bytes.len() + key.len() + encoded.len();
        let has_external = encoded.external.is_some() || !self.external_values.is_empty();
        let fits = fits_one_page(key_count, header_len(key_count) + cell_bytes, has_external);
        let full_page = (!fits).then(|| self.finish());

        if let Some(value) = encoded.external {
            self.external_values.resize(self.keys.end_offsets.len(), Value::Empty);
            self.external_values.push(value.to_owned());
        }
        self.keys.push(&[key]);
        self.records.push(&[encoded.header(), encoded.inline]);
        full_page
    }

    /// Returns a page with the keys added so far, and resets the builder.
    pub(in crate::kv::records) fn finish(&mut self) -> Page {
        let PageBuilder { keys, records, external_values, scratch } = self;
        let key_count = keys.end_offsets.len();
        if !external_values.is_empty() {
            external_values.resize(key_count, Value::Empty);
        }
        scratch.clear();
        scratch.push(key_count as u8);
        let mut start = header_len(key_count);
        for cells in [&mut *keys, &mut *records] {
            scratch.extend(
                cells.end_offsets.drain(..).flat_map(|end| ((start + end) as u16).to_le_bytes()),
            );
            start += cells.bytes.len();
        }
        scratch.append(&mut keys.bytes);
        scratch.append(&mut records.bytes);
        Page::from_bytes(scratch, mem::take(external_values))
    }
}
