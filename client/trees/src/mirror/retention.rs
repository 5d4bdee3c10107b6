//! How many copies a mirror keeps. See MIRROR.md, section 3.4.

use dfs_client::Result;
use dfs_client::files::reserved::MIRROR_KEEP;
use dfs_proto::{ErrorKind, XattrMode, XattrName, XattrValue};

use super::records::{Records, Role};
use super::{Mirror, ROOT, Site};

/// The count of a new mirror.
const KEEP_DEFAULT: u8 = 2;
/// The highest count. It leaves a restricted key some of its 256 snapshots.
pub const KEEP_MAX: u8 = 200;

impl Mirror<'_> {
    /// Returns the count of this command. It stores only the count that the mirror already has, because the pass may yet
    /// be refused.
    pub(super) async fn settle_keep(&self, source: &Records, target: &Records) -> Result<usize> {
        let stored = self.target.stored_keep().await?;
        let mut known = known_keep(stored, target);
        let reverses = source.role() == Role::Promoted && target.role() != Role::Target;
        if source.promotion(self.link()).is_some() && (reverses || stored.is_none()) {
            known = self.source.stored_keep().await?.or(known_keep(None, source).and(known));
        }
        self.target.store_keep(known).await?;
        Ok(self.keep.or(known).unwrap_or(KEEP_MAX).into())
    }
}

/// `None` if an operator must have asked for more than the default, but the directory does not say for how many.
pub(crate) fn known_keep(stored: Option<u8>, records: &Records) -> Option<u8> {
    let default = (records.copies().len() <= KEEP_DEFAULT.into()).then_some(KEEP_DEFAULT);
    stored.filter(|_| records.role() != Role::Unused).or(default)
}

/// Whether the leader has refused the request because of the key's restrictions.
pub(crate) fn is_out_of_reach(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NotPermitted | ErrorKind::AccessDenied | ErrorKind::Forbidden)
}

impl Site {
    pub(super) async fn stored_keep(&self) -> Result<Option<u8>> {
        match self.dfs.get_xattr(&ROOT, self.directory, &XattrName::new(MIRROR_KEEP)?).await {
            Err(error) if error.kind == ErrorKind::NoAttribute || is_out_of_reach(error.kind) => Ok(None),
            value => Ok(String::from_utf8_lossy(value?.as_bytes()).parse().ok().filter(|keep| *keep > 0)),
        }
    }

    /// `None` changes nothing.
    pub(super) async fn store_keep(&self, keep: Option<u8>) -> Result<()> {
        let Some(keep) = keep else { return Ok(()) };
        if self.stored_keep().await? == Some(keep) {
            return Ok(());
        }
        // All counts have one length, so a new one fits wherever the old one did.
        let (name, value) = (XattrName::new(MIRROR_KEEP)?, XattrValue::new(format!("{keep:03}"))?);
        match self.dfs.set_xattr(&ROOT, self.directory, &name, value, XattrMode::Set).await {
            Err(error)
                if is_out_of_reach(error.kind) || matches!(error.kind, ErrorKind::TooBig | ErrorKind::NoSpace) =>
            {
                tracing::warn!(%error, "cannot store the number of copies to keep");
                Ok(())
            }
            set => set.map(drop),
        }
    }
}
