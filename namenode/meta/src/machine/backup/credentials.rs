//! The gateways' credentials in a backup, or on the survivor of a lost quorum. The lost cluster may have removed any of
//! them later, so a restore and a recovery disable all.

use dfs_proto::{FileKind, InodeId, Name, Timestamp, XattrName, XattrValue};

use super::PAGE;
use crate::machine::tx::Tx;
use crate::machine::{tree, xattrs};
use crate::state::rows::{self, InodeRow};
use crate::state::view::Fault;

/// How the attributes of `/` that hold S3 access keys begin. The key's ID follows.
pub const S3_KEY_PREFIX: &str = "trusted.dfs.s3-key.";
/// The same for a key that awaits confirmation. It has the same length, so the attributes stay within their limits.
pub const DISABLED_S3_KEY_PREFIX: &str = "trusted.dfs.s3-off.";
/// The attribute of `/` with the key by which HDFS gateways without Kerberos sign block tokens.
pub const BLOCK_TOKEN_KEY: &str = "trusted.dfs.block-token-key";
/// The directory in `/` with a file for each delegation token, whose modification time is the token's expiry.
const TOKENS: &str = ".hdfs-tokens";

pub(crate) fn disable(tx: &mut Tx<'_>) -> Result<(), Fault> {
    disable_s3_keys(tx)?;
    expire_delegation_tokens(tx)
}

/// Gateways could not create a missing key in safe mode, so a restore derives one from its random `secret`.
pub(super) fn replace_block_token_key(tx: &mut Tx<'_>, secret: &[u8]) -> Result<(), Fault> {
    let name = XattrName::new(BLOCK_TOKEN_KEY).map_err(|bad| Fault(bad.to_string()))?;
    if rows::xattr(tx.view(), InodeId::ROOT, &name)?.is_none() {
        return Ok(());
    }
    let key = XattrValue::new(blake3::derive_key(BLOCK_TOKEN_KEY, secret)).map_err(|bad| Fault(bad.to_string()))?;
    let mut root = tree::existing(tx.view(), InodeId::ROOT)?;
    xattrs::put(tx, InodeId::ROOT, &mut root, &name, key)
}

fn disable_s3_keys(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let mut keys = Vec::new();
    rows::xattrs(tx.view(), InodeId::ROOT, &mut |name, value| {
        let id = name.as_bytes().strip_prefix(S3_KEY_PREFIX.as_bytes());
        let disabled = id.and_then(|id| XattrName::new([DISABLED_S3_KEY_PREFIX.as_bytes(), id].concat()).ok());
        keys.extend(disabled.map(|disabled| (name, disabled, value)));
        true
    })?;
    // The directory keeps its kinds of attributes, so its row does not change.
    let mut root = tree::existing(tx.view(), InodeId::ROOT)?;
    for (name, disabled, value) in keys {
        xattrs::put(tx, InodeId::ROOT, &mut root, &disabled, value)?;
        xattrs::remove(tx, InodeId::ROOT, &mut root, &name)?;
    }
    Ok(())
}

/// Their users get new tokens with their Kerberos tickets.
fn expire_delegation_tokens(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let name = Name::new(TOKENS).map_err(|bad| Fault(bad.to_string()))?;
    let Some(directory) = rows::dentry(tx.view(), InodeId::ROOT, &name)? else { return Ok(()) };
    let mut next = Some(0);
    while let Some(after) = next {
        let page = rows::list_dir(tx.view(), directory.inode, after, PAGE)?;
        next = page.last().map(|(cookie, _)| *cookie);
        for (_, entry) in page.into_iter().filter(|(_, entry)| entry.kind == FileKind::File) {
            let row = tree::existing(tx.view(), entry.inode)?;
            tx.put(InodeRow::key(entry.inode), &InodeRow { mtime: Timestamp::default(), ..row })?;
        }
    }
    Ok(())
}
