//! Puts a FUSE file system on a directory.
//!
//! A privileged process calls mount(2) here. fuser's own call cannot pass an SELinux label that contains a comma, loses the
//! error number, and names the subtype in a way that Linux before 5.4 refuses.

use std::ffi::CString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use fuser::{Config, Filesystem, MountOption, Session, SessionACL};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use rustix::process::{getgid, getuid};

use crate::mount::point::detach;

/// A reason for a failed mount that the user can remove. It is carried inside an [`io::Error`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// AppArmor or SELinux denies mount(2).
    Denied,
    /// The process may not call mount(2), and `fusermount3` is not installed.
    NoHelper,
    /// `fusermount3` has failed with this message.
    Helper(String),
    /// The kernel does not accept the SELinux options.
    Labels,
    /// Why a mount cannot be correct on this kernel.
    Kernel(String),
}

impl Obstacle {
    pub fn of(error: &io::Error) -> Option<&Obstacle> {
        error.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::Denied => "a security module, such as AppArmor or SELinux, denies the mount",
            Obstacle::NoHelper => "a process without CAP_SYS_ADMIN needs fusermount3, which is not installed",
            Obstacle::Labels => "the kernel refuses the SELinux options",
            Obstacle::Helper(text) | Obstacle::Kernel(text) => text,
        })
    }
}

impl std::error::Error for Obstacle {}

/// Detaches a new mount when it is dropped, unless it is kept.
#[derive(Default)]
pub struct Undo(Option<PathBuf>);

impl Undo {
    pub fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        if let Some(path) = &self.0
            && let Err(error) = detach(path)
        {
            tracing::warn!(mountpoint = %path.display(), %error, "cannot remove the unused mount");
        }
    }
}

/// Mounts, and answers `INIT`. `labels` are SELinux's mount options. Nothing stays mounted if this fails, or if the result is
/// dropped.
pub(super) fn attach<F: Filesystem>(
    filesystem: F,
    mountpoint: &Path,
    config: Config,
    labels: &[String],
) -> io::Result<(Session<F>, Undo)> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let Arguments { source, fs_type, flags, data } = Arguments::new(&config, labels);
    let (fd, mode, uid, gid) = (device.as_raw_fd(), libc::S_IFDIR, getuid().as_raw(), getgid().as_raw());
    let data = CString::new(format!("fd={fd},rootmode={mode:o},user_id={uid},group_id={gid}{data}"))?;
    match mount(source, mountpoint, fs_type, flags, data.as_c_str()) {
        Ok(()) => {
            let undo = Undo(Some(mountpoint.to_owned()));
            Ok((Session::from_fd(filesystem, device.into(), config.acl, config)?, undo))
        }
        // fuser runs `fusermount3`, which knows no labels, and unmounts when the session is dropped.
        Err(Errno::PERM) if labels.is_empty() => {
            Ok((Session::new(filesystem, mountpoint, &config).map_err(helper_failed)?, Undo::default()))
        }
        Err(Errno::ACCESS) => Err(io::Error::other(Obstacle::Denied)),
        Err(Errno::INVAL) if !labels.is_empty() => Err(io::Error::other(Obstacle::Labels)),
        Err(error) => Err(error.into()),
    }
}

fn helper_failed(error: io::Error) -> io::Error {
    match error.kind() {
        _ if Obstacle::of(&error).is_some() => error,
        io::ErrorKind::NotFound => io::Error::other(Obstacle::NoHelper),
        _ => io::Error::other(Obstacle::Helper(error.to_string().trim().to_owned())),
    }
}

/// The arguments of mount(2) that follow from the options.
#[derive(PartialEq, Debug)]
struct Arguments {
    source: String,
    fs_type: String,
    flags: MountFlags,
    /// Each option follows a comma.
    data: String,
}

impl Arguments {
    fn new(config: &Config, labels: &[String]) -> Arguments {
        let (mut source, mut fs_type) = ("/dev/fuse".to_owned(), "fuse".to_owned());
        let (mut flags, mut data) = (MountFlags::NOSUID | MountFlags::NODEV, Vec::new());
        for option in &config.mount_options {
            match option {
                MountOption::FSName(name) => source.clone_from(name),
                MountOption::Subtype(name) => fs_type = format!("fuse.{name}"),
                MountOption::CUSTOM(option) => data.push(option.as_str()),
                MountOption::DefaultPermissions => data.push("default_permissions"),
                MountOption::Suid => flags -= MountFlags::NOSUID,
                MountOption::Dev => flags -= MountFlags::NODEV,
                MountOption::RO => flags |= MountFlags::RDONLY,
                MountOption::NoExec => flags |= MountFlags::NOEXEC,
                MountOption::NoAtime => flags |= MountFlags::NOATIME,
                MountOption::Sync => flags |= MountFlags::SYNCHRONOUS,
                MountOption::DirSync => flags |= MountFlags::DIRSYNC,
                // The defaults, and an option of `fusermount3`.
                MountOption::NoSuid
                | MountOption::NoDev
                | MountOption::RW
                | MountOption::Exec
                | MountOption::Atime
                | MountOption::Async
                | MountOption::AutoUnmount => {}
            }
        }
        data.extend((config.acl != SessionACL::Owner).then_some("allow_other"));
        data.extend(labels.iter().map(String::as_str));
        Arguments { source, fs_type, flags, data: data.into_iter().flat_map(|option| [",", option]).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_become_the_flags_and_data_of_the_call() {
        let mut config = Config::default();
        assert_eq!(Arguments::new(&config, &[]).flags, MountFlags::NOSUID | MountFlags::NODEV);
        assert_eq!(Arguments::new(&config, &[]).data, "");
        config.acl = SessionACL::RootAndOwner;
        config.mount_options = vec![
            MountOption::FSName("prod".into()),
            MountOption::Subtype("dfs".into()),
            MountOption::DefaultPermissions,
            MountOption::RO,
            MountOption::Suid,
            MountOption::NoDev,
            MountOption::NoExec,
        ];
        let expected = Arguments {
            source: "prod".into(),
            fs_type: "fuse.dfs".into(),
            flags: MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOEXEC,
            data: r#",default_permissions,allow_other,context="u:r:t:s0:c1,c2""#.into(),
        };
        assert_eq!(Arguments::new(&config, &[r#"context="u:r:t:s0:c1,c2""#.into()]), expected);
    }
}
