//! Refused requests and failed logins, as nodes and gates log them.

use super::{ByteReader, Malformed, PutBytes};

/// The longest text of an incident, in bytes.
const MAX_TEXT_BYTES: u8 = 255;

/// What a client was refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IncidentKind {
    /// A request, for lack of a permission.
    Request = 0,
    /// Its token or certificate.
    Login = 1,
}

/// The client that has done something. What isn't known is empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Actor {
    /// The user that it is, or claims to be.
    pub user: String,
    /// Its host and port.
    pub address: String,
    /// `USER@ADDRESS` of the gate or admin that acts for it.
    pub via: String,
}

/// Refusals of one client, for one reason. No text has a key, a value or a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Incident {
    /// What was refused.
    pub kind: IncidentKind,
    /// The client that was refused.
    pub actor: Actor,
    /// Why, in words for the operator.
    pub reason: String,
    /// How many refusals this stands for.
    pub count: u32,
}

impl Incident {
    /// Appends the encoding to `out`, without [`Actor::via`]. docs/wire-protocol.md describes it.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(self.kind as u8);
        out.put_u32_le(self.count);
        for text in [&self.actor.user, &self.actor.address, &self.reason] {
            let text = text.replace(char::is_control, "?");
            let longest = text.len().min(MAX_TEXT_BYTES.into());
            let end = (0..=longest).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
            out.put_short_bytes(&text.as_bytes()[..end]);
        }
    }

    /// Reads what [`Incident::encode`] wrote.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Incident, Malformed> {
        let kind = if reader.bool("kind")? { IncidentKind::Login } else { IncidentKind::Request };
        let count = reader.u32("count")?;
        let mut text = |field| reader.short_text(field, MAX_TEXT_BYTES).map(str::to_owned);
        let actor = Actor { user: text("user")?, address: text("address")?, via: String::new() };
        Ok(Incident { kind, actor, reason: text("reason")?, count })
    }
}
