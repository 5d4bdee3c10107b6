//! Finds the files of the checkout that a check reads.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::run::output;

pub struct Checkout {
    root: PathBuf,
    /// Every file that git does not ignore, whether or not it is committed.
    names: Vec<String>,
}

impl Checkout {
    /// Fails outside a git checkout.
    pub fn list(root: &Path) -> Result<Checkout> {
        let mut git = Command::new("git");
        git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root);
        let mut names: Vec<_> = output(&mut git)?.split_terminator('\0').map(str::to_owned).collect();
        // Git still lists a deleted file until the deletion is staged.
        names.retain(|name| root.join(name).is_file());
        names.sort_unstable();
        Ok(Checkout { root: root.to_owned(), names })
    }

    pub fn empty() -> Checkout {
        Checkout { root: PathBuf::new(), names: Vec::new() }
    }

    pub fn files(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        self.names.iter().filter(|name| is_wanted(name)).map(|name| self.root.join(name)).collect()
    }

    pub fn ending_in(&self, endings: &[&str]) -> Vec<PathBuf> {
        self.files(|name| endings.iter().any(|ending| name.ends_with(ending)))
    }

    /// The scripts and data at or below these paths. An executable stands for its Rust sources.
    pub fn data(&self, paths: &[&str]) -> Vec<PathBuf> {
        self.files(|name| !name.ends_with(".rs") && !is_page(name) && paths.iter().any(|path| is_below(name, path)))
    }

    /// As `data`, with the pages that those files name.
    pub fn scripts(&self, paths: &[&str]) -> Vec<PathBuf> {
        let data = self.data(paths);
        let pages = self.pages_named_in(&code_of(&data));
        [data, pages].concat()
    }

    /// The pages that a top-level module of the crate in `dir` names, or its scripts, or a module that it uses.
    pub fn pages_of_module(&self, dir: &str, module: &str) -> Vec<PathBuf> {
        let (mut modules, mut code) = (vec![module.to_owned()], String::new());
        let mut next = 0;
        while let Some(module) = modules.get(next) {
            let (file, below) = (format!("{dir}/{module}.rs"), format!("{dir}/{module}"));
            let own = code_of(&self.files(|name| name == file || is_below(name, &below)));
            for used in used_modules(&own) {
                if !modules.iter().any(|known| known == used) {
                    modules.push(used.to_owned());
                }
            }
            code += &own;
            next += 1;
        }
        // Any module can run a script that lies beside it.
        let is_shared = |name: &str| Path::new(name).parent() == Some(Path::new(dir)) && !name.ends_with(".rs");
        self.pages_named_in(&(code + &code_of(&self.files(is_shared))))
    }

    fn pages_named_in(&self, code: &str) -> Vec<PathBuf> {
        let words = code.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
        let named: Vec<_> = words.filter(|word| is_page(word)).collect();
        self.files(|name| named.contains(&name.rsplit('/').next().unwrap_or(name)))
    }
}

fn is_page(name: &str) -> bool {
    name.ends_with(".md")
}

fn is_below(name: &str, path: &str) -> bool {
    Path::new(name).starts_with(path)
}

/// The text of these files without their lines of comments. Files that are not text are left out.
fn code_of(files: &[PathBuf]) -> String {
    let is_comment = |line: &&str| ["//", "# "].iter().any(|start| line.trim_start().starts_with(start));
    let mut code = String::new();
    for text in files.iter().filter_map(|file| fs::read_to_string(file).ok()) {
        code.extend(text.lines().filter(|line| !is_comment(line)).flat_map(|line| [line, "\n"]));
    }
    code
}

/// The words that follow `crate::`, or that stand in the group after it.
fn used_modules(code: &str) -> impl Iterator<Item = &str> {
    code.split("crate::").skip(1).flat_map(|rest| {
        let (path, count) = match rest.strip_prefix('{') {
            Some(group) => (group.split(';').next().unwrap_or(group), usize::MAX),
            None => (rest, 1),
        };
        path.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty()).take(count)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_an_input_only_of_the_code_that_names_it() {
        let dir = tempfile::tempdir().unwrap();
        output(Command::new("git").arg("init").arg(dir.path())).unwrap();
        for (name, text) in [
            ("docs/backup.md", ""),
            ("docs/metadata-backup.md", ""),
            ("docs/cli.md", ""),
            ("tests/plain.rs", "//! See docs/cli.md\nuse crate::bed::Bed;"),
            ("tests/bed.rs", "use crate::plain;"),
            ("tests/examples.rs", "page(\"docs/cli.md\")"),
            ("tests/both.rs", "use crate::{bed, examples::run};"),
            ("tests/both/restore.sh", "# See backup.md\nPAGE=metadata-backup.md follow"),
        ] {
            fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
            fs::write(dir.path().join(name), text).unwrap();
        }
        let checkout = Checkout::list(dir.path()).unwrap();
        let paths = |names: &[&str]| names.iter().map(|name| dir.path().join(name)).collect::<Vec<_>>();
        assert_eq!(checkout.pages_of_module("tests", "plain"), paths(&[]));
        assert_eq!(checkout.pages_of_module("tests", "examples"), paths(&["docs/cli.md"]));
        assert_eq!(checkout.pages_of_module("tests", "both"), paths(&["docs/cli.md", "docs/metadata-backup.md"]));
        assert_eq!(checkout.scripts(&["tests"]), paths(&["tests/both/restore.sh", "docs/metadata-backup.md"]));
    }
}
