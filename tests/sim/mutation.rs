//! The arguments that turn a deliberate bug of the product on. Without the feature `mutations` there are none.

#[cfg(not(feature = "mutations"))]
#[derive(Debug, Clone, Default, clap::Args)]
pub struct MutationArgs {}

#[cfg(not(feature = "mutations"))]
impl MutationArgs {
    pub fn apply(&self) -> Result<bool, String> {
        Ok(true)
    }

    pub fn flags(&self) -> Vec<String> {
        Vec::new()
    }
}

#[cfg(feature = "mutations")]
pub use switch::MutationArgs;

#[cfg(feature = "mutations")]
mod switch {
    use highwater_types::mutation::{Mutation, turn_on};

    #[derive(Debug, Clone, Default, clap::Args)]
    pub struct MutationArgs {
        /// Gives the product this deliberate bug, which should make the run fail.
        #[arg(long, value_name = "NAME", env = "HIGHWATER_MUTATION")]
        mutation: Option<String>,
        /// Lists the deliberate bugs: name, trap, the guarantees of which it breaks at least one, and what it does.
        #[arg(long)]
        mutations: bool,
    }

    impl MutationArgs {
        /// The arguments that give another process the same bug.
        pub fn flags(&self) -> Vec<String> {
            self.mutation.iter().flat_map(|name| ["--mutation".to_owned(), name.clone()]).collect()
        }

        /// Turns the chosen bug on. Returns whether a simulation is to be run.
        pub fn apply(&self) -> Result<bool, String> {
            if self.mutations {
                for one in Mutation::ALL {
                    println!("{}\t{}\t{}\t{}", one.name(), one.trap(), one.promises(), one.what());
                }
                return Ok(false);
            }
            if let Some(name) = &self.mutation {
                let found = Mutation::ALL.iter().find(|one| one.name() == name);
                turn_on(*found.ok_or_else(|| format!("there is no mutation {name}; --mutations lists them"))?);
            }
            Ok(true)
        }
    }
}
