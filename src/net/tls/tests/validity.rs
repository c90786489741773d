//! Tests of expiry warnings: which certificate they report, and when they start.

use std::time::{Duration, SystemTime};

use super::certificates::DAY;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn warning_starts_in_last_tenth_of_lifetime_capped_at_30_days() {
    let authority = TestCa::new("CA");
    let now = SystemTime::now();
    for (lifetime, lead_time, remaining_text) in [
        (365 * DAY, 30 * DAY, "29 days"),
        (20 * DAY, 2 * DAY, "47 hours"),
        (HOUR, HOUR / 10, "less than an hour"),
    ] {
        let expires_at = now + lifetime;
        let minute = HOUR / 60;
        let credentials = load_credentials(
            &authority,
            Some(&authority.issue_between(NODE1_NAME, 1, now, expires_at)),
        );
        let problem = |time| credentials.validity().problem(time);
        assert_eq!([problem(now), problem(expires_at - lead_time - minute)], [None, None]);
        let expected = format!("its certificate expires in {remaining_text}: renew it");
        assert_eq!(problem(expires_at - lead_time + minute), Some(expected));
        assert_eq!(problem(expires_at + minute).unwrap(), "its certificate has expired: renew it");
        assert!(problem(now - minute).unwrap().contains("isn't valid yet"));
        let is_accepted = [now - minute, now, expires_at, expires_at + minute]
            .map(|time| credentials.validity().is_accepted(time));
        assert_eq!(is_accepted, [false, true, true, false]);
        let has_started = [now - minute, now, expires_at + minute]
            .map(|time| credentials.validity().has_started(time));
        assert_eq!(has_started, [false, true, true]);
    }
}

#[test]
fn only_intermediate_cas_in_the_chain_affect_validity() {
    let root = TestCa::new("root");
    let now = SystemTime::now();
    let intermediate = TestCa::valid_until("intermediate", now + 10 * DAY + HOUR, Some(&root));
    let unused = TestCa::valid_until("unused", now - DAY, Some(&root));
    let mut cert = intermediate.issue(NODE1_NAME, 1);
    cert.certificate += &(unused.pem() + &intermediate.pem());
    let credentials = load_credentials(&root, Some(&cert));
    let validity = credentials.validity();
    assert_eq!(validity.problem(now).unwrap(), "its intermediate CA expires in 10 days: renew it");
    assert!(validity.expires_at() > now + 10 * DAY && validity.expires_at() < now + 11 * DAY);
    assert!(validity.is_accepted(now) && !validity.is_accepted(now + 11 * DAY));
}

#[test]
fn renewed_intermediate_ca_may_be_installed_early() {
    let root = TestCa::new("root");
    let now = SystemTime::now();
    let intermediate = TestCa::valid_until("intermediate", now + 3000 * DAY, Some(&root));
    let renewal = TestCa::valid_between("intermediate", now + DAY, now + 3300 * DAY, Some(&root));
    let mut cert = intermediate.issue(NODE1_NAME, 1);
    cert.certificate += &(intermediate.pem() + &renewal.pem());
    let credentials = load_credentials(&root, Some(&cert));
    assert_eq!(credentials.validity().problem(now), None);
    assert!(credentials.validity().is_accepted(now));
}

#[test]
fn expiring_ca_is_reported_unless_replaced() {
    let directory = TempDir::new().unwrap();
    let now = SystemTime::now();
    let old_ca = TestCa::valid_until("old", now + 3 * DAY + HOUR, None);
    let new_ca = TestCa::new("new");
    let validity = |cert: Option<CertifiedKeyPem>, cas: String| {
        let files = write_tls_files(directory.path(), &old_ca, cert.as_ref());
        write_private_file(&files.ca, &cas);
        Credentials::load(&files).unwrap().validity().clone()
    };
    let ca_bundle = || old_ca.pem() + &new_ca.pem();
    for expiring in
        [validity(Some(old_ca.issue(NODE1_NAME, 1)), ca_bundle()), validity(None, old_ca.pem())]
    {
        assert_eq!(expiring.problem(now).unwrap(), "its CA expires in 3 days: renew it");
        assert!(expiring.is_accepted(now + 4 * DAY), "a CA in ca.pem is trusted after it expires");
    }
    assert_eq!(validity(Some(new_ca.issue(NODE1_NAME, 1)), ca_bundle()).problem(now), None);
    assert_eq!(validity(None, ca_bundle()).problem(now), None);
}
