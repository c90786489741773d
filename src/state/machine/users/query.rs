//! The identity query, which returns the client's authenticated user and the owners of given
//! tokens.

use raft_model::names::{MAX_NAME_BYTES, is_valid_name};
use raft_model::{ByteReader, DecodeError, PutBytes};

use super::change::read_token_hash;
use super::permissions::Permissions;
use super::token::TokenHash;
use crate::machine::fields::{MAX_KEYS, reader_after_tag};

/// The first bytes of the query and of its response.
const QUERY_TAG: u8 = 15;
const RESPONSE_TAG: u8 = 47;

/// Queries the client's authenticated user, and the owners of some tokens. Any client may send it,
/// since only the holder of a token knows its hash.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserQuery {
    /// The hashes of the tokens, at most [`MAX_KEYS`].
    pub tokens: Vec<TokenHash>,
}

/// The response to a [`UserQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct UserQueryResponse {
    /// Whether permissions are enabled. Otherwise every client may do everything.
    pub is_enabled: bool,
    /// The user that the client has authenticated as, if any.
    pub client: Option<String>,
    /// The owner of each token, in query order. `None` for an unknown token.
    pub owners: Vec<Option<String>>,
}

impl UserQuery {
    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(QUERY_TAG);
        out.put_u32_le(self.tokens.len() as u32);
        self.tokens.iter().for_each(|token| out.put_slice(&token.0));
    }

    /// Decodes the output of [`UserQuery::encode`]. Rejects trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<UserQuery, DecodeError> {
        let mut reader = reader_after_tag(QUERY_TAG, "query", bytes)?;
        let count = reader.count("tokens", MAX_KEYS, TokenHash::BYTES)?;
        let mut tokens = Vec::with_capacity(count);
        for _ in 0..count {
            tokens.push(read_token_hash(&mut reader)?);
        }
        reader.finish()?;
        Ok(UserQuery { tokens })
    }

    /// Whether an encoded query is a user query.
    #[must_use]
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&QUERY_TAG)
    }

    /// Appends the response to `out`. `client` is the requesting user.
    pub fn execute(
        &self,
        client: Option<&str>,
        permissions: &Permissions,
        out: &mut impl PutBytes,
    ) {
        out.put_u8(RESPONSE_TAG);
        out.put_bool(permissions.is_enabled());
        put_user(client, out);
        out.put_u32_le(self.tokens.len() as u32);
        self.tokens.iter().for_each(|token| put_user(permissions.owner(token), out));
    }
}

impl UserQueryResponse {
    /// Decodes the response to a [`UserQuery`].
    pub fn decode(response: &[u8]) -> Result<UserQueryResponse, DecodeError> {
        let mut reader = reader_after_tag(RESPONSE_TAG, "answer", response)?;
        let is_enabled = reader.bool("enabled")?;
        let client = read_user(&mut reader)?;
        // Each owner takes at least 1 byte.
        let count = reader.count("users", MAX_KEYS, 1)?;
        let mut owners = Vec::with_capacity(count);
        for _ in 0..count {
            owners.push(read_user(&mut reader)?);
        }
        reader.finish()?;
        Ok(UserQueryResponse { is_enabled, client, owners })
    }
}

/// Encodes `None` as the empty name, which no user can have.
fn put_user(user: Option<&str>, out: &mut impl PutBytes) {
    out.put_short_bytes(user.unwrap_or_default().as_bytes());
}

fn read_user(reader: &mut ByteReader<'_>) -> Result<Option<String>, DecodeError> {
    match reader.short_text("user", MAX_NAME_BYTES)? {
        "" => Ok(None),
        name if is_valid_name(name) => Ok(Some(name.to_owned())),
        name => Err(reader.invalid("user", name.len(), 0)),
    }
}
