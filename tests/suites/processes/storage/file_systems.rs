//! Tests nodes on unusual file systems, at their limits, and on copied directories.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, TestVolume, assert_contains, binary_path,
    copy_directory, data_files, isolated_command, raft_command, run, wait_until,
};
use rustix::process::Signal;

use super::reuse::write_and_compact;

/// `mkfs.xfs` rejects smaller volumes.
const XFS_MIB: u64 = 320;

fn start_on(mount: fn(&Path, u64) -> TestVolume) -> (Cluster, TestVolume) {
    let (cluster, volume) = Cluster::start_on_volume(&ClusterSpec::SINGLE_NODE, mount);
    cluster.client().put_until_acked("greeting", "hello");
    (cluster, volume)
}

pub(super) fn mount_xfs(path: &Path, _: u64) -> TestVolume {
    TestVolume::mount_with(path, XFS_MIB, &["mkfs.xfs"])
}

fn assert_restarts_with_its_data(cluster: &mut Cluster) {
    cluster.node(1).kill();
    cluster.start_node(1);
    cluster.wait_for_leader();
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
    cluster.node(1).kill();
}

/// Short writes go through the mapping, and share a file system block with earlier ones.
fn assert_survives_full_disk(cluster: &mut Cluster, volume: &TestVolume) {
    let mut client = cluster.client();
    for _ in 0..20 {
        volume.fill();
        client.put_until_acked("short", "value");
    }
    cluster.fill_volume(volume);
    volume.release_space();
    client.put_until_acked("short", "value");
    assert_restarts_with_its_data(cluster);
}

#[test]
fn node_starts_on_directory_that_was_copied_twice_without_deleting() {
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    let first_segment = data_files(&cluster, 1, "log", "seg").remove(0);
    let early_copy = fs::read(&first_segment).unwrap();
    wait_until("a compaction", || {
        client.put_until_acked("large", &"v".repeat(900_000));
        cluster.ctl("snapshot trigger");
        !first_segment.exists()
    });
    cluster.node(1).shut_down();
    fs::write(&first_segment, early_copy).unwrap();

    let name = first_segment.file_name().unwrap().to_str().unwrap();
    assert_contains(
        &cluster.ctl(&format!("log verify {}", cluster.data_directory(1).display())),
        &[name],
    );
    cluster.start_node(1);
    cluster.node(1).wait_for_outputs(&[name, "it was removed"]);
    assert_restarts_with_its_data(&mut cluster);
}

