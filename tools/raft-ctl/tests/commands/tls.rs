//! `tls`, and connections with what it has made.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use raft_client::tls::{Credentials, Files};
use tempfile::TempDir;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use crate::support::{FakeCluster, Mood, Ran, raft_ctl, words};

/// A directory with a raft.ini, and the directory `tls` in it.
struct Host(TempDir);

impl Host {
    fn new() -> Host {
        let host = Host(tempfile::tempdir().unwrap());
        host.configure("Mode = require", [3111, 3112, 3113]);
        host
    }

    fn with_certificates() -> Host {
        let host = Host::new();
        host.tls(&["init"]);
        host
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn configure(&self, mode: &str, ports: [u16; 3]) {
        let mut text = format!("[Tls]\nDirectory = {}\n{mode}\n", self.path("tls"));
        text += "[Cluster]\nName = Example\n[Nodes]\nNode1 = A\nNode2 = B\nNode10 = C\n";
        for (label, port) in ["A", "B", "C"].into_iter().zip(ports) {
            text += &format!("[Node.{label}]\nHost = 127.0.0.1\nPort = {port}\n");
        }
        fs::write(self.path("raft.ini"), text).unwrap();
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        let file = self.path("raft.ini");
        raft_ctl(&[&["-c", &file][..], arguments].concat(), b"")
    }

    /// Runs a command of `tls` that must succeed.
    #[track_caller]
    fn tls(&self, arguments: &[&str]) -> String {
        self.run(&[&["tls"][..], arguments].concat()).exits(0).out
    }

    /// The exit code of `tls show`, and the problems of each certificate that has any.
    fn problems(&self) -> (i32, Vec<(String, String)>) {
        let ran = self.run(&["tls", "show", "--json"]);
        let certificates = ran.out.split("{\"file\":\"").skip(1).map(|certificate| {
            let (file, rest) = certificate.split_once('"').unwrap();
            let (_, rest) = rest.split_once("\"problems\":[").unwrap();
            (file.to_owned(), rest.split_once(']').unwrap().0.trim_matches('"').to_owned())
        });
        (ran.code, certificates.filter(|(_, problems)| !problems.is_empty()).collect())
    }

    fn files(&self, name: &str) -> Files {
        let file = |name: &str| self.0.path().join("tls").join(name);
        Files {
            ca: file("ca.pem"),
            own: Some((file(&format!("{name}.pem")), file(&format!("{name}.key")))),
            revoked: Some(file("revoked.pem")),
            revoked_may_be_missing: true,
        }
    }

    /// A node that identifies itself with these files.
    fn node(&self, name: &str) -> FakeCluster {
        FakeCluster::encrypted(Credentials::load(&self.files(name)).unwrap())
    }
}

fn read(path: &str) -> Vec<u8> {
    fs::read(path).unwrap()
}

#[test]
fn init_makes_what_is_missing_and_changes_nothing_else() {
    let host = Host::new();
    let planned = host.tls(&["init", "--dry-run"]);
    assert!(planned.contains("would be written"), "{planned}");
    assert!(!Path::new(&host.path("tls")).exists());

    let out = host.tls(&["init"]);
    for line in ["node-10.pem  node 10", "client.pem   user admin", "Then start the nodes"] {
        assert!(out.contains(line), "{line:?} isn't in\n{out}");
    }
    for name in ["ca", "client", "node-1", "node-2", "node-10"] {
        let mode = |ending| {
            let about = fs::metadata(host.path(&format!("tls/{name}.{ending}"))).unwrap();
            about.permissions().mode() & 0o777
        };
        assert_eq!((mode("key"), mode("pem")), (0o600, 0o644), "{name}");
    }
    assert_eq!(host.problems(), (0, vec![]));

    let before = ["tls/ca.pem", "tls/node-1.pem", "tls/node-1.key"].map(|it| read(&host.path(it)));
    fs::remove_file(host.path("tls/node-2.pem")).unwrap();
    // The key may have been stolen, so it gets no other certificate.
    host.run(&["tls", "init"]).exits(6);
    fs::remove_file(host.path("tls/node-2.key")).unwrap();
    let again = host.tls(&["init", "--json"]);
    assert_eq!(again.matches("\"file\"").count(), 1, "{again}");
    assert!(again.contains("\"file\":\"node-2.pem\",\"node\":2,\"user\":null"), "{again}");
    assert!(again.contains("\"host\":\"node-2.example.raft.internal\""), "{again}");
    let after = ["tls/ca.pem", "tls/node-1.pem", "tls/node-1.key"].map(|it| read(&host.path(it)));
    assert!(before == after);
    assert_eq!(host.problems(), (0, vec![]));

    // The key of the CA is better kept elsewhere.
    fs::rename(host.path("tls/ca.key"), host.path("ca.key")).unwrap();
    assert!(host.tls(&["init"]).contains("all certificates exist already"));
    assert_eq!(host.problems(), (0, vec![]));
    // Another CA would make all certificates useless.
    fs::remove_file(host.path("tls/ca.pem")).unwrap();
    fs::remove_file(host.path("tls/node-2.pem")).unwrap();
    for arguments in [&["tls", "init"][..], &["tls", "issue", "node-4"]] {
        host.run(arguments).exits(2).says("ca.pem is missing");
    }
}

#[test]
fn certificates_are_issued_renewed_and_revoked() {
    let host = Host::with_certificates();
    host.tls(&["issue", "node-4", "user-alice"]);
    let exists = host.run(&["tls", "issue", "user-bob", "node-4"]);
    assert_eq!((exists.code, Path::new(&host.path("tls/user-bob.key")).exists()), (6, false));
    for wrong in ["alice", "node-0", "user-Alice", "user-"] {
        assert_eq!(host.run(&["tls", "issue", wrong]).code, 2, "{wrong}");
    }

    // Certificates that were replaced may still be in use elsewhere.
    let keep = |name: &str| {
        for ending in ["pem", "key"] {
            let file = host.path(&format!("tls/user-alice.{ending}"));
            fs::copy(file, host.path(&format!("{name}.{ending}"))).unwrap();
        }
    };
    let is_revoked = |name: &str| {
        let file = |ending| host.0.path().join(format!("{name}.{ending}"));
        let own = Some((file("pem"), file("key")));
        let loaded = Credentials::load(&Files { own, ..host.files("client") });
        loaded.is_err_and(|error| error.to_string().contains("revoked"))
    };
    keep("first");
    let key = read(&host.path("tls/user-alice.key"));
    host.tls(&["renew", "user-alice", "--valid", "20d"]);
    assert!(key == read(&host.path("tls/user-alice.key")));
    keep("second");
    assert_eq!(host.problems(), (0, vec![]), "most of its lifetime is left");

    // A revocation also counts for the certificate that was replaced.
    assert_eq!(["first", "second"].map(is_revoked), [false, false]);
    host.tls(&["revoke", "user-alice"]);
    assert_eq!(["first", "second"].map(is_revoked), [true, true]);
    assert!(host.problems().1.iter().any(|(_, problem)| problem.contains("was revoked")));
    host.tls(&["renew", "user-alice"]);
    assert!(key != read(&host.path("tls/user-alice.key")));
    assert_eq!(host.problems(), (0, vec![]));
    host.tls(&["revoke", "node-2"]);
    assert_eq!(["first", "second"].map(is_revoked), [true, true]);
}

#[test]
fn renewal_is_advised_for_a_revoked_certificate_and_not_for_one_with_that_word_in_its_name() {
    let host = Host::with_certificates();
    host.tls(&["issue", "user-revoked"]);
    fs::remove_file(host.path("tls/user-revoked.key")).unwrap();
    host.tls(&["revoke", "node-2"]);
    let (_, problems) = host.problems();
    let problem_of = |name: &str| {
        let (_, problem) = problems.iter().find(|(file, _)| file == name).unwrap();
        problem.clone()
    };
    let revoked = "its certificate was revoked: issue another one (`raft-ctl tls renew node-2`)";
    assert_eq!(problem_of("node-2.pem"), revoked);
    assert!(!problem_of("user-revoked.pem").contains("tls renew"), "{problems:?}");
}

#[test]
fn gates_get_certificates_for_the_hosts_at_which_clients_reach_them() {
    let host = Host::with_certificates();
    let names = ["gate-redis.example.com", "gate-10.0.0.7"];
    let written = host.tls(&["issue", names[0], names[1]]);
    assert!(written.contains("gate-10.0.0.7.pem           gate 10.0.0.7"), "{written}");
    host.tls(&["renew"]);
    assert_eq!(host.problems(), (0, vec![]));
    let expected =
        [GeneralName::DNSName("redis.example.com"), GeneralName::IPAddress(&[10, 0, 0, 7])];
    for (name, expected) in names.into_iter().zip(expected) {
        let text = read(&host.path(&format!("tls/{name}.pem")));
        let (_, pem) = parse_x509_pem(&text).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names, [expected]);
        let usage = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.server_auth && !usage.client_auth, "it says nothing to a node");
    }
}

