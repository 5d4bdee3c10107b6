//! Finds out how much memory this process may use.
//!
//! The result is the machine's memory, or the lowest limit of the process's control group and its ancestors if that is
//! less.

use std::fs;
use std::path::Path;

/// The bytes of memory that the machine has, or the limit of the process's control group if that is lower.
pub fn memory_limit() -> u64 {
    let system = rustix::system::sysinfo();
    let installed = (system.totalram as u128 * u128::from(system.mem_unit)).try_into().unwrap_or(u64::MAX);
    let own_groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_memory_limit(&own_groups, Path::new("/sys/fs/cgroup")).unwrap_or(u64::MAX).min(installed)
}

/// The lowest memory limit of the process's control group and its ancestors, in cgroup version 2 or 1. `own_groups` is
/// the text of `/proc/self/cgroup`.
fn cgroup_memory_limit(own_groups: &str, mount: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in own_groups.lines() {
        let (root, names, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => (mount.to_owned(), vec!["memory.max", "memory.high"], group),
            [_, controllers, group] if controllers.split(',').any(|name| name == "memory") => {
                (mount.join("memory"), vec!["memory.limit_in_bytes"], group)
            }
            _ => continue,
        };
        // In a container the mount may begin at the process's own group, which the last ancestor covers.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| root.join(ancestor).join(name)));
        }
    }
    files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_control_group_and_its_ancestors_counts() {
        let mount = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = mount.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let limit = |groups: &str| cgroup_memory_limit(groups, mount.path());
        write("slice/dfs/memory.max", "max\n");
        assert_eq!((limit("0::/slice/dfs\n"), limit("")), (None, None));
        write("slice/memory.max", "5000\n");
        assert_eq!(limit("0::/slice/dfs\n"), Some(5000));
        write("slice/dfs/memory.high", "4000\n");
        assert_eq!(limit("0::/slice/dfs\n"), Some(4000));
        write("memory/memory.limit_in_bytes", "3000\n");
        assert_eq!(limit("5:cpu:/slice\n4:memory:/docker/abc\n"), Some(3000));
    }
}
