//! Golden bytes of the wire messages. bincode is positional, so a variant or field that moves breaks older peers
//! without any compiler error.
//!
//! `golden/messages.txt` holds one sample of every variant. After adding a variant, regenerate it with
//! `DFS_UPDATE_GOLDEN=1 cargo test --workspace --test golden`. The diff may only add lines. A changed line
//! means that the encoding changed, unless a field or variant was only renamed.

#[path = "golden/sample.rs"]
mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use dfs_proto::msg::{admin, backup, console, data, diagnose, gateway, group, history, keys, meta, node, upgrade};
use dfs_proto::release::{self, PREVIOUS_ENUMS};
use dfs_proto::{
    Access, Attr, ErrorKind, FileKind, InodeId, SetTime, Timestamp, WireError, XattrKinds, XattrMode, codec, internal,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use sample::{Enums, sample};

struct Sample {
    bytes: Vec<u8>,
    /// Decodes bytes as the sample's type and encodes the result.
    round_trip: fn(&[u8]) -> Result<Vec<u8>, codec::CodecError>,
}

#[derive(Default)]
struct Samples {
    by_name: BTreeMap<String, Sample>,
    sampled_enums: BTreeSet<&'static str>,
    /// Includes the enums that are nested in the samples.
    enums: Enums,
    /// The enums that occur in variants of the previous release.
    previous_enums: BTreeSet<&'static str>,
    /// The samples that the previous release cannot decode, according to `release::new_variant`.
    gated: BTreeSet<String>,
}

/// The name of a type without its module and parameters, as serde has it.
fn short_name<T>() -> &'static str {
    std::any::type_name::<T>().split('<').next().unwrap().rsplit("::").next().unwrap()
}

impl Samples {
    fn add<T: Serialize + DeserializeOwned>(&mut self, name: String, value: &T) {
        let round_trip = |bytes: &[u8]| codec::encode(&codec::decode::<T>(bytes)?);
        let earlier = self.by_name.insert(name, Sample { bytes: codec::encode(value).unwrap(), round_trip });
        assert!(earlier.is_none(), "two types are called {}", short_name::<T>());
    }

    fn add_struct<T: Serialize + DeserializeOwned>(&mut self) {
        let value: T = sample(0, &self.enums).unwrap();
        self.add(short_name::<T>().to_owned(), &value);
    }

    fn add_enum<T: Serialize + DeserializeOwned>(&mut self) {
        let name = short_name::<T>();
        // The first sample reveals the variants.
        sample::<T>(0, &self.enums).unwrap();
        let variants = self.enums.borrow()[name];
        for (index, variant) in (0..).zip(variants) {
            let inside = Enums::default();
            let value: T = sample(index, &inside).unwrap();
            if release::previous_variants(name).is_some_and(|variants| index < variants) {
                self.previous_enums.extend(inside.borrow().keys());
            }
            if release::new_variant(&value).is_some() {
                self.gated.insert(format!("{name}::{variant}"));
            }
            self.enums.borrow_mut().extend(inside.take());
            self.add(format!("{name}::{variant}"), &value);
        }
        self.sampled_enums.insert(name);
    }

    /// A private enum cannot be listed in `samples`. It is found inside other samples, and only its tags are recorded.
    fn add_tags_of_unlisted_enums(&mut self) {
        for (name, variants) in self.enums.take() {
            if !self.sampled_enums.contains(name) {
                (0u32..).zip(variants).for_each(|(tag, variant)| self.add(format!("{name}::{variant}"), &tag));
            }
        }
    }
}

fn samples() -> Samples {
    let mut all = Samples::default();
    macro_rules! add {
        ($method:ident: $($type:ty),*) => { $(all.$method::<$type>();)* };
    }
    add!(add_enum: meta::MetaRequest, meta::MetaReply, meta::Op, meta::OpReply, meta::Query, meta::Answer);
    add!(add_enum: meta::NewNode, meta::RenameMode, meta::LockSpace, meta::LockMode);
    add!(add_enum: internal::compression::CompressionRequest, internal::compression::CompressionReply);
    add!(add_enum: internal::migration::MigrationRequest, internal::migration::MigrationReply);
    add!(add_enum: internal::clients::PendingChanges);
    add!(add_enum: gateway::Condition, gateway::LeaseChange);
    add!(add_enum: internal::rates::RateRequest, internal::rates::RateReply, internal::rates::Consumer);
    add!(add_enum: internal::QuotaRequest, internal::QuotaReply);
    add!(add_enum: internal::owners::OwnerRequest, internal::owners::OwnerReply, internal::owners::OwnerChange);
    add!(add_enum: internal::owners::Owner, internal::owners::Subject);
    add!(add_enum: internal::protection::FileChange, internal::junctions::TargetState);
    add!(add_enum: internal::Added, internal::AddedRequest, internal::AddedReply, internal::Qualifier);
    add!(add_enum: internal::tokens::FromMount, internal::tokens::ToMount, internal::tokens::TokenMode);
    add!(add_struct: meta::Revocation, meta::RevocationDone);
    add!(add_struct: internal::watches::Invalidation, internal::watches::PartialReply);
    add!(add_enum: node::NodeRequest, node::NodeReply, node::Order, node::Outcome);
    add!(add_enum: admin::AdminRequest, admin::AdminReply, admin::Duty, admin::DutyChange);
    add!(add_enum: admin::Liveness, admin::ProblemKind);
    add!(add_enum: dfs_proto::msg::placement::PlacementRequest, dfs_proto::msg::placement::PlacementReply);
    add!(add_enum: dfs_proto::msg::stripes::StripeState, dfs_proto::repair_limit::RepairLimit);
    add!(add_enum: dfs_proto::msg::write_behind::SpaceReply);
    add!(add_enum: history::HistoryRequest, history::HistoryReply, history::SnapshotChange, history::ChangeAction);
    add!(add_enum: backup::BackupRequest, backup::BackupReply);
    add!(add_enum: console::ConsoleRequest, console::ConsoleReply);
    add!(add_enum: upgrade::UpgradeRequest, upgrade::ProcessKind, release::Release);
    add!(add_enum: keys::KeyRequest, keys::KeyReply, keys::Users);
    add!(add_enum: diagnose::DiagnoseRequest, diagnose::DiagnoseReply);
    add!(add_enum: group::GroupRequest, group::GroupReply, group::MemberRole);
    add!(add_enum: internal::groups::GroupsRequest, internal::groups::GroupsReply, internal::groups::SharedItem);
    add!(add_enum: data::DataRequest, data::AppendEvent, data::Manage, data::ManageReply);
    add!(add_enum: data::ReplicaState, data::LocalUse, internal::AddedDataRequest);
    add!(add_struct: data::ReadReply, data::LocalDoor, data::LocalHello, data::LocalOpen, data::LocalChunk);
    add!(add_enum: Result<meta::MetaReply, WireError>, ErrorKind, FileKind, SetTime, XattrMode, Access, SocketAddr);
    all.add("Attr".to_owned(), &attr());
    all.add_tags_of_unlisted_enums();
    all
}

