//! Kerberos and the tokens that stand in for it. AUTHENTICATION.md is the specification.

pub mod delegation;
pub mod digest;
pub mod gssapi;
pub mod layer;
pub mod login;
pub mod rules;
pub mod secret;

use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dfs_rpc::text_file;
use ipnet::IpNet;

use self::gssapi::{Acceptor, Service};
use self::layer::Budget;
use self::rules::{Principal, Rules};
use self::secret::Secret;
use crate::exception::{Class, Exception};

const NOT_OFFERED: &str = "the client chose a protection that the gateway did not offer";

/// The discriminants are the bits of RFC 4752.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protection {
    Authentication = 1,
    Integrity = 2,
    Privacy = 4,
}

impl Protection {
    const STRONGEST_FIRST: [Protection; 3] = [Protection::Privacy, Protection::Integrity, Protection::Authentication];

    /// Reads a client's last GSSAPI message. The Go client returns the whole offer, and means its strongest level.
    pub(crate) fn chosen(message: &[u8], allowed: &[Protection]) -> Result<Protection, Exception> {
        let bits = message.first_chunk::<4>().map_or(0, |fixed| fixed[0]);
        let level = Protection::STRONGEST_FIRST.into_iter().find(|level| bits & *level as u8 != 0);
        level.filter(|level| allowed.contains(level)).ok_or_else(|| refusal(NOT_OFFERED))
    }
}

impl FromStr for Protection {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Protection, &'static str> {
        match text {
            "authentication" => Ok(Protection::Authentication),
            "integrity" => Ok(Protection::Integrity),
            "privacy" => Ok(Protection::Privacy),
            _ => Err("expected authentication, integrity or privacy"),
        }
    }
}

/// The Kerberos flags of `dfs gateway`.
pub struct Settings {
    pub keytab: PathBuf,
    /// `SERVICE/HOST@REALM`.
    pub principal: String,
    pub secret_file: PathBuf,
    pub rules_file: Option<PathBuf>,
    pub rpc_protection: Vec<Protection>,
    pub data_protection: Vec<Protection>,
    /// A proxy user that is listed here may act only for the members of its groups.
    pub proxy_groups: Vec<(String, String)>,
    /// A proxy user that is listed here may act only from its networks.
    pub proxy_hosts: Vec<(String, IpNet)>,
    pub token_renewal: Duration,
    pub token_lifetime: Duration,
}

/// What a gateway needs to authenticate its callers.
pub struct Kerberos {
    pub(crate) settings: Settings,
    /// The first two parts of the gateway's principal.
    pub(crate) service: String,
    pub(crate) host: String,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) rules: Rules,
    pub(crate) secret: Secret,
    pub(crate) budget: Budget,
}

impl Kerberos {
    /// Reads the files and loads the system's GSSAPI library. The keytab must have the keys of the configured ports.
    pub fn load(settings: Settings, config: &crate::Config) -> io::Result<Kerberos> {
        let principal = settings.principal.replace("/_HOST@", &format!("/{}@", config.host_name.to_lowercase()));
        let Some(Principal { user: service, host: Some(host), realm }) = Principal::parse(&principal) else {
            return Err(io::Error::other(format!("the principal {principal:?} is not SERVICE/HOST@REALM")));
        };
        let unusable =
            |path: &PathBuf, cause: io::Error| io::Error::other(format!("cannot use {}: {cause}", path.display()));
        let parse = |text: &str| Rules::parse(text, realm).map_err(io::Error::other);
        let rules = match &settings.rules_file {
            Some(path) => text_file::read(path).and_then(|text| parse(&text)).map_err(|error| unusable(path, error))?,
            None => parse("DEFAULT")?,
        };
        let secret = Secret::read(&settings.secret_file).map_err(|error| unusable(&settings.secret_file, error))?;
        let acceptor = Acceptor::new(&settings.keytab, &principal)?;
        std::fs::File::open(&settings.keytab).map_err(|error| unusable(&settings.keytab, error))?;
        for service in [config.rpc.map(|_| Service::Rpc), config.web.map(|_| Service::Http)].into_iter().flatten() {
            acceptor.check(service).map_err(|error| unusable(&settings.keytab, error.into()))?;
        }
        let (service, host, acceptor) = (service.to_owned(), host.to_owned(), Arc::new(acceptor));
        Ok(Kerberos { settings, service, host, acceptor, rules, secret, budget: Budget::default() })
    }

    /// Whether the gateway tells clients to encrypt file data, which they then do without a setting of their own.
    pub(crate) fn encrypts_data(&self) -> bool {
        self.settings.data_protection.iter().all(|level| *level == Protection::Privacy)
    }
}

/// A failed step of a handshake, or a bad message after it.
pub fn refusal(message: impl ToString) -> Exception {
    Class::Sasl.with(message.to_string())
}

pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().max(0) as u64
}
