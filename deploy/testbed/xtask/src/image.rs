//! `cargo xtask image`: builds a container image without a container engine or a base image.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::run::{Build, must, output, target_dir, workspace};
use crate::{prerequisites, tools};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The libraries that the program may link to, and their Debian packages.
const LIBRARY_PACKAGES: [(&str, &str); 2] = [("libc.so.6", "libc6"), ("libgcc_s.so.1", "libgcc-s1")];

const FILES: [(&str, &str); 3] = [
    ("passwd", "root:x:0:0::/tmp:/bin/sh\ndfs:x:10001:10001::/tmp:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"),
    ("group", "root:x:0:\ndfs:x:10001:\nnogroup:x:65534:\n"),
    ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
];

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    let file = target_dir()?.join("image/dfs.tar");
    of_dfs(&Build::Optimised.program(options.program.as_deref())?, &file)?;
    println!("{} ({} MB)", file.display(), fs::metadata(&file)?.len().div_ceil(1_000_000));
    Ok(())
}

/// Writes the image `localhost/dfs:VERSION`: the program, this machine's libraries for it, and BusyBox.
pub fn of_dfs(program: &Path, file: &Path) -> Result<()> {
    prerequisites::install_for_package()?;
    let image = Image::begin(file)?;
    must(Command::new("strip").arg("-o").arg(image.place("usr/local/bin/dfs")?).arg(program))?;
    image.copy(&workspace().join("LICENSE"), "usr/share/doc/dfs/copyright")?;
    for library in libraries(program)?.split_whitespace().filter(|word| word.starts_with('/')) {
        image.copy(Path::new(library), library)?;
    }
    for licence in library_packages(program)?.iter().map(|package| format!("/usr/share/doc/{package}/copyright")) {
        image.copy(Path::new(&licence), &licence)?;
    }
    // Alerts and backups to S3 verify their servers with these.
    for file in ["/etc/ssl/certs/ca-certificates.crt", "/usr/share/doc/ca-certificates/copyright"] {
        image.copy(Path::new(file), file)?;
    }
    for (name, text) in FILES {
        fs::write(image.place(&format!("etc/{name}"))?, text)?;
    }
    image.add_busybox()?;
    let config = json!({
        "Entrypoint": ["dfs"], "Cmd": ["--help"], "User": "10001:10001", "Env": ["PATH=/usr/local/bin:/bin"],
    });
    image.finish("dfs", VERSION, &config)
}

/// The names and versions of the Debian packages from which that image has files.
pub fn packages(program: &Path) -> Result<Vec<(&'static str, String)>> {
    let help = output(Command::new(busybox()?.1).arg("--help"))?;
    let version = help.split(['(', ')']).nth(1).and_then(|build| build.split(' ').next_back());
    let mut packages = vec![("busybox-static", version.context("BusyBox printed no version")?.to_owned())];
    for name in library_packages(program)? {
        let versions = output(Command::new("dpkg-query").args(["--show", "--showformat=${Version}\n", name]))?;
        packages.extend(versions.lines().map(|version| (name, version.to_owned())));
    }
    Ok(packages)
}

/// Lists the program's libraries as the image's loader will find them. It has no cache, through which this machine's
/// loader may prefer a compiler's libgcc in another directory.
fn libraries(program: &Path) -> Result<String> {
    output(Command::new("ld.so").args(["--inhibit-cache", "--list"]).arg(program).env_remove("LD_LIBRARY_PATH"))
}

fn library_packages(program: &Path) -> Result<Vec<&'static str>> {
    let libraries = libraries(program)?;
    Ok(LIBRARY_PACKAGES.iter().filter(|(file, _)| libraries.contains(file)).map(|(_, package)| *package).collect())
}

/// The unpacked package, and the program in it.
fn busybox() -> Result<(PathBuf, PathBuf)> {
    let package = tools::unpacked_with("busybox-static", &[])?;
    let paths = ["bin/busybox", "usr/bin/busybox"].map(|path| package.join(path));
    Ok((package, paths.into_iter().find(|path| path.exists()).context("the package has no busybox")?))
}

