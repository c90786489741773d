//! What a feed asks the leader for: all keys that begin with the same byte as a watched one. That
//! rarely changes, and keeps most changes of other programs away from the gate.

use bytes::Bytes;
use raft_node::etcd::{Poll, Span};

use super::index::Keys;

/// The place after those of the first bytes.
const PREV_KV: usize = 256;

pub(super) struct Cover {
    /// How many watches need each first byte, and previous values.
    needed: [u32; PREV_KV + 1],
    /// What the last poll has asked for.
    asked: [bool; PREV_KV + 1],
    /// Whether a watch has since needed more than that.
    has_grown: bool,
}

impl Default for Cover {
    fn default() -> Cover {
        Cover { needed: [0; _], asked: [false; _], has_grown: false }
    }
}

impl Cover {
    pub(super) fn add(&mut self, keys: &Keys, prev_kv: bool) {
        for place in places(keys, prev_kv) {
            self.needed[place] += 1;
            self.has_grown |= !self.asked[place];
        }
    }

    pub(super) fn remove(&mut self, keys: &Keys, prev_kv: bool) {
        places(keys, prev_kv).for_each(|place| self.needed[place] -= 1);
    }

    /// Whether the answer to the last poll may lack something that a watch needs.
    pub(super) fn has_grown(&self) -> bool {
        self.has_grown
    }

    pub(super) fn poll(&mut self, from: u64) -> Poll {
        // It shrinks only after a useful poll. Watches that come and go could otherwise spoil them all.
        let keeps = std::mem::take(&mut self.has_grown);
        for (asked, needed) in self.asked.iter_mut().zip(self.needed) {
            *asked = needed > 0 || *asked && keeps;
        }
        let bytes: Vec<u8> = (0..=u8::MAX).filter(|byte| self.asked[usize::from(*byte)]).collect();
        let span = |run: &[u8]| Span {
            key: Bytes::copy_from_slice(&run[..1]),
            // An end of 0 means that there is none.
            range_end: Bytes::copy_from_slice(&[run[run.len() - 1].wrapping_add(1)]),
        };
        let spans = bytes.chunk_by(|one, next| one + 1 == *next).map(span).collect();
        Poll { from, spans, prev_kv: self.asked[PREV_KV], is_in_step: true }
    }
}

fn places(keys: &Keys, prev_kv: bool) -> impl Iterator<Item = usize> {
    keys.first_bytes().map(usize::from).chain(prev_kv.then_some(PREV_KV))
}
