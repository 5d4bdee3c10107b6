//! Keeps web pages from using a visitor's browser to reach the gateway, which may trust any user name.

use std::net::IpAddr;

use http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT};
use http::{HeaderMap, Uri};

use crate::config::Config;
use crate::exception::{Class, Result};

/// A page whose own name resolves to the gateway (DNS rebinding) sends no `Origin`, but sends that name in `Host`.
/// Clients other than browsers may use any alias.
pub fn admit(config: &Config, headers: &HeaderMap, has_kerberos: bool) -> Result<()> {
    if headers.contains_key(ORIGIN) {
        return Err(Class::AccessControl.with("requests from web pages are refused"));
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // Some browsers let a page replace the first of these headers.
    let is_browser = text(USER_AGENT).starts_with("Mozilla/") || headers.contains_key(ACCEPT_LANGUAGE);
    if is_browser && !has_kerberos && !host_of(text(HOST)).is_some_and(|host| is_own(config, &host)) {
        return Err(
            Class::AccessControl.with("a browser must use the gateway's IP address or the host of --webhdfs-url")
        );
    }
    Ok(())
}

fn host_of(text: &str) -> Option<String> {
    Some(text.parse::<Uri>().ok()?.host()?.to_owned())
}

fn is_own(config: &Config, host: &str) -> bool {
    let configured = config.web_url.as_deref().and_then(host_of);
    let mut names = ["localhost", &config.host_name].into_iter().chain(configured.as_deref());
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || names.any(|name| name.eq_ignore_ascii_case(host))
}
