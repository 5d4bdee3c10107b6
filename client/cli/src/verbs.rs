//! The verbs. Each file has its flags and its code; here they are only named and called.

mod append;
mod backup;
mod balance;
mod blame;
mod cat;
mod changes;
mod chmod;
mod chown;
mod clients;
mod clone;
mod cluster;
mod completion;
mod config;
mod console;
mod cp;
mod csi;
mod datanode;
mod df;
mod doctor;
mod down;
mod du;
mod encryption;
mod find;
mod fsck;
pub mod gateway;
mod get;
mod getfacl;
mod getfattr;
mod group;
mod hash;
mod head;
mod info;
mod junction;
mod ln;
mod lock;
mod ls;
mod manpages;
mod mirror;
mod mkdir;
pub mod mount;
mod mv;
pub mod namenode;
mod policy;
mod prepare_service;
mod put;
mod quota;
mod retain;
mod risk;
mod rm;
mod rmdir;
mod s3;
mod safe_mode;
mod scrub;
mod setfacl;
mod setfattr;
mod setrep;
mod share;
mod snapshot;
mod stat;
pub mod status;
mod sync;
mod synthesize;
mod tail;
mod test;
mod top;
mod touch;
mod trash;
mod tree;
mod truncate;
mod umount;
mod undo;
pub mod up;
mod upgrade;
mod versions;
mod volume;
mod wait_healthy;
mod warmup;
mod watch;
mod what_if;

use std::time::Duration;

use clap::Subcommand;

use crate::context::Context;
use crate::error::Result;
use crate::groups::Coverage;

#[derive(Subcommand, Debug)]
pub enum Verb {
    // The cluster.
    Up(up::Args),
    Down(down::Args),
    Cluster(cluster::Args),
    Upgrade(upgrade::Args),
    Status(status::Args),
    Clients(clients::Args),
    Console(console::Args),
    Fsck(fsck::Args),
    WaitHealthy(wait_healthy::Args),
    Watch(watch::Args),
    Top(top::Args),
    Doctor(doctor::Args),
    Risk(risk::Args),
    WhatIf(what_if::Args),
    Mount(mount::Args),
    Umount(umount::Args),
    Warmup(warmup::Args),
    Gateway(Box<gateway::Args>),
    S3(s3::Args),
    Share(share::Args),
    Csi(csi::Args),
    Namenode(namenode::Args),
    Group(group::Args),
    Junction(junction::Args),
    Datanode(datanode::Args),
    Scrub(scrub::Args),
    Volume(volume::Args),
    Encryption(encryption::Args),
    Balance(balance::Args),
    Config(config::Args),
    Quota(quota::Args),
    Policy(policy::Args),
    Trash(trash::Args),
    Snapshot(snapshot::Args),
    Retain(retain::Args),
    Undo(undo::Args),
    Blame(blame::Args),
    Versions(versions::Args),
    Changes(changes::Args),
    Backup(backup::Args),
    SafeMode(safe_mode::Args),

    // Files.
    Ls(ls::Args),
    Tree(tree::Args),
    Put(put::Args),
    Get(get::Args),
    Append(append::Args),
    Cat(cat::Args),
    Head(head::Args),
    Tail(tail::Args),
    Cp(cp::Args),
    Clone(clone::Args),
    Mirror(mirror::Args),
    Sync(sync::Args),
    Mv(mv::Args),
    Rm(rm::Args),
    Mkdir(mkdir::Args),
    Rmdir(rmdir::Args),
    Ln(ln::Args),
    Touch(touch::Args),
    Truncate(truncate::Args),
    Stat(stat::Args),
    Test(test::Args),
    Find(find::Args),
    Du(du::Args),
    Df(df::Args),
    Chmod(chmod::Args),
    Getfacl(getfacl::Args),
    Setfacl(setfacl::Args),
    Getfattr(getfattr::Args),
    Setfattr(setfattr::Args),
    Chown(chown::Args),
    Setrep(setrep::Args),
    Info(info::Args),
    Hash(hash::Args),
    Lock(lock::Args),

