//! What the driver has asked of the core.

use raft_consensus::RequestToken;

/// The number of every transfer and membership change that the node itself asks for.
pub(crate) const INTERNAL_REQUEST_ID: u64 = 0;

/// The number of a transfer to the preferred leader. Those of clients never get so high.
pub(crate) const PREFERRED_TRANSFER_ID: u64 = u64::MAX >> 2;

/// What a token of the core stands for. The two lowest bits are the kind, the others the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenKind {
    Proposal(u64),
    /// A group of reads.
    Read(u64),
    /// A leadership transfer.
    Transfer(u64),
    /// A membership change.
    MembershipChange(u64),
}

impl TokenKind {
    pub(crate) const fn to_token(self) -> RequestToken {
        RequestToken(match self {
            TokenKind::Proposal(id) => id << 2,
            TokenKind::Read(id) => id << 2 | 1,
            TokenKind::Transfer(id) => id << 2 | 2,
            TokenKind::MembershipChange(id) => id << 2 | 3,
        })
    }

    /// The number of a token that must be of this kind.
    pub(crate) fn expect_id(token: RequestToken, kind: fn(u64) -> TokenKind) -> u64 {
        let id = token.0 >> 2;
        assert_eq!(TokenKind::from_token(token), kind(id), "the core answers what it was asked");
        id
    }

    pub(crate) const fn from_token(token: RequestToken) -> TokenKind {
        let id = token.0 >> 2;
        match token.0 & 3 {
            0 => TokenKind::Proposal(id),
            1 => TokenKind::Read(id),
            2 => TokenKind::Transfer(id),
            _ => TokenKind::MembershipChange(id),
        }
    }
}
