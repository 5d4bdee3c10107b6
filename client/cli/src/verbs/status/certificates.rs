//! The warning for keys that were renewed, but whose holders could not save the new certificate.

use dfs_client::Dfs;
use dfs_proto::msg::keys::Expiring;

use super::health::{Reason, Word};
use crate::cluster_status::DEADLINE;
use crate::{text, units};

#[derive(Default)]
pub struct Certificates {
    /// Those for which `dfs cluster renew` is the remedy, earliest first.
    pub expiring: Vec<Expiring>,
    /// The others, with the names of their keys.
    unsaved: Vec<(Expiring, String)>,
}

impl Certificates {
    pub async fn ask(dfs: &Dfs) -> Certificates {
        let (reported, mut found) = (dfs.expiring_certificates().await, Certificates::default());
        if reported.is_empty() {
            return found;
        }
        // A restricted key may not list keys, and there may be no leader.
        let keys = tokio::time::timeout(DEADLINE, dfs.keys()).await.ok().and_then(Result::ok).unwrap_or_default();
        for report in reported {
            match keys.iter().find(|key| key.id == report.id && key.expires > Some(report.expires)) {
                Some(key) => found.unsaved.push((report, key.name.clone())),
                None => found.expiring.push(report),
            }
        }
        found
    }

    pub fn unsaved_warning(&self) -> Option<Reason> {
        let (first, name) = self.unsaved.first()?;
        let others = match self.unsaved.len() - 1 {
            0 => String::new(),
            more => format!("; the same goes for {}", text::plural(more, "other key")),
        };
        Some(Reason {
            word: Word::Warn,
            text: format!(
                "the holder of key {name} has not saved its renewed certificate, and the old one ends {}{others}",
                units::local_time(first.expires)
            ),
            command: format!("make the directory of key {name} writable for its holder"),
            if_lost: None,
        })
    }
}
