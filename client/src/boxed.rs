//! The return type of large async functions that the public API awaits.

use std::pin::Pin;

/// An async function is compiled in every crate that polls it, but a trait object only in this one. It is `Sync` so
/// that the public futures that contain it are. A generic function that returns it also needs `#[inline(never)]`, or other
/// crates would compile their own instances.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
