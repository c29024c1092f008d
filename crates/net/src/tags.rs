//! Enums whose numbers are sent between nodes.

/// Defines an enum of one byte, and `decode` for it. Never reuse a number: an older node may still send it.
#[macro_export]
macro_rules! tags {
    ($(#[$meta:meta])* $visibility:vis enum $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $number:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        $visibility enum $name {
            $($(#[$variant_meta])* $variant = $number,)*
        }

        impl $name {
            /// Returns `None` for a number that this release does not know.
            $visibility fn decode(number: u8) -> Option<$name> {
                match number {
                    $($number => Some($name::$variant),)*
                    _ => None,
                }
            }
        }
    };
}
