//! Tests the procedures of docs/guide/how-to/restore.md, which restore selected keys from a continuous backup into
//! a running cluster. Redis and etcd clients check the results.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use raft_commands::etcd::lease_session_name;
use raft_state::kv::{Action, TransactionBuilder};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, Process, ProcessOutput, assert_contains, binary_path, isolated_command,
    repo_path, run, wait_until,
};

use super::{Archive, json_u64};
use crate::gate::{Gate, redis_query};

/// A cluster with a gate and a continuous backup.
struct Deployment {
    _archiver: Process,
    archive: Archive,
    gate: Gate,
    cluster: Cluster,
}

impl Deployment {
    fn start() -> Deployment {
        let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
        let gate = Gate::start_with(&cluster, &["--allow-flush"]);
        let archive = Archive::local();
        let archiver = archive.start_archiver(&cluster, "");
        archive.wait_until_caught_up(&cluster);
        Deployment { _archiver: archiver, archive, gate, cluster }
    }

    /// Waits until all committed entries are archived, and returns the last archived index.
    fn wait_until_archived(&self) -> u64 {
        json_u64(&self.archive.wait_until_caught_up(&self.cluster), "last_index")
    }

    /// Runs `backup export` as of the index `until`, and also saves the output as `keys.jsonl`.
    #[track_caller]
    fn export(&self, args: &str, until: u64) -> ProcessOutput {
        let output = self.archive.run(&self.cluster, &format!("export {args} --until {until}"));
        assert_eq!(output.code, 0, "{output:?}");
        fs::write(self.cluster.directory().join("keys.jsonl"), &output.stdout)
            .expect("failed to write the file");
        output
    }

    #[track_caller]
    fn etcdctl(&self, line: &str) -> String {
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints={}:{}", self.gate.host, self.gate.etcd_port));
        run(command.args(line.split(' '))).expect_code(0)
    }

    fn grant_lease(&self) -> u64 {
        json_u64(&self.etcdctl("lease grant 5000 -w json"), "ID")
    }

    fn lease_id(&self, key: &str) -> u64 {
        json_u64(&self.etcdctl(&format!("get {key} -w json")), "lease")
    }

