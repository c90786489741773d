//! The certificate of an etcd client names its user, for whom the gate acts as an admin.

use std::process::Command;

use raft_client::{Access, Client, Failure};
use raft_test_cluster::harness::{
    Cluster, Earlier, Ran, Release, Shape, assert_contains, run, wait_until,
};

use super::Gate;

/// Makes the CA of the clients, another CA, and certificates. `$1` is the gate's address.
const CERTIFICATES: &str = r#"
set -e; umask 077
key() { openssl ecparam -genkey -name prime256v1 -out "$1.key"; }
root() { key "$1"; openssl req -x509 -new -key "$1.key" -subj "/CN=$1" -out "$1.pem"; }
sign() {
    key "$1"; echo "${4:-extendedKeyUsage=clientAuth}" > extensions
    openssl req -new -key "$1.key" -subj "$3" |
        openssl x509 -req -CA "$2.pem" -CAkey "$2.key" -set_serial 7 -extfile extensions -out "$1.pem"
}
root ca; root other
sign gate ca /CN=gate "subjectAltName=IP:$1"
sign bot ca /O=system:masters/CN=bot; sign cat ca /CN=cat
sign stranger ca "/CN=No Such User"; sign nameless ca /O=root; sign foreign other /CN=bot
"#;

const DENIED: &str = "etcdserver: permission denied";

/// Adds the admins root and gate, and bot and cat, who may use the keys that begin with their names and a
/// slash. Each has its token in a file, which is returned too.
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
        run(save.current_dir(cluster.directory())).expect(0);
        token
    })
}

fn as_root(cluster: &Cluster, line: &str) {
    cluster.ctl(&format!("{line} --token-file root.token"));
}

/// Runs etcdctl with the certificate of this name, or with none.
fn etcdctl((cluster, gate): (&Cluster, &Gate), certificate: &str, line: &str) -> Ran {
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
fn a_certificate_names_the_user_of_etcdctl() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut shell = Command::new("sh");
    shell.args(["-c", CERTIFICATES, "sh", &cluster.address(1).0.to_string()]);
    run(shell.current_dir(cluster.directory())).expect(0);
    let [.., cat] = add_users(&cluster);
    cluster.configure("[Gate]\nCertificate = gate.pem\nClientCa = ca.pem\nRequireLogin = True");
    let mut gate = Gate::start_with(&cluster, &["--token-file", "gate.token"]);
    gate.process.wait_for_output("cluster_serves");
    let ctl = |certificate, line: &str| etcdctl((&cluster, &gate), certificate, line);
    let refused = |certificate, line: &str, text| {
        let ran = ctl(certificate, line);
        assert!(ran.code != 0 && ran.errors.contains(text), "{certificate} {line}: {ran:?}");
    };

    // Without permissions, each certificate of the CA is enough.
    assert_eq!(ctl("stranger", "put cat/1 secret").expect(0), "OK\n");
    assert_eq!(ctl("nameless", "get cat/1").expect(0), "cat/1\nsecret\n");
    refused("", "get cat/1", "etcdserver: user name is empty");
    assert_ne!(ctl("foreign", "get cat/1 --command-timeout=2s").code, 0);

    as_root(&cluster, "user enable root");
    assert_eq!(ctl("bot", "put bot/1 v").expect(0), "OK\n");
    for certificate in ["bot", "stranger", "nameless"] {
        refused(certificate, "get cat/1", DENIED);
        refused(certificate, "put cat/1 v", DENIED);
    }
    assert_contains(&gate.output(), &["certificate_denied", "a user that doesn't exist"]);
    assert_eq!(ctl("bot", &format!("get cat/1 --user=cat:{cat}")).expect(0), "cat/1\nsecret\n");
    refused("bot", &format!("get bot/1 --user=cat:{cat}"), DENIED);

    let granted = ctl("cat", "lease grant 600").expect(0);
    let lease = granted.split(' ').nth(1).expect("it names the lease");
    refused("bot", &format!("put bot/2 v --lease={lease}"), DENIED);
    refused("bot", &format!("lease revoke {lease}"), DENIED);
    refused("stranger", "lease grant 600", DENIED);
    ctl("", &format!("put cat/2 v --lease={lease} --user=cat:{cat}")).expect(0);

    as_root(&cluster, "user add gate --role bot");
    refused("bot", "get bot/1", DENIED);
    as_root(&cluster, "user add gate --role root");
    assert_eq!(ctl("bot", "get bot/1").expect(0), "bot/1\nv\n");
    as_root(&cluster, "user rm bot");
    refused("bot", "put bot/1 v", DENIED);
}

