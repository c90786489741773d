//! Tests that the TLS certificate of an etcd client identifies its user. The gate authenticates as
//! an admin and acts on that user's behalf.

use std::process::Command;

use raft_client::{Client, ClientAuth, ClientError};
use raft_test_cluster::harness::{Cluster, ClusterSpec, ProcessOutput, assert_contains, run};

use super::Gate;

/// Makes the CA of the clients, another CA, and certificates. `$1` is the gate's address.
const CERTIFICATE_SCRIPT: &str = r#"
set -e; umask 077; serial=6
key() { openssl ecparam -genkey -name prime256v1 -out "$1.key"; }
root() { key "$1"; openssl req -x509 -new -key "$1.key" -subj "/CN=$1" -out "$1.pem"; }
sign() {
    serial=$((serial + 1))
    key "$1"; echo "${4:-extendedKeyUsage=clientAuth}" > extensions
    openssl req -new -key "$1.key" -subj "$3" |
        openssl x509 -req -CA "$2.pem" -CAkey "$2.key" -set_serial "$serial" -extfile extensions -out "$1.pem"
}
root ca; root other
sign gate ca /CN=gate "subjectAltName=IP:$1"
sign bot ca /O=system:masters/CN=bot; sign cat ca /CN=cat; sign stolen ca /CN=cat
sign stranger ca "/CN=No Such User"; sign nameless ca /O=root; sign foreign other /CN=bot
"#;

const PERMISSION_DENIED: &str = "etcdserver: permission denied";

/// Adds the admins `root` and `gate`, and the users `bot` and `cat`, who may use the keys under
/// `NAME/`. Saves each token in `NAME.token`, and returns the tokens.
fn add_users(cluster: &Cluster) -> [String; 4] {
    cluster.ctl("role set root --admin");
    for name in ["bot", "cat"] {
        cluster.ctl(&format!("role set {name} --read {name}/ --write {name}/"));
    }
    [("root", "root"), ("gate", "root"), ("bot", "bot"), ("cat", "cat")].map(|(name, role)| {
        cluster.ctl(&format!("user add {name} --role {role}"));
        let token = cluster.ctl(&format!("user token {name}")).trim_end().to_owned();
        let mut save = Command::new("sh");
        save.args(["-c", r#"umask 077; echo "$1" > "$0.token""#, name, &token]);
        run(save.current_dir(cluster.directory())).expect_code(0);
        token
    })
}

fn ctl_as_root(cluster: &Cluster, line: &str) {
    cluster.ctl(&format!("{line} --token-file root.token"));
}

/// Runs etcdctl with the certificate of the given name, or without one if the name is empty.
fn etcdctl(cluster: &Cluster, gate: &Gate, certificate: &str, line: &str) -> ProcessOutput {
    let mut command = Command::new("etcdctl");
    command.current_dir(cluster.directory()).env("ETCDCTL_API", "3");
    command.arg(format!("--endpoints=https://{}:{}", gate.host, gate.etcd_port));
    command.args(["--cacert=ca.pem", "--dial-timeout=50s", "--command-timeout=50s"]);
    if !certificate.is_empty() {
        command.args([format!("--cert={certificate}.pem"), format!("--key={certificate}.key")]);
    }
    run(command.args(line.split(' ')))
}

#[test]
#[ignore = "needs etcdctl and openssl"]
fn client_certificate_identifies_etcdctl_user() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut shell = Command::new("sh");
    shell.args(["-c", CERTIFICATE_SCRIPT, "sh", &cluster.address(1).0.to_string()]);
    run(shell.current_dir(cluster.directory())).expect_code(0);
    let [.., cat_token] = add_users(&cluster);
    cluster.append_config("[Gate]\nCertificate = gate.pem\nClientCa = ca.pem\nRequireLogin = True");
    let mut gate = Gate::start_with(&cluster, &["--token-file", "gate.token"]);
    gate.process.wait_for_output("cluster_serves");
    let etcdctl_as = |certificate, line: &str| etcdctl(&cluster, &gate, certificate, line);
    let assert_rejected = |certificate, line: &str, expected| {
        let output = etcdctl_as(certificate, line);
        assert!(
            output.code != 0 && output.stderr.contains(expected),
            "{certificate} {line}: {output:?}"
        );
    };

    // While permissions are disabled, any certificate from the CA is enough.
    assert_eq!(etcdctl_as("stranger", "put cat/1 secret").expect_code(0), "OK\n");
    assert_eq!(etcdctl_as("nameless", "get cat/1").expect_code(0), "cat/1\nsecret\n");
    assert_rejected("", "get cat/1", "etcdserver: user name is empty");
    assert_ne!(etcdctl_as("foreign", "get cat/1 --command-timeout=2s").code, 0);

    ctl_as_root(&cluster, "user enable root");
    assert_eq!(etcdctl_as("bot", "put bot/1 v").expect_code(0), "OK\n");
    for certificate in ["bot", "stranger", "nameless"] {
        assert_rejected(certificate, "get cat/1", PERMISSION_DENIED);
        assert_rejected(certificate, "put cat/1 v", PERMISSION_DENIED);
    }
    assert_contains(&gate.output(), &["certificate_denied", "a user that doesn't exist"]);
    assert_eq!(
        etcdctl_as("bot", &format!("get cat/1 --user=cat:{cat_token}")).expect_code(0),
        "cat/1\nsecret\n"
    );
    assert_rejected("bot", &format!("get bot/1 --user=cat:{cat_token}"), PERMISSION_DENIED);

    let grant_output = etcdctl_as("cat", "lease grant 600").expect_code(0);
    let lease = grant_output.split(' ').nth(1).expect("the output should have the lease id");
    assert_rejected("bot", &format!("put bot/2 v --lease={lease}"), PERMISSION_DENIED);
    assert_rejected("bot", &format!("lease revoke {lease}"), PERMISSION_DENIED);
    assert_rejected("stranger", "lease grant 600", PERMISSION_DENIED);
    etcdctl_as("", &format!("put cat/2 v --lease={lease} --user=cat:{cat_token}")).expect_code(0);

    // A revocation concerns one certificate, although the gate already serves its user.
    assert_eq!(etcdctl_as("stolen", "get cat/1").expect_code(0), "cat/1\nsecret\n");
    ctl_as_root(&cluster, "tls revoke stolen.pem");
    for line in ["put cat/1 v", "watch cat/1 --rev=1"] {
        assert_rejected("stolen", line, "permission denied");
    }
    assert_eq!(etcdctl_as("cat", "get cat/1").expect_code(0), "cat/1\nsecret\n");

    ctl_as_root(&cluster, "user add gate --role bot --replace");
    assert_rejected("bot", "get bot/1", PERMISSION_DENIED);
    ctl_as_root(&cluster, "user add gate --role root --replace");
    assert_eq!(etcdctl_as("bot", "get bot/1").expect_code(0), "bot/1\nv\n");
    ctl_as_root(&cluster, "user rm bot");
    assert_rejected("bot", "put bot/1 v", PERMISSION_DENIED);
}

#[test]
#[ignore = "needs etcdctl and openssl"]
fn client_names_setting_restricts_accepted_certificates() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut shell = Command::new("sh");
    shell.args(["-c", CERTIFICATE_SCRIPT, "sh", &cluster.address(1).0.to_string()]);
    run(shell.current_dir(cluster.directory())).expect_code(0);
    add_users(&cluster);
    cluster.append_config("[Gate]\nCertificate = gate.pem\nClientCa = ca.pem");
    let flags = ["--token-file", "gate.token", "--client-names", "bot=CN:No Such User"];
    let mut gate = Gate::start_with(&cluster, &flags);
    gate.process.wait_for_output("cluster_serves");
    assert_ne!(etcdctl(&cluster, &gate, "cat", "put cat/1 v --command-timeout=1s").code, 0);
    gate.process.wait_for_output("has CN:cat, which ClientNames in [Gate] doesn't list");
    ctl_as_root(&cluster, "user enable root");
    assert_eq!(etcdctl(&cluster, &gate, "stranger", "put bot/1 v").expect_code(0), "OK\n");
    assert_contains(
        &etcdctl(&cluster, &gate, "stranger", "get cat/1").stderr,
        &[PERMISSION_DENIED],
    );
}

