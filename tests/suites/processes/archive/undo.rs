//! The recipes of docs/undo.md, as clients of Redis and etcd see their results.

use std::fs;
use std::process::Command;
use std::time::Duration;

use raft_commands::etcd::session_name;
use raft_state::kv::{Action, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, Process, Ran, Shape, assert_contains, run, wait_until};

use super::{Archive, number};
use crate::gate::{Gate, ask};

/// A cluster with a gate and a continuous backup.
struct Site {
    _archiver: Process,
    archive: Archive,
    gate: Gate,
    cluster: Cluster,
}

impl Site {
    fn start() -> Site {
        let cluster = Cluster::elected(&Shape::LONE);
        let gate = Gate::start_with(&cluster, &["--allow-flush"]);
        let archive = Archive::local();
        let archiver = archive.follow(&cluster, "");
        archive.wait_until_complete(&cluster);
        Site { _archiver: archiver, archive, gate, cluster }
    }

    /// Waits until the present is archived, and returns its index.
    fn archived_index(&self) -> u64 {
        number(&self.archive.wait_until_complete(&self.cluster), "last_index")
    }

    /// Also saves the output as `keys.jsonl`.
    #[track_caller]
    fn export(&self, arguments: &str, until: u64) -> Ran {
        let ran = self.archive.run(&self.cluster, &format!("export {arguments} --until {until}"));
        assert_eq!(ran.code, 0, "{ran:?}");
        fs::write(self.cluster.directory().join("keys.jsonl"), &ran.out).expect("it is writable");
        ran
    }

    #[track_caller]
    fn etcdctl(&self, line: &str) -> String {
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints={}:{}", self.gate.host, self.gate.etcd_port));
        run(command.args(line.split(' '))).expect(0)
    }

    fn grant_lease(&self) -> u64 {
        number(&self.etcdctl("lease grant 5000 -w json"), "ID")
    }

    fn lease_of(&self, key: &str) -> u64 {
        number(&self.etcdctl(&format!("get {key} -w json")), "lease")
    }

