//! Which end is warned of, and from when on.

use std::time::{Duration, SystemTime};

use super::certificates::DAY;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn the_warning_begins_with_the_last_tenth_of_the_lifetime_and_30_days_before_the_end_at_most() {
    let authority = Authority::new("CA");
    let now = SystemTime::now();
    for (lifetime, warning, left) in [
        (365 * DAY, 30 * DAY, "29 days"),
        (20 * DAY, 2 * DAY, "47 hours"),
        (HOUR, HOUR / 10, "less than an hour"),
    ] {
        let end = now + lifetime;
        let minute = HOUR / 60;
        let credentials = credentials(&authority, Some(&authority.issue_between(ONE, 1, now, end)));
        let problem = |at| credentials.validity().problem(at);
        assert_eq!([problem(now), problem(end - warning - minute)], [None, None]);
        let expected = format!("its certificate expires in {left}: renew it");
        assert_eq!(problem(end - warning + minute), Some(expected));
        assert_eq!(problem(end + minute).unwrap(), "its certificate has expired: renew it");
        assert!(problem(now - minute).unwrap().contains("isn't valid yet"));
        let accepted =
            [now - minute, now, end, end + minute].map(|at| credentials.validity().is_accepted(at));
        assert_eq!(accepted, [false, true, true, false]);
        let has_begun =
            [now - minute, now, end + minute].map(|at| credentials.validity().has_begun(at));
        assert_eq!(has_begun, [false, true, true]);
    }
}

#[test]
fn an_intermediate_ca_counts_if_the_certificate_depends_on_it() {
    let root = Authority::new("root");
    let now = SystemTime::now();
    let intermediate = Authority::until("intermediate", now + 10 * DAY + HOUR, Some(&root));
    let unused = Authority::until("unused", now - DAY, Some(&root));
    let mut issued = intermediate.issue(ONE, 1);
    issued.certificate += &(unused.pem() + &intermediate.pem());
    let credentials = credentials(&root, Some(&issued));
    let validity = credentials.validity();
    assert_eq!(validity.problem(now).unwrap(), "its intermediate CA expires in 10 days: renew it");
    assert!(validity.end() > now + 10 * DAY && validity.end() < now + 11 * DAY);
    assert!(validity.is_accepted(now) && !validity.is_accepted(now + 11 * DAY));
}

#[test]
fn the_renewal_of_an_intermediate_ca_may_be_in_the_file_before_it_begins() {
    let root = Authority::new("root");
    let now = SystemTime::now();
    let intermediate = Authority::until("intermediate", now + 3000 * DAY, Some(&root));
    let renewal = Authority::between("intermediate", now + DAY, now + 3300 * DAY, Some(&root));
    let mut issued = intermediate.issue(ONE, 1);
    issued.certificate += &(intermediate.pem() + &renewal.pem());
    let credentials = credentials(&root, Some(&issued));
    assert_eq!(credentials.validity().problem(now), None);
    assert!(credentials.validity().is_accepted(now));
}

#[test]
fn the_ca_counts_but_not_one_that_was_replaced() {
    let directory = TempDir::new().unwrap();
    let now = SystemTime::now();
    let old = Authority::until("old", now + 3 * DAY + HOUR, None);
    let new = Authority::new("new");
    let validity = |issued: Option<Issued>, cas: String| {
        let files = files(directory.path(), &old, issued.as_ref());
        write(&files.ca, &cas);
        Credentials::load(&files).unwrap().validity().clone()
    };
    let both = || old.pem() + &new.pem();
    for ending in [validity(Some(old.issue(ONE, 1)), both()), validity(None, old.pem())] {
        assert_eq!(ending.problem(now).unwrap(), "its CA expires in 3 days: renew it");
        assert!(ending.is_accepted(now + 4 * DAY), "a CA in ca.pem is trusted after its end");
    }
    assert_eq!(validity(Some(new.issue(ONE, 1)), both()).problem(now), None);
    assert_eq!(validity(None, both()).problem(now), None);
}
