//! Commands that change names, sizes and attributes.

pub mod chmod;
pub mod chown;
pub mod ln;
pub mod lock;
pub mod mkdir;
pub mod mv;
pub mod rm;
pub mod rmdir;
pub mod setfacl;
pub mod setfattr;
pub mod touch;
pub mod truncate;
