//! The validity periods of a certificate chain, and expiry warnings.
//!
//! A certificate is useless once any of its issuers has expired, so [`Validity`] holds a period for
//! each certificate from the leaf to the CA.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

const SECONDS_PER_HOUR: u64 = 3600;

/// The expiry warning starts when the remaining time drops below lifetime / this divisor. Tools
/// that renew short-lived certificates do so earlier, so those cause no warning.
const WARNING_DIVISOR: u64 = 10;

/// The warning starts at most 30 days before expiry.
const MAX_WARNING_SECONDS: u64 = 30 * 24 * SECONDS_PER_HOUR;

/// The maximum number of certificates read from a chain.
const MAX_CHAIN_LEN: usize = 16;

/// The validity periods of a certificate and of the CAs that it depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The period of the certificate, followed by those of its issuers up to the CA. There is at
    /// least one.
    periods: Vec<ValidityPeriod>,
    /// The file to mention in warnings.
    file: Option<PathBuf>,
}

/// The first and the last second in which one certificate is valid, in Unix time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ValidityPeriod {
    role: ChainRole,
    not_before: u64,
    not_after: u64,
}

/// The position of a certificate in its chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChainRole {
    Leaf,
    Intermediate,
    /// The root. Nodes and native clients trust it even after it expires, but it can no longer
    /// issue certificates, and other programs reject it.
    Ca,
}

impl Validity {
    /// Reads the validity of the leaf of `chain`, and of its issuers in `chain` and `cas`.
    /// Unrelated certificates are ignored.
    pub(super) fn from_chain(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
    ) -> Result<Validity, webpki::Error> {
        let (leaf, rest) = chain.split_first().ok_or(webpki::Error::BadDer)?;
        let leaf = EndEntityCert::try_from(leaf)?;
        let mut periods = vec![ValidityPeriod::from_certificate(&leaf, ChainRole::Leaf)?];
        let mut intermediates =
            parse_issuers(&rest[..rest.len().min(MAX_CHAIN_LEN)], ChainRole::Intermediate);
        let mut cas = parse_issuers(cas, ChainRole::Ca);

        // Follow the issuer names upwards. Each issuer is removed from its list, so the loop
        // terminates even on a cycle.
        let mut issuer_name = leaf.issuer().to_vec();
        loop {
            let issuer = take_issuer(&mut cas, &issuer_name)
                .or_else(|| take_issuer(&mut intermediates, &issuer_name));
            let Some(Issuer { certificate, period }) = issuer else { break };
            let is_self_signed = certificate.issuer() == certificate.subject();
            // A chain may include its root, which then counts as the CA.
            if period.role == ChainRole::Ca || is_self_signed {
                periods.push(ValidityPeriod { role: ChainRole::Ca, ..period });
                break;
            }
            periods.push(period);
            issuer_name = certificate.issuer().to_vec();
        }
        Ok(Validity { periods, file: None })
    }

    /// Reads the validity of the CA that expires last, since the other CAs may be about to be
    /// retired.
    pub(super) fn from_cas(cas: &[CertificateDer<'_>]) -> Option<Validity> {
        let periods = parse_issuers(cas, ChainRole::Ca).into_iter().map(|issuer| issuer.period);
        let last_to_expire = periods.max_by_key(|period| period.not_after)?;
        Some(Validity { periods: vec![last_to_expire], file: None })
    }

    /// Sets the file to mention in warnings.
    pub(super) fn with_file(self, file: &Path) -> Validity {
        Validity { file: Some(file.to_owned()), ..self }
    }

    /// The last second in which the certificate and all its CAs are valid.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        from_unix_secs(self.periods.iter().map(|period| period.not_after).min().unwrap_or_default())
    }

    /// The last second in which the leaf certificate is valid.
    pub(super) fn leaf_expires_at(&self) -> SystemTime {
        from_unix_secs(self.periods[0].not_after)
    }

    /// The last second in which a handshake accepts the certificate. To learn what else is wrong with an
    /// expired certificate, verify it at this time: at a later one, the library reports only the expiry.
    pub(super) fn last_accepted_time(&self) -> UnixTime {
        let not_after =
            self.verified_periods().map(|period| period.not_after).min().unwrap_or_default();
        UnixTime::since_unix_epoch(Duration::from_secs(not_after))
    }

    /// Whether a handshake accepts the certificate at this time.
    #[must_use]
    pub fn is_accepted(&self, now: SystemTime) -> bool {
        self.verified_periods()
            .all(|period| (period.not_before..=period.not_after).contains(&to_unix_secs(now)))
    }

    /// Whether the validity periods of the certificate and all its CAs have started. If so, any
    /// [problem](Validity::problem) is a past or imminent expiry.
    #[doc(hidden)]
    #[must_use]
    pub fn has_started(&self, now: SystemTime) -> bool {
        self.periods.iter().all(|period| period.not_before <= to_unix_secs(now))
    }

