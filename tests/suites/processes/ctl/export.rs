//! Tests of `export` and `scan` against real nodes: their single state, TTLs, and `--at`.

use std::fs;
use std::io::Read;
use std::process::{Child, Stdio};
use std::time::Duration;

use raft_commands::etcd::lease_session_name;
use raft_state::kv::{Action, TransactionBuilder};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, PreviousRelease, assert_contains, number_after, run, wait_until,
};
use rustix::process::Signal;

use super::collections::{self, ALL_TYPES_EXPORT, start_single_node};

/// Together, the large keys are more than the sockets can buffer.
const LARGE_KEY_COUNT: usize = 64;

fn start_with_large_keys() -> Cluster {
    let cluster = start_single_node();
    let (mut client, value) = (cluster.client(), "v".repeat(512 << 10));
    (0..LARGE_KEY_COUNT)
        .for_each(|number| client.put_until_acked(&format!("key-{number}"), &value));
    cluster
}

/// A command that has begun its scan, and is blocked on its output.
struct BlockedCommand {
    child: Child,
    first_byte: u8,
}

impl BlockedCommand {
    fn start(cluster: &Cluster, line: &str) -> BlockedCommand {
        let mut command = cluster.ctl_command(line);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("failed to start the process");
        let mut first_byte = [0];
        child
            .stdout
            .as_mut()
            .expect("the stream should be piped")
            .read_exact(&mut first_byte)
            .expect("failed to read the output");
        BlockedCommand { child, first_byte: first_byte[0] }
    }

    /// Returns the exit code, the output and the messages.
    fn finish(self) -> (Option<i32>, String, String) {
        let mut output = self.child.wait_with_output().expect("failed to wait for the process");
        output.stdout.insert(0, self.first_byte);
        let [stdout, stderr] = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (output.status.code(), stdout, stderr)
    }
}

#[track_caller]
fn line_of<'a>(export: &'a str, key: &str) -> &'a str {
    let start = format!("{{\"key\":\"{key}\"");
    export.lines().find(|line| line.starts_with(&start)).expect("the key should be exported")
}

/// The remaining TTL of an exported key, in hours.
#[track_caller]
fn ttl_hours(export: &str, key: &str) -> u64 {
    let expires_at_ms: u64 = number_after(line_of(export, key), "\"expires_at_ms\":");
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is after 1970");
    (expires_at_ms / 1000 - now.as_secs() + 1800) / 3600
}

fn last_index(cluster: &Cluster) -> u64 {
    number_after(&cluster.ctl("scan --limit 1 --keys-only --json"), "\"read_index\":")
}

pub(crate) fn put_in_session(cluster: &Cluster, session: &[u8], key: &str) {
    let mut client = cluster.retrying_client();
    client
        .ensure_session(session, Some(Duration::from_secs(3600)))
        .expect("failed to open the session");
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::PutWithSession { key: key.as_bytes(), value: b"v", session });
    client
        .transact(&builder.transaction().expect("the transaction is valid"))
        .expect("the write failed");
}

