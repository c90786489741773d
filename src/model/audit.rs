//! Audit records of denied requests and failed logins, as logged by nodes and by `raft-gate`.

use super::{ByteReader, DecodeError, PutBytes};

/// The maximum length of each string in an audit record, in bytes.
const MAX_TEXT_BYTES: u8 = 255;

/// The kind of operation that was denied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditKind {
    /// A request was denied for lack of a permission.
    Request = 0,
    /// The client's token or certificate was rejected.
    Login = 1,
}

/// The client that performed an audited operation. Unknown fields are empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct AuditActor {
    /// The client's authenticated or claimed user name.
    pub user: String,
    /// The client's host and port.
    pub address: String,
    /// `USER@ADDRESS` of the gate or administrator that acts on the client's behalf.
    pub via: String,
}

/// One or more denials of the same client for the same reason. A record never contains a key, a
/// value or a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditRecord {
    /// The kind of operation that was denied.
    pub kind: AuditKind,
    /// The client that was denied.
    pub actor: AuditActor,
    /// A human-readable reason.
    pub reason: String,
    /// The number of denials that this record represents.
    pub count: u32,
}

impl AuditRecord {
    /// Appends the encoding to `out`, without [`AuditActor::via`]. docs/specs/wire-protocol.md describes it.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(self.kind as u8);
        out.put_u32_le(self.count);
        for text in [&self.actor.user, &self.actor.address, &self.reason] {
            let printable = text.replace(char::is_control, "?");
            out.put_short_bytes(truncate_text(&printable).as_bytes());
        }
    }

    /// Decodes the output of [`AuditRecord::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<AuditRecord, DecodeError> {
        // The two kinds are 0 and 1, so reading a `bool` also rejects any other byte.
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

/// Truncates `text` to [`MAX_TEXT_BYTES`], at a character boundary.
fn truncate_text(text: &str) -> &str {
    let max_end = text.len().min(MAX_TEXT_BYTES.into());
    let end = (0..=max_end).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    &text[..end]
}
