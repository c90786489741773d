//! Reads a node's log page by page, while the node may compact or overwrite it.

use std::thread;

use raft_model::{Batch, Index, LogId};

use super::connection::{NodeConnection, RETRY_DELAY};
use crate::codes::ErrorCode;
use crate::error::CliError;

pub(in crate::commands::log) enum Page {
    Entries(Batch),
    /// The node removed these entries before they could be read.
    Compacted {
        first: Index,
        last: Index,
    },
}

impl Page {
    pub(in crate::commands::log) fn last_index(&self) -> Index {
        match self {
            Page::Entries(batch) => batch.last().index,
            Page::Compacted { last, .. } => *last,
        }
    }
}

/// A position in the version of the log that ends with `end`.
pub(super) struct PageCursor {
    /// The index before the next page, and its id if known.
    position: Index,
    prev: Option<LogId>,
    end: LogId,
}

impl PageCursor {
    pub(super) const fn new(first: Index, end: LogId) -> PageCursor {
        PageCursor { position: first.previous(), prev: None, end }
    }

    /// Returns `None` at the end.
    pub(super) fn next_page(
        &mut self,
        node: &mut NodeConnection,
    ) -> Result<Option<Page>, CliError> {
        if self.position >= self.end.index {
            return Ok(None);
        }
        let deadline = node.deadline();
        let mut has_failed = false;
        while self.position >= node.base.index {
            let prev = if self.prev.is_some() { self.prev } else { node.find_id(self.position)? };
            let page = prev.map(|prev| node.page(prev, self.end)).transpose()?;
            match page.filter(|page| page.behind.is_some()) {
                Some(page) if !page.entries.is_empty() => {
                    return self.accept(Batch::parse(page.entries).ok(), node).map(Some);
                }
                // The entries aren't on the node's disk: not yet, or no longer.
                Some(_) => {
                    node.check_deadline(deadline)?;
                    thread::sleep(RETRY_DELAY);
                }
                None => match node.contains(self.end)? {
                    _ if self.position < node.base.index => {}
                    false => return Err(log_changed_error(node)),
                    // A node that fails to read entries replies as if it didn't have them.
                    true if has_failed => return Err(self.unreadable_error(node)),
                    true => has_failed = true,
                },
            }
        }
        let (first, last) = (self.position.next(), node.base.index.min(self.end.index));
        (self.position, self.prev) = (last, None);
        Ok(Some(Page::Compacted { first, last }))
    }

    fn accept(&mut self, batch: Option<Batch>, node: &NodeConnection) -> Result<Page, CliError> {
        let is_requested = |batch: &Batch| {
            batch.first().index == self.position.next() && batch.last().index <= self.end.index
        };
        let batch = batch.filter(is_requested).ok_or_else(|| {
            let message = format!("{} sent invalid entries after {}", node.name(), self.position);
            CliError::new(ErrorCode::Corrupt, message)
                .hint("raft-ctl and the node may have different versions")
        })?;
        (self.position, self.prev) = (batch.last().index, Some(batch.last()));
        Ok(Page::Entries(batch))
    }

    fn unreadable_error(&self, node: &NodeConnection) -> CliError {
        let message = format!("{} can't read its log after entry {}", node.name(), self.position);
        CliError::new(ErrorCode::Corrupt, message).hint(
            "on its host, `raft-ctl log verify` finds the damage, and `log dump` reads past it",
        )
    }
}

pub(super) fn log_changed_error(node: &NodeConnection) -> CliError {
    let message = format!("{} replaced its last entries while they were being read", node.name());
    CliError::new(ErrorCode::LogChanged, message).hint("run the command again")
}
