//! Tests of the `tls` commands, and of connections that use the certificates they issue.
//!
//! Exit codes: 1 negative result, 2 usage error, 6 safety check, 7 corrupt data.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use raft_client::tls::{Credentials, TlsFiles};
use tempfile::TempDir;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use crate::support::{FakeCluster, NodeBehavior, ProcessOutput, raft_ctl, split_args, wait_until};

/// A temporary directory that holds a raft.ini and the `tls` directory.
struct TestHost(TempDir);

impl TestHost {
    fn new() -> TestHost {
        let host = TestHost(tempfile::tempdir().unwrap());
        // Some commands ask the nodes, so avoid the ports of a local cluster.
        host.write_config("Mode = require", [1, 2, 3]);
        host
    }

    fn with_certificates() -> TestHost {
        let host = TestHost::new();
        host.run_tls(&["init"]);
        host
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn write_config(&self, tls_settings: &str, ports: [u16; 3]) {
        let mut text = format!("[Tls]\nDirectory = {}\n{tls_settings}\n", self.path("tls"));
        text += "[Cluster]\nName = Example\n[Nodes]\nNode1 = A\nNode2 = B\nNode10 = C\n";
        for (label, port) in ["A", "B", "C"].into_iter().zip(ports) {
            text += &format!("[Node.{label}]\nHost = 127.0.0.1\nPort = {port}\n");
        }
        fs::write(self.path("raft.ini"), text).unwrap();
    }

    fn run(&self, args: &[&str]) -> ProcessOutput {
        let file = self.path("raft.ini");
        raft_ctl(&[&["-c", &file][..], args].concat(), b"")
    }

    /// Runs a `tls` subcommand, asserts success, and returns standard output.
    #[track_caller]
    fn run_tls(&self, args: &[&str]) -> String {
        self.run(&[&["tls"][..], args].concat()).expect_code(0).stdout
    }

    /// The exit code of `tls show`, and a `(file name, problems)` pair for each certificate that
    /// has problems.
    fn problems(&self) -> (i32, Vec<(String, String)>) {
        let output = self.run(&["tls", "show", "--json"]);
        let certificates = output.stdout.split("{\"file\":\"").skip(1).map(|certificate| {
            let (file, rest) = certificate.split_once('"').unwrap();
            let (_, rest) = rest.split_once("\"problems\":[").unwrap();
            (file.to_owned(), rest.split_once(']').unwrap().0.trim_matches('"').to_owned())
        });
        (output.code, certificates.filter(|(_, problems)| !problems.is_empty()).collect())
    }

    fn tls_files(&self, name: &str) -> TlsFiles {
        let file = |name: &str| self.0.path().join("tls").join(name);
        TlsFiles {
            ca: file("ca.pem"),
            own: Some((file(&format!("{name}.pem")), file(&format!("{name}.key")))),
            revoked: Some(file("revoked.pem")),
            revoked_may_be_missing: true,
        }
    }

    /// Starts a node that authenticates with the certificate `name`.
    fn start_node(&self, name: &str) -> FakeCluster {
        FakeCluster::with_tls(Credentials::load(&self.tls_files(name)).unwrap())
    }
}

fn read_file(path: &str) -> Vec<u8> {
    fs::read(path).unwrap()
}

#[test]
fn init_creates_only_missing_certificates() {
    let host = TestHost::new();
    let dry_run = host.run_tls(&["init", "--dry-run"]);
    assert!(dry_run.contains("would be written"), "{dry_run}");
    assert!(!Path::new(&host.path("tls")).exists());

    let stdout = host.run_tls(&["init"]);
    for line in ["node-10.pem  node 10", "client.pem   user admin", "Then start the nodes"] {
        assert!(stdout.contains(line), "{line:?} isn't in\n{stdout}");
    }
    for name in ["ca", "client", "node-1", "node-2", "node-10"] {
        let mode = |extension| {
            let metadata = fs::metadata(host.path(&format!("tls/{name}.{extension}"))).unwrap();
            metadata.permissions().mode() & 0o777
        };
        assert_eq!((mode("key"), mode("pem")), (0o600, 0o644), "{name}");
    }
    assert_eq!(host.problems(), (0, vec![]));

    let contents_before =
        ["tls/ca.pem", "tls/node-1.pem", "tls/node-1.key"].map(|file| read_file(&host.path(file)));
    fs::remove_file(host.path("tls/node-2.pem")).unwrap();
    // The leftover key may have been stolen, so no new certificate is issued for it.
    host.run(&["tls", "init"]).expect_code(6);
    fs::remove_file(host.path("tls/node-2.key")).unwrap();
    let json = host.run_tls(&["init", "--json"]);
    assert_eq!(json.matches("\"file\"").count(), 1, "{json}");
    assert!(json.contains("\"file\":\"node-2.pem\",\"node\":2,\"user\":null"), "{json}");
    assert!(json.contains("\"host\":\"node-2.example.raft.internal\""), "{json}");
    let contents_after =
        ["tls/ca.pem", "tls/node-1.pem", "tls/node-1.key"].map(|file| read_file(&host.path(file)));
    assert!(contents_before == contents_after);
    assert_eq!(host.problems(), (0, vec![]));

    // The CA key should be kept elsewhere, so its absence isn't a problem.
    fs::rename(host.path("tls/ca.key"), host.path("ca.key")).unwrap();
    assert!(host.run_tls(&["init"]).contains("all certificates exist already"));
    assert_eq!(host.problems(), (0, vec![]));
    // A new CA would make all existing certificates useless.
    fs::remove_file(host.path("tls/ca.pem")).unwrap();
    fs::remove_file(host.path("tls/node-2.pem")).unwrap();
    for args in [&["tls", "init"][..], &["tls", "issue", "node-4"]] {
        host.run(args).expect_code(2).expect_stderr("ca.pem is missing");
    }
}

#[test]
fn certificates_are_issued_renewed_and_revoked() {
    let host = TestHost::with_certificates();
    host.run_tls(&["issue", "node-4", "user-alice"]);
    let duplicate = host.run(&["tls", "issue", "user-bob", "node-4"]);
    assert_eq!((duplicate.code, Path::new(&host.path("tls/user-bob.key")).exists()), (6, false));
    for invalid_name in ["alice", "node-0", "user-Alice", "user-"] {
        assert_eq!(host.run(&["tls", "issue", invalid_name]).code, 2, "{invalid_name}");
    }

    // Certificates that were replaced may still be in use elsewhere.
    let save_copy = |name: &str| {
        for extension in ["pem", "key"] {
            let file = host.path(&format!("tls/user-alice.{extension}"));
            fs::copy(file, host.path(&format!("{name}.{extension}"))).unwrap();
        }
    };
    let is_revoked = |name: &str| {
        let file = |extension| host.0.path().join(format!("{name}.{extension}"));
        let own = Some((file("pem"), file("key")));
        let result = Credentials::load(&TlsFiles { own, ..host.tls_files("client") });
        result.is_err_and(|error| error.to_string().contains("revoked"))
    };
    save_copy("first");
    let key = read_file(&host.path("tls/user-alice.key"));
    host.run_tls(&["renew", "user-alice", "--valid", "20d"]);
    assert!(key == read_file(&host.path("tls/user-alice.key")));
    save_copy("second");
    assert_eq!(host.problems(), (0, vec![]), "most of the validity period remains");

    // A revocation also applies to the certificate that was replaced.
    assert_eq!(["first", "second"].map(is_revoked), [false, false]);
    host.run_tls(&["revoke", "--offline", "user-alice"]);
    assert_eq!(["first", "second"].map(is_revoked), [true, true]);
    assert!(host.problems().1.iter().any(|(_, problem)| problem.contains("was revoked")));
    let revoked = read_file(&host.path("tls/user-alice.pem"));
    host.run(&["tls", "renew"]).expect_code(0);
    assert_eq!(read_file(&host.path("tls/user-alice.pem")), revoked);
    host.run_tls(&["renew", "user-alice"]);
    assert!(key != read_file(&host.path("tls/user-alice.key")));
    assert_eq!(host.problems(), (0, vec![]));
    host.run_tls(&["revoke", "--offline", "node-2"]);
    assert_eq!(["first", "second"].map(is_revoked), [true, true]);
}

#[test]
fn ca_rotation_leaves_a_revoked_user_out() {
    let host = TestHost::with_certificates();
    host.run_tls(&["issue", "user-alice"]);
    host.run_tls(&["revoke", "--offline", "user-alice"]);
    let revoked = read_file(&host.path("tls/user-alice.pem"));
    for args in
        [&["renew", "ca"][..], &["renew", "--new-key", "--offline"], &["revoke", "ca", "--offline"]]
    {
        host.run_tls(args);
    }
    assert_eq!(read_file(&host.path("tls/user-alice.pem")), revoked);
}

#[test]
fn revocation_that_would_have_no_effect_or_an_unclear_one_is_refused() {
    let host = TestHost::with_certificates();
    let (old, list) = (host.path("old.pem"), read_file(&host.path("tls/revoked.pem")));
    fs::copy(host.path("tls/client.pem"), &old).unwrap();
    host.run_tls(&["renew", "client"]);
    let other = TestHost::with_certificates();
    for (args, message) in [
        (&["--previous", "node-1"][..], "no predecessor"),
        (&[old.as_str()], "client.pem is a renewal"),
        (&[host.path("tls/ca.pem").as_str()], "isn't the certificate of a node or user"),
        (&[other.path("tls/client.pem").as_str()], "is from another CA"),
    ] {
        let args = [&["tls", "revoke", "--offline"][..], args].concat();
        host.run(&args).expect_code(2).expect_stderr(message);
    }
    assert_eq!(read_file(&host.path("tls/revoked.pem")), list);
}

#[test]
fn renew_hint_depends_on_revocation_not_on_file_name() {
    let host = TestHost::with_certificates();
    host.run_tls(&["issue", "user-revoked"]);
    fs::remove_file(host.path("tls/user-revoked.key")).unwrap();
    host.run_tls(&["revoke", "--offline", "node-2"]);
    let (_, problems) = host.problems();
    let problem_for = |name: &str| {
        let (_, problem) = problems.iter().find(|(file, _)| file == name).unwrap();
        problem.clone()
    };
    let renew = format!("raft-ctl -c {} tls renew node-2", host.path("raft.ini"));
    let revoked = format!("its certificate was revoked: issue another one (`{renew}`)");
    assert_eq!(problem_for("node-2.pem"), revoked);
    assert!(!problem_for("user-revoked.pem").contains("tls renew"), "{problems:?}");
}

#[test]
fn gate_certificates_are_issued_for_host_names_and_addresses() {
    let host = TestHost::with_certificates();
    let names = ["gate-redis.example.com", "gate-10.0.0.7"];
    let stdout = host.run_tls(&["issue", names[0], names[1]]);
    assert!(stdout.contains("gate-10.0.0.7.pem           gate 10.0.0.7"), "{stdout}");
    host.run_tls(&["renew"]);
    assert_eq!(host.problems(), (0, vec![]));
    let expected =
        [GeneralName::DNSName("redis.example.com"), GeneralName::IPAddress(&[10, 0, 0, 7])];
    for (name, expected) in names.into_iter().zip(expected) {
        let text = read_file(&host.path(&format!("tls/{name}.pem")));
        let (_, pem) = parse_x509_pem(&text).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names, [expected]);
        let usage = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(
            usage.server_auth && !usage.client_auth,
            "a gate certificate must be valid for server authentication only"
        );
    }
}

