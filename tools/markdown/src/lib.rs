//! Writes the Markdown of the generated references. Only the tests that generate them use this.
//!
//! A generated page begins with hand-written text. A marker follows, and everything below it is generated. On a
//! hand-written page, a marker precedes each generated table.

use std::collections::BTreeSet;
use std::path::Path;

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference");
const MARKER: &str = "<!-- The rest of this page is generated";
const TABLE_MARKER: &str = "<!-- This table is generated";
const COLUMNS_MAX: usize = 120;

/// The generated part of a page in `docs/reference`.
pub struct Page {
    file: String,
    blocks: Vec<String>,
}

impl Page {
    /// `source` tells the reader of the file what to edit instead of the generated text.
    pub fn new(file: &str, source: &str) -> Self {
        Self { file: file.to_owned(), blocks: vec![format!("{MARKER} from {source}. Do not edit it. -->")] }
    }

    pub fn heading(&mut self, level: usize, title: &str) {
        self.blocks.push(format!("{} {title}", "#".repeat(level)));
    }

    /// Adds paragraphs of Markdown, and wraps them. The items of a numbered list keep their own lines.
    pub fn prose(&mut self, markdown: &str) {
        for paragraph in markdown.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            let mut parts: Vec<String> = Vec::new();
            for line in paragraph.lines() {
                match parts.last_mut() {
                    Some(part) if !starts_list_item(line) => *part += &format!(" {line}"),
                    _ => parts.push(line.to_owned()),
                }
            }
            self.blocks.extend(parts.iter().map(|part| wrap(part, if starts_list_item(part) { "   " } else { "" })));
        }
    }

    pub fn code(&mut self, language: &str, code: &str) {
        self.blocks.push(format!("```{language}\n{code}\n```"));
    }

    /// Adds a table, unless it has no rows. Columns without any text are left out.
    pub fn table<const N: usize>(&mut self, header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
        let rows = Vec::from_iter(rows);
        if !rows.is_empty() {
            self.blocks.push(table(header, rows));
        }
    }

    /// Replaces the generated part of the file. Returns whether it was out of date.
    fn rewrite(&self) -> bool {
        let path = Path::new(REFERENCE).join(&self.file);
        let old = std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("create docs/reference/{} with its introduction: {error}", self.file));
        let introduction = old.split(MARKER).next().unwrap_or_default().trim_end();
        let new = format!("{introduction}\n\n{}\n", self.blocks.join("\n\n"));
        // Links find a heading by its title, so a second one with the same title would get the links of the first.
        let mut anchors = BTreeSet::new();
        for title in new.lines().filter(|line| line.starts_with("##")).map(|line| line.trim_start_matches('#')) {
            assert!(anchors.insert(anchor(title)), "docs/reference/{} has two headings {title:?}", self.file);
        }
        if new != old {
            std::fs::write(&path, &new).expect("the page is writable");
        }
        new != old
    }
}

/// Rewrites the pages that are out of date.
///
/// # Panics
///
/// If a page was out of date, so that the change is noticed and committed.
pub fn assert_up_to_date(pages: impl IntoIterator<Item = Page>) {
    let files = Vec::from_iter(pages.into_iter().filter(Page::rewrite).map(|page| page.file));
    assert!(files.is_empty(), "{files:?} were out of date. They are rewritten: commit them, and run the test again.");
}

/// Returns a table. Columns without any text are left out.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = Vec::from_iter(rows);
    let columns = Vec::from_iter((0..N).filter(|&column| rows.iter().any(|row| !row[column].is_empty())));
    let line = |row: &[String; N]| {
        let cells = columns.iter().map(|&column| format!("| {} ", one_line(&row[column]).replace('|', "\\|")));
        cells.collect::<String>() + "|"
    };
    let mut lines = vec![line(&header.map(str::to_owned)), "|---".repeat(columns.len()) + "|"];
    lines.extend(rows.iter().map(line));
    lines.join("\n")
}

