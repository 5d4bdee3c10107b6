//! Checks that the modules of this crate import only downwards, by reading their sources.

use std::path::Path;

/// From the bottom up. Every other module, such as `error`, lies below all of them.
const LAYERS: [&str; 5] = ["cluster", "chunk", "inode", "engine", "api"];

fn rank(module: &str) -> usize {
    LAYERS.iter().position(|layer| *layer == module).map_or(0, |index| index + 1)
}

/// Splits source text into words and single punctuation marks, without line comments and string literals.
fn tokens(mut source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    while let Some(first) = source.chars().next() {
        let len = if source.starts_with("//") {
            source.find('\n').unwrap_or(source.len())
        } else if source.starts_with("'\"'") {
            3
        } else if first == '"' {
            let mut escaped = false;
            let end = source[1..].find(|c| {
                let ends = c == '"' && !escaped;
                escaped = c == '\\' && !escaped;
                ends
            });
            end.map_or(source.len(), |end| end + 2)
        } else {
            let word = source.find(|c| !is_word(c)).unwrap_or(source.len());
            let len = word.max(first.len_utf8());
            if !first.is_whitespace() {
                tokens.push(&source[..len]);
            }
            len
        };
        source = &source[len..];
    }
    tokens
}

/// The first segment of a path, or of each path in a `{...}` group.
fn first_segments<'a>(path: &[&'a str]) -> Vec<&'a str> {
    if path.first() != Some(&"{") {
        return path.iter().take(1).copied().collect();
    }
    let (mut depth, mut found) = (0, Vec::new());
    for pair in path.windows(2) {
        depth += i32::from(pair[0] == "{") - i32::from(pair[0] == "}");
        match (depth, pair[0]) {
            (0, _) => break,
            (1, "{" | ",") if pair[1] != "}" => found.push(pair[1]),
            _ => {}
        }
    }
    found
}

/// What the file at `path`, relative to `src`, names but must not.
fn violations(path: &str, source: &str) -> Vec<String> {
    let own = rank(path.split(['/', '.']).next().unwrap());
    let tokens = tokens(source);
    let mut found = Vec::new();
    for at in 0..tokens.len() {
        let above: Vec<&str> = match &tokens[at..] {
            ["crate", ":", ":", rest @ ..] => {
                // The items at the crate's root are the public API.
                let is_api = |name: &str| name == "*" || name.starts_with(char::is_uppercase);
                let is_above = |name: &&str| own < rank(if is_api(name) { "api" } else { name });
                first_segments(rest).into_iter().filter(is_above).collect()
            }
            ["super", ":", ":", rest @ ..] => {
                first_segments(rest).into_iter().filter(|name| own < rank(name)).collect()
            }
            ["Client", ..] if own < rank("engine") && !tokens[..at].ends_with(&["Role", ":", ":"]) => vec!["Client"],
            _ => continue,
        };
        found.extend(above.into_iter().map(|name| format!("{path} names {name}")));
    }
    found
}

#[test]
fn no_module_imports_from_a_layer_above_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut pending, mut seen, mut found) = (vec![root.clone()], [false; LAYERS.len() + 1], Vec::new());
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs") && !["lib.rs", "layers.rs"].contains(&name) {
            seen[rank(name.split('/').next().unwrap())] = true;
            found.extend(violations(name, &std::fs::read_to_string(&path).unwrap()));
        }
    }
    assert!(seen.iter().all(|seen| *seen), "a layer has no files: {seen:?}");
    assert!(found.is_empty(), "see the code map in docs/architecture.md: {found:#?}");
}

#[test]
fn planted_violations_are_found() {
    for (path, source, named) in [
        ("chunk/writer.rs", "use crate::inode::state::FileState;", "inode"),
        ("cluster.rs", "use crate::{error::{Error, Result},\n chunk::frames};", "chunk"),
        ("engine/read.rs", "fn f() { let _ = \"\\\"//\"; crate::api::file::f() }", "api"),
        ("engine/read.rs", "use crate::Dfs;", "Dfs"),
        ("inode/state.rs", "use super::super::engine::open::Handle;", "engine"),
        ("error.rs", "use crate::cluster::leader::Group;", "cluster"),
        ("inode/state.rs", "fn f(client: &Client) {}", "Client"),
    ] {
        assert_eq!(violations(path, source), [format!("{path} names {named}")]);
    }
}

#[test]
fn downward_imports_comments_and_strings_are_allowed() {
    let source = "use crate::{chunk::frames, error::Error}; // crate::api, Client
        pub(crate) fn f() { g(Role::Client, \"Client\", super::Inner); }";
    assert_eq!(violations("inode/state.rs", source), [""; 0]);
    assert_eq!(violations("engine/read.rs", "impl Client {}"), [""; 0]);
}