    fn seconds_left(&self, key: &str) -> i64 {
        ask(&mut self.gate.connect(), &format!("TTL {key}")).expect("the gate answers")
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn keys_return_to_their_lease_or_get_its_remaining_time_but_locks_stay_released() {
    let site = Site::start();
    let living = site.grant_lease();
    let revoked = site.grant_lease();
    site.etcdctl(&format!("put app/living 1 --lease {living:x}"));
    site.etcdctl(&format!("put app/revoked 2 --lease {revoked:x}"));
    site.etcdctl(&format!("put app/election/{living:x} 3 --lease {living:x}"));
    let mut holder = site.cluster.patient_client();
    holder.ensure_session(b"worker", None).unwrap();
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::PutWithSession { key: b"app/job", value: b"", session: b"worker" });
    holder.transact(&builder.transaction().unwrap()).unwrap();
    let before = site.archived_index();
    site.etcdctl(&format!("lease revoke {revoked:x}"));

    let exported = site.export("app/", before);
    for import in ["import keys.jsonl", "import --from keys.jsonl"] {
        site.etcdctl("del app/ --prefix");
        site.cluster.ctl(import);
        assert_eq!(site.etcdctl("get app/ --prefix"), "app/living\n1\napp/revoked\n2\n");
        assert_eq!(site.lease_of("app/living"), living);
        assert!((4000..=5001).contains(&site.seconds_left("app/revoked")));
    }
    assert_contains(&exported.errors, &["2 keys exported", "left out 2 keys of locks"]);
}

#[test]
#[ignore = "needs etcdctl"]
fn a_short_lease_gets_its_key_back_only_if_it_was_kept_alive() {
    let site = Site::start();
    let lease = site.grant_lease();
    site.etcdctl(&format!("put service old --lease {lease:x}"));
    // Shortened only now, so that a slow machine can't miss it.
    let session = session_name(lease.cast_signed());
    let mut client = site.cluster.patient_client();
    client.ensure_session(&session, None).unwrap();
    client.ensure_session(&session, Some(Duration::from_secs(1))).unwrap();
    wait_until("the lease to end", || site.etcdctl("get service").is_empty());
    site.archived_index();
    let renewals = site.cluster.ctl("-n 1 log dump --type session_open --json");
    let last_renewal = renewals.lines().rfind(|line| line.contains("etcd-lease-")).unwrap();
    let before = number(last_renewal, "index");
    assert_contains(&site.export("service", before).out, &["old"]);
    wait_until("the deadline", || site.export("service", before).errors.contains("kept alive"));

    site.etcdctl("put service new");
    for import in ["import keys.jsonl", "import keys.jsonl --dry-run", "import --from keys.jsonl"] {
        let imported = site.cluster.try_ctl(import);
        assert_contains(&imported.errors, &["left out 1 key whose lease has ended"]);
        imported.expect(0);
        assert_eq!(site.etcdctl("get service"), "service\nnew\n");
    }

    client.ensure_session(&session, Some(Duration::from_secs(5000))).unwrap();
    site.cluster.ctl("import keys.jsonl");
    assert_eq!(site.etcdctl("get service"), "service\nold\n");
    assert_eq!(site.lease_of("service"), lease);
}

#[test]
fn keys_that_have_expired_since_are_counted_and_offered() {
    let site = Site::start();
    let mut redis = site.gate.connect();
    // It takes several lines, and is one key.
    let _: () = redis::Commands::rpush(&mut redis, "user:jobs", Vec::from_iter(0..2500)).unwrap();
    site.cluster.ctl("put user:token t --ttl 5000s");
    let before = number(&site.cluster.ctl("ttl user:jobs 100ms --json"), "index");
    site.archived_index();
    wait_until("the expiry", || !site.export("user:", before).out.contains("user:jobs"));
    let notes = site.export("user:", before).errors;
    assert_contains(&notes, &["1 key exported", "left out 1 key that expired", "--expired"]);

    for (time, seconds) in [("1000s", 500..=1000), ("ever", -1..=-1)] {
        let exported = site.export(&format!("user: --expired {time}"), before);
        assert!(!exported.errors.contains("left out"), "{exported:?}");
        site.cluster.ctl("import keys.jsonl");
        assert_eq!(ask(&mut redis, "LLEN user:jobs"), Ok(2500));
        assert!(seconds.contains(&site.seconds_left("user:jobs")));
        assert!((4000..=5001).contains(&site.seconds_left("user:token")));
    }
}

#[test]
fn a_prefix_comes_back_in_all_databases_of_redis() {
    const DATABASES: [u8; 3] = [0, 1, 15];
    let site = Site::start();
    let mut redis = site.gate.connect();
    for database in DATABASES {
        let _: () = ask(&mut redis, &format!("SELECT {database}")).unwrap();
        let _: () = ask(&mut redis, &format!("HSET user:ann home {database}")).unwrap();
        let _: () = ask(&mut redis, "SET other 1").unwrap();
    }
    let before = site.archived_index();
    let _: () = ask(&mut redis, "FLUSHALL").unwrap();
    let search = r"log --json --escaped --prefix user: --prefix \xff1/user: --until";
    assert_eq!(
        site.archive.run(&site.cluster, &format!("{search} {before}")).expect(0).lines().count(),
        2
    );

    assert_contains(&site.export("user:", before).errors, &["left out 2 keys", "--all-databases"]);
    assert_eq!(site.export("--all-databases", before).out.lines().count(), 6);
    site.export("user: --all-databases", before);
    site.cluster.ctl("import keys.jsonl");
    for database in DATABASES {
        let _: () = ask(&mut redis, &format!("SELECT {database}")).unwrap();
        assert_eq!(ask(&mut redis, "HGET user:ann home"), Ok(database));
        assert_eq!(ask(&mut redis, "DBSIZE"), Ok(1));
    }
}