#[test]
fn renewal_and_rotation_leave_a_gate_certificate_of_another_issuer_alone() {
    let host = TestHost::with_certificates();
    let foreign = rcgen::generate_simple_self_signed(["db.example.com".to_owned()]).unwrap();
    let files = [("pem", foreign.cert.pem()), ("key", foreign.signing_key.serialize_pem())].map(
        |(extension, text)| (host.path(&format!("tls/gate-db.example.com.{extension}")), text),
    );
    files.iter().for_each(|(path, text)| fs::write(path, text).unwrap());
    host.run_tls(&["renew", "ca"]);
    let output = host.run(&["tls", "renew", "--new-key", "--offline"]).expect_code(0);
    output.expect_stdout("node-1.pem").expect_stderr("gate-db.example.com.pem is from another");
    host.run_tls(&["revoke", "ca", "--offline"]);
    for (path, text) in files {
        assert_eq!(fs::read_to_string(path).unwrap(), text);
    }
}

#[test]
fn renewal_replaces_certificates_of_another_cluster_only_by_name() {
    let host = TestHost::with_certificates();
    let config = fs::read_to_string(host.path("raft.ini")).unwrap();
    fs::write(host.path("raft.ini"), config.replace("Name = Example", "Name = staging")).unwrap();
    let certificate = read_file(&host.path("tls/client.pem"));
    host.run(&["tls", "renew"]).expect_code(6).expect_stderr("belongs to the cluster example");
    assert_eq!(read_file(&host.path("tls/client.pem")), certificate);
    host.run_tls(&["renew", "client", "node-1", "node-2", "node-10"]);
    assert_eq!(host.problems(), (0, vec![]));
}

