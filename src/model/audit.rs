//! Refused requests and failed logins, as nodes and gates log them.

use super::{ByteReader, DecodeError, PutBytes};

/// The longest text of an incident, in bytes.
const MAX_TEXT_BYTES: u8 = 255;

/// What a client was refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditKind {
    /// A request, for lack of a permission.
    Request = 0,
    /// Its token or certificate.
    Login = 1,
}

/// The client that has done something. What isn't known is empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct AuditActor {
    /// The user that it is, or claims to be.
    pub user: String,
    /// Its host and port.
    pub address: String,
    /// `USER@ADDRESS` of the gate or admin that acts for it.
    pub via: String,
}

/// Refusals of one client, for one reason. No text has a key, a value or a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditRecord {
    /// What was refused.
    pub kind: AuditKind,
    /// The client that was refused.
    pub actor: AuditActor,
    /// Why, in words for the operator.
    pub reason: String,
    /// How many refusals this stands for.
    pub count: u32,
}

impl AuditRecord {
    /// Appends the encoding to `out`, without [`AuditActor::via`]. docs/wire-protocol.md describes it.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(self.kind as u8);
        out.put_u32_le(self.count);
        for text in [&self.actor.user, &self.actor.address, &self.reason] {
            let printable = text.replace(char::is_control, "?");
            out.put_short_bytes(truncate_text(&printable).as_bytes());
        }
    }

    /// Reads what [`AuditRecord::encode`] wrote.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<AuditRecord, DecodeError> {
        // The two kinds are 0 and 1, so reading a `bool` also refuses any other byte.
        let is_login = reader.bool("kind")?;
        let kind = if is_login { AuditKind::Login } else { AuditKind::Request };
        let count = reader.u32("count")?;
        let user = reader.short_text("user", MAX_TEXT_BYTES)?.to_owned();
        let address = reader.short_text("address", MAX_TEXT_BYTES)?.to_owned();
        let reason = reader.short_text("reason", MAX_TEXT_BYTES)?.to_owned();
        Ok(AuditRecord {
            kind,
            actor: AuditActor { user, address, via: String::new() },
            reason,
            count,
        })
    }
}

/// Cuts a text to [`MAX_TEXT_BYTES`], between two characters.
fn truncate_text(text: &str) -> &str {
    let max_end = text.len().min(MAX_TEXT_BYTES.into());
    let end = (0..=max_end).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    &text[..end]
}
