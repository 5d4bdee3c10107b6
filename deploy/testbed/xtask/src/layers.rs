//! Checks that the modules of the layered crates import only downwards, by reading their sources.

use crate::run::workspace;

struct Layered {
    sources: &'static str,
    /// From the bottom up.
    layers: &'static [&'static str],
    /// Whether the other modules lie above all layers, or below them.
    others_are_above: bool,
    /// Whether tests may import from any layer.
    exempts_tests: bool,
    /// A type, and the lowest layer that may name it.
    confined: Option<(&'static str, &'static str)>,
}

const CLIENT: Layered = Layered {
    sources: "client/src",
    layers: &["cluster", "chunk", "inode", "engine", "api"],
    others_are_above: false,
    exempts_tests: false,
    confined: Some(("Client", "engine")),
};

/// The tests of the state machine check their results with queries and `fsck`.
const META: Layered = Layered {
    sources: "namenode/meta/src",
    layers: &["state", "machine", "inspect"],
    others_are_above: true,
    exempts_tests: true,
    confined: None,
};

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

impl Layered {
    /// The position of a name at the crate's root. The items there are the public API, which is at the top.
    fn rank(&self, name: &str) -> usize {
        // The client's `files` uses the public methods, and restores and mirrors use `files`.
        let name = if name == "files" && self.layers.contains(&"api") { "api" } else { name };
        match self.layers.iter().position(|layer| *layer == name) {
            Some(index) => index + 1,
            None if self.others_are_above => usize::MAX,
            None if name == "*" || name.starts_with(char::is_uppercase) => self.layers.len(),
            None => 0,
        }
    }

    /// What the file at `path`, relative to the sources, names but must not.
    fn violations(&self, path: &str, source: &str) -> Vec<String> {
        let modules: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if self.exempts_tests && modules.iter().any(|module| ["tests", "testing"].contains(module)) {
            return Vec::new();
        }
        let (own, tokens) = (self.rank(modules[0]), tokens(source));
        let confined = self.confined.filter(|(_, layer)| own < self.rank(layer)).map(|(name, _)| name);
        let to_root = ["super", ":", ":"].repeat(modules.len());
        let mut found = Vec::new();
        for at in 0..tokens.len() {
            let mut named = match &tokens[at..] {
                // Clippy keeps this module at the end of its file.
                ["mod", "tests", "{", ..] if self.exempts_tests => break,
                ["crate", ":", ":", rest @ ..] => first_segments(rest),
                rest if rest.starts_with(&to_root) => {
                    // From an inline module, the same path ends below the root.
                    let names = first_segments(&rest[to_root.len()..]).into_iter();
                    names.filter(|name| self.exempts_tests || self.layers.contains(name)).collect()
                }
                [name, ..] if confined == Some(*name) && !tokens[..at].ends_with(&["Role", ":", ":"]) => vec![*name],
                _ => continue,
            };
            named.retain(|name| own < self.rank(name));
            found.extend(named.into_iter().map(|name| format!("{path} names {name}")));
        }
        found
    }
}

#[test]
fn no_module_imports_from_a_layer_above_it() {
    for layered in [CLIENT, META] {
        let root = workspace().join(layered.sources);
        assert!(layered.layers.iter().all(|layer| root.join(layer).is_dir()), "a layer has no files");
        let (mut pending, mut found) = (vec![root.clone()], Vec::new());
        while let Some(path) = pending.pop() {
            let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
            if path.is_dir() {
                pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if name.ends_with(".rs") && name != "lib.rs" {
                found.extend(layered.violations(name, &std::fs::read_to_string(&path).unwrap()));
            }
        }
        assert!(found.is_empty(), "see the code map in docs/architecture.md: {found:#?}");
    }
}

#[test]
fn the_state_machine_cannot_reach_a_query_by_any_path() {
    for (source, named) in [
        ("use crate::inspect::health::Known;", "inspect"),
        ("use crate::local::LocalTree;", "local"),
        ("use super::super::inspect::fsck;", "inspect"),
    ] {
        assert_eq!(META.violations("machine/tx.rs", source), [format!("machine/tx.rs names {named}")]);
        assert_eq!(META.violations("machine/tx.rs", &format!("mod tests {{ {source} }}")), [""; 0]);
    }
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
        assert_eq!(CLIENT.violations(path, source), [format!("{path} names {named}")]);
    }
}

#[test]
fn downward_imports_comments_and_strings_are_allowed() {
    let source = "use crate::{chunk::frames, error::Error}; // crate::api, Client
        pub(crate) fn f() { g(Role::Client, \"Client\", super::Inner); }";
    assert_eq!(CLIENT.violations("inode/state.rs", source), [""; 0]);
    assert_eq!(CLIENT.violations("engine/read.rs", "impl Client {}"), [""; 0]);
}
