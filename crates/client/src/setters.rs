//! Setters for the configuration structs. These are `#[non_exhaustive]`, so applications can't write them as literals.

/// Gives a struct one chainable setter for each listed field, named after the field.
macro_rules! setters {
    ($config:ident { $($field:ident: $value:ty),* $(,)? }) => {
        impl $config {
            $(
                #[doc = concat!("Sets [`", stringify!($field), "`](#structfield.", stringify!($field), ").")]
                #[must_use]
                pub fn $field(mut self, $field: $value) -> Self {
                    self.$field = $field;
                    self
                }
            )*
        }
    };
}

pub(crate) use setters;
