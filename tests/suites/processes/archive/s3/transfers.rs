//! Uploads, listings and downloads, with servers that fail or that differ from AWS.

use std::time::{Duration, Instant};

use raft_test_cluster::harness::{Cluster, Shape, assert_contains, wait_until};

use super::mock::Fault::{
    CutAfter, Discard, IgnoreRange, LoseAnswer, ReadSlowly, Refuse, RefuseEarly,
};
use super::mock::MockS3;
use super::mock::Operation::{AbortUpload, BeginUpload, CompleteUpload, Get, List, Put, PutPart};
use super::{TWO_PARTS_MEBIBYTES, put_mebibytes};

const STORED: &str = "stored a base";
const FAILED: &str = "can't be";
const RESTORE: &str = "restore restored.snap --force";

fn cluster_with(mebibytes: usize) -> Cluster {
    let cluster = Cluster::elected(&Shape::LONE);
    put_mebibytes(&cluster, mebibytes);
    cluster
}

/// Runs an archiver until it has stored a base or reported a failure. Returns its output.
fn try_base(mock: &MockS3, cluster: &Cluster) -> String {
    let archiver = mock.archive().follow(cluster, "");
    wait_until("the archiver to try a base", || {
        [STORED, FAILED].iter().any(|text| archiver.output().contains(text))
    });
    archiver.output()
}

#[track_caller]
fn assert_first_base_succeeds(mock: &MockS3, cluster: &Cluster) {
    let output = try_base(mock, cluster);
    assert!(!output.contains(FAILED), "{output}");
    mock.archive().run(cluster, RESTORE).expect(0);
}

/// An archive with a base of a little over one mebibyte.
fn small_archive() -> (MockS3, Cluster) {
    let cluster = cluster_with(1);
    let mock = MockS3::start();
    assert_contains(&try_base(&mock, &cluster), &[STORED]);
    (mock, cluster)
}

#[test]
fn answers_may_have_the_namespace_of_google_or_none() {
    let cluster = cluster_with(TWO_PARTS_MEBIBYTES);
    for namespace in ["xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
        let mock = MockS3::start();
        mock.set_namespace(namespace);
        assert_first_base_succeeds(&mock, &cluster);
    }
}

#[test]
fn backup_base_fails_if_the_target_loses_the_base() {
    let (mock, cluster) = small_archive();
    cluster.client().put_until_done("after the first base", "value");
    mock.script(|request| {
        (request.operation == Put && request.path.contains("bases/")).then_some(Discard)
    });
    let ran = mock.archive().run(&cluster, "base");
    assert_contains(&ran.errors, &["the target lacks the new base"]);
    assert!(!ran.out.contains(STORED), "{}", ran.out);
    ran.expect(4);

    mock.script(|_| None);
    assert_contains(&mock.archive().run(&cluster, "base").expect(0), &[STORED]);
}

#[test]
fn a_listing_has_all_pages_though_one_was_cut() {
    let (mock, cluster) = small_archive();
    // It fills the first page.
    mock.with_files(|files| files.insert("bases/.DS_Store".to_owned(), Vec::new()));
    mock.set_page_length(1);
    mock.fail_once(&[(List, CutAfter(50))]);
    mock.archive().run(&cluster, RESTORE).expect(0);
}

#[test]
fn a_part_is_sent_again_after_a_request_timeout() {
    let mock = MockS3::start();
    mock.fail_once(&[(PutPart, Refuse(400, "RequestTimeout"))]);
    assert_first_base_succeeds(&mock, &cluster_with(TWO_PARTS_MEBIBYTES));
    assert_eq!(mock.count(BeginUpload), 1);
    assert_eq!(mock.count(PutPart), 3);
}

