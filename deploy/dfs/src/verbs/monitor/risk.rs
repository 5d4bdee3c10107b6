pub mod loss;
pub mod topology;

use std::collections::BTreeMap;

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::output::Tone;
use dfs_cli::{cluster_status, text};
use dfs_client::{Dfs, Options};
use dfs_proto::ChunkId;
use dfs_proto::limits::PATH_MAX;
use dfs_proto::msg::admin::{DatanodeStatus, Status};
use dfs_proto::msg::data::{Manage, ManageReply, ReplicaStatus};
use dfs_proto::msg::group::GroupStatus;
use dfs_proto::msg::meta::ReplicaAt;
use serde_json::json;

use self::loss::{Listing, Loss};
use self::topology::{Domain, Topology};

/// Show which single node, disk or rack failure would make data unavailable
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs risk\n  dfs risk --all\n  dfs risk --check || send-alert")]
pub struct Args {
    #[command(flatten)]
    listing: Listing,
    /// Exit with code 1 if any data is at risk or unavailable
    #[arg(long)]
    check: bool,
}

/// The reply to a request for replicas repeats the volume's path for each, and must fit one message.
const REPLY_BYTES: usize = 512 << 10;

/// What `risk` and `what-if` start from.
pub struct Cluster {
    pub dfs: Dfs,
    pub status: Status,
    pub group: GroupStatus,
    pub names: NodeNames,
    pub topology: Topology,
}

impl Cluster {
    pub async fn ask(context: &Context) -> Result<Cluster> {
        let config = context.config()?;
        let dfs = Dfs::connect(&config, Options::default()).await?;
        let status = cluster_status::ask(&dfs).await.map_err(|failure| failure.hint("run `dfs doctor`"))?;
        if status.leader != Some(status.from) {
            return Err(Failure::temporary("the namenodes have no leader, so every file is unavailable now")
                .hint("start a majority of the namenodes; `dfs doctor` shows why a node does not respond"));
        }
        let group = dfs.admin().group_members().await?;
        let names = NodeNames::new(&config).with_members(Some(&group)).with_datanodes(&status);
        Ok(Cluster { topology: Topology::of(&status, &group), dfs, status, group, names })
    }

    fn kind_and_name(&self, domain: &Domain) -> (&'static str, String) {
        match domain {
            Domain::Namenode(node) => ("namenode", self.names.of(*node)),
            Domain::Datanode(node) => ("datanode", self.names.of(*node)),
            Domain::Disk(node, path) => ("disk", format!("{}:{path}", self.names.of(*node))),
            Domain::Machine(ip) => ("machine", ip.to_string()),
            Domain::Rack(rack) => ("rack", rack.clone()),
        }
    }

