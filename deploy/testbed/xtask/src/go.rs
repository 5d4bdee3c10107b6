//! Test programs in Go that neither Debian nor conda-forge packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::compat::conda;
use crate::run::{must, output, target_dir};

/// A program in the `cmd` directory of a module of the Kubernetes CSI project.
pub struct Program {
    pub name: &'static str,
    pub version: &'static str,
    module: &'static str,
}

pub const CSI_SANITY: Program = Program { name: "csi-sanity", version: "v5.6.0", module: "csi-test/v5" };

/// The versions are those in the chart's `values.yaml`.
pub const SIDECARS: [Program; 3] = [
    Program { name: "csi-provisioner", version: "v6.4.1", module: "external-provisioner/v6" },
    Program { name: "csi-resizer", version: "v2.3.1", module: "external-resizer/v2" },
    Program { name: "csi-snapshotter", ..SNAPSHOT_CONTROLLER },
];

pub const SNAPSHOT_CONTROLLER: Program =
    Program { name: "snapshot-controller", version: "v8.7.1", module: "external-snapshotter/v8" };

/// The module that has the snapshot CRDs. It is the snapshotter's directory `client`, which that module's archive omits.
/// A patch release of the snapshotter need not have a release of this module.
pub fn snapshot_client() -> Result<PathBuf> {
    download("external-snapshotter/client/v8", "v8.7.0")
}

impl Program {
    /// The path of the program, which is built first if it is missing.
    pub fn path(&self) -> Result<PathBuf> {
        let Program { name, version, module } = self;
        let program = target_dir()?.join(format!("tools/{name}-{version}/{name}"));
        if !program.exists() {
            eprintln!("building {name} {version}");
            // `go install` refuses a module that has `replace` lines.
            let dir = download(module, version)?;
            let [partial, manifest, sums] = ["partial", "mod", "sum"].map(|ending| program.with_extension(ending));
            let mut requirements = fs::read_to_string(dir.join("go.mod"))?;
            if *module == SNAPSHOT_CONTROLLER.module {
                requirements = requirements.replace("=> ./client", &format!("=> {:?}", snapshot_client()?));
            }
            fs::create_dir_all(program.parent().context("the program has no directory")?)?;
            fs::write(&manifest, requirements)?;
            fs::write(sums, fs::read(dir.join("go.sum"))?)?;
            build(&dir.join("cmd").join(name), &manifest, &partial)?;
            fs::rename(partial, &program)?;
        }
        Ok(program)
    }
}

/// The directory of a module of the Kubernetes CSI project.
fn download(module: &str, version: &str) -> Result<PathBuf> {
    let module = format!("github.com/kubernetes-csi/{module}@{version}");
    let found: Value = serde_json::from_str(&output(go()?.args(["mod", "download", "-json", &module]))?)?;
    Ok(found["Dir"].as_str().context("go did not say where the module is")?.into())
}

/// Builds a static program, without optimisation because that compiles faster.
pub fn build(package: &Path, manifest: &Path, program: &Path) -> Result<()> {
    let mut go = go()?;
    go.args(["build", "-mod=readonly", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w", "-o"]);
    must(go.arg(program).arg("-modfile").arg(manifest).env("CGO_ENABLED", "0").current_dir(package))
}

/// The compiler on the `PATH` if it is new enough, or else that of conda-forge.
fn go() -> Result<Command> {
    let version = output(Command::new("go").args(["env", "GOVERSION"])).unwrap_or_default();
    if version.split('.').nth(1).and_then(|minor| minor.trim().parse::<u32>().ok()).is_some_and(|minor| minor >= 27) {
        return Ok(Command::new("go"));
    }
    let mut go = Command::new(conda("go", &["go-nocgo=1.27"])?.join("go"));
    go.env_remove("GOROOT");
    Ok(go)
}
