//! `--include` and `--exclude`, by rsync's rules: the first pattern that matches decides.

use std::path::Path;

use clap::{Arg, ArgAction, ArgMatches, Command};
use globset::{GlobBuilder, GlobSet, GlobSetBuilder};

/// Each `**` doubles the number of globs that a pattern needs.
const DOUBLE_STARS_MAX: usize = 6;

const CLASSES: [(&str, &str); 8] = [
    ("[:alnum:]", "a-zA-Z0-9"),
    ("[:alpha:]", "a-zA-Z"),
    ("[:blank:]", " \t"),
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:space:]", " \t-\r"),
    ("[:upper:]", "A-Z"),
    ("[:xdigit:]", "0-9a-fA-F"),
];

/// The rules in command-line order; `true` includes.
#[derive(Clone, Default, Debug)]
pub struct Filter(Vec<(bool, Pattern)>);

#[derive(Clone, Debug)]
struct Pattern {
    any: GlobSet,
    directories: GlobSet,
}

impl Filter {
    /// `path` is relative to the top of the transfer.
    pub fn excludes(&self, path: &Path, is_dir: bool) -> bool {
        let matches = |pattern: &Pattern| pattern.any.is_match(path) || is_dir && pattern.directories.is_match(path);
        self.0.iter().find(|(_, pattern)| matches(pattern)).is_some_and(|(includes, _)| !includes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn parse(text: &str) -> Result<Pattern, String> {
    let (any, directories) = match (text.strip_suffix("/***"), text.strip_suffix('/')) {
        (Some(dir), _) => (globs(&format!("{dir}/**"))?, globs(dir)?),
        (None, Some(dir)) => (Vec::new(), globs(dir)?),
        (None, None) => (globs(text)?, Vec::new()),
    };
    let set = |globs: Vec<String>| {
        let mut set = GlobSetBuilder::new();
        for glob in globs {
            set.add(GlobBuilder::new(&glob).literal_separator(true).backslash_escape(true).build()?);
        }
        set.build()
    };
    let explain = |error: globset::Error| error.kind().to_string();
    Ok(Pattern { any: set(any).map_err(explain)?, directories: set(directories).map_err(explain)? })
}

/// Translates a pattern for globset, where braces are special and `**` works only as a whole component.
fn globs(pattern: &str) -> Result<Vec<String>, String> {
    let (start, mut rest) = match pattern.strip_prefix('/') {
        Some(anchored) => ("", anchored),
        None => ("**/", pattern.trim_start_matches("**/")),
    };
    if rest.is_empty() {
        return Ok(Vec::new());
    }
    let has_wildcards = pattern.contains(['*', '?', '[']);
    let mut globs = vec![start.to_owned()];
    while let Some(c) = rest.chars().next() {
        let (piece, len) = match c {
            '*' if rest.starts_with("**") => {
                if globs.len() >= 1 << DOUBLE_STARS_MAX {
                    return Err(format!("a pattern may contain `**` at most {DOUBLE_STARS_MAX} times"));
                }
                globs = globs.iter().flat_map(|glob| [format!("{glob}*"), format!("{glob}*/**/*")]).collect();
                (String::new(), rest.len() - rest.trim_start_matches('*').len())
            }
            '[' => class(rest)?,
            '\\' if has_wildcards && rest.len() > 1 => {
                let escaped: String = rest.chars().take(2).collect();
                let len = escaped.len();
                (escaped, len)
            }
            '\\' | '{' | '}' => (format!("\\{c}"), 1),
            _ => (c.to_string(), c.len_utf8()),
        };
        globs.iter_mut().for_each(|glob| glob.push_str(&piece));
        rest = &rest[len..];
    }
    Ok(globs)
}

/// The character class at the start of `text` with named classes spelled out, and its length in `text`.
fn class(text: &str) -> Result<(String, usize), String> {
    let (mut class, mut rest) = (String::from("["), &text[1..]);
    while let Some(c) = rest.chars().next() {
        if let Some((name, members)) = CLASSES.iter().find(|(name, _)| rest.starts_with(name)) {
            class.push_str(members);
            rest = &rest[name.len()..];
            continue;
        }
        let closes = c == ']' && !matches!(class.as_str(), "[" | "[!" | "[^");
        class.push(c);
        rest = &rest[c.len_utf8()..];
        if closes {
            return Ok((class, text.len() - rest.len()));
        }
    }
    Err("a `[` is not closed; write `\\[` for the character itself".into())
}

/// Written by hand, because the derived parser loses the order between two flags.
impl clap::Args for Filter {
    fn augment_args(command: Command) -> Command {
        let rule = |name: &'static str, help: &'static str| {
            Arg::new(name).long(name).value_name("PATTERN").action(ArgAction::Append).value_parser(parse).help(help)
        };
        command
            .arg(rule(
                "exclude",
                "Neither copy nor delete what matches; the first matching pattern decides, as in rsync",
            ))
            .arg(rule("include", "Exempt what matches from later --exclude patterns"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Filter::augment_args(command)
    }
}

impl clap::FromArgMatches for Filter {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Filter, clap::Error> {
        let mut rules = Vec::new();
        for (name, includes) in [("include", true), ("exclude", false)] {
            let patterns = matches.get_many::<Pattern>(name).into_iter().flatten();
            let positions = matches.indices_of(name).into_iter().flatten();
            rules.extend(positions.zip(patterns).map(|(at, pattern)| (at, (includes, pattern.clone()))));
        }
        rules.sort_by_key(|(at, _)| *at);
        Ok(Filter(rules.into_iter().map(|(_, rule)| rule).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Filter::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_rsync() {
        // A path that ends in a slash is a directory.
        for (pattern, matching, others) in [
            ("*.o", &["a.o", "d/e/.o", "x.o/"][..], &["a.oo", "a.o/b"][..]),
            ("/a", &["a", "a/"], &["d/a"]),
            ("", &[], &["a", "a/"]),
            ("a/", &["a/", "d/a/"], &["a"]),
            ("a/*/b", &["a/x/b", "d/a/x/b"], &["a/b", "a/x/y/b", "da/x/b"]),
            ("/a/**/b", &["a/x/b", "a/x/y/b"], &["a/b"]),
            ("a**z", &["az", "a/z", "d/ab/c/yz"], &["ba/z"]),
            ("**/b", &["b", "x/y/b"], &["xb"]),
            ("a/***", &["a/", "a/x", "a/x/y"], &["a", "ab/"]),
            ("{a,b}", &["{a,b}"], &["a"]),
            ("[[:digit:]x]?", &["1a", "xa"], &["aa"]),
            ("a\\b", &["a\\b"], &["ab"]),
            ("\\**", &["*a"], &["a"]),
        ] {
            let filter = Filter(vec![(false, parse(pattern).unwrap())]);
            let excludes = |path: &str| filter.excludes(Path::new(path.trim_end_matches('/')), path.ends_with('/'));
            matching.iter().for_each(|path| assert!(excludes(path), "{pattern} misses {path}"));
            others.iter().for_each(|path| assert!(!excludes(path), "{pattern} matches {path}"));
        }
        assert!(parse("[a").is_err());
    }
}
