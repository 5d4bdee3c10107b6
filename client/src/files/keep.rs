//! Decides which owner, group, mode and ACLs a copy gets. No I/O.
//!
//! The rule: at no step does a user gain access, except the caller and the model's owner. The model is the source of a
//! copy, or the file that is replaced. The only exception is a default ACL at the destination of a new copy.

use dfs_proto::xattr::CAPABILITY;
use dfs_proto::{Attr, Caller, FileKind, XattrKinds};

use super::acl::{PosixAcl, Who, is_acl};
use super::reserved::{describes_content, is_secret_xattr};

const SET_GID: u16 = 0o2000;
const SET_ID: u16 = 0o6000;
const OWNER_WRITE: u16 = 0o200;

/// All that decides who may access an inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    /// The type of the inode.
    pub kind: FileKind,
    /// The owner.
    pub uid: u32,
    /// The owning group.
    pub gid: u32,
    /// The set-ID and sticky bits.
    pub special: u16,
    /// The access ACL, which includes the permission bits.
    pub acl: PosixAcl,
    /// The default ACL of a directory.
    pub default: Option<PosixAcl>,
}

/// The permissions that an inode should get. For a new copy that preserves nothing, see [`mode_of_copy`].
#[derive(Clone, Copy, Debug)]
pub enum Model<'a> {
    /// Those of a source, as for `cp -p` and restores.
    Preserve(&'a Access),
    /// Those of the file that the inode replaces. New content does not inherit the privileges of the old.
    Replace(&'a Access),
}

/// What the caller can set at the destination. After a refusal, plan again without that power.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Powers {
    /// The model's owner.
    pub owner: bool,
    /// The model's group.
    pub group: bool,
    /// An access ACL.
    pub acl: bool,
    /// A default ACL.
    pub default_acl: bool,
}

/// One change of an inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// A `chown`. For a file it also removes the set-ID bits and the capability.
    Owner {
        /// `None` leaves the owner.
        uid: Option<u32>,
        /// `None` leaves the group.
        gid: Option<u32>,
    },
    /// Set the other extended attributes now.
    Attributes,
    /// Set the default ACL, or with `None` remove it.
    DefaultAcl(Option<PosixAcl>),
    /// Set the access ACL, and with it the permission bits.
    Acl(PosixAcl),
    /// A `chmod`.
    Mode(u16),
}

/// How an inode gets the permissions of its model. The times follow the last step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The changes, in order.
    pub steps: Vec<Step>,
    /// The permissions after the last step. Where they differ from the model's, a power was missing.
    pub result: Access,
}

/// The attributes of a model that gives no permission to the group, to others or through an access ACL.
pub fn private_to_owner(attr: &Attr) -> Attr {
    Attr { mode: attr.mode & 0o700, xattrs: attr.xattrs.without(XattrKinds::ACCESS_ACL), ..attr.clone() }
}

impl Powers {
    /// For a destination that has refused nothing yet.
    pub const ALL: Powers = Powers { owner: true, group: true, acl: true, default_acl: true };

    /// What Linux lets `caller` do to an inode of its own.
    pub fn of(caller: &Caller, model: &Access) -> Powers {
        let is_root = caller.uid == 0;
        Powers {
            owner: is_root || caller.uid == model.uid,
            group: is_root || caller.in_group(model.gid),
            ..Powers::ALL
        }
    }
}

impl Access {
    /// The permissions of an inode without ACLs.
    pub fn of_mode(kind: FileKind, (uid, gid): (u32, u32), mode: u16) -> Access {
        Access { kind, uid, gid, special: mode & 0o7000, acl: PosixAcl::of_mode(mode), default: None }
    }

    /// All twelve bits.
    pub fn mode(&self) -> u16 {
        self.special | self.acl.mode()
    }

    /// Whether all users but the owner have the same rights. A copy can then have the same mode in any group.
    pub fn is_uniform(&self) -> bool {
        !self.acl.is_extended() && self.mode() >> 3 & 7 == self.mode() & 7
    }

