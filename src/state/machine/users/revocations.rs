//! The certificates that a cluster has revoked, which are part of the replicated state.

use std::collections::BTreeMap;
use std::fmt;

use raft_model::names::read_name;
use raft_model::{ByteReader, CertificateId, DecodeError, NodeId, PutBytes};

/// The feature level from which the log may revoke certificates.
pub const REVOCATIONS_FEATURE_LEVEL: u32 = 14;

/// The maximum number of revoked certificates. A certificate and its renewals count once.
pub const MAX_REVOCATIONS: u16 = 10_000;

// The kinds of holder.
const UNKNOWN: u8 = 0;
const NODE: u8 = 1;
const USER: u8 = 2;

/// The request to revoke a certificate and its predecessors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revocation<'a> {
    /// The last renewal that is revoked.
    pub certificate: CertificateId,
    /// Whose certificate it is. The state doesn't keep this.
    pub holder: Holder<'a>,
}

/// Whom a revoked certificate identifies, according to the client that revokes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder<'a> {
    /// Someone whom the nodes' rules for names don't know, such as the client of a gate.
    Unknown,
    /// A node.
    Node(NodeId),
    /// A user.
    User(&'a str),
}

impl<'a> Revocation<'a> {
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        self.certificate.encode(out);
        match self.holder {
            Holder::Unknown => out.put_u8(UNKNOWN),
            Holder::Node(id) => {
                out.put_u8(NODE);
                out.put_u16_le(id.number());
            }
            Holder::User(name) => {
                out.put_u8(USER);
                out.put_short_bytes(name.as_bytes());
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'a>) -> Result<Revocation<'a>, DecodeError> {
        let certificate = CertificateId::decode(reader)?;
        let holder = match reader.u8("holder")? {
            UNKNOWN => Holder::Unknown,
            NODE => match NodeId::new(reader.u16("node")?) {
                Some(id) => Holder::Node(id),
                None => return Err(reader.invalid("node", 2, 0)),
            },
            USER => Holder::User(read_name(reader)?),
            kind => return Err(reader.invalid("holder", 1, kind.into())),
        };
        Ok(Revocation { certificate, holder })
    }

    /// Describes the revocations for people, as in `3f09a1c4 of node 3, 77d0e512 of user ann`.
    #[must_use]
    pub fn describe_all(revocations: &[Revocation<'_>]) -> String {
        Vec::from_iter(revocations.iter().map(ToString::to_string)).join(", ")
    }
}

impl fmt::Display for Revocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let certificate = self.certificate;
        match self.holder {
            Holder::Unknown => write!(f, "{certificate}"),
            Holder::Node(id) => write!(f, "{certificate} of node {id}"),
            Holder::User(name) => write!(f, "{certificate} of user {name}"),
        }
    }
}

/// The revoked certificates. The list only grows, and so a node that lags rejects no certificate that
/// the others accept.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Revocations {
    /// The last revoked renewal of each series.
    last_renewals: BTreeMap<u128, u16>,
}

impl Revocations {
    /// Whether this certificate is revoked.
    #[must_use]
    pub fn contains(&self, certificate: CertificateId) -> bool {
        self.last_renewals.get(&certificate.series).is_some_and(|last| certificate.renewal <= *last)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last_renewals.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.last_renewals.len()
    }

    pub(super) fn insert(&mut self, certificate: CertificateId) {
        let last = self.last_renewals.entry(certificate.series).or_default();
        *last = certificate.renewal.max(*last);
    }

    /// Appends the encoding to `out`. That of an empty list has no bytes, so that a state without
    /// revocations is encoded and hashed as at lower feature levels.
    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        if self.is_empty() {
            return;
        }
        out.put_u16_le(self.len() as u16);
        for (&series, &renewal) in &self.last_renewals {
            CertificateId { series, renewal }.encode(out);
        }
    }

    /// Decodes a list that isn't empty.
    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<Revocations, DecodeError> {
        let count = reader.u16("revocations")?;
        if !(1..=MAX_REVOCATIONS).contains(&count) {
            return Err(reader.invalid("revocations", 2, count.into()));
        }
        let mut last_renewals = BTreeMap::new();
        for _ in 0..count {
            let CertificateId { series, renewal } = CertificateId::decode(reader)?;
            if last_renewals.last_key_value().is_some_and(|(last, _)| *last >= series) {
                return Err(reader.invalid("series", CertificateId::BYTES, 0));
            }
            last_renewals.insert(series, renewal);
        }
        Ok(Revocations { last_renewals })
    }
}