    // The program itself.
    Completion(completion::Args),
    #[command(hide = true)]
    Manpages(manpages::Args),
    #[command(hide = true)]
    PrepareService(prepare_service::Args),
    #[command(hide = true)]
    Synthesize(synthesize::Args),
}

impl Verb {
    /// A process that serves until it is told to stop, rather than a command.
    pub fn is_role(&self) -> bool {
        match self {
            Verb::Namenode(args) => args.is_role(),
            Verb::Datanode(args) => args.is_role(),
            Verb::Mount(args) => args.is_role(),
            Verb::Mirror(args) => args.is_role(),
            Verb::Share(args) => args.is_role(),
            Verb::Gateway(_) | Verb::Csi(_) => true,
            _ => false,
        }
    }

    /// Whether the verb works on the directory of the cluster file, so that no other cluster file may stand in for it.
    pub fn manages_directory(&self) -> bool {
        match self {
            Verb::Cluster(args) => args.creates_directory(),
            verb => matches!(verb, Verb::Up(_) | Verb::Down(_)),
        }
    }

    /// Whether the verb itself reports that the cluster has no leader while it waits.
    pub fn reports_outages(&self) -> bool {
        match self {
            Verb::Status(args) => args.watch,
            Verb::Cluster(args) => args.reports_progress(),
            verb => matches!(verb, Verb::Watch(_) | Verb::WaitHealthy(_) | Verb::Top(_) | Verb::Doctor(_)),
        }
    }

    pub fn coverage(&self) -> Coverage {
        match self {
            Verb::SafeMode(args) if args.covers_each_group() => Coverage::Each,
            Verb::Backup(args) if args.covers_each_group() => Coverage::Each,
            Verb::Fsck(_) | Verb::Risk(_) | Verb::WhatIf(_) | Verb::Clients(_) | Verb::Upgrade(_) => Coverage::Each,
            Verb::WaitHealthy(_) | Verb::Doctor(_) => Coverage::EachWithoutLeader,
            _ => Coverage::Own,
        }
    }

    /// Mounts, gateways and mirrors identify a tree by its cluster's ID, so they start from group 0.
    pub fn accepts_any_group(&self) -> bool {
        match self {
            Verb::Cluster(args) => args.adds_namenode(),
            Verb::Mount(_)
            | Verb::Gateway(_)
            | Verb::S3(_)
            | Verb::Csi(_)
            | Verb::Mirror(_)
            | Verb::Group(_)
            | Verb::Junction(_)
            | Verb::Volume(_) => false,
            _ => true,
        }
    }

    /// How long an interrupted verb gets to remove what it left half done.
    pub fn interrupt_grace(&self) -> Duration {
        match self {
            Verb::Put(_) | Verb::Get(_) | Verb::Cp(_) | Verb::Sync(_) => Duration::from_secs(3),
            Verb::Backup(_) => Duration::from_secs(3),
            // It ends at once unless it has a copy to remove.
            Verb::Mv(_) => Duration::from_secs(10),
            // It stores what it has read.
            Verb::Append(_) => Duration::from_secs(10),
            // It forwards the signal, and holds the lock until its command has ended.
            Verb::Lock(_) => Duration::MAX,
            _ => Duration::ZERO,
        }
    }

