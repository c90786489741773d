//! Identifies an X.509 certificate in the replicated list of revocations.

use std::fmt;

use crate::{ByteReader, DecodeError, Hash128, PutBytes};

/// A certificate's place in its *series*: a first certificate and its renewals.
///
/// Only the serial numbers of `raft-ctl tls` reveal a renewal. Any other certificate is a series of
/// its own. The hash needn't resist forgery, since a CA has signed its input.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CertificateId {
    /// The hash of what all certificates of the series have in common.
    pub series: u128,
    /// How many renewals have led to this certificate.
    pub renewal: u16,
}

impl CertificateId {
    /// The length of the encoding.
    pub const BYTES: usize = 18;

    /// The first byte of the serial numbers of `raft-ctl tls`. It is followed by 8 random bytes,
    /// which a renewal keeps, and by the number of renewals in 2 big-endian bytes.
    pub const SERIAL_PREFIX: u8 = b'R';

    /// Derives the id from the DER contents of a certificate's issuer and serial number.
    #[must_use]
    pub fn new(issuer: &[u8], serial: &[u8]) -> CertificateId {
        match serial {
            // The issuer is left out, because a series outlasts the rotation of its CA.
            [CertificateId::SERIAL_PREFIX, random @ .., high, low] if random.len() == 8 => {
                let series = Hash128::element(1).bytes(random).finish();
                CertificateId { series, renewal: u16::from_be_bytes([*high, *low]) }
            }
            _ => {
                let hash = Hash128::element(2).u64(issuer.len() as u64).bytes(issuer).bytes(serial);
                CertificateId { series: hash.finish(), renewal: 0 }
            }
        }
    }

    /// Whether `other` is this certificate, or one of its predecessors.
    #[must_use]
    pub const fn covers(self, other: CertificateId) -> bool {
        self.series == other.series && other.renewal <= self.renewal
    }

    /// Appends the encoding to `out`: series (16 bytes), renewal (2).
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u128_le(self.series);
        out.put_u16_le(self.renewal);
    }

    /// Decodes the output of [`CertificateId::encode`].
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<CertificateId, DecodeError> {
        Ok(CertificateId { series: reader.u128("series")?, renewal: reader.u16("renewal")? })
    }
}

/// Shows the first 8 hexadecimal digits of the series, which identify it in listings.
impl fmt::Display for CertificateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.series >> 96)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_covers_its_predecessors_from_any_issuer() {
        let first = CertificateId::new(b"old CA", b"R12345678\0\xff");
        let second = CertificateId::new(b"new CA", b"R12345678\x01\0");
        assert!(second.covers(first) && second.covers(second) && !first.covers(second));
        assert!(!second.covers(CertificateId::new(b"new CA", b"R87654321\0\0")));
    }

    #[test]
    fn other_serial_numbers_count_only_with_their_issuer() {
        let id = CertificateId::new(b"CA", &[7]);
        for (issuer, serial) in [(&b"CB"[..], &[7][..]), (b"CA", &[6]), (b"C", b"A\x07")] {
            assert!(!id.covers(CertificateId::new(issuer, serial)));
        }
    }
}
