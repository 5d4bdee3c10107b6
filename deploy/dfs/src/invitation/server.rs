//! The administrator's side: prints a token for each machine, and answers until all have joined.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use dfs_backup::KeyService;
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::text::{escape, quote_path};
use dfs_cli::units::{self, TypedDuration};
use dfs_client::ClusterConfig;
use dfs_proto::limits::CONTROL_FRAME_MAX;
use dfs_proto::{NodeId, Role, Timestamp};
use dfs_rpc::Moment;
use dfs_rpc::pinned::Acceptor;
use dfs_rpc::pki::Authority;
use serde_json::json;
use tokio::net::TcpListener;

use super::holders::Holder;
use super::listener::{Call, Listener};
use super::messages::{Files, Grant, Offer, Offered, Refusal, Reply, RepositoryAccess, Request, Restore, Step};
use super::possession;
use super::ticket::Ticket;
use super::token::Token;
use crate::backup_file::download::Download;
use crate::disk_list::DiskList;

const PORT: u16 = 9892;
const VALIDITY_MAX: Duration = Duration::from_secs(86_400);
/// How long after the expiry a machine that has claimed its token may take to finish.
const JOIN_GRACE: Duration = Duration::from_secs(600);
/// A restore may download all of a machine's data.
const RESTORE_GRACE: Duration = Duration::from_secs(7 * 86_400);
const TICK: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
pub struct Flags {
    /// Address of this machine at which the others reach this command; default: the one that leads to the cluster, and TCP
    /// port 9892
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_addr)]
    listen: Option<SocketAddr>,
    /// How long the tokens can be used, at most one day
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_validity)]
    valid_for: TypedDuration,
}

pub fn parse_addr(text: &str) -> std::result::Result<SocketAddr, String> {
    let addr = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, PORT))).ok();
    addr.filter(|addr| !addr.ip().is_unspecified()).ok_or_else(|| "give one address, such as 10.0.0.9".to_owned())
}

fn parse_validity(text: &str) -> std::result::Result<TypedDuration, String> {
    let typed: TypedDuration = text.parse()?;
    let is_valid = (Duration::from_secs(1)..=VALIDITY_MAX).contains(&typed.time);
    is_valid.then_some(typed).ok_or_else(|| "a token must last between one second and one day".to_owned())
}

/// What the tokens give.
#[derive(Default)]
pub struct Invitation {
    pub machines: BTreeMap<String, Vec<Offered>>,
    pub restore: Option<Restore>,
    /// The metadata backup for each seed of the restore.
    pub backups: BTreeMap<NodeId, Download>,
    pub repository: Option<RepositoryAccess>,
    /// Opens the objects of a full backup.
    pub key_service: Option<KeyService>,
    pub disks: DiskList,
}

/// What differs between the commands that invite machines.
pub trait Issuer {
    /// Certifies a holder's key, while the directory is locked. It is repeated with the same key after an interruption.
    async fn grant(&mut self, holder: NodeId, key: &[u8]) -> Result<Files>;

    fn finished(&mut self, _machine: &str) -> Result {
        Ok(())
    }
}

/// Issues to holders that the cluster's directory already has.
pub struct Known<'a> {
    pub layout: &'a Layout,
    pub holders: Vec<Holder>,
}

impl Known<'_> {
    pub fn certify(&self, id: NodeId, key: &[u8], restore: Option<&Restore>) -> Result<Files> {
        let holder = self.holders.iter().find(|holder| holder.id() == id).expect("only known holders are offered");
        holder.grant(&Authority::load(&self.layout.pki())?, key, restore)
    }
}

impl Issuer for Known<'_> {
    async fn grant(&mut self, id: NodeId, key: &[u8]) -> Result<Files> {
        self.certify(id, key, None)
    }
}

struct Invited {
    ticket: Ticket,
    offer: Offer,
}

impl Invited {
    /// An old namenode could form a majority with an empty one, so a restore starts nothing until all are stopped.
    fn holds_back_others(&self) -> bool {
        let has_namenode = self.offer.holders.iter().any(|holder| holder.identity.role == Role::Namenode);
        self.offer.restore.is_some() && has_namenode && !self.ticket.is_ready
    }
}

struct Server<'a, I> {
    context: &'a Context,
    layout: &'a Layout,
    invitation: Invitation,
    invited: Vec<Invited>,
    issuer: I,
}

impl Invitation {
    pub fn add(&mut self, holder: &Holder, allows_new_key: bool) -> Result {
        self.machines.entry(holder.machine.clone()).or_default().push(holder.offer(allows_new_key)?);
        Ok(())
    }

