//! The flags that turn on Kerberos for HDFS and WebHDFS.

use std::path::PathBuf;
use std::time::Duration;

use dfs_cli::error::{Failure, Result};
use dfs_hdfs::{Config, IpNet, Kerberos, Protection, Settings, parse_network};

const HEADING: &str = "Kerberos for HDFS and WebHDFS";
const LIFETIME_MAX: Duration = Duration::from_secs(3650 * 86_400);

/// Each flag requires the first three, so that an incomplete command cannot leave the ports open.
#[derive(clap::Args, Debug)]
#[group(id = "kerberos-options", requires_all = ["hdfs_keytab", "hdfs_principal", "hdfs_secret"])]
pub struct Args {
    /// Require Kerberos, with the keys in this file. WebHDFS needs those of HTTP/HOST
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    hdfs_keytab: Option<PathBuf>,
    /// The gateway's principal, such as nn/_HOST@EXAMPLE.COM
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    hdfs_principal: Option<String>,
    /// Sign tokens with the random bytes in this file; the same on all gateways
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    hdfs_secret: Option<PathBuf>,
    /// Map principals to users by these rules; like hadoop.security.auth_to_local
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    hdfs_auth_to_local: Option<PathBuf>,
    /// What RPC clients may choose: authentication, integrity or privacy
    #[arg(long, value_name = "LEVEL", value_delimiter = ',', default_value = "privacy", help_heading = HEADING)]
    hdfs_protection: Vec<Protection>,
    /// The same for file data [default: as --hdfs-protection]
    #[arg(long, value_name = "LEVEL", value_delimiter = ',', help_heading = HEADING)]
    hdfs_data_protection: Option<Vec<Protection>>,
    /// Let a proxy user act only for the members of these groups
    #[arg(long, value_name = "USER=GROUP", value_parser = parse_pair, value_delimiter = ',', help_heading = HEADING)]
    hdfs_proxy_group: Vec<(String, String)>,
    /// Let a proxy user act only from these networks
    #[arg(long, value_name = "USER=NET", value_parser = parse_host, value_delimiter = ',', help_heading = HEADING)]
    hdfs_proxy_host: Vec<(String, IpNet)>,
    /// How long a delegation token lasts unless it is renewed
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime, default_value = "1d", help_heading = HEADING)]
    hdfs_token_renewal: Duration,
    /// How long a delegation token lasts at most
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime, default_value = "7d", help_heading = HEADING)]
    hdfs_token_lifetime: Duration,
}

impl Args {
    pub fn is_enabled(&self) -> bool {
        self.hdfs_keytab.is_some()
    }

    /// `None` if Kerberos is off.
    pub fn load(self, config: &Config) -> Result<Option<Kerberos>> {
        let Some(keytab) = self.hdfs_keytab else { return Ok(None) };
        if config.rpc.is_none() && config.web.is_none() {
            return Err(Failure::usage("--hdfs-keytab needs --hdfs or --webhdfs"));
        }
        if let Some(addr) =
            config.web.filter(|addr| config.web_tls.is_none() && !addr.ip().to_canonical().is_loopback())
        {
            return Err(Failure::usage(format!("WebHDFS at {addr} would send delegation tokens unencrypted"))
                .hint("give --webhdfs-cert and --webhdfs-key, or listen on loopback behind a TLS proxy"));
        }
        // A misspelt name would leave the intended user without its limit.
        let with_groups = self.hdfs_proxy_group.iter().map(|(user, _)| user);
        let mut limited = with_groups.chain(self.hdfs_proxy_host.iter().map(|(user, _)| user));
        if let Some(user) = limited.find(|user| !config.proxy_users.contains(user)) {
            return Err(Failure::usage(format!("{user:?} has a proxy limit, but is not in --hdfs-proxy-user")));
        }
        let settings = Settings {
            keytab,
            principal: self.hdfs_principal.unwrap_or_default(),
            secret_file: self.hdfs_secret.unwrap_or_default(),
            rules_file: self.hdfs_auth_to_local,
            data_protection: self.hdfs_data_protection.unwrap_or_else(|| self.hdfs_protection.clone()),
            rpc_protection: self.hdfs_protection,
            proxy_groups: self.hdfs_proxy_group,
            proxy_hosts: self.hdfs_proxy_host,
            token_renewal: self.hdfs_token_renewal,
            token_lifetime: self.hdfs_token_lifetime,
        };
        Kerberos::load(settings, config).map(Some).map_err(|error| Failure::failed(error.to_string()))
    }
}

fn parse_pair(text: &str) -> std::result::Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(user, value)| !user.is_empty() && !value.is_empty());
    let (user, value) = pair.ok_or("expected a proxy user, = and a value")?;
    Ok((user.to_owned(), value.to_owned()))
}

fn parse_host(text: &str) -> std::result::Result<(String, IpNet), String> {
    let (user, network) = parse_pair(text)?;
    Ok((user, parse_network(&network)?))
}

fn parse_lifetime(text: &str) -> std::result::Result<Duration, &'static str> {
    let time =
        humantime::parse_duration(text).ok().filter(|time| (Duration::from_secs(1)..=LIFETIME_MAX).contains(time));
    time.ok_or("expected a time from 1s to 3650d, such as 12h")
}
