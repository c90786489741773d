//! Tests of `raft-ctl import` from a real etcd and from the export files of other stores, and of
//! `export --ttl`.
//!
//! The exit codes are 1 (the data differs), 2 (invalid input), 3 (can't connect) and 6 (rejected,
//! nothing changed).

mod existing_keys;
mod from_redis;
mod import;

use std::process::Command;
use std::time::Duration;

use raft_commands::etcd::lease_session_name;
use raft_test_cluster::harness::{
    Cluster, Process, ProcessOutput, assert_contains, number_after, run, wait_until,
};
use raft_test_support::certificates::write_private_file;
use rustix::process::Signal;

use crate::ctl::collections::{self, ALL_TYPES_EXPORT};

/// Makes a CA, and one certificate for etcd and its client. `$1` is etcd's address.
const CERTIFICATE_SCRIPT: &str = r#"
set -e
for name in ca etcd; do openssl ecparam -genkey -name prime256v1 -out $name.key; done
openssl req -x509 -new -key ca.key -subj /CN=ca -out ca.pem
echo "subjectAltName=IP:$1" > extensions
openssl req -new -key etcd.key -subj /CN=nobody |
    openssl x509 -req -CA ca.pem -CAkey ca.key -set_serial 7 -extfile extensions -out etcd.pem
"#;

struct EtcdServer<'a> {
    cluster: &'a Cluster,
    address: String,
    peer_port: u16,
    has_tls: bool,
    process: Option<Process>,
}

impl EtcdServer<'_> {
    fn new(cluster: &Cluster, has_tls: bool) -> EtcdServer<'_> {
        let address = format!("{}:{}", cluster.address(1).0, cluster.allocate_port());
        let peer_port = cluster.allocate_port();
        let mut etcd = EtcdServer { cluster, address, peer_port, has_tls, process: None };
        etcd.start();
        etcd
    }

    fn url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }

    fn start(&mut self) {
        let (url, peer_url) =
            (self.url(), format!("http://{}:{}", self.cluster.address(1).0, self.peer_port));
        let mut line = format!(
            "--name=e --listen-client-urls={url} --advertise-client-urls={url} \
             --listen-peer-urls={peer_url} --initial-advertise-peer-urls={peer_url} \
             --initial-cluster=e={peer_url} --bcrypt-cost=4"
        );
        if self.has_tls {
            line += " --cert-file=etcd.pem --key-file=etcd.key --trusted-ca-file=ca.pem --client-cert-auth";
        }
        let mut command = Command::new("etcd");
        command.args(line.split(' '));
        self.process = Some(self.cluster.launch(command, "etcd"));
        wait_until("etcd to respond", || self.try_ctl("get none").code == 0);
    }

    fn try_ctl(&self, line: &str) -> ProcessOutput {
        let mut command = Command::new("etcdctl");
        command.current_dir(self.cluster.directory()).env("ETCDCTL_API", "3");
        command.args(["--dial-timeout=50s", "--command-timeout=50s", "--endpoints", &self.url()]);
        if self.has_tls {
            command.args(["--cacert=ca.pem", "--cert=etcd.pem", "--key=etcd.key"]);
        }
        run(command.args(line.split(' ')))
    }

    #[track_caller]
    fn ctl(&self, line: &str) -> String {
        self.try_ctl(line).expect_code(0)
    }

    /// Puts a key with a new lease, and returns the lease id.
    fn put_leased(&self, key: &str, ttl_secs: u32) -> String {
        let grant_output = self.ctl(&format!("lease grant {ttl_secs}"));
        let lease = grant_output.split(' ').nth(1).expect("the output should have the lease id");
        self.ctl(&format!("put {key} leased --lease={lease}"));
        lease.to_owned()
    }
}

fn write_file(cluster: &Cluster, name: &str, text: &str) {
    write_private_file(&cluster.directory().join(name), text);
}

