//! Deletes a consumer group.

use highwater_security::Operation;
use highwater_types::RequestError;
use highwater_types::shell::quote;
use highwater_types::words::{count, join};

use super::{Applied, Change, Done};
use crate::context::{PageContext, ViewerPermissions as _};
use crate::page::Tab;
use crate::params::Params;
use crate::problem::Problem;
use crate::views::parts::group_link;
use crate::views::preview::{Preview, facts};

pub struct Delete {
    id: String,
}

impl Change for Delete {
    const PATH: &'static str = "/group/delete";

    fn parse(form: &Params) -> Result<Self, Problem> {
        Ok(Self { id: form.exact("id").to_owned() })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        context.access().check_group(&context.caller, Operation::Delete, &self.id)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let id = &self.id;
        let overview = context.overview().await?;
        let group = overview.groups.iter().find(|group| group.id.as_str() == id);
        let group = group.ok_or_else(|| Problem::not_found(format!("Group {id:?} does not exist.")))?;
        if group.members > 0 {
            let members = count(group.members, "member");
            return Err(Problem::bad_entry(format!("The group {id:?} has {members}. Stop its consumers first.")));
        }
        let topics: Vec<_> = group.topics.iter().filter(|topic| context.sees_topic(topic.as_str())).collect();
        Ok(Preview::new(Tab::Groups, format!("Delete group {id}?"), "Delete group", group_link(id))
            .body(facts((!topics.is_empty()).then(|| ("Topics", join(&topics)))))
            .destructive("Committed offsets are deleted. Consumers that rejoin start from `auto.offset.reset`.")
            .command(format!("highwater group delete {}", quote(id))))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        context.client().await?.admin().delete_group(&self.id).await?;
        Ok(Applied(Done::GroupDeleted, "/groups".to_owned()))
    }
}
