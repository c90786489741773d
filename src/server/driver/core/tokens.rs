//! What the driver has asked of the core.

use raft_consensus::Token;

/// The number of every transfer and membership change that the node itself asks for.
pub(crate) const OWN: u64 = 0;

/// The number of a transfer to the preferred leader. Those of clients never get so high.
pub(crate) const PREFERRED: u64 = u64::MAX >> 2;

/// What a token of the core stands for. The two lowest bits are the kind, the others the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenKind {
    Proposal(u64),
    /// A group of reads.
    Read(u64),
    /// A leadership transfer.
    Transfer(u64),
    /// A membership change.
    Change(u64),
}

impl TokenKind {
    pub(crate) const fn token(self) -> Token {
        Token(match self {
            TokenKind::Proposal(number) => number << 2,
            TokenKind::Read(number) => number << 2 | 1,
            TokenKind::Transfer(number) => number << 2 | 2,
            TokenKind::Change(number) => number << 2 | 3,
        })
    }

    /// The number of a token that must be of this kind.
    pub(crate) fn number(token: Token, kind: fn(u64) -> TokenKind) -> u64 {
        let number = token.0 >> 2;
        assert_eq!(TokenKind::of(token), kind(number), "the core answers what it was asked");
        number
    }

    pub(crate) const fn of(token: Token) -> TokenKind {
        let number = token.0 >> 2;
        match token.0 & 3 {
            0 => TokenKind::Proposal(number),
            1 => TokenKind::Read(number),
            2 => TokenKind::Transfer(number),
            _ => TokenKind::Change(number),
        }
    }
}
