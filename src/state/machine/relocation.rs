//! Moves blocks of memory so that the allocator can free its sparsely used pages.
//!
//! mimalloc divides memory into *heap pages*, each with blocks of one size. It can't use a heap page
//! for another size, or return it to the OS, while one block in it is live. It allocates from one
//! heap page until that is full.
//!
//! A pass therefore copies every block, except those in its *targets*: the heap pages that have
//! received a copy. Afterwards the targets are full, and all other heap pages are empty. If it also
//! moved the blocks of the targets, it would leave as many gaps as it fills.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::{ptr, sync};

use triomphe::{Arc, ThinArc};

use super::key::Key;

/// The largest block in each kind of mimalloc's heap pages, and the size of those, to which they
/// are normally aligned. A larger block has a heap page of its own, so it never has to move.
const HEAP_PAGE_KINDS: [(usize, usize); 3] =
    [(10 << 10, 64 << 10), (80 << 10, 512 << 10), (512 << 10, 4 << 20)];

/// Looking at a block, or replacing it, takes about as long as copying this many bytes.
const BLOCK_COST_BYTES: usize = 256;

/// The reference counts or the length at the start of a shared block.
const HEADER_BYTES: usize = 2 * size_of::<usize>();

/// A pointer to a block of memory.
pub(crate) trait Block {
    /// An address in the block, and the block's size. `None` if nothing is allocated.
    fn location(&self) -> Option<(usize, usize)>;

    /// Copies the block, but shares the blocks to which it points.
    fn copy(&self) -> Self;
}

/// The targets of a pass, and the budget of its current step.
#[derive(Debug, Default)]
pub(crate) struct Relocator {
    targets: BTreeSet<usize>,
    remaining_bytes: usize,
    has_finished_item: bool,
}

impl Relocator {
    /// Starts a step that takes about as long as copying `max_bytes`.
    pub(crate) const fn start_step(&mut self, max_bytes: usize) {
        self.remaining_bytes = max_bytes;
        self.has_finished_item = false;
    }

    /// Records that the next step needn't return to the current item.
    pub(crate) const fn finish_item(&mut self) {
        self.has_finished_item = true;
        self.charge(BLOCK_COST_BYTES);
    }

    /// Breaks if the step is over. Each step finishes an item, so that every pass ends.
    pub(crate) const fn check_budget(&self) -> ControlFlow<()> {
        if self.has_finished_item && self.remaining_bytes == 0 {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Counts work that takes as long as copying `bytes`.
    pub(crate) const fn charge(&mut self, bytes: usize) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
    }

    /// Replaces the block with a copy, unless it can stay. Returns whether it has moved.
    pub(crate) fn relocate(&mut self, block: &mut impl Block) -> bool {
        let Some((heap_page, bytes)) = locate(block) else { return false };
        self.charge(BLOCK_COST_BYTES);
        if self.targets.contains(&heap_page) {
            return false;
        }
        *block = block.copy();
        self.targets.extend(locate(block).map(|(heap_page, _)| heap_page));
        self.charge(BLOCK_COST_BYTES + bytes);
        true
    }
}

/// The address of the heap page that a block shares with others, and the size of the block.
fn locate(block: &impl Block) -> Option<(usize, usize)> {
    let (address, bytes) = block.location()?;
    let (_, page_bytes) = HEAP_PAGE_KINDS.iter().find(|(max_bytes, _)| bytes <= *max_bytes)?;
    Some((address & !(page_bytes - 1), bytes))
}

/// The [location](Block::location) of a reference-counted block with these contents.
fn shared_location<T: ?Sized>(contents: &T) -> Option<(usize, usize)> {
    Some((ptr::from_ref(contents).addr(), HEADER_BYTES + size_of_val(contents)))
}

impl Block for Key {
    fn location(&self) -> Option<(usize, usize)> {
        let Key::Heap(bytes) = self else { return None };
        shared_location(&**bytes)
    }

    fn copy(&self) -> Key {
        Key::new(self.as_bytes())
    }
}

impl Block for ThinArc<(), u8> {
    fn location(&self) -> Option<(usize, usize)> {
        shared_location(&self.slice)
    }

    fn copy(&self) -> Self {
        ThinArc::from_header_and_slice((), &self.slice)
    }
}

impl<T: Clone> Block for Arc<T> {
    fn location(&self) -> Option<(usize, usize)> {
        shared_location(&**self)
    }

    fn copy(&self) -> Self {
        Arc::new(T::clone(self))
    }
}

impl<T: Clone> Block for sync::Arc<T> {
    fn location(&self) -> Option<(usize, usize)> {
        shared_location(&**self)
    }

    fn copy(&self) -> Self {
        sync::Arc::new(T::clone(self))
    }
}

impl Block for sync::Arc<str> {
    fn location(&self) -> Option<(usize, usize)> {
        shared_location(&**self)
    }

    fn copy(&self) -> Self {
        sync::Arc::from(&**self)
    }
}

impl<T: Clone> Block for VecDeque<T> {
    fn location(&self) -> Option<(usize, usize)> {
        Some((ptr::from_ref(self.front()?).addr(), self.capacity() * size_of::<T>()))
    }

    fn copy(&self) -> Self {
        self.clone()
    }
}

impl<T: Clone> Block for Vec<T> {
    fn location(&self) -> Option<(usize, usize)> {
        (self.capacity() > 0).then(|| (self.as_ptr().addr(), self.capacity() * size_of::<T>()))
    }

    fn copy(&self) -> Self {
        self.clone()
    }
}
