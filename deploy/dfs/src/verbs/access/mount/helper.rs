//! Lets this program act as the helper that mount(8) and umount(8) run for the type `dfs`.

use std::ffi::OsString;
use std::path::Path;

use dfs_cli::error::{Exit, Failure, Result};

/// The exit codes of mount(8) and umount(8), which they take over from their helpers.
const BAD_CALL: u8 = 1;
const FAILED: u8 = 32;

/// Which helper this program was called as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Helper {
    /// As `mount.dfs`, or `mount.fuse.dfs`, which is what `mount -o remount` looks for, because that is the type in the
    /// mount table.
    Mount,
    /// As `umount.fuse.dfs`. umount(8) looks for it if mount(8) has recorded an option that the kernel does not know,
    /// such as `_netdev`. Otherwise it asks the kernel for the type, gets `fuse`, and looks for that helper.
    Umount,
}

impl Helper {
    /// `None` if the program was not called as a helper.
    pub fn of(program: Option<&OsString>) -> Option<Helper> {
        match Path::new(program?).file_name()?.to_str()? {
            "mount.dfs" | "mount.fuse.dfs" => Some(Helper::Mount),
            "umount.fuse.dfs" => Some(Helper::Umount),
            _ => None,
        }
    }

    /// The equivalent `dfs` command line, or `None` if there is nothing to do.
    pub fn command_line(self, arguments: impl IntoIterator<Item = OsString>) -> Result<Option<Vec<OsString>>> {
        let in_utf8 =
            |argument: OsString| argument.into_string().map_err(|_| Failure::usage("an argument is not UTF-8"));
        let call = Call::read(arguments.into_iter().map(in_utf8).collect::<Result<_>>()?)?;
        let words = match self {
            Helper::Mount => mount(&call)?,
            Helper::Umount => umount(&call)?,
        };
        // `mount -f` only checks the arguments.
        if self == Helper::Mount && call.has('f') {
            return Ok(None);
        }
        let verbosity = (!call.has('v')).then(|| "--quiet".to_owned());
        Ok(Some(["dfs".to_owned()].into_iter().chain(verbosity).chain(words).map(OsString::from).collect()))
    }
}

/// What a helper is called with: operands, flags, and the values of `-o`.
#[derive(Default)]
struct Call {
    operands: Vec<String>,
    flags: Vec<char>,
    options: Vec<String>,
}

impl Call {
    fn read(arguments: Vec<String>) -> Result<Call> {
        let mut call = Call::default();
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(flags) = argument.strip_prefix('-').filter(|flags| !flags.is_empty()) else {
                call.operands.push(argument);
                continue;
            };
            for (at, flag) in flags.char_indices() {
                let mut value = || match &flags[at + 1..] {
                    "" => arguments.next().ok_or_else(|| Failure::usage(format!("-{flag} needs a value"))),
                    attached => Ok(attached.to_owned()),
                };
                match flag {
                    'o' => call.options.push(value()?),
                    // Ignore the type, which is always that of this helper.
                    't' => drop(value()?),
                    'N' => return Err(Failure::usage("another mount namespace (-N) is not supported")),
                    _ => call.flags.push(flag),
                }
                if matches!(flag, 'o' | 't') {
                    break;
                }
            }
        }
        Ok(call)
    }

    fn has(&self, flag: char) -> bool {
        self.flags.contains(&flag)
    }

    /// Fails if there is a flag that is not among these.
    fn require_known(&self, known: &str) -> Result {
        match self.flags.iter().find(|flag| !known.contains(**flag)) {
            Some(flag) => Err(Failure::usage(format!("-{flag} is not supported"))),
            None => Ok(()),
        }
    }
}

/// `mount.dfs SOURCE DIR [-sfnvrw] [-o OPTIONS]`
///
/// The source is the cluster file if it is a path, and only a name otherwise. The mount table shows the same source,
/// which is how `mount -a` sees that the line is mounted.
fn mount(call: &Call) -> Result<Vec<String>> {
    // `-n` has no effect, because systems no longer keep a mount table in user space.
    call.require_known("sfnvrw")?;
    let [source, dir] = call.operands.as_slice() else {
        return Err(Failure::usage("usage: mount.dfs SOURCE DIR [-sfnvrw] [-o OPTIONS]"));
    };
    // mount(8) passes on `noexec` and `sync`, but not their opposites. These come first, so that the user's options win.
    let (given, mut options) = (super::options::split(&call.options), vec!["exec".to_owned()]);
    if given.contains(&"remount") {
        options.push("async".to_owned());
    } else if !source.contains(',') && !source.is_empty() {
        options.insert(0, format!("fsname={source}"));
    }
    for option in &given {
        options.push(privilege(option, &given)?.unwrap_or(option).to_owned());
    }
    for (flag, option) in [('s', "sloppy"), ('r', "ro"), ('w', "rw")] {
        if call.has(flag) {
            options.push(option.to_owned());
        }
    }
    let cluster = source.contains('/').then(|| ["--cluster".to_owned(), source.clone()]);
    let verb = ["mount".to_owned(), "-o".to_owned(), options.join(","), "--".to_owned(), dir.clone()];
    Ok(cluster.into_iter().flatten().chain(verb).collect())
}

