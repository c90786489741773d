//! What a gate tells the nodes about its clients that don't log in.

use crate::{ByteReader, DecodeError, PutBytes};

/// Marks a connection over which a gate serves anonymous clients as its own user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AnonymousClients {
    /// The connection has no user while the gate's user is an admin. The nodes decide that for each
    /// request, because the gate learns of a change too late.
    NeverAdmin,
    /// The operator has chosen to give them the gate's rights, whichever those are.
    Unrestricted {
        /// One of the gate's listen addresses, by which a health problem names it.
        gate: String,
    },
}

impl AnonymousClients {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_bool(*self != AnonymousClients::NeverAdmin);
        if let AnonymousClients::Unrestricted { gate } = self {
            out.put_short_bytes(gate.as_bytes());
        }
    }

    /// Decodes the output of [`AnonymousClients::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<AnonymousClients, DecodeError> {
        if !reader.bool("whether anonymous clients may be admins")? {
            return Ok(AnonymousClients::NeverAdmin);
        }
        let gate = reader.short_text("gate address", u8::MAX)?.to_owned();
        Ok(AnonymousClients::Unrestricted { gate })
    }
}
