//! A CA for tests, and the certificates that it issues.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

pub const DAY: Duration = Duration::from_secs(24 * 3600);

pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A certificate and its private key, in PEM format.
pub struct CertifiedKeyPem {
    pub certificate: String,
    pub key: String,
}

impl TestCa {
    pub fn new(name: &str) -> TestCa {
        TestCa::valid_until(name, SystemTime::now() + 3650 * DAY, None)
    }

    /// Creates a CA that expires at `not_after`. With a `parent`, it is an intermediate CA.
    pub fn valid_until(name: &str, not_after: SystemTime, parent: Option<&TestCa>) -> TestCa {
        TestCa::valid_between(name, UNIX_EPOCH + 5 * 365 * DAY, not_after, parent)
    }

    /// Like `valid_until`, but the CA is valid only from `not_before`.
    pub fn valid_between(
        name: &str,
        not_before: SystemTime,
        not_after: SystemTime,
        parent: Option<&TestCa>,
    ) -> TestCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_before = date_time_ymd(1970, 1, 1) + since_unix_epoch(not_before);
        params.not_after = date_time_ymd(1970, 1, 1) + since_unix_epoch(not_after);
        let key = KeyPair::generate().expect("failed to generate a key");
        let issuer = match parent {
            Some(parent) => CertifiedIssuer::signed_by(params, key, &parent.issuer),
            None => CertifiedIssuer::self_signed(params, key),
        };
        TestCa { issuer: issuer.expect("failed to sign the CA certificate") }
    }

    /// The CA certificate in PEM format.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Issues a one-year certificate for the DNS name `name`.
    pub fn issue(&self, name: &str, serial: u64) -> CertifiedKeyPem {
        self.issue_until(name, serial, SystemTime::now() + 365 * DAY)
    }

    /// Issues a certificate that expires at `not_after`.
    pub fn issue_until(&self, name: &str, serial: u64, not_after: SystemTime) -> CertifiedKeyPem {
        self.issue_between(name, serial, SystemTime::now() - 3650 * DAY, not_after)
    }

    /// Issues a certificate that is valid from `not_before` until `not_after`.
    pub fn issue_between(
        &self,
        name: &str,
        serial: u64,
        not_before: SystemTime,
        not_after: SystemTime,
    ) -> CertifiedKeyPem {
        let (mut params, key) = leaf_params(name, serial, not_after);
        params.not_before = date_time_ymd(1970, 1, 1) + since_unix_epoch(not_before);
        let certificate =
            params.signed_by(&key, &self.issuer).expect("failed to sign the certificate").pem();
        CertifiedKeyPem { certificate, key: key.serialize_pem() }
    }

    /// Issues a certificate without the server authentication usage, which a node needs.
    pub fn issue_client_only(&self, name: &str, serial: u64) -> CertifiedKeyPem {
        let (mut params, key) = leaf_params(name, serial, SystemTime::now() + 365 * DAY);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate =
            params.signed_by(&key, &self.issuer).expect("failed to sign the certificate").pem();
        CertifiedKeyPem { certificate, key: key.serialize_pem() }
    }

    /// Returns a CRL in PEM format that revokes the given serial numbers.
    pub fn revocation_list(&self, serials: &[u64]) -> String {
        let now = date_time_ymd(1970, 1, 1) + since_unix_epoch(SystemTime::now());
        let revocation_entry = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + 365 * DAY,
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revocation_entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let crl = params.signed_by(&self.issuer).expect("failed to sign the CRL");
        crl.pem().expect("failed to encode the CRL")
    }
}

/// A certificate that no CA has issued.
pub fn self_signed(name: &str) -> CertifiedKeyPem {
    let (params, key) = leaf_params(name, 1, SystemTime::now() + 365 * DAY);
    let certificate = params.self_signed(&key).expect("failed to sign the certificate").pem();
    CertifiedKeyPem { certificate, key: key.serialize_pem() }
}

impl CertifiedKeyPem {
    /// Writes `NAME.pem` and `NAME.key`.
    pub fn write(&self, directory: &Path, name: &str) {
        write_private_file(&directory.join(format!("{name}.pem")), &self.certificate);
        write_private_file(&directory.join(format!("{name}.key")), &self.key);
    }
}

/// Replaces a file atomically, so that a node never reads a partial file. Only the owner may read
/// it.
pub fn write_private_file(path: &Path, text: &str) {
    let temp_path = path.with_extension("new");
    fs::write(&temp_path, text).expect("failed to write the file");
    fs::set_permissions(&temp_path, Permissions::from_mode(0o600))
        .expect("failed to set the permissions");
    fs::rename(&temp_path, path).expect("failed to rename the file");
}

fn leaf_params(name: &str, serial: u64, not_after: SystemTime) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new(vec![name.to_owned()]).expect("invalid DNS name");
    params.serial_number = Some(SerialNumber::from(serial));
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(1970, 1, 1) + since_unix_epoch(not_after);
    (params, KeyPair::generate().expect("failed to generate a key"))
}

fn since_unix_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).expect("the time is after the Unix epoch")
}