    /// Returns when all machines are done, and fails once that has become impossible.
    pub async fn serve(
        self,
        context: &Context,
        layout: &Layout,
        config: &ClusterConfig,
        flags: &Flags,
        issuer: impl Issuer,
    ) -> Result {
        let acceptor = Acceptor::new(&Authority::load(&layout.pki())?);
        let acceptor = acceptor.map_err(|error| Failure::io("cannot set up TLS", &error))?;
        let (socket, addr) = bind(flags.listen, config.namenodes[0].addr).await?;
        let validity = context.out.checked(&flags.valid_for);
        let expires_s = u32::try_from((dfs_rpc::since_1970() + validity).as_secs()).unwrap_or(u32::MAX);
        let mut invited = Vec::new();
        for (machine, holders) in self.machines.clone() {
            let token = Token { secret: rand::random(), roots: acceptor.roots_hash(), expires_s, addr };
            let offer = Offer { machine, is_claimed: false, holders, restore: self.restore.clone() };
            announce(context, &offer, &token, &self.disks)?;
            invited.push(Invited { ticket: Ticket::new(&token.secret), offer });
        }
        context.out.flush()?;
        if self.lacks_disks() {
            context.out.note(match &self.restore {
                Some(restore) if !restore.is_full => {
                    "If a machine was reinstalled, add its data disks to its command, such as /mnt/disk1 /mnt/disk2."
                }
                _ => "Add each machine's data disks to its command, such as /mnt/disk1 /mnt/disk2.",
            });
        }
        if self.repository.is_some() {
            context.out.note("Each token opens the whole backup, and reveals any S3 credentials of its repository.");
            context.out.note("If a token may have leaked, replace those credentials: they can delete backups.");
        }
        let span = units::span(validity.as_secs());
        context.out.note(format!("Each token works once, within {span}. Keep this command running."));
        context.out.note(format!("Waiting at {addr} (TCP) ..."));
        let mut listener = Listener::new(socket, acceptor);
        let served = Server { context, layout, invitation: self, invited, issuer }.run(&mut listener, validity).await;
        listener.close().await;
        served
    }

    /// Whether the administrator must supply the disks of a datanode.
    fn lacks_disks(&self) -> bool {
        let is_new = |it: &&Offered| it.identity.role == Role::Datanode && it.required_key.is_none();
        self.machines.values().flatten().filter(is_new).any(|it| !self.disks.contains_key(&it.identity.id))
    }
}

async fn bind(typed: Option<SocketAddr>, namenode: SocketAddr) -> Result<(TcpListener, SocketAddr)> {
    const HINT: &str = "choose an address of this machine and a free port with --listen";
    // Connecting a UDP socket only looks up the route.
    let by_route = || {
        let any = if namenode.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let probe = UdpSocket::bind((any, 0))?;
        probe.connect(namenode)?;
        probe.local_addr().map(|own| SocketAddr::new(own.ip(), PORT))
    };
    let addr = typed.map_or_else(by_route, Ok);
    let addr = addr.map_err(|error| Failure::io("cannot find a route to the cluster", &error).hint(HINT))?;
    let socket = match TcpListener::bind(addr).await {
        // A namenode of `dfs up` can have the default port. On loopback, no firewall depends on the port.
        Err(_) if typed.is_none() && addr.ip().is_loopback() => TcpListener::bind((addr.ip(), 0)).await,
        socket => socket,
    };
    let bound = socket.and_then(|socket| socket.local_addr().map(|addr| (socket, addr)));
    bound.map_err(|error| Failure::io(format!("cannot listen at {addr}"), &error).hint(HINT))
}

fn announce(context: &Context, offer: &Offer, token: &Token, disks: &DiskList) -> Result {
    let disks: Vec<_> = offer.holders.iter().filter_map(|holder| disks.get(&holder.identity.id)).flatten().collect();
    let nodes = offer.holders.iter().filter(|holder| holder.place.is_some());
    let nodes: Vec<_> = nodes.map(|holder| holder.name.as_str()).collect();
    if context.out.json {
        let expires = units::utc_time(Timestamp { secs: token.expires_s.into(), nanos: 0 });
        return context.out.object(json!({
            "event": "invited", "machine": offer.machine, "nodes": nodes, "token": token.to_string(), "expires": expires,
            "disks": disks,
        }));
    }
    context.out.say(match nodes.is_empty() {
        true => format!("On the client, for the key {}:", escape(&offer.machine)),
        false => format!("On {}, as root, for {}:", escape(&offer.machine), escape(&nodes.join(", "))),
    })?;
    // The token is a secret, so it must stay out of `ps`, the shell's history and the log of sudo.
    let words: Vec<_> =
        ["dfs join -".to_owned()].into_iter().chain(disks.iter().map(|disk| quote_path(disk))).collect();
    context.out.line(format!("  {}", words.join(" ")))?;
    context.out.line(format!("  Enter this token: {token}"))
}

