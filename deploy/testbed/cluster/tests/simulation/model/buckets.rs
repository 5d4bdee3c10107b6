//! S3 requests to versioned buckets. Each directory with a policy and a quota gets a bucket beside its files.

use anyhow::{Context, Result, ensure};
use dfs_client::{Error, ErrorKind};
use dfs_cluster::Dice;
use dfs_s3::direct::{Listed, Refusal};
use tracing::info;

use super::ROOT;
use super::checks::objects::{gateway, list};
use super::plan::Feature;
use super::state::{FileId, bucket, file_of_object};
use super::user::{Excuse, GATEWAY, User};
use crate::versions::reference::{Request, explains};
use crate::versions::{clean_up, content, start};

const KEYS: [&str; 2] = ["key", "prefix/key"];

impl User {
    /// Sends one or two requests for one key.
    pub async fn change_object(&mut self, directory: usize, len: u64, dice: &mut Dice) -> Result<()> {
        let was_enabled = self.state.tree.buckets.get(&directory).map(|bucket| bucket.is_enabled);
        let is_enabled = !dice.one_in(5);
        if was_enabled != Some(is_enabled) {
            self.set_versioning(directory, is_enabled).await?;
        }
        let key = *dice.pick(&KEYS);
        for size in len..=len + dice.between(0, 1) {
            let ids: Vec<_> = self.versions(directory, key).iter().filter_map(|version| version.id.clone()).collect();
            let request = match dice.between(0, 5) {
                0 if !ids.is_empty() => Request::DeleteVersion(dice.pick(&ids).clone()),
                1 if !ids.is_empty() => Request::DeleteVersion(ids[0].clone()),
                2 if !ids.is_empty() => Request::Delete,
                _ => Request::Put(size),
            };
            self.request(directory, key, request).await?;
        }
        Ok(())
    }

    /// Deletes the versions that the layout knows as these files.
    pub async fn delete_versions(&mut self, directory: usize, files: &[FileId]) -> Result<()> {
        for key in KEYS {
            let selected = self.versions(directory, key).iter().filter(|it| files.contains(&file_of_object(it.size)));
            let ids: Vec<_> = selected.filter_map(|version| version.id.clone()).collect();
            for id in ids {
                self.request(directory, key, Request::DeleteVersion(id)).await?;
            }
        }
        Ok(())
    }

    /// Checks that the directory's exhausted quota refuses a further version, and that the refusal changes nothing.
    pub async fn probe_bucket_quota(&mut self, directory: usize, size: u64) -> Result<()> {
        let Some(bucket) = self.state.tree.buckets.get(&directory).filter(|bucket| bucket.is_enabled) else {
            return Ok(());
        };
        let gateway = gateway(&self.clients[GATEWAY], "", directory);
        let answer = gateway.put(KEYS[0], content(size)).await;
        info!("  an upload beyond the quota returned {answer:?}");
        let is_refused = answer.as_ref().is_err_and(|refusal| refusal.code == "QuotaExceeded");
        ensure!(is_refused, "check `quota`: an upload beyond the limit returned {answer:?}");
        let found = list(&gateway, "").await?;
        ensure!(found.iter().eq(bucket.versions()), "check `versions`: a refused upload left {found:?}");
        Ok(())
    }

    fn versions(&self, directory: usize, key: &str) -> &[Listed] {
        self.state.tree.buckets.get(&directory).and_then(|bucket| bucket.keys.get(key)).map_or(&[], Vec::as_slice)
    }

    async fn set_versioning(&mut self, directory: usize, is_enabled: bool) -> Result<()> {
        info!("  {} has versioning: {is_enabled}", bucket(directory));
        self.retry(async || {
            self.admin.mkdir_all(&ROOT, bucket(directory), 0o755).await?;
            Ok(gateway(&self.admin, "", directory).set_versioning(is_enabled).await?)
        })
        .await?;
        self.state.tree.buckets.entry(directory).or_default().is_enabled = is_enabled;
        Ok(())
    }

    /// The model adopts the key's listing afterwards, if the request explains it.
    async fn request(&mut self, directory: usize, key: &'static str, request: Request) -> Result<()> {
        info!("  {request:?} of {}/{key}", bucket(directory));
        let [sender, observer] = [&self.clients[GATEWAY], &self.admin].map(|dfs| gateway(dfs, "", directory));
        let id = match start(&sender, key, request.clone()).await {
            Ok(id) => Some(id),
            Err(error) => self.tolerate(client_error(&error.downcast()?)).map(|()| None)?,
        };
        if self.excuse != Excuse::None {
            // This waits for the key's lock, after which an unanswered request can no longer take effect.
            self.retry(async || start(&observer, key, clean_up()).await).await?;
        }
        let after = self.retry(async || list(&observer, key).await).await?;
        self.exercised.extend(id.is_some().then_some(Feature::Versioning));
        let bucket = self.state.tree.buckets.get_mut(&directory).context("the model has no such bucket")?;
        let (before, outcomes) = (bucket.keys.entry(key).or_default(), [(request, id)]);
        ensure!(
            explains(before, &outcomes, bucket.is_enabled, &after),
            "check `versions`: {outcomes:?} led from {before:?} to {after:?}"
        );
        *before = after;
        Ok(())
    }
}

/// Keeps the distinctions that `User::tolerate` makes.
fn client_error(refusal: &Refusal) -> Error {
    let kind = match refusal.code.as_str() {
        "InsufficientStorage" => ErrorKind::NoSpace,
        code if code.starts_with("NoSuch") => ErrorKind::NotFound,
        _ => ErrorKind::Unavailable,
    };
    Error::new(kind, refusal.to_string())
}
