//! The response to [`AdminRequest::Certificates`](super::AdminRequest::Certificates).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, DecodeError, PutBytes};

/// The certificates that a running node has loaded, and those of its clients. Each is in DER.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CertificateReport {
    /// The node's certificate, followed by its intermediate CAs. Empty if TLS is off.
    pub chain: Vec<Bytes>,
    /// The CAs that the node trusts.
    pub cas: Vec<Bytes>,
    /// The connected clients that have certificates, if the request asked for them.
    pub clients: Vec<ClientGroup>,
    /// Whether there are more groups than `clients` lists.
    pub has_more_clients: bool,
}

/// Connected clients whose certificates have the same issuer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientGroup {
    /// The certificate of one of the clients, followed by its intermediate CAs.
    pub chain: Vec<Bytes>,
    /// The time since each holder of a certificate last sent a request. The key is the holder's
    /// name and IP address: printable, and at most 255 bytes.
    pub holders: BTreeMap<String, Duration>,
    /// Whether there are more holders.
    pub has_more: bool,
}

impl CertificateReport {
    /// docs/specs/wire-protocol.md describes the encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_certificates(&self.chain, &mut out);
        put_certificates(&self.cas, &mut out);
        put_list(&self.clients, &mut out, |group, out| {
            put_certificates(&group.chain, out);
            put_list(&Vec::from_iter(&group.holders), out, |(name, idle), out| {
                out.put_short_bytes(name.as_bytes());
                out.put_u64_le(u64::try_from(idle.as_nanos()).unwrap_or(u64::MAX));
            });
            out.put_bool(group.has_more);
        });
        out.put_bool(self.has_more_clients);
        out
    }

    /// Ignores trailing bytes, which later versions may add.
    pub fn decode(bytes: &[u8]) -> Result<CertificateReport, DecodeError> {
        let reader = &mut ByteReader::new(bytes);
        Ok(CertificateReport {
            chain: read_certificates(reader)?,
            cas: read_certificates(reader)?,
            clients: read_list(reader, "client groups", |reader| {
                Ok(ClientGroup {
                    chain: read_certificates(reader)?,
                    holders: BTreeMap::from_iter(read_list(reader, "holders", |reader| {
                        let name = reader.short_text("holder", u8::MAX)?.to_owned();
                        Ok((name, Duration::from_nanos(reader.u64("idle time")?)))
                    })?),
                    has_more: reader.bool("whether there are more holders")?,
                })
            })?,
            has_more_clients: reader.bool("whether there are more groups")?,
        })
    }
}

/// The maximum length of each list.
const MAX_ITEMS: u16 = u16::MAX;

fn put_list<T>(items: &[T], out: &mut Vec<u8>, put_item: impl Fn(&T, &mut Vec<u8>)) {
    let items = &items[..items.len().min(MAX_ITEMS.into())];
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| put_item(item, out));
}

fn read_list<T>(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    read_item: impl Fn(&mut ByteReader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.count(field, MAX_ITEMS.into(), 1)?).map(|_| read_item(reader)).collect()
}

fn put_certificates(certificates: &[Bytes], out: &mut Vec<u8>) {
    put_list(certificates, out, |der, out| out.put_long_bytes(der));
}

fn read_certificates(reader: &mut ByteReader<'_>) -> Result<Vec<Bytes>, DecodeError> {
    read_list(reader, "certificates", |reader| {
        reader.long_bytes("certificate", u32::MAX).map(Bytes::copy_from_slice)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_the_specified_layout_and_may_grow() {
        let group = ClientGroup {
            chain: vec![Bytes::from("U")],
            holders: [("ann".to_owned(), Duration::from_nanos(7))].into(),
            has_more: false,
        };
        let report = CertificateReport {
            chain: vec![Bytes::from("N")],
            cas: vec![Bytes::from("A"), Bytes::from("BB")],
            clients: vec![group],
            has_more_clients: true,
        };
        let bytes = [
            &b"\x01\0\0\0\x01\0\0\0N"[..],
            b"\x02\0\0\0\x01\0\0\0A\x02\0\0\0BB",
            b"\x01\0\0\0\x01\0\0\0\x01\0\0\0U\x01\0\0\0\x03ann\x07\0\0\0\0\0\0\0\0",
            b"\x01",
        ]
        .concat();
        assert_eq!(report.encode(), bytes);
        assert!((0..bytes.len()).all(|len| CertificateReport::decode(&bytes[..len]).is_err()));
        assert_eq!(CertificateReport::decode(&[&bytes[..], b"later"].concat()), Ok(report));
    }
}
