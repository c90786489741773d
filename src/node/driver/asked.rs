//! What the driver has asked of the core.

use std::collections::BTreeMap;

use super::proposals::Waiter;
use crate::raft::Token;

/// The number of every transfer and membership change that the node itself asks for.
pub(super) const OWN: u64 = 0;

/// The number of a transfer to the preferred leader. Those of clients never get so high.
pub(super) const PREFERRED: u64 = u64::MAX >> 2;

/// What a token of the core stands for. The two lowest bits are the kind, the others the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Asked {
    Proposal(u64),
    /// A group of reads.
    Read(u64),
    /// A leadership transfer.
    Transfer(u64),
    /// A membership change.
    Change(u64),
}

impl Asked {
    pub(super) const fn token(self) -> Token {
        Token(match self {
            Asked::Proposal(number) => number << 2,
            Asked::Read(number) => number << 2 | 1,
            Asked::Transfer(number) => number << 2 | 2,
            Asked::Change(number) => number << 2 | 3,
        })
    }

    pub(super) const fn of(token: Token) -> Asked {
        let number = token.0 >> 2;
        match token.0 & 3 {
            0 => Asked::Proposal(number),
            1 => Asked::Read(number),
            2 => Asked::Transfer(number),
            _ => Asked::Change(number),
        }
    }
}

/// The clients whose transfers, or whose membership changes, the core hasn't answered yet.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_number: BTreeMap<u64, Waiter>,
    last: u64,
}

impl Waiters {
    /// Returns the number for the client's request, which is never [`OWN`].
    pub(super) fn ask(&mut self, waiter: Waiter) -> u64 {
        self.last += 1;
        self.by_number.insert(self.last, waiter);
        self.last
    }

    pub(super) fn answered(&mut self, number: u64) -> Option<Waiter> {
        self.by_number.remove(&number)
    }
}
