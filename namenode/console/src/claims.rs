//! Names the Kubernetes claim behind a path or a mount. Claims need a login.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde_json::Value;

/// The directory in the root that has the CSI driver's volumes.
pub const VOLUMES_DIRECTORY: &str = "csi-volumes";
/// The longest namespace, a slash and the longest name.
const CLAIM_BYTES_MAX: usize = 63 + 1 + 253;

/// `NAMESPACE/NAME` by volume ID, and by the ID's SHA-256 hash, after which the kubelet names the staging directory.
#[derive(Default)]
pub struct Claims(BTreeMap<String, String>);

impl Claims {
    pub fn insert(&mut self, volume: String, claim: &[u8]) {
        let claim = String::from_utf8_lossy(&claim[..claim.len().min(CLAIM_BYTES_MAX)]).into_owned();
        let hash: Vec<_> =
            digest(&SHA256, volume.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        self.0.extend([(hash.concat(), claim.clone()), (volume, claim)]);
    }

    fn of_path(&self, path: &str) -> Option<&String> {
        let below = path.strip_prefix('/')?.strip_prefix(VOLUMES_DIRECTORY)?.strip_prefix('/')?;
        self.0.get(below.split('/').next()?)
    }

    fn of_mount(&self, description: &str) -> Option<&String> {
        self.0.get(description.split_once("/globalmount on ")?.0.rsplit('/').next()?)
    }

    /// Adds `claim` to each row in the page's lists whose `path` is in a volume, or whose `description` is of its mount.
    pub(crate) fn annotate(&self, page: &mut Value) {
        let fields = page.as_object_mut().into_iter().flat_map(|page| page.values_mut());
        for row in fields.filter_map(Value::as_array_mut).flatten() {
            let of_path = row["path"].as_str().and_then(|path| self.of_path(path));
            if let Some(claim) = of_path.or_else(|| self.of_mount(row["description"].as_str()?)) {
                row["claim"] = claim.as_str().into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_paths_and_mounts_of_a_volume_get_its_claim() {
        let mut claims = Claims::default();
        claims.insert("abc".into(), b"shop/db");
        let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let mut page = json!({"total": 7, "rows": [
            {"path": "/csi-volumes/abc"}, {"path": "/csi-volumes/abc/data/table"},
            {"description": format!("mount /kubelet/{hash}/globalmount on worker, process 7")},
            {"path": "/csi-volumes/abcd"}, {"path": "/home/csi-volumes/abc"}, {"path": null}, "text",
        ]});
        claims.annotate(&mut page);
        assert_eq!(Vec::from_iter((0..7).filter(|at| page["rows"][at]["claim"] == "shop/db")), [0, 1, 2]);
    }
}
