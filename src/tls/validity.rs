//! When a certificate and its CAs are valid, and when to warn of their end.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

/// The warning begins when one of so many parts of a certificate's lifetime is left. Programs that renew
/// short-lived certificates do so earlier, so these cause no warning.
const WARNING_PARTS: u64 = 10;

/// The longest time of a warning, in seconds.
const MAX_WARNING_SECONDS: u64 = 30 * 24 * 3600;

/// The most certificates of a chain that are read.
const MAX_CHAIN: usize = 16;

/// When a certificate and the CAs that it depends on are valid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Validity {
    /// At least one. Each is followed by that of its issuer.
    periods: Vec<Period>,
    file: Option<PathBuf>,
}

/// The first and the last second in which one certificate is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Period {
    of: Part,
    begin: u64,
    end: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    Certificate,
    Intermediate,
    /// Nodes and their clients trust it even after its end. But it can't issue certificates any more,
    /// and other programs refuse it.
    Ca,
}

impl Validity {
    /// That of the first certificate of `chain`, and of its issuers there and in `cas`. Other
    /// certificates don't count.
    pub(super) fn of_chain(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
    ) -> Result<Validity, webpki::Error> {
        let (first, rest) = chain.split_first().ok_or(webpki::Error::BadDer)?;
        let first = EndEntityCert::try_from(first)?;
        let mut periods = vec![Period::read(&first, Part::Certificate)?];
        let mut intermediates = read_all(&rest[..rest.len().min(MAX_CHAIN)], Part::Intermediate);
        let mut cas = read_all(cas, Part::Ca);
        let mut issuer = first.issuer().to_vec();
        while let Some((certificate, period)) =
            take_named(&mut cas, &issuer).or_else(|| take_named(&mut intermediates, &issuer))
        {
            if period.of == Part::Ca || certificate.issuer() == certificate.subject() {
                periods.push(Period { of: Part::Ca, ..period });
                break;
            }
            periods.push(period);
            issuer = certificate.issuer().to_vec();
        }
        Ok(Validity { periods, file: None })
    }

    /// That of the CA that lasts longest. The others may be on their way out.
    pub(super) fn of_cas(cas: &[CertificateDer<'_>]) -> Option<Validity> {
        let periods = read_all(cas, Part::Ca).into_iter().map(|(_, period)| period);
        Some(Validity { periods: vec![periods.max_by_key(|period| period.end)?], file: None })
    }

    /// The same, for warnings that name this file.
    pub(super) fn in_file(self, file: &Path) -> Validity {
        Validity { file: Some(file.to_owned()), ..self }
    }

    /// The last second in which the certificate and all its CAs are valid.
    #[must_use]
    pub fn end(&self) -> SystemTime {
        time(self.periods.iter().map(|period| period.end).min().unwrap_or_default())
    }

    /// The last second of the certificate itself.
    pub(super) fn own_end(&self) -> SystemTime {
        time(self.periods[0].end)
    }

    /// The last second in which a handshake accepts the certificate. Later, the library says only that
    /// it has expired, whatever else is wrong with it.
    pub(super) fn last_accepted(&self) -> UnixTime {
        let end = self.verified().map(|period| period.end).min().unwrap_or_default();
        UnixTime::since_unix_epoch(Duration::from_secs(end))
    }

    /// Whether a handshake accepts the certificate at this time.
    #[must_use]
    pub fn is_accepted(&self, now: SystemTime) -> bool {
        self.verified().all(|period| (period.begin..=period.end).contains(&seconds(now)))
    }

    fn verified(&self) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(|period| period.of != Part::Ca)
    }

    /// Says which certificate isn't valid or ends soon, if one does. Soon is within a tenth of its
    /// lifetime, and within 30 days.
    #[must_use]
    pub fn problem(&self, now: SystemTime) -> Option<String> {
        let now = seconds(now);
        // Whoever renews the certificate goes by its lifetime, even if a CA has a shorter one.
        let warning = |period: &Period| {
            let lifetime = period.lifetime().max(self.periods[0].lifetime());
            (lifetime / WARNING_PARTS).min(MAX_WARNING_SECONDS)
        };
        let is_due = |period: &&Period| now < period.begin || now + warning(period) > period.end;
        // A certificate that ends with its CA can't be renewed before that one.
        let due = self.periods.iter().rev().filter(is_due);
        let period = due.min_by_key(|period| if now < period.begin { 0 } else { period.end })?;
        let what = match period.of {
            Part::Certificate => "its certificate",
            Part::Intermediate => "its intermediate CA",
            Part::Ca => "its CA",
        };
        Some(match period.end.checked_sub(now) {
            _ if now < period.begin => format!("{what} isn't valid yet: check this host's clock"),
            Some(left) => format!("{what} expires in {}: renew it", time_left(left)),
            None => format!("{what} has expired: renew it"),
        })
    }

    /// The [problem](Validity::problem), after the name of the certificate's file if it has one.
    #[must_use]
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let problem = self.problem(now)?;
        Some(match &self.file {
            Some(file) => format!("{}: {problem}", file.display()),
            None => problem,
        })
    }
}

impl Period {
    /// The library tells the times only as the reasons why a certificate isn't valid earlier and later. It
    /// checks that before anything else, so this costs no signature.
    fn read(certificate: &EndEntityCert<'_>, of: Part) -> Result<Period, webpki::Error> {
        let refusal = |seconds| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            let usage = KeyUsage::client_auth();
            certificate.verify_for_usage(&[], &[], &[], at, usage, None, None).err()
        };
        let begin = match refusal(0) {
            Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        match refusal(u64::MAX) {
            Some(webpki::Error::CertExpired { not_after, .. }) => {
                Ok(Period { of, begin, end: not_after.as_secs() })
            }
            other => Err(other.unwrap_or(webpki::Error::BadDerTime)),
        }
    }

    const fn lifetime(&self) -> u64 {
        self.end.saturating_sub(self.begin)
    }
}

type Issuer<'a> = (EndEntityCert<'a>, Period);

/// Those of the certificates that can be read.
fn read_all<'a>(certificates: &'a [CertificateDer<'a>], of: Part) -> Vec<Issuer<'a>> {
    let read = |der| {
        let certificate = EndEntityCert::try_from(der).ok()?;
        let period = Period::read(&certificate, of).ok()?;
        Some((certificate, period))
    };
    certificates.iter().filter_map(read).collect()
}

/// Takes the issuer with this name. If it was renewed, the first begin and the last end count.
fn take_named<'a>(issuers: &mut Vec<Issuer<'a>>, name: &[u8]) -> Option<Issuer<'a>> {
    let named = issuers.iter().enumerate().filter(|(_, (issuer, _))| issuer.subject() == name);
    let begin = named.clone().map(|(_, (_, period))| period.begin).min()?;
    let (place, _) = named.max_by_key(|(_, (_, period))| period.end)?;
    let (issuer, period) = issuers.swap_remove(place);
    Some((issuer, Period { begin, ..period }))
}

/// The text changes at most once an hour, since each new one is logged.
fn time_left(seconds: u64) -> String {
    match seconds / 3600 {
        0 => "less than an hour".to_owned(),
        1 => "one hour".to_owned(),
        hours @ 2..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

/// A certificate may have any year up to 9999, which every system time can express.
fn time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
