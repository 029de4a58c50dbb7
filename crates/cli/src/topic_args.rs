//! The name of a topic on the command line: as a plain argument, or after `--topic`, as Kafka's tools take it.

use clap::Args;

use crate::completion;

/// One topic.
#[derive(Debug, Clone, Args)]
pub struct TopicArg {
    /// Topic name. Also accepted as `--topic TOPIC`.
    #[arg(value_name = "TOPIC", required_unless_present = "topic_flag", add = completion::topics())]
    topic_name: Option<String>,
    /// Topic name.
    #[arg(long = "topic", value_name = "TOPIC", hide = true, conflicts_with = "topic_name", add = completion::topics())]
    topic_flag: Option<String>,
}

impl TopicArg {
    pub fn name(&self) -> &str {
        self.topic_name.as_deref().or(self.topic_flag.as_deref()).expect("clap requires one of the two")
    }
}

/// One topic or several.
#[derive(Debug, Clone, Args)]
pub struct TopicArgs {
    /// Topic names. Also accepted as `--topic TOPIC`.
    #[arg(value_name = "TOPIC", required_unless_present = "topic_flags", add = completion::topics())]
    topic_names: Vec<String>,
    /// Topic name (repeatable).
    #[arg(
        long = "topic", value_name = "TOPIC", hide = true, conflicts_with = "topic_names", add = completion::topics()
    )]
    topic_flags: Vec<String>,
}

impl TopicArgs {
    pub fn names(&self) -> &[String] {
        if self.topic_names.is_empty() { &self.topic_flags } else { &self.topic_names }
    }
}
