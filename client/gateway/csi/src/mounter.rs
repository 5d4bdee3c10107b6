//! The parent of a node's mounts. It does little, so that it need not restart when the driver is upgraded.

mod metrics;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use dfs_fuse::mountinfo;
use futures::FutureExt;
use futures::future::BoxFuture;
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::metrics::Targets;
use crate::locks::Locks;
use crate::socket::Listener;
use crate::state_dir::StateDir;

/// The type of a dfs mount in the mount table.
pub const FS_TYPE: &str = "fuse.dfs";

/// For a message, a line of a mount's log, and a mount's error.
const LINE_MAX_BYTES: usize = 64 << 10;

/// How long a mount may take to start, and how long either side waits for a message. The kubelet waits two minutes.
const START: Duration = Duration::from_secs(60);
const MESSAGE: Duration = Duration::from_secs(90);

/// How long a mount may take to store its changes and end. Its own limits add up to less.
const STOP: Duration = Duration::from_secs(80);

const POLL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
pub struct Request {
    /// Absolute and without symlinks.
    pub dir: PathBuf,
    pub options: Vec<String>,
    /// The labels of the mount's metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

pub struct MounterConfig {
    pub cluster_file: PathBuf,
    pub state_dir: PathBuf,
    /// Every mount gets these options too.
    pub options: Vec<String>,
    /// Where to serve the metrics of the mounts.
    pub http: Option<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    error: Option<String>,
}

/// Asks the mounter for a mount, and waits for it.
pub async fn request(socket: &Path, request: &Request) -> Result<()> {
    let mut stream = UnixStream::connect(socket).await.context("this node's mounter is not running")?;
    send(&mut stream, request).await?;
    let reply: Reply = receive(&mut stream).await.context("the mounter did not answer")?;
    reply.error.map_or(Ok(()), |error| Err(anyhow!(error)))
}

/// Serves until `stop` is cancelled, and then ends the mounts.
pub fn run(config: MounterConfig, stop: CancellationToken) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let state = StateDir::open(&config.state_dir)?;
        let listener = Listener::bind(&state.mounter_socket()).await?;
        let targets = Targets::default();
        let _server = config.http.map(|addr| targets.serve(addr)).transpose()?;
        let mounter =
            Arc::new(Mounter { config, targets, state, locks: Locks::default(), tasks: TaskTracker::new(), stop });
        while let Some((stream, slot)) = mounter.stop.run_until_cancelled(listener.accept()).await {
            let answered = mounter.clone().answer(stream);
            tokio::spawn(async move {
                if let Err(error) = answered.await {
                    tracing::warn!("cannot answer the node plugin: {error:#}");
                }
                drop(slot);
            });
        }
        drop(listener);
        mounter.tasks.close();
        timeout(STOP, mounter.tasks.wait()).await.context("some mounts did not end; changes may be lost")
    })
}

