//! `dfs cluster helm`: the keys of a cluster in Kubernetes, as a values file for the Helm chart.
//!
//! ```text
//! DIR/pki/        the certificate authority, whose key never goes to Kubernetes
//! DIR/keys.json   {"keys": {"cluster": ID, "ca": PEM, "holders": {NAME: {"cert": PEM, "key": PEM}}}}
//! ```

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout, Member};
use dfs_cli::text::{plural, quote_path};
use dfs_proto::msg::keys::Scope;
use dfs_proto::{ClusterId, Role};
use dfs_rpc::pki::{Authority, describe};
use dfs_rpc::small_file;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::local::scaffold::make_private_dir;
use crate::machines::new_key_id;

const FILE: &str = "keys.json";

/// The chart's clients.
const CLIENTS: [(&str, Role); 4] =
    [("admin", Role::Admin), ("controller", Role::Admin), ("mount", Role::Client), ("gateway", Role::Client)];

#[derive(clap::Args, Debug)]
pub struct Helm {
    /// Issue the missing keys of nn1 to nnN
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    namenodes: u16,
    /// Issue the missing keys of dn1 to dnN
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=899))]
    datanodes: u16,
    /// Also sign new certificates for the existing keys
    #[arg(long)]
    renew: bool,
    /// The directory for keys.json and the certificate authority
    #[arg(long, default_value = "dfs-keys")]
    dir: PathBuf,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Values {
    keys: Keys,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    cluster: String,
    ca: String,
    holders: BTreeMap<String, Holder>,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Holder {
    cert: String,
    key: String,
}

pub fn run(context: &Context, args: &Helm) -> Result {
    let (keys, signed) = update(args)?;
    let file = args.dir.join(FILE);
    if context.out.json {
        return context.out.object(json!({"cluster": keys.cluster, "values_file": file, "signed": signed}));
    }
    context.out.say(format!("Signed {}. Pass the keys to Helm with:", plural(signed.len(), "certificate")))?;
    context.out.command(format!("--values {}", quote_path(&file)))?;
    context.out.note(format!("back up {} and keep it private: its keys cannot be recreated", quote_path(&args.dir)));
    Ok(())
}

/// Returns all keys, and the names of those that got a certificate.
fn update(args: &Helm) -> Result<(Keys, Vec<String>)> {
    let (layout, file) = (Layout { dir: args.dir.clone() }, args.dir.join(FILE));
    fs::create_dir_all(&layout.dir).map_err(|error| Failure::local(&layout.dir, &error))?;
    let _lock = layout.lock_folder()?;
    let (authority, mut keys) = if file.exists() || args.renew { load(&layout, &file)? } else { create(&layout)? };
    let mut signed = Vec::new();
    for (name, holder) in keys.holders.iter_mut().filter(|_| args.renew) {
        let foreign =
            || Failure::usage(format!("the certificate of {name} was not signed by this cluster's authority"));
        holder.cert = authority.renew(&holder.cert)?.ok_or_else(foreign)?;
        signed.push(name.clone());
    }
    let nodes =
        [Member::all(Kind::Namenode, args.namenodes.into()), Member::all(Kind::Datanode, args.datanodes.into())];
    let nodes = nodes.into_iter().flatten().map(|node| (node.name(), node.role(), node.id()));
    let clients = CLIENTS.map(|(name, role)| (name.to_owned(), role, new_key_id(&Scope::default())));
    for (name, role, id) in nodes.chain(clients) {
        if let Entry::Vacant(entry) = keys.holders.entry(name.clone()) {
            let issued = authority.issue(role, id)?;
            entry.insert(Holder { cert: issued.cert_pem, key: issued.key_pem });
            signed.push(name);
        }
    }
    let values = Values { keys };
    save(&file, &values).map_err(|error| Failure::local(&file, &error))?;
    Ok((values.keys, signed))
}

fn create(layout: &Layout) -> Result<(Authority, Keys)> {
    if layout.pki().exists() || layout.exists() {
        return Err(Failure::usage(format!("{} has the files of a cluster, but no {FILE}", layout.dir.display()))
            .hint(format!("restore {FILE}, or choose a directory for a new cluster with --dir")));
    }
    make_private_dir(&layout.pki())?;
    let authority = Authority::create(ClusterId(rand::random()))?;
    authority.save(&layout.pki())?;
    let (cluster, ca) = (authority.cluster().to_string(), authority.cert_pem().to_owned());
    Ok((authority, Keys { cluster, ca, holders: BTreeMap::new() }))
}

fn load(layout: &Layout, file: &Path) -> Result<(Authority, Keys)> {
    let invalid = |cause: String| Failure::usage(format!("cannot use {}", file.display())).cause(cause);
    let text = dfs_rpc::config_file::read(file).map_err(|error| invalid(error.to_string()))?;
    let parsed = serde_json::from_str(text.trim_start_matches('\u{feff}'));
    let Values { keys } = parsed.map_err(|error| invalid(error.to_string()))?;
    let authority = Authority::load(&layout.pki())?;
    if keys.cluster != authority.cluster().to_string() {
        return Err(invalid(format!("{} belongs to another cluster", layout.pki().display())));
    }
    if keys.ca.trim() != authority.cert_pem().trim() {
        return Err(invalid("the authority's certificate in it is damaged".to_owned()));
    }
    let is_damaged = |holder: &Holder| {
        describe(&holder.cert).is_none() || !holder.key.is_ascii() || rcgen::KeyPair::from_pem(&holder.key).is_err()
    };
    if let Some((name, _)) = keys.holders.iter().find(|(_, holder)| is_damaged(holder)) {
        return Err(invalid(format!("the key or the certificate of {name:?} is damaged")));
    }
    Ok((authority, keys))
}

fn save(path: &Path, values: &Values) -> io::Result<()> {
    small_file::replace(path, serde_json::to_string_pretty(values)? + "\n", 0o600)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn args(dir: &Path, datanodes: u16, renew: bool) -> Helm {
        Helm { namenodes: 1, datanodes, renew, dir: dir.to_owned() }
    }

    #[test]
    fn growing_and_renewing_keep_the_existing_keys() {
        let dir = tempfile::tempdir().unwrap();
        let (first, signed) = update(&args(dir.path(), 1, false)).unwrap();
        assert_eq!(signed, ["nn1", "dn1", "admin", "controller", "mount", "gateway"]);
        assert_eq!(fs::metadata(dir.path().join(FILE)).unwrap().mode() & 0o777, 0o600);

        let (grown, signed) = update(&args(dir.path(), 2, false)).unwrap();
        assert_eq!(signed, ["dn2"]);
        assert!(first.holders.iter().all(|(name, holder)| grown.holders[name] == *holder));

        fs::write(dir.path().join("pki/lifetime"), "9y").unwrap();
        let (renewed, _) = update(&args(dir.path(), 1, true)).unwrap();
        for (name, old) in &grown.holders {
            let new = &renewed.holders[name];
            let [before, after] = [old, new].map(|holder| describe(&holder.cert).unwrap());
            assert!(
                new.key == old.key && after.identity == before.identity && after.expires > before.expires,
                "{name}"
            );
        }
    }

    #[test]
    fn a_damaged_key_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (mut keys, _) = update(&args(dir.path(), 1, false)).unwrap();
        keys.holders.get_mut("dn1").unwrap().key.truncate(100);
        save(&dir.path().join(FILE), &Values { keys }).unwrap();
        assert!(update(&args(dir.path(), 1, false)).is_err_and(|failure| failure.render(false).contains("dn1")));
    }

    #[test]
    fn missing_or_foreign_keys_never_start_a_new_cluster() {
        let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert!(update(&args(ours.path(), 1, true)).is_err(), "there is nothing to renew");
        assert!(update(&args(ours.path(), 1, false)).is_ok() && update(&args(theirs.path(), 1, false)).is_ok());
        fs::rename(theirs.path().join(FILE), ours.path().join(FILE)).unwrap();
        assert!(update(&args(ours.path(), 1, false)).is_err() && update(&args(theirs.path(), 1, false)).is_err());
    }
}