    fn ttl_secs(&self, key: &str) -> i64 {
        redis_query(&mut self.gate.connect(), &format!("TTL {key}"))
            .expect("the command should succeed")
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn import_restores_leases_or_remaining_ttl_but_not_locks() {
    let deployment = Deployment::start();
    let live_lease = deployment.grant_lease();
    let revoked_lease = deployment.grant_lease();
    deployment.etcdctl(&format!("put app/living 1 --lease {live_lease:x}"));
    deployment.etcdctl(&format!("put app/revoked 2 --lease {revoked_lease:x}"));
    deployment.etcdctl(&format!("put app/election/{live_lease:x} 3 --lease {live_lease:x}"));
    let mut holder = deployment.cluster.retrying_client();
    holder.ensure_session(b"worker", None).unwrap();
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::PutWithSession { key: b"app/job", value: b"", session: b"worker" });
    holder.transact(&builder.transaction().unwrap()).unwrap();
    let restore_index = deployment.wait_until_archived();
    deployment.etcdctl(&format!("lease revoke {revoked_lease:x}"));

    let exported = deployment.export("app/", restore_index);
    for import in ["import keys.jsonl", "import --from keys.jsonl"] {
        deployment.etcdctl("del app/ --prefix");
        deployment.cluster.ctl(import);
        assert_eq!(deployment.etcdctl("get app/ --prefix"), "app/living\n1\napp/revoked\n2\n");
        assert_eq!(deployment.lease_id("app/living"), live_lease);
        assert!((4000..=5001).contains(&deployment.ttl_secs("app/revoked")));
    }
    assert_contains(&exported.stderr, &["2 keys exported", "left out 2 keys of locks"]);
}

#[test]
#[ignore = "needs etcdctl"]
fn key_of_short_lease_is_restored_only_if_lease_was_kept_alive() {
    let deployment = Deployment::start();
    let lease = deployment.grant_lease();
    deployment.etcdctl(&format!("put service old --lease {lease:x}"));
    // Shorten the lease only now, so that it can't expire before the put on a slow host.
    let session = lease_session_name(lease.cast_signed());
    let mut client = deployment.cluster.retrying_client();
    client.ensure_session(&session, None).unwrap();
    client.ensure_session(&session, Some(Duration::from_secs(1))).unwrap();
    wait_until("the lease to expire", || deployment.etcdctl("get service").is_empty());
    deployment.wait_until_archived();
    let renewals = deployment.cluster.ctl("-n 1 log dump --type session_open --json");
    let last_renewal = renewals.lines().rfind(|line| line.contains("etcd-lease-")).unwrap();
    let restore_index = json_u64(last_renewal, "index");
    assert_contains(&deployment.export("service", restore_index).stdout, &["old"]);
    wait_until("the deadline", || {
        deployment.export("service", restore_index).stderr.contains("kept alive")
    });

    deployment.etcdctl("put service new");
    for import in ["import keys.jsonl", "import keys.jsonl --dry-run", "import --from keys.jsonl"] {
        let imported = deployment.cluster.try_ctl(import);
        assert_contains(&imported.stderr, &["left out 1 key whose lease has ended"]);
        imported.expect_code(0);
        assert_eq!(deployment.etcdctl("get service"), "service\nnew\n");
    }

    client.ensure_session(&session, Some(Duration::from_secs(5000))).unwrap();
    deployment.cluster.ctl("import keys.jsonl --overwrite");
    assert_eq!(deployment.etcdctl("get service"), "service\nold\n");
    assert_eq!(deployment.lease_id("service"), lease);
}

#[test]
#[ignore = "needs jq"]
fn undo_restores_damaged_keys_and_keeps_a_later_fix() {
    let deployment = Deployment::start();
    let (cluster, mut redis) = (&deployment.cluster, deployment.gate.connect());
    let _: () = redis_query(&mut redis, "MSET user:broken 1 user:deleted 1 user:fixed 1").unwrap();
    let exported = deployment.export("user:", deployment.wait_until_archived()).stdout;
    fs::write(cluster.directory().join("users.jsonl"), exported).unwrap();
    let _: () = redis_query(&mut redis, "MSET user:broken 0 user:fixed 0").unwrap();
    let mistake = json_u64(&cluster.ctl("get user:broken --json"), "mod_index");
    cluster.ctl("del user:deleted");
    cluster.ctl("put user:fixed 2");

    let mut values = || redis_query(&mut redis, "MGET user:broken user:deleted user:fixed");
    cluster.try_ctl("import users.jsonl").expect_code(1);
    assert_eq!(values(), Ok([0, 1, 2]));
    run_recipe(cluster, "restore.md", "damaged.jsonl", ("1033", mistake));
    assert_eq!(values(), Ok([1, 1, 2]));
}

/// Runs the shell blocks of a how-to that mention `file`, with `index` instead of `placeholder`.
pub(super) fn run_recipe(
    cluster: &Cluster,
    page: &str,
    file: &str,
    (placeholder, index): (&str, u64),
) {
    let page = fs::read_to_string(repo_path(&format!("docs/guide/how-to/{page}")))
        .expect("failed to read the page");
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let script: String = blocks.filter(|block| block.contains(file)).collect();
    let script = script.replace(placeholder, &index.to_string());
    let prelude = r#"set -eo pipefail; raft-ctl() { "$0" --timeout 50s "$@"; }"#;
    let mut shell = isolated_command(Path::new("bash"));
    shell.args(["-c", &format!("{prelude}\n{script}")]).arg(binary_path("raft-ctl"));
    shell.current_dir(cluster.directory()).env("RAFT_CONFIG", cluster.config_path());
    run(&mut shell).expect_code(0);
}

#[test]
fn keys_expired_since_backup_are_counted_and_can_be_restored() {
    let deployment = Deployment::start();
    let mut redis = deployment.gate.connect();
    // This list spans several export lines, but counts as one key.
    let _: () = redis::Commands::rpush(&mut redis, "user:jobs", Vec::from_iter(0..2500)).unwrap();
    deployment.cluster.ctl("put user:token t --ttl 5000s");
    let restore_index = json_u64(&deployment.cluster.ctl("ttl user:jobs 100ms --json"), "index");
    deployment.wait_until_archived();
    wait_until("the expiry", || {
        !deployment.export("user:", restore_index).stdout.contains("user:jobs")
    });
    let stderr = deployment.export("user:", restore_index).stderr;
    assert_contains(&stderr, &["1 key exported", "left out 1 key that expired", "--expired"]);

    for (ttl, expected_secs) in [("1000s", 500..=1000), ("ever", -1..=-1)] {
        let exported = deployment.export(&format!("user: --expired {ttl}"), restore_index);
        assert!(!exported.stderr.contains("left out"), "{exported:?}");
        deployment.cluster.ctl("import keys.jsonl --overwrite");
        assert_eq!(redis_query(&mut redis, "LLEN user:jobs"), Ok(2500));
        assert!(expected_secs.contains(&deployment.ttl_secs("user:jobs")));
        assert!((4000..=5001).contains(&deployment.ttl_secs("user:token")));
    }
}

#[test]
fn prefix_is_restored_in_all_redis_databases() {
    const DATABASES: [u8; 3] = [0, 1, 15];
    let deployment = Deployment::start();
    let mut redis = deployment.gate.connect();
    for database in DATABASES {
        let _: () = redis_query(&mut redis, &format!("SELECT {database}")).unwrap();
        let _: () = redis_query(&mut redis, &format!("HSET user:ann home {database}")).unwrap();
        let _: () = redis_query(&mut redis, "SET other 1").unwrap();
    }
    let restore_index = deployment.wait_until_archived();
    let _: () = redis_query(&mut redis, "FLUSHALL").unwrap();
    let search = r"log --json --escaped --prefix user: --prefix \xff1/user: --until";
    assert_eq!(
        deployment
            .archive
            .run(&deployment.cluster, &format!("{search} {restore_index}"))
            .expect_code(0)
            .lines()
            .count(),
        2
    );

    assert_contains(
        &deployment.export("user:", restore_index).stderr,
        &["left out 2 keys", "--all-databases"],
    );
    assert_eq!(deployment.export("--all-databases", restore_index).stdout.lines().count(), 6);
    deployment.export("user: --all-databases", restore_index);
    deployment.cluster.ctl("import keys.jsonl");
    for database in DATABASES {
        let _: () = redis_query(&mut redis, &format!("SELECT {database}")).unwrap();
        assert_eq!(redis_query(&mut redis, "HGET user:ann home"), Ok(database));
        assert_eq!(redis_query(&mut redis, "DBSIZE"), Ok(1));
    }
}
