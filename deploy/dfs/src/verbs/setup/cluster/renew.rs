//! `dfs cluster renew`: signs new certificates for existing keys, and lets the cluster hand them to their holders.

use std::time::Duration;

use dfs_cli::certificates::{self, Holder, Stored};
use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::table::Table;
use dfs_cli::text::{escape, plural};
use dfs_cli::units::{self, TypedDuration};
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::Timestamp;
use dfs_proto::msg::keys::Renewal;
use dfs_rpc::pki::rotation::Rotation;
use dfs_rpc::pki::{self, Authority};
use serde_json::json;

use super::keys::{authority, parse_lifetime, with_authority};
use crate::new_keys;

#[derive(clap::Args, Debug)]
pub struct Renew {
    /// Names or IDs of keys and nodes; default: all of them, except keys created with --expires
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Lifetime of the new certificates, such as 90d; default: the time in pki/lifetime, normally five years
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime)]
    expires: Option<TypedDuration>,
}

/// Long enough for an election. Nodes whose certificates have expired never answer.
const PATIENCE: Duration = Duration::from_secs(10);

pub async fn run(context: &Context, args: Renew) -> Result {
    let (layout, config) = with_authority(context)?;
    let _lock = layout.lock_folder()?;
    let authority = authority(context, &layout, args.expires.as_ref())?;
    let stored = certificates::find(&layout.dir, config.cluster);
    renew_own_if_expired(&authority, &config, &stored)?;
    let dfs = Dfs::connect(&config, Options { op_deadline: PATIENCE, ..Options::default() }).await?;
    let (holders, unreachable) = match certificates::holders(&dfs, stored.clone()).await {
        Ok(holders) => (holders, None),
        Err(failure) if failure.exit == Exit::Temporary => {
            (certificates::combine(Vec::new(), stored, &[]), Some(failure))
        }
        Err(failure) => return Err(failure),
    };
    let (oldest, _) = Rotation { dir: layout.pki(), cluster: config.cluster }.target()?.roots;
    let mut renewed = Vec::new();
    let chosen = choose(&holders, &args, unreachable.is_none())?;
    if unreachable.is_none() {
        let stored: Vec<_> = chosen.iter().filter_map(|holder| holder.stored.clone()).collect();
        new_keys::require_in_use(&dfs, &stored).await?;
    }
    for holder in chosen {
        let name = escape(&holder.info.name);
        let Some(stored) = &holder.stored else {
            context.out.warning(format!("cannot renew {name}: its directory is no longer in {}", layout.dir.display()));
            continue;
        };
        // A rotation has left it out, because it was revoked or removed.
        if stored.issuer() < oldest && args.names.is_empty() {
            continue;
        }
        let Some(renewal) = sign(&authority, stored)? else {
            if !args.names.is_empty() {
                context.out.note(format!("the certificate of {name} already lasts at least that long"));
            }
            continue;
        };
        if unreachable.is_none() {
            dfs.admin().publish_certificate(renewal.clone()).await.map_err(|error| Failure::from(error).at(&name))?;
        }
        pki::replace_certificate(&stored.path, &renewal.pem)?;
        renewed.push((stored, renewal.expires));
    }
    report(context, &renewed, unreachable.is_none())?;
    unreachable.map_or(Ok(()), |failure| {
        Err(Failure::temporary("the new certificates were saved in this directory, but the cluster is unreachable")
            .cause(failure.message())
            .hint("copy each node's .pem file to its machine; when the cluster runs, repeat this command"))
    })
}

/// Without the cluster's records it is not known which keys are temporary or revoked, so only nodes are renewed unasked.
fn choose<'a>(holders: &'a [Holder], args: &Renew, has_records: bool) -> Result<Vec<&'a Holder>> {
    if args.names.is_empty() {
        let is_wanted = |holder: &&Holder| {
            let info = &holder.info;
            (has_records || holder.is_node()) && !holder.is_revoked && !info.temporary && info.expires.is_some()
        };
        return Ok(holders.iter().filter(is_wanted).collect());
    }
    let named = |name: &String| match certificates::named(holders, name)? {
        None => Err(Failure::usage(format!("no key or node has the name or ID {name}"))
            .hint("`dfs cluster keys --all` lists them")),
        Some(holder) if holder.is_revoked => {
            Err(Failure::usage(format!("{name} cannot be renewed after its revocation")))
        }
        Some(holder) if holder.info.temporary && args.expires.is_none() => {
            Err(Failure::usage(format!("{name} was created with --expires"))
                .hint("give its new lifetime with --expires"))
        }
        Some(holder) => Ok(holder),
    };
    args.names.iter().map(named).collect()
}

/// `None` if the new certificate would not last longer than the stored one.
fn sign(authority: &Authority, stored: &Stored) -> Result<Option<Renewal>> {
    let Some(before) = stored.certificate.expires else { return Ok(None) };
    let pem = authority.renew(&stored.pem)?.ok_or_else(|| {
        Failure::failed(format!("{} was not signed by this cluster's authority", stored.path.display()))
    })?;
    let Some(expires) = pki::describe(&pem).and_then(|certificate| certificate.expires) else {
        return Err(Failure::usage("pki/lifetime is `never`, but a renewed certificate needs an end")
            .hint("give the lifetime with --expires"));
    };
    Ok((expires > before).then_some(Renewal { id: stored.certificate.identity.id, expires, pem }))
}

/// The command needs a valid certificate itself to reach the cluster.
fn renew_own_if_expired(authority: &Authority, config: &ClusterConfig, stored: &[Stored]) -> Result {
    let now_s = dfs_rpc::since_1970().as_secs() as i64;
    let is_own = |stored: &&Stored| stored.path.canonicalize().ok() == config.tls.cert.canonicalize().ok();
    if let Some(own) = stored.iter().find(is_own)
        && own.certificate.expires.is_some_and(|expires| expires.secs <= now_s)
        && let Some(renewal) = sign(authority, own)?
    {
        pki::replace_certificate(&own.path, &renewal.pem)?;
    }
    Ok(())
}

fn report(context: &Context, renewed: &[(&Stored, Timestamp)], is_published: bool) -> Result {
    let now_s = dfs_rpc::since_1970().as_secs() as i64;
    let has_expired = |stored: &Stored| stored.certificate.expires.is_some_and(|expires| expires.secs < now_s);
    if context.out.json {
        let entry = |(stored, expires): &(&Stored, Timestamp)| {
            json!({
                "name": stored.name, "id": stored.certificate.identity.id, "expires": units::utc_time(*expires),
                "file": stored.path, "needs_copy": has_expired(stored) || !is_published,
            })
        };
        let all = json!({"renewed": renewed.iter().map(entry).collect::<Vec<_>>()});
        return context.out.object(all);
    }
    if renewed.is_empty() {
        return context.out.say("No certificate was renewed.");
    }
    let mut table = Table::new(["NAME", "EXPIRES"]);
    renewed.iter().for_each(|(stored, expires)| table.row([stored.name.clone(), units::local_time(*expires)]));
    context.out.table(&table)?;
    if is_published {
        let count = plural(renewed.len(), "certificate");
        context.out.say(format!(
            "Renewed {count}. Running nodes, mounts and gateways install theirs within seconds. Any other holder must \
             connect once before its old certificate expires."
        ))?;
    }
    for (stored, _) in renewed.iter().filter(|(stored, _)| has_expired(stored)) {
        let (name, file) = (escape(&stored.name), stored.path.display());
        context.out.warning(format!("{name} had already expired and cannot connect: copy {file} to its machine"));
    }
    Ok(())
}
