//! The configuration of a server: a TOML file, which environment variables override, which flags override in turn. The
//! table of settings is in `highwater-settings`.

mod check;
mod flags;
mod home;
mod load;
mod print;

pub(crate) use flags::GivenSetting;
pub(crate) use flags::variables;
pub use flags::{SettingFlags, variable_names};
pub(crate) use load::is_from_kubernetes;
pub(crate) use load::{Origin, load_over};
pub use load::{find_unknown_variables, load};
pub use print::print_default;
