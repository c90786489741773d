//! The certificate authority (CA) of a cluster.

use std::time::{Duration, SystemTime};

use raft_client::tls::CertificateSubject;
use raft_ctl_core::error::CliError;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};

use super::certificate::{Certificate, CertificateSerial};
use super::subject::Subject;

/// Certificates are backdated by this much, in case another host's clock is behind. Short-lived
/// ones are backdated less, since expiry warnings are timed relative to the validity period.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// A CA with its private key.
pub(crate) struct CertificateAuthority {
    pub(crate) certificate: Certificate,
    pub(super) issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a cluster's CA. Its name has a random part, so that successive CAs of one cluster
    /// have different names.
    pub(crate) fn create(
        cluster_name: &str,
        key: KeyPair,
        validity: Duration,
    ) -> Result<CertificateAuthority, CliError> {
        let name = format!("raft {cluster_name} CA {:08x}", rand::random::<u32>());
        let mut params =
            base_params(&name, CertificateSerial::generate(), SystemTime::now() + validity);
        // A path length of 0 forbids intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(generation_error)?;
        CertificateAuthority::from_parts(parse_generated(certificate.der()), key)
    }

    /// Builds a CA from its certificate and the matching key.
    pub(crate) fn from_parts(
        certificate: Certificate,
        key: KeyPair,
    ) -> Result<CertificateAuthority, CliError> {
        let issuer = Issuer::from_ca_cert_der(&certificate.der[..].into(), key);
        Ok(CertificateAuthority { certificate, issuer: issuer.map_err(generation_error)? })
    }

    /// Signs a certificate for `key`. The certificate expires no later than the CA.
    pub(crate) fn issue(
        &self,
        subject: &Subject,
        serial: CertificateSerial,
        key: &KeyPair,
        validity: Duration,
    ) -> Result<Certificate, CliError> {
        let not_after = (SystemTime::now() + validity).min(self.certificate.not_after);
        let subject_name = match subject {
            Subject::Member(name) => name.to_string(),
            Subject::Gate(subject_name) => subject_name.clone(),
        };
        let mut params = base_params(&subject_name, serial, not_after);
        params.subject_alt_names = vec![match subject_name.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(subject_name.try_into().map_err(generation_error)?),
        }];
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let server_auth = ExtendedKeyUsagePurpose::ServerAuth;
        let client_auth = ExtendedKeyUsagePurpose::ClientAuth;
        params.extended_key_usages = match subject {
            Subject::Member(name) => match name.subject() {
                // Nodes also connect to each other.
                CertificateSubject::Node(_) => vec![server_auth, client_auth],
                CertificateSubject::User(_) => vec![client_auth],
            },
            Subject::Gate(_) => vec![server_auth],
        };
        let certificate = params.signed_by(key, &self.issuer).map_err(generation_error)?;
        Ok(parse_generated(certificate.der()))
    }

    pub(crate) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }
}

/// Generates an ECDSA P-256 key pair.
pub(crate) fn generate_key() -> Result<KeyPair, CliError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generation_error)
}

fn base_params(
    common_name: &str,
    serial: CertificateSerial,
    not_after: SystemTime,
) -> CertificateParams {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.serial_number = Some(serial.0.into());
    let now = SystemTime::now();
    params.not_before =
        (now - MAX_CLOCK_SKEW.min(not_after.duration_since(now).unwrap_or_default())).into();
    params.not_after = not_after.into();
    params
}

fn parse_generated(der: &[u8]) -> Certificate {
    Certificate::from_der(der).expect("a freshly generated certificate can be parsed")
}

pub(super) fn generation_error(error: rcgen::Error) -> CliError {
    CliError::local_io("can't generate a key or certificate", error)
        .hint("what was written before is complete; run the command again")
}