/// mount(8) drops `suid` and `dev`, which are its own defaults, so a user asks for them as `allow_suid` and `allow_dev`.
/// It also reorders the options, so the last of two that conflict is not known.
fn privilege<'a>(option: &'a str, given: &[&str]) -> Result<Option<&'a str>> {
    let Some(name) = option.strip_prefix("allow_").filter(|name| matches!(*name, "suid" | "dev")) else {
        return Ok(None);
    };
    if given.contains(&format!("no{name}").as_str()) {
        return Err(Failure::usage(format!("the options {option} and no{name} conflict")).hint(format!(
            "remove one; to change a running mount, pass remount,{name} or remount,no{name} to `dfs mount -o`"
        )));
    }
    Ok(Some(name))
}

/// `umount.fuse.dfs DIR [-flnrv]`
fn umount(call: &Call) -> Result<Vec<String>> {
    // `-r` would remount a busy mount read-only. This helper leaves it unchanged, because it may have data left to
    // store.
    call.require_known("flnrv")?;
    let [dir] = call.operands.as_slice() else {
        return Err(Failure::usage("usage: umount.fuse.dfs DIR [-flnrv]"));
    };
    // A forced unmount is also lazy.
    let how = if call.has('f') { Some("--force") } else { call.has('l').then_some("--lazy") };
    Ok(["umount"].into_iter().chain(how).chain(["--", dir]).map(str::to_owned).collect())
}

pub fn exit_code(exit: Exit) -> u8 {
    match exit {
        Exit::Done => 0,
        Exit::Usage => BAD_CALL,
        _ => FAILED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn called(helper: Helper, line: &str) -> Option<String> {
        let words = helper.command_line(line.split_whitespace().map(OsString::from)).unwrap()?;
        Some(words.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn the_names_by_which_a_helper_is_looked_for_are_known() {
        let of = |name: &str| Helper::of(Some(&name.into()));
        for name in ["/sbin/mount.dfs", "mount.dfs", "/sbin/mount.fuse.dfs"] {
            assert_eq!(of(name), Some(Helper::Mount), "{name}");
        }
        assert_eq!(of("/sbin/umount.fuse.dfs"), Some(Helper::Umount));
        for name in ["/usr/bin/dfs", "dfs-mount.dfs", "mount.dfs.old"] {
            assert_eq!(of(name), None, "{name}");
        }
        assert_eq!(Helper::of(None), None);
    }

    #[test]
    fn what_mount_passes_becomes_a_command_line() {
        assert_eq!(
            called(Helper::Mount, "/etc/dfs/cluster.toml /mnt -o rw,_netdev,ro").unwrap(),
            "dfs --quiet --cluster /etc/dfs/cluster.toml mount -o fsname=/etc/dfs/cluster.toml,exec,rw,_netdev,ro -- /mnt"
        );
        assert_eq!(
            called(Helper::Mount, "prod /mnt -sn -o cluster=/c.toml -t fuse.dfs -v").unwrap(),
            "dfs mount -o fsname=prod,exec,cluster=/c.toml,sloppy -- /mnt"
        );
        assert_eq!(
            called(Helper::Mount, "prod /mnt -oro").unwrap(),
            "dfs --quiet mount -o fsname=prod,exec,ro -- /mnt"
        );
        assert_eq!(
            called(Helper::Mount, "prod /mnt -o allow_suid,allow_other,allow_dev").unwrap(),
            "dfs --quiet mount -o fsname=prod,exec,suid,allow_other,dev -- /mnt"
        );
        assert_eq!(called(Helper::Mount, "prod /mnt -f"), None);
    }

    #[test]
    fn what_umount_passes_becomes_a_command_line() {
        assert_eq!(called(Helper::Umount, "/mnt -t fuse.dfs").unwrap(), "dfs --quiet umount -- /mnt");
        assert_eq!(called(Helper::Umount, "/mnt -lnrv").unwrap(), "dfs umount --lazy -- /mnt");
        assert_eq!(called(Helper::Umount, "/mnt -f -l").unwrap(), "dfs --quiet umount --force -- /mnt");
    }

    #[test]
    fn wrong_calls_are_refused() {
        let refused = |helper: Helper, line: &str| {
            let answer = helper.command_line(line.split_whitespace().map(OsString::from));
            assert!(answer.is_err(), "{helper:?} {line}");
        };
        for line in ["", "a", "a b c", "a b -o", "a b -x", "a b -N 1", "a b -o nosuid,allow_suid"] {
            refused(Helper::Mount, line);
        }
        for line in ["", "a b", "a -x", "a -N 1"] {
            refused(Helper::Umount, line);
        }
    }
}
