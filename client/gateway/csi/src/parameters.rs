//! The size of a claim, and the parameters of a StorageClass.

use std::collections::BTreeMap;

use dfs_client::admin::{Coding, Policy, Storage};
use dfs_client::proto::class::Class;
use dfs_client::proto::erasure::Scheme;
use dfs_client::proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_rpc::quantity;
use tonic::Status;

use crate::messages::CapacityRange;
use crate::status::Result;

const KEYS: [&str; 9] =
    ["replication", "ec", "ecAfter", "class", "thenClass", "classAfter", "maxFiles", "trash", "metadataGroup"];

/// Each first key has no meaning without the second.
const NEEDS: [(&str, &str); 3] = [("ecAfter", "ec"), ("thenClass", "classAfter"), ("classAfter", "thenClass")];

/// The provisioner adds keys with this prefix.
pub const RESERVED: &str = "csi.storage.k8s.io/";

/// As in `dfs policy set`.
const ENCODE_AFTER_S: u64 = 86_400;

/// The two directories of an empty volume count against its quota.
const OWN_FILES: u64 = 2;

type Map = BTreeMap<String, String>;
type Parsed<T> = std::result::Result<T, String>;

#[derive(PartialEq, Eq, Default, Debug)]
pub struct Parameters {
    pub policy: Policy,
    pub quota_files: Option<u64>,
    pub skips_trash: bool,
    /// In any group but group 0, the volume is a junction.
    pub group: GroupId,
}

impl Parameters {
    pub fn parse(map: &Map) -> Parsed<Parameters> {
        if let Some(key) = map.keys().find(|key| !KEYS.contains(&key.as_str()) && !key.starts_with(RESERVED)) {
            return Err(format!("unknown parameter {key:?}; the parameters are {}", KEYS.join(", ")));
        }
        if let Some((key, other)) =
            NEEDS.iter().find(|(key, other)| map.contains_key(*key) && !map.contains_key(*other))
        {
            return Err(format!("the parameter {key} needs {other}"));
        }
        let replication = value(map, "replication", count)?.map(|copies| u8::try_from(copies).unwrap_or(u8::MAX));
        let after_s = value(map, "ecAfter", seconds)?.unwrap_or(ENCODE_AFTER_S);
        let erasure = value(map, "ec", str::parse::<Scheme>)?.map(|scheme| Coding::Erasure { scheme, after_s });
        let class = value(map, "class", str::parse::<Class>)?;
        let then = value(map, "thenClass", str::parse::<Class>)?.zip(value(map, "classAfter", seconds)?);
        let storage = (class.is_some() || then.is_some())
            .then(|| Storage { class: class.filter(|class| class.as_str() != "any"), then });
        let policy = Policy { replication, coding: erasure.or(replication.map(|_| Coding::Replicated)), storage };
        policy.validate()?;
        let quota_files = value(map, "maxFiles", count)?.map(|max| max.saturating_add(OWN_FILES));
        let group = value(map, "metadataGroup", group)?.unwrap_or_default();
        Ok(Parameters { policy, quota_files, group, skips_trash: value(map, "trash", boolean)? == Some(false) })
    }
}

/// `NAMESPACE/NAME`, if the provisioner runs with `--extra-create-metadata`.
pub fn claim(map: &Map) -> Option<String> {
    let field = |name: &str| map.get(&format!("{RESERVED}pvc/{name}"));
    Some(format!("{}/{}", field("namespace")?, field("name")?))
}

fn group(text: &str) -> Parsed<GroupId> {
    text.parse().ok().and_then(GroupId::new).ok_or_else(|| format!("expected a number from 0 to {}", GROUPS_MAX - 1))
}

fn value<T>(map: &Map, key: &str, parse: fn(&str) -> Parsed<T>) -> Parsed<Option<T>> {
    let parse = |text: &String| parse(text.trim()).map_err(|cause| format!("the parameter {key} is {text:?}: {cause}"));
    map.get(key).map(parse).transpose()
}

fn count(text: &str) -> Parsed<u64> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| "write a whole number above 0, in digits".to_owned())
}

fn boolean(text: &str) -> Parsed<bool> {
    text.parse().map_err(|_| "write true or false".to_owned())
}

