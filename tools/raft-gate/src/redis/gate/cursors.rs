//! The cursors of `SCAN`. Those of the nodes spell out a key, and many clients expect a small number.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_node::redis::{Mistake, Reply, integer};

/// How many scans can be continued. The oldest ones are forgotten.
const MAX_CURSORS: usize = 4096;

/// Where scans continue.
#[derive(Debug)]
pub(super) struct Cursors {
    /// The nodes' cursor for each page, and the number of the page before it.
    pages: BTreeMap<i64, (Bytes, i64)>,
    last: i64,
}

impl Default for Cursors {
    /// The numbers begin at random, so that a cursor of another gate, or from before a restart, is refused
    /// and doesn't continue another client's scan. They stay below 2^53, which JavaScript holds exactly.
    /// None begins with the digit 1, as those of the nodes do.
    fn default() -> Cursors {
        let quadrillion = 10_i64.pow(15);
        Cursors {
            pages: BTreeMap::new(),
            last: rand::random_range(2 * quadrillion..8 * quadrillion),
        }
    }
}

impl Cursors {
    /// Replaces a client's cursor by that of the nodes. Returns the number of its page, or 0. Transactions
    /// and scripts show clients the nodes' cursors, which stay as they are.
    pub(super) fn lengthen(&self, cursor: &mut Bytes) -> Result<i64, Mistake> {
        let Some(page) = integer(cursor).filter(|page| *page > 0 && cursor[0] != b'1') else {
            return Ok(0);
        };
        let known = self.pages.get(&page);
        *cursor = known.ok_or(Mistake::Other("invalid cursor; begin again with 0"))?.0.clone();
        Ok(page)
    }

    /// Replaces the nodes' cursor in the reply for this page. A client can ask for a page again, but once it
    /// has the next one, it needs none before.
    pub(super) fn shorten(&mut self, reply: &mut Reply, page: i64) {
        let Reply::Array(parts) = reply else { return };
        let Some(Reply::Bulk(cursor)) = parts.first_mut() else { return };
        if *cursor == "0" {
            return;
        }
        if let Some(&(_, before)) = self.pages.get(&page) {
            self.pages.remove(&before);
        }
        self.last += 1;
        self.pages.insert(self.last, (Bytes::copy_from_slice(cursor), page));
        if self.pages.len() > MAX_CURSORS {
            self.pages.pop_first();
        }
        *cursor = self.last.to_string().into();
    }
}
