//! [Relocates](crate::machine::relocation) the pages and their values.

use std::mem;
use std::ops::{Bound, ControlFlow};

use super::RecordMap;
use crate::machine::key::Key;
use crate::machine::relocation::Relocator;
use crate::machine::tree::TreeCursor;

/// Where a pass continues in a [`RecordMap`].
#[derive(Debug, Default)]
pub(in crate::kv) struct RecordCursor {
    page: TreeCursor<Key>,
    /// The last key at whose value a step has stopped. The values before it are finished.
    key: Vec<u8>,
    /// Where to continue in that value, if it is a large map.
    field: Vec<u8>,
}

impl RecordMap {
    /// Breaks when the step is over.
    pub(in crate::kv) fn relocate(
        &mut self,
        cursor: &mut RecordCursor,
        relocator: &mut Relocator,
    ) -> ControlFlow<()> {
        self.pages.relocate(&mut cursor.page, relocator, |lower_bound, page, relocator| {
            relocator.relocate(lower_bound);
            relocator.relocate(page);
            let first = page.rank(&cursor.key);
            let resumes = first < page.len() && page.key(first) == cursor.key;
            let mut from_field = if resumes { &cursor.field[..] } else { &[] };
            let flow = page.update_external(|values| {
                relocator.relocate(values);
                values.iter_mut().enumerate().skip(first).try_for_each(|(position, value)| {
                    let flow = value.relocate(mem::take(&mut from_field), relocator);
                    flow.map_break(|field| (position, field))
                })
            });
            flow.unwrap_or(ControlFlow::Continue(())).map_break(|(position, field)| {
                cursor.key = page.key(position).to_vec();
                cursor.field = field;
            })
        })
    }

    /// Takes one step that starts after a key. Returns the last key that it has reached.
    pub(in crate::kv) fn relocate_after(
        &mut self,
        after: &[u8],
        max_bytes: usize,
    ) -> Option<&[u8]> {
        let first = self.iter_from(Bound::Excluded(after)).next()?.0.to_vec();
        let page = TreeCursor::At(Key::new(&first));
        let mut cursor = RecordCursor { page, key: first.clone(), field: Vec::new() };
        let mut relocator = Relocator::default();
        relocator.start_step(max_bytes);
        _ = self.relocate(&mut cursor, &mut relocator);
        let end_rank = match &cursor.page {
            TreeCursor::At(bound) => self.rank(bound.as_bytes().max(&cursor.key)),
            _ => self.len(),
        };
        self.nth(end_rank.saturating_sub(1).max(self.rank(&first)))
    }
}
