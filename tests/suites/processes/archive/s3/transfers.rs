//! Tests of the uploads, listings and downloads of `raft-ctl backup` with S3 servers that fail or
//! differ from AWS. See ../mod.rs for the terms.

use std::time::{Duration, Instant};

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, wait_until};

use super::mock::Fault::{
    Discard, DropResponse, IgnoreRange, ReadSlowly, Reject, RejectEarly, TruncateAfter,
};
use super::mock::MockS3;
use super::mock::Operation::{AbortUpload, CompleteUpload, CreateUpload, Get, List, Put, PutPart};
use super::{MULTIPART_SIZE_MIB, put_mebibytes};

const STORED_MESSAGE: &str = "stored a full backup";
const FAILED_MESSAGE: &str = "can't be";
const RESTORE_COMMAND: &str = "restore restored.snap --force";

fn cluster_with_data(size_mib: usize) -> Cluster {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    put_mebibytes(&cluster, size_mib);
    cluster
}

/// Runs an archiver until it has stored a full backup or reported a failure. Returns its output.
fn try_full_backup(mock: &MockS3, cluster: &Cluster) -> String {
    let archiver = mock.archive().start_archiver(cluster, "");
    wait_until("the archiver to attempt a full backup", || {
        [STORED_MESSAGE, FAILED_MESSAGE].iter().any(|text| archiver.output().contains(text))
    });
    archiver.output()
}

#[track_caller]
fn assert_first_backup_succeeds(mock: &MockS3, cluster: &Cluster) {
    let output = try_full_backup(mock, cluster);
    assert!(!output.contains(FAILED_MESSAGE), "{output}");
    mock.archive().run(cluster, RESTORE_COMMAND).expect_code(0);
}

/// Creates an archive with a full backup of a little over 1 MiB.
fn small_archive() -> (MockS3, Cluster) {
    let cluster = cluster_with_data(1);
    let mock = MockS3::start();
    assert_contains(&try_full_backup(&mock, &cluster), &[STORED_MESSAGE]);
    (mock, cluster)
}

#[test]
fn responses_may_have_google_namespace_or_none() {
    let cluster = cluster_with_data(MULTIPART_SIZE_MIB);
    for namespace in ["xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
        let mock = MockS3::start();
        mock.set_namespace(namespace);
        assert_first_backup_succeeds(&mock, &cluster);
    }
}

#[test]
fn backup_base_command_fails_if_target_drops_upload() {
    let (mock, cluster) = small_archive();
    cluster.client().put_until_acked("after the first base", "value");
    mock.inject_faults(|request| {
        (request.operation == Put && request.path.contains("bases/")).then_some(Discard)
    });
    let output = mock.archive().run(&cluster, "base");
    assert_contains(&output.stderr, &["the target is missing the new full backup"]);
    assert!(!output.stdout.contains(STORED_MESSAGE), "{}", output.stdout);
    output.expect_code(4);

    mock.inject_faults(|_| None);
    assert_contains(&mock.archive().run(&cluster, "base").expect_code(0), &[STORED_MESSAGE]);
}

#[test]
fn listing_is_complete_despite_truncated_page() {
    let (mock, cluster) = small_archive();
    // This file fills the first page.
    mock.with_files(|files| files.insert("bases/.DS_Store".to_owned(), Vec::new()));
    mock.set_page_size(1);
    mock.fail_once(&[(List, TruncateAfter(50))]);
    mock.archive().run(&cluster, RESTORE_COMMAND).expect_code(0);
}

#[test]
fn part_is_retried_after_request_timeout() {
    let mock = MockS3::start();
    mock.fail_once(&[(PutPart, Reject(400, "RequestTimeout"))]);
    assert_first_backup_succeeds(&mock, &cluster_with_data(MULTIPART_SIZE_MIB));
    assert_eq!(mock.request_count(CreateUpload), 1);
    // Two parts and one retry.
    assert_eq!(mock.request_count(PutPart), 3);
}