#[test]
fn an_expired_ca_signs_nothing_and_no_key_is_replaced() {
    let host = Host::with_certificates();
    host.tls(&["renew", "ca", "--valid", "1s"]);
    let key = read(&host.path("tls/client.key"));
    let mut names = (0..).map(|number| format!("user-{number}"));
    let refused = names.find(|name| host.run(&["tls", "issue", name.as_str()]).code != 0).unwrap();
    assert!(!Path::new(&host.path(&format!("tls/{refused}.key"))).exists());
    host.run(&["tls", "renew", "client", "--new-key"]).exits(2).says("the CA has expired");
    assert!(key == read(&host.path("tls/client.key")));
}

#[test]
fn the_ca_is_replaced_in_steps_that_keep_all_connections_possible() {
    let host = Host::with_certificates();
    let old = read(&host.path("tls/client.pem"));
    assert_eq!(host.run(&["tls", "revoke", "ca"]).code, 2, "there is no earlier CA");
    host.tls(&["renew", "ca"]);
    assert_eq!(host.problems(), (0, vec![]), "both CAs are accepted");
    assert_eq!(host.tls(&["show"]).matches("ca.pem").count(), 2, "both are shown");
    host.run(&["tls", "revoke", "ca"]).exits(2).says("node-10");
    assert_eq!(host.run(&["tls", "revoke", "client"]).code, 2, "nobody could verify the list");
    host.tls(&["renew"]);
    host.tls(&["revoke", "ca"]);
    assert_eq!(host.problems(), (0, vec![]));
    Credentials::load(&host.files("client")).unwrap();
    fs::write(host.path("tls/client.pem"), old).unwrap();
    let (code, problems) = host.problems();
    assert_eq!(code, 1);
    assert!(problems[0].1.contains("comes from none of the CAs"), "{problems:?}");
}

