//! Replaces small files so that a crash leaves the old or the new contents. Each call syncs the file and its directory,
//! which is too slow for a path that runs for every request or heartbeat.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// The owner of a file that [`replace_shared`] writes.
#[derive(Clone, Copy, Debug)]
pub enum Owner {
    Writer,
    /// Root gives the file to the owner of its directory. Any other writer keeps it.
    OfDirectory,
    /// A writer that may not give the file to this user and group makes it readable for all users instead.
    OrPublic {
        uid: u32,
        gid: u32,
    },
}

/// Replaces a file that has one writer at a time. The umask applies to `mode`. A crash can leave `NAME.new`, which the
/// next call reuses.
pub fn replace(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let directory = directory_of(path)?;
    let temporary = path.with_added_extension("new");
    let file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    install(&file, &temporary, path, contents.as_ref()).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    directory.sync_all()
}

/// Replaces a file that several processes or users may write at once. The file gets exactly `mode`.
pub fn replace_shared(path: &Path, contents: impl AsRef<[u8]>, mode: u32, owner: Owner) -> io::Result<()> {
    let directory = directory_of(path)?;
    let temporary = path.with_extension(format!("new-{:08x}", rand::random::<u32>()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    set_access(&file, &directory, mode, owner)
        .and_then(|()| install(&file, &temporary, path, contents.as_ref()))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    directory.sync_all()
}

fn directory_of(path: &Path) -> io::Result<File> {
    File::open(path.with_file_name("."))
}

fn set_access(file: &File, directory: &File, mut mode: u32, owner: Owner) -> io::Result<()> {
    match owner {
        Owner::Writer => {}
        Owner::OfDirectory => {
            let found = directory.metadata()?;
            if rustix::process::geteuid().is_root() && found.uid() != 0 {
                fchown(file, Some(found.uid()), Some(found.gid()))?;
            }
        }
        Owner::OrPublic { uid, gid } => {
            let found = file.metadata()?;
            if (found.uid(), found.gid()) != (uid, gid) && fchown(file, Some(uid), Some(gid)).is_err() {
                mode |= 0o444;
            }
        }
    }
    file.set_permissions(Permissions::from_mode(mode))
}

fn install(mut file: &File, temporary: &Path, path: &Path, contents: &[u8]) -> io::Result<()> {
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
        let mut names: Vec<String> = fs::read_dir(dir).unwrap().map(name).collect();
        names.sort();
        names
    }

    #[test]
    fn a_replacement_reuses_only_the_temporary_file_of_its_own_name() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["LIST.1", "LIST.1.new", "LIST.new"] {
            fs::write(dir.path().join(name), "a longer text").unwrap();
        }
        replace(&dir.path().join("LIST.1"), "new", 0o666).unwrap();
        assert_eq!(fs::read(dir.path().join("LIST.1")).unwrap(), b"new");
        assert_eq!(names(dir.path()), ["LIST.1", "LIST.new"]);
    }

    #[test]
    fn a_replaced_file_gets_the_requested_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace(&path, "secret", 0o600).unwrap();
        let first = fs::metadata(&path).unwrap();
        assert_eq!(first.mode() & 0o777, 0o600);
        for owner in [Owner::Writer, Owner::OfDirectory, Owner::OrPublic { uid: first.uid(), gid: first.gid() }] {
            replace_shared(&path, "shared", 0o660, owner).unwrap();
            let found = fs::metadata(&path).unwrap();
            assert_eq!((found.mode() & 0o777, found.uid()), (0o660, first.uid()), "{owner:?}");
        }
    }

    #[test]
    fn a_failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(replace(&path, "text", 0o666).is_err());
        assert!(replace_shared(&path, "text", 0o666, Owner::Writer).is_err());
        assert_eq!(names(dir.path()), ["directory"]);
    }
}
