//! HDFS calls whose first reply is lost. The client retries on the other gateway, so the outcome is certain.

use anyhow::{Result, ensure};

use super::plan::Feature;
use super::state::{FileId, Trashed, Version, path};
use super::user::{Excuse, GATEWAY, User};

/// A protobuf message whose first field is true.
const TRUE: [u8; 2] = [8, 1];

impl User {
    /// Moves the file to a directory, or deletes it. If the call ran twice, its second answer would be false.
    pub async fn call_hadoop(&mut self, file: FileId, directory: Option<usize>) -> Result<()> {
        let (from, old) = self.current(file);
        let trashed = Trashed::from_now(old.bytes.clone());
        let (method, argument) = match directory {
            Some(directory) => ("rename", message(&[from, path(directory, file)])),
            None => ("delete", message(&[from])),
        };
        let (call, mut attempts) = (self.number as i32, 0);
        let mut attempt = async || {
            attempts += 1;
            let gateway = &self.hdfs_gateways[(call + attempts) as usize % 2];
            anyhow::Ok(gateway.call(call, attempts - 1, method, argument.clone()).await?)
        };
        let first = attempt().await;
        let retried = self.retry(attempt).await?;
        let is_expected = first.as_ref().map_or(self.excuse == Excuse::Outage, |reply| *reply == TRUE);
        ensure!(is_expected && retried == TRUE, "check `retries`: {method} gave {first:?}, and its retry {retried:?}");
        self.client = GATEWAY;
        let after = directory.map(|directory| Version { directory, ..old });
        if self.change(Feature::HadoopRetries, file, after, async |_| Ok(())).await?
            && directory.is_none()
            && self.has_trash
        {
            self.state.trash.insert(file, trashed);
        }
        Ok(())
    }
}

/// Encodes strings as the fields from 1 on, with the total length in front. Each length fits one byte.
fn message(fields: &[String]) -> Vec<u8> {
    let field = |(number, text): (u8, &String)| [&[number << 3 | 2, text.len() as u8], text.as_bytes()].concat();
    let body: Vec<_> = (1..).zip(fields).flat_map(field).collect();
    [vec![body.len() as u8], body].concat()
}