fn seconds(text: &str) -> Parsed<u64> {
    if quantity::reads_m_as_months(text) {
        return Err(quantity::CAPITAL_M.to_owned());
    }
    text.parse().or_else(|_| quantity::parse_duration(text).map(|time| time.as_secs()))
}

/// The sizes that a caller accepts. A size of `None` is a volume without a limit.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    min_bytes: Option<u64>,
    max_bytes: Option<u64>,
}

impl Sizes {
    pub fn of(range: &CapacityRange) -> Result<Sizes> {
        let CapacityRange { required_bytes: min, limit_bytes: max } = *range;
        if min < 0 || (max != 0 && max < min) {
            return Err(Status::invalid_argument(format!("{min} to {max} bytes is not a valid capacity range")));
        }
        let bound = |bytes: i64| (bytes > 0).then_some(bytes.unsigned_abs());
        Ok(Sizes { min_bytes: bound(min), max_bytes: bound(max) })
    }

    pub fn of_new_volume(self) -> Option<u64> {
        self.min_bytes.or(self.max_bytes)
    }

    /// The size of a volume whose source has `source_bytes`.
    pub fn of_copy(self, source_bytes: Option<u64>) -> Result<Option<u64>> {
        match (self.of_new_volume(), source_bytes) {
            (Some(size), Some(source)) if size < source => {
                Err(Status::out_of_range(format!("the volume needs at least the {source} bytes of its source")))
            }
            (size, source) => Ok(size.or(source)),
        }
    }

    pub fn accepts(self, size: Option<u64>) -> bool {
        (self.min_bytes.unwrap_or(0)..=self.max_bytes.unwrap_or(u64::MAX)).contains(&size.unwrap_or(u64::MAX))
    }

    /// The size after an expansion, which never shrinks a volume.
    pub fn expand(self, size: Option<u64>) -> Result<Option<u64>> {
        let size = size.map(|bytes| bytes.max(self.min_bytes.unwrap_or(0)));
        self.accepts(size).then_some(size).ok_or_else(|| Status::out_of_range("the volume is larger than the limit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Parsed<Parameters> {
        let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
        Parameters::parse(&pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn parameters_become_a_policy_and_a_limit_on_files() {
        assert_eq!(parse("csi.storage.k8s.io/pvc/name=a"), Ok(Parameters::default()));
        let policy = Policy {
            replication: Some(2),
            coding: Some(Coding::Erasure { scheme: Scheme { data: 6, parity: 3 }, after_s: 7200 }),
            storage: Some(Storage { class: "ssd".parse().ok(), then: Some(("hdd".parse().unwrap(), 60)) }),
        };
        let all = "replication= 2;ec=6+3;ecAfter=2 hours;class=SSD;thenClass=hdd;classAfter=60;maxFiles=10";
        assert_eq!(parse(all), Ok(Parameters { policy, quota_files: Some(12), ..Parameters::default() }));
        assert_eq!(parse("replication=2").unwrap().policy.coding, Some(Coding::Replicated));
    }

    #[test]
    fn an_error_names_the_parameter() {
        for text in
            ["replicas=2", "replication=258", "ec=6", "ecAfter=1d", "ecAfter=5M;ec=2+1", "thenClass=a", "maxFiles=0"]
        {
            let error = parse(text).unwrap_err();
            assert!(error.contains(text.split('=').next().unwrap()), "{text}: {error}");
        }
    }

    #[test]
    fn a_volume_grows_and_never_shrinks() {
        let sizes = |required_bytes, limit_bytes| Sizes::of(&CapacityRange { required_bytes, limit_bytes });
        assert!(sizes(-1, 0).is_err() && sizes(0, -1).is_err() && sizes(2, 1).is_err());
        let new = |min, max| sizes(min, max).unwrap().of_new_volume();
        assert_eq!([new(0, 0), new(0, 9), new(5, 9)], [None, Some(9), Some(5)]);
        let expand = |size| sizes(5, 0).unwrap().expand(size).unwrap();
        assert_eq!([expand(Some(3)), expand(Some(7)), expand(None)], [Some(5), Some(7), None]);
        assert!(sizes(5, 6).unwrap().expand(Some(7)).is_err());
    }
}
