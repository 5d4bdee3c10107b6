//! Finds and unpacks Debian's kernel packages. Their names change with each update, and old ones leave the archive.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run::output;
use crate::tools;

/// Removes the drivers of real hardware, which are most of the package, and indexes the other modules.
const PREPARE: &str = r#"
    [ -d lib ] || ln -s usr/lib lib
    release=$(ls lib/modules)
    modules=lib/modules/$release/kernel
    rm -rf "$modules/sound"
    find "$modules/drivers" -type f ! -name 'virtio*' ! -name 'net_failover.*' -delete
    PATH=$PATH:/usr/sbin:/sbin depmod --basedir . "$release"
"#;

/// This machine's distribution or architecture has no package of a kernel.
#[derive(Debug)]
pub struct Unavailable(String);

impl fmt::Display for Unavailable {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "apt offers no package of Linux {}; the guests need Debian 12 on x86-64", self.0)
    }
}

impl std::error::Error for Unavailable {}

/// The root of the files of a kernel and of a static BusyBox. The first call takes the newest update of `version`.
pub fn kernel(version: &str) -> Result<PathBuf> {
    let packages = || {
        let names = output(Command::new("apt-cache").args(["pkgnames", "linux-image-"]))?;
        let name = newest(&names, version).ok_or_else(|| Unavailable(version.to_owned()))?;
        eprintln!("unpacking {name}");
        Ok(vec![name.to_owned(), "busybox-static".to_owned()])
    };
    tools::unpack_and_prepare(&format!("linux-{version}"), packages, PREPARE)
}

/// Leaves out the flavours `cloud` and `rt`.
fn newest<'a>(names: &'a str, version: &str) -> Option<&'a str> {
    let prefix = format!("linux-image-{version}.");
    let update = |name: &str| -> Option<Vec<u32>> {
        let update = name.strip_prefix(&prefix)?.strip_suffix("-amd64-unsigned")?;
        update.replace("+deb", ".").split(['.', '-']).map(|number| number.parse().ok()).collect()
    };
    names.lines().filter_map(|name| Some((update(name)?, name))).max().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_plain_kernel_of_a_version_is_chosen() {
        let names = [
            "linux-image-6.1.0-9-amd64-unsigned",
            "linux-image-6.1.0-61-amd64-unsigned",
            "linux-image-6.1.0-62-cloud-amd64-unsigned",
            "linux-image-6.1.0-62-rt-amd64-unsigned",
            "linux-image-6.1.0-62-amd64-dbg",
            "linux-image-6.12.122+deb12-amd64-unsigned",
            "linux-image-6.12.95+deb12-amd64-unsigned",
        ]
        .join("\n");
        assert_eq!(newest(&names, "6.1"), Some("linux-image-6.1.0-61-amd64-unsigned"));
        assert_eq!(newest(&names, "6.12"), Some("linux-image-6.12.122+deb12-amd64-unsigned"));
        assert_eq!(newest(&names, "5.10"), None);
    }
}
