//! The JSON objects of WebHDFS.

use dfs_client::{Attr, FileKind, Summary};
use serde_json::{Value, json};

use crate::fs::{Host, Limits, Span, Status};

pub fn status(status: &Status) -> Value {
    let mut object = json!({
        "pathSuffix": status.name,
        "type": match status.attr.kind {
            FileKind::Directory => "DIRECTORY",
            FileKind::Symlink => "SYMLINK",
            _ => "FILE",
        },
        "length": status.len,
        "owner": status.owner,
        "group": status.group,
        "permission": format!("{:o}", status.permission),
        "accessTime": status.atime_ms,
        "modificationTime": status.mtime_ms,
        "blockSize": status.block_bytes,
        "replication": status.replication,
        "fileId": status.attr.inode.0,
        "storagePolicy": 0,
    });
    if status.has_acl {
        object["aclBit"] = true.into();
    }
    if status.is_snapshottable {
        object["snapshotEnabled"] = true.into();
    }
    if let Some(target) = &status.symlink {
        object["symlink"] = target.as_str().into();
    }
    object
}

/// Serves as both the content summary and the quota usage.
pub fn summary(summary: &Summary, limits: Limits) -> Value {
    json!({
        "length": summary.size_bytes,
        "fileCount": summary.files + summary.others,
        "directoryCount": summary.directories,
        "fileAndDirectoryCount": summary.files + summary.others + summary.directories,
        "spaceConsumed": summary.stored_bytes,
        "quota": limits.names,
        "spaceQuota": limits.space_bytes,
        "typeQuota": {},
    })
}

/// The older form of `locations`, which Hadoop uses up to 3.3. Its blocks have no tokens, so they serve only for planning.
pub fn located_blocks(file: &Attr, spans: &[Span]) -> Value {
    let datanode = |host: &Host| {
        json!({
            "ipAddr": host.endpoint.addr.ip().to_string(),
            "hostName": host.endpoint.host,
            "storageID": host.endpoint.addr.to_string(),
            "xferPort": host.endpoint.addr.port(),
            "infoPort": 0,
            "ipcPort": 0,
            "networkLocation": host.rack,
        })
    };
    let block = |span: &Span| {
        json!({
            "block": {"blockPoolId": "dfs", "blockId": span.offset, "numBytes": span.len, "generationStamp": 1},
            "startOffset": span.offset,
            "isCorrupt": false,
            "locations": span.hosts.iter().map(datanode).collect::<Vec<_>>(),
            "cachedLocations": [],
            "storageTypes": vec!["DISK"; span.hosts.len()],
        })
    };
    json!({"LocatedBlocks": {
        "fileLength": file.size_bytes,
        "isUnderConstruction": false,
        "isLastBlockComplete": true,
        "locatedBlocks": spans.iter().map(block).collect::<Vec<_>>(),
    }})
}

pub fn locations(spans: &[Span]) -> Value {
    json!({"BlockLocations": {"BlockLocation": spans.iter().map(location).collect::<Vec<_>>()}})
}

fn location(span: &Span) -> Value {
    let each = |text: fn(&Host) -> String| span.hosts.iter().map(text).collect::<Vec<_>>();
    json!({
        "offset": span.offset,
        "length": span.len,
        "corrupt": false,
        "cachedHosts": [],
        "hosts": each(|host| host.endpoint.host.clone()),
        "names": each(|host| host.endpoint.addr.to_string()),
        "topologyPaths": each(|host| format!("{}/{}", host.rack, host.endpoint.addr)),
        "storageTypes": each(|_| "DISK".to_owned()),
    })
}
