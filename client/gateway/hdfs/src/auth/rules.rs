//! Hadoop's `auth_to_local` rules, which map Kerberos principals to user names.

use regex_lite::Regex;

use crate::exception::{Class, Result};

/// Bounds the work of the rules. Host names and realms are much shorter.
const PRINCIPAL_BYTES_MAX: usize = 1024;

/// `USER[/HOST]@REALM`.
pub struct Principal<'a> {
    pub user: &'a str,
    pub host: Option<&'a str>,
    pub realm: &'a str,
}

impl Principal<'_> {
    /// Refuses escaped characters, with which one component could pass for two.
    pub fn parse(text: &str) -> Option<Principal<'_>> {
        let (name, realm) = text.split_once('@').filter(|_| text.len() <= PRINCIPAL_BYTES_MAX)?;
        let (user, host) = name.split_once('/').map_or((name, None), |(user, host)| (user, Some(host)));
        [user, realm].into_iter().chain(host).all(is_simple).then_some(Principal { user, host, realm })
    }
}

fn is_simple(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '@', '\\']) && !name.contains(char::is_control)
}

pub struct Rules(Vec<Rule>);

enum Rule {
    /// The first component of a principal in this realm.
    Default(String),
    Custom(Custom),
}

/// `RULE:[COMPONENTS:FORMAT](FILTER)s/FROM/TO/g/L`, where everything after the bracket is optional.
struct Custom {
    components: usize,
    format: String,
    filter: Option<Regex>,
    /// With the number of matches to replace, or 0 for all.
    substitution: Option<(Regex, String, usize)>,
    lower_case: bool,
}

impl Rules {
    pub fn parse(text: &str, realm: &str) -> std::result::Result<Rules, String> {
        let mut rules = Vec::new();
        for (mut rest, line) in text.lines().map(str::trim).zip(1..) {
            while !rest.is_empty() && !rest.starts_with('#') {
                rules.push(match skip(&mut rest, "DEFAULT") {
                    true => Rule::Default(realm.to_owned()),
                    false => Rule::Custom(Custom::parse(&mut rest).map_err(|cause| format!("line {line}: {cause}"))?),
                });
                rest = rest.trim_start();
            }
        }
        if rules.is_empty() { Err("it has no rule".to_owned()) } else { Ok(Rules(rules)) }
    }

    /// The result of the first rule that applies.
    pub fn user_of(&self, principal: &str) -> Result<String> {
        // A KDC can give an anonymous ticket, `WELLKNOWN/ANONYMOUS`, to a client without any key.
        let parsed = Principal::parse(principal).filter(|parsed| parsed.user != "WELLKNOWN");
        let user = parsed.and_then(|principal| {
            self.0.iter().find_map(|rule| match rule {
                Rule::Default(realm) => (realm == principal.realm).then(|| principal.user.to_owned()),
                Rule::Custom(custom) => custom.apply(&principal),
            })
        });
        user.filter(|user| is_simple(user)).ok_or_else(|| {
            Class::AccessControl.with(format!("no rule maps {principal:.300} to a user name; see --hdfs-auth-to-local"))
        })
    }

    /// For a name that a client gives, which may be a user name already.
    pub fn shorten(&self, name: &str) -> Result<String> {
        if is_simple(name) { Ok(name.to_owned()) } else { self.user_of(name) }
    }
}

impl Custom {
    fn parse(rest: &mut &str) -> std::result::Result<Custom, String> {
        let components = [1, 2].into_iter().find(|count| skip(rest, &format!("RULE:[{count}:")));
        let components = components.ok_or("expected DEFAULT, RULE:[1: or RULE:[2:")?;
        let regex = |pattern: &str| Regex::new(pattern).map_err(|error| format!("{pattern}: {error}"));
        let format = template(until(rest, ']')?, components + 1)?;
        let (mut filter, mut substitution) = (None, None);
        if skip(rest, "(") {
            filter = Some(regex(&format!("^(?:{})$", until(rest, ')')?))?);
        }
        if skip(rest, "s/") {
            let from = regex(until(rest, '/')?)?;
            let to = template(until(rest, '/')?, from.captures_len())?;
            substitution = Some((from, to, usize::from(!skip(rest, "g"))));
        }
        skip(rest, "/");
        Ok(Custom { components, format, filter, substitution, lower_case: skip(rest, "L") })
    }