impl<I: Issuer> Server<'_, I> {
    async fn run(&mut self, listener: &mut Listener, validity: Duration) -> Result {
        let (start, grace) =
            (Moment::now(), if self.invitation.restore.is_some() { RESTORE_GRACE } else { JOIN_GRACE });
        let elapsed = || Moment::now().since(start);
        while self.invited.iter().any(|machine| !machine.ticket.is_done) {
            if elapsed() >= validity + grace || (elapsed() >= validity && !self.can_finish_more()) {
                let late = self.names(|machine| !machine.ticket.is_done).join(", ");
                return Err(Failure::temporary(format!("the tokens expired before these had joined: {late}"))
                    .hint("repeat this command for new tokens"));
            }
            let Ok(Call { request, peer, reply }) = tokio::time::timeout(TICK, listener.next_call()).await else {
                continue;
            };
            let answer = self.answer(request, peer.ip(), elapsed() >= validity).await.unwrap_or_else(|failure| {
                self.context.out.failure(&failure);
                Reply::Refused(Refusal::Failed(failure.message().to_owned()))
            });
            // A machine that has lost its connection asks again.
            let _ = reply.send(answer);
        }
        Ok(())
    }

    /// Whether a machine can still finish when no further token can be claimed.
    fn can_finish_more(&self) -> bool {
        self.invited.iter().any(|machine| machine.ticket.is_claimed() && !machine.ticket.is_done)
            && self.invited.iter().all(|machine| machine.ticket.is_claimed() || !machine.holds_back_others())
    }

    fn names(&self, counts: impl Fn(&Invited) -> bool) -> Vec<String> {
        self.invited.iter().filter(|machine| counts(machine)).map(|machine| machine.offer.machine.clone()).collect()
    }

    async fn answer(&mut self, request: Request, peer: IpAddr, has_expired: bool) -> Result<Reply> {
        let Some(Invited { ticket, offer }) = self.invited.iter_mut().find(|it| it.ticket.matches(&request.secret))
        else {
            return Ok(Reply::Refused(Refusal::Unknown));
        };
        if let Err(refusal) = ticket.admit(&request, has_expired).and_then(|()| possession::check(&request)) {
            return Ok(Reply::Refused(refusal));
        }
        match request.step {
            Step::Describe => Ok(Reply::Offer(offer.clone())),
            Step::Claim(_) => unreachable!("`possession::check` refuses it"),
            Step::SignedClaim { keys, .. } => {
                let fits =
                    |(holder, key): (&Offered, &Vec<u8>)| holder.required_key.as_ref().is_none_or(|it| it == key);
                if keys.len() != offer.holders.len() || !offer.holders.iter().zip(&keys).all(fits) {
                    return Ok(Reply::Refused(Refusal::Used));
                }
                let _lock = self.layout.lock_folder()?;
                // Before anything is signed, so that a failure halfway cannot let in a second machine.
                ticket.claim(&request.proof);
                offer.is_claimed = true;
                let mut files = Vec::new();
                for (holder, key) in offer.holders.iter_mut().zip(keys) {
                    let mut granted = self.issuer.grant(holder.identity.id, holder.required_key.insert(key)).await?;
                    if holder.place.is_none() {
                        granted.config = super::networks::cluster_file_for(self.layout, granted.config, peer)?;
                    }
                    files.push(granted);
                }
                report(self.context, "claimed", &offer.machine, peer, &format!("used its token from {peer}"))?;
                let roots = Authority::load(&self.layout.pki())?.cert_pem().to_owned();
                Ok(Reply::Grant(Grant { roots, files, repository: self.invitation.repository.clone() }))
            }
            Step::ReadBackup { namenode, offset } => {
                let is_own = offer.holders.iter().any(|holder| holder.identity.id == namenode);
                let file = self.invitation.backups.get(&namenode).filter(|_| is_own);
                let file = file.ok_or_else(|| Failure::failed("this token does not give access to a backup"))?;
                Ok(Reply::Backup(file.read_at(offset, CONTROL_FRAME_MAX / 2)?))
            }
            Step::OpenObject(header) => {
                let service = self.invitation.key_service.as_ref();
                let service = service.ok_or_else(|| Failure::failed("this token does not give access to a backup"))?;
                Ok(Reply::ObjectKey(service.object_key(&header)?))
            }
            Step::Ready => {
                ticket.is_ready = true;
                Ok(Reply::WaitFor(self.names(Invited::holds_back_others)))
            }
            Step::Done => {
                self.issuer.finished(&offer.machine)?;
                ticket.is_done = true;
                report(self.context, "joined", &offer.machine, peer, "has joined")?;
                Ok(Reply::Done)
            }
        }
    }
}

fn report(context: &Context, event: &str, machine: &str, peer: IpAddr, text: &str) -> Result {
    if context.out.json {
        return context.out.event(json!({"event": event, "machine": machine, "from": peer}));
    }
    context.out.note(format!("{} {text}", escape(machine)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn on_loopback_only_a_typed_port_must_be_free() {
        let namenode = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let (_socket, first) = bind(None, namenode).await.unwrap();
        let (_, second) = bind(None, namenode).await.unwrap();
        assert_ne!(first.port(), second.port());
        assert!(bind(Some(first), namenode).await.is_err());
    }
}