/// `Attr` is serialized as tuples, so the sampler sees no field names and would not notice two fields changing places.
fn attr() -> Attr {
    let time = |secs| Timestamp { secs, nanos: 999 };
    Attr {
        inode: InodeId(2),
        kind: FileKind::CharDevice,
        mode: 0o4640,
        nlink: 3,
        uid: 4,
        gid: 5,
        rdev: 6,
        size_bytes: 7,
        mapped_bytes: 8,
        atime: time(9),
        mtime: time(10),
        ctime: time(11),
        crtime: time(12),
        version: 13,
        replication: 14,
        xattrs: XattrKinds::ACCESS_ACL.with(XattrKinds::OTHER),
    }
}

fn golden_file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/messages.txt")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// The committed hex by the name of its sample. The file is rewritten first if `DFS_UPDATE_GOLDEN` is set.
static GOLDEN: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    if std::env::var_os("DFS_UPDATE_GOLDEN").is_some() {
        let lines: Vec<String> =
            samples().by_name.iter().map(|(name, sample)| format!("{name} {}\n", hex(&sample.bytes))).collect();
        std::fs::write(golden_file(), lines.concat()).unwrap();
    }
    let text = std::fs::read_to_string(golden_file()).unwrap();
    let lines = text.lines().map(|line| line.split_once(' ').expect("a line has a name and its hex"));
    lines.map(|(name, hex)| (name.to_owned(), hex.to_owned())).collect()
});

#[test]
fn samples_encode_to_the_golden_bytes() {
    let samples = samples().by_name;
    for (name, golden) in GOLDEN.iter() {
        let sample = samples.get(name).unwrap_or_else(|| panic!("{name} was removed or renamed"));
        assert_eq!(hex(&sample.bytes), *golden, "the encoding of {name} changed");
    }
}

#[test]
fn golden_bytes_decode_without_loss() {
    for (name, sample) in samples().by_name {
        let Some(golden) = GOLDEN.get(&name) else { continue };
        let again = (sample.round_trip)(&unhex(golden)).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(hex(&again), *golden, "{name}");
    }
    assert_eq!(codec::decode::<Attr>(&unhex(&GOLDEN["Attr"])).unwrap(), attr());
}

#[test]
fn the_table_of_the_previous_release_matches_the_messages() {
    let samples = samples();
    let is_foreign = |name: &str| ["IpAddr", "Result", "SocketAddr"].contains(&name);
    for name in &samples.previous_enums {
        assert!(is_foreign(name) || release::previous_variants(name).is_some(), "{name} is not in PREVIOUS_ENUMS");
    }
    // These belong to the namenode's crates.
    let elsewhere = ["Action", "Body", "Decision", "Next", "RaftReply", "RaftRequest", "TargetChange"];
    let is_elsewhere = |name: &str| name.ends_with("Command") || elsewhere.contains(&name);
    for (name, variants, last) in PREVIOUS_ENUMS.iter().filter(|(name, ..)| !is_elsewhere(name)) {
        let tag = |sample: &Sample| u32::from_le_bytes(*sample.bytes.first_chunk().unwrap());
        if *variants > 0 {
            assert_eq!(tag(&samples.by_name[&format!("{name}::{last}")]), variants - 1, "{name}::{last} has moved");
        }
        let prefix = format!("{name}::");
        let sampled =
            |(full, _): &(&String, &Sample)| samples.sampled_enums.contains(name) && full.starts_with(&prefix);
        for (full, sample) in samples.by_name.iter().filter(sampled) {
            assert_eq!(samples.gated.contains(full), tag(sample) >= *variants, "{full}");
        }
    }
}

#[test]
fn every_variant_has_golden_bytes() {
    let missing: Vec<String> = samples().by_name.into_keys().filter(|name| !GOLDEN.contains_key(name)).collect();
    assert!(missing.is_empty(), "run this test with DFS_UPDATE_GOLDEN=1 to add {missing:?}");
}
