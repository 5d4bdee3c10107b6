//! The local directories on which `bench commands` works. They depend only on the sizes and the seed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::value_parser;
use dfs_cluster::{Dice, Tree};

use crate::rows::write_random;

#[derive(clap::Args)]
pub struct Sizes {
    /// Number of files in the tree
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..=20_000))]
    pub files: u64,
    /// Size of the small file, and mean size of the tree's files, in KiB
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=1 << 20))]
    pub small_kib: u64,
    /// Size of the large file, in MiB
    #[arg(long, default_value_t = 128, value_parser = value_parser!(u64).range(1..=1 << 20))]
    pub large_mib: u64,
    /// Selects the contents of the files, and the sizes and directories of the tree's files
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// One small file
    Small,
    /// Small files in two levels of directories
    Tree,
    /// One large file
    Large,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Small => "small",
            Kind::Tree => "tree",
            Kind::Large => "large",
        }
    }
}

/// The variables that describe an input to the steps.
pub type Variables = [(&'static str, String); 5];

/// Writes the input into a new directory below `dir`, and the hashes of its files beside that directory.
pub fn create(dir: &Path, kind: Kind, sizes: &Sizes) -> Result<Variables> {
    let (root, mut dice) = (dir.join(kind.name()), Dice::apart(sizes.seed, kind.name()));
    let small_bytes = sizes.small_kib << 10;
    for number in 0..if kind == Kind::Tree { sizes.files } else { 1 } {
        let (parent, bytes): (PathBuf, u64) = match kind {
            Kind::Small => (root.clone(), small_bytes),
            Kind::Large => (root.clone(), sizes.large_mib << 20),
            Kind::Tree => {
                let parent = root.join(format!("d{}/d{}", dice.between(1, 6), dice.between(1, 9)));
                (parent, dice.between(small_bytes / 2, small_bytes * 3 / 2))
            }
        };
        fs::create_dir_all(&parent)?;
        write_random(&parent.join(format!("file{number:05}")), bytes, dice.throw())?;
    }
    let tree = Tree::read(&root)?;
    let hashes: Vec<_> = tree.files.values().map(ToString::to_string).collect();
    fs::write(root.with_extension("hashes"), hashes.join("\n") + "\n")?;
    Ok([
        ("IN", root.display().to_string()),
        ("GLOB", if kind == Kind::Tree { "*/*/*" } else { "*" }.to_owned()),
        ("FIRST", tree.files.keys().next().context("an input has files")?.display().to_string()),
        ("COUNT", tree.files.len().to_string()),
        ("BYTES", tree.bytes.to_string()),
    ])
}