    /// The permissions of a file that `creator`, a user and a group, creates in this directory.
    #[must_use]
    pub fn of_new_file(&self, creator: (u32, u32), mode: u16, umask: u16) -> Access {
        let acl = match &self.default {
            Some(default) => default.with_mode(mode & default.mode()),
            None => PosixAcl::of_mode(mode & !umask),
        };
        let gid = if self.special & SET_GID == 0 { creator.1 } else { self.gid };
        Access { acl, ..Access::of_mode(FileKind::File, (creator.0, gid), 0) }
    }

    /// Records that a step has been carried out.
    pub fn apply(&mut self, step: &Step) {
        match step {
            Step::Owner { uid, gid } => {
                (self.uid, self.gid) = (uid.unwrap_or(self.uid), gid.unwrap_or(self.gid));
                if self.kind != FileKind::Directory {
                    self.special &= !SET_ID;
                }
            }
            Step::Attributes => {}
            Step::DefaultAcl(acl) => self.default.clone_from(acl),
            Step::Acl(acl) => self.acl.clone_from(acl),
            Step::Mode(mode) => (self.special, self.acl) = (mode & 0o7000, self.acl.with_mode(*mode)),
        }
    }

    /// The rights that this inode is certain to give every user to whom the entry `who` of `copy` can apply.
    fn shared_rights(&self, copy: &Access, who: Who) -> u8 {
        let mask = (self.mode() >> 3 & 7) as u8;
        let effective = |(who, rights): (Who, u8)| (who, if who.is_masked() { rights & mask } else { rights });
        let entries = || self.acl.entries().map(effective);
        let names = |who: Who| copy.acl.entries().any(|(named, _)| named == who);
        // An entry that names a user takes that user out of all other classes of the copy.
        let users = match who {
            Who::Owner | Who::Mask => return 7,
            Who::User(uid) if uid == self.uid => return 7,
            Who::User(_) => match entries().find(|(named, _)| *named == who) {
                Some((_, rights)) => return rights,
                None => 7,
            },
            _ => entries()
                .filter(|(named, _)| matches!(named, Who::User(uid) if *uid != self.uid && !names(*named)))
                .fold(7, |shared, (_, rights)| shared & rights),
        };
        let groups = || entries().filter_map(|(who, rights)| Some((group_of(self, who)?, rights)));
        let own = groups().filter(|(gid, _)| Some(*gid) == group_of(copy, who)).map(|(_, rights)| rights);
        // A request must fit one entry, so the rights of two entries do not add up.
        if let Some(rights) = own.max() {
            return users & rights;
        }
        let is_possible = |gid: u32| who != Who::Others || gid != copy.gid && !names(Who::Group(gid));
        let others = (self.mode() & 7) as u8;
        groups().filter(|(gid, _)| is_possible(*gid)).fold(users & others, |shared, (_, rights)| shared & rights)
    }
}

fn group_of(access: &Access, who: Who) -> Option<u32> {
    match who {
        Who::OwningGroup => Some(access.gid),
        Who::Group(gid) => Some(gid),
        _ => None,
    }
}

/// Linux ignores an ACL whose mask is empty. The users that it names then have the rights of others.
fn is_ignored(acl: &PosixAcl) -> bool {
    acl.is_extended() && acl.mode() & 0o070 == 0
}

/// The permission bits that `copy` must lose so that it gives no user more than `model` does.
pub fn excess(model: &Access, copy: &Access) -> u16 {
    if (model.gid, &model.acl) == (copy.gid, &copy.acl) {
        return 0;
    }
    let bits = copy.acl.entries().fold(0, |bits, (who, rights)| {
        let beyond = u16::from(rights & !model.shared_rights(copy, who));
        bits | if who.is_masked() { beyond << 3 } else { beyond }
    });
    let mode = copy.acl.mode();
    mode & if is_ignored(&copy.acl.with_mode(mode & !bits)) { 0o077 } else { bits }
}

