//! Encodes the tokens that match the Raft core's responses to the driver's requests.

use raft_consensus::RequestToken;

/// The id of every leadership transfer and membership change that the node itself requests.
pub(crate) const INTERNAL_REQUEST_ID: u64 = 0;

/// The id of a transfer to the preferred leader. The ids of client transfers never get this high.
pub(crate) const PREFERRED_TRANSFER_ID: u64 = u64::MAX >> 2;

/// A decoded request token. The two lowest bits of a token hold the kind, and the remaining bits
/// hold the id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenKind {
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
            TokenKind::Read(id) => id << 2 | 1,
            TokenKind::Transfer(id) => id << 2 | 2,
            TokenKind::MembershipChange(id) => id << 2 | 3,
        })
    }

    /// Returns the id in `token`. Panics if the token isn't of the given kind.
    pub(crate) fn expect_id(token: RequestToken, kind: fn(u64) -> TokenKind) -> u64 {
        let id = token.0 >> 2;
        assert_eq!(TokenKind::from_token(token), kind(id), "the token kind must match the request");
        id
    }

    pub(crate) const fn from_token(token: RequestToken) -> TokenKind {
        let id = token.0 >> 2;
        match token.0 & 3 {
            1 => TokenKind::Read(id),
            2 => TokenKind::Transfer(id),
            _ => TokenKind::MembershipChange(id),
        }
    }
}