/// Rewrites the generated tables of a hand-written page in `docs/reference`. Each of the `tables` comes with a heading,
/// and replaces the first marked table below that heading.
///
/// # Panics
///
/// If a table was out of date, so that the change is noticed and committed.
pub fn assert_tables_up_to_date<'a>(file: &str, tables: impl IntoIterator<Item = (&'a str, String)>) {
    let path = Path::new(REFERENCE).join(file);
    let old = std::fs::read_to_string(&path).expect("the page exists");
    let mut blocks = Vec::from_iter(old.trim_end().split("\n\n").map(str::to_owned));
    for (heading, table) in tables {
        let mut below = blocks.iter_mut().skip_while(|block| block.trim_start_matches('#').trim() != heading);
        below.find(|block| block.starts_with(TABLE_MARKER));
        *below.next().unwrap_or_else(|| panic!("docs/reference/{file} has no marked table below {heading:?}")) = table;
    }
    let new = blocks.join("\n\n") + "\n";
    if new != old {
        std::fs::write(&path, new).expect("the page is writable");
        panic!("docs/reference/{file} was out of date. It is rewritten: commit it, and run the test again.");
    }
}

/// Returns the anchor that mdBook and git hosts give a title of letters, digits, hyphens and spaces.
pub fn anchor(title: &str) -> String {
    format!("#{}", title.trim().to_lowercase().replace(' ', "-"))
}

/// Converts the text of a comment or a help text to Markdown. Code in backticks stays code, and the path of a page of
/// the book becomes a link. Everything else is shown as it is written.
pub fn escape(text: &str) -> String {
    let mut markdown = String::new();
    for (index, part) in text.split('`').enumerate() {
        if index % 2 == 1 {
            markdown += &format!("`{}`", one_line(part));
        } else {
            markdown.extend(part.split_inclusive(char::is_whitespace).map(escape_word));
        }
    }
    markdown
}

fn escape_word(word: &str) -> String {
    if let Some((page, rest)) = word.strip_prefix("docs/").and_then(|path| path.split_once(".md")) {
        let target = page.strip_prefix("reference/").map_or_else(|| format!("../{page}"), str::to_owned);
        return format!("[docs/{page}.md]({target}.md){rest}");
    }
    let mut escaped = String::new();
    let mut previous = ' ';
    for character in word.chars() {
        // An underscore inside a word can't begin an emphasis.
        if "\\*<[~$".contains(character) || (character == '_' && !previous.is_alphanumeric()) {
            escaped.push('\\');
        }
        escaped.push(character);
        previous = character;
    }
    escaped
}

/// Returns the first sentence of a text, for a table of contents.
pub fn first_sentence(text: &str) -> String {
    let paragraph = one_line(text.split("\n\n").next().unwrap_or_default());
    paragraph.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned()
}

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn starts_list_item(line: &str) -> bool {
    line.split_once(". ").is_some_and(|(number, _)| number.parse::<u8>().is_ok())
}

/// Breaks lines between words, but not inside code, and not before a word that could begin a list or a heading.
fn wrap(text: &str, indentation: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let begins_block = ["1.", "1)", "-", "+"].contains(&word) || word.starts_with(['#', '>']);
        match words.last_mut() {
            Some(last) if begins_block || last.matches('`').count() % 2 == 1 => *last += &format!(" {word}"),
            _ => words.push(word.to_owned()),
        }
    }
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < COLUMNS_MAX => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("{indentation}{word}")),
            None => lines.push(word),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_escaped_outside_of_code() {
        assert_eq!(escape("<a> * __b c_d `<e> *`"), r"\<a> \* \_\_b c_d `<e> *`");
        assert_eq!(escape("see docs/reference/metrics.md."), "see [docs/reference/metrics.md](metrics.md).");
    }

    #[test]
    fn a_table_escapes_pipes_and_has_no_empty_column() {
        let mut page = Page::new("", "");
        page.table(["a", "b", "c"], [["`x|y`", "", "one\ntwo"].map(str::to_owned)]);
        assert_eq!(page.blocks[1], "| a | c |\n|---|---|\n| `x\\|y` | one two |");
    }

    #[test]
    fn wrapping_neither_splits_code_nor_begins_a_list() {
        let long = "x".repeat(115);
        assert_eq!(wrap(&format!("{long} `a b c`"), ""), format!("{long}\n`a b c`"));
        assert_eq!(wrap(&format!("{long} is 1. Then"), ""), format!("{long}\nis 1. Then"));
    }
}