/// docs/security.md has these steps.
#[test]
fn another_ca_replaces_one_whose_key_is_lost() {
    let host = Host::with_certificates();
    host.tls(&["issue", "user-bob"]);
    host.tls(&["revoke", "user-bob"]);
    fs::remove_file(host.path("tls/ca.key")).unwrap();
    host.run(&["tls", "renew", "ca"]).exits(2);
    fs::rename(host.path("tls"), host.path("old")).unwrap();
    host.tls(&["init"]);
    for name in ["ca.pem", "revoked.pem"] {
        let both = ["tls", "old"].map(|it| read(&host.path(&format!("{it}/{name}")))).concat();
        fs::write(host.path(&format!("tls/{name}")), both).unwrap();
    }
    let old = |name: &str| {
        let file = |ending| host.0.path().join(format!("old/{name}.{ending}"));
        Credentials::load(&Files { own: Some((file("pem"), file("key"))), ..host.files("client") })
    };
    old("node-1").unwrap();
    assert!(old("user-bob").unwrap_err().to_string().contains("was revoked"));
    assert_eq!(host.problems(), (0, vec![]));
    host.tls(&["revoke", "ca"]);
    Credentials::load(&host.files("node-1")).unwrap();
    assert!(old("node-1").unwrap_err().to_string().contains("none of the CAs"));
}