/// An image of one layer. Its archive has the OCI layout, and the `manifest.json` that `docker load` reads.
pub struct Image {
    file: PathBuf,
    work: PathBuf,
}

impl Image {
    pub fn begin(file: &Path) -> Result<Image> {
        let work = file.with_extension("partial");
        _ = fs::remove_dir_all(&work);
        for dir in ["root/tmp", "root/run", "archive/blobs/sha256"] {
            fs::create_dir_all(work.join(dir)).with_context(|| work.display().to_string())?;
        }
        Ok(Image { file: file.to_owned(), work })
    }

    pub fn copy(&self, source: &Path, path: &str) -> Result<()> {
        fs::copy(source, self.place(path)?).map(drop).with_context(|| source.display().to_string())
    }

    pub fn add_busybox(&self) -> Result<()> {
        let (package, program) = busybox()?;
        self.copy(&program, "bin/busybox")?;
        for applet in output(Command::new(program).arg("--list"))?.lines().filter(|applet| *applet != "busybox") {
            symlink("busybox", self.place(&format!("bin/{applet}"))?)?;
        }
        let licence = "usr/share/doc/busybox-static/copyright";
        self.copy(&package.join(licence), licence)
    }

    /// Where a file of the image goes. Creates its directory.
    fn place(&self, path: &str) -> Result<PathBuf> {
        let path = self.work.join("root").join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().context("a path below the root")?)?;
        Ok(path)
    }

    /// Writes the archive of `localhost/NAME:TAG`. The same files give the same bytes.
    pub fn finish(self, name: &str, tag: &str, config: &Value) -> Result<()> {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => bail!("cannot build an image for {other}"),
        };
        let [root, archive, layer] = ["root", "archive", "layer"].map(|name| self.work.join(name));
        must(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&root))?;
        must(Command::new("chmod").arg("1777").arg(root.join("tmp")))?;
        must(tar(&root, &layer).arg("."))?;
        // The layer is not compressed: the tool that pushes it to a registry does that.
        let (layer, layer_path) = self.blob("layer.v1.tar", &layer)?;
        let rootfs = json!({"type": "layers", "diff_ids": [layer["digest"]]});
        let config = json!({"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs});
        let (config, config_path) = self.json_blob("config.v1+json", &config)?;
        let kind = "manifest.v1+json";
        let manifest = json!({"schemaVersion": 2, "mediaType": media_type(kind), "config": config, "layers": [layer]});
        let (mut manifest, _) = self.json_blob(kind, &manifest)?;
        let name = format!("localhost/{name}:{tag}");
        manifest["annotations"] = json!({"org.opencontainers.image.ref.name": name, "io.containerd.image.name": name});
        let files = [
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
            ("index.json", json!({"schemaVersion": 2, "manifests": [manifest]})),
            ("manifest.json", json!([{"Config": config_path, "RepoTags": [name], "Layers": [layer_path]}])),
        ];
        for (file, value) in &files {
            fs::write(archive.join(file), value.to_string())?;
        }
        must(tar(&archive, &self.file).args(["--mode=u=rwX,go=rX", "blobs"]).args(files.map(|(file, _)| file)))?;
        Ok(fs::remove_dir_all(&self.work)?)
    }

    fn json_blob(&self, kind: &str, value: &Value) -> Result<(Value, String)> {
        let file = self.work.join("blob");
        fs::write(&file, value.to_string())?;
        self.blob(kind, &file)
    }

    /// Moves a file into the archive, and returns its descriptor and its path there.
    fn blob(&self, kind: &str, file: &Path) -> Result<(Value, String)> {
        let line = output(Command::new("sha256sum").stdin(fs::File::open(file)?))?;
        let hash = line.get(..64).context("sha256sum printed no hash")?;
        let (size, path) = (fs::metadata(file)?.len(), format!("blobs/sha256/{hash}"));
        fs::rename(file, self.work.join("archive").join(&path))?;
        Ok((json!({"mediaType": media_type(kind), "digest": format!("sha256:{hash}"), "size": size}), path))
    }
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

fn tar(dir: &Path, file: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "-cf"]).arg(file);
    tar.arg("-C").arg(dir);
    tar
}