    /// The periods that a handshake checks.
    fn verified_periods(&self) -> impl Iterator<Item = &ValidityPeriod> {
        self.periods.iter().filter(|period| period.role != ChainRole::Ca)
    }

    /// Describes the certificate in the chain that is invalid or expires soon, if any. "Soon" means
    /// within min(lifetime / 10, 30 days).
    #[must_use]
    pub fn problem(&self, now: SystemTime) -> Option<String> {
        let now = to_unix_secs(now);
        // If several expire together, report the issuer, because a certificate can't be renewed
        // before its CA.
        let issuers_first = self.periods.iter().rev();
        let expires_soon =
            |period: &ValidityPeriod| now + self.warning_lead_secs(period) > period.not_after;
        let affected =
            issuers_first.filter(|period| now < period.not_before || expires_soon(period));
        // A certificate that isn't valid yet is the most urgent, followed by the first to expire.
        let period = affected
            .min_by_key(|period| if now < period.not_before { 0 } else { period.not_after })?;
        let subject = match period.role {
            ChainRole::Leaf => "its certificate",
            ChainRole::Intermediate => "its intermediate CA",
            ChainRole::Ca => "its CA",
        };
        Some(if now < period.not_before {
            format!("{subject} isn't valid yet: check this host's clock")
        } else if now <= period.not_after {
            format!("{subject} expires in {}: renew it", format_remaining(period.not_after - now))
        } else {
            format!("{subject} has expired: renew it")
        })
    }

    /// How many seconds before the expiry of `period` its warning starts.
    fn warning_lead_secs(&self, period: &ValidityPeriod) -> u64 {
        // The operator's renewal schedule follows the lifetime of the leaf, even if a CA has a
        // shorter one.
        let lifetime = period.lifetime_secs().max(self.periods[0].lifetime_secs());
        (lifetime / WARNING_DIVISOR).min(MAX_WARNING_SECONDS)
    }

    /// The [problem](Validity::problem), prefixed with the certificate's file name if known.
    #[must_use]
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let problem = self.problem(now)?;
        Some(match &self.file {
            Some(file) => format!("{}: {problem}", file.display()),
            None => problem,
        })
    }
}

impl ValidityPeriod {
    /// webpki has no accessor for the validity period, but its errors contain the bounds. So this
    /// verifies the certificate at the earliest and the latest possible time. webpki checks the
    /// time first, so no signature is verified.
    fn from_certificate(
        certificate: &EndEntityCert<'_>,
        role: ChainRole,
    ) -> Result<ValidityPeriod, webpki::Error> {
        let error_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let usage = KeyUsage::client_auth();
            certificate.verify_for_usage(&[], &[], &[], time, usage, None, None).err()
        };
        let start = match error_at(0) {
            Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        match error_at(u64::MAX) {
            Some(webpki::Error::CertExpired { not_after, .. }) => {
                Ok(ValidityPeriod { role, not_before: start, not_after: not_after.as_secs() })
            }
            other => Err(other.unwrap_or(webpki::Error::BadDerTime)),
        }
    }

    const fn lifetime_secs(&self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }
}

/// The certificate of a CA or an intermediate CA.
struct Issuer<'a> {
    certificate: EndEntityCert<'a>,
    period: ValidityPeriod,
}

/// Parses certificates, skipping malformed ones.
fn parse_issuers<'a>(certificates: &'a [CertificateDer<'a>], role: ChainRole) -> Vec<Issuer<'a>> {
    let parse = |der| {
        let certificate = EndEntityCert::try_from(der).ok()?;
        let period = ValidityPeriod::from_certificate(&certificate, role).ok()?;
        Some(Issuer { certificate, period })
    };
    certificates.iter().filter_map(parse).collect()
}

/// Removes the issuer `name` from the list. A renewed issuer has several certificates, and then the
/// earliest start and the latest expiry apply.
fn take_issuer<'a>(issuers: &mut Vec<Issuer<'a>>, name: &[u8]) -> Option<Issuer<'a>> {
    let matching =
        issuers.iter().enumerate().filter(|(_, issuer)| issuer.certificate.subject() == name);
    let earliest_start = matching.clone().map(|(_, issuer)| issuer.period.not_before).min()?;
    let (position, _) = matching.max_by_key(|(_, issuer)| issuer.period.not_after)?;
    let mut last_to_expire = issuers.swap_remove(position);
    last_to_expire.period.not_before = earliest_start;
    Some(last_to_expire)
}

/// Formats a remaining time. The text changes at most once an hour, because each distinct warning
/// is logged.
fn format_remaining(seconds: u64) -> String {
    match seconds / SECONDS_PER_HOUR {
        0 => "less than an hour".to_owned(),
        1 => "one hour".to_owned(),
        hours @ 2..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

/// Converts from Unix time. This can't overflow, because a certificate's year is at most 9999.
fn from_unix_secs(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn to_unix_secs(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