#[test]
fn file_size_limit_is_named_at_exit() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    cluster.start_node_with_wrapper(1, &["sh", "-c", r#"ulimit -f 1024 && exec "$0" "$@""#]);
    cluster.node(1).expect_exit(74, &["ulimit -f"]);
}

#[test]
#[ignore = "needs root"]
fn node_reserves_space_without_fallocate() {
    let (mut cluster, volume) =
        start_on(|path, mib| TestVolume::mount_with(path, mib, &["mkfs.ext3", "-F", "-m", "0"]));
    assert_survives_full_disk(&mut cluster, &volume);
}

#[test]
#[ignore = "needs root"]
fn banner_and_status_warn_of_unsupported_file_system() {
    let (mut cluster, _volume) = start_on(TestVolume::mount_tmpfs);
    let warning = "tmpfs isn't supported";
    for command in ["status", "status --json", "health"] {
        assert_contains(&cluster.ctl(command), &[warning]);
    }
    assert_contains(&cluster.ctl("status --json"), &[r#""storage":"unsynced""#]);
    cluster.node(1).wait_for_output(warning);
    cluster.node(1).kill();
    let mut command = raft_command();
    command.env_remove("RAFT_LOG");
    let mut supervisor = cluster.supervise(command, &[]);
    supervisor.wait_for_output(&format!("warning: {warning}"));
    supervisor.signal(Signal::TERM);
    supervisor.wait();
}

/// Starts node 1 with an address that isn't loopback, in a network of its own. Returns the output
/// of `health` and of `status`.
fn health_and_status_with_real_address(cluster: &mut Cluster) -> (String, String) {
    let (host, _) = cluster.address(1);
    let config = cluster.config();
    cluster.replace_in_config(&host.to_string(), "10.0.0.1");
    let script = r#"ip link set lo up && ip address add 10.0.0.1 dev lo && exec "$0" "$@""#;
    cluster.start_node_with_wrapper(1, &["unshare", "--net", "sh", "-c", script]);
    cluster.node(1).wait_for_output("listening");
    let pid = cluster.node(1).pid().as_raw_pid().to_string();
    let ctl = |line: &str| {
        let mut command = isolated_command("nsenter".as_ref());
        command.args(["--net", "--target", &pid]).arg(binary_path("raft-ctl"));
        run(command.arg("--config").arg(cluster.config_path()).args(line.split(' ')))
    };
    ctl("wait --leader --timeout 1m").expect_code(0);
    let outputs = (ctl("health --json").stdout, ctl("status --json").stdout);
    cluster.node(1).kill();
    cluster.write_config(&config);
    outputs
}

#[test]
#[ignore = "needs root"]
fn node_with_real_address_is_unhealthy_if_any_of_its_files_are_in_memory() {
    for (part, mount) in [
        ("", TestVolume::mount_tmpfs as fn(&Path, u64) -> TestVolume),
        ("snapshots", |path, _| TestVolume::mount_ramfs(path)),
    ] {
        let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
        let _volume = mount(&cluster.data_directory(1).join(part), 96);
        let (health, status) = health_and_status_with_real_address(&mut cluster);
        assert_contains(&health, &[r#""healthy":false"#, r#""code":"files_in_memory""#]);
        assert!(!health.contains("sync_none"), "{health}");
        assert_contains(&status, &[r#""storage":"unsynced""#]);
    }
}

#[test]
#[ignore = "needs root"]
fn in_memory_storage_does_not_depend_on_the_file_system() {
    let extra_settings = "StorageClass = InMemoryStorage";
    let mut cluster = Cluster::new(&ClusterSpec { extra_settings, ..ClusterSpec::SINGLE_NODE });
    let _volume = TestVolume::mount_tmpfs(&cluster.data_directory(1), 96);
    let (health, status) = health_and_status_with_real_address(&mut cluster);
    assert_contains(&health, &[r#""healthy":true"#]);
    assert_contains(&status, &[r#""storage":"memory""#]);
}

#[test]
#[ignore = "needs root"]
fn exhausted_inodes_are_named_and_survived() {
    let (mut cluster, _volume) =
        start_on(|path, _| TestVolume::mount_with(path, 512, &["mkfs.ext4", "-F", "-N", "64"]));
    let clutter = cluster.data_directory(1).join("clutter");
    fs::create_dir(&clutter).unwrap();
    let (mut client, mut file_count) = (cluster.client(), 0);
    wait_until("the spare segments to be used up", || {
        while File::create(clutter.join(file_count.to_string())).is_ok() {
            file_count += 1;
        }
        client.put("large", &"v".repeat(900_000));
        cluster.node(1).output().contains("disk_full")
    });
    assert_contains(&cluster.node(1).output(), &["no free inodes"]);
    wait_until("health to name the cause", || {
        cluster.try_ctl("health --json").stdout.contains("no free inodes")
    });
    fs::remove_dir_all(clutter).unwrap();
    client.put_until_acked("short", "value");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root, mkfs.xfs and --full"]
fn node_runs_on_sectors_of_16_kib() {
    let (mut cluster, _volume) =
        start_on(|path, _| TestVolume::mount_with_large_sectors(path, XFS_MIB));
    cluster.ctl("snapshot trigger");
    assert_restarts_with_its_data(&mut cluster);
}

#[test]
#[ignore = "needs root, mkfs.xfs and --full"]
fn start_on_shut_down_xfs_reports_disk_failure() {
    let (mut cluster, volume) = start_on(mount_xfs);
    cluster.node(1).kill();
    TestVolume::simulate_power_loss(std::slice::from_ref(&volume));
    cluster.start_node(1);
    cluster.node(1).expect_exit(74, &["the disk failed"]);
}

#[test]
#[ignore = "needs root, mkfs.xfs and --full"]
fn node_survives_full_xfs_after_its_files_were_cloned() {
    let (mut cluster, volume) = start_on(mount_xfs);
    let directory = cluster.data_directory(1);
    for name in ["hardstate", "log"] {
        copy_directory(&directory.join(name), &directory.join(format!("copy-of-{name}")));
    }
    wait_until("the node to unshare its blocks", || {
        let mut filefrag = Command::new("filefrag");
        filefrag.arg("-v").arg(directory.join("hardstate"));
        filefrag
            .args(data_files(&cluster, 1, "log", "seg").last())
            .args(data_files(&cluster, 1, "log", "tmp"));
        !run(&mut filefrag).expect_code(0).contains("shared")
    });
    assert_survives_full_disk(&mut cluster, &volume);
}

/// XFS frees the blocks of a removed file only after the call has returned.
#[test]
#[ignore = "needs root, mkfs.xfs and --full"]
fn snapshot_gets_the_space_that_is_kept_for_reuse_on_xfs() {
    let (mut cluster, volume) = start_on(mount_xfs);
    for _ in 0..5 {
        wait_until("files for reuse", || {
            (0..3).for_each(|_| cluster.client().put_until_acked("more", &"v".repeat(900_000)));
            write_and_compact(&cluster, 0);
            cluster.ctl("snapshot trigger");
            data_files(&cluster, 1, "log", "spare").len() >= 2
        });
        // A running node would give that space to the filler.
        cluster.node(1).freeze();
        volume.fill();
        cluster.node(1).signal(Signal::CONT);
        cluster.ctl("snapshot trigger");
        volume.release_space();
    }
}

#[test]
#[ignore = "needs root, mkfs.btrfs and --full"]
fn node_survives_full_btrfs() {
    let (mut cluster, volume) =
        start_on(|path, _| TestVolume::mount_with(path, 256, &["mkfs.btrfs"]));
    assert_survives_full_disk(&mut cluster, &volume);
}