fn client_on_behalf_of(cluster: &Cluster, token: Option<&str>, user: &str) -> Client {
    let auth =
        token.map_or(Ok(ClientAuth::new()), |token| ClientAuth::new().token(token.as_bytes()));
    let auth =
        auth.and_then(|auth| auth.on_behalf_of(user)).expect("the credentials should be valid");
    Client::from_setup(cluster.retrying_options().with_auth(&auth))
}

#[test]
fn only_current_admin_can_act_on_behalf_of_another_user() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let [_, gate_token, bot_token, _] = add_users(&cluster);
    ctl_as_root(&cluster, "user enable root");
    let is_anonymous = |client: &mut Client| {
        let user = client.known_users(&[]).expect("the node should respond").answer.client;
        user.is_none() && client.put(b"bot/1", b"v").is_err_and(|err| err.is_unknown_user())
    };
    for (token, user) in [(None, "bot"), (Some(&bot_token), "root"), (Some(&gate_token), "")] {
        assert!(
            is_anonymous(&mut client_on_behalf_of(&cluster, token.map(String::as_str), user)),
            "{user}"
        );
    }

    let mut client = client_on_behalf_of(&cluster, Some(&gate_token), "bot");
    client.open_session(b"job").expect("failed to open the session");
    client.put(b"bot/1", b"v").expect("the write should succeed");
    let is_denied = |error: ClientError| error.is_permission_denied();
    assert!(client.get_one(b"cat/1").is_err_and(is_denied));
    assert!(client.permissions().is_err_and(is_denied));
    assert!(
        client_on_behalf_of(&cluster, Some(&gate_token), "cat")
            .outcome(b"job", 1)
            .is_err_and(is_denied)
    );
    cluster.ctl("session close job --token-file bot.token");

    let mut client = client_on_behalf_of(&cluster, Some(&gate_token), "bot");
    assert!(!is_anonymous(&mut client));
    ctl_as_root(&cluster, "user add gate --role bot --replace");
    assert!(is_anonymous(&mut client), "the open connection should lose its user");
}
