//! The names and the commands of one metadata group.

use anyhow::{Context, Result};
use dfs_cluster::fault::poll_until;
use serde_json::Value;

use super::bed::{Bed, DEADLINE};

#[derive(Clone, Copy)]
pub struct Group(pub u8);

impl Group {
    pub fn namenodes(self) -> [String; 3] {
        let suffix = if self.0 == 0 { String::new() } else { format!("-g{}", self.0) };
        [1, 2, 3].map(|number| format!("nn{number}{suffix}"))
    }

    /// A top-level directory that this group stores. Except in group 0, it is a junction.
    pub fn dir(self) -> String {
        format!("group-{}", self.0)
    }

    /// The flag that addresses a command to this group.
    fn flag(self, bed: &Bed) -> String {
        let file = if self.0 == 0 { "cluster.toml".to_owned() } else { format!("group{}.toml", self.0) };
        format!("--cluster={}", bed.cluster.dir().join(file).display())
    }

    /// Runs `dfs` for this group with these space-separated arguments.
    pub fn dfs(self, bed: &Bed, arguments: &str) -> Result<String> {
        let result = bed.run(bed.cluster.dfs([]).arg(self.flag(bed)).args(arguments.split(' ')));
        result.with_context(|| format!("dfs {arguments} in group {}", self.0))
    }

    /// Ignores the exit code, which reports the cluster's health.
    pub fn status(self, bed: &Bed) -> Result<Value> {
        let output = bed.cluster.output_within([self.flag(bed).as_str(), "status", "--json"], DEADLINE)?;
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    pub fn leader(self, bed: &Bed) -> Result<String> {
        let mut printed = String::new();
        poll_until(DEADLINE, &format!("group {} has a leader", self.0), || {
            printed = self.dfs(bed, "namenode leader").unwrap_or_default();
            Ok(!printed.is_empty())
        })?;
        Ok(printed.split_whitespace().next().context("the leader has no name")?.to_owned())
    }
}
