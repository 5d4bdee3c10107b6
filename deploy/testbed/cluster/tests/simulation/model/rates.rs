//! A user has a rate limit from the start, so every election, backup and restore must keep it.

use anyhow::{Result, ensure};
use dfs_client::{Caller, Dfs, InodeId};
use dfs_proto::msg::rates::{Consumer, Resource};
use tokio::time::Instant;

use super::World;
use super::plan::Feature;

const LIMITED: Caller = Caller::new(7007, 7007, Vec::new());
const PER_S: u64 = 10;

pub async fn set_limit(admin: &Dfs) -> Result<()> {
    Ok(crate::rates::set(admin, Consumer::User(LIMITED.uid), Resource::Operations, Some(PER_S)).await?)
}

impl World {
    pub async fn check_rate_limit(&mut self) -> Result<()> {
        if self.features.contains(&Feature::RateLimits) {
            let began = Instant::now();
            for _ in 0..2 * PER_S {
                self.bed.observer.getattr(&LIMITED, InodeId::ROOT).await?;
            }
            // Half of them are the burst, and the client may have a reservation left.
            ensure!(began.elapsed().as_millis() >= 700, "the work of two seconds took {:?}", began.elapsed());
            self.user.exercised.push(Feature::RateLimits);
        }
        Ok(())
    }
}
