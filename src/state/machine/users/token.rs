//! Authentication tokens, with which a client proves its identity.

use std::fmt;

use sha2::{Digest, Sha256};

/// The SHA-256 of a token. The cluster keeps only this, so nobody can read a token from a log, a
/// snapshot or a backup. That is safe because tokens are 256 random bits, not passwords.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenHash(pub(crate) [u8; TokenHash::BYTES]);

impl TokenHash {
    pub(crate) const BYTES: usize = 32;

    /// Hashes a token, given as its text without a line break.
    ///
    /// ```
    /// # mod raft_node { pub use raft_state::kv; }
    /// use raft_node::kv::TokenHash;
    /// assert_eq!(TokenHash::from_token(b"abc").id(), "ba7816bf");
    /// ```
    #[must_use]
    pub fn from_token(token: &[u8]) -> TokenHash {
        TokenHash(Sha256::digest(token).into())
    }

    /// Identifies the token in listings: the first 8 hexadecimal digits of the hash.
    #[must_use]
    pub fn id(&self) -> String {
        let [a, b, c, d, ..] = self.0;
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenHash({})", self.id())
    }
}
