//! The installation paths and options of a cluster's machines. They are saved in `setup.toml`, so that later machines
//! get the same.

use std::fs;
use std::path::PathBuf;

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use serde::{Deserialize, Serialize};

use crate::durable;

const HOME: &str = "/var/lib/dfs";
const PROGRAM: &str = "/usr/local/bin/dfs";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub home: PathBuf,
    pub program: PathBuf,
    /// Has no effect, but files of version 0.1 contain the key.
    #[serde(default, skip_serializing)]
    pub bulk_tcp: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public_http: bool,
}

/// The options from the command line. `None` means that an option was not given.
#[derive(clap::Args, Clone, Default, Debug)]
pub struct Wishes {
    /// Installation directory on each machine; default /var/lib/dfs, or for `add` the value given to `new`
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pub home: Option<PathBuf>,
    /// Path of the dfs binary on each machine; default /usr/local/bin/dfs, or for `add` the value given to `new`
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    pub program: Option<PathBuf>,
    /// Has no effect: data travels between machines over QUIC
    #[arg(long)]
    pub bulk_tcp: bool,
    /// Serve metrics and the console on each machine's address (TCP ports 9890 and 9891) instead of loopback; `add`
    /// inherits this from `new`
    #[arg(long)]
    pub public_http: bool,
}

/// Accepts a path that can appear unquoted in a unit. systemd gives a meaning to spaces, quotes, `%` and `$`.
fn absolute(text: &str) -> std::result::Result<PathBuf, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/-_.+".contains(c);
    match text.starts_with('/') && text.chars().all(plain) {
        true => Ok(text.into()),
        false => Err("use an absolute path of letters, digits and /-_.+".to_owned()),
    }
}

impl Setup {
    /// For a new cluster.
    pub fn new(wishes: &Wishes) -> Setup {
        Setup { home: HOME.into(), program: PROGRAM.into(), bulk_tcp: false, public_http: false }.with(wishes)
    }

    /// For machines that come later.
    pub fn of(layout: &Layout, wishes: &Wishes) -> Result<Setup> {
        let path = layout.setup_toml();
        // The cluster may be older than this file.
        let Some(text) = durable::read(&path)? else { return Ok(Setup::new(wishes)) };
        let setup: Setup = toml::from_str(&text).map_err(|error| {
            Failure::usage(format!("cannot read {}", path.display()))
                .cause(error.message().to_owned())
                .hint("move it away, and pass the same --home, --program and --public-http as to `dfs cluster new`")
        })?;
        for value in [&setup.home, &setup.program] {
            let invalid =
                |cause| Failure::usage(format!("cannot use {}", path.display())).cause(format!("{value:?}: {cause}"));
            absolute(&value.to_string_lossy()).map_err(invalid)?;
        }
        Ok(setup.with(wishes))
    }

    fn with(self, wishes: &Wishes) -> Setup {
        Setup {
            home: wishes.home.clone().unwrap_or(self.home),
            program: wishes.program.clone().unwrap_or(self.program),
            bulk_tcp: wishes.bulk_tcp,
            public_http: wishes.public_http || self.public_http,
        }
    }

    pub fn save(&self, layout: &Layout) -> Result {
        let path = layout.setup_toml();
        let text = toml::to_string(self).map_err(|error| Failure::failed(error.to_string()))?;
        fs::write(&path, text).map_err(|error| Failure::local(&path, &error))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn later_machines_have_what_the_first_were_given_unless_told_otherwise() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::of(Some(dir.path()), Path::new("")).unwrap();
        let nothing = Wishes::default();
        let usual = Setup { home: HOME.into(), program: PROGRAM.into(), bulk_tcp: false, public_http: false };
        assert_eq!(Setup::of(&layout, &nothing).unwrap(), usual);

        let first = Setup::new(&Wishes { home: Some("/srv/dfs".into()), public_http: true, ..Wishes::default() });
        first.save(&layout).unwrap();
        assert_eq!(Setup::of(&layout, &nothing).unwrap(), first);
        let program = Wishes { program: Some("/opt/dfs".into()), ..Wishes::default() };
        assert_eq!(Setup::of(&layout, &program).unwrap(), Setup { program: "/opt/dfs".into(), ..first });

        fs::write(layout.setup_toml(), format!("home = '{HOME}'\nprogram = '{PROGRAM}'\nbulk_tcp = true")).unwrap();
        assert_eq!(Setup::of(&layout, &nothing).unwrap(), usual);

        fs::write(layout.setup_toml(), "home = 3").unwrap();
        assert!(Setup::of(&layout, &nothing).is_err());
    }

    #[test]
    fn a_path_stands_in_a_unit_as_it_is() {
        assert!(absolute("relative").is_err() && absolute("/with space").is_err() && absolute("/a/b-1").is_ok());
    }
}
