//! `dfs cluster rotate-ca`: all holders trust a second authority, get its certificates, and then drop the first.

mod survey;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dfs_cli::certificates::{self, Stored};
use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::table::Table;
use dfs_cli::text::escape;
use dfs_cli::units::TypedDuration;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::NodeId;
use dfs_proto::msg::keys::Renewal;
use dfs_proto::msg::rotation::{Generations, RootBundle};
use dfs_rpc::pki::replace_certificate;
use dfs_rpc::pki::rotation::Rotation;
use serde_json::json;

use self::survey::{Entry, Survey};
use super::Progress;
use super::keys::with_authority;
use crate::new_keys;

#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs cluster rotate-ca begin
  dfs cluster rotate-ca reissue --without laptop
  dfs cluster rotate-ca finish --without laptop")]
pub struct Args {
    #[command(subcommand)]
    step: Step,
}

#[derive(clap::Subcommand, Debug)]
enum Step {
    /// Create a new authority, and have all nodes and keys trust both
    Begin,
    /// Wait until all trust the new authority, then give them its certificates
    Reissue(Wait),
    /// Wait until all have their new certificates, then retire the old authority
    Finish(Wait),
    /// Show which nodes and keys have completed the last step
    Status,
    /// Replace a lost or stolen authority in this directory only
    Offline {
        /// Confirm that you will copy the new files to every machine and restart all nodes
        #[arg(long, required = true)]
        accept_outage: bool,
    },
}

#[derive(clap::Args, Debug)]
struct Wait {
    /// Do not wait for these keys or stopped nodes; you must copy their files to them
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    without: Vec<String>,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "2m")]
    timeout: TypedDuration,
}

const POLL: Duration = Duration::from_secs(1);
/// Holders that a message names.
const NAMED_MAX: usize = 8;

pub async fn run(context: &Context, args: Args) -> Result {
    let (layout, config) = with_authority(context)?;
    let _lock = if matches!(args.step, Step::Status) { None } else { Some(layout.lock_folder()?) };
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let rotation = Rotation { dir: layout.pki(), cluster: config.cluster };
    let site = Site { context, layout, config, dfs, rotation };
    let (next, _) = stage(site.rotation.target()?);
    // Each step can be repeated until the next one is taken.
    match (args.step, next) {
        (Step::Status, _) => return site.status().await,
        (Step::Offline { .. }, _) => return site.offline().await,
        (Step::Begin, "begin" | "reissue") => {
            // If this fails, no file is created.
            site.survey().await?;
            new_keys::require_in_use(&site.dfs, &site.stored()).await?;
            site.publish(site.rotation.begin()?).await?;
        }
        (Step::Reissue(wait), "reissue" | "finish") => site.reissue(&wait).await?,
        (Step::Finish(wait), "finish" | "begin") if site.rotation.target()? > Generations::FIRST => {
            site.finish(&wait).await?
        }
        _ => {
            return Err(Failure::usage("the steps of a rotation are begin, reissue and finish, in this order")
                .hint(format!("the next step is `dfs cluster rotate-ca {next}`")));
        }
    }
    site.report(json!({}))
}

/// The next step, and a description of the present one.
fn stage(Generations { roots: (old, new), issuer }: Generations) -> (&'static str, String) {
    if old == new {
        return ("begin", format!("The certificate authority is generation {new}. No rotation is in progress."));
    }
    let next = if issuer == old { "reissue" } else { "finish" };
    (next, format!("Generations {old} and {new} are trusted, and {issuer} signs. Next: `dfs cluster rotate-ca {next}`"))
}

/// The cluster and its directory.
struct Site<'a> {
    context: &'a Context,
    layout: Layout,
    config: ClusterConfig,
    dfs: Dfs,
    rotation: Rotation,
}

