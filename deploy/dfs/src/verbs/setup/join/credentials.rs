//! The private key and the certificates of one node or client on the joining machine.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use dfs_cli::error::{Failure, Result};
use dfs_rpc::file_lock::FileLock;
use dfs_rpc::node_keys::certified_ms;
use dfs_rpc::pki;
use dfs_rpc::pki::joining::{certified_key, new_key, public_key};
use dfs_rpc::pki::rotation::validity;

use crate::durable::{self, PRIVATE};
use crate::invitation::caller::{Caller, unexpected};
use crate::invitation::holders::config_name;
use crate::invitation::messages::{Grant, Offered, Reply, Step};

pub struct Credentials {
    pub holder: Offered,
    pub dir: PathBuf,
    key: Option<String>,
    certificate: Option<String>,
    lock: Option<FileLock>,
}

/// Uses the token: creates the private keys that are missing, and stores their certificates.
pub async fn claim(caller: &mut Caller, all: &mut [Credentials]) -> Result<Grant> {
    let keys = all.iter_mut().map(Credentials::private_key).collect::<Result<Vec<_>>>()?;
    caller.prove_with(&keys);
    let public: Vec<_> = keys.iter().map(|key| public_key(key)).collect::<std::result::Result<_, _>>()?;
    let signatures = keys.iter().map(|key| caller.sign(key)).collect::<Result<_>>()?;
    match caller.call(Step::SignedClaim { keys: public, signatures }).await? {
        Reply::Grant(grant) if grant.files.len() == all.len() => {
            all.iter().zip(&grant.files).try_for_each(|(own, files)| own.store(&grant.roots, &files.certificate))?;
            Ok(grant)
        }
        _ => Err(unexpected()),
    }
}

impl Credentials {
    /// Changes nothing.
    pub fn find(holder: &Offered, dir: PathBuf) -> Result<Credentials> {
        let mut own = Credentials { holder: holder.clone(), dir, key: None, certificate: None, lock: None };
        (own.key, own.certificate) = (durable::read(&own.file("key"))?, durable::read(&own.file("pem"))?);
        Ok(own)
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join(config_name(self.holder.identity.role))
    }

    fn file(&self, extension: &str) -> PathBuf {
        let stem = if self.holder.place.is_some() { &self.holder.name } else { "client" };
        self.dir.join(format!("{stem}.{extension}"))
    }

    pub fn has_required_key(&self) -> bool {
        let required = &self.holder.required_key;
        required.is_none() || *required == self.key.as_ref().and_then(|key| public_key(key).ok())
    }

    /// Refuses to overwrite the files of another holder, and to become a second copy of this one.
    pub fn check(&self) -> Result {
        let (name, dir, is_node) = (&self.holder.name, self.dir.display(), self.holder.place.is_some());
        let is_foreign = match &self.certificate {
            Some(pem) => pki::describe(pem).is_none_or(|found| found.identity != self.holder.identity),
            None => self.config().exists() || self.dir.join("ca.pem").exists(),
        };
        if is_foreign {
            return Err(Failure::failed(format!("{dir} has the files of another key or cluster")).hint(
                match is_node {
                    true => "stop its service, and move the directory away",
                    false => "move the directory away, or choose another one with --dir",
                },
            ));
        }
        if !self.has_required_key() {
            let failure = Failure::failed(format!("{name} has joined before, and its private key is not in {dir}"));
            return Err(failure.hint(match is_node {
                true => "replace a lost machine with new nodes, from `dfs cluster add`",
                false => "ask the administrator for a key with another name",
            }));
        }
        Ok(())
    }

    /// The key is durable before it is certified, so an interrupted command can continue.
    fn private_key(&mut self) -> Result<String> {
        let create = || {
            self.dir.parent().map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o755).create(parent))?;
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            File::open(&self.dir)
        };
        let dir = create().map_err(|error| Failure::local(&self.dir, &error))?;
        self.lock = match FileLock::try_new(dir) {
            Err(std::fs::TryLockError::WouldBlock) => {
                return Err(Failure::temporary(format!("another `dfs join` is using {}", self.dir.display())));
            }
            // NFS cannot lock a directory.
            lock => lock.ok(),
        };
        if let Some(key) = durable::read(&self.file("key"))? {
            return Ok(key);
        }
        let key = new_key()?;
        durable::write(&self.file("key"), PRIVATE, &key)?;
        durable::sync_entry(&self.dir)?;
        Ok(key)
    }

    fn store(&self, roots: &str, certificate: &str) -> Result {
        let (present, new) = (self.certificate.as_deref(), validity(certificate).ok_or_else(unexpected)?);
        let old = present.and_then(validity);
        if old.is_some_and(|old| old.issuer > new.issuer) {
            return Err(Failure::failed(format!(
                "{} has a newer certificate authority than the token",
                self.holder.name
            ))
            .hint("the administrator must use the current copy of the cluster's directory"));
        }
        let is_kept = |pem: &str| {
            let is_same_key = certified_key(pem) == certified_key(certificate);
            is_same_key && certified_ms(pem) >= certified_ms(certificate) && old.is_some_and(|old| old.outranks(new))
        };
        if !present.is_some_and(is_kept) {
            durable::write(&self.file("pem"), PRIVATE, certificate)?;
        }
        durable::write(&self.dir.join("ca.pem"), 0o644, roots)
    }
}
