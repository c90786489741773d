//! Small file systems, which can be frozen, shut down and filled.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{Cluster, Shape, wait_until};

/// A mounted file system: ext4 in a file, or tmpfs.
pub struct Image {
    mounted: PathBuf,
}

/// Shuts an ext4 file system down at once, as a power failure would: nothing more reaches the
/// device, not even the journal (`EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`).
const SHUT_DOWN: &str = "\
import fcntl, os, struct, sys
handles = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]
for handle in handles:
    fcntl.ioctl(handle, 0x8004587d, struct.pack('I', 2))
";

impl Image {
    /// Creates one and mounts it at `path`, which needs root.
    pub fn mount(path: &Path, mebibytes: u64) -> Image {
        fs::create_dir_all(path).expect("a directory can be made");
        let file = path.with_extension("ext4");
        let image = File::create(&file).expect("a file can be made");
        image.set_len(mebibytes << 20).expect("it can be given its length");
        let made = quietly(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&file));
        assert!(made, "this test needs mkfs.ext4; tools/setup/install-test-tools installs it");
        let image = Image { mounted: path.to_owned() };
        assert!(image.try_mount(), "this test needs root, with the right to mount a loop device");
        image
    }

    /// The same in memory. It can only be filled.
    pub fn mount_tmpfs(path: &Path, mebibytes: u64) -> Image {
        fs::create_dir_all(path).expect("a directory can be made");
        let options = ["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "raft-test"];
        let mounted = quietly(Command::new("mount").args(options).arg(path));
        assert!(mounted, "this test needs root, with the right to mount a file system");
        Image { mounted: path.to_owned() }
    }

    fn try_mount(&self) -> bool {
        let file = self.mounted.with_extension("ext4");
        quietly(Command::new("mount").args(["-o", "loop"]).arg(file).arg(&self.mounted))
    }

    /// Brings the power back: unmounts the file system and mounts it again, which replays its
    /// journal.
    pub fn remount(&self) {
        // The kernel may still be closing the files of a process that has ended.
        let unmount = || quietly(Command::new("umount").arg(&self.mounted));
        wait_until("the file system not to be busy", unmount);
        wait_until("the file system to be mounted", || self.try_mount());
    }

    /// Cuts the power of all of these at once.
    pub fn cut_power(images: &[Image]) {
        let paths = images.iter().map(|image| &image.mounted);
        let done = Command::new("python3").arg("-c").arg(SHUT_DOWN).args(paths).status();
        assert!(done.is_ok_and(|status| status.success()), "python3 and ext4 are there");
    }

    /// Freezes the file system: every write waits.
    pub fn freeze(&self) {
        assert!(quietly(Command::new("fsfreeze").arg("-f").arg(&self.mounted)), "it is frozen");
    }

    pub fn thaw(&self) {
        assert!(quietly(Command::new("fsfreeze").arg("-u").arg(&self.mounted)), "it goes on");
    }

    /// Fills the free space.
    fn fill(&self) {
        let mut file = File::create(self.filler()).expect("a file can be made");
        for piece in [1 << 20, 4096] {
            while file.write_all(&vec![0; piece]).is_ok() {}
        }
    }

    pub fn make_room(&self) {
        fs::remove_file(self.filler()).expect("the filler is there");
    }

    fn filler(&self) -> PathBuf {
        self.mounted.join("filler")
    }
}

impl Cluster {
    /// A running cluster whose node 1 has a small file system of its own.
    pub fn start_on(shape: &Shape, mount: fn(&Path, u64) -> Image) -> (Cluster, Image) {
        let mut cluster = Cluster::new(shape);
        let image = mount(&cluster.data_directory(1), 96);
        cluster.start_all();
        cluster.wait_for_leader();
        (cluster, image)
    }

    /// Fills that file system, and then the files that node 1 has allocated already.
    #[track_caller]
    pub fn fill(&mut self, image: &Image) {
        image.fill();
        let (mut client, value) = (self.client(), "v".repeat(900_000));
        wait_until("the disk to be full", || {
            client.put("key", &value);
            self.node(1).output().contains("disk_full")
        });
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        quietly(Command::new("fsfreeze").arg("-u").arg(&self.mounted));
        quietly(Command::new("umount").arg("-l").arg(&self.mounted));
    }
}

fn quietly(command: &mut Command) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}
