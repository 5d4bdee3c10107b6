//! The erasure coding part of `dfs status`.

use dfs_cli::text::plural;
use dfs_cli::units::{count, human};
use dfs_proto::msg::stripes::{StripeCounts, StripeStatus};
use serde_json::{Value, json};

pub fn object(status: &StripeStatus) -> Value {
    let mut object = json!(status.counts);
    object["degraded_chunks"] = status.degraded_chunks.into();
    object["blocked"] = json!(status.blocked);
    object
}

/// `None` if the cluster uses no erasure coding.
pub fn sentence(status: &StripeStatus) -> Option<String> {
    let counts = status.counts;
    let mut parts = vec![plural(counts.coded + counts.dissolving, "stripe")];
    if let live @ 1.. = counts.data_bytes - counts.dead_bytes {
        let ratio = (counts.data_bytes + counts.parity_bytes) as f64 / live as f64;
        parts[0] += &format!(" with {} at {ratio:.2}x", human(live));
    }
    parts.extend(
        (status.degraded_chunks > 0).then(|| format!("{} to rebuild", plural(status.degraded_chunks, "chunk"))),
    );
    for (number, what) in [(counts.encoding, "encoding"), (counts.dissolving + counts.outdated, "to dissolve")] {
        parts.extend((number > 0).then(|| format!("{} {what}", count(number))));
    }
    parts.extend((counts.due_chunks > 0).then(|| format!("{} due", human(counts.due_bytes))));
    (counts != StripeCounts::default()).then(|| parts.join(", "))
}
