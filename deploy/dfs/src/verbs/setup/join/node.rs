//! Takes one node through the steps of `dfs join`, and records each so that the command can be repeated.

use std::net::UdpSocket;
use std::path::PathBuf;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::text::quote_path;
use dfs_proto::{PeerIdentity, Role};

use super::credentials::Credentials;
use super::plan::{self, Action, Obstacle, Record};
use super::{Args, disks, firewall, restore, systemd};
use crate::durable;
use crate::invitation::caller::{Caller, unexpected};
use crate::invitation::holders;
use crate::invitation::messages::{Files, Offer, RepositoryAccess};

pub struct Node {
    name: String,
    identity: PeerIdentity,
    config: PathBuf,
    /// Whether the machine keeps its configuration file, apart from further volumes.
    is_configured: bool,
    volumes: Vec<PathBuf>,
    /// `None` with --no-service.
    program: Option<PathBuf>,
    record: Record,
    record_file: PathBuf,
}

impl Node {
    /// Changes nothing.
    pub fn plan(context: &Context, args: &Args, offer: &Offer, own: &Credentials) -> Result<Node> {
        let (name, identity, config) = (own.holder.name.clone(), own.holder.identity, own.config());
        let (place, is_datanode) = (own.holder.place.as_ref().ok_or_else(unexpected)?, identity.role == Role::Datanode);
        if !args.behind_nat && UdpSocket::bind((place.ip, 0)).is_err() {
            return Err(Failure::usage(format!("this machine does not have the address {}", place.ip)).hint(format!(
                "use this token on {}, or pass --behind-nat if a router forwards that address",
                offer.machine
            )));
        }
        let (record_file, data) = (own.dir.with_file_name(format!("{name}.join")), own.dir.join("data"));
        let (earlier, is_installed) =
            (durable::load::<Record>(&record_file)?, config.exists() || !disks::is_empty(&data)?);
        let restore = offer.restore.clone().filter(|restore| restore.is_full || !is_datanode);
        let next =
            plan::decide(is_installed, earlier.as_ref(), restore.as_ref()).map_err(|obstacle| match obstacle {
                Obstacle::UnfinishedRestore => Failure::failed(format!("the restore of {name} is not finished"))
                    .hint("continue it with a token from the same `dfs cluster restore`"),
                Obstacle::NotEmpty => {
                    Failure::failed(format!("a full restore needs an empty machine, but {} exists", own.dir.display()))
                        .hint(
                            "if the datanodes have their disks, restore a metadata backup; \
                     otherwise stop the nodes and move their directories away",
                        )
                }
            })?;
        let is_configured = config.exists() && (!is_datanode || next != Action::Fill || disks::is_identified(&data));
        let mut volumes = if is_datanode { disks::volumes(&args.disks, args.system_disk)? } else { Vec::new() };
        let is_full_restore = offer.is_full_restore();
        let rules = disks::Rules { node: identity, may_return: false, is_full_restore, is_service: !args.no_service };
        if is_datanode && !is_configured {
            if volumes.is_empty() && config.exists() {
                volumes = disks::load(&config)?.volumes;
            }
            let keeps_data = offer.restore.is_some() && !is_full_restore;
            let rules = disks::Rules { may_return: is_installed || keeps_data, ..rules };
            volumes.iter().try_for_each(|it| disks::check(it, rules))?;
            if keeps_data && !args.without_data {
                disks::require_data(&[vec![data], volumes.clone()].concat(), &name)?;
            }
            disks::warn(context, &volumes, &own.dir);
        } else if !volumes.is_empty() {
            let present = disks::load(&config)?;
            let used = dfs_datanode::directories(&present).unwrap_or_else(|_| present.volume_dirs());
            let used: Vec<_> = used.into_iter().map(|dir| dir.canonicalize().unwrap_or(dir)).collect();
            if next != Action::Fill {
                volumes.iter().filter(|it| used.contains(*it)).try_for_each(|it| disks::require_contents(it, &name))?;
            }
            volumes.retain(|volume| !used.contains(volume));
            if let Some(new) = volumes.first() {
                // A restore may have filled the first disks, and no datanode runs that could add one.
                if next != Action::Fill {
                    return Err(Failure::usage(format!("{name} is already set up without {}", new.display()))
                        .hint("leave this disk out, and add it with `dfs volume add`"));
                }
                volumes.iter().try_for_each(|it| disks::check(it, rules))?;
                volumes.splice(..0, present.volume_dirs());
                disks::warn(context, &volumes, &own.dir);
            }
        }
        let program = (!args.no_service).then(|| systemd::check().map(|()| place.program.clone())).transpose()?;
        let unit = systemd::packaged(identity.role, &name).or(earlier.map(|record| record.unit));
        let record = Record { next, restore, unit: unit.unwrap_or_else(|| format!("dfs-{name}.service")) };
        Ok(Node { name, identity, config, is_configured, volumes, program, record, record_file })
    }

    fn proceed_to(&mut self, next: Action) -> Result {
        self.record.next = next;
        durable::save(&self.record_file, &self.record)
    }

    pub async fn fill(
        &mut self,
        context: &Context,
        caller: &mut Caller,
        files: &Files,
        repository: Option<&RepositoryAccess>,
    ) -> Result {
        if self.record.next != Action::Fill {
            return Ok(());
        }
        self.proceed_to(Action::Fill)?;
        if self.program.is_some() {
            systemd::disable(&self.record.unit).await?;
        }
        if !self.is_configured || !self.volumes.is_empty() {
            let text = if self.is_configured { holders::read(&self.config)? } else { files.config.clone() };
            durable::write(&self.config, 0o644, disks::configure(&text, &self.volumes)?)?;
        }
        if self.identity.role == Role::Datanode {
            disks::prepare(&self.config)?;
        }
        if let Some(wanted) = &self.record.restore {
            restore::fill(context, caller, self.identity, &self.config, wanted, repository).await?;
        }
        self.proceed_to(Action::Start)
    }

    pub async fn start(&mut self, context: &Context, files: &Files) -> Result {
        let (name, out) = (&self.name, &context.out);
        match &self.program {
            _ if self.record.next == Action::Keep => {
                out.note(format!("{name} was already set up, and has its current certificate"));
                return Ok(());
            }
            Some(program) => {
                systemd::start(context, &self.record.unit, &files.unit, program).await?;
                out.note(format!("{name} is running as {}", self.record.unit));
                firewall::advise(context, name, self.identity.role, &self.config).await;
            }
            None if out.json => {}
            None => {
                out.say(format!("Start {name}:"))?;
                out.command(format!("dfs {} --config {}", self.identity.role.as_str(), quote_path(&self.config)))?;
            }
        }
        self.proceed_to(Action::Keep)
    }
}
