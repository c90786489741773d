//! Reads the memory statistics in Linux's `/proc`, and the limits of cgroups.

use std::fs;
use std::path::Path;

/// Returns this process's resident set size, including file-backed pages, or `None` if it is
/// unavailable.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    parse_proc_size(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Parses the field `name`, in bytes, from a `/proc` file with lines like `VmRSS: 1024 kB`.
#[must_use]
#[inline]
pub fn parse_proc_size(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse().ok().map(|kib: u64| kib << 10)
}

/// A process's resident memory without file-backed pages, from its `status` file. Under gVisor, that
/// file lacks the figure, so it is summed over the mappings in `smaps`.
pub fn anonymous_bytes(status: &str, read_smaps: impl FnOnce() -> Option<String>) -> Option<u64> {
    parse_proc_size(status, "RssAnon:").or_else(|| {
        let smaps = read_smaps()?;
        let sizes = smaps.lines().filter_map(|line| parse_proc_size(line, "Anonymous:"));
        sizes.reduce(u64::saturating_add)
    })
}

/// The minimum of the host's memory and the limits of the process's cgroups.
#[must_use]
pub fn total_memory() -> Option<u64> {
    total_memory_under(Path::new("/"))
}

fn total_memory_under(root: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().flat_map(|line| cgroup_limits(root, line));
    limits.chain(parse_proc_size(&meminfo, "MemTotal:")).min()
}

/// The memory limits of a cgroup and all its ancestors. `line` is a line of `/proc/self/cgroup`:
/// the hierarchy id, its controllers (none in cgroup v2), and the path.
///
/// Assumes the conventional mount points, which systemd uses. In a container, the path may be the
/// host's. In that case only the top-level directory exists, and it is the container's cgroup.
fn cgroup_limits(root: &Path, line: &str) -> Vec<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (controllers, path) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let (mount_point, file_names): (_, &[&str]) = match controllers {
        // Above `memory.high`, the kernel throttles the process until it hardly runs.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return Vec::new(),
    };
    let mount_point = root.join(mount_point);
    let leaf = mount_point.join(path.trim_start_matches('/'));
    let cgroups = leaf.ancestors().take_while(|cgroup| cgroup.starts_with(&mount_point));
    let files = cgroups.flat_map(|cgroup| file_names.iter().map(|name| cgroup.join(name)));
    // The file of an unlimited cgroup contains `max`, which doesn't parse.
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The total memory of a process in `cgroups`, on a fake host with 8 GiB.
    fn total_memory_with(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let meminfo = [("proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 7 kB\n")];
        let cgroups = [("proc/self/cgroup", cgroups)];
        for (path, text) in meminfo.iter().chain(&cgroups).chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        total_memory_under(root.path())
    }

    #[test]
    fn lowest_limit_among_ancestor_cgroups_applies() {
        let cgroups = "0::/system.slice/raft.service\n";
        let service_max = ("sys/fs/cgroup/system.slice/raft.service/memory.max", "max\n");
        let service_high = ("sys/fs/cgroup/system.slice/raft.service/memory.high", "3000000\n");
        let slice_max = ("sys/fs/cgroup/system.slice/memory.max", "4000000\n");
        let unrelated = ("sys/fs/cgroup/user.slice/memory.max", "1000000\n");
        assert_eq!(total_memory_with(cgroups, &[service_max, unrelated]), Some(8 << 30));
        assert_eq!(
            total_memory_with(cgroups, &[service_max, slice_max, unrelated]),
            Some(4_000_000)
        );
        assert_eq!(
            total_memory_with(cgroups, &[service_max, slice_max, service_high, unrelated]),
            Some(3_000_000)
        );
        assert_eq!(
            total_memory_with("", &[slice_max]),
            Some(8 << 30),
            "the process isn't in a cgroup"
        );
    }

    #[test]
    fn supports_cgroup_v1_and_containers_with_host_paths() {
        let cgroups = "5:cpu,cpuacct:/a\n4:hugetlb,memory:/docker/0123\n0::/\n";
        let unlimited =
            ("sys/fs/cgroup/memory/docker/0123/memory.limit_in_bytes", "9223372036854771712");
        let container = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "5000000\n");
        assert_eq!(total_memory_with(cgroups, &[unlimited]), Some(8 << 30));
        assert_eq!(total_memory_with(cgroups, &[container]), Some(5_000_000));
    }

    #[test]
    fn anonymous_memory_comes_from_smaps_only_if_status_lacks_it() {
        let smaps = || Some("Rss: 90 kB\nAnonymous:   8 kB\nRss: 4 kB\nAnonymous:   4 kB\n".into());
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\nRssAnon:\t16 kB\n", smaps), Some(16 << 10));
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\n", smaps), Some(12 << 10));
        assert_eq!(anonymous_bytes("VmRSS:\t94 kB\n", || None), None);
    }
}
