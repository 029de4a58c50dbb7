//! Finds out how much memory the process may use.

use std::path::Path;

/// Returns the limit of this process's container or systemd unit, or else the memory of the machine. `None`: unknown.
pub fn limit() -> Option<u64> {
    limit_by(|path| std::fs::read_to_string(path).ok())
}

/// Returns the smallest limit in the files that `read` returns: see cgroups(7) and proc_meminfo(5).
fn limit_by(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // The limits of all parents apply. In a container, its own group is the root.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        limits.extend(
            groups.filter_map(|group| read(&Path::new(root).join(group).join(file))?.trim().parse::<u64>().ok()),
        );
    }
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let kib = meminfo.strip_prefix("MemTotal:").and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    limits.into_iter().chain(kib.map(|kib| kib << 10)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        limit_by(|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn the_limit_is_the_smallest_of_the_groups_and_the_machine() {
        let machine = ("/proc/meminfo", "MemTotal:    4 kB\nMemFree: 1 kB\n");
        let unit = [
            ("/proc/self/cgroup", "0::/system.slice/highwater.service\n"),
            ("/sys/fs/cgroup/system.slice/highwater.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "2000\n"),
            machine,
        ];
        let container = [
            ("/proc/self/cgroup", "5:cpu:/docker/a\n4:memory:/docker/a\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
            machine,
        ];
        assert_eq!(
            [&unit[..], &container, &[machine], &[]].map(limit_with),
            [Some(2000), Some(3000), Some(4096), None]
        );
    }
}
