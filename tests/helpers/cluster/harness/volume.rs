//! Small file systems for injecting disk faults: they can be frozen, shut down abruptly and filled.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{Cluster, ClusterSpec, run, wait_until};

/// A mounted file system: an image file, or tmpfs.
pub struct TestVolume {
    mount_point: PathBuf,
}

/// Shuts ext4 or XFS down at once, as a power failure would: nothing more reaches the
/// device, not even the journal (`EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`).
const SHUTDOWN_SCRIPT: &str = "\
import fcntl, os, struct, sys
handles = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]
for handle in handles:
    fcntl.ioctl(handle, 0x8004587d, struct.pack('I', 2))
";

impl TestVolume {
    /// Creates an ext4 image and mounts it at `path`. Requires root.
    pub fn mount(path: &Path, size_mib: u64) -> TestVolume {
        TestVolume::mount_with(path, size_mib, &["mkfs.ext4", "-q", "-F", "-m", "0"])
    }

    /// Formats an image with the command `mkfs`, and mounts it at `path`.
    pub fn mount_with(path: &Path, size_mib: u64, mkfs: &[&str]) -> TestVolume {
        let volume = TestVolume::format(path, size_mib, mkfs);
        assert!(volume.try_mount(), "this test needs root, with the right to mount a loop device");
        volume
    }

    /// Mounts XFS on a device with sectors of 16 KiB.
    pub fn mount_with_large_sectors(path: &Path, size_mib: u64) -> TestVolume {
        let volume = TestVolume::format(path, size_mib, &["mkfs.xfs", "-bsize=16k", "-ssize=16k"]);
        let mut attach = Command::new("losetup");
        attach.args(["--find", "--show", "--sector-size=16384"]).arg(path.with_extension("img"));
        let device = run(&mut attach).expect_code(0);
        let is_mounted = run_quietly(Command::new("mount").arg(device.trim()).arg(path));
        // The kernel defers this until the file system is unmounted.
        run_quietly(Command::new("losetup").args(["--detach", device.trim()]));
        assert!(is_mounted, "this test needs Linux 6.15");
        volume
    }

    fn format(path: &Path, size_mib: u64, mkfs: &[&str]) -> TestVolume {
        fs::create_dir_all(path).expect("failed to create the mount point");
        let image_path = path.with_extension("img");
        let image = File::create(&image_path).expect("failed to create the image file");
        image.set_len(size_mib << 20).expect("failed to resize the image file");
        let is_formatted = run_quietly(Command::new(mkfs[0]).args(&mkfs[1..]).arg(&image_path));
        assert!(
            is_formatted,
            "this test needs {}; tools/setup/install-test-tools installs it",
            mkfs[0]
        );
        TestVolume { mount_point: path.to_owned() }
    }

    /// Mounts a tmpfs at `path`. It can be filled, but not frozen or shut down.
    pub fn mount_tmpfs(path: &Path, size_mib: u64) -> TestVolume {
        TestVolume::mount_in_memory(path, &["-t", "tmpfs", "-o", &format!("size={size_mib}m")])
    }

    /// Mounts a ramfs at `path`. It has no size limit, so it must not be filled.
    pub fn mount_ramfs(path: &Path) -> TestVolume {
        TestVolume::mount_in_memory(path, &["-t", "ramfs"])
    }

    fn mount_in_memory(path: &Path, options: &[&str]) -> TestVolume {
        fs::create_dir_all(path).expect("failed to create the mount point");
        let is_mounted =
            run_quietly(Command::new("mount").args(options).arg("raft-test").arg(path));
        assert!(is_mounted, "this test needs root, with the right to mount a file system");
        TestVolume { mount_point: path.to_owned() }
    }

    fn try_mount(&self) -> bool {
        let image_path = self.mount_point.with_extension("img");
        run_quietly(
            Command::new("mount").args(["-o", "loop"]).arg(image_path).arg(&self.mount_point),
        )
    }

