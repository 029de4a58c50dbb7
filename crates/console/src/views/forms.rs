//! The forms about topics and records. Each leads to a preview, and changes nothing itself.

use highwater_types::TOPIC_CONFIG_KEYS;
use maud::{Html, html};

use super::parts::crumbs;
use crate::params::link;

/// The changes of a topic that the viewer may make.
#[derive(Debug, Clone, Copy, Default)]
pub struct TopicActions {
    pub may_write: bool,
    pub may_alter_configs: bool,
    pub may_add_partitions: bool,
    pub may_delete: bool,
}

pub fn create_topic() -> Html {
    html! {
        section.intro { (crumbs(&[("Topics", "/topics")])) h1 { "Create topic" } }
        section.close {
            form.line.narrow action="/topic/create" {
                label.grow { "Name" input name="topic" required autocomplete="off"; }
                label { "Partitions" input name="partitions" placeholder="default" size="7" inputmode="numeric"; }
                label { "Replication factor" input name="replicas" placeholder="default" size="7" inputmode="numeric"; }
                label.whole {
                    "Configs (one per line)"
                    textarea name="configs" rows="3" placeholder="retention.ms=7d" spellcheck="false" {}
                }
                button.main { "Preview" }
            }
        }
    }
}

/// The section of a topic's page with its changes. Empty if the viewer may make none.
pub fn change_topic(topic: &str, actions: TopicActions) -> Html {
    html! {
        @if actions.may_alter_configs || actions.may_add_partitions || actions.may_delete {
            section #change {
                h2 { "Edit configuration" }
                @if actions.may_alter_configs {
                    form.line action="/topic/alter" {
                        input type="hidden" name="topic" value=(topic);
                        label {
                            "Config"
                            select name="config" { @for info in TOPIC_CONFIG_KEYS.iter() { option { (info.key) } } }
                        }
                        label { "Value" input name="value" placeholder="default" size="16" autocomplete="off"; }
                        button { "Preview" }
                    }
                }
                @if actions.may_add_partitions {
                    form.line.after action="/topic/alter" {
                        input type="hidden" name="topic" value=(topic);
                        label { "Partition count" input name="partitions" size="7" required inputmode="numeric"; }
                        button { "Preview" }
                    }
                }
                @if actions.may_delete {
                    div.actions { a.button href=(link("/topic/delete", &[("topic", topic)])) { "Delete topic…" } }
                }
            }
        }
    }
}

/// The page for a new record. `has_registry`: its key and its value can be encoded.
pub fn produce(topic: &str, has_registry: bool) -> Html {
    let check = |name: &str, text: Html| html! { label.check { input type="checkbox" name=(name); span { (text) } } };
    let encode = |part: &str| html! { "Encode " (part) " with the latest schema of " code { (topic) "-" (part) } };
    html! {
        section.intro {
            (crumbs(&[("Topics", "/topics"), (topic, &format!("/topics/{topic}"))])) h1 { "Produce record" }
        }
        section.close {
            form.line.narrow method="post" action="/record/produce" {
                input type="hidden" name="topic" value=(topic);
                label.grow { "Key" input name="key" placeholder="none" autocomplete="off"; }
                label { "Partition" input name="partition" placeholder="by key" size="7" inputmode="numeric"; }
                label.whole { "Value" textarea name="value" rows="8" spellcheck="false" {} }
                label.whole {
                    "Headers (one per line)"
                    textarea name="headers" rows="2" placeholder="source=console" spellcheck="false" {}
                }
                @if has_registry { (check("encode_key", encode("key"))) (check("encode_value", encode("value"))) }
                (check("tombstone", html! { "Null value (tombstone)" }))
                button.main { "Preview" }
            }
        }
    }
}

/// The section of a record's page that sends it again.
pub fn resend(topic: &str, partition: u32, offset: i64) -> Html {
    html! {
        section {
            h2 { "Resend record" }
            form.line action="/record/resend" {
                input type="hidden" name="topic" value=(topic);
                input type="hidden" name="partition" value=(partition);
                input type="hidden" name="offset" value=(offset);
                label { "Target topic" input name="to" value=(topic) size="26" required autocomplete="off"; }
                button { "Preview" }
            }
        }
    }
}