    /// `command` builds the definition of the whole command line, for the verbs that describe it.
    pub async fn run(self, context: &Context, command: fn() -> clap::Command) -> Result {
        match self {
            Verb::Completion(args) => completion::run(context, args, command()),
            Verb::Manpages(args) => manpages::run(args, command()),
            Verb::Up(args) => up::run(context, args).await,
            Verb::Down(args) => down::run(context, args).await,
            Verb::Cluster(args) => cluster::run(context, args).await,
            Verb::Upgrade(args) => upgrade::run(context, args).await,
            Verb::Status(args) => status::run(context, args).await,
            Verb::Clients(args) => clients::run(context, args).await,
            Verb::Console(args) => console::run(context, args).await,
            Verb::Fsck(args) => fsck::run(context, args).await,
            Verb::WaitHealthy(args) => wait_healthy::run(context, args).await,
            Verb::Watch(args) => watch::run(context, args).await,
            Verb::Top(args) => top::run(context, args).await,
            Verb::Doctor(args) => doctor::run(context, args).await,
            Verb::Risk(args) => risk::run(context, args).await,
            Verb::WhatIf(args) => what_if::run(context, args).await,
            Verb::Mount(args) => mount::run(context, args).await,
            Verb::Umount(args) => umount::run(context, args).await,
            Verb::Warmup(args) => warmup::run(context, args).await,
            Verb::Gateway(args) => gateway::run(context, *args).await,
            Verb::Csi(args) => csi::run(context, args).await,
            Verb::Share(args) => share::run(context, args).await,
            Verb::S3(args) => s3::run(context, args).await,
            Verb::Namenode(args) => namenode::run(context, args).await,
            Verb::Group(args) => group::run(context, args).await,
            Verb::Junction(args) => junction::run(context, args).await,
            Verb::Datanode(args) => datanode::run(context, args).await,
            Verb::Scrub(args) => scrub::run(context, args).await,
            Verb::Volume(args) => volume::run(context, args).await,
            Verb::Encryption(args) => encryption::run(context, &args),
            Verb::Balance(args) => balance::run(context, args).await,
            Verb::Config(args) => config::run(context, args).await,
            Verb::Quota(args) => quota::run(context, args).await,
            Verb::Policy(args) => policy::run(context, args).await,
            Verb::Trash(args) => trash::run(context, args).await,
            Verb::Snapshot(args) => snapshot::run(context, args).await,
            Verb::Retain(args) => retain::run(context, args).await,
            Verb::Undo(args) => undo::run(context, args).await,
            Verb::Blame(args) => blame::run(context, args).await,
            Verb::Versions(args) => versions::run(context, args).await,
            Verb::Changes(args) => changes::run(context, args).await,
            Verb::Mirror(args) => mirror::run(context, args).await,
            Verb::Clone(args) => clone::run(context, args).await,
            Verb::Backup(args) => backup::run(context, args).await,
            Verb::SafeMode(args) => safe_mode::run(context, args).await,
            Verb::Synthesize(args) => synthesize::run(&args),
            Verb::PrepareService(args) => prepare_service::run(context, &args),
            Verb::Ls(args) => ls::run(context, args).await,
            Verb::Tree(args) => tree::run(context, args).await,
            Verb::Put(args) => put::run(context, args).await,
            Verb::Get(args) => get::run(context, args).await,
            Verb::Append(args) => append::run(context, args).await,
            Verb::Cat(args) => cat::run(context, args).await,
            Verb::Head(args) => head::run(context, args).await,
            Verb::Tail(args) => tail::run(context, args).await,
            Verb::Cp(args) => cp::run(context, args).await,
            Verb::Sync(args) => sync::run(context, args).await,
            Verb::Mv(args) => mv::run(context, args).await,
            Verb::Rm(args) => rm::run(context, args).await,
            Verb::Mkdir(args) => mkdir::run(context, args).await,
            Verb::Rmdir(args) => rmdir::run(context, args).await,
            Verb::Ln(args) => ln::run(context, args).await,
            Verb::Touch(args) => touch::run(context, args).await,
            Verb::Truncate(args) => truncate::run(context, args).await,
            Verb::Stat(args) => stat::run(context, args).await,
            Verb::Test(args) => test::run(context, args).await,
            Verb::Find(args) => find::run(context, args).await,
            Verb::Du(args) => du::run(context, args).await,
            Verb::Df(args) => df::run(context, args).await,
            Verb::Chmod(args) => chmod::run(context, args).await,
            Verb::Getfacl(args) => getfacl::run(context, args).await,
            Verb::Setfacl(args) => setfacl::run(context, args).await,
            Verb::Getfattr(args) => getfattr::run(context, args).await,
            Verb::Setfattr(args) => setfattr::run(context, args).await,
            Verb::Chown(args) => chown::run(context, args).await,
            Verb::Setrep(args) => setrep::run(context, args).await,
            Verb::Hash(args) => hash::run(context, args).await,
            Verb::Lock(args) => lock::run(context, args).await,
            Verb::Info(args) => info::run(context, args).await,
        }
    }
}
