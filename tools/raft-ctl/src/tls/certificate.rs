//! Reads certificates.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pem::Pem;
use raft_client::tls::{self, CertificateName, CertificateSubject};
use raft_ops::config::CertificateNames;
use rcgen::{KeyPair, PublicKeyData};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

const PEM_TAG: &str = "CERTIFICATE";

/// A certificate, as far as these commands need to know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Certificate {
    pub(super) der: Vec<u8>,
    pub(crate) serial: CertificateSerial,
    pub(crate) not_after: SystemTime,
    /// For whom it is, unless that is nobody of a cluster, as for a CA.
    pub(crate) name: Option<CertificateName>,
    /// The holder's full name, as encoded in the certificate.
    pub(crate) subject: Vec<u8>,
    public_key: Vec<u8>,
}

impl Certificate {
    pub(crate) fn from_der(der: &[u8]) -> Result<Certificate, String> {
        let parse_error =
            |error: &dyn ToString| format!("not a certificate: {}", error.to_string());
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| parse_error(&error))?;
        let names = parsed.subject_alternative_name().map_err(|error| parse_error(&error))?;
        let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
        let parse_name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(host) => host.parse().ok(),
            _ => None,
        };
        Ok(Certificate {
            der: der.to_vec(),
            serial: CertificateSerial(parsed.raw_serial().to_vec()),
            not_after: to_system_time(parsed.validity().not_after),
            name: names.iter().find_map(parse_name),
            subject: parsed.subject().as_raw().to_vec(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Reads all certificates of a PEM file, at least one.
    pub(crate) fn parse_pem(text: &[u8]) -> Result<Vec<Certificate>, String> {
        let sections = parse_pem_sections(text, PEM_TAG)?;
        let sections = sections.iter().map(|section| Certificate::from_der(section.contents()));
        let certificates: Vec<Certificate> = sections.collect::<Result<_, _>>()?;
        if certificates.is_empty() {
            Err("there is no certificate in it".to_owned())
        } else {
            Ok(certificates)
        }
    }

    /// For whom a node with these names takes it.
    pub(crate) fn resolve_subject(&self, names: &CertificateNames) -> Option<CertificateSubject> {
        tls::Certificate::from_der(&self.der, names)?.subjects(None).next().cloned()
    }

    pub(crate) fn to_pem(&self) -> String {
        pem::encode(&Pem::new(PEM_TAG, &self.der[..]))
    }

    pub(crate) fn matches_key(&self, key: &KeyPair) -> bool {
        self.public_key == key.der_bytes()
    }

    pub(crate) fn is_signed_by(&self, authority: &Certificate) -> bool {
        let parsed =
            [self, authority].map(|certificate| X509Certificate::from_der(&certificate.der));
        let [Ok((_, leaf)), Ok((_, authority))] = parsed else { return false };
        // Nodes look for the CA by its name.
        leaf.issuer().as_raw() == authority.subject().as_raw()
            && leaf.verify_signature(Some(authority.public_key())).is_ok()
    }
}

/// The parts of a PEM file with this tag.
pub(super) fn parse_pem_sections(text: &[u8], tag: &str) -> Result<Vec<Pem>, String> {
    let mut sections = pem::parse_many(text).map_err(|error| format!("not a PEM file: {error}"))?;
    // The library leaves out a part without an end.
    let begin_marker = b"-----BEGIN ";
    if text.windows(begin_marker.len()).filter(|bytes| bytes == begin_marker).count()
        != sections.len()
    {
        return Err("not a PEM file: the end of a part is missing".to_owned());
    }
    sections.retain(|section| section.tag() == tag);
    Ok(sections)
}

fn to_system_time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}

/// The serial number of a certificate.
///
/// In those made here, it consists of a number that the holder got with its first certificate, and
/// of how often that was renewed. So the latest certificate is enough to revoke all earlier ones
/// too, which may still be valid.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct CertificateSerial(pub(crate) Vec<u8>);

/// The first byte of the serial numbers made here, which are 11 bytes long.
const SERIAL_PREFIX: u8 = b'R';

impl CertificateSerial {
    /// The number of a holder's first certificate.
    pub(crate) fn generate() -> CertificateSerial {
        CertificateSerial::from_parts(rand::random(), 0)
    }

    /// The number of the certificate that renews this one.
    pub(crate) fn next_renewal(&self) -> CertificateSerial {
        let next = self
            .to_parts()
            .and_then(|(subject_id, renewal)| Some((subject_id, renewal.checked_add(1)?)));
        next.map_or_else(CertificateSerial::generate, |(subject_id, renewal)| {
            CertificateSerial::from_parts(subject_id, renewal)
        })
    }

    /// This number, and those of all certificates that it has renewed.
    pub(crate) fn with_predecessors(&self) -> Vec<CertificateSerial> {
        match self.to_parts() {
            Some((subject_id, last)) => (0..=last)
                .map(|renewal| CertificateSerial::from_parts(subject_id, renewal))
                .collect(),
            None => vec![self.clone()],
        }
    }

    fn from_parts(subject_id: [u8; 8], renewal: u16) -> CertificateSerial {
        CertificateSerial([&[SERIAL_PREFIX][..], &subject_id, &renewal.to_be_bytes()].concat())
    }

    fn to_parts(&self) -> Option<([u8; 8], u16)> {
        let (subject_id, renewal) = self.0.strip_prefix(&[SERIAL_PREFIX])?.split_first_chunk()?;
        Some((*subject_id, u16::from_be_bytes(renewal.try_into().ok()?)))
    }
}