#[test]
fn expired_ca_signs_nothing_and_replaces_no_key() {
    let host = TestHost::with_certificates();
    host.run_tls(&["renew", "ca", "--valid", "1s"]);
    let key = read_file(&host.path("tls/client.key"));
    // Keep issuing certificates until the CA has expired.
    let mut names = (0..).map(|number| format!("user-{number}"));
    let rejected_name =
        names.find(|name| host.run(&["tls", "issue", name.as_str()]).code != 0).unwrap();
    assert!(!Path::new(&host.path(&format!("tls/{rejected_name}.key"))).exists());
    host.run(&["tls", "renew", "client", "--new-key"])
        .expect_code(2)
        .expect_stderr("the CA has expired");
    assert!(key == read_file(&host.path("tls/client.key")));
}

#[test]
fn ca_rotation_keeps_certificates_valid_at_each_step() {
    let host = TestHost::with_certificates();
    let old_certificate = read_file(&host.path("tls/client.pem"));
    assert_eq!(host.run(&["tls", "revoke", "ca"]).code, 2, "there is no earlier CA");
    host.run_tls(&["renew", "ca"]);
    assert_eq!(host.problems(), (0, vec![]), "both CAs are accepted");
    assert_eq!(host.run_tls(&["show"]).matches("ca.pem").count(), 2, "both are shown");
    host.run(&["tls", "revoke", "ca"]).expect_code(2).expect_stderr("node-10");
    let output = host.run(&["tls", "revoke", "--offline", "client"]);
    assert_eq!(output.code, 2, "nobody could verify the list");
    for step in [&["tls", "renew"][..], &["tls", "revoke", "ca"]] {
        host.run(step).expect_code(6).expect_stderr("node 10 can't be asked");
        host.run(&[step, &["--offline"]].concat()).expect_code(0);
    }
    assert_eq!(host.problems(), (0, vec![]));
    Credentials::load(&host.tls_files("client")).unwrap();
    fs::write(host.path("tls/client.pem"), old_certificate).unwrap();
    let (code, problems) = host.problems();
    assert_eq!(code, 1);
    assert!(problems[0].1.contains("comes from none of the CAs"), "{problems:?}");
}

