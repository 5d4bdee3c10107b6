//! Changes the rate limit of a key or a user.

use dfs_proto::ErrorKind;
use dfs_proto::msg::rates::{BYTES_PER_S_MIN, LIMITS_MAX, LimitChange, Resource};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::rates::{LimitsRow, rate_limits};

pub(crate) fn apply(tx: &mut Tx<'_>, change: &LimitChange) -> Result<(), Failure> {
    let mut limits = rate_limits(tx.view())?;
    let rates = limits.0.entry(change.consumer).or_default();
    for (&resource, &per_s) in &change.per_s {
        match (resource, per_s) {
            (Resource::Operations, Some(0)) | (Resource::Bytes, Some(..BYTES_PER_S_MIN)) => {
                return Err(refuse(ErrorKind::InvalidArgument, "a limit must allow 1 operation and 64 KiB per second"));
            }
            (_, Some(per_s)) => rates.insert(resource, per_s),
            (_, None) => rates.remove(&resource),
        };
    }
    limits.0.retain(|_, rates| !rates.is_empty());
    if limits.0.len() > LIMITS_MAX {
        return Err(refuse(
            ErrorKind::InvalidArgument,
            format!("at most {LIMITS_MAX} keys and users can have a limit"),
        ));
    }
    Ok(tx.put(LimitsRow::key(), &LimitsRow(limits))?)
}
