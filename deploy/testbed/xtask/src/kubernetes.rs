//! `cargo xtask kubernetes`: installs the Helm chart in a real one-node Kubernetes, and uses its volumes under faults.
//!
//! This file collects the programs and images. In `deploy/testbed/kubernetes`, `sandbox.sh` creates the namespaces,
//! `boot.sh` starts Kubernetes in them, and `test.sh` is the test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::compat::conda;
use crate::image::{self, Image};
use crate::run::{must, program, target_dir, workspace};
use crate::{go, prerequisites, tools};

const SOURCES: &str = "deploy/testbed/kubernetes";

pub const HELM: &str = "kubernetes-helm=4.2.0";

const FROM_CONDA: [&str; 5] =
    ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3", HELM, "runc=1.4.1", "coredns=1.8.4"];

const FROM_DEBIAN: [&str; 3] = ["containerd", "containernetworking-plugins", "etcd-server"];

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    run_chart(&program(options.program.as_deref())?)
}

fn run_chart(program: &Path) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the Kubernetes test needs root to create its namespaces");
    prerequisites::install()?;
    prerequisites::install_for_kubernetes()?;
    conda("kubernetes", &FROM_CONDA)?;
    for package in FROM_DEBIAN {
        tools::unpacked_with(package, &[])?;
    }
    let dir = std::env::temp_dir().join(format!("dfs-kubernetes-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    build_images(program, &dir.join("images"))?;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "bash"]).arg(workspace().join(SOURCES).join("sandbox.sh"));
    shell.arg(target_dir()?.join("tools")).arg(program);
    shell.arg(go::SNAPSHOT_CONTROLLER.path()?).arg(go::snapshot_client()?.join("config/crd"));
    shell.current_dir(&dir).stdin(Stdio::null());
    must(&mut shell).with_context(|| format!("the Kubernetes test failed; its logs are in {}/log", dir.display()))?;
    fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())
}

fn build_images(program: &Path, dir: &Path) -> Result<()> {
    image::of_dfs(program, &dir.join("dfs.tar"))?;
    let busybox = Image::begin(&dir.join("busybox.tar"))?;
    busybox.add_busybox()?;
    // Also the image of each pod's first process, which only waits.
    busybox.finish("busybox", "test", &json!({"Cmd": ["sleep", "inf"], "Env": ["PATH=/bin"]}))?;
    let sidecar = |name: &str, tag: &str, program: &Path| {
        let image = Image::begin(&dir.join(format!("{name}.tar")))?;
        image.copy(program, name)?;
        image.finish(name, tag, &json!({"Entrypoint": [format!("/{name}")]}))
    };
    for program in &go::SIDECARS {
        sidecar(program.name, program.version, &program.path()?)?;
    }
    let registrar = dir.join("registrar");
    let package = workspace().join(SOURCES).join("registrar");
    go::build(&package, &package.join("go.mod"), &registrar)?;
    sidecar("registrar", "test", &registrar)
}