/// Follows the procedure in docs/guide/how-to/security.md.
#[test]
fn ca_with_lost_key_can_be_replaced() {
    let host = TestHost::with_certificates();
    host.run_tls(&["issue", "user-bob"]);
    host.run_tls(&["revoke", "--offline", "user-bob"]);
    fs::remove_file(host.path("tls/ca.key")).unwrap();
    host.run(&["tls", "renew", "ca"]).expect_code(2);
    fs::rename(host.path("tls"), host.path("old")).unwrap();
    host.run_tls(&["init"]);
    for name in ["ca.pem", "revoked.pem"] {
        let bundle =
            ["tls", "old"].map(|dir| read_file(&host.path(&format!("{dir}/{name}")))).concat();
        fs::write(host.path(&format!("tls/{name}")), bundle).unwrap();
    }
    let load_old = |name: &str| {
        let file = |extension| host.0.path().join(format!("old/{name}.{extension}"));
        Credentials::load(&TlsFiles {
            own: Some((file("pem"), file("key"))),
            ..host.tls_files("client")
        })
    };
    load_old("node-1").unwrap();
    assert!(load_old("user-bob").unwrap_err().to_string().contains("was revoked"));
    assert_eq!(host.problems(), (0, vec![]));
    host.run_tls(&["revoke", "ca", "--offline"]);
    Credentials::load(&host.tls_files("node-1")).unwrap();
    assert!(load_old("node-1").unwrap_err().to_string().contains("none of the CAs"));
}