    fn apply(&self, principal: &Principal<'_>) -> Option<String> {
        let parts: Vec<&str> = [principal.realm, principal.user].into_iter().chain(principal.host).collect();
        if parts.len() != self.components + 1 {
            return None;
        }
        let mut name = expand(&self.format, &parts)?;
        if self.filter.as_ref().is_some_and(|filter| !filter.is_match(&name)) {
            return None;
        }
        if let Some((from, to, count)) = &self.substitution {
            let replace = |found: &regex_lite::Captures<'_>| {
                let groups: Vec<&str> = found.iter().map(|group| group.map_or("", |group| group.as_str())).collect();
                expand(to, &groups).unwrap_or_default()
            };
            name = from.replacen(&name, *count, replace).into_owned();
        }
        Some(if self.lower_case { name.to_lowercase() } else { name })
    }
}

fn template(text: &str, values: usize) -> std::result::Result<String, String> {
    let checked = expand(text, &vec![""; values]).map(|_| text.to_owned());
    checked.ok_or_else(|| format!("{text} may refer only to $0 to ${}", values - 1))
}

/// Replaces `$DIGIT`. A backslash protects the next character.
fn expand(template: &str, values: &[&str]) -> Option<String> {
    let (mut chars, mut text) = (template.chars(), String::new());
    while let Some(next) = chars.next() {
        match next {
            '$' => text.push_str(values.get(chars.next()?.to_digit(10)? as usize)?),
            '\\' => text.push(chars.next()?),
            _ => text.push(next),
        }
    }
    Some(text)
}

fn skip(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).inspect(|after| *rest = after).is_some()
}

fn until<'a>(rest: &mut &'a str, end: char) -> std::result::Result<&'a str, String> {
    let (part, after) = rest.split_once(end).ok_or_else(|| format!("a rule lacks its closing {end}"))?;
    *rest = after;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_applies_gives_the_name() {
        let text = "# services\r\nRULE:[2:$1@$0]([nd]n@HOME)s/.*/hdfs/\r\n RULE:[1:$1@$0](.*@CORP)s/(.*)@.*/$1_c//L\n\
                    RULE:[1:$1.$0](.*\\.LAB)s/\\./-/g RULE:[1:$1@$0](blocked@HOME)\nDEFAULT";
        let rules = Rules::parse(text, "HOME").unwrap();
        for (principal, user) in [
            ("nn/a@HOME", "hdfs"),
            ("nn@HOME", "nn"),
            ("xnn/a@HOME", "xnn"),
            ("Etl@CORP", "etl_c"),
            ("a.b@LAB", "a-b-LAB"),
        ] {
            assert_eq!(rules.user_of(principal).unwrap(), user);
        }
        for refused in ["hdfs@ELSE", "nn/a@HOMEX", "blocked@HOME", "hdfs", "a/b/c@HOME", "nn\\/a@HOME", "a@HOME@X"] {
            assert!(rules.user_of(refused).is_err(), "{refused}");
        }
        assert!(rules.user_of("WELLKNOWN/ANONYMOUS@HOME").is_err());
        assert_eq!(rules.shorten("yarn").unwrap(), "yarn");
    }

    #[test]
    fn a_bad_rule_is_reported_with_its_line() {
        for bad in ["RULE:[3:$1]", "RULE:[1:$2]", "RULE:[1:$1](a", "RULE:[1:$1]([)", "RULE:[1:$1]s/a/$1/", "default"] {
            assert!(Rules::parse(&format!("DEFAULT\n{bad}"), "R").err().unwrap().starts_with("line 2: "), "{bad}");
        }
        assert!(Rules::parse("# none", "R").is_err());
    }
}
