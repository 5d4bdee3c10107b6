//! The rows, their views, and the values that they hold. This layer imports no other.

pub mod acl;
pub mod bitmap;
pub mod extents;
pub mod locks;
pub mod rows;
pub mod spread;
pub mod view;
