//! Checks that every relative link in the Markdown documents names an existing file and heading, and that the
//! table of contents lists every document.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::run::workspace;

pub(super) const CONTENTS: &str = "docs/SUMMARY.md";

pub fn check() -> Result<()> {
    let (mut documents, mut broken) = (Vec::new(), Vec::new());
    find_documents(&workspace(), &mut documents)?;
    ensure!(!documents.is_empty(), "there are no documents in {}", workspace().display());
    for document in &documents {
        let text = fs::read_to_string(document).with_context(|| document.display().to_string())?;
        let bad = links(&text).into_iter().filter(|link| !resolves(document, link));
        broken.extend(bad.map(|link| format!("{}: {link}", document.display())));
    }
    ensure!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    let contents = workspace().join(CONTENTS);
    let mut listed = vec![contents.canonicalize()?];
    for link in links(&fs::read_to_string(&contents)?) {
        listed.push(contents.with_file_name(link).canonicalize()?);
    }
    for document in documents {
        ensure!(listed.contains(&document.canonicalize()?), "{CONTENTS} does not list {}", document.display());
    }
    Ok(())
}

fn find_documents(dir: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        // Hidden directories, build output and local clusters are not ours to check.
        if entry.file_type()?.is_dir() && !(name.starts_with('.') || name.starts_with("dfs-")) {
            if !matches!(&name[..], "target" | "mnt") {
                find_documents(&path, found)?;
            }
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
    Ok(())
}

fn resolves(document: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
    match anchor {
        "" => target.exists(),
        _ => fs::read_to_string(target).is_ok_and(|text| anchors(&text).any(|known| known == anchor)),
    }
}

/// The lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The targets of the relative links.
pub(super) fn links(text: &str) -> Vec<&str> {
    let targets = prose(text).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target).filter(|target| !target.contains("://")).collect()
}

/// The anchors of the headings, as GitHub derives them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    prose(text).filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let dir = std::env::temp_dir().join(format!("dfs-links-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let text = "## mount(8) and `fstab`\n[a](#mount8-and-fstab) [b](a.md) [c](b.md) [d](a.md#code)\n\
                    [e](https://example.org)\n```\n# code\n[f](g)\n```\n";
        let document = dir.join("a.md");
        fs::write(&document, text).unwrap();
        let broken: Vec<&str> = links(text).into_iter().filter(|link| !resolves(&document, link)).collect();
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(broken, ["b.md", "a.md#code"]);
    }
}