#[test]
fn earlier_revocations_are_never_lost() {
    let host = Host::with_certificates();
    Credentials::load(&host.files("client")).unwrap();
    host.tls(&["revoke", "node-2"]);
    let list = read(&host.path("tls/revoked.pem"));
    fs::remove_file(host.path("tls/revoked.pem")).unwrap();
    for arguments in [["tls", "revoke", "node-1"], ["tls", "renew", "node-2"]] {
        host.run(&arguments).exits(2).says("revoked.pem is missing");
        assert!(!Path::new(&host.path("tls/revoked.pem")).exists());
    }
    // Half of it, and another file.
    for damaged in [&list[..list.len() / 2], &read(&host.path("tls/ca.pem"))] {
        fs::write(host.path("tls/revoked.pem"), damaged).unwrap();
        host.run(&["tls", "revoke", "node-1"]).exits(7);
        let (code, problems) = host.problems();
        let files: Vec<&str> = problems.iter().map(|(file, _)| file.as_str()).collect();
        assert_eq!((code, files), (1, vec!["revoked.pem"]), "{problems:?}");
    }
    fs::write(host.path("tls/revoked.pem"), list).unwrap();
    let out = host.tls(&["revoke", "node-1", "--json"]);
    assert!(out.contains("\"revoked\":2}"), "{out}");

    // What the message says about a cluster without any revocation.
    fs::write(host.path("tls/revoked.pem"), "").unwrap();
    host.tls(&["renew", "client"]);
    Credentials::load(&host.files("client")).unwrap();
}

#[test]
fn the_files_are_where_raft_ini_says() {
    let host = Host::new();
    let (ca, revoked) = (host.path("all.pem"), host.path("tls/list.pem"));
    host.configure(&format!("Ca = {ca}\nRevoked = {revoked}"), [3111, 3112, 3113]);
    let out = host.tls(&["init"]);
    assert!(out.contains(&format!("{ca}  CA")), "{out}");
    host.tls(&["revoke", "node-2"]);
    for (name, is_there) in [("ca.pem", false), ("revoked.pem", false), ("ca.key", true)] {
        assert_eq!(Path::new(&host.path("tls")).join(name).exists(), is_there, "{name}");
    }
    let (code, problems) = host.problems();
    assert_eq!((code, problems.len()), (1, 1), "{problems:?}");
    assert!(problems[0].1.contains("was revoked"), "{problems:?}");
    let files = Files { ca: ca.into(), revoked: Some(revoked.into()), ..host.files("node-1") };
    Credentials::load(&files).unwrap();
}

#[test]
fn every_kind_of_problem_is_shown() {
    let host = Host::with_certificates();
    let [one, two] = ["tls/node-1.key", "tls/node-2.key"].map(|it| host.path(it));
    fs::copy(&one, &two).unwrap();
    fs::set_permissions(&one, fs::Permissions::from_mode(0o644)).unwrap();
    fs::remove_file(host.path("tls/node-10.key")).unwrap();
    fs::write(host.path("tls/client.pem"), "damaged").unwrap();
    let (code, problems) = host.problems();
    let found: Vec<String> = problems.iter().map(|(file, why)| format!("{file} {why}")).collect();
    assert_eq!((code, found.len()), (1, 4), "{found:?}");
    for expected in [
        "node-1.pem node-1.key: others may read",
        "node-2.pem node-2.key: isn't the key of the certificate",
        "node-10.pem node-10.key: can't be read: No such file",
        "client.pem ",
    ] {
        assert!(found.iter().any(|found| found.starts_with(expected)), "{expected}: {found:?}");
    }
}

#[test]
fn the_certificates_that_raft_ini_names_are_shown_too() {
    let host = Host::with_certificates();
    for (name, problems) in [("node-2", 0), ("client", 1)] {
        let [certificate, key] = ["host.crt", "secret"].map(|it| host.path(it));
        fs::copy(host.path(&format!("tls/{name}.pem")), &certificate).unwrap();
        fs::copy(host.path(&format!("tls/{name}.key")), &key).unwrap();
        host.configure(&format!("Certificate = {certificate}\nKey = {key}"), [3111, 3112, 3113]);
        assert!(host.run(&["tls", "show"]).out.contains("host.crt"));
        assert_eq!(host.problems().1.len(), problems, "{:?}", host.problems());
    }
}