#[test]
fn a_request_is_repeated_after_an_error_with_status_200() {
    let mock = MockS3::start();
    let operations = [Put, BeginUpload, PutPart, CompleteUpload];
    mock.fail_once(&operations.map(|operation| (operation, Refuse(200, "InternalError"))));
    assert_first_base_succeeds(&mock, &cluster_with(TWO_PARTS_MEBIBYTES));
    assert_eq!(mock.count(CompleteUpload), 2);
    let uploads = mock.requests(Put);
    assert!(uploads[1..].iter().any(|later| later.path == uploads[0].path));
}

#[test]
fn a_base_outlasts_seconds_of_throttling_with_few_requests() {
    const THROTTLED: Duration = Duration::from_secs(3);
    let mock = MockS3::start();
    let mut since = None;
    mock.script(move |request| {
        let is_throttled = request.operation == PutPart
            && since.get_or_insert_with(Instant::now).elapsed() < THROTTLED;
        is_throttled.then_some(Refuse(503, "SlowDown"))
    });
    assert_first_base_succeeds(&mock, &cluster_with(TWO_PARTS_MEBIBYTES));
    assert!(mock.count(PutPart) < 12);
}

#[test]
fn a_vanished_upload_has_succeeded_only_if_its_object_exists() {
    let cluster = cluster_with(TWO_PARTS_MEBIBYTES);
    let mock = MockS3::start();
    mock.set_write_only(true);
    mock.fail_once(&[(CompleteUpload, LoseAnswer)]);
    assert_contains(&try_base(&mock, &cluster), &[STORED]);
    assert_eq!(mock.count(BeginUpload), 1);
    assert_eq!(mock.count(AbortUpload), 0);

    let mock = MockS3::start();
    mock.fail_once(&[(CompleteUpload, Refuse(404, "NoSuchUpload"))]);
    assert_contains(&try_base(&mock, &cluster), &["404 NoSuchUpload"]);
}

#[test]
fn a_refusal_is_reported_though_the_server_disconnects_during_the_body() {
    let mock = MockS3::start();
    mock.script(|request| {
        (request.operation == PutPart).then_some(RefuseEarly(403, "QuotaExceeded"))
    });
    let output = try_base(&mock, &cluster_with(TWO_PARTS_MEBIBYTES));
    assert_contains(&output, &["403 QuotaExceeded"]);
}

#[test]
#[ignore = "needs --full"]
fn an_upload_to_a_slow_server_finishes() {
    let mock = MockS3::start();
    mock.script(|_| Some(ReadSlowly(200_000)));
    assert_first_base_succeeds(&mock, &cluster_with(3));
    let uploads = mock.requests(Put);
    assert_eq!(uploads.iter().filter(|request| request.path.ends_with(".snap")).count(), 1);
}

#[test]
fn a_download_resumes_where_it_was_cut() {
    let (mock, cluster) = small_archive();
    mock.script(|request| request.path.ends_with(".snap").then_some(CutAfter(400_000)));
    mock.archive().run(&cluster, RESTORE).expect(0);
    let mut resumed = mock.requests(Get);
    resumed.retain(|request| request.headers.contains_key("if-match"));
    let ranges = Vec::from_iter(resumed.iter().map(|request| &request.headers["range"]));
    assert_eq!(ranges, ["bytes=400000-", "bytes=800000-"]);
}

#[test]
fn a_download_resumes_from_a_server_that_ignores_ranges() {
    let (mock, cluster) = small_archive();
    mock.script(|request| match request.headers.contains_key("range") {
        true => Some(IgnoreRange),
        false => request.path.ends_with(".snap").then_some(CutAfter(400_000)),
    });
    mock.archive().run(&cluster, RESTORE).expect(0);
}

#[test]
fn a_denied_request_is_not_repeated() {
    let cluster = Cluster::new(&Shape::LONE);
    let mock = MockS3::start();
    mock.set_latency(Duration::from_millis(30));
    mock.fail_once(&[(List, Refuse(403, "AccessDenied"))]);
    assert_contains(&mock.archive().run(&cluster, "ls").errors, &["403 AccessDenied"]);
}