#[test]
fn request_is_retried_after_error_with_status_200() {
    let mock = MockS3::start();
    let operations = [Put, CreateUpload, PutPart, CompleteUpload];
    mock.fail_once(&operations.map(|operation| (operation, Reject(200, "InternalError"))));
    assert_first_backup_succeeds(&mock, &cluster_with_data(MULTIPART_SIZE_MIB));
    assert_eq!(mock.request_count(CompleteUpload), 2);
    let uploads = mock.requests(Put);
    assert!(uploads[1..].iter().any(|later| later.path == uploads[0].path));
}

#[test]
fn full_backup_survives_throttling_with_few_requests() {
    const THROTTLE_TIME: Duration = Duration::from_secs(3);
    let mock = MockS3::start();
    let mut throttled_since = None;
    mock.inject_faults(move |request| {
        let is_throttled = request.operation == PutPart
            && throttled_since.get_or_insert_with(Instant::now).elapsed() < THROTTLE_TIME;
        is_throttled.then_some(Reject(503, "SlowDown"))
    });
    assert_first_backup_succeeds(&mock, &cluster_with_data(MULTIPART_SIZE_MIB));
    assert!(mock.request_count(PutPart) < 12);
}

#[test]
fn vanished_upload_succeeds_only_if_object_exists() {
    let cluster = cluster_with_data(MULTIPART_SIZE_MIB);
    let mock = MockS3::start();
    mock.set_write_only(true);
    mock.fail_once(&[(CompleteUpload, DropResponse)]);
    assert_contains(&try_full_backup(&mock, &cluster), &[STORED_MESSAGE]);
    assert_eq!(mock.request_count(CreateUpload), 1);
    assert_eq!(mock.request_count(AbortUpload), 0);

    let mock = MockS3::start();
    mock.fail_once(&[(CompleteUpload, Reject(404, "NoSuchUpload"))]);
    assert_contains(&try_full_backup(&mock, &cluster), &["404 NoSuchUpload"]);
}

#[test]
fn rejection_is_reported_if_server_disconnects_during_body() {
    let mock = MockS3::start();
    mock.inject_faults(|request| {
        (request.operation == PutPart).then_some(RejectEarly(403, "QuotaExceeded"))
    });
    let output = try_full_backup(&mock, &cluster_with_data(MULTIPART_SIZE_MIB));
    assert_contains(&output, &["403 QuotaExceeded"]);
}

#[test]
#[ignore = "needs --full"]
fn upload_to_slow_server_finishes() {
    let mock = MockS3::start();
    mock.inject_faults(|_| Some(ReadSlowly(200_000)));
    assert_first_backup_succeeds(&mock, &cluster_with_data(3));
    let uploads = mock.requests(Put);
    assert_eq!(uploads.iter().filter(|request| request.path.ends_with(".snap")).count(), 1);
}

#[test]
fn interrupted_download_resumes_at_offset() {
    let (mock, cluster) = small_archive();
    mock.inject_faults(|request| request.path.ends_with(".snap").then_some(TruncateAfter(400_000)));
    mock.archive().run(&cluster, RESTORE_COMMAND).expect_code(0);
    let mut resumed_requests = mock.requests(Get);
    resumed_requests.retain(|request| request.headers.contains_key("if-match"));
    let ranges = Vec::from_iter(resumed_requests.iter().map(|request| &request.headers["range"]));
    assert_eq!(ranges, ["bytes=400000-", "bytes=800000-"]);
}

#[test]
fn download_resumes_if_server_ignores_ranges() {
    let (mock, cluster) = small_archive();
    mock.inject_faults(|request| {
        if request.headers.contains_key("range") {
            Some(IgnoreRange)
        } else {
            request.path.ends_with(".snap").then_some(TruncateAfter(400_000))
        }
    });
    mock.archive().run(&cluster, RESTORE_COMMAND).expect_code(0);
}

#[test]
fn denied_request_is_not_retried() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    mock.set_latency(Duration::from_millis(30));
    mock.fail_once(&[(List, Reject(403, "AccessDenied"))]);
    assert_contains(&mock.archive().run(&cluster, "ls").stderr, &["403 AccessDenied"]);
}
