//! `--include`, `--exclude` and the files of such patterns, by rsync's rules: the first pattern that matches decides.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::wildcard::Wildcard;
use crate::text_file;

/// The rules in command-line order; `true` includes.
#[derive(Clone, Default, Debug)]
pub struct Filter(Vec<(bool, Pattern)>);

/// The value of one `--include` or `--exclude`.
#[derive(Clone, Debug)]
enum Rule {
    /// `!` drops the rules before it.
    Clear,
    /// A leading `+ ` or `- ` decides whether the pattern includes, whichever flag it came with.
    Pattern(Option<bool>, Pattern),
}

#[derive(Clone, Debug)]
struct Pattern {
    wildcard: Wildcard,
    start: Start,
    /// It ends in `/`.
    only_directories: bool,
    /// It ends in `***`, so a directory is matched with a slash after its name.
    closes_directories: bool,
}

/// Where in a path a match may start.
#[derive(Clone, Copy, Debug)]
enum Start {
    Top,
    /// At a slash before the first name, so that `**/a` matches `a`.
    AboveTop,
    AnyName,
    /// This many names before the end.
    Last(usize),
}

impl Filter {
    /// Whether the entry `name` of `dir`, which is relative to the top of the transfer, is excluded.
    pub fn excludes_in(&self, dir: &Path, name: &OsStr, is_dir: bool) -> bool {
        if self.is_empty() {
            return false;
        }
        let path = [&b"/"[..], dir.join(name).as_os_str().as_bytes(), b"/"].concat();
        self.0.iter().find(|(_, pattern)| pattern.matches(&path, is_dir)).is_some_and(|(includes, _)| !includes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn push(&mut self, includes: bool, rule: Rule) {
        match rule {
            Rule::Clear => self.0.clear(),
            Rule::Pattern(sign, pattern) => self.0.push((sign.unwrap_or(includes), pattern)),
        }
    }
}

impl Pattern {
    /// `path` starts and ends with a slash.
    fn matches(&self, path: &[u8], is_dir: bool) -> bool {
        let path = if is_dir && self.closes_directories { path } else { &path[..path.len() - 1] };
        let mut names = (0..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[at + 1..]);
        (is_dir || !self.only_directories)
            && match self.start {
                Start::Top => self.wildcard.matches(&path[1..]),
                Start::AboveTop => self.wildcard.matches(path),
                Start::AnyName => names.any(|rest| self.wildcard.matches(rest)),
                Start::Last(count) => names.nth_back(count - 1).is_some_and(|rest| self.wildcard.matches(rest)),
            }
    }
}

/// Whether a line of a list is a comment, as in rsync.
pub fn is_comment(line: &str) -> bool {
    line.starts_with(['#', ';'])
}

/// A character that the user cannot see, and that would keep the pattern from matching the name that it appears to be.
fn invisible(pattern: &str) -> Option<char> {
    let is_hidden = |c: &char| {
        c.is_control()
            || matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
    };
    // Names in several languages have these between their letters.
    let is_blank = |c: &char| c.is_whitespace() || matches!(c, '\u{200c}' | '\u{200d}');
    let mut ends = pattern.chars().next().into_iter().chain(pattern.chars().next_back());
    pattern.chars().find(is_hidden).or_else(|| ends.find(is_blank))
}

fn parse_file(path: OsString) -> Result<Vec<Rule>, String> {
    let text = text_file::read(Path::new(&path)).map_err(|failure| failure.to_string())?;
    let patterns = text_file::lines(&text).filter(|line| !is_comment(line));
    patterns.map(|line| parse(line.into()).map_err(|reason| format!("`{}`: {reason}", line.escape_debug()))).collect()
}

fn parse(text: OsString) -> Result<Rule, String> {
    let (sign, text) = match text.as_bytes() {
        b"!" => return Ok(Rule::Clear),
        b"+ " | b"- " => return Err("a pattern must follow `+ ` or `- `".into()),
        [sign @ (b'+' | b'-'), b' ', rest @ ..] => (Some(*sign == b'+'), rest),
        text => (None, text),
    };
    if let Some(found) = invisible(&String::from_utf8_lossy(text)) {
        let what = match found {
            '\r' => "has a carriage return".to_owned(),
            '\u{feff}' => "has a byte order mark".to_owned(),
            ' ' => "begins or ends with a space".to_owned(),
            other => format!("has the invisible character U+{:04X}", u32::from(other)),
        };
        return Err(format!("the pattern {what}; remove that character, or write `*` for it if a name has it"));
    }
    let directory = text.strip_suffix(b"/").filter(|rest| !rest.is_empty());
    let text = directory.unwrap_or(text);
    let start = match text {
        [b'/', ..] => Start::Top,
        [b'*', b'*', ..] => Start::AboveTop,
        _ if text.windows(2).any(|pair| pair == b"**") => Start::AnyName,
        _ => Start::Last(text.split(|byte| *byte == b'/').count()),
    };
    let wildcard = Wildcard::new(text.strip_prefix(b"/").unwrap_or(text))?;
    let (only_directories, closes_directories) = (directory.is_some(), text.ends_with(b"***"));
    Ok(Rule::Pattern(sign, Pattern { wildcard, start, only_directories, closes_directories }))
}

/// Written by hand, because the derived parser loses the order between two flags.
impl clap::Args for Filter {
    fn augment_args(command: Command) -> Command {
        let rule = |name: &'static str, help: &'static str| {
            let parser = OsStringValueParser::new().try_map(|text| parse(text).map(|rule| vec![rule]));
            Arg::new(name).long(name).value_name("PATTERN").action(ArgAction::Append).value_parser(parser).help(help)
        };
        let file = |name: &'static str, help: &'static str| {
            rule(name, help).value_name("FILE").value_parser(OsStringValueParser::new().try_map(parse_file))
        };
        command
            .arg(rule(
                "exclude",
                "Neither copy nor delete what matches; the first matching pattern decides, as in rsync",
            ))
            .arg(rule("include", "Exempt what matches from later --exclude patterns"))
            .arg(file("exclude-from", "Read --exclude patterns from FILE, one on each line; `-` is standard input"))
            .arg(file("include-from", "Read --include patterns from FILE, one on each line"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Filter::augment_args(command)
    }
}

impl clap::FromArgMatches for Filter {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Filter, clap::Error> {
        let mut rules = Vec::new();
        for (name, includes) in [("include", true), ("exclude", false), ("include-from", true), ("exclude-from", false)]
        {
            let patterns = matches.get_many::<Vec<Rule>>(name).into_iter().flatten();
            let positions = matches.indices_of(name).into_iter().flatten();
            for (at, patterns) in positions.zip(patterns) {
                rules.extend(patterns.iter().map(|pattern| (at, (includes, pattern.clone()))));
            }
        }
        rules.sort_by_key(|(at, _)| *at);
        let mut filter = Filter::default();
        rules.into_iter().for_each(|(_, (includes, rule))| filter.push(includes, rule));
        Ok(filter)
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
    fn a_pattern_with_an_invisible_character_is_refused() {
        for bad in ["a/\r", "\u{feff}a", "a ", " a", "- a\t", "a\u{200b}b", "a\u{a0}", "a\nb"] {
            assert!(parse(bad.into()).is_err(), "{bad:?}");
        }
        for good in ["a b", "- a", "a[ ]", "a\u{3000}b", "e\u{301}"] {
            assert!(parse(good.into()).is_ok(), "{good:?}");
        }
    }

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
            ("- a", &["a"], &["- a"]),
            ("+ a", &[], &["a", "+ a"]),
            ("[a\\]]", &["a", "]"], &["a]", "\\]"]),
            ("***/***", &["a", "a/", "a/b"], &[]),
            ("a[!x]b", &["a-b"], &["a/b"]),
            ("[[:punct:]]", &["%"], &["a", "p]"]),
        ] {
            let mut filter = Filter::default();
            filter.push(false, parse(pattern.into()).unwrap());
            let excludes = |path: &str| {
                filter.excludes_in(Path::new(""), path.trim_end_matches('/').as_ref(), path.ends_with('/'))
            };
            matching.iter().for_each(|path| assert!(excludes(path), "{pattern} misses {path}"));
            others.iter().for_each(|path| assert!(!excludes(path), "{pattern} matches {path}"));
        }
        assert!(["[a", "[[:word:]]", "*\\", "- "].iter().all(|bad| parse((*bad).into()).is_err()));
    }
}
