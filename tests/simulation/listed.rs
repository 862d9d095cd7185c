//! Enums with a list of their variants that cannot be incomplete.

/// Declares an enum, and a constant with all variants that have no field.
macro_rules! listed {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident in $list:ident {
            $($(#[$text:meta])* $variant:ident,)*
        }
        $(and { $($with_fields:tt)* })?
    ) => {
        $(#[$attribute])*
        pub enum $name {
            $($(#[$text])* $variant,)*
            $($($with_fields)*)?
        }

        impl $name {
            pub const $list: &[$name] = &[$($name::$variant,)*];
        }
    };
}

pub(crate) use listed;
