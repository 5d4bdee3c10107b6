//! The public Rust items of the last release, which include those of the earlier ones. The tests do not compile if an item
//! is removed or renamed, if an exhaustive enum gains a variant, or if a variant or a struct whose fields are all public
//! gains a field. docs/CONTRIBUTING.md says where additions go instead.
#![allow(deprecated, unused_imports, dead_code, clippy::all)]

macro_rules! items {
    ($($module:ident)::+ : $($name:ident)*) => {
        const _: () = {
            use $($module)::+::{$($name),*};
        };
    };
}

macro_rules! structure {
    ($($path:ident)::+ [$($parameter:ty)*] {$($field:tt)*} $($rest:tt)?) => {
        const _: () = {
            use $($path)::+ as Released;
            fn fields(Released { $($field: _,)* $($rest)? }: &Released<$($parameter),*>) {}
        };
    };
}

macro_rules! enumeration {
    ($($path:ident)::+ [$($parameter:ty)*] {$($variant:ident {$($field:tt)*} $(.. $($none:lifetime)?)?,)*} $($rest:tt)?) => {
        const _: () = {
            use $($path)::+ as Released;
            fn variants(value: &Released<$($parameter),*>) {
                match value {
                    $(Released::$variant { $($field: _,)* $(.. $($none)?)? } => {})*
                    $($rest => {})?
                }
            }
        };
    };
}

mod generated;
