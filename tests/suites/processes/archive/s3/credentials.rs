//! Tests of AWS profiles: their endpoints, and new credentials without a restart.

use std::fs;

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, wait_until};

use super::Archive;
use super::mock::{Fault, MockS3, Operation, Request};

fn archive_with_profile(mock: &MockS3) -> Archive {
    mock.archive()
        .with_short_interval()
        .with_env("AWS_ACCESS_KEY_ID", "")
        .with_env("AWS_PROFILE", "backup")
        .with_env("AWS_CONFIG_FILE", "config")
        .with_env("AWS_SHARED_CREDENTIALS_FILE", "credentials")
}

fn has_token(request: &Request, token: &str) -> bool {
    request.query.get("X-Amz-Security-Token").is_some_and(|sent| sent == token)
}

fn accept_only(mock: &MockS3, token: &'static str) {
    mock.inject_faults(move |request| {
        (!has_token(request, token)).then_some(Fault::Reject(400, "ExpiredToken"))
    });
}

#[test]
fn endpoint_of_the_profile_is_used_with_keys_from_the_environment() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    for settings in ["endpoint_url = URL", "services = s\n[services s]\ns3 =\n  endpoint_url = URL"]
    {
        let mock = MockS3::start();
        let config = format!("[profile backup]\n{}\n", settings.replace("URL", &mock.url()));
        fs::write(cluster.directory().join("config"), config).unwrap();
        let archive = archive_with_profile(&mock)
            .with_env("AWS_ACCESS_KEY_ID", "test")
            .with_env("AWS_ENDPOINT_URL_S3", "");
        let output = archive.run(&cluster, "ls");
        assert_ne!(mock.request_count(Operation::List), 0, "{settings}: {}", output.combined());
    }
}

#[test]
fn aws_profile_overrides_aws_default_profile() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    accept_only(&mock, "backup");
    let keys = "aws_access_key_id = id\naws_secret_access_key = secret";
    let text =
        ["other", "backup"].map(|name| format!("[{name}]\n{keys}\naws_session_token = {name}\n"));
    fs::write(cluster.directory().join("credentials"), text.concat()).unwrap();
    let archive = archive_with_profile(&mock).with_env("AWS_DEFAULT_PROFILE", "other");
    assert_contains(&archive.run(&cluster, "ls --json").stdout, &["not_archived"]);
}

#[test]
fn failing_credential_process_is_reported_with_its_message() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let command = r#"sh -c 'printf "log in \033[2Jfirst" >&2; exit 3'"#;
    let config = format!(
        "[profile backup]\nendpoint_url = {}\ncredential_process = {command}\n",
        mock.url()
    );
    fs::write(cluster.directory().join("config"), config).unwrap();
    let archive = archive_with_profile(&mock).with_env("AWS_ENDPOINT_URL_S3", "");
    let output = archive.run(&cluster, "ls");
    assert_contains(&output.stderr, &[r"has failed: exit status: 3: log in \u{1b}[2Jfirst"]);
    output.expect_code(2);
}

#[test]
fn archiver_waits_for_new_token_in_credentials_file() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = archive_with_profile(&mock);
    assert_contains(&archive.run(&cluster, "ls --json").expect_code(2), &["profile backup"]);
    let write_token = |token: &str| {
        let keys = "aws_access_key_id = id\naws_secret_access_key = secret";
        let text = format!("[backup]\n{keys}\naws_session_token = {token}\n");
        fs::write(cluster.directory().join("credentials"), text).unwrap();
    };
    write_token("first");
    accept_only(&mock, "first");
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "before");
    accept_only(&mock, "second");
    archiver.wait_for_output("ExpiredToken");
    write_token("second");
    archive.put_and_wait(&cluster, "after");
}

#[test]
fn credential_process_runs_again_on_expiry_and_on_rejection() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let archive = archive_with_profile(&mock);
    let config = "[profile backup]\ncredential_process = cat \"my keys\"\n";
    fs::write(cluster.directory().join("config"), config).unwrap();
    let keys_path = cluster.directory().join("my keys");
    let write_token = |token: &str, year: u32| {
        let keys = r#""Version":1,"AccessKeyId":"id","SecretAccessKey":"secret""#;
        let expiry = format!(r#""Expiration":"{year}-01-01T00:00:00+00:00""#);
        fs::write(&keys_path, format!(r#"{{{keys},"SessionToken":"{token}",{expiry}}}"#)).unwrap();
    };
    write_token("first", 2001);
    let mut archiver = archive.start_archiver(&cluster, "");
    archive.put_and_wait(&cluster, "before");
    write_token("second", 2999);
    wait_until("the second token to be used", || {
        mock.requests(Operation::List).iter().any(|request| has_token(request, "second"))
    });

    fs::remove_file(&keys_path).unwrap();
    accept_only(&mock, "third");
    archiver.wait_for_output("credential_process has failed");
    write_token("third", 2999);
    archive.put_and_wait(&cluster, "after");
}

#[test]
fn entries_are_shipped_while_credential_process_hangs() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    let path = |name: &str| cluster.directory().join(name);
    let keys = r#""Version":1,"AccessKeyId":"id","SecretAccessKey":"secret""#;
    let script = format!(
        r#"while [ -e hang ]; do touch hanging; sleep 0.1; done
        echo '{{{keys},"Expiration":"2001-01-01T00:00:00Z"}}'"#
    );
    fs::write(path("keys.sh"), script).unwrap();
    fs::write(path("config"), "[profile backup]\ncredential_process = sh keys.sh\n").unwrap();
    // With these options, nearly all requests are the log shipper's.
    let archiver = archive_with_profile(&mock).start_archiver(&cluster, "--merge 0 --interval 1s");
    let archive = mock.archive();
    archive.wait_until_caught_up(&cluster);
    archive.put_and_wait(&cluster, "before");
    fs::write(path("hang"), "").unwrap();
    wait_until("the renewal to hang", || {
        archive.put_and_wait(&cluster, "key");
        path("hanging").exists()
    });
    archive.put_and_wait(&cluster, "during");
    assert!(!archiver.output().contains("can't be renewed"), "{}", archiver.output());
    fs::remove_file(path("hang")).unwrap();
}