#[test]
#[ignore = "needs etcdctl and openssl"]
fn with_client_names_only_the_listed_certificates_are_users() {
    let cluster = Cluster::elected(&Shape::LONE);
    let mut shell = Command::new("sh");
    shell.args(["-c", CERTIFICATES, "sh", &cluster.address(1).0.to_string()]);
    run(shell.current_dir(cluster.directory())).expect(0);
    add_users(&cluster);
    cluster.configure("[Gate]\nCertificate = gate.pem\nClientCa = ca.pem");
    let flags = ["--token-file", "gate.token", "--client-names", "bot=CN:No Such User"];
    let mut gate = Gate::start_with(&cluster, &flags);
    gate.process.wait_for_output("cluster_serves");
    assert_ne!(etcdctl((&cluster, &gate), "cat", "put cat/1 v --command-timeout=1s").code, 0);
    gate.process.wait_for_output("has CN:cat, which ClientNames in [Gate] doesn't list");
    as_root(&cluster, "user enable root");
    assert_eq!(etcdctl((&cluster, &gate), "stranger", "put bot/1 v").expect(0), "OK\n");
    assert_contains(&etcdctl((&cluster, &gate), "stranger", "get cat/1").errors, &[DENIED]);
}

fn on_behalf(cluster: &Cluster, token: Option<&str>, user: &str) -> Client {
    let access = token.map_or(Ok(Access::new()), |token| Access::new().token(token.as_bytes()));
    let access = access.and_then(|access| access.on_behalf_of(user)).expect("both are short");
    Client::with(cluster.patient().with(&access))
}

#[test]
fn only_an_admin_acts_as_another_user_and_only_while_it_is_one() {
    let cluster = Cluster::elected(&Shape::LONE);
    let [_, gate, bot, _] = add_users(&cluster);
    as_root(&cluster, "user enable root");
    let is_nobody = |client: &mut Client| {
        let user = client.known_users(&[]).expect("anybody may ask").answer.client;
        user.is_none() && client.put(b"bot/1", b"v").is_err_and(|it| it.is_by_unknown_user())
    };
    for (token, user) in [(None, "bot"), (Some(&bot), "root"), (Some(&gate), "")] {
        assert!(is_nobody(&mut on_behalf(&cluster, token.map(String::as_str), user)), "{user}");
    }

    let mut client = on_behalf(&cluster, Some(&gate), "bot");
    client.open_session(b"job").expect("bot is a user");
    client.put(b"bot/1", b"v").expect("it is a key of bot");
    let is_denied = |failure: Failure| failure.is_permission_denied();
    assert!(client.get_one(b"cat/1").is_err_and(is_denied));
    assert!(client.permissions().is_err_and(is_denied));
    assert!(on_behalf(&cluster, Some(&gate), "cat").outcome(b"job", 1).is_err_and(is_denied));
    cluster.ctl("session close job --token-file bot.token");

    let mut client = on_behalf(&cluster, Some(&gate), "bot");
    assert!(!is_nobody(&mut client));
    as_root(&cluster, "user add gate --role bot");
    assert!(is_nobody(&mut client), "its connection has stayed open");
}

#[test]
#[ignore = "needs the git history and --full"]
fn nodes_of_a_release_refuse_to_act_for_another_user_and_the_calls_of_etcd() {
    let programs = Earlier::built(Release::V0_4);
    let mut cluster = Cluster::new(&Shape::LONE);
    cluster.start_node_of(1, &programs.raft());
    cluster.client().put_until_done("a", "b");
    let access = Access::new().on_behalf_of("bot").expect("it is short");
    let options = raft_client::Options { patient: false, ..cluster.patient() };
    let refused = Client::with(options.with(&access)).get_one(b"a").expect_err("it is too old");
    assert_contains(&refused.to_string(), &["doesn't know authentication method 2"]);

    let mut gate = Gate::start(&cluster);
    gate.process.wait_for_outputs(&["cluster_outdated", "needed=8"]);
    let mut client = super::etcd::Client::connect(&gate);
    for path in ["kv/range", "kv/put"] {
        let refused = client.ask(path, r#"{"key":"YQ=="}"#);
        assert_contains(&refused, &["the cluster must be upgraded", "\"code\":14"]);
    }
    client.request("GET /health", "", "");
    assert!(!client.answer().contains("true"));
    cluster.node(1).shut_down();
    cluster.start_node(1);
    wait_until("the new level", || client.ask("kv/put", r#"{"key":"YQ=="}"#).contains("revision"));
}