#[test]
fn earlier_revocations_are_never_lost() {
    let host = TestHost::with_certificates();
    Credentials::load(&host.tls_files("client")).unwrap();
    host.run_tls(&["revoke", "--offline", "node-2"]);
    let crl = read_file(&host.path("tls/revoked.pem"));
    fs::remove_file(host.path("tls/revoked.pem")).unwrap();
    for args in [&["tls", "revoke", "--offline", "node-1"][..], &["tls", "renew", "node-2"]] {
        host.run(args).expect_code(2).expect_stderr("revoked.pem is missing");
        assert!(!Path::new(&host.path("tls/revoked.pem")).exists());
    }
    // A truncated list, and a file of the wrong kind.
    for corrupt in [&crl[..crl.len() / 2], &read_file(&host.path("tls/ca.pem"))] {
        fs::write(host.path("tls/revoked.pem"), corrupt).unwrap();
        host.run(&["tls", "revoke", "--offline", "node-1"]).expect_code(7);
        let (code, problems) = host.problems();
        let files: Vec<&str> = problems.iter().map(|(file, _)| file.as_str()).collect();
        assert_eq!((code, files), (1, vec!["revoked.pem"]), "{problems:?}");
    }
    fs::write(host.path("tls/revoked.pem"), crl).unwrap();
    let stdout = host.run_tls(&["revoke", "--offline", "node-1", "--json"]);
    assert!(stdout.contains("\"revoked\":2}"), "{stdout}");

    // An empty file works, as the hint suggests for a cluster without revocations.
    fs::write(host.path("tls/revoked.pem"), "").unwrap();
    host.run_tls(&["renew", "client"]);
    Credentials::load(&host.tls_files("client")).unwrap();
}

#[test]
fn ca_and_crl_paths_follow_config() {
    let host = TestHost::new();
    let (ca, revoked) = (host.path("all.pem"), host.path("tls/list.pem"));
    host.write_config(&format!("Mode = off\nCa = {ca}\nRevoked = {revoked}"), [1, 2, 3]);
    let stdout = host.run_tls(&["init"]);
    assert!(stdout.contains(&format!("{ca}  CA")), "{stdout}");
    host.run_tls(&["revoke", "--offline", "node-2"]);
    for (name, exists) in [("ca.pem", false), ("revoked.pem", false), ("ca.key", true)] {
        assert_eq!(Path::new(&host.path("tls")).join(name).exists(), exists, "{name}");
    }
    let (code, problems) = host.problems();
    assert_eq!((code, problems.len()), (1, 1), "{problems:?}");
    assert!(problems[0].1.contains("was revoked"), "{problems:?}");
    let files =
        TlsFiles { ca: ca.into(), revoked: Some(revoked.into()), ..host.tls_files("node-1") };
    Credentials::load(&files).unwrap();
}

#[test]
fn show_reports_every_kind_of_problem() {
    let host = TestHost::with_certificates();
    let [node_1_key, node_2_key] = ["tls/node-1.key", "tls/node-2.key"].map(|name| host.path(name));
    fs::copy(&node_1_key, &node_2_key).unwrap();
    fs::set_permissions(&node_1_key, fs::Permissions::from_mode(0o644)).unwrap();
    fs::remove_file(host.path("tls/node-10.key")).unwrap();
    fs::write(host.path("tls/client.pem"), "damaged").unwrap();
    let (code, problems) = host.problems();
    let reported: Vec<String> =
        problems.iter().map(|(file, problem)| format!("{file} {problem}")).collect();
    assert_eq!((code, reported.len()), (1, 4), "{reported:?}");
    for expected in [
        "node-1.pem node-1.key: others may read",
        "node-2.pem node-2.key: isn't the key of the certificate",
        "node-10.pem node-10.key: can't be read: No such file",
        "client.pem ",
    ] {
        assert!(
            reported.iter().any(|reported| reported.starts_with(expected)),
            "{expected}: {reported:?}"
        );
    }
}

#[test]
fn show_includes_certificates_named_in_config() {
    let host = TestHost::with_certificates();
    for (name, problem_count) in [("node-2", 0), ("client", 1)] {
        let [certificate, key] = ["host.crt", "secret"].map(|file| host.path(file));
        fs::copy(host.path(&format!("tls/{name}.pem")), &certificate).unwrap();
        fs::copy(host.path(&format!("tls/{name}.key")), &key).unwrap();
        host.write_config(
            &format!("Mode = off\nCertificate = {certificate}\nKey = {key}"),
            [1, 2, 3],
        );
        assert!(host.run(&["tls", "show"]).stdout.contains("host.crt"));
        assert_eq!(host.problems().1.len(), problem_count, "{:?}", host.problems());
    }
}

#[test]
fn fresh_short_lived_certificate_has_no_expiry_warning() {
    let host = TestHost::new();
    host.run_tls(&["init", "--valid", "5m"]);
    assert_eq!(host.problems(), (0, vec![]));
}

