//! What the driver has asked of the core.

use crate::raft::Token;

/// The number of every transfer and membership change that the node itself asks for.
pub(crate) const OWN: u64 = 0;

/// The number of a transfer to the preferred leader. Those of clients never get so high.
pub(crate) const PREFERRED: u64 = u64::MAX >> 2;

/// What a token of the core stands for. The two lowest bits are the kind, the others the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asked {
    Proposal(u64),
    /// A group of reads.
    Read(u64),
    /// A leadership transfer.
    Transfer(u64),
    /// A membership change.
    Change(u64),
}

impl Asked {
    pub(crate) const fn token(self) -> Token {
        Token(match self {
            Asked::Proposal(number) => number << 2,
            Asked::Read(number) => number << 2 | 1,
            Asked::Transfer(number) => number << 2 | 2,
            Asked::Change(number) => number << 2 | 3,
        })
    }

    /// The number of a token that must be of this kind.
    pub(crate) fn number(token: Token, kind: fn(u64) -> Asked) -> u64 {
        let number = token.0 >> 2;
        assert_eq!(Asked::of(token), kind(number), "the core answers what it was asked");
        number
    }

    pub(crate) const fn of(token: Token) -> Asked {
        let number = token.0 >> 2;
        match token.0 & 3 {
            0 => Asked::Proposal(number),
            1 => Asked::Read(number),
            2 => Asked::Transfer(number),
            _ => Asked::Change(number),
        }
    }
}
