//! The page that shows a change before it is made, with the form that confirms it.

use maud::{Html, html};

use super::parts::{command, rich_text};
use crate::page::{HtmlPage, Tab};
use crate::params::Params;

/// The field that only the form of a preview has.
pub const CONFIRMED: &str = "confirmed";
/// The field for a new password. No page has its value.
pub const PASSWORD: &str = "password";

pub struct Preview {
    tab: Tab,
    question: String,
    /// The text of the button that confirms.
    button: &'static str,
    /// The address to which Cancel leads.
    back: String,
    body: Html,
    warnings: Vec<&'static str>,
    is_destructive: bool,
    asks_for_password: bool,
    /// A field that the preview adds to the form, so that the change applies to what the viewer has seen.
    pinned: Option<(&'static str, String)>,
    /// The command that does the same.
    command: Option<String>,
}

impl Preview {
    pub fn new(tab: Tab, question: impl Into<String>, button: &'static str, back: impl Into<String>) -> Self {
        Self {
            tab,
            question: question.into(),
            button,
            back: back.into(),
            body: Html::default(),
            warnings: Vec::new(),
            is_destructive: false,
            asks_for_password: false,
            pinned: None,
            command: None,
        }
    }

    pub fn body(self, body: Html) -> Self {
        Self { body, ..self }
    }

    pub fn warn_if(mut self, applies: bool, warning: &'static str) -> Self {
        self.warnings.extend(applies.then_some(warning));
        self
    }

    /// Marks a change that deletes something, with this effect.
    pub fn destructive(self, effect: &'static str) -> Self {
        Self { is_destructive: true, ..self.warn_if(true, effect) }
    }

    pub fn asking_for_password(self) -> Self {
        Self { asks_for_password: true, ..self }
    }

    pub fn pin(self, name: &'static str, value: String) -> Self {
        Self { pinned: Some((name, value)), ..self }
    }

    pub fn command(self, command: String) -> Self {
        Self { command: Some(command), ..self }
    }

    /// Returns the page. Its form sends `fields` to `path` again.
    pub fn into_page(self, path: &str, fields: &Params) -> HtmlPage {
        let pinned = self.pinned.as_ref().map(|(name, value)| (*name, value.as_str()));
        let is_replaced = |name: &str| [CONFIRMED, PASSWORD].contains(&name) || pinned.is_some_and(|it| it.0 == name);
        let hidden = fields.iter().filter(|(name, _)| !is_replaced(name)).chain(pinned).chain([(CONFIRMED, "1")]);
        let main = html! {
            section.intro { h1 { (self.question) } p { "Preview: no changes applied yet." } }
            section.close.preview {
                (self.body)
                @for warning in &self.warnings { p.risk.after { (rich_text(warning)) } }
                form.line.after method="post" action=(path) {
                    @for (name, value) in hidden { input type="hidden" name=(name) value=(value); }
                    @if self.asks_for_password {
                        label { "Password" input type="password" name=(PASSWORD) required autocomplete="new-password"; }
                    }
                    button.main.danger[self.is_destructive] { (self.button) }
                    a.button href=(self.back) { "Cancel" }
                }
            }
            @if let Some(text) = &self.command {
                section { h2 { "CLI equivalent" } (command(text)) }
            }
        };
        HtmlPage::new(Some(self.tab), self.question, main)
    }
}

/// A list of names with their values.
pub fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, String)>) -> Html {
    html! { dl.facts { @for (name, value) in facts { dt { (name) } dd { (value) } } } }
}

/// A table of settings, each with its value before and after the change.
pub fn comparison(rows: impl IntoIterator<Item = (String, String, String)>) -> Html {
    html! {
        table {
            thead { tr { th { "Config" } th { "Current" } th { "New" } } }
            tbody { @for (name, now, then) in rows { tr { td.name { (name) } td { (now) } td { strong { (then) } } } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_repeats_the_fields_but_no_password_and_no_id_from_a_link() {
        let fields = Params::parse(b"topic=%22%3E%3Cb%3E&password=secret&id=chosen");
        let preview = Preview::new(Tab::Topics, "Delete?", "Delete", "/").pin("id", "seen".to_owned());
        let page = preview.into_page("/topic/delete", &fields).main.into_string();
        for expected in ["value=\"&quot;&gt;&lt;b&gt;\"", "name=\"id\" value=\"seen\"", "name=\"confirmed\""] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert!(!page.contains("secret") && !page.contains("chosen"), "{page}");
    }
}
