//! Parses X.509 certificates, and defines the format of the serial numbers that this tool issues.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pem::Pem;
use raft_client::tls::{self, CertificateName, CertificateSubject};
use raft_model::CertificateId;
use raft_ops::config::CertificateNames;
use rcgen::{KeyPair, PublicKeyData};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

const PEM_TAG: &str = "CERTIFICATE";

/// The parts of an X.509 certificate that the `tls` commands need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Certificate {
    pub(super) der: Vec<u8>,
    pub(crate) serial: CertificateSerial,
    pub(crate) not_after: SystemTime,
    /// The node or user that the certificate identifies. `None` for any other certificate, such as
    /// a CA's.
    pub(crate) name: Option<CertificateName>,
    /// The subject's distinguished name, as encoded in the certificate.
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

    /// Parses all certificates in a PEM file. Fails if there are none.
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

    /// Returns the identity that a node configured with `names` would derive from this certificate.
    pub(crate) fn resolve_subject(&self, names: &CertificateNames) -> Option<CertificateSubject> {
        tls::Certificate::from_der(&self.der, names)?.subjects(None).next().cloned()
    }

    /// What identifies the certificate in the cluster's log. `None` for a CA, which the log can't
    /// revoke.
    pub(crate) fn id(&self) -> Option<CertificateId> {
        let (_, parsed) = X509Certificate::from_der(&self.der).ok()?;
        let certificate = tls::Certificate::from_der(&self.der, &CertificateNames::default());
        certificate.filter(|_| !parsed.is_ca()).map(|certificate| certificate.id())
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
        // Nodes look up the CA by its name, so the issuer name must match too.
        leaf.issuer().as_raw() == authority.subject().as_raw()
            && leaf.verify_signature(Some(authority.public_key())).is_ok()
    }
}

/// Returns the sections of a PEM file that have this tag.
pub(super) fn parse_pem_sections(text: &[u8], tag: &str) -> Result<Vec<Pem>, String> {
    let mut sections = pem::parse_many(text).map_err(|error| format!("not a PEM file: {error}"))?;
    // The `pem` crate silently skips a section that has no END line.
    let begin_marker = b"-----BEGIN ";
    if text.windows(begin_marker.len()).filter(|bytes| bytes == begin_marker).count()
        != sections.len()
    {
        return Err("not a PEM file: a section has no END line".to_owned());
    }
    sections.retain(|section| section.tag() == tag);
    Ok(sections)
}

fn to_system_time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}

/// The serial number of a certificate.
///
/// Serial numbers issued by this tool consist of a random id, chosen for the subject's first
/// certificate, and a renewal counter. The latest certificate is therefore enough to also revoke
/// all its predecessors, which may still be valid.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct CertificateSerial(pub(crate) Vec<u8>);

/// The first byte of the 11-byte serial numbers issued by this tool.
const SERIAL_PREFIX: u8 = CertificateId::SERIAL_PREFIX;

impl CertificateSerial {
    /// Generates the serial number for a subject's first certificate.
    pub(crate) fn generate() -> CertificateSerial {
        CertificateSerial::from_parts(rand::random(), 0)
    }

    /// Returns the serial number for the renewal of this certificate.
    pub(crate) fn next_renewal(&self) -> CertificateSerial {
        let next = self
            .to_parts()
            .and_then(|(subject_id, renewal)| Some((subject_id, renewal.checked_add(1)?)));
        next.map_or_else(CertificateSerial::generate, |(subject_id, renewal)| {
            CertificateSerial::from_parts(subject_id, renewal)
        })
    }

    /// Returns this serial number and those of all certificates that it succeeds.
    pub(crate) fn with_predecessors(&self) -> Vec<CertificateSerial> {
        match self.to_parts() {
            Some((subject_id, last_renewal)) => (0..=last_renewal)
                .map(|renewal| CertificateSerial::from_parts(subject_id, renewal))
                .collect(),
            None => vec![self.clone()],
        }
    }

    /// Whether the serial number has the format that this tool issues.
    pub(crate) fn is_own(&self) -> bool {
        self.to_parts().is_some()
    }

    fn from_parts(subject_id: [u8; 8], renewal: u16) -> CertificateSerial {
        CertificateSerial([&[SERIAL_PREFIX][..], &subject_id, &renewal.to_be_bytes()].concat())
    }

    fn to_parts(&self) -> Option<([u8; 8], u16)> {
        let (subject_id, renewal) = self.0.strip_prefix(&[SERIAL_PREFIX])?.split_first_chunk()?;
        Some((*subject_id, u16::from_be_bytes(renewal.try_into().ok()?)))
    }
}
