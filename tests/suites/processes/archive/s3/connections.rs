//! Tests of how `raft-ctl backup` connects to an S3 bucket: addressing, TLS and proxies.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains};
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;

use super::Archive;
use super::mock::{Fault, MockS3, Operation};

const HOST: &str = "127.0.0.1";
const CERTIFICATE_ERROR: &str = "invalid peer certificate";

/// Lists an empty archive, and returns the error message.
fn list_error(archive: &Archive) -> String {
    archive.run(&Cluster::new(&ClusterSpec::SINGLE_NODE), "ls").stderr
}

/// Returns the parameters of a CA certificate for `host`. MinIO's `certgen` and `openssl req -x509`
/// create such a certificate for a server.
fn ca_params(host: &str) -> CertificateParams {
    let mut params =
        CertificateParams::new([host.to_owned()]).expect("the host name should be valid");
    params.distinguished_name.push(DnType::CommonName, "authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Lists a mock server that presents `server_cert`, with `trusted_cert` in the CA bundle that
/// `env_var` names. Returns the error message if no request reaches the server.
#[allow(deprecated, reason = "ring has no post-quantum key exchange, as for the nodes")]
fn try_tls_connection(
    server_cert: &Certificate,
    key: &KeyPair,
    env_var: &'static str,
    trusted_cert: &Certificate,
) -> Result<(), String> {
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config =
        ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_single_cert(vec![server_cert.der().clone()], key)
            .expect("the key should match the certificate");
    let mock = MockS3::start_with(Some(Arc::new(config)));
    let bundle = tempfile::NamedTempFile::new().expect("failed to create a temporary file");
    fs::write(&bundle, trusted_cert.pem()).expect("failed to write the file");
    let stderr = list_error(&mock.archive().with_env(env_var, &bundle.path().to_string_lossy()));
    if mock.request_count(Operation::List) > 0 { Ok(()) } else { Err(stderr) }
}

/// Returns an archive that is reached through a proxy. The mock acts as both proxy and server.
fn proxied_archive(mock: &MockS3) -> Archive {
    Archive::in_bucket(&format!("http://localhost:{}", mock.address().port()))
        .with_env("ALL_PROXY", &format!("http://ann:secret@{}", mock.address()))
        .with_env("NO_PROXY", "")
}

#[test]
fn certificate_authority_in_bundle_is_trusted() {
    let issuer = Issuer::new(ca_params("authority"), KeyPair::generate().unwrap());
    let trusted_cert = ca_params("authority").self_signed(issuer.key()).unwrap();
    let key = KeyPair::generate().unwrap();
    let issue = |host: &str| {
        CertificateParams::new([host.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap()
    };
    for env_var in ["SSL_CERT_FILE", "AWS_CA_BUNDLE"] {
        assert_eq!(
            try_tls_connection(&issue(HOST), &key, env_var, &trusted_cert),
            Ok(()),
            "{env_var}"
        );
    }
    let stderr =
        try_tls_connection(&issue("other"), &key, "AWS_CA_BUNDLE", &trusted_cert).unwrap_err();
    assert_contains(&stderr, &[CERTIFICATE_ERROR]);
}

#[test]
fn bundle_without_certificates_is_an_error() {
    let mock = MockS3::start();
    for file in ["missing.pem", "/dev/null"] {
        let stderr = list_error(&mock.archive().with_env("AWS_CA_BUNDLE", file));
        assert_contains(&stderr, &["AWS_CA_BUNDLE", file]);
    }
}

#[test]
fn self_signed_certificate_must_be_trusted_valid_and_match_host() {
    let key = KeyPair::generate().unwrap();
    let valid_cert = ca_params(HOST).self_signed(&key).unwrap();
    for env_var in ["SSL_CERT_FILE", "AWS_CA_BUNDLE"] {
        assert_eq!(
            try_tls_connection(&valid_cert, &key, env_var, &valid_cert),
            Ok(()),
            "{env_var}"
        );
    }

    let unrelated_cert = ca_params(HOST).self_signed(&KeyPair::generate().unwrap()).unwrap();
    let stderr =
        try_tls_connection(&valid_cert, &key, "AWS_CA_BUNDLE", &unrelated_cert).unwrap_err();
    assert_contains(&stderr, &[CERTIFICATE_ERROR, "AWS_CA_BUNDLE"]);

    let mut expired = ca_params(HOST);
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let mut not_yet_valid = ca_params(HOST);
    not_yet_valid.not_before = rcgen::date_time_ymd(3001, 1, 1);
    for params in [expired, not_yet_valid, ca_params("other")] {
        let invalid_cert = params.self_signed(&key).unwrap();
        assert_contains(
            &try_tls_connection(&invalid_cert, &key, "AWS_CA_BUNDLE", &invalid_cert).unwrap_err(),
            &[CERTIFICATE_ERROR],
        );
    }
}

#[test]
fn virtual_hosted_addressing_is_used_only_on_request() {
    for (style, host, path) in
        [("", "localhost", "/backups/"), ("virtual", "backups.localhost", "/")]
    {
        let mock = MockS3::start();
        list_error(&proxied_archive(&mock).with_env("AWS_S3_ADDRESSING_STYLE", style));
        let port = mock.address().port();
        assert_eq!(mock.requests(Operation::List)[0].url, format!("http://{host}:{port}{path}"));
    }
}

#[test]
fn error_mentions_proxy_without_its_password() {
    let mock = MockS3::start();
    for fault in [Fault::DropResponse, Fault::Reject(407, "Login")] {
        mock.inject_faults(move |_| Some(fault));
        let stderr = list_error(&proxied_archive(&mock));
        assert_contains(&stderr, &[&format!("through the proxy {}", mock.address())]);
        assert!(!stderr.contains("secret"), "{stderr}");
    }
    let stderr = list_error(&proxied_archive(&mock).with_env("NO_PROXY", "localhost"));
    assert!(!stderr.contains("proxy"), "{stderr}");
}

#[test]
fn archiver_exits_within_seconds_if_server_never_responds() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let mock = MockS3::start();
    mock.inject_faults(|_| Some(Fault::DropResponse));
    let mut archiver = mock.archive().start_archiver(&cluster, "");
    let started_at = Instant::now();
    archiver.expect_exit(3, &["can't be listed"]);
    assert!(started_at.elapsed() < Duration::from_secs(9));
}
