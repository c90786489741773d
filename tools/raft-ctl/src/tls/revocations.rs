//! Revocation lists (CRL): which certificates are no longer valid, although their time isn't over.

use std::collections::BTreeMap;

use pem::Pem;
use raft_ctl_core::error::CliError;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use time::OffsetDateTime;
use x509_parser::asn1_rs::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use super::authority::{Authority, failed};
use super::certificate::{Certificate, Serial, pem_parts};

const TAG: &str = "X509 CRL";

/// The revocation lists of a cluster, one for each CA.
#[derive(Clone, Default, Debug)]
pub(crate) struct Revocations(Vec<List>);

#[derive(Clone, Debug)]
struct List {
    der: Vec<u8>,
    /// The name of the CA that has signed the list.
    issuer: Vec<u8>,
    /// The revoked certificates, and since when.
    revoked: BTreeMap<Serial, OffsetDateTime>,
}

impl Revocations {
    pub(crate) fn read(text: &[u8]) -> Result<Revocations, String> {
        let parts = pem_parts(text, TAG)?;
        if parts.is_empty() && !text.trim_ascii().is_empty() {
            return Err("there is no revocation list in it".to_owned());
        }
        let lists = parts.iter().map(|part| List::read(part.contents()));
        lists.collect::<Result<_, _>>().map(Revocations)
    }

    pub(crate) fn pem(&self) -> String {
        self.0.iter().map(|list| pem::encode(&Pem::new(TAG, &list.der[..]))).collect()
    }

    /// Whether there is no list at all.
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        self.0.iter().any(|list| list.revoked.contains_key(&certificate.serial))
    }

    /// How many certificates are revoked.
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|list| list.revoked.len() as u64).sum()
    }

    /// Revokes certificates that `authority` has signed, and all that they have renewed.
    pub(crate) fn add(
        &mut self,
        authority: &Authority,
        certificates: &[Certificate],
    ) -> Result<(), CliError> {
        let issuer = &authority.certificate.subject;
        let place = self.0.iter().position(|list| list.issuer == *issuer);
        let mut revoked = place.map(|place| self.0.remove(place).revoked).unwrap_or_default();
        let now = OffsetDateTime::now_utc();
        for serial in certificates.iter().flat_map(|certificate| certificate.serial.with_earlier())
        {
            revoked.entry(serial).or_insert(now);
        }
        let made = CertificateRevocationListParams {
            this_update: now,
            // No list is published at fixed times, so this one is good for as long as its signer.
            next_update: authority.certificate.ends.into(),
            crl_number: SerialNumber::from(u64::try_from(now.unix_timestamp()).unwrap_or(0)),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(|(serial, since)| entry(serial, *since)).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let made = made.signed_by(&authority.issuer).map_err(failed)?;
        self.0.insert(0, List { der: made.der().to_vec(), issuer: issuer.clone(), revoked });
        Ok(())
    }
}

impl List {
    fn read(der: &[u8]) -> Result<List, String> {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| format!("not a revocation list: {error}"))?;
        let revoked = list.iter_revoked_certificates().map(|revoked| {
            let since = OffsetDateTime::from_unix_timestamp(revoked.revocation_date.timestamp());
            (Serial(revoked.raw_serial().to_vec()), since.unwrap_or(OffsetDateTime::UNIX_EPOCH))
        });
        let issuer = list.issuer().as_raw().to_vec();
        Ok(List { der: der.to_vec(), issuer, revoked: revoked.collect() })
    }
}

fn entry(serial: &Serial, since: OffsetDateTime) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.0.clone().into(),
        revocation_time: since,
        reason_code: None,
        invalidity_date: None,
    }
}
