//! The certificate authority (CA) of a cluster.

use std::time::{Duration, SystemTime};

use raft_client::tls::Holder;
use raft_ctl_core::error::CliError;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};

use super::certificate::{Certificate, Serial};
use super::subject::Subject;

/// How far the clock of another host may be behind this one: certificates are valid from this much
/// earlier on. Short-lived ones begin later, since the time of warnings follows from their lifetime.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(3600);

/// A CA with its private key.
pub(crate) struct Authority {
    pub(crate) certificate: Certificate,
    pub(super) issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Makes the CA of a cluster. Its name has a random part, so that the next CA of the same cluster
    /// has another name.
    pub(crate) fn create(
        cluster: &str,
        key: KeyPair,
        lifetime: Duration,
    ) -> Result<Authority, CliError> {
        let name = format!("raft {cluster} CA {:08x}", rand::random::<u32>());
        let mut params = params(&name, Serial::first(), SystemTime::now() + lifetime);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let made = params.self_signed(&key).map_err(failed)?;
        Authority::of(read(made.der()), key)
    }

    /// The CA with this certificate and the key that belongs to it.
    pub(crate) fn of(certificate: Certificate, key: KeyPair) -> Result<Authority, CliError> {
        let issuer = Issuer::from_ca_cert_der(&certificate.der[..].into(), key);
        Ok(Authority { certificate, issuer: issuer.map_err(failed)? })
    }

    /// Signs a certificate for the holder of `key`. It ends when the CA does, if
    /// that is earlier.
    pub(crate) fn issue(
        &self,
        subject: &Subject,
        serial: Serial,
        key: &KeyPair,
        lifetime: Duration,
    ) -> Result<Certificate, CliError> {
        let ends = (SystemTime::now() + lifetime).min(self.certificate.ends);
        let host = match subject {
            Subject::Member(name) => name.to_string(),
            Subject::Gate(host) => host.clone(),
        };
        let mut params = params(&host, serial, ends);
        params.subject_alt_names = vec![match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.try_into().map_err(failed)?),
        }];
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let server = ExtendedKeyUsagePurpose::ServerAuth;
        let client = ExtendedKeyUsagePurpose::ClientAuth;
        params.extended_key_usages = match subject {
            Subject::Member(name) => match name.holder() {
                // Nodes also connect to each other.
                Holder::Node(_) => vec![server, client],
                Holder::User(_) => vec![client],
            },
            Subject::Gate(_) => vec![server],
        };
        let made = params.signed_by(key, &self.issuer).map_err(failed)?;
        Ok(read(made.der()))
    }

    pub(crate) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }
}

/// Makes a private key.
pub(crate) fn new_key() -> Result<KeyPair, CliError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn params(common_name: &str, serial: Serial, ends: SystemTime) -> CertificateParams {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.serial_number = Some(serial.0.into());
    let now = SystemTime::now();
    params.not_before =
        (now - CLOCK_DIFFERENCE.min(ends.duration_since(now).unwrap_or_default())).into();
    params.not_after = ends.into();
    params
}

fn read(der: &[u8]) -> Certificate {
    Certificate::read(der).expect("a certificate that was just made can be read")
}

pub(super) fn failed(error: rcgen::Error) -> CliError {
    CliError::local("a key or certificate can't be made", error)
        .hint("what was written before is complete; run the command again")
}
