//! Tests that node startup, `--check-config` and `raft-ctl tls show` accept and reject the same
//! OpenSSL-generated files. Exit code 78 means that the configuration is invalid.

use std::process::Command;

use raft_test_cluster::harness::{raft_command, run};

use super::*;

/// Shell functions for the test cases. `sign NAME ISSUER EXTENSIONS [OPTION...]` creates `NAME.pem`
/// for `NAME.key`.
const SHELL_PRELUDE: &str = r#"
set -e; umask 077; rm -rf tls; mkdir tls; cd tls
CA='basicConstraints=critical,CA:TRUE'
NAME='subjectAltName=DNS:node-1.test.raft.internal'
sec1() { openssl ecparam -genkey -name "${2:-prime256v1}" -out "$1.key"; }
pkcs1() { openssl genrsa -traditional -out "$1.key" 2048; }
root() { openssl req -x509 -new -key "$1.key" -subj "/CN=$1" -days 3650 -out "$1.pem"; }
sign() {
    name=$1 issuer=$2; printf "$3" > extensions; shift 3
    openssl req -new -key "$name.key" -subj "/CN=$name" |
        openssl x509 -req -CA "$issuer.pem" -CAkey "$issuer.key" -set_serial 7 -days 365 \
            -extfile extensions -out "$name.pem" "$@"
}
node() { sign node-1 ca "$NAME" "$@"; }
chain() { sec1 sub; sign sub ca "$1"; sign node-1 sub "$NAME"; cat sub.pem >> node-1.pem; rm sub.*; }
sec1 ca; root ca; sec1 node-1
"#;

fn generate_files(cluster: &Cluster, script: &str) {
    let mut shell = Command::new("sh");
    shell.current_dir(cluster.directory()).arg("-c").arg(format!("{SHELL_PRELUDE}{script}"));
    let output = run(&mut shell);
    assert_eq!(output.code, 0, "this test needs openssl 3; {script}: {output:?}");
}

/// Runs `raft --check-config` with the extra `args`. Returns its exit code and stderr.
fn check_config(cluster: &Cluster, args: &[&str]) -> (i32, String) {
    let mut command = raft_command();
    command.current_dir(cluster.directory()).args(["-c", "raft.ini", "--check-config"]);
    let output = run(command.args(args));
    (output.code, output.stderr)
}

fn single_node_cluster() -> Cluster {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    write_tls_mode(&cluster, "require");
    cluster
}

#[test]
#[ignore = "needs openssl"]
fn startup_check_config_and_tls_show_accept_the_same_files() {
    let mut cluster = single_node_cluster();
    for script in [
        "node",
        "sec1 node-1 secp384r1; node",
        "pkcs1 node-1; node",
        "openssl genpkey -algorithm ed25519 -out node-1.key; node",
        "pkcs1 ca; root ca; node",
        "chain $CA",
    ] {
        generate_files(&cluster, script);
        let (code, output) = check_config(&cluster, &[]);
        assert_eq!(code, 0, "{script}: {output}");
        let (code, output) = try_ctl(&cluster, "tls show");
        assert_eq!(code, 0, "{script}: {output}");
        cluster.start_node(1);
        // A node's certificate is also valid as a client certificate.
        ctl(&cluster, "--cert tls/node-1.pem put key value");
        cluster.node(1).kill();
    }
}

#[test]
#[ignore = "needs openssl"]
fn startup_check_config_and_tls_show_report_the_same_errors() {
    let mut cluster = single_node_cluster();
    for (script, expected_error) in [
        ("node; rm ca.pem", "can't be read: No such file"),
        ("node; rm node-1.key", "can't be read: No such file"),
        ("node; chmod 644 node-1.key", "others may read this private key"),
        ("node; sec1 node-1", "isn't the key of the certificate"),
        ("node; : > revoked.pem", "there is no revocation list in it"),
        ("node; cat node-1.pem >> ca.pem", "isn't a CA certificate"),
        (r#"sign node-1 ca "$NAME\n$CA""#, "is that of a CA"),
        (r#"sign node-1 ca "$NAME\nextendedKeyUsage=serverAuth""#, "isn't for this purpose"),
        (r#"sign node-1 ca "$NAME\nextendedKeyUsage=clientAuth""#, "isn't for this purpose"),
        (r#"sign node-1 ca "$NAME\n1.2.3.4=critical,ASN1:NULL""#, "has a critical extension"),
        ("sign node-1 ca subjectAltName=DNS:example.org", "DNS:node-1.test.raft.internal"),
        (
            "openssl req -new -key node-1.key -subj /CN=old -x509 -config /dev/null -out \
             node-1.pem $(openssl req -help 2>&1 | grep -o -e -x509v1 | head -1)",
            "isn't of X.509 version 3",
        ),
        ("node -sha1", "an algorithm that isn't supported"),
        ("sec1 node-1 secp521r1; node", "of a kind that isn't supported"),
        (
            "node; openssl ec -in node-1.key -aes128 -passout pass:word -out k; mv k node-1.key",
            "has a password",
        ),
        ("chain basicConstraints=CA:FALSE", "a certificate that isn't a CA's"),
        (r#"chain "$CA\nnameConstraints=permitted;DNS:example.org""#, "its CA may not issue"),
        (
            "chain $CA; openssl x509 -in node-1.pem -out n; mv n node-1.pem",
            "an intermediate CA must follow",
        ),
    ] {
        generate_files(&cluster, script);
        cluster.start_node(1);
        let startup_result = (cluster.node(1).wait(), cluster.node(1).output());
        let show_result = try_ctl(&cluster, "tls show --json");
        for ((code, output), expected_code) in
            [(startup_result, 78), (check_config(&cluster, &[]), 78), (show_result, 1)]
        {
            assert!(
                code == expected_code && output.contains(expected_error),
                "{script}: exit {code}: {output}"
            );
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn check_config_requires_files_of_named_node_or_all_local_nodes() {
    let cluster = Cluster::new(&ClusterSpec::default());
    write_tls_mode(&cluster, "require");
    assert_eq!(check_config(&cluster, &[]).0, 78, "there are no files");
    assert_eq!(check_config(&cluster, &["--set", "Tls.Mode=off"]).0, 0);
    generate_files(&cluster, "node");
    assert_eq!(check_config(&cluster, &["-n", "1"]).0, 0);
    let (code, output) = check_config(&cluster, &[]);
    assert!(
        code == 78 && output.contains("node-2.pem") && output.contains("node-3.pem"),
        "{output}"
    );
}

#[test]
#[ignore = "needs openssl"]
fn certificates_with_openssl_keys_can_be_renewed() {
    let cluster = single_node_cluster();
    for key_script in ["true", "pkcs1 ca; root ca; pkcs1 node-1", "sec1 node-1 secp384r1"] {
        generate_files(&cluster, &format!("{key_script}; node; : > revoked.pem"));
        ctl(&cluster, "tls renew");
        assert_eq!(check_config(&cluster, &[]).0, 0, "{key_script}");
    }
}
