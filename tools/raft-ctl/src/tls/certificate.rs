//! Reads certificates.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pem::Pem;
use raft_client::tls::{self, CertificateName, Holder};
use raft_ops::config::Names;
use rcgen::{KeyPair, PublicKeyData};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

const TAG: &str = "CERTIFICATE";

/// A certificate, as far as these commands need to know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Certificate {
    pub(super) der: Vec<u8>,
    pub(crate) serial: Serial,
    pub(crate) ends: SystemTime,
    /// For whom it is, unless that is nobody of a cluster, as for a CA.
    pub(crate) name: Option<CertificateName>,
    /// The holder's full name, as encoded in the certificate.
    pub(crate) subject: Vec<u8>,
    public_key: Vec<u8>,
}

impl Certificate {
    pub(crate) fn read(der: &[u8]) -> Result<Certificate, String> {
        let unreadable = |error: &dyn ToString| format!("not a certificate: {}", error.to_string());
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| unreadable(&error))?;
        let names = parsed.subject_alternative_name().map_err(|error| unreadable(&error))?;
        let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
        let read = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(host) => host.parse().ok(),
            _ => None,
        };
        Ok(Certificate {
            der: der.to_vec(),
            serial: Serial(parsed.raw_serial().to_vec()),
            ends: system_time(parsed.validity().not_after),
            name: names.iter().find_map(read),
            subject: parsed.subject().as_raw().to_vec(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Reads all certificates of a PEM file, at least one.
    pub(crate) fn read_all(text: &[u8]) -> Result<Vec<Certificate>, String> {
        let parts = pem_parts(text, TAG)?;
        let parts = parts.iter().map(|part| Certificate::read(part.contents()));
        let found: Vec<Certificate> = parts.collect::<Result<_, _>>()?;
        if found.is_empty() { Err("there is no certificate in it".to_owned()) } else { Ok(found) }
    }

    /// For whom a node with these names takes it.
    pub(crate) fn holder(&self, names: &Names) -> Option<Holder> {
        tls::Certificate::from_der(&self.der, names)?.holders(None).next().cloned()
    }

    pub(crate) fn pem(&self) -> String {
        pem::encode(&Pem::new(TAG, &self.der[..]))
    }

    pub(crate) fn belongs_to(&self, key: &KeyPair) -> bool {
        self.public_key == key.der_bytes()
    }

    pub(crate) fn is_signed_by(&self, authority: &Certificate) -> bool {
        let parsed =
            [self, authority].map(|certificate| X509Certificate::from_der(&certificate.der));
        let [Ok((_, own)), Ok((_, authority))] = parsed else { return false };
        // Nodes look for the CA by its name.
        own.issuer().as_raw() == authority.subject().as_raw()
            && own.verify_signature(Some(authority.public_key())).is_ok()
    }
}

/// The parts of a PEM file with this tag.
pub(super) fn pem_parts(text: &[u8], tag: &str) -> Result<Vec<Pem>, String> {
    let mut parts = pem::parse_many(text).map_err(|error| format!("not a PEM file: {error}"))?;
    // The library leaves out a part without an end.
    let begin = b"-----BEGIN ";
    if text.windows(begin.len()).filter(|bytes| bytes == begin).count() != parts.len() {
        return Err("not a PEM file: the end of a part is missing".to_owned());
    }
    parts.retain(|part| part.tag() == tag);
    Ok(parts)
}

fn system_time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}

/// The serial number of a certificate.
///
/// In those made here, it consists of a number that the holder got with its first certificate, and
/// of how often that was renewed. So the latest certificate is enough to revoke all earlier ones
/// too, which may still be valid.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Serial(pub(crate) Vec<u8>);

/// The first byte of the serial numbers made here, which are 11 bytes long.
const MARK: u8 = b'R';

impl Serial {
    /// The number of a holder's first certificate.
    pub(crate) fn first() -> Serial {
        Serial::make(rand::random(), 0)
    }

    /// The number of the certificate that renews this one.
    pub(crate) fn next(&self) -> Serial {
        let next =
            self.parts().and_then(|(holder, renewal)| Some((holder, renewal.checked_add(1)?)));
        next.map_or_else(Serial::first, |(holder, renewal)| Serial::make(holder, renewal))
    }

    /// This number, and those of all certificates that it has renewed.
    pub(crate) fn with_earlier(&self) -> Vec<Serial> {
        match self.parts() {
            Some((holder, last)) => {
                (0..=last).map(|renewal| Serial::make(holder, renewal)).collect()
            }
            None => vec![self.clone()],
        }
    }

    fn make(holder: [u8; 8], renewal: u16) -> Serial {
        Serial([&[MARK][..], &holder, &renewal.to_be_bytes()].concat())
    }

    fn parts(&self) -> Option<([u8; 8], u16)> {
        let (holder, renewal) = self.0.strip_prefix(&[MARK])?.split_first_chunk()?;
        Some((*holder, u16::from_be_bytes(renewal.try_into().ok()?)))
    }
}
