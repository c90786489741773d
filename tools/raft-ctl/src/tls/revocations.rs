//! Certificate revocation lists (CRLs), which invalidate certificates before they expire.

use std::collections::BTreeMap;

use pem::Pem;
use raft_ctl_core::error::CliError;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use time::OffsetDateTime;
use x509_parser::asn1_rs::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use super::authority::{CertificateAuthority, generation_error};
use super::certificate::{Certificate, CertificateSerial, parse_pem_sections};

const PEM_TAG: &str = "X509 CRL";

/// The revocation lists of a cluster, one for each CA.
#[derive(Clone, Default, Debug)]
pub(crate) struct RevocationLists(Vec<Crl>);

#[derive(Clone, Debug)]
struct Crl {
    der: Vec<u8>,
    /// The name of the CA that has signed the list.
    issuer: Vec<u8>,
    /// The revocation time of each revoked certificate.
    revoked: BTreeMap<CertificateSerial, OffsetDateTime>,
}

impl RevocationLists {
    pub(crate) fn from_pem(text: &[u8]) -> Result<RevocationLists, String> {
        let sections = parse_pem_sections(text, PEM_TAG)?;
        if sections.is_empty() && !text.trim_ascii().is_empty() {
            return Err("there is no revocation list in it".to_owned());
        }
        let lists = sections.iter().map(|section| Crl::from_der(section.contents()));
        lists.collect::<Result<_, _>>().map(RevocationLists)
    }

    pub(crate) fn to_pem(&self) -> String {
        self.0.iter().map(|list| pem::encode(&Pem::new(PEM_TAG, &list.der[..]))).collect()
    }

    /// Whether there is no list at all.
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        self.0.iter().any(|list| list.revoked.contains_key(&certificate.serial))
    }

    pub(crate) fn revoked_count(&self) -> u64 {
        self.0.iter().map(|list| list.revoked.len() as u64).sum()
    }

    /// Revokes certificates signed by `authority`, along with the predecessors that they renewed.
    pub(crate) fn revoke(
        &mut self,
        authority: &CertificateAuthority,
        certificates: &[Certificate],
    ) -> Result<(), CliError> {
        let issuer = &authority.certificate.subject;
        let position = self.0.iter().position(|list| list.issuer == *issuer);
        let mut revoked =
            position.map(|position| self.0.remove(position).revoked).unwrap_or_default();
        let now = OffsetDateTime::now_utc();
        for serial in
            certificates.iter().flat_map(|certificate| certificate.serial.with_predecessors())
        {
            revoked.entry(serial).or_insert(now);
        }
        let params = CertificateRevocationListParams {
            this_update: now,
            // Lists aren't published on a schedule, so this one stays valid for as long as its CA.
            next_update: authority.certificate.not_after.into(),
            crl_number: SerialNumber::from(u64::try_from(now.unix_timestamp()).unwrap_or(0)),
            issuing_distribution_point: None,
            revoked_certs: revoked
                .iter()
                .map(|(serial, revoked_at)| crl_entry(serial, *revoked_at))
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let crl = params.signed_by(&authority.issuer).map_err(generation_error)?;
        self.0.insert(0, Crl { der: crl.der().to_vec(), issuer: issuer.clone(), revoked });
        Ok(())
    }
}

impl Crl {
    fn from_der(der: &[u8]) -> Result<Crl, String> {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| format!("not a revocation list: {error}"))?;
        let revoked = list.iter_revoked_certificates().map(|revoked| {
            let revoked_at =
                OffsetDateTime::from_unix_timestamp(revoked.revocation_date.timestamp());
            (
                CertificateSerial(revoked.raw_serial().to_vec()),
                revoked_at.unwrap_or(OffsetDateTime::UNIX_EPOCH),
            )
        });
        let issuer = list.issuer().as_raw().to_vec();
        Ok(Crl { der: der.to_vec(), issuer, revoked: revoked.collect() })
    }
}

fn crl_entry(serial: &CertificateSerial, revoked_at: OffsetDateTime) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.0.clone().into(),
        revocation_time: revoked_at,
        reason_code: None,
        invalidity_date: None,
    }
}