#[test]
fn a_new_certificate_is_no_problem_however_short_its_life() {
    let host = Host::new();
    host.tls(&["init", "--valid", "5m"]);
    assert_eq!(host.problems(), (0, vec![]));
}

#[test]
fn every_command_connects_as_raft_ini_says() {
    let host = Host::with_certificates();
    let node = host.node("node-1");
    host.configure("Mode = require", [node.port, 1, 2]);
    fs::write(host.path("lines"), "{\"key\":\"b\",\"value\":\"1\"}\n").unwrap();
    let lines = host.path("lines");
    // The measurement includes the handshakes, which take long on a busy machine if there are many.
    let bench = "-n 1 bench put --clients 1 --seconds 2 --warm-up 0 --no-limits";
    for arguments in [
        &["put", "a", "1"][..],
        &["get", "a"],
        &["scan"],
        &["-n", "1", "status"],
        &["-n", "1", "ping"],
        &["import", &lines],
        &["lock", "x", "--", "true"],
        &words(bench),
    ] {
        host.run(arguments).exits(0);
    }
    // The node no longer has the first change.
    assert!(host.run(&["watch", "--since", "1"]).err.contains("changes"));
}

#[test]
fn status_and_health_say_that_tls_is_missing_and_stay_good() {
    let host = Host::with_certificates();
    let (node, plain) = (host.node("node-1"), FakeCluster::start(Mood::Good));
    host.configure("Mode = require", [node.port, 1, 2]);
    for command in ["status", "health"] {
        let without = plain.run(&[command]);
        let last = without.out.lines().last().unwrap_or_default();
        assert!(last.starts_with("no TLS: anyone who can reach the nodes"), "{without:?}");
        let with = host.run(&["-n", "1", command]);
        assert_eq!((with.code, without.code), (0, 0), "{with:?}");
        assert!(!with.out.contains("TLS"), "{with:?}");
        let json = host.run(&["-n", "1", command, "--json"]).out;
        assert!(json.ends_with(",\"tls\":true}\n"), "{json}");
    }
}

#[test]
fn metrics_say_when_the_certificate_of_a_node_ends() {
    let host = Host::new();
    host.tls(&["init", "--valid", "90d"]);
    let node = host.node("node-1");
    host.configure("Mode = require", [node.port, 1, 2]);
    let shown = host.tls(&["show", "--json"]);
    let (_, node_1) = shown.split_once("{\"file\":\"node-1.pem\"").unwrap();
    let (_, end) = node_1.split_once("\"ends\":\"").unwrap();
    let end = humantime::parse_rfc3339(end.split_once('"').unwrap().0).unwrap();
    let end = end.duration_since(UNIX_EPOCH).unwrap().as_secs();
    let ran = host.run(&["-n", "1", "metrics"]);
    let line = format!("raft_certificate_end_timestamp_seconds{{node=\"1\"}} {end}");
    assert!(ran.out.lines().any(|printed| printed == line), "{line}\n{}", ran.out);
    let plain = FakeCluster::start(Mood::Good).run(&["metrics"]);
    assert!(!plain.out.contains("raft_certificate"), "{}", plain.out);
}

#[test]
fn a_refused_connection_says_what_to_do() {
    let (host, other) = (Host::with_certificates(), Host::with_certificates());
    let node = host.node("node-1");
    let port = format!("127.0.0.1:{}", node.port);
    let run = |arguments: &[&str]| {
        let usual = ["-e", &port, "--timeout", "200ms", "--json"];
        raft_ctl(&[&usual[..], arguments, &["put", "a", "1"]].concat(), b"")
    };
    let [ca, cert] = ["tls/ca.pem", "tls/client.pem"].map(|it| host.path(it));
    run(&["--ca", &ca, "--cert", &cert]).exits(0);
    let stranger =
        run(&["--ca", &other.path("tls/ca.pem")]).exits(6).prints("\"code\":\"authentication\"");
    assert!(stranger.out.contains("none of the CAs") && stranger.out.contains("see --ca"));
    run(&["--cert", &cert]).exits(2).prints("name the certificates of the CA");

    host.configure("Mode = require", [1, node.port, 2]);
    host.run(&words("-n 2 --timeout 200ms put a 1")).says("node-1.example.raft.internal");
}
