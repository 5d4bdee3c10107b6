//! The path and the parameters of a WebHDFS request, without I/O.

use std::collections::BTreeMap;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::exception::{Class, Exception, Result};
use crate::fs::acl::Entry;
use crate::path::Path;

const PREFIX: &str = "/webhdfs/v1";
/// Marks the second step of a redirected operation, as it does for Hadoop's HttpFS.
pub const DATA: &str = "data";
pub const DELEGATION: &str = "delegation";
/// The parameters that differ between the two steps.
const OF_ONE_STEP: [&str; 3] = [DATA, DELEGATION, "noredirect"];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

#[derive(PartialEq, Debug)]
pub struct Request {
    pub path: Path,
    /// In upper case.
    pub op: String,
    /// With their names in lower case.
    parameters: Vec<(String, String)>,
}

impl Request {
    /// Decodes each part exactly once. A plus is a space only in the query.
    pub fn parse(path: &str, query: &str) -> Result<Request> {
        let path = path.strip_prefix(PREFIX).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let path = path.ok_or_else(|| Class::FileNotFound.with(format!("WebHDFS paths begin with {PREFIX}/")))?;
        let path = Path::parse(&format!("/{}", decode(path)?))?;
        let mut parameters = Vec::new();
        for pair in query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.push((decode(name)?.to_ascii_lowercase(), decode(value)?));
        }
        let mut request = Request { path, op: String::new(), parameters };
        request.op = request.required("op")?.to_ascii_uppercase();
        Ok(request)
    }

    /// The path and query of the second step, without a token.
    pub fn redirected(&self) -> String {
        format!("{}{DATA}=true", self.target(self.parameters.iter().map(|(name, value)| (name, value))))
    }

    /// The scope of a redirect's token: the path, and the effective value of each parameter.
    pub fn scope(&self) -> String {
        // Hadoop's client seeks by changing the offset in the address of its last redirect.
        let may_seek = self.op == "OPEN" && self.text("length").is_none();
        let mut first = BTreeMap::new();
        for (name, value) in &self.parameters {
            if !(value.is_empty() || (may_seek && name == "offset")) {
                first.entry(name).or_insert(value);
            }
        }
        self.target(first.into_iter())
    }

    fn target<'a>(&self, parameters: impl Iterator<Item = (&'a String, &'a String)>) -> String {
        let mut target = format!("{PREFIX}{}?", utf8_percent_encode(&self.path.to_string(), ESCAPED));
        for (name, value) in parameters.filter(|(name, _)| !OF_ONE_STEP.contains(&name.as_str())) {
            target += &format!("{}={}&", utf8_percent_encode(name, ESCAPED), utf8_percent_encode(value, ESCAPED));
        }
        target
    }

    pub fn all(&self, name: &str) -> Vec<String> {
        let named = self.parameters.iter().filter(|(key, value)| key == name && !value.is_empty());
        named.map(|(_, value)| value.clone()).collect()
    }

    /// An empty value counts as absent.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.text(name).ok_or_else(|| missing(name))
    }

    fn parsed<T>(&self, name: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>> {
        let text = self.text(name).filter(|text| *text != "null");
        text.map(|text| parse(text).ok_or_else(|| invalid(name, expected))).transpose()
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.parsed(name, "a whole number in range", |text| text.parse().ok())
    }

    pub fn flag(&self, name: &str, default: bool) -> Result<bool> {
        Ok(self.parsed(name, "true or false", |text| text.to_ascii_lowercase().parse().ok())?.unwrap_or(default))
    }

    pub fn permission(&self, name: &str) -> Result<Option<u64>> {
        self.parsed(name, "0 to 1777 in octal", |text| u64::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o1777))
    }

    /// Whether a parameter that lists words, with commas, has `word`.
    pub fn lists(&self, name: &str, word: &str) -> bool {
        self.text(name).is_some_and(|list| list.split(',').any(|listed| listed.trim().eq_ignore_ascii_case(word)))
    }

    pub fn acl(&self, with_rights: bool) -> Result<Vec<Entry>> {
        let entries = self.required("aclspec")?.split(',').map(|entry| Entry::parse(entry.trim(), with_rights));
        entries.collect::<Option<_>>().ok_or_else(|| invalid("aclspec", "entries such as user:NAME:rw-"))
    }

    /// `0x` begins hexadecimal digits, and `0s` Base64. Anything else is text, with or without double quotes.
    pub fn xattr_value(&self) -> Result<Vec<u8>> {
        let text = self.text("xattr.value").unwrap_or_default();
        let value = match text.split_at_checked(2) {
            Some(("0x" | "0X", digits)) => from_hex(digits),
            Some(("0s" | "0S", base64)) => STANDARD.decode(base64).ok(),
            _ => Some(text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text).into()),
        };
        value.ok_or_else(|| invalid("xattr.value", "text, 0x and hexadecimal digits, or 0s and Base64"))
    }
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_bytes().as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|[high, low]| Some((digit(*high)? * 16 + digit(*low)?) as u8)).collect()
}

