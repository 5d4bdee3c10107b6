//! The configuration of a share's server, and where its files are.

use std::net::IpAddr;

use dfs_hdfs::{IpNet, parse_network};
use dfs_proto::msg::history::SCHEDULED_PREFIX;

use super::Export;

const SMB_TEMPLATE: &str = include_str!("../../../../../shares/smb.conf.in");
const NFS_TEMPLATE: &str = include_str!("../../../../../shares/nfs.conf.in");

/// Keeps the paths of Samba's sockets within the kernel's 108 bytes.
const NAME_MAX: usize = 40;

/// Sections of `smb.conf` that have a meaning of their own.
const SPECIAL_SECTIONS: [&str; 4] = ["global", "globals", "homes", "printers"];

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Smb,
    Nfs,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Smb => "smb",
            Protocol::Nfs => "nfs",
        }
    }
}

#[derive(clap::Args, Clone, Copy, Default, Debug)]
pub struct SmbOptions {
    /// Let clients cache files; safe only if all access to the directory goes through this share
    #[arg(long)]
    exclusive: bool,
    /// Distinguish upper and lower case, so that Samba does not list a directory for each new name
    #[arg(long)]
    case_sensitive: bool,
}

pub struct Share {
    pub protocol: Protocol,
    /// Has passed [`parse_name`].
    pub name: String,
}

impl Share {
    pub fn config_file(&self) -> String {
        format!("/etc/dfs-share/{}/{}.conf", self.name, self.protocol.name())
    }

    /// The directory of the key `data` or `state`.
    pub fn key(&self, key: &str) -> String {
        format!("/etc/dfs-share/{}/{key}", self.name)
    }

    /// Holds the server's temporary files, and a mount point that is named after each key.
    pub fn run_directory(&self) -> String {
        format!("/run/dfs-share/{}/{}", self.protocol.name(), self.name)
    }

    pub(super) fn render(&self, export: &Export, smb: SmbOptions, server_groups: bool) -> String {
        let (template, listen) = match self.protocol {
            Protocol::Smb => {
                // With a full prefix, Samba takes the address for a network, and skips it unless an interface has it already.
                let lines = |address: IpAddr| format!("interfaces = {address}/1\n    bind interfaces only = yes");
                (SMB_TEMPLATE, export.listen.map(lines))
            }
            Protocol::Nfs => (NFS_TEMPLATE, export.listen.map(|address| format!("Bind_Addr = {address};"))),
        };
        let listen = listen.map(|lines| format!("    {lines}\n")).unwrap_or_default();
        let allow = export.allow.iter().map(client_entry).collect::<Vec<_>>().join(", ");
        let run = self.run_directory();
        let yes_or_no = |is_set: bool| if is_set { "yes" } else { "no" };
        let values = [
            ("{name}", self.name.as_str()),
            ("{run}", run.as_str()),
            ("{listen}\n", listen.as_str()),
            ("{allow}", allow.as_str()),
            ("{scheduled}", SCHEDULED_PREFIX),
            ("{access}", if export.read_only { "RO" } else { "RW" }),
            ("{server_groups}", if server_groups { "true" } else { "false" }),
            ("{read_only}", yes_or_no(export.read_only)),
            ("{exclusive}", yes_or_no(smb.exclusive)),
            ("{case_sensitive}", yes_or_no(smb.case_sensitive)),
        ];
        values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

fn client_entry(network: &IpNet) -> String {
    if network.prefix_len() == network.max_prefix_len() { network.addr().to_string() } else { network.to_string() }
}

/// Accepts only names that mean nothing to Samba, NFS-Ganesha and systemd.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain || !text.starts_with(|first: char| first.is_ascii_alphanumeric()) || text.len() > NAME_MAX {
        return Err(format!(
            "a share's name must have up to {NAME_MAX} ASCII letters, digits, `-` and `_`, and begin with a letter or digit"
        ));
    }
    if SPECIAL_SECTIONS.iter().any(|section| section.eq_ignore_ascii_case(text)) {
        return Err(format!("Samba reserves the name {text}"));
    }
    Ok(text.to_owned())
}

pub fn parse_allowed(text: &str) -> Result<IpNet, String> {
    let network = parse_network(text)?.trunc();
    // NFS-Ganesha takes 0.0.0.0 for every client.
    if network.addr().is_unspecified() {
        return Err("name the networks of the clients, such as 10.0.0.0/24".to_owned());
    }
    if (100..128).contains(&network.prefix_len()) {
        return Err("NFS-Ganesha cannot parse a prefix of 100 to 127 bits; list the addresses instead".to_owned());
    }
    Ok(network)
}