    /// The path of a datanode's volume, if it has exactly one that works.
    fn only_disk(&self, domain: &Domain) -> Option<&str> {
        let node = self.status.datanodes.iter().find(|node| *domain == Domain::Datanode(node.node))?;
        let mut working = node.volumes.iter().filter(|volume| volume.failed.is_none());
        working.next().filter(|_| working.next().is_none()).map(|volume| volume.path.as_str())
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let cluster = Cluster::ask(context).await?;
    let (critical, listed) = (cluster.topology.majority_depends_on(), cluster.topology.listed());
    let mut losses: BTreeMap<Domain, Loss> = critical.iter().map(|domain| (domain.clone(), Loss::default())).collect();
    let mut unavailable = Loss::default();
    let exposed = cluster.dfs.admin().exposed_chunks(&[], |exposed| {
        if exposed.holders.is_empty() {
            unavailable.add(exposed.chunk, exposed.bytes);
        }
        for domain in cluster.topology.shared_by(&exposed.holders, &listed) {
            losses.entry(domain).or_default().add(exposed.chunk, exposed.bytes);
        }
    });
    exposed.await?;
    for node in &cluster.status.datanodes {
        let domain = Domain::Datanode(node.node);
        let Some(loss) = losses.get(&domain).filter(|_| cluster.only_disk(&domain).is_none()) else { continue };
        match by_disk(&cluster.dfs, node, &loss.chunks).await {
            Ok(disks) => losses.extend(disks),
            Err(failure) => {
                context.out.warning(format!("cannot check the disks of {}: {failure}", cluster.names.of(node.node)))
            }
        }
    }
    loss::find_files(context, &cluster.dfs, losses.values_mut().chain([&mut unavailable]).collect(), &args.listing)
        .await?;

    let is_at_risk = !losses.is_empty() || !unavailable.is_empty();
    if context.out.json {
        let failure = |(domain, loss): (&Domain, &Loss)| {
            let (kind, name) = cluster.kind_and_name(domain);
            json!({
                "kind": kind, "name": name, "only_disk": cluster.only_disk(domain),
                "loses_majority": critical.contains(domain), "unavailable": loss.object(),
            })
        };
        let failures: Vec<_> = losses.iter().map(failure).collect();
        context
            .out
            .object(json!({"at_risk": is_at_risk, "unavailable": unavailable.object(), "failures": failures}))?;
    } else {
        print(context, &cluster, &unavailable, &losses)?;
    }
    if args.check && is_at_risk { Err(Failure::silent(Exit::Failed)) } else { Ok(()) }
}

/// Those of the chunks that the datanode has. Only a datanode knows which of its volumes has a replica.
pub async fn replicas_on(dfs: &Dfs, node: &DatanodeStatus, chunks: &[ChunkId]) -> Result<Vec<ReplicaStatus>> {
    let mut found = Vec::new();
    let longest = node.volumes.iter().map(|volume| volume.path.len()).max().unwrap_or(PATH_MAX);
    for page in chunks.chunks((REPLY_BYTES / (longest + 64)).max(1)) {
        let request = Manage::Replicas { chunks: page.to_vec() };
        let ManageReply::Replicas(replicas) =
            dfs.admin().manage(ReplicaAt { node: node.node, addr: node.addr }, request).await?
        else {
            return Err(Failure::failed("the datanode sent an unexpected reply"));
        };
        found.extend(replicas);
    }
    Ok(found)
}

async fn by_disk(dfs: &Dfs, node: &DatanodeStatus, chunks: &[(ChunkId, u64)]) -> Result<BTreeMap<Domain, Loss>> {
    let mut disks: BTreeMap<Domain, Loss> = BTreeMap::new();
    let bytes: BTreeMap<ChunkId, u64> = chunks.iter().copied().collect();
    for replica in replicas_on(dfs, node, &bytes.keys().copied().collect::<Vec<_>>()).await? {
        let bytes = bytes.get(&replica.chunk).copied().unwrap_or(0);
        disks.entry(Domain::Disk(node.node, replica.volume)).or_default().add(replica.chunk, bytes);
    }
    Ok(disks)
}

fn print(context: &Context, cluster: &Cluster, unavailable: &Loss, losses: &BTreeMap<Domain, Loss>) -> Result {
    let (out, topology) = (&context.out, &cluster.topology);
    let headline = |tone, label: &str, text: String| {
        out.line(text::wrap(&format!("{} ", out.paint(tone, label)), &text::escape(&text), out.columns()))
    };
    if !unavailable.is_empty() {
        headline(Tone::Bad, "UNAVAILABLE", format!("now: {}", unavailable.summary()))?;
        unavailable.print_files(context)?;
    }
    let critical = topology.majority_depends_on();
    for (domain, loss) in losses {
        let (kind, name) = cluster.kind_and_name(domain);
        let disk = if cluster.only_disk(domain).is_some() { " or its only disk" } else { "" };
        let majority = "every file, because the namenodes would lose their majority";
        let effect = match (critical.contains(domain), loss.is_empty()) {
            (true, true) => majority.to_owned(),
            (true, false) => format!("{majority}; it also has the only replicas of {}", loss.summary()),
            (false, _) => loss.summary(),
        };
        headline(Tone::Warn, "AT RISK", format!("if {kind} {name}{disk} fails: {effect}"))?;
        loss.print_files(context)?;
    }
    if losses.is_empty() {
        let data = if unavailable.is_empty() { "data" } else { "more data" };
        headline(Tone::Good, "OK", format!("No single node, disk or rack failure would make {data} unavailable."))?;
    }
    if !critical.is_empty() {
        out.note("hint: keep at least three namenodes running, on separate machines");
    }
    if losses.values().any(|loss| !loss.is_empty()) {
        out.note("hint: `dfs status` shows a running repair; for data that is not erasure-coded, `dfs setrep 3 PATH` adds replicas");
    }
    if topology.is_on_loopback() {
        out.note("note: all nodes run on this machine, whose own failure is not counted");
    } else if !topology.has_racks() {
        out.note("note: no datanode has a `rack` setting, so rack failures are not counted");
    }
    Ok(())
}
