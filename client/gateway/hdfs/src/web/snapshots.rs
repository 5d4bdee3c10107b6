//! The operations of WebHDFS for snapshots.

use serde_json::{Value, json};

use super::json as objects;
use super::operations::{Call, Reply, done, object};
use crate::fs::snapshots::allowed::SNAPSHOT_QUOTA;
use crate::fs::snapshots::report::{Entry, Kind, Listed};
use crate::fs::snapshots::snapshot_path;

const NAME: &str = "snapshotname";
const OLD_NAME: &str = "oldsnapshotname";

impl Call<'_> {
    pub(super) async fn allow_snapshots(&self, is_allowed: bool) -> Reply {
        self.fs.allow_snapshots(self.caller, self.path, is_allowed).await.map(done)
    }

    pub(super) async fn create_snapshot(&self) -> Reply {
        let name = self.request.text(NAME).unwrap_or_default();
        object(json!({"Path": self.fs.create_snapshot(self.caller, self.path, name).await?}))
    }

    pub(super) async fn delete_snapshot(&self) -> Reply {
        self.fs.change_snapshot(self.caller, self.path, self.request.required(NAME)?, None).await.map(done)
    }

    pub(super) async fn rename_snapshot(&self) -> Reply {
        let (old, new) = (self.request.required(OLD_NAME)?, self.request.required(NAME)?);
        self.fs.change_snapshot(self.caller, self.path, old, Some(new)).await.map(done)
    }

    pub(super) async fn snapshottable_directories(&self) -> Reply {
        let mut list = Vec::new();
        for dir in self.fs.snapshottable_directories(self.caller).await? {
            list.push(json!({
                "dirStatus": objects::status(&dir.status),
                "parentFullPath": dir.parent,
                "snapshotNumber": dir.snapshots,
                "snapshotQuota": SNAPSHOT_QUOTA,
            }));
        }
        object(json!({"SnapshottableDirectoryList": list}))
    }

    pub(super) async fn snapshot_listing(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let mut list = Vec::new();
        for (id, status) in fs.snapshot_listing(caller, path).await? {
            list.push(json!({
                "dirStatus": objects::status(&status),
                "fullPath": snapshot_path(path, &status.name),
                "snapshotID": id,
                "deletionStatus": "ACTIVE",
            }));
        }
        object(json!({"SnapshotList": list}))
    }

    pub(super) async fn snapshot_diff(&self) -> Reply {
        let Call { fs, caller, path, .. } = *self;
        let [from, to] = self.compared();
        let entries = fs.snapshot_diff(caller, path, from, to).await?.whole()?;
        object(json!({"SnapshotDiffReport": {
            "snapshotRoot": path.to_string(),
            "fromSnapshot": from,
            "toSnapshot": to,
            "diffList": Value::from_iter(entries.into_iter().map(entry)),
        }}))
    }

    pub(super) async fn snapshot_diff_listing(&self) -> Reply {
        let [from, to] = self.compared();
        let start = self.request.number("snapshotdiffindex")?.unwrap_or(-1);
        let page = self.fs.snapshot_diff(self.caller, self.path, from, to).await?.page(start);
        let list = |entries: Vec<Listed>| Value::from_iter(entries.into_iter().map(listed));
        object(json!({"SnapshotDiffReportListing": {
            "modifyList": list(page.modified),
            "createList": list(page.created),
            "deleteList": list(page.deleted),
            "isFromEarlier": page.is_forward,
            "lastPath": "",
            "lastIndex": page.next,
        }}))
    }

    fn compared(&self) -> [&str; 2] {
        [OLD_NAME, NAME].map(|parameter| self.request.text(parameter).unwrap_or_default())
    }
}

fn entry(entry: Entry) -> Value {
    let kind = match entry.kind {
        Kind::Modify => "MODIFY",
        Kind::Create => "CREATE",
        Kind::Delete => "DELETE",
        Kind::Rename => "RENAME",
    };
    with_paths(json!({"type": kind}), entry)
}

fn listed(Listed { entry, id, directory_id, is_reference }: Listed) -> Value {
    with_paths(json!({"dirId": directory_id, "fileId": id, "isReference": is_reference}), entry)
}

fn with_paths(mut object: Value, entry: Entry) -> Value {
    object["sourcePath"] = entry.path.into();
    if let Some(target) = entry.target {
        object["targetPath"] = target.into();
    }
    object
}