    /// Recovers from a power loss: unmounts the file system and mounts it again, which replays its
    /// journal.
    pub fn remount(&self) {
        // The kernel may still be closing the files of a process that has exited.
        let unmount = || run_quietly(Command::new("umount").arg(&self.mount_point));
        wait_until("the file system not to be busy", unmount);
        wait_until("the file system to be mounted", || self.try_mount());
    }

    /// Simulates a simultaneous power loss on all `volumes`.
    pub fn simulate_power_loss(volumes: &[TestVolume]) {
        let paths = volumes.iter().map(|volume| &volume.mount_point);
        let result = Command::new("python3").arg("-c").arg(SHUTDOWN_SCRIPT).args(paths).status();
        assert!(result.is_ok_and(|status| status.success()), "this test needs python3 and ext4");
    }

    /// Makes ext4 abort its journal, without a shutdown: the device fails during one commit, and
    /// then works again. The image must be on `backing`.
    pub fn abort_journal(&self, backing: &TestVolume) {
        let file = File::create(self.mount_point.join("uncommitted")).expect("the volume works");
        // The image is sparse, so the next block of the journal needs space.
        backing.fill();
        file.sync_all().expect_err("the commit should fail");
        backing.release_space();
    }

    /// Freezes the file system, so that every write blocks.
    pub fn freeze(&self) {
        assert!(
            run_quietly(Command::new("fsfreeze").arg("-f").arg(&self.mount_point)),
            "failed to freeze the file system"
        );
    }

    pub fn thaw(&self) {
        assert!(
            run_quietly(Command::new("fsfreeze").arg("-u").arg(&self.mount_point)),
            "failed to thaw the file system"
        );
    }

    /// Fills the free space.
    pub fn fill(&self) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.filler_path())
            .expect("failed to create the filler file");
        for chunk_len in [1 << 20, 4096] {
            while file.write_all(&vec![0; chunk_len]).is_ok() {}
        }
    }

    /// Fills the volume until only `free_bytes` are left.
    pub fn fill_except(&self, free_bytes: u64) {
        let stats = rustix::fs::statvfs(&self.mount_point).expect("the volume is mounted");
        let zeros = vec![0; (stats.f_bavail * stats.f_frsize - free_bytes) as usize];
        fs::write(self.filler_path(), zeros).expect("failed to write the filler file");
    }

    /// Removes the file that fills the free space.
    pub fn release_space(&self) {
        fs::remove_file(self.filler_path()).expect("failed to remove the filler file");
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler")
    }
}

impl Cluster {
    /// Starts a cluster in which node 1 stores its data on a separate volume of 96 MiB.
    pub fn start_on_volume(
        spec: &ClusterSpec,
        mount: fn(&Path, u64) -> TestVolume,
    ) -> (Cluster, TestVolume) {
        let mut cluster = Cluster::new(spec);
        let volume = mount(&cluster.data_directory(1), 96);
        cluster.start_all();
        cluster.wait_for_leader();
        (cluster, volume)
    }

    /// Fills the volume, then writes until node 1 has used up its preallocated files and reports a
    /// full disk.
    #[track_caller]
    pub fn fill_volume(&mut self, volume: &TestVolume) {
        volume.fill();
        let (mut client, value) = (self.client(), "v".repeat(900_000));
        wait_until("the disk to be full", || {
            client.put("key", &value);
            self.node(1).output().contains("disk_full")
        });
    }
}

impl Drop for TestVolume {
    fn drop(&mut self) {
        run_quietly(Command::new("fsfreeze").arg("-u").arg(&self.mount_point));
        run_quietly(Command::new("umount").arg("-l").arg(&self.mount_point));
    }
}

/// Runs a command with its output discarded. Returns whether it succeeded.
fn run_quietly(command: &mut Command) -> bool {
    let silenced_command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    silenced_command.status().is_ok_and(|status| status.success())
}
