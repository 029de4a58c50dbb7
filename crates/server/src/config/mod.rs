//! The configuration of a server: a TOML file, which environment variables override, which flags override in turn. The
//! table of settings is in `highwater-settings`.

mod check;
mod flags;
mod load;
mod print;

pub(crate) use flags::GivenSetting;
pub use flags::{SettingFlags, variable_names};
pub(crate) use load::{Origin, load_over};
pub use load::{find_unknown_variables, load};
pub use print::print_default;