/// Returns the remaining TTL of `key` according to an export.
fn remaining_ttl_secs(cluster: &Cluster, key: &str) -> u64 {
    let expires_at_ms =
        number_after(&cluster.ctl(&format!("export --ttl {key}")), "\"expires_at_ms\":");
    expires_at_ms / 1000
        - std::time::UNIX_EPOCH.elapsed().expect("the clock should be after 1970").as_secs()
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn import_from_etcd_server_or_file_keeps_leases() {
    let cluster = collections::start_single_node();
    let etcd = EtcdServer::new(&cluster, false);
    // Write more keys than fit on the first page.
    (0..20).for_each(|key| drop(etcd.ctl(&format!("put app/{key} value-{key}"))));
    let lease = etcd.put_leased("lock", 9000);
    let import = format!("import --from etcd://{}", etcd.address);
    assert_contains(&cluster.ctl(&format!("{import} --dry-run")), &["would import 21 keys"]);
    assert_eq!(cluster.ctl("scan"), "");
    for _ in 0..2 {
        assert_contains(
            &cluster.ctl(&import),
            &["imported 21 keys", "compared 21 keys: no difference\n"],
        );
    }
    assert_eq!(cluster.ctl("get app/19"), "value-19\n");
    assert_contains(&cluster.ctl("ttl lock"), &[&lease]);
    assert!((7000..=9001).contains(&remaining_ttl_secs(&cluster, "lock")));

    for write in ["put app/1 other", "del app/2", "ttl app/3 1h"] {
        cluster.ctl(write);
    }
    let output = cluster.try_ctl(&format!("{import} --compare"));
    let differences =
        ["3 keys differ", "1\": its value", "2\": the cluster lacks", "3\": its time to live"];
    assert_contains(&output.stderr, &differences);
    assert_eq!(output.code, 1);

    write_file(&cluster, "keys.json", &etcd.ctl("get  --prefix -w json"));
    let output = cluster.try_ctl("import keys.json");
    assert!(output.code == 6 && output.stderr.contains("unsupported: \"lock\""), "{output:?}");
    assert_eq!(cluster.ctl("get app/1"), "other\n");
    cluster.ctl("import keys.json --lease-ttl 1h --overwrite");
    // The chosen TTL ends later with each run, which is no conflict.
    cluster.ctl("import keys.json --lease-ttl 2h");
    assert_eq!(cluster.ctl("get app/1"), "value-1\n");
    assert!((2000..=3660).contains(&remaining_ttl_secs(&cluster, "lock")));
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn import_follows_etcd_across_restart_until_cutover() {
    let cluster = collections::start_single_node();
    let mut etcd = EtcdServer::new(&cluster, false);
    etcd.ctl("put app/old 1");
    let revoked_lease = etcd.put_leased("app/revoked", 9000);
    cluster.ctl("put app/stale 1");
    cluster.ctl("put other 1");
    let follow = format!("import --from etcd://{} --prefix app/ --follow", etcd.address);
    assert_eq!(cluster.try_ctl(&follow).code, 6);
    let mut import = cluster.start_ctl(&format!("{follow} --replace"));
    import.wait_for_output("following");
    etcd.ctl("del app/old");
    etcd.process.take().expect("the process should be running").kill();
    etcd.start();
    etcd.ctl(&format!("lease revoke {revoked_lease}"));
    etcd.put_leased("app/new", 900);
    etcd.ctl("put ignored 1");
    wait_until("the switch to be safe", || {
        let output = import.output();
        let last_line = output.lines().last().unwrap_or_default();
        last_line.starts_with("safe to switch") && cluster.client().get("app/new").is_some()
    });
    // The import may not have seen this write yet when it is stopped.
    etcd.ctl("put app/last 1");
    import.signal(Signal::TERM);
    import.expect_exit(0, &["start the clients now", "compared 2 keys: no difference\n"]);
    assert_eq!(
        cluster.client().scan().into_keys().collect::<Vec<_>>(),
        ["app/last", "app/new", "other"]
    );
    assert!((600..=901).contains(&remaining_ttl_secs(&cluster, "app/new")));
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn import_from_etcd_sets_only_the_ttls_of_its_own_leases() {
    let cluster = collections::start_single_node();
    let etcd = EtcdServer::new(&cluster, false);
    let lease = etcd.put_leased("service", 9000);
    let import = format!("import --from etcd://{}", etcd.address);
    let mut killed = cluster.start_ctl(&format!("{import} --follow"));
    killed.wait_for_output("following");
    killed.kill();
    assert!(remaining_ttl_secs(&cluster, "service") > 80_000);
    cluster.ctl(&import);
    assert!((7000..=9001).contains(&remaining_ttl_secs(&cluster, "service")));

    // Now the lease belongs to the cluster's clients.
    let session = lease_session_name(i64::from_str_radix(&lease, 16).unwrap());
    cluster.retrying_client().ensure_session(&session, Some(Duration::from_secs(86_400))).unwrap();
    cluster.ctl(&import);
    assert!(remaining_ttl_secs(&cluster, "service") > 80_000);
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn follow_of_etcd_updates_its_own_keys_and_stops_at_a_clients() {
    let cluster = collections::start_single_node();
    let etcd = EtcdServer::new(&cluster, false);
    etcd.ctl("put own 1");
    etcd.ctl("put balance 1");
    let mut import = cluster.start_ctl(&format!("import --from etcd://{} --follow", etcd.address));
    import.wait_for_output("following");
    cluster.ctl("put balance 99");
    etcd.ctl("put own 2");
    etcd.ctl("put balance 10");
    import.expect_exit(1, &["1 key differs", "\"balance\""]);
    assert_eq!(cluster.ctl("scan"), "\"balance\" = \"99\"\n\"own\" = \"2\"\n");
}

#[test]
#[ignore = "needs etcd, etcdctl and openssl"]
fn import_from_etcd_supports_tls_and_never_prints_password() {
    let cluster = collections::start_single_node();
    let mut shell = Command::new("sh");
    shell.args(["-c", CERTIFICATE_SCRIPT, "sh", &cluster.address(1).0.to_string()]);
    run(shell.current_dir(cluster.directory())).expect_code(0);
    let etcd = EtcdServer::new(&cluster, true);
    for line in ["put a 1", "user add root:s3cr@t", "user grant-role root root", "auth enable"] {
        etcd.ctl(line);
    }
    write_file(&cluster, "password", "s3cr@t\n");
    let tls = "--from-ca ca.pem --from-cert etcd.pem --from-key etcd.key";
    for (login, options, code) in [
        ("root:s3cr@t@", "--from-ca ca.pem", 3),
        ("root:s3cr-wrong@", tls, 3),
        ("", tls, 3),
        ("root:s3cr%40t@", tls, 0),
        ("root@", &format!("{tls} --from-password-file password"), 0),
    ] {
        let output =
            cluster.try_ctl(&format!("import --from etcds://{login}{} {options}", etcd.address));
        assert!(
            output.code == code && !output.combined().contains("s3cr"),
            "{login} {options}: {output:?}"
        );
    }
    assert_eq!(cluster.ctl("get a"), "1\n");
}

#[test]
fn import_writes_nothing_until_unsupported_items_are_accepted() {
    let cluster = collections::start_single_node();
    let entry = |key: &str, flags, value: &str| {
        format!(
            "\t{{\n\t\t\"key\": \"{key}\",\n\t\t\"flags\": {flags},\n\t\t\"value\": \"{value}\"\n\t}}"
        )
    };
    let entries = [
        entry("a", 0, "YQ=="),
        entry("flagged", 42, "Yg=="),
        entry("large", 0, &"YWFh".repeat(350_000)),
        entry(&"k".repeat(5000), 0, ""),
    ];
    write_file(&cluster, "consul.json", &format!("[\n{}\n]\n", entries.join(",\n")));
    let output = cluster.try_ctl("import consul.json");
    assert_contains(&output.stderr, &["flags (42)", "MaxValueSize", "5000 bytes", "3 items"]);
    assert_eq!((output.code, &*cluster.ctl("scan")), (6, ""));
    let summary = cluster.ctl("import consul.json --skip-unsupported --json");
    assert_contains(&summary, &["\"unsupported\":3,", "\"imported\":2,", "\"compared\":2,"]);
    write_file(&cluster, "failed.json", "");
    assert_eq!(cluster.try_ctl("import failed.json --replace --all").code, 2);
    assert_eq!(cluster.ctl("scan"), "\"a\" = \"a\"\n\"flagged\" = \"b\"\n");
}

#[test]
fn truncated_input_is_neither_partly_imported_nor_reported_equal() {
    let cluster = collections::start_single_node();
    cluster.ctl("put cut old");
    let partial = r#"{"key":"cut","type":"set","elements":["a"],"more":true}"#;
    let complete = r#"{"key":"whole","value":"1"}"#;
    for lines in
        [[complete, partial, ""], [complete, partial, "{\"key\":\"cu"], [partial, complete, ""]]
    {
        write_file(&cluster, "cut", &lines.join("\n"));
        cluster.ctl("import cut --skip-unsupported");
        assert_eq!(cluster.ctl("scan"), "\"cut\" = \"old\"\n\"whole\" = \"1\"\n");
    }
    write_file(&cluster, "garbage", "no export\n");
    write_file(&cluster, "blank", "\n");
    write_file(&cluster, "consul", r#"[{"key":"a","flags":0,"value":"YQ=="}]"#);
    for (options, code) in [
        ("cut --compare", 6),
        ("cut --compare --skip-unsupported", 0),
        ("garbage --compare", 6),
        ("garbage --replace --all --skip-unsupported", 6),
        ("blank --replace --all", 2),
        ("--from -", 2),
        ("cut --skip-unsupported --lease-ttl 1h", 2),
        ("consul --lease-ttl 1h", 2),
    ] {
        assert_eq!(cluster.try_ctl(&format!("import {options}")).code, code, "{options}");
    }
}

#[test]
fn import_continues_when_stdout_is_closed() {
    let cluster = collections::start_single_node();
    write_file(&cluster, "keys", r#"{"key":"a","value":"1"}"#);
    let (_, closed_pipe) = std::io::pipe().unwrap();
    let output = run(cluster.ctl_command("import keys --replace --all").stdout(closed_pipe));
    assert!(output.code == 0 && output.stderr.contains("no difference"), "{output:?}");
    assert_eq!(cluster.ctl("get a"), "1\n");
}

#[test]
fn ttls_survive_export_and_import() {
    let cluster = collections::start_single_node();
    let extra_lines = r#"{"key":"gone","value":"","expires_at_ms":1}
{"key":"string","value":"the later line counts"}"#;
    write_file(&cluster, "all", &format!("{ALL_TYPES_EXPORT}{extra_lines}"));
    assert_contains(&cluster.ctl("import --from all"), &["without 1 expired", "no difference"]);
    cluster.ctl("ttl list 2h");
    cluster.ctl("ttl string 4h");
    assert!(!cluster.ctl("export --no-ttl").contains("expires_at_ms"));
    let exported = cluster.ctl("export");
    assert_eq!(exported.matches("expires_at_ms").count(), 2, "{exported}");
    write_file(&cluster, "exported", &exported);

    let target = collections::start_single_node();
    write_file(&target, "exported", &exported);
    target.ctl("import exported");
    assert_eq!(collections::export(&target), collections::export(&cluster));
    assert!((6000..=7260).contains(&remaining_ttl_secs(&target, "list")));
    assert!((13_000..=14_460).contains(&remaining_ttl_secs(&target, "string")));
    collections::overwrite(&cluster, r#"{"key":"set","type":"set","elements":["ben"]}"#)
        .expect_code(0);
    assert_contains(
        &cluster.try_ctl("import exported --compare").stderr,
        &["1 key differs", "\"set\""],
    );
}

#[test]
fn dry_run_checks_permission_for_each_key() {
    let cluster = collections::start_single_node();
    for line in [
        "role set root --admin",
        "role set bot --read bot/ --write bot/ --write inbox/",
        "user add root --role root",
        "user add bot --role bot",
    ] {
        cluster.ctl(line);
    }
    for user in ["root", "bot"] {
        write_file(&cluster, user, &cluster.ctl(&format!("user token {user}")));
        run(Command::new("chmod").arg("600").arg(cluster.directory().join(user))).expect_code(0);
    }
    cluster.ctl("user enable root --token-file root");
    let permitted = "{\"key\":\"bot/1\",\"value\":\"\"}\n{\"key\":\"bot/2\",\"value\":\"\"}\n";
    write_file(&cluster, "own", permitted);
    write_file(&cluster, "mixed", &format!("{permitted}{{\"key\":\"bottle\",\"value\":\"\"}}"));
    for options in ["--dry-run", "--dry-run --from", "--from"] {
        let output = cluster.try_ctl(&format!("import --token-file bot {options} mixed"));
        assert!(output.code == 6 && output.stderr.contains("write \"bottle\""), "{output:?}");
        assert_eq!(cluster.ctl("scan --token-file root"), "");
        cluster.ctl(&format!("import --token-file bot {options} own"));
    }
    // The temporary key of a large collection needs no further permission.
    write_file(&cluster, "list", &collections::list_export("bot/list", 2, 0));
    cluster.ctl("import --token-file bot list");

    write_file(&cluster, "unreadable", r#"{"key":"inbox/1","value":""}"#);
    let output = cluster.try_ctl("import --token-file bot unreadable");
    assert!(output.code == 2 && output.stderr.contains("--overwrite"), "{output:?}");
    cluster.ctl("import --token-file bot unreadable --overwrite");
}