/// The permission bits of a new copy that has the group `gid` and none of the source's ACLs. `default` is the default ACL
/// of its directory, which takes the place of the umask and of the rule.
pub fn mode_of_copy(source: &Access, gid: u32, umask: u16, default: Option<&PosixAcl>) -> u16 {
    let mode = source.acl.mode();
    match default {
        Some(default) => mode & default.mode(),
        None => mode & !umask & !excess(source, &Access::of_mode(source.kind, (source.uid, gid), mode & !umask)),
    }
}

/// Whether a file passes this extended attribute on to its replacement. [`plan`] covers the ACLs. The capability and the
/// attributes of dfs itself belong to the old content.
pub fn survives_replacement(name: &[u8]) -> bool {
    !is_acl(name) && name != CAPABILITY && !describes_content(name) && !is_secret_xattr(name)
}

/// The steps that take an inode from `current` to the model, as far as `may` allows. A new inode should be private until
/// then. With `sets_attributes`, the plan has a [`Step::Attributes`], at which the owner may write.
pub fn plan(model: Model<'_>, current: &Access, may: Powers, sets_attributes: bool) -> Plan {
    let (Model::Preserve(source) | Model::Replace(source)) = model;
    let wanted = wanted(model, current, may);
    let mut plan = Plan { steps: Vec::new(), result: current.clone() };
    let has_mode = current.kind != FileKind::Symlink;
    if (wanted.uid, wanted.gid) != (current.uid, current.gid) {
        // The present permission bits are about to apply to other users.
        let excess = excess(source, &Access { gid: wanted.gid, ..current.clone() });
        if has_mode && excess != 0 {
            plan.push(Step::Mode(current.mode() & !excess));
        }
        let changed = |wanted: u32, current: u32| Some(wanted).filter(|wanted| *wanted != current);
        plan.push(Step::Owner { uid: changed(wanted.uid, current.uid), gid: changed(wanted.gid, current.gid) });
    }
    if sets_attributes {
        if has_mode && plan.result.mode() & OWNER_WRITE == 0 {
            plan.push(Step::Mode(plan.result.mode() | OWNER_WRITE));
        }
        plan.push(Step::Attributes);
    }
    if !has_mode {
        return plan;
    }
    if wanted.default != current.default {
        plan.push(Step::DefaultAcl(wanted.default.clone()));
    }
    if wanted.acl != plan.result.acl.with_mode(wanted.mode()) {
        plan.push(Step::Acl(wanted.acl.clone()));
    }
    // Whether a `chown` keeps the set-group-ID bit of a file depends on its other bits.
    let is_unsure = current.special & SET_ID != 0 && plan.steps.iter().any(|step| matches!(step, Step::Owner { .. }));
    if wanted.mode() != plan.result.mode() || is_unsure {
        plan.push(Step::Mode(wanted.mode()));
    }
    plan
}

impl Plan {
    fn push(&mut self, step: Step) {
        self.result.apply(&step);
        self.steps.push(step);
    }
}

fn wanted(model: Model<'_>, current: &Access, may: Powers) -> Access {
    let (source, special) = match model {
        Model::Preserve(source) => (source, source.special),
        Model::Replace(old) => (old, 0),
    };
    let uid = if may.owner { source.uid } else { current.uid };
    let gid = if may.group { source.gid } else { current.gid };
    // A program must not run as another user or group, and a directory must not give its entries another group.
    let lost = match current.kind {
        FileKind::Directory if gid != source.gid => SET_GID,
        FileKind::Directory => 0,
        _ if (uid, gid) != (source.uid, source.gid) => SET_ID,
        _ => 0,
    };
    let acl = if may.acl { source.acl.clone() } else { current.acl.with_mode(source.mode()) };
    let default = if may.default_acl { &source.default } else { &current.default }.clone();
    let copy = Access { kind: current.kind, uid, gid, special: special & !lost, acl, default };
    let acl = if may.acl && gid != source.gid && !is_ignored(&source.acl) {
        // Named users and groups keep their rights, because only two entries apply to other users now.
        copy.acl.limited(|who| if who.is_base() { source.shared_rights(&copy, who) } else { 7 })
    } else {
        copy.acl.with_mode(copy.mode() & !excess(source, &copy))
    };
    Access { acl, ..copy }
}

#[cfg(test)]
mod tests;
