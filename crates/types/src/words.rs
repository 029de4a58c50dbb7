//! Parts of sentences: a number with its noun, the singular or the plural, several names, and a name that was probably
//! meant.

use std::fmt::Display;

use crate::units::format_thousands;

/// Two names are similar if their Jaro-Winkler similarity is above this. `ordrs` and `orders` have 0.95, `orders` and
/// `order-items` 0.88.
const SIMILARITY_MIN: f64 = 0.85;
/// Longer names are similar to none. The time of a comparison grows with the product of the lengths, and clients can
/// ask for names of several megabytes.
const COMPARED_BYTES_MAX: usize = 256;

/// Counts things, as in `1 partition` or `1,200 partitions`.
pub fn count(number: impl TryInto<u64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(u64::MAX);
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", format_thousands(number))
}

/// Returns the first word for one thing, and the second word for several.
pub fn by_number(number: usize, one: &'static str, several: &'static str) -> &'static str {
    if number == 1 { one } else { several }
}

/// Joins names as a sentence does: `a`, `a and b`, or `a, b and c`.
pub fn join(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    match names.pop() {
        None => String::new(),
        Some(last) if names.is_empty() => last,
        Some(last) => format!("{} and {last}", names.join(", ")),
    }
}

/// Lists names after their noun, as in `topics a and b`. Those beyond the first ten are only counted.
pub fn some_of(noun: &str, names: &[impl AsRef<str>]) -> String {
    const NAMED_MAX: usize = 10;
    let more = (names.len() > NAMED_MAX).then(|| format!("{} more", names.len() - NAMED_MAX));
    let listed = join(names.iter().take(NAMED_MAX).map(|name| printable(name.as_ref())).chain(more));
    format!("{noun}{} {listed}", by_number(names.len(), "", "s"))
}

/// Replaces control characters. A terminal would carry them out, and clients choose the names of groups freely.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

/// Returns the known name that is most similar to `name`, if any is similar.
pub fn find_similar<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > COMPARED_BYTES_MAX {
        return None;
    }
    let known = known.into_iter().filter(|known| known.len() <= COMPARED_BYTES_MAX);
    let similar = known.map(|known| (strsim::jaro_winkler(name, known), known));
    let similar = similar.filter(|(similarity, _)| *similarity > SIMILARITY_MIN);
    similar.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, similar)| similar)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_name_is_found_and_very_long_names_are_not_compared() {
        assert_eq!(find_similar("ordrs", ["borders", "orders", "payments"]), Some("orders"));
        assert_eq!(find_similar("ordrs", ["payments"]), None);
        let long = "a".repeat(COMPARED_BYTES_MAX);
        assert_eq!(find_similar(&long, [long.as_str()]), Some(long.as_str()));
        let too_long = long.clone() + "a";
        assert_eq!([find_similar(&too_long, [long.as_str()]), find_similar(&long, [too_long.as_str()])], [None; 2]);
    }

    #[test]
    fn a_name_can_not_send_commands_to_a_terminal() {
        assert_eq!(printable("a\x1b[2J\n\u{9b}ü"), "a\u{fffd}[2J\u{fffd}\u{fffd}ü");
    }

    #[test]
    fn words_agree_with_numbers() {
        assert_eq!([count(1, "record"), count(1200, "record")], ["1 record", "1,200 records"]);
        assert_eq!([by_number(1, "is", "are"), by_number(0, "is", "are")], ["is", "are"]);
    }

    #[test]
    fn names_are_joined_as_in_a_sentence() {
        assert_eq!([join([0; 0]), join([1]), join([1, 2]), join([1, 2, 3])], ["", "1", "1 and 2", "1, 2 and 3"]);
    }
}
