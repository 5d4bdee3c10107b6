//! Sends a file through the S3 and HDFS gateways with curl. The suite needs no mount, no root and no download.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout, ReservedPort, digest_file};

use crate::prerequisites;
use crate::run::output;
use crate::server::{S3Key, Server, curl};

/// Several frames, and a part of another.
const FILE_BYTES: usize = 3_000_001;

struct Gateways<'a> {
    /// The URL of the bucket.
    s3: String,
    key: S3Key,
    /// The URL of the bucket's directory.
    webhdfs: String,
    /// The local file that the tests upload.
    file: &'a Path,
}

pub fn run(program: &Path, dir: &Path) -> Result<String> {
    prerequisites::install_curl()?;
    let layout = Layout { namenodes: 1, datanodes: 3, mount_options: Vec::new(), ..Layout::default() };
    let cluster = Cluster::up(program, &dir.join("curl"), layout).context("start the cluster")?;
    let [s3, webhdfs] = [ReservedPort::reserve()?, ReservedPort::reserve()?];
    let mut gateway = cluster.dfs(["gateway", "--hdfs-superuser=hdfs"]);
    gateway.args([format!("--s3={}", s3.addr), format!("--webhdfs={}", webhdfs.addr)]);
    let _gateway = Server::start(&mut gateway, &dir.join("curl.log"), &[s3.addr, webhdfs.addr])?;
    let mut content = vec![0; FILE_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    let gateways = Gateways {
        s3: format!("http://{}/bucket", s3.addr),
        key: S3Key::add(&cluster)?,
        webhdfs: format!("http://{}/webhdfs/v1/buckets/bucket", webhdfs.addr),
        file: &dir.join("upload"),
    };
    fs::write(gateways.file, content)?;
    output(gateways.s3("PUT", "").args(["--header", "Content-Length: 0"]))?;
    let tests = [Gateways::an_object_is_a_file, Gateways::a_webhdfs_file_is_an_object];
    tests.iter().try_for_each(|test| test(&gateways))?;
    Ok(format!("{} passed", tests.len()))
}

impl Gateways<'_> {
    fn an_object_is_a_file(&self) -> Result<()> {
        output(self.s3("PUT", "/a/object").arg("--upload-file").arg(self.file))?;
        self.expect_content(&mut self.s3("GET", "/a/object"))?;
        self.expect_content(&mut self.webhdfs("GET", "/a/object", "OPEN"))?;
        expect_text(&mut self.s3("GET", "?list-type=2"), "<Key>a/object</Key>")?;
        expect_refusal(&mut curl(&format!("{}/a/object", self.s3)), "403")?;
        output(&mut self.s3("DELETE", "/a/object"))?;
        expect_refusal(&mut self.s3("GET", "/a/object"), "404")
    }

    fn a_webhdfs_file_is_an_object(&self) -> Result<()> {
        output(self.webhdfs("PUT", "/old", "CREATE").arg("--upload-file").arg(self.file))?;
        output(&mut self.webhdfs("PUT", "/old", "RENAME&destination=/buckets/bucket/new"))?;
        self.expect_content(&mut self.webhdfs("GET", "/new", "OPEN"))?;
        self.expect_content(&mut self.s3("GET", "/new"))?;
        expect_text(&mut self.webhdfs("GET", "", "LISTSTATUS"), r#""pathSuffix":"new""#)?;
        expect_refusal(&mut self.webhdfs("GET", "/old", "OPEN"), "404")
    }

    fn s3(&self, method: &str, path: &str) -> Command {
        let mut request = self.key.curl(&format!("{}{path}", self.s3));
        request.args(["--request", method]);
        request
    }

    fn webhdfs(&self, method: &str, path: &str, operation: &str) -> Command {
        let mut request = curl(&format!("{}{path}?user.name=hdfs&op={operation}", self.webhdfs));
        request.args(["--request", method]);
        request
    }

    fn expect_content(&self, reader: &mut Command) -> Result<()> {
        let download = self.file.with_file_name("download");
        output(reader.stdout(fs::File::create(&download)?))?;
        ensure!(digest_file(&download)? == digest_file(self.file)?, "{reader:?} returned other content");
        Ok(())
    }
}

fn expect_text(request: &mut Command, text: &str) -> Result<()> {
    let reply = output(request)?;
    ensure!(reply.contains(text), "the reply lacks {text}: {reply}");
    Ok(())
}

fn expect_refusal(request: &mut Command, status: &str) -> Result<()> {
    let found = request.args(["--output", "/dev/null", "--write-out", "%{http_code}"]).output()?.stdout;
    ensure!(found == status.as_bytes(), "{request:?} got the status {}, not {status}", String::from_utf8_lossy(&found));
    Ok(())
}
