//! How a caller wants to use a volume: its access mode, mount options and group.
//!
//! It refuses mount options that would select another directory or cluster, or affect the node.

use tonic::Status;

use crate::messages::VolumeCapability;
use crate::status::{Result, missing};

/// CSI's access modes, and those among them that only read.
const MODES: std::ops::RangeInclusive<i32> = 1..=7;
const READER_MODES: [i32; 2] = [2, 3];
const SINGLE_NODE_WRITER_MODES: [i32; 3] = [1, 6, 7];

/// The other options of `dfs mount` would select another directory or cluster, or affect the node.
const OPTIONS: &str = "ro rw hard soft deadline deferred_close dirsync sync async noatime relatime exec noexec nosuid nodev \
    root_squash all_squash anonuid anongid threads slow readahead";

/// Pods can share a mount that differs in these. They only tune it, always apply, or are checked for each pod.
const MAY_DIFFER: [&str; 10] =
    ["ro", "rw", "deadline", "noatime", "relatime", "nosuid", "nodev", "threads", "slow", "readahead"];

/// Checks the values of options with the parser of `dfs mount`, and returns its message.
pub type OptionCheck = fn(&[String]) -> std::result::Result<(), String>;

#[derive(PartialEq, Eq, Debug)]
pub struct Access {
    pub options: Vec<String>,
    pub read_only: bool,
    /// The pod's `fsGroup`.
    pub group: Option<u32>,
    /// The claim is `ReadWriteOnce` or `ReadWriteOncePod`.
    pub is_single_node: bool,
}

impl Access {
    pub fn of(capability: Option<&VolumeCapability>) -> Result<Access> {
        let capability = capability.ok_or_else(|| missing("volume capability"))?;
        let Some(mount) = &capability.mount else {
            return Err(Status::invalid_argument("dfs has no block volumes; use `volumeMode: Filesystem`"));
        };
        let mode = capability.access_mode.as_ref().map(|mode| mode.value).filter(|mode| MODES.contains(mode));
        let mode = mode.ok_or_else(|| missing("known access mode"))?;
        if !["", "dfs", "fuse.dfs"].contains(&mount.fs_type.as_str()) {
            return Err(Status::invalid_argument(format!("a dfs volume cannot have the fsType {:?}", mount.fs_type)));
        }
        let options = mount.mount_flags.iter().flat_map(|list| list.split(',')).map(str::trim);
        let mut options = options.filter(|option| !option.is_empty()).map(allowed).collect::<Result<Vec<_>>>()?;
        options.extend(READER_MODES.contains(&mode).then(|| "ro".to_owned()));
        let read_only = options.iter().rfind(|option| ["ro", "rw"].contains(&option.as_str()));
        let read_only = read_only.is_some_and(|option| option == "ro");
        let group = &mount.volume_mount_group;
        let invalid = |_| Status::invalid_argument(format!("the mount group {group:?} is not a group ID"));
        let group = (!group.is_empty()).then(|| group.parse::<u32>()).transpose().map_err(invalid)?;
        Ok(Access { options, read_only, group, is_single_node: SINGLE_NODE_WRITER_MODES.contains(&mode) })
    }

    /// The options that decide about access and durability, which a shared mount must have too.
    pub fn required_options(&self) -> String {
        let options = self.options.iter().map(String::as_str);
        options.filter(|option| !MAY_DIFFER.contains(&name_of(option))).collect::<Vec<_>>().join(",")
    }
}

fn name_of(option: &str) -> &str {
    option.split_once('=').map_or(option, |(name, _)| name)
}

fn allowed(option: &str) -> Result<String> {
    if OPTIONS.split(' ').any(|known| known == name_of(option)) {
        return Ok(option.to_owned());
    }
    let advice = match name_of(option) {
        "cache_dir" | "cache_size" => "the volumes of a machine share one cache; set csi.cache in the chart".to_owned(),
        "http" => "the mounter serves the metrics of all volumes on its port `http`".to_owned(),
        _ => format!("the options are {}", OPTIONS.replace(' ', ", ")),
    };
    Err(Status::invalid_argument(format!("a volume cannot have the mount option {option:?}; {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{Enumerated, MountVolume};

    fn access(mode: i32, flags: &str) -> Result<Access> {
        let mount = MountVolume { mount_flags: vec![flags.to_owned()], ..MountVolume::default() };
        Access::of(Some(&VolumeCapability { mount: Some(mount), access_mode: Some(Enumerated { value: mode }) }))
    }

    #[test]
    fn options_that_reach_beyond_the_volume_are_refused() {
        assert_eq!(access(5, "hard, deadline=5s,").unwrap().options, ["hard", "deadline=5s"]);
        for flags in
            ["subdir=/", "ro,subdir=/", "cluster=/x", "suid", "dev", "recovery=/etc", "http=80", "sloppy", "=x"]
        {
            assert!(access(5, flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn a_reader_mode_overrides_the_options() {
        let read_only = |mode, flags| access(mode, flags).unwrap().read_only;
        assert!(read_only(3, "rw") && read_only(2, "") && read_only(5, "ro"));
        assert!(!read_only(5, "ro,rw") && !read_only(1, ""));
        assert!(access(0, "").is_err() && access(8, "").is_err());
    }
}