impl Site<'_> {
    async fn reissue(&self, wait: &Wait) -> Result {
        let roots = self.rotation.target()?.roots;
        let survey = self.await_all(Generations { roots, issuer: roots.0 }, wait).await?;
        for (stored, pem) in self.sign(&survey.dropped)? {
            // The leader takes the end from the certificate, which may have none.
            let (id, expires) = (stored.certificate.identity.id, stored.certificate.expires.unwrap_or_default());
            let published = self.dfs.admin().publish_certificate(Renewal { id, expires, pem: pem.clone() }).await;
            published.map_err(|error| Failure::from(error).at(escape(&stored.name)))?;
            replace_certificate(&stored.path, &pem)?;
        }
        Ok(())
    }

    async fn finish(&self, wait: &Wait) -> Result {
        let (target, bundle) = (self.rotation.target()?, self.rotation.finish()?);
        if target.roots.0 < target.roots.1 {
            let dropped = self.await_all(target, wait).await?.dropped;
            // An interrupted `reissue` may have missed a holder that is offline, which could get no certificate later.
            if self.sign(&dropped)?.iter().any(|(stored, pem)| stored.pem != *pem) {
                return Err(Failure::failed("some certificates in this directory were not reissued")
                    .hint("repeat `dfs cluster rotate-ca reissue`"));
            }
        }
        self.publish(bundle).await?;
        self.await_holders(self.rotation.target()?, wait, Entry::is_running_node).await?;
        self.context.out.note("back up this directory and the metadata again");
        Ok(())
    }

    async fn offline(&self) -> Result {
        let dropped = match self.survey().await {
            Ok(survey) => survey.dropped,
            Err(failure) if failure.exit == Exit::Temporary => {
                self.context
                    .out
                    .warning("the cluster is unreachable, so revoked keys get certificates too; they stay revoked");
                BTreeSet::new()
            }
            Err(failure) => return Err(failure),
        };
        self.rotation.begin_unsigned()?;
        self.sign(&dropped)?.iter().try_for_each(|(stored, pem)| replace_certificate(&stored.path, pem))?;
        self.save(&self.rotation.finish()?)?;
        self.context.out.warning("copy both .pem files of each node and key to its machine, and restart all nodes");
        self.report(json!({}))
    }

    async fn status(&self) -> Result {
        let (target, survey) = (self.rotation.target()?, self.survey().await?);
        let (mut table, mut holders) = (Table::new(["NAME", "ID", "STATE"]), Vec::new());
        for entry in &survey.entries {
            let obstacle = entry.obstacle(target);
            table.row([entry.name.clone(), entry.id.to_string(), obstacle.unwrap_or("up to date").to_owned()]);
            holders
                .push(json!({"name": entry.name, "id": entry.id, "running": entry.is_running(), "problem": obstacle}));
        }
        if !self.context.out.json {
            self.context.out.table(&table)?;
        }
        self.report(json!({"holders": holders}))
    }

    fn report(&self, mut object: serde_json::Value) -> Result {
        let target = self.rotation.target()?;
        let (next, text) = stage(target);
        (object["generation"], object["next_step"]) = (json!(target.issuer), json!(next));
        if self.context.out.json { self.context.out.object(object) } else { self.context.out.say(text) }
    }

    fn stored(&self) -> Vec<Stored> {
        certificates::find(&self.layout.dir, self.config.cluster)
    }

    async fn survey(&self) -> Result<Survey> {
        Survey::take(&self.dfs, &self.config, self.stored(), self.rotation.target()?.roots.0).await
    }

    async fn publish(&self, bundle: RootBundle) -> Result {
        self.dfs.admin().publish_roots(bundle.clone()).await?;
        self.save(&bundle)
    }

    /// Also updates the copies for machines and keys, from which an offline holder or a restored namenode gets its files.
    fn save(&self, bundle: &RootBundle) -> Result {
        let copies = self.stored().into_iter().map(|stored| stored.path.with_file_name("ca.pem"));
        copies.filter(|path| path.exists()).try_for_each(|path| replace_certificate(&path, &bundle.pem))?;
        Ok(self.rotation.save(&bundle.pem)?)
    }

    /// Switches to the new authority, and pairs each valid stored certificate with the one from that authority.
    fn sign(&self, dropped: &BTreeSet<NodeId>) -> Result<Vec<(Stored, String)>> {
        let (authority, newest) = (self.rotation.switch()?, self.rotation.target()?.roots.1);
        let mut signed = Vec::new();
        for stored in self.stored().into_iter().filter(|stored| !dropped.contains(&stored.certificate.identity.id)) {
            let pem =
                if stored.issuer() == newest { Some(stored.pem.clone()) } else { authority.reissue(&stored.pem)? };
            signed.extend(pem.map(|pem| (stored, pem)));
        }
        Ok(signed)
    }

    /// A running node cannot be left out, because the next step would cut it off.
    async fn await_all(&self, target: Generations, wait: &Wait) -> Result<Survey> {
        let counts = |entry: &Entry| entry.is_running_node() || !wait.without.iter().any(|name| entry.is_named(name));
        let survey = self.await_holders(target, wait, counts).await?;
        if let Some(lagging) = describe(survey.entries.iter(), target) {
            self.context.out.warning(format!("{lagging}; copy both .pem files to each such holder after the rotation"));
        }
        Ok(survey)
    }

    async fn await_holders(&self, target: Generations, wait: &Wait, counts: impl Fn(&Entry) -> bool) -> Result<Survey> {
        let mut progress = Progress { context: self.context, start: Instant::now(), shown: String::new() };
        let timeout = self.context.out.checked(&wait.timeout);
        loop {
            let cause = match self.survey().await {
                Ok(survey) => {
                    let is_unknown = |name: &&String| !survey.entries.iter().any(|entry| entry.is_named(name));
                    if let Some(name) = wait.without.iter().find(is_unknown) {
                        return Err(Failure::usage(format!("no valid key or node has the name or ID {name}"))
                            .hint("`dfs cluster rotate-ca status` lists them"));
                    }
                    match describe(survey.entries.iter().filter(|entry| counts(entry)), target) {
                        Some(lagging) => lagging,
                        None if survey.is_complete => return Ok(survey),
                        None => "the leader is new, and may not have heard from every client".to_owned(),
                    }
                }
                Err(failure) if failure.exit == Exit::Temporary => failure.message().to_owned(),
                Err(failure) => return Err(failure),
            };
            if progress.start.elapsed() >= timeout {
                return Err(Failure::temporary("not all nodes and keys have completed the last step")
                    .cause(cause)
                    .hint(
                        "start the node, or run any command with the key, and check that it can write its .pem files; \
                     --without NAME leaves out a key or a stopped node",
                    ));
            }
            progress.report(&cause);
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Names the holders that are not ready, if there are any.
fn describe<'a>(entries: impl Iterator<Item = &'a Entry>, target: Generations) -> Option<String> {
    let lagging: Vec<_> = entries.filter_map(|entry| Some((entry.obstacle(target)?, &entry.name))).collect();
    let line = |obstacle: &str| {
        let names: Vec<_> = lagging.iter().filter(|(of, _)| *of == obstacle).map(|(_, name)| name.as_str()).collect();
        let (shown, more) = names.split_at(names.len().min(NAMED_MAX));
        let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        format!("{obstacle}: {}{more}", escape(&shown.join(", ")))
    };
    let obstacles: BTreeSet<_> = lagging.iter().map(|(obstacle, _)| *obstacle).collect();
    (!obstacles.is_empty()).then(|| obstacles.into_iter().map(line).collect::<Vec<_>>().join("; "))
}
