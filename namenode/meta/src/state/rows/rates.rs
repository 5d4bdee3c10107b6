//! The rate limits of keys and users. Only metadata group 0 has any.

use dfs_proto::msg::rates::Limits;
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LimitsRow(pub Limits);

row!(LimitsRow in Counters, key() = [b"rate-limits"]);

pub fn rate_limits(view: &dyn View) -> Result<Limits, Fault> {
    Ok(get(view, &LimitsRow::key())?.map(|row| row.0).unwrap_or_default())
}