struct Mounter {
    config: MounterConfig,
    targets: Targets,
    state: StateDir,
    /// A plugin that was restarted can repeat a request that is still in progress.
    locks: Locks,
    /// One for each mount.
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Mounter {
    async fn answer(self: Arc<Self>, mut stream: UnixStream) -> Result<()> {
        let request = receive(&mut stream).await?;
        let error = self.mount(request).await.err().map(|error| format!("{error:#}"));
        send(&mut stream, &Reply { error }).await
    }

    async fn mount(&self, Request { dir, mut options, volume, claim }: Request) -> Result<()> {
        let _lock = self.locks.lock(&dir.to_string_lossy()).await.map_err(|busy| anyhow!("{}", busy.message()))?;
        let is_mounted = || mountinfo::mounted_at(&dir).is_ok_and(|top| top.is_some_and(|top| top.fs_type == FS_TYPE));
        if is_mounted() {
            return Ok(());
        }
        let volume = volume.unwrap_or_else(|| dir.display().to_string());
        let target = self.config.http.map(|_| self.targets.add(&volume, &claim.unwrap_or_default())).transpose()?;
        options.extend(self.config.options.iter().cloned().chain(target.iter().map(|target| target.option())));
        let mut command = Command::new(self.state.program());
        command
            .arg("--cluster")
            .arg(&self.config.cluster_file)
            .args(["mount", "-f", "-o", &options.join(","), "--"])
            .arg(&dir);
        // In its own group, or Ctrl-C would be a second signal, at which a mount ends without storing its changes.
        command.stdin(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let child = command.spawn().with_context(|| format!("cannot run {}", self.state.program().display()))?;
        tracing::info!(mount = child.id(), ?dir, ?options, "starting a mount");
        let stop = self.stop.child_token();
        let ended = self.tasks.spawn(watch(child, stop.clone()).inspect(move |_| drop(target)));
        let mounted = async {
            while !is_mounted() {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            error = ended => bail!(error?),
            mounted = timeout(START, mounted) => mounted.inspect_err(|_| stop.cancel()).context("the mount did not start"),
        }
    }
}

/// Waits for the end of a mount, and returns its error message or else its exit status.
async fn watch(mut child: Child, stop: CancellationToken) -> String {
    let (mount, log) = (child.id().unwrap_or(0), child.stderr.take().expect("the log is piped"));
    let ended = async {
        if stop.run_until_cancelled(child.wait()).await.is_none()
            && let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid as i32))
        {
            let _ = kill_process(pid, Signal::TERM);
        }
        child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string())
    };
    let (status, error) = tokio::join!(ended, copy_log(mount, log));
    tracing::info!(mount, status, "a mount has ended");
    if error.is_empty() { format!("the mount ended with {status}") } else { error }
}

/// Copies a mount's log to this process's, and returns the error that the mount printed.
async fn copy_log(mount: u32, log: ChildStderr) -> String {
    let (mut log, mut out, mut error) = (BufReader::new(log), tokio::io::stderr(), String::new());
    while let Ok(line) = read_line(&mut log).await
        && !line.is_empty()
    {
        let _ = out.write_all(labelled(mount, &line).as_bytes()).await;
        if let Some(first) = line.strip_prefix("error: ") {
            first.trim().clone_into(&mut error);
        } else if let Some(cause) = line.strip_prefix("cause: ").filter(|_| error.len() < LINE_MAX_BYTES / 2) {
            error = format!("{error}: {}", cause.trim());
        }
    }
    let _ = out.flush().await;
    error
}

/// A line of a text or JSON log, with the process ID of its mount.
fn labelled(mount: u32, line: &str) -> String {
    match line.trim_end().strip_prefix("{\"") {
        Some(fields) => format!("{{\"mount\":{mount},\"{fields}\n"),
        None => format!("{} mount={mount}\n", line.trim_end()),
    }
}

async fn read_line(from: impl AsyncBufRead + Unpin) -> std::io::Result<String> {
    let mut line = Vec::new();
    from.take(LINE_MAX_BYTES as u64).read_until(b'\n', &mut line).await?;
    Ok(String::from_utf8_lossy(&line).into_owned())
}

async fn send(stream: &mut UnixStream, message: &impl Serialize) -> Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    Ok(timeout(MESSAGE, stream.write_all(line.as_bytes())).await??)
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> Result<T> {
    Ok(serde_json::from_str(&timeout(MESSAGE, read_line(BufReader::new(stream))).await??)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_are_as_specified_and_may_gain_fields() {
        let request: Request = serde_json::from_str(r#"{"dir":"/a","options":["ro"],"later":1}"#).unwrap();
        assert_eq!(serde_json::to_string(&request).unwrap(), r#"{"dir":"/a","options":["ro"]}"#);
        assert_eq!(serde_json::to_string(&Reply { error: None }).unwrap(), r#"{"error":null}"#);
    }

    #[test]
    fn a_labelled_line_keeps_its_format() {
        assert_eq!(labelled(7, "INFO mounted\n"), "INFO mounted mount=7\n");
        assert_eq!(labelled(7, "{\"level\":\"INFO\"}\n"), "{\"mount\":7,\"level\":\"INFO\"}\n");
    }
}