fn decode(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| Class::IllegalArgument.with("the URL is not valid UTF-8"))
}

pub fn missing(name: &str) -> Exception {
    Class::IllegalArgument.with(format!("the webhdfs parameter \"{name}\" is missing"))
}

pub fn invalid(name: &str, expected: &str) -> Exception {
    Class::IllegalArgument.with(format!("Invalid value for webhdfs parameter \"{name}\": expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(query: &str) -> Request {
        Request::parse("/webhdfs/v1", &format!("op=x&{query}")).unwrap()
    }

    #[test]
    fn each_part_is_decoded_once_also_across_a_redirect() {
        let request =
            Request::parse("/webhdfs/v1/a+b%20%2541;=%23%C3%A9", "OP=open&noredirect=true&to=/c+d%2B").unwrap();
        assert_eq!(request.path.to_string(), "/a+b %41;=#é");
        assert_eq!((request.op.as_str(), request.text("to")), ("OPEN", Some("/c d+")));
        let target = request.redirected();
        let (path, query) = target.split_once('?').unwrap();
        let second = Request::parse(path, query).unwrap();
        assert_eq!((&second.path, second.text("to"), second.text("noredirect")), (&request.path, Some("/c d+"), None));
        assert_eq!((second.flag(DATA, false), second.scope()), (Ok(true), request.scope()));
    }

    #[test]
    fn a_scope_changes_with_everything_that_changes_the_operation() {
        let scope = |path: &str, query| Request::parse(&format!("{PREFIX}{path}"), query).unwrap().scope();
        // HdfsCLI repeats the parameters of its session.
        assert_eq!(scope("/a", "op=OPEN&doas=u"), scope("/a", "doas=u&op=OPEN&offset=7&delegation=t&doas=u"));
        assert_ne!(scope("/a", "op=OPEN"), scope("/b", "op=OPEN"));
        for (one, other) in [
            ("op=OPEN", "op=DELETE&op=OPEN"),
            ("op=CREATE", "op=CREATE&overwrite=&overwrite=true"),
            ("op=OPEN&length=1", "op=OPEN&length=1&offset=7"),
            ("op=OPEN&length=1", "op=OPEN"),
            ("op=OPEN&p=1", "op=OPEN%26p%3D1"),
        ] {
            assert_ne!(scope("/a", one), scope("/a", other));
        }
    }

    #[test]
    fn bad_paths_and_values_are_refused() {
        for path in ["/", "/webhdfs/v1x", "/webhdfs/v1/%2e%2e/a", "/webhdfs/v1/%ff", "/webhdfs/v1/%00"] {
            assert!(Request::parse(path, "op=OPEN").is_err(), "{path}");
        }
        assert!(Request::parse("/webhdfs/v1/", "").is_err());
        let request = with("offset=-1&overwrite=yes&permission=4755&length=null&recursive=True");
        assert!(request.number::<u64>("offset").is_err() && request.flag("overwrite", false).is_err());
        assert!(request.permission("permission").is_err());
        assert_eq!((request.number::<u64>("length"), request.flag("recursive", false)), (Ok(None), Ok(true)));
    }

    #[test]
    fn attribute_values_have_three_encodings() {
        for text in ["hi", "%22hi%22", "0x6869", "0saGk%3D"] {
            assert_eq!(with(&format!("xattr.value={text}")).xattr_value().unwrap(), b"hi");
        }
        assert!(with("xattr.value=0x686").xattr_value().is_err() && with("xattr.value=0s!").xattr_value().is_err());
    }
}