#[test]
fn commands_connect_with_configured_tls() {
    let host = TestHost::with_certificates();
    let node = host.start_node("node-1");
    host.write_config("Mode = require", [node.port, 1, 2]);
    fs::write(host.path("lines"), "{\"key\":\"b\",\"value\":\"1\"}\n").unwrap();
    let import_file = host.path("lines");
    // Use one client: the measurement includes the handshakes, which are slow on a busy host if
    // there are many.
    let bench = "-n 1 bench put --clients 1 --seconds 2 --warm-up 0 --no-limits";
    for args in [
        &["put", "a", "1"][..],
        &["get", "a"],
        &["scan"],
        &["-n", "1", "status"],
        &["-n", "1", "ping"],
        &["import", &import_file],
        &["lock", "x", "--", "true"],
        &split_args(bench),
    ] {
        host.run(args).expect_code(0);
    }
    // The node no longer has the first change.
    assert!(host.run(&["watch", "--since", "1"]).stderr.contains("changes"));
}

#[test]
fn status_and_health_mention_missing_tls_but_succeed() {
    let host = TestHost::with_certificates();
    let (node, plaintext_node) =
        (host.start_node("node-1"), FakeCluster::start(NodeBehavior::Healthy));
    host.write_config("Mode = require", [node.port, 1, 2]);
    for command in ["status", "health"] {
        let without_tls = plaintext_node.run(&[command]);
        let last_line = without_tls.stdout.lines().last().unwrap_or_default();
        assert!(last_line.starts_with("no TLS: anyone who can reach the nodes"), "{without_tls:?}");
        let with_tls = host.run(&["-n", "1", command]);
        assert_eq!((with_tls.code, without_tls.code), (0, 0), "{with_tls:?}");
        assert!(!with_tls.stdout.contains("TLS"), "{with_tls:?}");
        let json = host.run(&["-n", "1", command, "--json"]).stdout;
        assert!(json.ends_with(",\"tls\":true}\n"), "{json}");
    }
}

#[test]
fn metrics_report_certificate_expiry() {
    let host = TestHost::new();
    host.run_tls(&["init", "--valid", "90d"]);
    let node = host.start_node("node-1");
    host.write_config("Mode = require", [node.port, 1, 2]);
    let json = host.run_tls(&["show", "--json"]);
    let (_, node_1) = json.split_once("{\"file\":\"node-1.pem\"").unwrap();
    let (_, expiry) = node_1.split_once("\"ends\":\"").unwrap();
    let expiry = humantime::parse_rfc3339(expiry.split_once('"').unwrap().0).unwrap();
    let expiry = expiry.duration_since(UNIX_EPOCH).unwrap().as_secs();
    let output = host.run(&["-n", "1", "metrics"]);
    let line = format!("raft_certificate_end_timestamp_seconds{{node=\"1\"}} {expiry}");
    assert!(output.stdout.lines().any(|printed| printed == line), "{line}\n{}", output.stdout);
    let plaintext_output = FakeCluster::start(NodeBehavior::Healthy).run(&["metrics"]);
    assert!(!plaintext_output.stdout.contains("raft_certificate"), "{}", plaintext_output.stdout);
}

#[test]
fn rejected_connection_prints_hint() {
    let (host, other_host) = (TestHost::with_certificates(), TestHost::with_certificates());
    let node = host.start_node("node-1");
    let endpoint = format!("127.0.0.1:{}", node.port);
    let run = |args: &[&str]| {
        let base_args = ["-e", &endpoint, "--json"];
        raft_ctl(&[&base_args[..], args, &["put", "a", "1"]].concat(), b"")
    };
    let [ca, cert] = ["tls/ca.pem", "tls/client.pem"].map(|file| host.path(file));
    run(&["--ca", &ca, "--cert", &cert]).expect_code(0);
    // A rejected command retries until its timeout, which may also end before the first rejection.
    wait_until("the rejection", || {
        let wrong_ca = run(&["--timeout", "200ms", "--ca", &other_host.path("tls/ca.pem")]);
        let expected = [r#""code":"authentication""#, "none of the CAs", "see --ca"];
        wrong_ca.code == 6 && expected.iter().all(|text| wrong_ca.stdout.contains(text))
    });
    run(&["--cert", &cert]).expect_code(2).expect_stdout("name the certificates of the CA");

    host.write_config("Mode = require", [1, node.port, 2]);
    wait_until("the name in the certificate", || {
        let output = host.run(&split_args("-n 2 --timeout 200ms put a 1"));
        output.stderr.contains("node-1.example.raft.internal")
    });
}
