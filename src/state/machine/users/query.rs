//! The query for who is who: the user that a client is, and the users to whom tokens belong.

use raft_model::names::{MAX_NAME_BYTES, is_valid_name};
use raft_model::{ByteReader, DecodeError, PutBytes};

use super::change::read_token;
use super::permissions::Permissions;
use super::token::TokenHash;
use crate::machine::fields::{MAX_KEYS, reader_after_tag};

/// The first byte of the query, and that of its answer.
const QUERY_TAG: u8 = 15;
const RESPONSE_TAG: u8 = 47;

/// Asks which user the client itself is, and to whom some tokens belong. Any client may ask that, since
/// only those who have a token know its hash.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserQuery {
    /// The hashes of the tokens, at most [`MAX_KEYS`].
    pub tokens: Vec<TokenHash>,
}

/// The answer to a [`UserQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct UserQueryResponse {
    /// Whether permissions are on. Otherwise everybody may do everything.
    pub is_enabled: bool,
    /// The user that the client is, if it has shown that it is one.
    pub client: Option<String>,
    /// The user of each token, in the order of the query. `None` if nobody has the token.
    pub owners: Vec<Option<String>>,
}

impl UserQuery {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(QUERY_TAG);
        out.put_u32_le(self.tokens.len() as u32);
        self.tokens.iter().for_each(|token| out.put_slice(&token.0));
    }

    /// Reads what [`UserQuery::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<UserQuery, DecodeError> {
        let mut reader = reader_after_tag(QUERY_TAG, "query", bytes)?;
        let count = reader.count("tokens", MAX_KEYS, TokenHash::BYTES)?;
        let mut tokens = Vec::with_capacity(count);
        for _ in 0..count {
            tokens.push(read_token(&mut reader)?);
        }
        reader.finish()?;
        Ok(UserQuery { tokens })
    }

    /// Whether an encoded query is one for users.
    #[must_use]
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&QUERY_TAG)
    }

    /// Appends the answer to `out`. `client` is the user that asks.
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
    /// Reads the answer to a [`UserQuery`].
    pub fn decode(response: &[u8]) -> Result<UserQueryResponse, DecodeError> {
        let mut reader = reader_after_tag(RESPONSE_TAG, "answer", response)?;
        let is_enabled = reader.bool("enabled")?;
        let client = read_user(&mut reader)?;
        let count = reader.count("users", MAX_KEYS, 1)?;
        let mut owners = Vec::with_capacity(count);
        for _ in 0..count {
            owners.push(read_user(&mut reader)?);
        }
        reader.finish()?;
        Ok(UserQueryResponse { is_enabled, client, owners })
    }
}

/// Nobody has an empty name.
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