#[test]
fn values_ttls_and_collections_come_from_one_state() {
    let cluster = start_with_large_keys();
    collections::import(&cluster, r#"{"key":"list","type":"list","elements":["a"]}"#)
        .expect_code(0);
    for line in
        ["ttl list 2h", "put old-name v --ttl 3h", "put permanent v", "put token v --ttl 4h"]
    {
        cluster.ctl(line);
    }
    let export = BlockedCommand::start(&cluster, "export --timeout 50s");
    // A node would disconnect a client that stops reading.
    wait_until("the backlog to reach a temporary file", || {
        let files = fs::read_dir(format!("/proc/{}/fd", export.child.id())).unwrap().flatten();
        let mut paths = files.filter_map(|file| fs::read_link(file.path()).ok());
        paths.any(|path| path.to_string_lossy().ends_with("(deleted)"))
    });
    let changes = "del old-name; put a-new-name v; del list; ttl permanent 1h; ttl token ever";
    run(cluster.ctl_command("txn").arg(changes)).expect_code(0);

    let (code, export, stderr) = export.finish();
    assert_eq!((code, export.lines().count()), (Some(0), LARGE_KEY_COUNT + 4), "{stderr}");
    assert_eq!(["list", "old-name", "token"].map(|key| ttl_hours(&export, key)), [2, 3, 4]);
    assert!(!line_of(&export, "permanent").contains("expires_at_ms"));
}

#[test]
fn command_that_loses_its_state_fails_and_leaves_no_valid_export() {
    let mut cluster = start_with_large_keys();
    let commands = ["export", "export --format redis", "scan --json", "export"];
    let [json, redis, scan, mut killed] =
        commands.map(|line| BlockedCommand::start(&cluster, line));
    killed.child.kill().unwrap();
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.wait_for_leader();

    let [json, redis, scan] = [json, redis, scan].map(|command| {
        let (code, stdout, stderr) = command.finish();
        assert_eq!(code, Some(4), "{stderr}");
        assert_contains(&stderr, &["is incomplete", "run the command again"]);
        stdout
    });
    assert!(redis.ends_with("\r\n*"));
    assert!(!scan.contains("\"end\":true"));
    for export in [json, killed.finish().1] {
        fs::write(cluster.directory().join("keys.jsonl"), export).unwrap();
        cluster.try_ctl("import keys.jsonl --dry-run").expect_code(2);
    }
}

#[test]
fn import_of_an_export_has_no_locks_and_nothing_becomes_permanent() {
    let cluster = start_single_node();
    cluster.ctl("put token t --ttl 2h");
    cluster.ctl("put config c");
    put_in_session(&cluster, b"worker", "worker");
    put_in_session(&cluster, &lease_session_name(0x2a), "service");
    put_in_session(&cluster, &lease_session_name(0x2a), "election/2a");
    // The export runs while the lock is held.
    let export = |options: &str| {
        let inner = cluster.ctl_command(format!("export {options}").trim_end());
        let mut lock = cluster.ctl_command("lock job --");
        let output = run(lock.arg(inner.get_program()).args(inner.get_args()));
        assert_contains(&output.stderr, &["left out 2 keys of locks"]);
        output.expect_code(0)
    };

    let target = start_single_node();
    collections::import(&target, &export("")).expect_code(0);
    for export in [target.ctl("export"), export("--ttl")] {
        assert_eq!(export.lines().count(), 4, "{export}");
        assert_eq!(["token", "worker", "service"].map(|key| ttl_hours(&export, key)), [2, 1, 1]);
        assert!(!line_of(&export, "config").contains("expires_at_ms"));
    }
    let without_ttls = export("--no-ttl");
    assert!(!line_of(&without_ttls, "token").contains("expires_at_ms"));
    assert_eq!(["worker", "service"].map(|key| ttl_hours(&without_ttls, key)), [1, 1]);
    for (options, count) in [("--format redis", 3), ("--format redis --no-ttl", 2)] {
        assert_eq!(export(options).matches("PEXPIREAT").count(), count);
    }
}

/// Follows "Undo a mistake" in docs/guide/how-to/restore.md.
#[test]
fn deletion_is_undone_without_an_archive() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    cluster.write_remote_config();
    let lines = ALL_TYPES_EXPORT.lines().filter(|line| line.starts_with("{\"key\":\""));
    let lines = lines.map(|line| line.replacen(":\"", ":\"user:", 1) + "\n");
    collections::import(&cluster, &lines.collect::<String>()).expect_code(0);
    cluster.ctl("put user:token t --ttl 2h");
    // No node has these writes in its memory any longer.
    cluster.ctl("snapshot trigger");
    cluster.stop_all(Signal::TERM);
    cluster.start_all();
    cluster.wait_for_leader();
    cluster.ctl("put user:string later");
    let (original, listing) = (collections::export(&cluster), cluster.ctl("scan"));
    cluster.ctl("del --prefix user:");
    // One snapshot after the mistake does no harm.
    cluster.ctl("snapshot trigger");

    let found = cluster.ctl("-n 1 log dump --since 1h --type del --prefix user: --json");
    let index = number_after(&found, "\"index\":") - 1;
    assert_eq!(cluster.ctl(&format!("scan --at {index}")), listing);
    assert_eq!(cluster.ctl(&format!("get --prefix user: --at {index}")), listing);
    let last = cluster.ctl(&format!("scan --at {index} --reverse --limit 1 --json"));
    assert_contains(&last, &["user:zset", &format!("\"keys\":1,\"read_index\":{index},")]);
    let export = cluster.ctl(&format!("-c remote.ini export user: --at {index}"));
    collections::import(&cluster, &export).expect_code(0);
    assert_eq!(collections::export(&cluster), original);
    assert_eq!(ttl_hours(&cluster.ctl("export"), "user:token"), 2);
}

#[test]
fn earlier_state_omits_expired_keys_and_must_be_retained() {
    let cluster = start_single_node();
    let index = number_after(&cluster.ctl("put code 1 --ttl 10ms --json"), "\"index\":");
    wait_until("the expiry", || cluster.try_ctl("get code").code == 1);
    let output = cluster.try_ctl(&format!("export --at {index}"));
    assert_contains(&output.stderr, &["left out 1 key that expired since"]);
    assert_eq!(output.expect_code(0), "");
    assert_eq!(ttl_hours(&cluster.ctl(&format!("export --at {index} --expired 3h")), "code"), 3);

    let future = cluster.try_ctl(&format!("export --at {}", last_index(&cluster) + 1000));
    assert_contains(&future.stderr, &["isn't there yet"]);
    assert_eq!(future.expect_code(1), "{\n", "an empty output would be a valid export");
    wait_until("the compaction", || {
        // A node deletes only whole log files.
        (0..8).for_each(|_| cluster.client().put_until_acked("filler", &"v".repeat(1 << 20)));
        cluster.ctl("snapshot trigger");
        cluster.try_ctl(&format!("scan code --at {index}")).code != 0
    });
    let gone = cluster.try_ctl(&format!("scan --at {index} --json")).expect_code(1);
    assert_contains(&gone, &["changes_gone"]);
    cluster.ctl(&format!("scan code --at {}", number_after(&gone, "only from entry ")));
}

#[test]
#[ignore = "needs the git history"]
fn export_from_the_previous_release_has_ttls() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with_binary(1, &PreviousRelease::built().raft_binary());
    cluster.wait_for_leader();
    cluster.ctl("put token t --ttl 2h");
    put_in_session(&cluster, b"worker", "worker");
    let export = cluster.ctl("export");
    assert_eq!(["token", "worker"].map(|key| ttl_hours(&export, key)), [2, 1]);
}
